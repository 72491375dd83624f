// Puts clusters into each state that has an alert, and compares the console with the command line, for two users.
//
// The states of a cluster pile up. The clusters run side by side, since they mostly wait for timeouts.

/** @import { Page } from "playwright-core" */
/** @import { AddressInfo } from "node:net" */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, readdirSync, readFileSync, renameSync, rmSync, statfsSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { after, describe, it } from "node:test";
import { setTimeout } from "node:timers/promises";
import { PASSWORD } from "./audited.js";
import { browserTests, eventually, PATIENCE_MS } from "./browser.js";
import { Cluster, IMPRINT, ROOT } from "./cluster.js";
import { describedTotals, enter, listedLags, logins, overview, sentence, shownTotals, TIMEOUT, visit } from "./figures.js";

/**
 * @typedef {(series: string) => number[]} Metrics The values, on all nodes, of the series that match a pattern after `imprint_`.
 * @typedef {object} State
 * @property {string} name
 * @property {(cluster: Cluster) => Promise<unknown>} reach
 * @property {Record<string, (now: Metrics, before: Metrics, earlier: Metrics[]) => boolean>} alerts The condition of each, without
 *   its long durations. `before` is from before the state, and `earlier` has the cluster's scrapes, the latest first.
 * @property {"Healthy" | "Unhealthy" | "none"} verdict The administrator's.
 * @property {RegExp[]} [findings] Some of the administrator's problems and warnings.
 * @property {boolean} [lacksMajority] So no coordinator answers.
 */

/** The user `watcher` may describe the cluster itself and every group, but not the topics `secret`, `deleted` and `table`. */
const USERS = ["admin", "watcher"];
const MAX_FINDINGS = 20;
const DAY = 86_400;
/** Without compression, which would replace a file that the test has just damaged. */
const SMALL_SEGMENTS = "--set segment_bytes=64KiB --set compress_history=false";

const max = (/** @type {number[]} */ values) => Math.max(...values);
const sum = (/** @type {number[]} */ values) => values.reduce((a, b) => a + b, 0);
/** @type {(series: string, floor?: number) => (now: Metrics) => boolean} */
const above =
  (series, floor = 0) =>
  (now) =>
    max(now(series)) > floor;
/** @type {(series: string, value: number) => (now: Metrics) => boolean} */
const equals = (series, value) => (now) => now(series).includes(value);
/** @type {(series: string) => (now: Metrics, before: Metrics) => boolean} */
const rises = (series) => (now, before) => sum(now(series)) > sum(before(series));

const source = new Cluster();
const provider = createServer((_, response) => response.writeHead(503).end());

