// Producing from the console: a confirmation writes what its review showed, or nothing.

/** @import { Page } from "playwright-core" */
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { after, before } from "node:test";
import { browserTests, fill, hasCount, press, see } from "./browser.js";
import { Cluster } from "./cluster.js";
import { outsideRegistry } from "./outside.js";

const TOTAL = { name: "total", type: "int" };

const test = await browserTests();
const [cluster, registry] = [new Cluster(), await outsideRegistry()];
before(async () => {
  writeFileSync(`${cluster.dir}/registry`, registry.credentials);
  const settings = { "console.registry_url": registry.url, "console.registry_credentials_file": `${cluster.dir}/registry` };
  await cluster.start({ ...settings, "console.actions": "true" });
});
after(() => cluster.stop());

/** @type {(page: Page, topic: string, fields: Record<string, string>) => Promise<void>} */
async function review(page, topic, fields) {
  await page.goto(`${cluster.url()}#/topics/${topic}`);
  await see(page.locator("h1"), topic);
  await press(page, "Produce message");
  await fill(page, fields);
  await press(page, "Review");
}

/** @type {(page: Page, label: string) => Promise<string>} */
const reviewed = (page, label) => page.locator(`.review dt:text-is("${label}") + dd`).innerText();
/** @type {(page: Page, text: string) => Promise<void>} */
const isRefused = (page, text) => see(page.locator("dialog").getByRole("alert"), text);

/** @type {(topic: string) => Promise<{ key: string, partition: number }[]>} */
async function stored(topic) {
  const lines = (await cluster.run(`consume ${topic} -e -o json`)).split("\n");
  return lines.filter(Boolean).map((line) => JSON.parse(line));
}

/** @type {(topic: string, hash: string) => Promise<string>} */
const writeKeys = (topic, hash) =>
  cluster.run(`produce ${topic} -K : --partitioner ${hash}`, Array.from({ length: 30 }, (_, at) => `key${at}:v`).join("\n"));

test("a lookup that fails is an error, and never drops the schema", async (page) => {
  for (const topic of ["orders", "invoices"]) await cluster.run(`topic create ${topic} -p 1`);
  registry.register("orders-value", 1, [TOTAL]);
  registry.register("invoices-value", 2, [TOTAL]);
  await page.route(/api\/key-hash/, (route) => route.fulfill({ status: 503, json: { message: "the node is busy" } }));
  await review(page, "orders", { value: '{"total":1}' });
  await isRefused(page, "The node is busy");
  await hasCount(page.getByText("Confirm"), 0);
  await page.unroute(/api\/key-hash/);
  await press(page, "Review");
  assert.equal(await reviewed(page, "Encoded with"), "orders-value (id 1)");
  await press(page, "Close");

  registry.isDown = true;
  try {
    await review(page, "invoices", { value: '{"total":1}' });
    await isRefused(page, "answered 503");
  } finally {
    registry.isDown = false;
  }
  for (const step of ["Review", "Confirm"]) await press(page, step);
  await see(page, "Stored at offset 0");
  assert.equal(await cluster.run("consume invoices -e"), String.fromCharCode(0, 0, 0, 0, 2, 2));
});

test("a review shows the key's partition, and settles no partitioner", async (page) => {
  await cluster.run("topic create keyed -p 6");
  await writeKeys("keyed", "crc32");
  const expected = (await stored("keyed")).find((one) => one.key === "key1")?.partition;
  await review(page, "keyed", { key: "key1" });
  assert.equal(await reviewed(page, "Partition"), `${expected}`);
  assert.doesNotMatch(await cluster.run("topic describe keyed -o json"), /"partitioner": ?"crc32"/);
  await press(page, "Confirm");
  await see(page, new RegExp(`Stored at offset \\d+ of partition ${expected}`));
  assert.match(await cluster.run("topic describe keyed -o json"), /"partitioner": ?"crc32"/);
});

test("a partitioner that did not place the recent keys is refused", async (page) => {
  await cluster.run("topic create mixed -p 6 --set partitioner=murmur2");
  await writeKeys("mixed", "crc32");
  await review(page, "mixed", { key: "key1" });
  await isRefused(page, "do not fit its partitioner murmur2");
  await fill(page, { hash: "crc32" });
  for (const step of ["Review", "Confirm"]) await press(page, step);
  await see(page, "Stored at offset");
  const [first, second] = (await stored("mixed")).filter((one) => one.key === "key1");
  assert.equal(second.partition, first.partition);
});

test("Confirm is refused after the topic, the key's partition or the schema has changed", async (page) => {
  await cluster.run("topic create moving -p 2");
  registry.register("moving-value", 3, [TOTAL]);
  // Its murmur2 is 524 modulo 1,000: partition 0 of 2, and 4 of 5.
  await review(page, "moving", { key: "a", value: '{"total":1}' });
  /** @type {(reason: string, change: () => unknown) => Promise<void>} */
  async function refusedAfter(reason, change) {
    await see(page, "Write this message?");
    await change();
    await press(page, "Confirm");
    await isRefused(page, reason);
    assert.deepEqual(await stored("moving"), []);
    for (const step of ["Back", "Review"]) await press(page, step);
  }
  await refusedAfter("The topic was re-created", async () => {
    await cluster.run("topic delete moving --yes");
    await cluster.run("topic create moving -p 2");
  });
  await refusedAfter("The schema changed", () => registry.register("moving-value", 4, [{ ...TOTAL, type: "long" }]));
  await refusedAfter("The key's partition changed", () => cluster.run("topic add-partitions moving --total 5"));
  await press(page, "Confirm");
  await see(page, "Stored at offset 0 of partition 4");
});
