// Writes docs/console.png: the overview of a real cluster after 40 seconds of a light, varying load.

import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { launch } from "./browser.js";
import { Cluster, IMPRINT, ROOT } from "./cluster.js";

const TOPICS = { orders: 12, payments: 6, "page-views": 24 };
const MESSAGE = `${"x".repeat(1000)}\n`;

const browser = await launch();
const cluster = new Cluster();
try {
  await cluster.start({ rack: "zone-a" }, { rack: "zone-b" }, { rack: "zone-c" });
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
} finally {
  await browser.close();
  await cluster.stop();
}
