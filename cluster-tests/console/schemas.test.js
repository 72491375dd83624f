// Schemas, decoded records, and the actions that change or delete: as an administrator, and as a user without the right.

import assert from "node:assert/strict";
import { after, before } from "node:test";
import { audited } from "./audited.js";
import { browserTests, card, column, eventually, fill, hasCount, hasTexts, press, review, see } from "./browser.js";
import { Cluster } from "./cluster.js";

const MARKUP = "<img src=x onerror=alert(1)>";

const test = await browserTests();
const cluster = new Cluster();
const { start, open, isAudited } = audited(cluster);
before(async () => {
  await start();
  const fields = [
    { name: "city", type: "string", doc: MARKUP },
    { name: "total", type: "int" },
  ];
  for (const all of [fields, [fields[0], { name: "total", type: "long" }, { name: "note", type: "string", default: "" }]]) {
    await cluster.run(
      "schema register orders-value - --type avro",
      JSON.stringify({ type: "record", name: "Order", fields: all }),
    );
  }
  const script = "<script>alert(1)</script>";
  await cluster.run(`schema register ${script} - --type protobuf`, `// ${MARKUP}\nmessage Salary { optional int32 amount = 1; }`);
  await cluster.run(`schema register pay - --type protobuf --reference s.proto=${script}`, 'import "s.proto"; message Pay {}');
  for (const topic of ["orders", "doomed"]) await cluster.run(`topic create ${topic} -p 1 --set retention_ms=7d`);
  const orders = [
    { city: "Zürich", total: 250 },
    { city: MARKUP, total: 30 },
  ];
  await cluster.run("produce orders --value-subject orders-value", orders.map((one) => JSON.stringify(one)).join("\n"));
  // It names the schema of the salaries.
  await cluster.run("produce orders", Buffer.from([0, 0, 0, 0, 3, 0, 8, 7]));
  await cluster.run("produce doomed", "one\ntwo");
  for (const group of ["billing", "idle"]) await cluster.run(`group seek ${group} doomed --to start --yes`);
  await cluster.run("user create reader");
  await cluster.run("acl grant reader read --topic orders --group billing");
  await cluster.run("acl deny reader write,delete --topic payroll.* --host 10.2.0.0/16");
});
after(() => cluster.stop());

test("a subject shows what changed between versions, and markup stays text", async (page) => {
  await open(page, "schemas");
  await hasTexts(column(page, 1), ["<script>alert(1)</script>", "orders-value", "pay"]);
  await review(page, "schemas");
  await press(page, "orders-value");
  await hasTexts(page.locator("del"), ['      "type": "int"\n']);
  await see(page.locator("ins"), '"name": "note"');
  await see(page, MARKUP);
  await review(page, "subject");
  await fill(page, { version: "1" });
  await hasCount(page.locator("ins, del"), 0);
  await see(page, '"type": "int"');
  await press(page, "Schemas");
  await press(page, "pay");
  await card(page, "References").getByRole("link").click();
  await see(page, `// ${MARKUP}`);
  await hasCount(page.locator("main img, main script"), 0);
});

test("records are JSON, and a search looks into their fields", async (page) => {
  await open(page, "topics/orders/messages?from=oldest");
  const json = ['{"city":"Zürich","total":250,"note":""}', `{"city":"${MARKUP}","total":30,"note":""}`, '{"amount":7}'];
  await hasTexts(column(page, 5), json);
  await press(page, "1");
  await see(page, "Avro, id 2");
  await review(page, "decoded");
  await press(page, "Close");
  await press(page, "Search");
  for (const [fields, offsets] of /** @type {[Record<string, string>, string[]][]} */ ([
    [{ text: '"city":"zürich"' }, ["0"]],
    [{ in: "path", path: "city", text: "<img" }, ["1"]],
    [{ path: "total", match: "above", text: "100" }, ["0"]],
  ])) {
    await fill(page, fields);
    await Promise.all([page.waitForResponse(/api\/search-range/), press(page, "Find")]);
    await see(page, "Finished");
    await hasTexts(column(page, 1), offsets);
  }
  await review(page, "field-search");
});

test("a user without the rights sees bytes and the reason, and can change nothing", async (page) => {
  await open(page, "topics/orders/messages?from=oldest", "reader");
  await see(column(page, 5).nth(2), "not decoded");
  await press(page, "2");
  await see(page, "Schema 3 needs the read or write right");
  await see(page, "00 00 00 00 03 00 08 07");
  await review(page, "undecoded");
  await page.goto(`${cluster.url()}#/topics/orders/search?text=amount`);
  await press(page, "Find");
  await see(page, "1 message could not be decoded");
  await press(page, "Schemas");
  await hasTexts(column(page, 1), ["orders-value"]);
  await page.goto(`${cluster.url()}#/schemas/pay`);
  await see(page, "Not allowed");
  for (const [path, ...buttons] of [
    ["topics/orders/settings", "Change settings", "Delete topic"],
    ["groups/billing", "Delete group"],
    ["access", "Grant a right"],
  ]) {
    await page.goto(`${cluster.url()}#/${path}`);
    for (const name of buttons) assert.ok(await page.getByRole("button", { name }).isDisabled(), name);
  }
});

