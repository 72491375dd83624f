// Browsing and tailing messages, on one node.

import assert from "node:assert/strict";
import { once } from "node:events";
import { after, before } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { browserTests, card, column, eventually, hasCount, hasTexts, press, review, screenshot, see } from "./browser.js";
import { Cluster, IMPRINT } from "./cluster.js";

const MARKUP = `"><script>alert(1)</script><img src=x onerror=alert(1)>`;

const test = await browserTests();
const cluster = new Cluster();
before(() => cluster.start({ "console.messages": "true" }));
after(() => cluster.stop());

/** @type {(from: number, until: number) => string[]} */
const numbers = (from, until) => Array.from({ length: until - from }, (_, at) => `${from + at}`);
/** @param {string} topic */
const messagesOf = (topic) => `${cluster.url()}#/topics/${topic}/messages`;

test("partitions are merged by time, from the newest, the oldest, an offset or a time", async (page) => {
  await cluster.run("topic create counted -p 3");
  await cluster.run("produce counted -p 0", numbers(0, 60).join("\n"));
  await cluster.run("produce counted -p 1", numbers(60, 90).join("\n"));
  const nextSecond = Math.ceil((Date.now() + 1) / 1000) * 1000;
  await sleep(nextSecond + 10 - Date.now());
  await cluster.run("produce counted -p 0", numbers(90, 120).join("\n"));
  const values = column(page, 5);
  await page.goto(messagesOf("counted"));
  for (const oldest of [70, 20, 0]) {
    await hasTexts(values, numbers(oldest, 120).reverse());
    if (oldest > 0) await press(page, "Load more");
  }
  await hasCount(page.getByText("Load more"), 0);
  await page.getByLabel("Start from").selectOption("oldest");
  await press(page, "Load more");
  await hasTexts(values, numbers(0, 100));

  await page.getByLabel("Start from").selectOption("time");
  const local = new Date(nextSecond + 5.5 * 3_600_000).toISOString().slice(0, 19);
  await page.getByLabel("Local time").fill(local.replace(/:00$/, ""));
  await press(page, "Load");
  await hasTexts(values, numbers(90, 120));
  await page.reload();
  await hasTexts(values, numbers(90, 120));

  await page.getByLabel("Partitions").selectOption("1");
  await page.getByLabel("Start from").selectOption("offset");
  await page.getByRole("textbox").fill("27");
  await page.keyboard.press("Enter");
  await hasTexts(values, numbers(87, 90));
  await page.getByRole("textbox").fill("9,007,199,254,740,993");
  await page.keyboard.press("Enter");
  await see(page, "offset 9007199254740993 is outside of the log, 0 to 30");
});

test("the tail follows new messages, skips a flood, and survives a restart", async (page) => {
  await cluster.run("topic create live -p 2");
  await page.goto(messagesOf("live"));
  await press(page, "Tail live");
  await see(page, "Waiting for messages");
  await cluster.run("produce live -p 1", "one");
  await hasTexts(column(page, 5), ["one"]);
  await cluster.stopNode(1, "SIGTERM");
  await see(page, "out of date");
  cluster.startNode(1);
  await cluster.run("produce live -p 0", "two");
  await hasTexts(column(page, 5), ["two", "one"]);
  await cluster.run("produce live -p 0", numbers(0, 20_000).join("\n"));
  await see(page, /skipped [\d,]+ offsets/);
  await hasTexts(column(page, 5).first(), ["19999"]);
  await screenshot(page, "tail");
  await press(page, "Pause");
  await cluster.run("produce live -p 0", "after the pause");
  await page.waitForResponse(/api\/cluster/);
  await hasTexts(column(page, 5).first(), ["19999"]);
});

