// Why a reader stands still, and figures that are true or say that they are not.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdirSync, writeFileSync } from "node:fs";
import { createServer, request } from "node:http";
import { after, before } from "node:test";
import { browserTests, card, column, eventually, fill, hasCount, hasTexts, press, review, see, signIn } from "./browser.js";
import { Cluster, freeAddresses, IMPRINT } from "./cluster.js";

const PASSWORD = "correct horse";
const test = await browserTests();
const [cluster, secured] = [new Cluster(), new Cluster()];
const tls = `${secured.dir}/tls`;
const ALL_ON = { "console.messages": "true", "console.actions": "true" };

before(async () => {
  await secured.run(`tls init ${tls} --node 1=localhost`);
  writeFileSync(`${secured.dir}/password`, PASSWORD);
  const login = { IMPRINT_USER: "admin", IMPRINT_PASSWORD: PASSWORD, IMPRINT_NEW_PASSWORD: PASSWORD };
  Object.assign(secured.env, login, { IMPRINT_CLIENT_CA: `${tls}/ca.crt` });
  Object.assign(cluster.env, { IMPRINT_NEW_PASSWORD: PASSWORD });
  const certificates = { "tls.ca": `${tls}/ca.crt`, "tls.cert": `${tls}/node-1.crt`, "tls.key": `${tls}/node-1.key` };
  const logins = { "auth.required": "true", "auth.admin_password_file": `${secured.dir}/password` };
  await Promise.all([cluster.start(ALL_ON), secured.start({ ...certificates, ...logins })]);
});
after(() => Promise.all([cluster.stop(), secured.stop()]));

/** @type {(count: number, line: (number: number) => string) => string} */
const lines = (count, line) => Array.from({ length: count }, (_, number) => `${line(number)}\n`).join("");

test("a queue whose workers are all busy counts what is blocked, names the worker, and says that its list is cut", async (page) => {
  await cluster.run("topic create jobs -p 1");
  await cluster.run("group configure busy --order key");
  await cluster.run("produce jobs -K :", "key-0:hang\n");
  const worker = cluster.spawn(IMPRINT, ["consume", "jobs", "--queue", "busy", "--exec", "sleep 100"]);
  await page.goto(`${cluster.url()}#/groups/busy`);
  await hasTexts(column(card(page, "Workers"), 3), ["127.0.0.1"]);
  await hasTexts(column(card(page, "Partitions"), 5), ["1"]);
  await cluster.run("produce jobs -K :", lines(30, () => "key-0:next") + lines(78, (number) => `key-${1 + (number % 39)}:job`));
  await see(page, /has held offset 0 of jobs\/0 for at least/);
  await hasTexts(column(card(page, "Blocked by key order"), 3), ["30", "1", "1", "1", "1"]);
  await see(page, "5 of 40 blocking offsets");
  await review(page, "busy-queue");
  worker.kill();
});

test("the list of groups shows kept messages", async (page) => {
  await cluster.run("topic create failing -p 1");
  await cluster.run("group configure keeping --max-deliveries 2 --backoff 0");
  await cluster.run("produce failing", "a\nb\nc\n");
  await cluster.attempt("consume failing --queue keeping -e --retry-after 0 --exec false");
  await page.goto(`${cluster.url()}#/groups`);
  await see(page.locator("tr", { hasText: "keeping" }), "3 kept");
});

test("a group names the transaction that holds it up, and the messages that it has lost", async (page) => {
  await cluster.run("topic create held -p 1");
  await cluster.run("produce held", "a\nb\n");
  await cluster.run("group seek behind held --to start --yes");
  await cluster.run("group seek waiting held --to end --yes");
  await cluster.run("topic trim held --before 2 --yes");
  const producer = cluster.spawn(IMPRINT, ["produce", "held", "--transactional-id", "slow"]);
  producer.stdin.write("open\n");
  await page.goto(`${cluster.url()}#/groups/waiting`);
  await see(page, 'Committed reads of held/0 wait for transaction "slow"');
  await page.goto(`${cluster.url()}#/groups/behind`);
  await see(page, "2 unread message(s) of held/0 were removed");
  await see(page.locator(".notice code"), "imprint group accept-loss behind");
  producer.kill();
});

