// The console and the command line give the same verdict, and a count that lacks a part says so. The tests share two clusters.

/** @import { Page } from "playwright-core" */
import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import { after, before } from "node:test";
import { browserTests, card, column, eventually, hasTexts, review, see } from "./browser.js";
import { Cluster } from "./cluster.js";
import { describedTotals, enter, listedLags, logins, overview, sentence, shownTotals } from "./figures.js";

const THOUSAND = "message\n".repeat(1000);

const test = await browserTests();
const [single, triple] = [new Cluster(), new Cluster()];
before(async () => {
  const secured = logins(triple);
  await Promise.all([single.start({}), triple.start(secured, secured, secured)]);
  await single.run("topic create ten orders");
  await single.run("produce ten", "message\n".repeat(10));
  await single.run("produce orders", THOUSAND);
  await single.run("group seek billing orders --to start --yes");
});
after(() => Promise.all([single.stop(), triple.stop()]));

/**
 * Sends Kafka's OffsetCommit in version 2, for partition 0. Imprint's own commands refuse an offset beyond the end.
 * @param {string} group
 * @param {string} topic
 * @param {number} offset
 */
async function commit(group, topic, offset) {
  /** @type {(bytes: number, value: number) => Buffer} */
  const int = (bytes, value) => Buffer.from(new BigInt64Array([BigInt(value)]).buffer, 0, bytes).reverse();
  const text = (/** @type {string} */ value) => Buffer.concat([int(2, value.length), Buffer.from(value)]);
  const header = [int(2, 8), int(2, 2), int(4, 1), text("test")];
  const withoutMember = [text(group), int(4, -1), text(""), int(8, -1)];
  const offsets = [int(4, 1), text(topic), int(4, 1), int(4, 0), int(8, offset), text("")];
  const request = Buffer.concat([...header, ...withoutMember, ...offsets]);
  const [host, port] = single.settings[0]["kafka.listeners"].split(":");
  const socket = connect(Number(port), host);
  socket.write(Buffer.concat([int(4, request.length), request]));
  const [response] = await once(socket, "data");
  socket.destroy();
  assert.equal(response.readInt16BE(response.length - 2), 0, "the error code");
}

/** @param {Page} page */
async function open(page) {
  await page.goto(single.url());
  await see(page, "Connected to node 1");
}

/** @type {(page: Page, group: string, expected: string) => Promise<unknown>} */
const isListed = (page, group, expected) => eventually(async () => assert.equal((await listedLags(page))?.[group], expected));

/** @type {(page: Page, group: string, label: string, expected: string) => Promise<unknown>} */
const isShown = (page, group, label, expected) =>
  eventually(async () => assert.equal((await shownTotals(page, group))?.[label], expected));

/** @type {(cluster: Cluster, group: string, label: string, expected: RegExp, user?: string) => Promise<unknown>} */
const isDescribed = (cluster, group, label, expected, user) =>
  eventually(async () => assert.match(`${(await describedTotals(cluster, group, user))?.[label]}`, expected));

/**
 * Commits beyond the end, and returns the problem that `cluster health` then names.
 * @param {string} group
 */
async function commitBeyondTheEnd(group) {
  await eventually(() => commit(group, "ten", 500));
  const problem = `consumer group "${group}" has committed offset 500 of ten/0, beyond its end at 10, and would skip messages: reset it with \`imprint group seek\``;
  await eventually(async () => {
    const { status, stdout } = await single.attempt("cluster health -o json");
    assert.deepEqual([status, JSON.parse(stdout).problems], [4, [problem]]);
  });
  return problem;
}

test("an offset beyond the end is the same problem in the console as in cluster health", async (page) => {
  const problem = await commitBeyondTheEnd("hasty");
  await open(page);
  const { verdict, problems } = await overview(page);
  assert.deepEqual([verdict, problems], ["Unhealthy", [sentence(problem)]]);
  await isListed(page, "hasty", "0");
  await isShown(page, "hasty", "Lag", "0");
  await hasTexts(column(card(page, "Offsets"), 4), ["500"]);
  await hasTexts(column(card(page, "Offsets"), 5), ["10"]);
  await isDescribed(single, "hasty", "lag", /^none$/);

  await single.run("group seek hasty ten --to end --yes");
  await eventually(async () => assert.equal((await overview(page)).verdict, "Healthy"));
  await eventually(async () => assert.equal((await single.attempt("cluster health")).status, 0));
});

test("a long finding wraps", async (page) => {
  const group = "w".repeat(240);
  const problem = await commitBeyondTheEnd(group);
  await open(page);
  const finding = card(page, "Needs attention").locator("li.bad");
  await hasTexts(finding, [`${sentence(problem)} offset-beyond-end`]);
  await review(page, "long-finding");
  // A card that clipped or scrolled it would pass the review.
  for (const width of [390, 1280]) {
    await page.setViewportSize({ width, height: 860 });
    const right = await finding.evaluate((item) => {
      const text = new Range();
      text.selectNodeContents(item);
      return text.getBoundingClientRect().right;
    });
    assert.ok(right <= width, `the text ends at ${right} of ${width} px`);
  }
  await single.run(`group delete ${group} --yes`);
});

