// The overview, topics and consumer groups of three nodes. The tests share the cluster and build on each other.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { after, before } from "node:test";
import { browserTests, card, column, hasCount, hasTexts, press, review, screenshot, see } from "./browser.js";
import { Cluster, IMPRINT } from "./cluster.js";

const MARKUP = "<img src=x onerror=alert(1)>";

const test = await browserTests();
const cluster = new Cluster();
before(() => cluster.start({ "console.messages": "true" }, {}, {}));
after(() => cluster.stop());

test("an empty cluster says what to do next", async (page) => {
  await page.goto(cluster.url());
  await see(page, "3 of 3");
  await see(page, "Healthy");
  await press(page, "Topics");
  await see(page, "No topics yet");
  await press(page, "Consumer groups");
  await see(page, "No consumer groups yet");
  await screenshot(page, "empty");
  await page.goto(`${cluster.url()}#/%zz`);
  await see(page, "No such page");
  await page.goto(`${cluster.url()}#/topics/${encodeURIComponent(MARKUP)}`);
  await see(page, "Not found");
  await hasTexts(page.locator("h1"), [MARKUP]);
});

test("a topic with two replicas gets a warning, with the command for three", async (page) => {
  await cluster.run("topic create pair -r 2");
  await page.goto(cluster.url());
  await see(card(page, "Needs attention"), /Topic pair has two replicas.*imprint topic set-replication pair 3/);
  await page.goto(`${cluster.url()}#/topics/pair`);
  await see(page, /two replicas, which survive no failure.*imprint topic set-replication pair 3/);
  await cluster.run("topic delete pair --yes");
});

test("the charts include traffic that never touches the answering node", async (page) => {
  await cluster.run("topic create remote -p 1 -r 1");
  await cluster.run("topic move remote --to 3 --wait");
  await page.goto(cluster.url());
  const load = cluster.spawn(IMPRINT, "bench produce --topic remote --rate 20 --seconds 600".split(" "));
  await see(card(page, "Throughput").locator(".legend"), "KiB/s");
  await see(card(page, "Commit latency"), /p99 [\d.]+ m?s/);
  assert.match((await column(card(page, "Nodes"), 7).allTextContents()).join(), /^0 B\/s,0 B\/s,.*KiB\/s$/);
  load.kill();
  await card(page, "Throughput").locator(".plot").hover();
  await hasCount(page.locator(".cursor"), 4);
  await review(page, "overview");
});

test("a topic is found and verified by keyboard, while the page refreshes", async (page) => {
  await cluster.run("topic create orders -p 6 --set retention_ms=7d");
  await cluster.run("produce orders -p 2", "order\n".repeat(1200));
  await page.goto(`${cluster.url()}#/topics`);
  await hasTexts(column(page, 1), ["orders", "remote"]);
  await review(page, "topics");
  await page.getByRole("searchbox").pressSequentially("O");
  await page.waitForResponse(/api\/cluster/);
  await page.keyboard.type("rd");
  await hasTexts(column(page, 5), ["1,200"]);
  await page.getByRole("link", { name: "orders" }).press("Enter");
  await hasCount(page.locator(".map .leader"), 6);
  await hasCount(page.locator(".map .follower"), 12);
  await hasTexts(column(page, 7), ["0", "0", "1,200", "0", "0", "0"]);
  for (const key of [...Array(6).fill("Tab"), "Enter"]) await page.keyboard.press(key);
  await see(page, "The replicas are byte-identical");
  await review(page, "topic");

  const json = [{ partition: 2, equal: false, incomplete: false, problem: "node 2 has another digest", bytes: 1 }];
  await page.route(/api\/verify/, (route) => route.fulfill({ json }));
  await press(page, "Verify replicas");
  await see(page.getByRole("alert"), "Partition 2: node 2 has another digest");
});

test("a move shows its progress and the new replica's lag", async (page) => {
  await cluster.run(
    "produce remote --batch 20",
    randomBytes(6 << 20)
      .toString("base64")
      .replace(/.{4096}/g, "$&\n"),
  );
  await cluster.run("cluster moves throttle 64KiB");
  await cluster.run("topic move remote --to 2");
  await page.goto(`${cluster.url()}#/topics/remote`);
  await see(card(page, "Moves"), "3 → 2");
  await see(card(page, "Moves"), "copying");
  await hasCount(page.locator('.map .incoming[title*="messages behind"]'), 1);
  await screenshot(page, "move");
  await cluster.run("cluster moves throttle 0");
  await hasTexts(page.locator(".map b"), ["Node 2"]);
});

test("consumer groups show lag over time, and their names as text", async (page) => {
  await cluster.run("group seek billing orders --to start --yes");
  const name = `</a>${MARKUP}/?#%\u202e`;
  const kafka = ["-b", cluster.settings[0]["kafka.listeners"], "-X", `client.id=${MARKUP}`];
  const kcat = cluster.spawn("kcat", [...kafka, "-G", name, "orders"]);
  await page.goto(`${cluster.url()}#/groups`);
  await see(page.locator("tr", { hasText: "billing" }), "1,200");
  await review(page, "groups");
  await press(page, name.replace("\u202e", "‹U+202E›"));
  await see(column(card(page, "Members"), 2), MARKUP);
  await hasTexts(column(card(page, "Members"), 3), ["127.0.0.1"]);
  await see(page, "orders: 0–5");
  await hasCount(page.locator("main img"), 0);
  await screenshot(page, "group-markup");
  kcat.kill();

  await page.goBack();
  await press(page, "billing");
  await hasTexts(column(card(page, "Offsets"), 6), ["0", "0", "1,200", "0", "0", "0"]);
  const consumer = cluster.spawn(IMPRINT, ["consume", "orders", "--group", "billing", "--static-name", "<b>one</b>\x1b"]);
  await hasTexts(column(card(page, "Members"), 1), ["<b>one</b>‹U+001B›"]);
  await see(card(page, "Lag over time"), "Messages 0");
  // From 1,200 on a scale of 2,000 down to the axis.
  assert.match(`${await page.locator("path.line").getAttribute("d")}`, /,40\.00.*,100\.00$/);
  await review(page, "group");
  consumer.kill();
});

