// A review is the command's dry run, and Confirm does what it showed or nothing.

/** @import { Page } from "playwright-core" */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { after, before } from "node:test";
import { audited } from "./audited.js";
import { browserTests, column, eventually, fill, hasCount, hasTexts, press, see } from "./browser.js";
import { Cluster } from "./cluster.js";

const test = await browserTests();
const cluster = new Cluster();
const { start, open } = audited(cluster);
before(() => start());
after(() => cluster.stop());

/** @type {(topic: string, count: number) => Promise<string>} */
const produce = (topic, count) => cluster.run(`produce ${topic}`, "message\n".repeat(count));

/** @param {string} topic */
const stored = async (topic) => (await cluster.run(`consume ${topic} --exit-at-end`)).split("\n").filter(Boolean).length;

/** @type {(page: Page, name: string, value: string) => Promise<unknown>} */
const hasFact = (page, name, value) => hasTexts(page.locator(`.review dt:text-is("${name}") + dd`), [value]);

/** @type {(page: Page, action: string, fields?: Record<string, string>) => Promise<void>} */
async function reviewed(page, action, fields = {}) {
  await press(page, action);
  await fill(page, fields);
  await press(page, "Review");
  await page.locator(".review").waitFor();
}

/** @type {(page: Page, why: string) => Promise<void>} */
async function confirmIsRefused(page, why) {
  await press(page, "Confirm");
  await see(page.locator("dialog").getByRole("alert"), why);
  await press(page, "Close");
}

/** @type {(page: Page, action: string, fields: Record<string, string>, why: string | RegExp) => Promise<void>} */
async function reviewIsRefused(page, action, fields, why) {
  await press(page, action);
  await fill(page, fields);
  await press(page, "Review");
  await see(page.locator("dialog").getByRole("alert"), why);
  await hasCount(page.getByRole("button", { name: "Confirm" }), 0);
  await press(page, "Close");
}

test("a topic that was created again, or has new messages, is not deleted", async (page) => {
  await cluster.run("topic create again");
  await open(page, "topics/again/settings");
  await reviewed(page, "Delete topic", { name: "again" });
  await hasFact(page, "Messages", "0");
  await cluster.run("topic delete again --yes");
  await cluster.run("topic create again");
  await produce("again", 1000);
  await confirmIsRefused(page, "was deleted and created again");

  await reviewed(page, "Delete topic", { name: "again" });
  await hasFact(page, "Messages", "1,000");
  await produce("again", 1);
  await confirmIsRefused(page, "stop its producers");
  assert.equal(await stored("again"), 1001);
});

for (const [kind, command] of [
  ["group", "seek"],
  ["queue", "reset"],
]) {
  test(`a ${kind} is reset to the offset that was shown`, async (page) => {
    const topic = `of-${kind}`;
    const move = (/** @type {string} */ to) => cluster.run(`group ${command} ${kind} ${topic} --to ${to} --yes -o json`);
    await cluster.run(`topic create ${topic}`);
    await produce(topic, 100);
    await move("start");
    await open(page, `groups/${kind}`);
    await see(page, topic);
    await reviewed(page, "Reset offsets", { to: "end" });
    await hasTexts(column(page.locator("dialog"), 4), ["100"]);
    await produce(topic, 500);
    await press(page, "Confirm");
    await see(page, "Reset 1 partition.");
    await press(page, "Close");

    await reviewed(page, "Reset offsets", { to: "end" });
    assert.equal(JSON.parse(await move("7"))[0].previous_offset, 100);
    await confirmIsRefused(page, "offsets have changed");
  });
}

test("a group is not deleted with other offsets than were shown", async (page) => {
  await cluster.run("topic create first second");
  await cluster.run("group seek grown first --to start --yes");
  await open(page, "groups/grown");
  await press(page, "Delete group");
  await hasFact(page, "first", "partition 0 at 0");
  await cluster.run("group seek grown second --to start --yes");
  await confirmIsRefused(page, "offsets have changed");
  assert.match(await cluster.run("group describe grown"), /second/);
});

test("a change of settings deletes by no other limit than was shown", async (page) => {
  await cluster.run("topic create limited");
  await produce("limited", 10);
  await open(page, "topics/limited/settings");
  await see(page, "retention.ms");
  await reviewed(page, "Change settings", { settings: "retention_ms=1s\nretention_bytes=64KiB" });
  await see(page.locator(".review"), "up to 10 of them");
  await cluster.run(
    "produce limited",
    randomBytes(100_000)
      .toString("hex")
      .replace(/.{1000}/g, "$&\n"),
  );
  await confirmIsRefused(page, "the risks of the change have changed");
  assert.equal(await stored("limited"), 210);
});

test("the cluster's settings do not change from another value than was shown", async (page) => {
  await open(page, "settings");
  await reviewed(page, "Change settings", { settings: "groups.forget_after=2d" });
  await cluster.run("cluster config set groups.forget_after=300d --yes");
  await confirmIsRefused(page, "the settings have changed");
  assert.match(await cluster.run("cluster config get groups.forget_after"), /300d/);
});

test("a right is granted only to the user that was reviewed", async (page) => {
  await open(page, "access");
  await reviewIsRefused(page, "Grant a right", { who: "heir", name: "orders" }, "heir");
  await cluster.run("user create heir");
  await reviewed(page, "Grant a right", { who: "heir", name: "orders" });
  await cluster.run("user delete heir --yes");
  await cluster.run("user create heir");
  await confirmIsRefused(page, "was deleted and created again");
  assert.doesNotMatch(await cluster.run("acl list"), /heir/);
});

test("a review that the command would refuse offers no Confirm", async (page) => {
  await cluster.run("topic create guarded --set protected=true");
  await open(page, "topics");
  await reviewIsRefused(page, "Create topic", { name: "guarded" }, /exists/);
  await reviewIsRefused(page, "Create topic", { name: "wide", replication: "9" }, /9/);
  await reviewIsRefused(page, "Create topic", { name: "odd", settings: "retention_ms=soon" }, "soon");
  await page.goto(`${cluster.url()}#/topics/guarded/settings`);
  await reviewIsRefused(page, "Delete topic", { name: "guarded" }, "protected=true");
});

test("what rights hide is unknown in a review, not none", async (page) => {
  await cluster.run("topic create owned foreign");
  await cluster.run("group seek secret owned --to start --yes");
  await cluster.run("group seek mine foreign --to start --yes");
  await cluster.run("user create owner");
  await cluster.run("acl grant owner admin --topic owned --group mine");
  await open(page, "topics/owned/settings", "owner");
  await reviewed(page, "Delete topic", { name: "owned" });
  await hasFact(page, "Groups that read it", "unknown (hidden by rights)");
  await press(page, "Close");
  await page.goto(`${cluster.url()}#/groups/mine`);
  await press(page, "Delete group");
  await hasFact(page, "Committed offsets", "unknown (hidden by rights)");
});

test("an unavailable partition makes a review's count a lower bound", async (page) => {
  const three = new Cluster();
  try {
    await three.start({ "console.actions": "true" }, {}, {});
    await three.run("topic create spread -p 3 -r 1");
    for (const partition of [0, 1, 2]) await three.run(`produce spread -p ${partition}`, "message\n".repeat(10));
    await three.stopNode(3);
    await eventually(() => three.run("topic alter spread --set segment_ms=1h"));
    await page.goto(`${three.url()}#/topics/spread/settings`);
    await reviewed(page, "Delete topic", { name: "spread" });
    await hasFact(page, "Messages", "at least 20 (the rest is unavailable)");
  } finally {
    await three.stop();
  }
});
