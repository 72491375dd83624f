// Search, the actions, and the pages for settings, transactions and rights: as an administrator, and as a user without the right.

import assert from "node:assert/strict";
import { once } from "node:events";
import { after, before } from "node:test";
import { audited, PASSWORD } from "./audited.js";
import { browserTests, card, column, fill, hasCount, hasTexts, press, review, screenshot, see, signIn } from "./browser.js";
import { Cluster, IMPRINT } from "./cluster.js";

const MARKUP = "<img src=x onerror=alert(1)>";

const test = await browserTests();
const cluster = new Cluster();
const { start, open, isAudited, auditLog } = audited(cluster);
before(async () => {
  await start({ "mirror.interval": "500ms" });
  await cluster.run("topic create orders -p 2 --set retention_ms=7d --set transactions=true");
  const messages = [
    { key: "customer-7", payload: `{"city":"Zürich","note":"${MARKUP}"}`, headers: [{ key: "trace", value: "4bf92f35" }] },
    {
      key: "customer-70",
      payload: `${"€".repeat(500)} ZÜRICH`,
      headers: [{ key: "try", value_kind: "int64", value_text: "42" }],
    },
    { key: "customer-7", payload: "" },
    { key: "customer-7", payload: null },
  ];
  await cluster.run("produce orders -p 0 --input json", messages.map((one) => JSON.stringify(one)).join("\n"));
  await cluster.run("produce orders -p 1", "from Zürich");
  await cluster.run("group seek billing orders --to end --yes");
  await cluster.run("user create viewer");
  await cluster.run("acl grant viewer describe --topic orders --group billing");
});
after(() => cluster.stop());

test("a search finds keys, values, headers and tombstones in a range", async (page) => {
  await open(page, "topics/orders/search");
  /** @type {(fields: Record<string, string>, offsets: string[]) => Promise<void>} */
  const finds = async (fields, offsets) => {
    await fill(page, fields);
    await Promise.all([page.waitForResponse(/api\/search-range/), press(page, "Find")]);
    await see(page, "Finished");
    await hasTexts(column(page, 1), offsets);
  };
  await finds({ text: "zürich" }, ["0", "1", "0"]);
  await hasTexts(page.locator("mark"), ["Zürich", "ZÜRICH", "Zürich"]);
  await hasCount(page.locator("main img"), 0);
  await review(page, "search");
  await page.getByLabel("Offset 1 of partition 0").click();
  await see(card(page, "Headers"), "42");
  await press(page, "Close");
  await page.getByLabel("Case-sensitive").check();
  await finds({ text: "ZÜRICH" }, ["1"]);
  await finds({ in: "header", header: "try", text: "42" }, ["1"]);
  await finds({ header: "trace", text: "42" }, []);
  await finds({ in: "tombstone", text: "" }, ["3"]);
  await finds({ in: "value", match: "equals" }, ["2"]);
  await finds({ in: "key", text: "customer-7" }, ["0", "2", "3"]);
  await hasTexts(page.locator("tr:nth-child(n + 2) td:nth-child(5)"), ["empty", "tombstone"]);
  await finds({ range: "hour", partition: "1" }, []);
  await finds({ range: "times", partition: "0", from: "2001-01-01T00:00" }, ["0", "2", "3"]);
  await finds({ until: "2002-01-01T00:00" }, []);
  await finds({ range: "offsets", first: "1", last: "2" }, ["2"]);

  await page.reload();
  await signIn(page, "admin", PASSWORD);
  await finds({}, ["2"]);
});

test("a search stops at its byte limit, at a full page and when cancelled, and then continues", async (page) => {
  await cluster.run("topic create large -p 1");
  const lines = Array.from({ length: 600 }, (_, at) => `<${at}> ${"x".repeat(4000)}`);
  await cluster.run("produce large --batch 10", lines.join("\n"));
  await open(page, "topics/large/search?text=<599>&limit=1");
  await press(page, "Find");
  await see(page, "Stopped at the read limit");
  const percent = Number(await page.getByRole("progressbar").getAttribute("aria-valuenow"));
  assert.ok(percent > 30 && percent < 60, `${percent}%`);
  await screenshot(page, "search-limit");

  // The step gets no response until it is cancelled.
  await page.route(/api\/search$/, () => {}, { times: 1 });
  await Promise.all([page.waitForRequest(/api\/search$/), press(page, "Continue")]);
  await Promise.all([page.waitForEvent("requestfailed"), press(page, "Cancel")]);
  await see(page, "Cancelled");
  await press(page, "Continue");
  await see(page, "Stopped at the read limit");
  await press(page, "Continue");
  await see(page, "600 messages searched");
  await hasTexts(column(page, 1), ["599"]);

  await fill(page, { text: "x", limit: "256" });
  await press(page, "Find");
  await see(page, "Stopped with a full page");
  const shown = await column(page, 1).count();
  await press(page, "Continue");
  await see(page, "Finished");
  await hasTexts(
    column(page, 1),
    lines.slice(shown).map((_, at) => `${shown + at}`),
  );
});