test("a queue shows its backlog, workers and messages in flight", async (page) => {
  await cluster.run("group configure packers --max-deliveries 7 --lock-time 1h");
  await cluster.run("consume orders --queue packers --count 200");
  const worker = cluster.spawn(IMPRINT, ["consume", "orders", "--queue", "packers", "--exec", "sleep 600"]);
  await page.goto(`${cluster.url()}#/groups`);
  await see(page.locator("tr", { hasText: "packers" }), "Queue");
  await see(page.locator("tr", { hasText: "packers" }), "1,000");
  await press(page, "packers");
  await hasTexts(column(card(page, "Partitions"), 4), ["0", "0", "1,000", "0", "0", "0"]);
  await hasTexts(column(card(page, "Partitions"), 5), ["0", "0", "1", "0", "0", "0"]);
  await see(column(card(page, "Workers"), 2), "imprint");
  await see(card(page, "Settings"), "7");
  await cluster.run("group configure packers --delay 3d --backoff 5s");
  await hasTexts(column(card(page, "Partitions"), 7), ["0", "0", "999", "0", "0", "0"]);
  await see(page.locator("main"), "Next due in");
  await review(page, "queue");
  worker.kill();
});

test("a queue shows the messages that it keeps", async (page) => {
  await cluster.run("topic create parcels");
  await cluster.run("produce parcels", "broken\n");
  await cluster.run("group configure sorters --max-deliveries 2 --backoff 1ms");
  const worker = cluster.spawn(IMPRINT, ["consume", "parcels", "--queue", "sorters", "--exec", "false"]);
  await page.goto(`${cluster.url()}#/groups/sorters`);
  await see(page.locator("main"), /1 message.* kept after too many failed deliveries/);
  worker.kill();
  await cluster.run("topic delete parcels --yes");
});

test("an ordered queue shows what is blocked, and behind which offset", async (page) => {
  await cluster.run("topic create invoices");
  await cluster.run("produce invoices -K :", "ada:1\nada:2\nada:3\n");
  await cluster.run("group configure clerks --order key --lock-time 1h");
  const worker = cluster.spawn(IMPRINT, ["consume", "invoices", "--queue", "clerks", "--exec", "sleep 600"]);
  await page.goto(`${cluster.url()}#/groups/clerks`);
  await see(card(page, "Settings"), "By key");
  await hasTexts(card(page, "Blocked by key order").locator("tbody td"), ["invoices", "0", "2", "0", "In flight"]);
  await review(page, "ordered-queue");
  worker.kill();
  await cluster.run("topic delete invoices --yes");
});

test("a node that has not opted in shows no messages and has no actions", async (page) => {
  for (const tab of ["messages", "search"]) {
    await page.goto(`${cluster.url(2)}#/topics/orders/${tab}`);
    await see(page, "Message browsing is off on this node");
  }
  await press(page, "Produce message");
  await see(page, "Actions are off on this node");
  await page.goto(`${cluster.url(2)}#/nodes/1`);
  await see(page.locator("tr", { hasText: "console.messages" }), "flag --set");
});

test("every page works with a node down, and the console recovers from an outage", async (page) => {
  await cluster.stopNode(2);
  await page.goto(cluster.url());
  const attention = card(page, "Needs attention");
  await see(attention, "Node 2 is down");
  await see(attention, "Partition remote/0 has no leader");
  await see(attention, /Node 2 is down.*with \d+ replica/);
  await see(page.locator(".stats"), "at least 1.2K (the rest is unavailable)");
  await review(page, "overview-down");
  await press(page, "Topics");
  await press(page, "orders");
  await hasCount(page.locator(".map .offline"), 6);
  await press(page, "Verify replicas");
  await see(page, "Could not compare all replicas of 6 partitions");
  await review(page, "topic-down");
  await press(page, "Messages");
  await see(page, "50 messages");
  await page.goto(`${cluster.url()}#/topics/remote/messages`);
  await see(page, /Could not read 1 partition.*remote\/0 has no leader/);
  await hasCount(page.getByText("No messages"), 0);
  await screenshot(page, "messages-down");
  await press(page, "Consumer groups");
  await press(page, "billing");
  await see(card(page, "Offsets"), "1,200");

  await cluster.stopNode(3);
  await press(page, "Overview");
  await see(attention, "No majority: 1 of 3 nodes");
  await press(page, "Topics");
  await see(page, "the list may be incomplete");
  await press(page, "Overview");
  await cluster.stopNode(1);
  await see(page, "The data below is out of date");
  await screenshot(page, "disconnected");
  for (const id of [1, 2, 3]) cluster.startNode(id);
  await see(page, "Healthy");
});
