// What the messages and search pages claim: totals, comparisons, and which topic they read.

/** @import { Page } from "playwright-core" */
import { once } from "node:events";
import { after, before } from "node:test";
import { browserTests, column, fill, hasCount, hasTexts, press, see } from "./browser.js";
import { Cluster, IMPRINT } from "./cluster.js";

const test = await browserTests();
const cluster = new Cluster();
before(() => cluster.start({ "console.messages": "true" }));
after(() => cluster.stop());

/** @type {(word: string, count: number) => string[]} */
const numbered = (word, count) => Array.from({ length: count }, (_, at) => `${word} ${at}`);
/** @type {(page: Page, path: string) => Promise<unknown>} */
const open = (page, path) => page.goto(`${cluster.url()}#/topics/${path}`);

/** @type {(topic: string, lines: string[], partitions?: number) => Promise<void>} */
async function create(topic, lines, partitions = 1) {
  await cluster.run(`topic create ${topic} -p ${partitions}`);
  await cluster.run(`produce ${topic} -p ${partitions - 1}`, lines.join("\n"));
}

/** @type {typeof create} */
async function recreate(topic, lines, partitions) {
  await cluster.run(`topic delete ${topic} --yes`);
  await create(topic, lines, partitions);
}

test("a search that continues counts the matches of all its pages", async (page) => {
  await create("paged", [...numbered("hit early", 500), ...numbered("hit late", 61)]);
  for (const [text, total, rows] of /** @type {const} */ ([
    ["hit", 561, 61],
    ["early", 500, 0],
  ])) {
    await open(page, `paged/search?text=${text}`);
    await page.reload();
    await press(page, "Find");
    await see(page, "Stopped with a full page");
    await hasTexts(page.locator("footer"), ["At least 500 messages found, oldest first"]);
    await press(page, "Continue");
    await hasTexts(page.locator("footer"), [`${total} messages found, 500 of them on earlier pages`]);
    await hasCount(column(page, 1), rows);
    await hasCount(page.getByText("No message matches"), 0);
  }
});

test("a search compares numbers as numbers, and refuses a bound that is none", async (page) => {
  const totals = ["951.60", '"951.6"', "5", "1000.5", "9007199254740993", "null"];
  const header = { key: "rate", value_kind: "float64", value_text: "0.5" };
  const messages = totals.map((total, at) => ({
    payload: `{"total":${total},"day":"2025-01-0${at + 1}"}`,
    headers: at ? [] : [header],
  }));
  await cluster.run("topic create amounts -p 1");
  await cluster.run("produce amounts --input json", messages.map((one) => JSON.stringify(one)).join("\n"));
  await open(page, "amounts/search?in=path&path=total");
  /** @type {(fields: Record<string, string>, offsets: number[], outcome?: string) => Promise<void>} */
  const finds = async (fields, offsets, outcome = "Finished") => {
    await fill(page, fields);
    await Promise.all([page.waitForResponse(/api\/search$/), press(page, "Find")]);
    await see(page, outcome);
    await hasTexts(column(page, 1), offsets.map(String));
  };
  await finds({ match: "equals", text: "951.60" }, [0, 1]);
  await finds({ match: "contains" }, [0, 1]);
  await finds({ match: "above", text: "1000" }, [3, 4]);
  await finds({ text: "9007199254740992" }, [4]);
  await finds({ text: "1,000" }, [], '"1,000" is neither a number');
  await finds({ match: "equals", text: "1,000.5" }, [], "4 messages could not be decoded or compared");
  await hasCount(page.getByText("No message matches"), 0);
  await finds({ path: "day", match: "below", text: "2025-01-03" }, [0, 1]);
  await finds({ in: "header", match: "equals", text: "0.50" }, [0]);
});

test("a tail says that its topic was re-created, and starts again", async (page) => {
  await create("tailed", numbered("old", 10));
  await open(page, "tailed/messages");
  await press(page, "Tail live");
  await hasTexts(column(page, 5), numbered("old", 10).reverse());
  // The page never sees the topic missing.
  await page.route(/api\/messages/, (route) => route.abort());
  await see(page, "out of date");
  await recreate("tailed", numbered("new", 15), 2);
  await page.unroute(/api\/messages/);
  await see(page, "The topic was deleted and created again");
  await hasTexts(column(page, 5), numbered("new", 15).reverse());
  await cluster.run("produce tailed -p 0", "live");
  await hasTexts(column(page, 5), ["live", ...numbered("new", 15).reverse()]);
});

test("neither a row nor the next page leads into a re-created topic", async (page) => {
  await create("browsed", numbered("old", 60));
  await open(page, "browsed/messages?from=oldest");
  await hasTexts(column(page, 5), numbered("old", 50));
  await recreate("browsed", numbered("new", 60));
  await page.getByLabel("Offset 3 of").click();
  await see(page.locator("dialog"), "was re-created");
  for (const step of ["Close", "Load more"]) await press(page, step);
  await see(page, "The topic was deleted and created again");
  await hasTexts(column(page, 5), numbered("new", 50));
});

test("a search does not continue in a re-created topic", async (page) => {
  await create("searched", numbered("hit old", 561));
  await open(page, "searched/search?text=hit");
  await press(page, "Find");
  await see(page, "Stopped with a full page");
  await recreate("searched", numbered("hit new", 561));
  await press(page, "Continue");
  await see(page.getByRole("alert"), "was re-created");
  await hasCount(page.getByText("hit new"), 0);
});

test("a list that has dropped its first rows says so", async (page) => {
  await create("long", numbered("row", 550));
  await open(page, "long/messages?from=oldest");
  for (let shown = 50; shown <= 500; shown += 50) {
    await hasCount(column(page, 1), shown);
    await press(page, "Load more");
  }
  await hasTexts(page.locator("footer"), ["Only the last 500 messages, oldest first"]);
});

test("a topic that an open transaction holds up links to it", async (page) => {
  const producers = [];
  for (const topic of ["other", "held"]) {
    await cluster.run(`topic create ${topic} -p 1 --set transactions=true`);
    await cluster.run(`produce ${topic} --transactional-id finished-${topic}`, "committed");
    const producer = cluster.spawn(IMPRINT, ["produce", topic, "--transactional-id", `open-${topic}`]);
    producer.stdin.write("open\n".repeat(3000));
    producers.push(producer);
    await open(page, `${topic}/messages`);
    await see(page.locator("h1"), topic);
    await press(page, "Tail live");
    await see(page, "holds back newer messages in partition 0");
  }
  await press(page, "An open transaction");
  await hasTexts(column(page, 1), ["open-held"]);

  await open(page, "held/search");
  await press(page, "Find");
  await see(page, "At least 1 message found");
  for (const step of ["An open transaction", "open-held"]) await press(page, step);
  await see(page, "imprint transaction abort");
  await Promise.all(producers.map((producer) => producer.kill("SIGINT") && once(producer, "exit")));
});