test("markup, control characters, binary and large values stay text", async (page) => {
  const headers = [
    { key: MARKUP, value: MARKUP },
    { key: "n", value_kind: "int64", value_text: "-9007199254740993" },
  ];
  const messages = [
    { key: MARKUP, payload: `{"id":9007199254740993,"html":"<b>x</b>","tags":[],"paid":true}`, headers },
    { payload: MARKUP },
    { payload: "gpj.\u202eexe\x1b[31m שלום" },
    { key_base64: "/w==", payload_base64: "//48Yj4A" },
    { payload: "€".repeat(1 << 20) },
    { payload: "" },
  ];
  await cluster.run("topic create odd -p 1");
  await cluster.run("produce odd --input json", messages.map((one) => JSON.stringify(one)).join("\n"));
  await page.goto(`${messagesOf("odd")}?from=oldest`);
  const escaped = "gpj.‹U+202E›exe‹U+001B›[31m שלום";
  await hasTexts(column(page, 5), [
    `${messages[0].payload}`,
    MARKUP,
    escaped,
    "ff fe 3c 62 3e 00",
    `${"€".repeat(85)}…`,
    "empty",
  ]);
  await hasTexts(column(page, 4), [MARKUP, "none", "none", "ff", "none", "none"]);
  await review(page, "messages");

  const value = page.locator("dialog pre");
  await page.getByLabel("Offset 0 of").press("Enter");
  await hasTexts(value, [`{\n  "id": 9007199254740993,\n  "html": "<b>x</b>",\n  "tags": [],\n  "paid": true\n}`]);
  await hasTexts(card(page, "Headers").locator("dt, dd"), [MARKUP, MARKUP, "n", "-9007199254740993 int64"]);
  await hasCount(page.locator("main :is(img, script, b)"), 0);
  await review(page, "message");
  await press(page, "Text");
  await hasTexts(value, [`${messages[0].payload}`]);
  await page.keyboard.press("Escape");
  await hasCount(page.locator("dialog"), 0);
  await hasTexts(page.locator(":focus"), ["0"]);

  await page.getByLabel("Offset 3 of").click();
  await see(value, "000000 ff fe 3c 62 3e 00 ..<b>.");
  await press(page, "Close");
  await page.getByLabel("Offset 4 of").click();
  await see(page, "Showing the first 512 KiB");
  await press(page, "Hex");
  await see(page, "Showing the first 64 KiB");
  await screenshot(page, "message-hex");
});

test("paging backwards over large messages misses none", async (page) => {
  await cluster.run("topic create large -p 1");
  await cluster.run("produce large", `${"x".repeat(3 << 20)}\n`.repeat(9));
  await page.goto(messagesOf("large"));
  await hasTexts(column(page, 1), numbers(0, 9).reverse());
});

test("open and aborted transactions stay hidden", async (page) => {
  await cluster.run("topic create ledger -p 1 --set transactions=true");
  await cluster.run("produce ledger --transactional-id first", "before");
  const aborting = cluster.spawn(IMPRINT, ["produce", "ledger", "--transactional-id", "second"]);
  aborting.stdin.write("aborted\n".repeat(3000));
  await page.goto(messagesOf("ledger"));
  await press(page, "Tail live");
  await see(page, "An open transaction holds back newer messages");
  aborting.kill("SIGINT");
  await once(aborting, "exit");
  await cluster.run("produce ledger --transactional-id first", "after");
  await hasTexts(column(page, 5), ["after", "before"]);
  await page.reload();
  await hasTexts(column(page, 5), ["after", "before"]);
});

test("imprint dev prints the address of a console that shows messages and has actions", async (page) => {
  const dev = cluster.spawn(IMPRINT, ["dev", "--ephemeral", "--nodes", "1", "--data", `${cluster.dir}/dev`]);
  let output = "";
  dev.stderr.on("data", (text) => (output += text));
  await eventually(async () => assert.match(output, /--server \S+\n/));
  await cluster.run(`topic create hello ${output.match(/--server \S+/)}`);
  await page.goto(`${output.match(/(?<=console: )\S+/)}#/topics/hello/messages`);
  await see(page, "No messages");
  for (const step of ["Produce message", "Review", "Confirm"]) await press(page, step);
  await see(page, "Stored at offset 0");
  await eventually(async () => assert.match(output, /Produce \{ topic: "hello".*outcome="?OK/));
});