test("a topic is created and messages are produced only after a confirmation, and audited", async (page) => {
  await open(page, "topics");
  await press(page, "Create topic");
  await fill(page, { name: "made", partitions: "3", settings: `${MARKUP}x=1` });
  await press(page, "Review");
  await see(page.getByRole("alert"), /unknown setting "<img src/i);
  await fill(page, { settings: "retention.ms=2d\ncleanup.policy=compact" });
  await screenshot(page, "create-topic");
  await press(page, "Review");
  await see(page, "Create this topic?");
  assert.doesNotMatch(await cluster.run("topic list"), /made/);
  await press(page, "Confirm");
  await page.locator("dialog a").click();
  await isAudited(/CreateTopic \{ name: "made", partitions: 3.*"transactions": "true".*user="?admin.*OK/);

  await press(page, "Produce message");
  await fill(page, { key: "k", value: `private ${MARKUP}`, headers: "a=b=c" });
  await review(page, "produce");
  await press(page, "Review");
  await screenshot(page, "produce-review");
  await press(page, "Confirm");
  await see(page, "Stored at offset 0");
  await press(page, "Close");
  await press(page, "Produce message");
  await fill(page, { key: "k" });
  await page.getByLabel("Tombstone").check();
  await press(page, "Review");
  await press(page, "Confirm");
  await page.locator("dialog a").click();
  await hasTexts(column(page, 5), ["tombstone"]);
  const [first, second] = (await cluster.run("consume made -e -o json")).split("\n").map((line) => JSON.parse(line));
  assert.deepEqual([first.key, first.payload, first.headers.at(-1).value], ["k", `private ${MARKUP}`, "b=c"]);
  assert.ok(second.tombstone);
  await isAudited(/Produce \{ topic: "made", bytes: \d+, tombstone: true \}.*user="?admin.*OK/);
  assert.doesNotMatch(auditLog(), /private/);
});

test("a tombstone goes to the partition that the topic's producers chose for its key", async (page) => {
  await cluster.run("topic create java -p 6 --set cleanup_policy=compact");
  await cluster.run("produce java -K : --partitioner murmur2", Array.from({ length: 30 }, (_, key) => `key${key}:v`).join("\n"));
  await open(page, "topics/java");
  await press(page, "Produce message");
  await fill(page, { key: "key1" });
  await see(page, "recent keys fit murmur2");
  await page.getByLabel("Tombstone").check();
  await review(page, "produce-hash");
  await press(page, "Review");
  await press(page, "Confirm");
  await see(page, "Stored at offset");
  const all = (await cluster.run("consume java -e -o json")).split("\n").map((line) => JSON.parse(line));
  const [value, tombstone] = all.filter((one) => one.key === "key1");
  assert.equal(tombstone.partition, value.partition);
});

test("a tombstone is refused where it would delete nothing", async (page) => {
  await cluster.run("topic create plain");
  await open(page, "topics/plain");
  await press(page, "Produce message");
  await fill(page, { key: "k" });
  await page.getByLabel("Tombstone").check();
  await press(page, "Review");
  await see(page.getByRole("alert"), /not compacted, so a tombstone deletes nothing/);
  assert.equal(await cluster.run("consume plain -e"), "");
});

test("a reset shows the new offsets first, and is refused while a member reads", async (page) => {
  await open(page, "groups/billing");
  const committed = column(card(page, "Offsets"), 4);
  await press(page, "Reset offsets");
  await press(page, "Review");
  await hasTexts(column(page.locator("dialog"), 2), ["Repeats 4 messages", "Repeats 1 message"]);
  await review(page, "reset");
  await press(page, "Back");
  await fill(page, { partition: "0", to: "offset", offset: "3" });
  await press(page, "Review");
  await press(page, "Confirm");
  await see(page, "Reset 1 partition.");
  await press(page, "Close");
  await hasTexts(committed, ["3", "1"]);
  await isAudited(/SeekGroup \{ group: "billing".*dry_run: false.*user="?admin.*OK/);

  const consumer = cluster.spawn(IMPRINT, ["consume", "orders", "--group", "billing"]);
  await see(page, "orders: 0–1");
  await press(page, "Reset offsets");
  await press(page, "Review");
  await see(page, "Cannot reset 2 of 2 partition(s)");
  await hasCount(page.getByRole("button", { name: "Confirm" }), 0);
  consumer.kill();
});

test("a queue is reset in the same way", async (page) => {
  await cluster.run("consume orders --queue jobs -n 5");
  await open(page, "groups/jobs");
  for (const step of ["Reset offsets", "Review", "Confirm"]) await press(page, step);
  await see(page, "Reset 2 partitions.");
  await hasTexts(column(card(page, "Partitions"), 3), ["0", "0"]);
});

test("a queue's reset counts the jobs that were finished out of order", async (page) => {
  await cluster.run("topic create tasks");
  await cluster.run("produce tasks", "1\n0\n0\n");
  await cluster.run("group configure workers --backoff 1h");
  const worker = cluster.spawn(IMPRINT, ["consume", "tasks", "--queue", "workers", "-n", "2", "--exec", 'exit "$(cat)"']);
  await once(worker, "exit");
  await open(page, "groups/workers");
  for (const step of ["Reset offsets", "Review"]) await press(page, step);
  await hasTexts(column(page.locator("dialog"), 2), ["Repeats 2 messages"]);
  await cluster.run("group delete workers --yes");
  await cluster.run("topic delete tasks --yes");
});

test("settings, addresses, transactions, users and rights are shown", async (page) => {
  await cluster.run("user token create viewer --label <b>ci</b>");
  const row = (/** @type {string} */ text) => page.locator("tr", { has: page.getByText(text, { exact: true }) }).locator("td");
  await open(page, "topics/orders/settings");
  await see(row("retention.ms").nth(1), "7d");
  await hasTexts(row("cleanup.policy").nth(2), ["default"]);
  await screenshot(page, "topic-settings");

  await press(page, "Overview");
  await see(card(page, "Nodes"), `${cluster.settings[0]["kafka.listeners"]} Kafka`);
  await press(page, "Node 1");
  await hasTexts(row("console.actions").nth(1), ["true"]);
  await review(page, "node");

  await press(page, "Access");
  await see(card(page, "Users"), "<b>ci</b>");
  await see(card(page, "Rights"), "topic orders");
  await review(page, "access");

  const producer = cluster.spawn(IMPRINT, ["produce", "orders", "-p", "1", "--transactional-id", MARKUP]);
  producer.stdin.write("open\n".repeat(3000));
  await press(page, "Transactions");
  await hasTexts(row(MARKUP).nth(1), ["Open"]);
  await review(page, "transactions");
  await press(page, MARKUP);
  await hasTexts(card(page, "Participants").locator("td"), ["orders", "1"]);
  await hasCount(page.locator("main img"), 0);
  await screenshot(page, "transaction");
  producer.kill("SIGINT");
  await once(producer, "exit");
  await see(page, "Aborted");
});

test("a link's mirrors are shown with their lag, and a halted one with its cause", async (page) => {
  const source = new Cluster();
  try {
    await source.start({});
    await source.run("topic create copied gone");
    await open(page, "mirrors");
    await see(page, "No links yet");
    await cluster.run(`mirror create main --imprint ${source.env.IMPRINT_SERVER} --topics *`);
    await see(card(page, "Mirrors of main"), "Mirroring");
    await source.run("topic delete gone --yes");
    await hasTexts(column(card(page, "Mirrors of main"), 2), ["Mirroring", "Halted"]);
    await see(card(page, "Mirrors of main"), "deleted at the source");
    await see(card(page, "A switch from main now"), "failover refuses without --force");
    await review(page, "mirrors");
    await cluster.run("topic delete copied gone --yes");
    await cluster.run("mirror delete main");
  } finally {
    await source.stop();
  }
});

test("a user without the rights is told so on each page, and changes nothing", async (page) => {
  await open(page, "topics/orders/search", "viewer");
  await see(page, "lacks the read right");
  assert.ok(await page.getByText("Produce message").isDisabled());
  await screenshot(page, "search-denied");
  await press(page, "Topics");
  await press(page, "Create topic");
  await fill(page, { name: "denied" });
  await press(page, "Review");
  await see(page.getByRole("alert"), "lacks the create right");
  await isAudited(/lacks the create right.*user="?viewer.*PERMISSION_DENIED/);
  assert.doesNotMatch(await cluster.run("topic list"), /denied/);
  for (const [path, text] of [
    ["groups/billing", "Needs the read right"],
    ["topics/large/settings", "lacks the describe right"],
    ["transactions", "No transactional ids that you may see"],
    [`transactions/${encodeURIComponent(MARKUP)}`, "lacks the describe right"],
    ["nodes/1", "lacks the describe right on the cluster"],
    ["mirrors", "lacks the describe right on the cluster"],
    ["access", "The list of users needs the admin right"],
  ]) {
    await page.goto(`${cluster.url()}#/${path}`);
    await see(page, text);
  }
  await hasTexts(column(card(page, "Your rights"), 3), ["topic orders", "group billing"]);
  await hasCount(card(page, "Rights"), 0);
  await screenshot(page, "access-denied");
});
