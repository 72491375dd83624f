// Writes docs/console.png, the overview of a real cluster after 40 seconds of a light, varying load, and docs/records.png.

import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { launch } from "./browser.js";
import { Cluster, IMPRINT, ROOT } from "./cluster.js";

const TOPICS = { orders: 12, payments: 6, "page-views": 24 };
const MESSAGE = `${"x".repeat(1000)}\n`;

const browser = await launch();
const cluster = new Cluster();
try {
  await cluster.start({ rack: "zone-a", "console.messages": "true" }, { rack: "zone-b" }, { rack: "zone-c" });
  for (const [topic, partitions] of Object.entries(TOPICS)) await cluster.run(`topic create ${topic} -p ${partitions}`);
  const producers = Object.keys(TOPICS).map((topic) => cluster.spawn(IMPRINT, ["produce", topic]));
  cluster.spawn(IMPRINT, ["consume", "orders", "payments", "--at", "leader"]);
  const page = await browser.newPage({ viewport: { width: 1200, height: 840 } });
  await page.goto(cluster.url());
  for (let tick = 0; tick < 400; tick++) {
    for (const [at, producer] of producers.entries()) {
      producer.stdin.write(MESSAGE.repeat(40 + 20 * Math.sin(tick / (17 + 14 * at))));
    }
    await sleep(100);
  }
  await page.screenshot({ path: join(ROOT, "docs/console.png"), caret: "initial" });

  const fields = [
    { name: "id", type: "long" },
    { name: "placed_at", type: { type: "long", logicalType: "timestamp-millis" } },
    { name: "status", type: { type: "enum", name: "Status", symbols: ["PLACED", "PAID", "SHIPPED"] } },
    { name: "city", type: "string" },
    { name: "total", type: { type: "bytes", logicalType: "decimal", precision: 9, scale: 2 } },
  ];
  await cluster.run("schema register invoices-value - --type avro", JSON.stringify({ type: "record", name: "Invoice", fields }));
  await cluster.run("topic create invoices -p 3");
  const invoices = Array.from({ length: 24 }, (_, at) => {
    const [status, city] = [["PLACED", "PAID", "SHIPPED"][at % 3], ["Lisbon", "Oslo", "Zürich", "Kraków"][at % 4]];
    return `customer-${at % 7}:${JSON.stringify({ id: 1000 + at, placed_at: Date.now() - at * 61_000, status, city, total: (at * 3719) / 100 })}`;
  });
  await cluster.run("produce invoices -K : --value-subject invoices-value", invoices.join("\n"));
  await page.setViewportSize({ width: 1200, height: 640 });
  await page.goto(`${cluster.url()}#/topics/invoices/search?in=path&path=total&match=above&text=600`);
  await page.getByText("Find").click();
  await page.getByText("Finished").waitFor();
  await page.locator("td button").first().click();
  await page.getByText("Avro, id").waitFor();
  await page.screenshot({ path: join(ROOT, "docs/records.png"), caret: "initial" });
} finally {
  await browser.close();
  await cluster.stop();
}