test("a message is encoded with its topic's subject, after a check", async (page) => {
  await open(page, "topics/orders");
  await press(page, "Produce message");
  await eventually(async () => assert.equal(await page.locator("[data-key=value_subject] input").inputValue(), "orders-value"));
  await fill(page, { value: '{"city":"Bern"}' });
  await press(page, "Review");
  await see(page, "field total: it is missing");
  await review(page, "produce-json");
  await fill(page, { value: '{"city":"Bern","total":1}' });
  await press(page, "Review");
  await press(page, "Confirm");
  await see(page, "offset 3 of partition 0");
  assert.equal(await cluster.run("consume orders --from 3 -e --decode"), '{"city":"Bern","total":1,"note":""}');
});

test("the cluster's settings change after a review that names the risk", async (page) => {
  await open(page, "settings");
  await press(page, "Change settings");
  await fill(page, { settings: "groups.forget_after=soon" });
  await press(page, "Review");
  await see(page.getByRole("alert"), "soon");
  await fill(page, { settings: "groups.forget_after=2d" });
  await press(page, "Review");
  await see(page.locator(".review"), "→ 2d");
  await see(page.locator(".review"), "offsets");
  await review(page, "change-cluster-settings");
  await press(page, "Confirm");
  await see(page, "Changed the settings");
  await isAudited(/UpdateClusterConfig.*groups\.forget_after/);
  assert.match(await cluster.run("cluster config get groups.forget_after"), /2d +command/);
});

test("settings, groups and topics change only after saying what is deleted", async (page) => {
  await open(page, "groups/idle");
  await press(page, "Delete group");
  await see(page.locator(".review"), "doomed");
  await review(page, "delete-group");
  await press(page, "Confirm");
  await see(page, "Deleted the group");
  await isAudited(/DeleteGroup \{ group: "idle" \}.*user="admin".*outcome="OK"/);

  await page.goto(`${cluster.url()}#/topics/doomed/settings`);
  await press(page, "Change settings");
  await fill(page, { settings: "retention_ms=1s\nretention_bytes=1GiB" });
  await eventually(async () => {
    await press(page, "Review");
    const text = await page.locator(".review").innerText();
    await press(page, "Back");
    assert.match(text, /deletes the messages that are older than 1s, which is now up to 2 of them/);
  });
  await fill(page, { settings: "retention_ms=soon" });
  await press(page, "Review");
  await see(page.getByRole("alert"), "soon");
  await fill(page, { settings: "retention_bytes=1GiB" });
  await press(page, "Review");
  await see(page, "7d → default");
  await review(page, "change-settings");
  await press(page, "Confirm");
  await see(page, "Changed the settings");
  await isAudited(/UpdateTopic \{ name: "doomed".*retention_bytes/);
  await press(page, "Close");

  await press(page, "Delete topic");
  await fill(page, { name: "orders" });
  await press(page, "Review");
  await see(page, "That is not the name doomed");
  await fill(page, { name: "doomed" });
  await press(page, "Review");
  await see(page.locator(".review"), "billing");
  await review(page, "delete-topic");
  await press(page, "Confirm");
  await press(page, "Back to the topics");
  await isAudited(/DeleteTopic \{ name: "doomed" \}/);
  assert.doesNotMatch(await cluster.run("topic list"), /doomed/);
});

test("a right is granted and revoked, and a denial removed", async (page) => {
  await open(page, "access");
  await press(page, "Grant a right");
  await fill(page, { who: "reader", right: "write", resource: "group", name: `${MARKUP}*` });
  await press(page, "Review");
  await review(page, "grant");
  await press(page, "Confirm");
  await see(page, "Granted the right");
  await press(page, "Close");
  await review(page, "rights");
  for (const text of [MARKUP, "10.2.0.0/16", "10.2.0.0/16"]) {
    await card(page, "Rights").locator("tr", { hasText: text }).first().getByText("Revoke").click();
    await press(page, "Confirm");
    await see(page, "Revoked it");
    await press(page, "Close");
  }
  await isAudited(/DeleteAcl reader: write on .*<img/);
  await isAudited(/DeleteBinding DENY "User:reader" from "10.2.0.0\/16": WRITE on TOPIC prefix "payroll."/);
  assert.equal(await cluster.run("acl bindings -o json"), "[]");
});

test("revoking a right that a prefix still gives says so", async (page) => {
  await cluster.run("acl grant reader write --topic overlap*");
  await cluster.run("acl grant reader write --topic overlapping");
  await open(page, "access");
  await card(page, "Rights").locator("tr", { hasText: "overlapping" }).getByText("Revoke").click();
  await see(page, /another right still gives/i);
  assert.doesNotMatch(await page.locator("dialog").innerText(), /fail at once/);
});