/** @type {{ name: string, start: (cluster: Cluster) => Promise<unknown>, states: State[] }[]} */
const CLUSTERS = [
  {
    name: "three nodes",
    start: (cluster) => cluster.start(logins(cluster), logins(cluster), logins(cluster)),
    states: [
      {
        name: "a node's clock is ahead",
        async reach(cluster) {
          await cluster.stopNode(3);
          const library = "LD_PRELOAD=/usr/$LIB/faketime/libfaketimeMT.so.1";
          cluster.startNode(3, ["env", library, "FAKETIME=+10m", "FAKETIME_DONT_FAKE_MONOTONIC=1"]);
        },
        alerts: { ImprintClockSkew: above("clock_offset_seconds", 5) },
        verdict: "Unhealthy",
        findings: [/^The clock of node 3 is .* ahead/],
      },
      {
        name: "leaders change, and a node cannot be dialled",
        async reach(cluster) {
          for (const node of [2, 1]) await cluster.run(`leader transfer open --to ${node}`);
          await cluster.run("topic create lonely -r 1");
          await cluster.run("topic move lonely --to 3 --wait");
          await cluster.run("produce lonely", "message\n".repeat(5));
          await cluster.run("group seek billing lonely --to start --yes");
          await cluster.stopNode(3);
          const node = cluster.settings[2];
          Object.assign(node, { "advertise.peer": node["listen.peer"], "listen.peer": "127.0.0.1:0" });
          cluster.startNode(3);
        },
        alerts: {
          ImprintFrequentElections: (now, before) => now("elections_total")[0] > before("elections_total")[0],
          ImprintPeerUnreachable: (now) => now("peers_alive").length === 3 && now("peers_alive")[0] < 2,
        },
        verdict: "Unhealthy",
        findings: [/^Node 3 is down/],
      },
      {
        name: "a node is down, with the only replica of a partition",
        async reach(cluster) {
          await cluster.stopNode(3);
          await cluster.run("topic create accounts --set cleanup_policy=compact");
          await cluster.run("produce accounts -K :", "ada:1\n");
          await cluster.run("topic erase accounts --key ada --yes");
        },
        alerts: {
          ImprintNodeDown: equals("up", 0),
          ImprintPartitionsLeaderless: above("partitions_leaderless"),
          ImprintPartitionsUnderReplicated: above("partitions_under_replicated"),
        },
        verdict: "Unhealthy",
        findings: [/^Node 3 is down/, /^Partition lonely\/0 has no leader/],
      },
      {
        name: "an erasure has waited for that node for 30 s",
        reach: () => setTimeout(15_000),
        alerts: { ImprintErasureStuck: above('findings{code="erasure-stuck"') },
        verdict: "Unhealthy",
        findings: [/^Erasure 1 in topic accounts cannot finish/],
      },
      {
        name: "every node is down",
        reach: (cluster) => Promise.all([1, 2].map((id) => cluster.stopNode(id))),
        alerts: { ImprintClusterDown: (now) => max(now("up")) === 0 },
        verdict: "none",
        lacksMajority: true,
      },
      {
        name: "one node returns alone",
        reach: async (cluster) => cluster.startNode(1),
        alerts: {
          ImprintNodeNotReady: equals("ready", 0),
          ImprintControllerLeaderless: (now) => max(now("controller_leader")) === 0,
          ImprintExpiryPaused: equals("clock_agreed", 0),
        },
        verdict: "Unhealthy",
        findings: [/no majority/],
        lacksMajority: true,
      },
    ],
  },
  {
    name: "a node with TLS",
    async start(cluster) {
      const tls = `${cluster.dir}/tls`;
      await cluster.run(`tls init ${tls} --node 1=localhost`);
      await once(provider.listen(0, "127.0.0.1"), "listening");
      await cluster.start({
        ...logins(cluster),
        "tls.ca": `${tls}/ca.crt`,
        "tls.cert": `${tls}/node-1.crt`,
        "tls.key": `${tls}/node-1.key`,
        "tls.mode": "optional",
      });
    },
    states: [
      {
        name: "readers fall behind, and queues lose messages",
        async reach(cluster) {
          await cluster.run("topic create failing trimmed");
          for (const topic of ["failing", "trimmed"]) await cluster.run(`produce ${topic}`, "job\n".repeat(3));
          await cluster.run("consume trimmed --queue late --count 1");
          await cluster.run("topic trim trimmed --before end --yes");
          for (const action of ["keep", "drop"]) {
            await cluster.run(`group configure ${action} --max-deliveries 2 --backoff 1ms --on-exhausted ${action}`);
            cluster.spawn(IMPRINT, `consume failing --queue ${action} --exec false`.split(" "));
          }
          cluster
            .spawn(IMPRINT, "produce failing --transactional-id slow --transaction-timeout 15m".split(" "))
            .stdin.write("job\n");
        },
        alerts: {
          ImprintConsumerGroupLagging: above('group_lag_seconds{group="billing"', 1),
          ImprintQueueStalled: (now, before) =>
            above('queue_backlog_messages{group="packers"')(now) &&
            above('queue_due_messages{group="packers"')(now) &&
            !rises('queue_finished_total{group="packers"')(now, before),
          ImprintQueueKeepsMessages: above("queue_kept_messages"),
          ImprintQueueDropsMessages: rises("queue_dropped_total"),
          ImprintQueueTrimmed: rises("queue_trimmed_total"),
          ImprintTransactionStuck: above("transaction_oldest_open_seconds", 1),
        },
        verdict: "Healthy",
        findings: [/^Queue "keep": 3 message\(s\) are kept/],
      },
      {
        name: "certificates and keys go bad",
        async reach(cluster) {
          const tls = `${cluster.dir}/tls`;
          await cluster.run(`tls issue ${tls} --node 1=localhost --valid-for 1d`);
          const authority = "[ca]\ndefault_ca=own\n[own]\ncertificate=ca.crt\nprivate_key=ca.key\n";
          writeFileSync(`${tls}/ca.cnf`, `${authority}database=index.txt\ncrlnumber=crlnumber\ndefault_md=sha256\n`);
          writeFileSync(`${tls}/index.txt`, "");
          writeFileSync(`${tls}/crlnumber`, "01\n");
          execFileSync("openssl", "ca -config ca.cnf -gencrl -crlsec 1 -out crl.pem".split(" "), { cwd: tls, stdio: "pipe" });
          await restart(cluster, {
            "tls.crl": `${tls}/crl.pem`,
            "auth.oidc_issuer": `http://127.0.0.1:${/** @type {AddressInfo} */ (provider.address()).port}`,
            "auth.oidc_audience": "imprint",
          });
          writeFileSync(`${tls}/node-1.key`, "not a key");
        },
        alerts: {
          ImprintCertificateExpiring: (now) =>
            now('tls_expiry_timestamp_seconds{certificate="(?!.*crl)').some((at) => at - Date.now() / 1000 < 14 * DAY),
          ImprintRevocationListOverdue: (now) =>
            now('tls_expiry_timestamp_seconds{certificate=".*crl').some((at) => at < Date.now() / 1000),
          ImprintProviderKeysUnavailable: equals("oidc_fetch_failed", 1),
          ImprintCertificateReloadFailed: equals("tls_reload_failed", 1),
        },
        verdict: "Healthy",
        findings: [/revocation list .* expired/, /TLS files are unusable/, /provider's keys/],
      },
      {
        name: "a tenant is full, and the quarantine keeps a file",
        async reach(cluster) {
          const quarantine = join(cluster.settings[0].data_dir, "quarantine");
          mkdirSync(quarantine, { recursive: true });
          writeFileSync(join(quarantine, "1-in-doubt-1"), "entries");
          await cluster.run("tenant set open --max-bytes 1KiB");
        },
        alerts: {
          ImprintTenantNearlyFull: (now) => max(now("tenant_bytes")) / max(now("tenant_max_bytes")) >= 0.8,
          ImprintTenantFull: equals("tenant_full", 1),
          ImprintQuarantineHasMessages: above('findings{code="quarantine-kept"'),
        },
        verdict: "Unhealthy",
        findings: [/^Tenant "open" is full/, /^Node 1's quarantine has/],
      },
    ],
  },
  {
    name: "a node at its limits",
    start: (cluster) => cluster.start({ ...logins(cluster), "storage.wal_bytes": "0", "storage.slow_sync": "500ms" }),
    states: [
      {
        name: "its disk is slow and fills up",
        async reach(cluster) {
          await cluster.run("topic create slow");
          await cluster.run("produce slow", "message\n");
          const [segment] = segments(await directory(cluster, "slow"));
          const delay =
            "-D -f -qq --seccomp-bpf -o /dev/null -e trace=fsync,fdatasync -e inject=fsync,fdatasync:delay_exit=900000";
          await restart(cluster, {}, ["strace", ...delay.split(" "), "-P", segment]);
          cluster.spawn(IMPRINT, "bench produce --topic slow --rate 2 --size 64KiB --seconds 600".split(" "));
        },
        alerts: {
          ImprintDiskSlow: (now) => now('sync_seconds_bucket{le="0.8192"')[0] < 0.99 * now("sync_seconds_count")[0],
          ImprintNodeSick: above('node_sick{node="1",cause="slow_disk"'),
          // The share that is free is up to the machine.
          ImprintDiskFillingUp: (now, _, [previous]) =>
            now("disk_free_bytes")[0] < previous("disk_free_bytes")[0] && equals("disk_state", 0)(now),
        },
        verdict: "Unhealthy",
        findings: [/^Node 1 has a slow disk/],
      },
      {
        name: "it is low on disk space, files and streams",
        async reach(cluster) {
          const settings = { "storage.disk_soft_floor": `${diskBytes(cluster) - 1}`, "limits.read_streams": "1" };
          const leakFiles = 'ulimit -n 4000; for _ in {1..3600}; do exec {file}</dev/null; done; exec "$@"';
          await restart(cluster, settings, ["bash", "--norc", "-c", leakFiles, "bash"]);
          for (let readers = 0; readers < 2; readers++) cluster.spawn(IMPRINT, ["consume", "open"]);
        },
        alerts: {
          ImprintDiskLow: equals("disk_state", 1),
          ImprintFileDescriptorsLow: (now) => now("process_open_files")[0] / now("process_max_open_files")[0] > 0.9,
          ImprintOverloaded: rises('refused_total{reason="(calls|connections|streams)"'),
          ImprintCapacityLow: (now) =>
            now('capacity_used{cap="read_streams"')[0] / now('capacity_limit{cap="read_streams"')[0] >= 0.8,
        },
        verdict: "Unhealthy",
        findings: [/^Node 1 is low on disk space/, /^read_streams is at 100% of its limit/],
      },
      {
        name: "its disk is full, after its third restart",
        reach: (cluster) => restart(cluster, { "storage.disk_hard_floor": `${diskBytes(cluster) - 2}` }),
        alerts: {
          ImprintDiskFull: equals("disk_state", 2),
          ImprintNodeRestarting: (now, _, earlier) =>
            new Set([...earlier, now].flatMap((then) => then("process_start_time_seconds"))).size > 3,
        },
        verdict: "Unhealthy",
        findings: [/^Node 1 has a full disk/],
      },
    ],
  },
  {
    name: "a node with a link and a bucket",
    start: (cluster) =>
      Promise.all([
        cluster.start({ ...logins(cluster), "mirror.interval": "500ms", "storage.tail_cache_bytes": "64KiB" }),
        source.start({}),
      ]),
    states: [
      {
        name: "mirrors halt, are suspect, and lose their source",
        async reach(cluster) {
          await source.run("topic create open-copy deleted");
          await source.run("topic create table --set cleanup_policy=compact --set delete_retention_ms=1ms");
          for (const topic of ["open-copy", "deleted", "table"])
            await source.run(`produce ${topic} -K : --batch 1`, "a:1\nb:1\nb:2\n");
          await source.run("topic compact table --wait");
          await source.run("group seek readers open-copy --to start --yes");
          await cluster.run(`mirror create old --imprint ${source.env.IMPRINT_SERVER} --topics open-copy,deleted,table`);
          await eventually(async () => {
            const now = await scrape(cluster);
            assert.deepEqual(now('mirror_topics{.*"mirroring"'), [3]);
            assert.equal(now("mirror_checkpoint_age_seconds").length, 1);
          });
          await source.run("topic delete deleted --yes");
          await eventually(async () => assert.deepEqual((await scrape(cluster))('mirror_topics{.*"halted"'), [1]));
          await source.stopNode(1);
        },
        alerts: {
          ImprintMirrorStopped: above('mirror_topics{.*"(halted|sealing)"'),
          ImprintMirrorSuspect: above("mirror_suspect_topics"),
          ImprintMirrorBehind: above('mirror_lag_seconds{.*"open-copy"', 1),
          ImprintMirrorOffsetsStale: above("mirror_checkpoint_age_seconds", 1),
        },
        verdict: "Unhealthy",
        findings: [/^Mirror "deleted" is halted/, /^Mirror "table" may differ/],
      },
      {
        name: "files and objects are damaged, and then the bucket is gone",
        async reach(cluster) {
          const bucket = `${cluster.dir}/bucket`;
          mkdirSync(bucket);
          await cluster.run(`cluster tiering ${bucket}`);
          await cluster.run(`topic create tiered ${SMALL_SEGMENTS} --set tiered=true --set local_retention_ms=0`);
          await cluster.run(`topic create compacted ${SMALL_SEGMENTS} --set cleanup_policy=compact`);
          await cluster.run(`topic create flipped ${SMALL_SEGMENTS}`);
          for (const topic of ["tiered", "compacted", "flipped"]) await fillSegments(cluster, topic);
          await cluster.run("topic compact compacted --wait");

          flipBytes(segments(await directory(cluster, "flipped"))[0]);
          await cluster.attempt("consume flipped --exit-at-end --timeout=1s");

          flipBytes(segments(`${await directory(cluster, "compacted")}/history`)[0]);
          await fillSegments(cluster, "compacted");
          await cluster.run("topic compact compacted");

          const history = `${await directory(cluster, "tiered")}/history`;
          await eventually(async () =>
            assert.ok(segments(bucket).length > 0 && !segments(history).some((path) => /\/0{20}-/.test(path))),
          );
          segments(bucket).forEach(flipBytes);
          await cluster.attempt("verify tiered --remote");

          renameSync(bucket, `${cluster.dir}/unmounted`);
          await fillSegments(cluster, "tiered");
        },
        alerts: {
          ImprintReplicaDamaged: above("(damaged_ranges|replicas_down)"),
          ImprintRequestsFailing: rises('errors_total{reason="STORED_DATA_CORRUPT"'),
          ImprintHistoryStuck: above("history_stuck_replicas"),
          ImprintCompactionFailing: equals("compaction_failing", 1),
          ImprintCompactionBehind: above("compaction_delay_seconds", 1),
          ImprintObjectLost: above("tier_bad_objects"),
          ImprintUploadStalled: above("tier_upload_delay_seconds", 1),
          ImprintTieringFailing: above("tier_failing"),
        },
        verdict: "Unhealthy",
        findings: [/flipped\/0.* is damaged/, /missing or altered/],
      },
      {
        name: "it is restored from a copy",
        async reach(cluster) {
          await cluster.stopNode(1);
          rmSync(`${cluster.dir}/bucket`, { recursive: true, force: true });
          renameSync(`${cluster.dir}/unmounted`, `${cluster.dir}/bucket`);
          writeFileSync(`${cluster.settings[0].data_dir}/restored`, "");
          cluster.startNode(1);
        },
        alerts: { ImprintTieringPaused: equals("tier_paused", 1) },
        verdict: "Unhealthy",
        findings: [/^Tiered storage: /],
      },
    ],
  },
];

/**
 * Restarts a cluster of one node.
 * @param {Cluster} cluster
 * @param {Record<string, string>} settings
 * @param {string[]} [wrapper]
 */
async function restart(cluster, settings, wrapper) {
  await cluster.stopNode(1);
  Object.assign(cluster.settings[0], settings);
  cluster.startNode(1, wrapper);
  await eventually(async () => assert.deepEqual((await scrape(cluster))("ready"), [1]));
}

/** @param {Cluster} cluster */
function diskBytes(cluster) {
  const { blocks, bsize } = statfsSync(cluster.dir);
  return blocks * bsize;
}

/** @type {(cluster: Cluster, topic: string) => Promise<string>} */
function fillSegments(cluster, topic) {
  const lines = Array.from({ length: 200 }, (_, key) => `${key}:${randomBytes(750).toString("base64")}\n`);
  return cluster.run(`produce ${topic} -K : --batch 20`, lines.join(""));
}

/** @type {(cluster: Cluster, topic: string) => Promise<string>} */
async function directory(cluster, topic) {
  const [{ partition_id }] = JSON.parse(await cluster.run(`topic describe ${topic} -o json`)).partitions;
  return join(cluster.settings[0].data_dir, "groups", `${partition_id}`.padStart(20, "0"));
}

/** @param {string} dir */
function segments(dir) {
  const names = readdirSync(dir, { recursive: true, encoding: "utf8" }).filter((name) => name.endsWith(".seg"));
  return names.sort().map((name) => join(dir, name));
}

/** @param {string} path */
function flipBytes(path) {
  const bytes = readFileSync(path);
  bytes.subarray(5000, 5008).forEach((byte, at, some) => (some[at] = ~byte));
  writeFileSync(path, bytes, { flag: "r+" });
}

/** @type {(node: Record<string, string>, path: string, user: string) => Promise<Response>} */
function get(node, path, user) {
  const headers = { "Imprint-Console": "1", authorization: `Basic ${btoa(`${user}:${PASSWORD}`)}` };
  return fetch(`http://${node["listen.http"]}/${path}`, { headers });
}

/**
 * Adds the series `up`, as Prometheus does.
 * @param {Cluster} cluster
 * @returns {Promise<Metrics>}
 */
async function scrape(cluster) {
  const pages = cluster.settings.map((node) =>
    get(node, "metrics", "admin")
      .then(async (response) => `up ${Number(response.ok)}\n${await response.text()}`)
      .catch(() => "up 0"),
  );
  const lines = (await Promise.all(pages)).join("\n").split("\n");
  return (series) => {
    const pattern = new RegExp(`^(imprint_)?${series}${series.includes("{") ? "" : "[ {]"}`);
    return lines.filter((line) => pattern.test(line)).map((line) => Number(line.split(" ").at(-1)));
  };
}

/**
 * A group and a queue with something to read, in a topic that `watcher` may see and in one that it may not.
 * @param {Cluster} cluster
 */
async function populate(cluster) {
  await cluster.run("topic create open secret");
  for (const topic of ["open", "secret"]) {
    await cluster.run(`produce ${topic}`, "message\n".repeat(1200));
    await cluster.run(`group seek billing ${topic} --to 100 --yes`);
  }
  await cluster.run("consume open --queue packers --count 1");
  await cluster.run("user create watcher");
  await cluster.run("acl grant watcher describe --cluster");
  await cluster.run("acl deny watcher describe --topic secret --topic deleted --topic table");
  await cluster.run("acl grant watcher describe --topic open* --group *");
}

/** Durations and sizes change between two calls. */
const steady = (/** @type {string} */ text) => text.replace(/\b\d[\d.]* ?(us|µs|ms|s|m|min|h|d|bytes|[KMGT]iB)\b/g, "…");

/** @type {(page: Page, cluster: Cluster, user: string, state: State) => Promise<void>} */
async function compareHealth(page, cluster, user, state) {
  const [shown, { status, stdout, stderr }] = await Promise.all([
    overview(page),
    cluster.attempt(`cluster health -o json --timeout=${state.verdict === "none" ? "1s" : TIMEOUT}`, user),
  ]);
  if (state.verdict === "none") {
    assert.deepEqual([status, stdout], [4, ""]);
    assert.deepEqual(shown, { verdict: "", problems: [], warnings: [], more: 0 });
    assert.equal(await page.getByText("The data below is out of date").count(), 1);
    return;
  }
  // A node that starts without a majority cannot check a stored user's password.
  if (user !== "admin" && !stdout) {
    assert.ok(status === 4 && state.lacksMajority, stderr);
    assert.match(shown.verdict, /^(Health unknown)?$/);
    assert.deepEqual([shown.problems, shown.warnings], [[], []]);
    return;
  }
  assert.ok(stdout, stderr);
  /** @type {{ healthy: boolean, problems: string[], warnings: string[] }} */
  const { healthy, problems, warnings } = JSON.parse(stdout);
  assert.equal(status, healthy ? 0 : 4);
  const all = [...problems, ...warnings].map(sentence);
  assert.equal(shown.verdict, healthy ? "Healthy" : "Unhealthy");
  // The page groups findings by their code, and counts those that it has no room for.
  const lines = shown.problems.length + shown.warnings.length;
  assert.equal(lines + shown.more, all.length, stdout);
  assert.ok(lines >= Math.min(all.length, MAX_FINDINGS));
  for (const [onPage, printed] of [
    [shown.problems, problems],
    [shown.warnings, warnings],
  ]) {
    const unmatched = printed.map((text) => steady(sentence(text)));
    for (const line of onPage.map(steady)) {
      assert.ok(unmatched.includes(line), `${line} in ${stdout}`);
      unmatched.splice(unmatched.indexOf(line), 1);
    }
  }
  if (user !== "admin") return;
  assert.equal(shown.verdict, state.verdict, stdout);
  for (const finding of state.findings ?? [])
    assert.ok(
      all.some((text) => finding.test(text)),
      `${finding} in ${stdout}`,
    );
}

/** The console groups digits. The command line words a consumer group's exact lag. */
const count = (/** @type {string | undefined} */ text) =>
  text
    ?.replace(/^none$/, "0")
    .replace(/ messages.*/, "")
    .replace(/(?<=\d),(?=\d)/g, "");

/** @type {(page: Page, cluster: Cluster, user: string, group: string) => Promise<void>} */
async function compareGroup(page, cluster, user, group) {
  const [shown, described] = await Promise.all([shownTotals(page, group), describedTotals(cluster, group, user)]);
  assert.ok(shown && described, `${group} is unavailable`);
  const labels = described.queue ? ["Backlog", "In flight", "Redeliveries", "Kept", "Workers"] : ["Lag", "Members"];
  const expected = labels.map((label) => [group, label, count(described[label.toLowerCase()])]);
  assert.match(`${expected[0][2]}`, /^(\d|at least|unknown)/);
  assert.deepEqual(
    labels.map((label) => [group, label, count(shown[label])]),
    expected,
  );
  // The list has a sample, which is up to 5 s old.
  await eventually(
    async () => assert.equal(count((await listedLags(page))?.[group]), expected[0][2], `${group} in the list`),
    7000,
  );
}

/** @type {(page: Page, cluster: Cluster, user: string, state: State) => Promise<void>} */
async function compareGroups(page, cluster, user, state) {
  if (state.lacksMajority) {
    assert.deepEqual(await Promise.all([shownTotals(page, "billing"), describedTotals(cluster, "billing", user, "1s")]), [
      null,
      null,
    ]);
    return;
  }
  /** @type {string[]} */
  let groups = [];
  await eventually(async () => {
    const { stdout } = await cluster.attempt("group list -o json", user);
    groups = JSON.parse(stdout).map((/** @type {{ group: string }} */ { group }) => group);
    assert.ok(groups.includes("billing") && groups.includes("packers"), stdout);
    assert.deepEqual(Object.keys((await listedLags(page)) ?? {}), groups);
  });
  for (const group of groups) await eventually(() => compareGroup(page, cluster, user, group));
}

/** @type {(cluster: Cluster, user: string) => Promise<void>} */
async function compareLinks(cluster, user) {
  /** @param {{ name: string, mirrors: Record<string, unknown>[] }[]} links */
  const figures = (links) =>
    links.flatMap(({ name, mirrors }) => mirrors.map((one) => [name, one.topic, one.state, one.suspect, one.lag_records]));
  const [response, { stdout }] = await Promise.all([
    get(cluster.settings[0], "console/api/mirrors", user),
    cluster.attempt("mirror status -o json", user),
  ]);
  const described = figures(JSON.parse(stdout));
  assert.equal(described.length, user === "admin" ? 3 : 1);
  assert.deepEqual(figures(await response.json()), described);
}

/** @type {(cluster: Cluster, state: State, earlier: Metrics[]) => Promise<void>} */
async function reach(cluster, state, earlier) {
  const before = await scrape(cluster);
  earlier.unshift(before);
  await state.reach(cluster);
  let awaited = Object.keys(state.alerts);
  await eventually(async () => {
    const now = await scrape(cluster);
    awaited = awaited.filter((alert) => !state.alerts[alert](now, before, earlier));
    earlier.unshift(now);
    assert.deepEqual(awaited, []);
  });
}

const test = await browserTests();
after(() => Promise.all([source.stop(), provider.close()]));

it("the table names every alert once", () => {
  const rules = readFileSync(join(ROOT, "docs/observe/alerts.yml"), "utf8");
  const named = CLUSTERS.flatMap(({ states }) => states.flatMap(({ alerts }) => Object.keys(alerts)));
  assert.deepEqual(named.sort(), rules.match(/(?<=- alert: )\w+/g)?.sort());
});

describe("the console and the command line agree", { concurrency: true }, () => {
  for (const { name, start, states } of CLUSTERS) {
    test(name, async (page, running) => {
      const cluster = new Cluster();
      running.after(() => cluster.stop());
      await start(cluster);
      await populate(cluster);
      // The consoles stay open throughout, as an operator's would.
      const pages = [page, await page.context().newPage()];
      pages[1].setDefaultTimeout(PATIENCE_MS);
      for (const [at, user] of USERS.entries()) await enter(pages[at], cluster, user);
      /** @type {Metrics[]} */
      const scrapes = [];
      for (const state of states) {
        await running.test(state.name, async () => {
          await reach(cluster, state, scrapes);
          const comparisons = USERS.map(async (user, at) => {
            await eventually(() => compareHealth(pages[at], cluster, user, state));
            await compareGroups(pages[at], cluster, user, state);
            if (cluster.settings[0]["mirror.interval"]) await eventually(() => compareLinks(cluster, user));
            await visit(pages[at], "nowhere");
          });
          // Neither may go on into the next state.
          await Promise.allSettled(comparisons);
          await Promise.all(comparisons);
        });
      }
    });
  }
});
