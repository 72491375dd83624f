// The largest topic that a cluster allows.

import { after, before } from "node:test";
import { browserTests, column, hasCount, hasTexts, press, screenshot, see } from "./browser.js";
import { Cluster } from "./cluster.js";

// A debug build on a busy machine cannot finish 1,000 elections within the default timeouts.
const PATIENT = { "raft.heartbeat_interval": "1s", "raft.election_timeout_min": "8s", "raft.election_timeout_max": "12s" };

const test = await browserTests();
const cluster = new Cluster();
before(() => cluster.start({ ...PATIENT, "console.messages": "true" }, PATIENT, PATIENT));
after(() => cluster.stop());

test("a topic of 1,000 partitions is mapped, paged, verified and browsed", async (page) => {
  await cluster.run("topic create wide -p 1000 -r 3");
  await cluster.run("produce wide -p 999", "last\n");
  await page.goto(`${cluster.url()}#/topics/wide`);
  await hasCount(page.locator(".map .leader"), 1000);
  await hasCount(page.locator(".map .follower"), 2000);
  await press(page, "Verify replicas");
  await see(page, /byte-identical.*1,000 partitions/);
  await screenshot(page, "wide");
  await press(page, "Next");
  await see(page, "51–100 of 1,000");
  await press(page, "Size");
  await hasTexts(column(page, 1).first(), ["999"]);
  await page.locator('.map .leader[data-partition="998"]').click();
  await hasTexts(column(page, 1), ["998"]);
  await press(page, "Browse");
  await see(page, "No messages");
  await page.getByLabel("Partitions").selectOption("992-999");
  await hasTexts(column(page, 5), ["last"]);

  await cluster.stopNode(3);
  await press(page, "Partitions");
  await hasCount(page.locator(".map .offline"), 1000);
  await screenshot(page, "wide-down");
});
