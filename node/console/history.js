// The time series behind the charts. Nodes report only counters, so the history begins when the console is opened.

/** @import { Activity, Cluster } from "./types.js" */

const KEPT_MS = 10 * 60_000;
/** Samples further apart are not connected. Browsers run the timers of a hidden tab once a minute. */
const MAX_STEP_MS = 90_000;

/** @param {number[]} numbers */
export function sum(numbers) {
  return numbers.reduce((total, number) => total + number, 0);
}

/**
 * Interpolates within a bucket, as Prometheus does. NaN without observations.
 * @param {number} q
 * @param {number[]} bounds
 * @param {number[]} counts One more than there are bounds.
 */
export function quantile(q, bounds, counts) {
  let rank = q * sum(counts);
  for (const [at, count] of counts.entries()) {
    const low = bounds[at - 1] ?? 0;
    if (count > 0 && rank <= count) return low + (((bounds[at] ?? low) - low) * rank) / count;
    rank -= count;
  }
  return NaN;
}

export class History {
  /** @type {number[]} */
  times = [];
  /**
   * One value for each time; NaN is a gap.
   * @type {Map<string, number[]>}
   */
  #series = new Map();
  /** @type {Cluster | undefined} */
  #previous;

  /** @param {string} key */
  values(key) {
    return this.#series.get(key) ?? [];
  }

  /** @param {string} key */
  latest(key) {
    return this.values(key).at(-1) ?? NaN;
  }

  /** @param {Cluster} cluster */
  record(cluster) {
    const previous = this.#previous;
    this.#previous = cluster;
    /** @type {Map<string, number>} */
    const sample = new Map();
    if (previous) {
      const step = cluster.time_ms - previous.time_ms;
      if (step > 0 && step < MAX_STEP_MS) addRates(sample, previous, cluster);
      else this.#append(cluster.time_ms, sample);
    }
    for (const { group, lag } of cluster.lags) sample.set(`lag ${group}`, lag.missing ? NaN : (lag.value ?? NaN));
    this.#append(cluster.time_ms, sample);
  }

  /**
   * @param {number} time
   * @param {Map<string, number>} sample
   */
  #append(time, sample) {
    for (const key of sample.keys()) {
      if (!this.#series.has(key)) this.#series.set(key, Array(this.times.length).fill(NaN));
    }
    this.times.push(time);
    const expired = this.times.findLastIndex((old) => old < time - KEPT_MS || old > time) + 1;
    this.times.splice(0, expired);
    for (const [key, values] of this.#series) {
      values.push(sample.get(key) ?? NaN);
      values.splice(0, expired);
      if (values.every(Number.isNaN)) this.#series.delete(key);
    }
  }
}

/**
 * @param {Map<string, number>} sample
 * @param {string} key
 * @param {number} value
 */
function add(sample, key, value) {
  sample.set(key, (sample.get(key) ?? 0) + value);
}

/**
 * A counter falls when its node restarts.
 * @param {number} before
 * @param {number} after
 */
function increase(before, after) {
  return after >= before ? after - before : NaN;
}

/**
 * @param {Map<string, number>} sample
 * @param {Cluster} before
 * @param {Cluster} after
 */
function addRates(sample, before, after) {
  const seconds = (after.time_ms - before.time_ms) / 1000;
  // Sums over different nodes cannot be compared.
  const comparable = before.reporting.join() === after.reporting.join() ? before.topics : [];
  const topics = new Map(comparable.map((topic) => [topic.name, topic]));
  for (const topic of after.topics) {
    for (const counter of /** @type {const} */ (["bytes_in", "bytes_out"])) {
      const old = topics.get(topic.name)?.[counter] ?? NaN;
      add(sample, `${counter} topic ${topic.name}`, increase(old, topic[counter]) / seconds);
    }
  }

  /** @type {[Activity, Activity][]} */
  const pairs = [];
  for (const { id, activity } of after.details?.nodes ?? []) {
    const old = before.details?.nodes.find((node) => node.id === id)?.activity;
    if (!old || !activity) continue;
    pairs.push([old, activity]);
    for (const counter of /** @type {const} */ (["bytes_in", "bytes_out", "messages_in"])) {
      const perSecond = increase(old[counter], activity[counter]) / seconds;
      add(sample, counter, perSecond);
      add(sample, `${counter} node ${id}`, perSecond);
    }
  }

  const bounds = after.details?.latency_bounds ?? [];
  for (const name of /** @type {const} */ (["commits", "syncs"])) {
    const counts = [...bounds, Infinity].map((_, at) => sum(pairs.map(([a, b]) => increase(a[name][at], b[name][at]))));
    for (const percent of [50, 99]) add(sample, `${name} p${percent}`, 1000 * quantile(percent / 100, bounds, counts));
  }
}
