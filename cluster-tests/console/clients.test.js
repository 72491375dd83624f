// The page of clients, and the writers and readers of a topic.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import { after, before } from "node:test";
import { browserTests, card, column, hasTexts, press, review, see } from "./browser.js";
import { Cluster } from "./cluster.js";

const test = await browserTests();
const cluster = new Cluster();
before(() => cluster.start({}, {}, {}));
after(() => cluster.stop());

/**
 * A Kafka connection to node 2 that has asked for the API versions.
 * @param {string} clientId
 */
async function kafkaClient(clientId) {
  const [host, port] = cluster.settings[1]["kafka.listeners"].split(":");
  const id = Buffer.from(clientId);
  const socket = connect(Number(port), host).on("error", () => {});
  socket.write(Buffer.from([0, 0, 0, 10 + id.length, 0, 18, 0, 0, 0, 0, 0, 1, 0, id.length, ...id]));
  await once(socket, "data");
  return socket;
}

test("a topic names its writers and readers, a client id stays text, and a silent node is named", async (page, running) => {
  await cluster.run("topic create orders -p 1");
  await cluster.run(`topic create ${Array.from({ length: 12 }, (_, at) => `single-${at}`).join(" ")} -p 3 -r 1`);
  await cluster.run("produce orders", "one");
  await page.goto(`${cluster.url()}#/topics/orders`);
  const roles = card(page, "Writers and readers").locator("dd");
  await see(roles.first(), /Anonymous \(imprint-client.*127\.0\.0\.1, ended\)/);
  await see(roles.last(), "None in the last 15 minutes");
  await cluster.run("consume orders -n 1");
  await see(roles.last(), "imprint-client");

  const socket = await kafkaClient("<img src=x onerror=alert(1)>\u202e");
  running.after(() => socket.destroy());
  await press(page, "Clients");
  await see(card(page, "Users"), "Anonymous");
  await press(page, "Connections");
  await page.getByLabel("Filter by any name").fill("kafka");
  await hasTexts(column(card(page, "Connections"), 8), ["<img src=x onerror=alert(1)>‹U+202E›"]);
  await review(page, "clients");

  await cluster.stopNode(3);
  await see(page, "The clients of node 3 are missing");
  await see(page, /at least \d+ \(the rest is unavailable\)/);
});

test("the overview folds the equal findings of a dead node", async (page) => {
  await page.goto(cluster.url());
  const findings = card(page, "Needs attention");
  await see(findings, "node-down");
  await see(findings, /and \d+ more of this kind/);
  assert.ok((await findings.locator("li:visible").count()) < 10);
});