test("a Kafka group's lag is unknown until it commits", async (page) => {
  const options = ["-b", single.settings[0]["kafka.listeners"], "-X", "enable.auto.commit=false"];
  const kcat = single.spawn("kcat", [...options, "-G", "fresh", "orders"]);
  await open(page);
  await isDescribed(single, "fresh", "members", /^1$/);
  await isDescribed(single, "fresh", "lag", /^unknown \(without a position yet\)$/);
  await isShown(page, "fresh", "Lag", "unknown (without a position yet)");
  await hasTexts(column(card(page, "Members"), 5), ["unknown (without a position yet)"]);
  await hasTexts(column(card(page, "Offsets"), 5), ["1,000"]);
  await hasTexts(column(card(page, "Offsets"), 6), ["unknown (without a position yet)"]);
  await isListed(page, "fresh", "unknown (without a position yet)");

  kcat.kill();
  await eventually(() => commit("fresh", "orders", 400));
  await isDescribed(single, "fresh", "lag", /^600 messages/);
  await isShown(page, "fresh", "Lag", "600");
  await isListed(page, "fresh", "600");
});

test("a queue's backlog is unknown until it has had a worker", async (page) => {
  await single.run("group configure packers --topics orders");
  await open(page);
  await isDescribed(single, "packers", "backlog", /^unknown \(without a position yet\)$/);
  await isShown(page, "packers", "Backlog", "unknown (without a position yet)");
  await hasTexts(column(card(page, "Partitions"), 4), ["–"]);

  await single.run("consume orders --queue packers --count 1");
  await isDescribed(single, "packers", "backlog", /^999$/);
  await isShown(page, "packers", "Backlog", "999");
  await isListed(page, "packers", "999");
});

test("the list gives the same reason for a queue that has had no worker", async (page) => {
  await single.run("group configure idle --topics orders");
  await open(page);
  await isListed(page, "idle", "unknown (without a position yet)");
});

test("the lag in a topic that the user may not see is unknown", async (page) => {
  await triple.run("topic create open secret");
  await triple.run("produce open", "message\n".repeat(7));
  await triple.run("produce secret", THOUSAND);
  for (const position of ["blind secret", "partial secret", "partial open"])
    await triple.run(`group seek ${position} --to start --yes`);
  await triple.run("consume secret --queue jobs --count 1");
  await triple.run("user create clerk");
  await triple.run("acl grant clerk describe --topic open --group blind --group partial --group jobs");
  await isDescribed(triple, "blind", "lag", /^1000 messages/);
  await isDescribed(triple, "blind", "lag", /^unknown \(hidden by rights\)$/, "clerk");
  await isDescribed(triple, "partial", "lag", /^at least 7 \(the rest is hidden by rights\)$/, "clerk");
  await isDescribed(triple, "jobs", "backlog", /^unknown \(hidden by rights\)$/, "clerk");

  await enter(page, triple, "clerk");
  assert.equal((await overview(page)).verdict, "");
  await see(page, "The overview needs the describe right on the cluster");
  assert.equal((await triple.attempt("cluster health", "clerk")).status, 1);
  for (const [group, label, expected] of [
    ["blind", "Lag", "unknown (hidden by rights)"],
    ["partial", "Lag", "at least 7 (the rest is hidden by rights)"],
    ["jobs", "Backlog", "unknown (hidden by rights)"],
  ]) {
    await isShown(page, group, label, expected);
    assert.doesNotMatch(await page.locator("main").innerText(), /secret/);
    await isListed(page, group, expected);
    assert.doesNotMatch(await page.locator("main").innerText(), /secret/);
  }
});

test("with one of three partitions down, lag and backlog are lower bounds", async (page) => {
  await triple.run("topic create spread -p 3 -r 1");
  for (const partition of [0, 1, 2]) {
    await triple.run(`topic move spread -p ${partition} --to ${partition + 1} --wait`);
    await triple.run(`produce spread -p ${partition}`, THOUSAND);
  }
  await triple.run("group seek readers spread --to start --yes");
  await triple.run("group reset workers spread --to start --yes");
  await enter(page, triple, "admin");
  await isListed(page, "readers", "3,000");
  await isListed(page, "workers", "3,000");

  await triple.stopNode(3);
  const [described, shown] = [/^at least 2000 \(the rest is unavailable\)$/, "at least 2,000 (the rest is unavailable)"];
  await isDescribed(triple, "readers", "lag", described);
  await isShown(page, "readers", "Lag", shown);
  await hasTexts(column(card(page, "Offsets"), 6), ["1,000", "1,000", "unknown (unavailable)"]);
  await isListed(page, "readers", shown);
  await isDescribed(triple, "workers", "backlog", described);
  await isShown(page, "workers", "Backlog", shown);
  await isListed(page, "workers", shown);
  await review(page, "groups-incomplete");
});
