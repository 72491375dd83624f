// Verifying a topic whose replicas differ on disk.

import assert from "node:assert/strict";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before } from "node:test";
import { browserTests, card, eventually, hasCount, press, see } from "./browser.js";
import { Cluster } from "./cluster.js";

const test = await browserTests();
const cluster = new Cluster();
before(() => cluster.start({}, {}, {}));
after(() => cluster.stop());

test("Verify names the partition and the node of a replica that differs", async (page) => {
  await cluster.run("topic create ledger -p 2 -r 3");
  await cluster.run("produce ledger -p 0", "untouched");
  await cluster.run("produce ledger -p 1", "balance 100");
  await page.goto(`${cluster.url()}#/topics/ledger`);
  await hasCount(page.locator(".map .follower"), 4);
  await press(page, "Verify replicas");
  await see(page, "The replicas are byte-identical");

  const dir = join(cluster.settings[1].data_dir, "groups");
  const files = readdirSync(dir, { recursive: true, encoding: "utf8" }).map((name) => join(dir, name));
  const written = () => files.filter((file) => file.endsWith(".seg") && readFileSync(file).includes("balance 100"));
  await eventually(async () => assert.equal(written().length, 1));
  const [segment] = written();
  const bytes = readFileSync(segment);
  bytes.write("balance 900", bytes.indexOf("balance 100"));
  writeFileSync(segment, bytes, { flag: "r+" });

  await press(page, "Verify replicas");
  const alert = card(page, "Replica map").getByRole("alert");
  await see(alert, "Verification failed for 1 partition.");
  assert.match(await alert.innerText(), /Partition 1: .*nodes? [^:]*\b2\b/);
  await hasCount(page.getByText("byte-identical"), 0);
});