test("connections are ranked by their rates over a stated window, with their topics in view", async (page) => {
  await cluster.run("topic create bursts -p 1");
  const [idle, bursty] = [0, 1].map(() => cluster.spawn(IMPRINT, ["produce", "bursts"]));
  idle.stdin.write(lines(20_000, () => "x".repeat(500)));
  await eventually(() => cluster.run("consume bursts --from 19999 -n 1"));
  const timer = setInterval(() => bursty.stdin.write(lines(1000, () => "x".repeat(500))), 5000);
  await page.setViewportSize({ width: 1920, height: 1080 });
  await page.goto(`${cluster.url()}#/clients/connection`);
  await see(page, "10 s").finally(() => clearInterval(timer));
  const first = card(page, "Connections").locator("tbody tr").first();
  assert.match(await first.innerText(), /\b(9\d|1[0-2]\d)(\.\d)? KiB\/s/);
  const [topic, frame] = await Promise.all([first.getByText("bursts").boundingBox(), card(page, "Connections").boundingBox()]);
  assert.ok(topic && frame && topic.x + topic.width < frame.x + frame.width);
  for (const one of [idle, bursty]) one.kill();
});

test("a full tenant's topic says that it takes no writes, and shows the tenant's use", async (page) => {
  await cluster.run("tenant set team. --max-bytes 1MiB");
  await cluster.run("topic create team.logs -p 1");
  await cluster
    .run(
      "produce team.logs",
      lines(3000, () => "x".repeat(500)),
    )
    .catch((error) => assert.match(error.stderr, /TENANT_FULL/));
  await page.goto(`${cluster.url()}#/topics`);
  await see(page.locator("tr", { hasText: "team.logs" }), "Takes no writes");
  await see(card(page, "Tenants"), "team.");
  await press(page, "team.logs");
  await see(page.locator(".notice"), "max_bytes");
  await see(card(page, "Tenant"), /of 1(\.0+)? MiB/);
  await review(page, "full-tenant");
});

test("a search compares times as instants, finds escaped text, and doubts what is no JSON", async (page) => {
  await cluster.run("topic create events -p 1");
  const early = lines(2, () => '{"at":"2026-12-18T05:59:30Z","city":"M\\u00fcnchen"}');
  await cluster.run("produce events", `${early}${lines(3, () => '{"at":"2026-12-18T06:00:30Z"}')}`);
  await page.goto(`${cluster.url()}#/topics/events/search`);
  /** @type {(fields: Record<string, string>, found: RegExp) => Promise<void>} */
  const find = async (fields, found) => {
    await fill(page, fields);
    await press(page, "Find");
    await see(page, found);
  };
  await find({ in: "path", path: "at", match: "above", text: "2026-12-18T07:00:00+01:00" }, /^3 messages found/);
  await find({ in: "value", text: "München" }, /^2 messages found/);
  await find({ in: "path", path: "at", match: "above", text: "2026-12-18 06:00" }, /^3 messages found/);
  await cluster.run("produce events", '{"at":"2026-12-18T06:00:30Z","ratio":NaN}');
  await find({}, /^At least 3 messages found/);
});

test("a live page shows the messages of partitions that are added", async (page) => {
  await cluster.run("topic create growing -p 2");
  await page.goto(`${cluster.url()}#/topics/growing/messages`);
  await press(page, "Tail live");
  await see(page, "Waiting for messages");
  await cluster.run("topic add-partitions growing --total 3");
  await cluster.run("produce growing -p 2", "in the new one");
  await see(page, "in the new one");
  await see(page, "Live");
});

test("the form of the settings takes its own lines, and a failure shows after the dialog was closed", async (page) => {
  await cluster.run("cluster config set topics.default_retention=none --yes");
  await page.goto(`${cluster.url()}#/settings`);
  await press(page, "Change settings");
  const field = page.locator("label[data-key=settings] > *");
  const own = await field.inputValue();
  await field.fill(`${own}\nqueues.delivery_limit=x`);
  await press(page, "Review");
  await see(page.getByRole("alert"), /^queues\.delivery_limit/);
  await field.fill(`${own}\nqueues.delivery_limit=9`);
  await press(page, "Review");
  const { promise: isClosed, resolve } = Promise.withResolvers();
  await page.route("**/confirm", (route) => isClosed.then(() => route.abort()));
  await press(page, "Confirm");
  await press(page, "Close");
  await hasCount(page.locator("dialog"), 0);
  resolve(true);
  await see(page.locator("dialog"), "It may still have taken effect");
});

