// Records whose schemas are in an outside registry.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { after, before } from "node:test";
import { audited } from "./audited.js";
import { browserTests, column, fill, hasTexts, press, see } from "./browser.js";
import { Cluster } from "./cluster.js";
import { outsideRegistry } from "./outside.js";

const test = await browserTests();
const [cluster, registry] = [new Cluster(), await outsideRegistry()];
const { start, open } = audited(cluster);
before(async () => {
  registry.register("orders-value", 41, [{ name: "total", type: "int" }]);
  registry.register("payroll-value", 42, [{ name: "salary", type: "int" }]);
  writeFileSync(`${cluster.dir}/registry`, registry.credentials);
  await start({ "console.registry_url": registry.url, "console.registry_credentials_file": `${cluster.dir}/registry` });
  await cluster.run("topic create orders -p 1");
  // A zero byte, the schema's id, and 7 in Avro.
  for (const id of [41, 42, 43]) await cluster.run("produce orders", Buffer.from([0, 0, 0, 0, id, 14]));
  await cluster.run("user create reader");
  await cluster.run("acl grant reader read --topic orders");
});
after(() => cluster.stop());

test("an outside registry decodes only the schemas that the user may read", async (page) => {
  await open(page, "topics/orders/messages?from=oldest", "reader");
  await hasTexts(column(page, 5), ['{"total":7}', "not decoded 00 00 00 00 2a 0e", "not decoded 00 00 00 00 2b 0e"]);
  for (const [offset, text] of ["Avro, id 41", "needs the read or write right", "schemas/ids/43 answered 404"].entries()) {
    await page.getByLabel(`Offset ${offset} of`).click();
    await see(page.locator("dialog"), text);
    await press(page, "Close");
  }
});

test("a message is encoded with an outside registry's schema, and found by its field", async (page) => {
  await open(page, "topics/orders/search?in=path&path=total&match=above&text=10");
  await press(page, "Produce message");
  await fill(page, { value: '{"total":30}' });
  for (const step of ["Review", "Confirm"]) await press(page, step);
  await see(page, "Stored at offset 3");
  assert.equal(await cluster.run("consume orders --from 3 -e"), String.fromCharCode(0, 0, 0, 0, 41, 60));
  for (const step of ["Close", "Find"]) await press(page, step);
  await hasTexts(column(page, 1), ["3"]);
  await see(page, "1 message could not be decoded");
});