test("a message can be encoded as a Protobuf schema's second message", async (page) => {
  await cluster.run("topic create shapes -p 1");
  const schema = 'syntax = "proto3"; message Circle { int32 radius = 1; } message Square { int32 side = 1; }';
  await cluster.run("schema register shapes-value - --type protobuf", schema);
  await page.goto(`${cluster.url()}#/topics/shapes`);
  await press(page, "Produce message");
  await fill(page, { value: '{"side":4}', value_message: "Square" });
  await press(page, "Review");
  await press(page, "Confirm");
  await see(page, "Stored at");
  assert.deepEqual(JSON.parse(await cluster.run("consume shapes -e --decode")), { side: 4 });
});

test("a tiered topic shows what is in the bucket, and its messages", async (page) => {
  mkdirSync(`${cluster.dir}/bucket`);
  await cluster.run(`cluster tiering ${cluster.dir}/bucket`);
  await cluster.run("topic create cold -p 1 --set tiered=true --set segment_bytes=1MiB --set local_retention_ms=1s");
  await cluster.run(
    "produce cold",
    lines(5000, (number) => `cold-${number} ${Math.random().toString(36).repeat(40)}`),
  );
  await page.goto(`${cluster.url()}#/topics/cold`);
  await see(card(page, "Tiered storage"), /[1-9][\d.]* [KM]iB/);
  await page.goto(`${cluster.url()}#/topics/cold/messages?from=oldest`);
  await see(page, "cold-0 ");
});

test("the console works behind a proxy that adds a path prefix", async (page, running) => {
  const [[address], { host }] = [await freeAddresses(1), new URL(cluster.url())];
  const proxy = createServer((incoming, outgoing) => {
    const path = incoming.url?.match(/^\/ops\/imprint(\/.*)/)?.[1];
    if (!path) return void outgoing.writeHead(404).end();
    const options = { method: incoming.method, headers: incoming.headers };
    const forwarded = request(`http://${host}${path}`, options, (reply) =>
      reply.pipe(outgoing.writeHead(reply.statusCode ?? 502, reply.headers)),
    );
    incoming.pipe(forwarded.on("error", () => outgoing.destroy()));
  });
  await once(proxy.listen(Number(address.split(":")[1]), "127.0.0.1"), "listening");
  running.after(() => proxy.close().closeAllConnections());
  await cluster.run("topic create proxied -p 1");
  await page.goto(`http://${address}/ops/imprint/#/topics/proxied`);
  await press(page, "Produce message");
  await fill(page, { value: "through the proxy" });
  await press(page, "Review");
  await press(page, "Confirm");
  await see(page, "Stored at");
  assert.equal(await cluster.run("consume proxied -e"), "through the proxy");
});

test("a user can sign in while logins are off", async (page) => {
  await cluster.run("user create ada");
  await page.goto(cluster.url());
  await press(page, "Sign in");
  await signIn(page, "ada", PASSWORD);
  await see(page.locator(".session"), "ada");
});

test("opening the page is no failed login, a wrong password keeps the name, and the quota in force is shown", async (page) => {
  await secured.run("user create app");
  await secured.run("apply - --yes", "quotas:\n  - user: <default>\n    write: 1MiB\n");
  const binding = "{principal: 'User:app', permission: allow, operation: read, resource: topic, name: orders}";
  await secured.run("apply - --yes", `bindings:\n  - ${binding}\n`);
  await page.goto(`${secured.url()}#/access`);
  await see(page, "Sign in to Imprint");
  const { total } = JSON.parse(await secured.run("client list --ended --protocol http -o json"));
  assert.equal(total.failed_logins.value, 0);
  await signIn(page, "admin", "wrong");
  await page.getByRole("alert").waitFor();
  await eventually(async () => assert.equal(await page.getByLabel("User").inputValue(), "admin"));
  await signIn(page, "admin", PASSWORD);
  await see(card(page, "Users").locator("tr", { hasText: "app" }), /1(\.0+)? MiB\/s/);
  await hasCount(card(page, "Rights").locator("tr", { hasText: "orders" }), 1);
});

test("a client certificate signs its user in", async (page, running) => {
  const origin = new URL(secured.url()).origin;
  const clientCertificates = [{ origin, certPath: `${tls}/admin.crt`, keyPath: `${tls}/admin.key` }];
  const context = await page.context().browser()?.newContext({ clientCertificates, ignoreHTTPSErrors: true });
  assert.ok(context);
  running.after(() => context.close());
  const own = await context.newPage();
  await own.goto(secured.url());
  await see(own.locator(".session"), "admin");
  await see(own, "Healthy");
});
