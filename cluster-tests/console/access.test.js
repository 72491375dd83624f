// Users and rights, TLS, and the defences of a node without authentication.

import assert from "node:assert/strict";
import { statfsSync, writeFileSync } from "node:fs";
import { after, before } from "node:test";
import { browserTests, column, hasTexts, press, review, see, signIn } from "./browser.js";
import { Cluster } from "./cluster.js";

const PASSWORD = "correct: hörse €";

const test = await browserTests();
const [open, secured] = [new Cluster(), new Cluster()];
const tls = `${secured.dir}/tls`;
before(async () => {
  await secured.run(`tls init ${tls} --node 1=localhost`);
  writeFileSync(`${secured.dir}/password`, PASSWORD);
  Object.assign(secured.env, {
    IMPRINT_CLIENT_CA: `${tls}/ca.crt`,
    IMPRINT_USER: "admin",
    IMPRINT_PASSWORD: PASSWORD,
    IMPRINT_NEW_PASSWORD: PASSWORD,
  });
  const { blocks, bsize } = statfsSync(open.dir);
  await open.start({ "console.hosts": "listed.test", "storage.disk_soft_floor": `${(blocks - 1) * bsize}` });
  await secured.start({
    "auth.required": "true",
    "auth.admin_password_file": `${secured.dir}/password`,
    "console.messages": "true",
    "tls.ca": `${tls}/ca.crt`,
    "tls.cert": `${tls}/node-1.crt`,
    "tls.key": `${tls}/node-1.key`,
    "tls.http": "optional",
  });
  for (const topic of ["readable", "described", "secret"]) {
    await secured.run(`topic create ${topic} -p 1`);
    await secured.run(`produce ${topic}`, `in ${topic}`);
    for (const group of ["billing", "secret"]) await secured.run(`group seek ${group} ${topic} --to start --yes`);
  }
  await secured.run("user create billing");
  await secured.run("acl grant billing read --topic readable --group billing");
  await secured.run("acl grant billing describe --topic described");
});
after(() => Promise.all([open.stop(), secured.stop()]));

test("a user sees only what their rights allow", async (page) => {
  await page.goto(secured.url());
  await signIn(page, "billing", "not the password");
  await see(page, "Wrong user name or password");
  await signIn(page, "billing", PASSWORD);
  await press(page, "See your topics");
  await hasTexts(column(page, 1), ["described", "readable"]);
  await press(page, "readable");
  await see(page, "Needs the admin right");
  assert.ok(await page.getByText("Verify replicas").isDisabled());
  await press(page, "Messages");
  await hasTexts(column(page, 5), ["in readable"]);
  await page.goto(`${secured.url()}#/topics/described/messages`);
  await see(page, "lacks the read right");
  await page.goto(`${secured.url()}#/topics/secret`);
  await see(page, "lacks the describe right");
  await press(page, "Consumer groups");
  await hasTexts(column(page, 1), ["billing"]);
  await hasTexts(column(page, 6), ["at least 2 (the rest is hidden by rights)"]);
  assert.doesNotMatch(await (await page.waitForResponse(/api\/cluster/)).text(), /secret/);
  assert.equal(await page.evaluate(() => sessionStorage.length + localStorage.length + document.cookie.length), 0);

  await press(page, "Sign out");
  await signIn(page, "admin", PASSWORD);
  await hasTexts(column(page, 1), ["billing", "secret"]);
  await press(page, "Overview");
  await see(page, "1 of 1");
});

test("a token survives a reload, and revocation ends a tail", async (page) => {
  await page.goto(`${secured.url()}#/topics/readable/messages`);
  await signIn(page, "", await secured.run("user token create billing"));
  await see(page, "in readable");
  await page.reload();
  await press(page, "Tail live");
  await see(page, "in readable");
  await secured.run("acl revoke billing read --topic readable");
  await see(page, "lacks the read right");
  await hasTexts(column(page, 5), []);
  await secured.run("acl grant billing read --topic readable");
  await press(page, "Try again");
  await secured.run("produce readable", "granted again");
  await see(page, "granted again");
  await secured.run("user delete billing --yes");
  await see(page, "Sign in to Imprint");
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
});

test("credentials cross a network in plaintext only after consent", async (page) => {
  let sent = false;
  page.on("request", (request) => (sent ||= "authorization" in request.headers()));
  await page.goto(secured.url().replace("https://127.0.0.1", "http://remote.test"));
  await signIn(page, "admin", PASSWORD);
  await review(page, "sign-in");
  assert.ok(!sent);
  await page.getByLabel("Send them unencrypted").check();
  await press(page, "Sign in");
  await see(page, "1 of 1");
  assert.ok(sent);
});

test("a node without authentication answers only at listed names", async (page) => {
  await page.goto(open.url().replace("127.0.0.1", "unlisted.test"));
  await see(page, 'console.hosts, which lacks "unlisted.test"');
  await page.goto(open.url().replace("127.0.0.1", "listed.test"));
  await see(page, "Node 1 is low on disk space");
});

test("the browser refuses HTML from strings, and calls from another origin", async (page) => {
  await page.goto(open.url());
  await see(page, "1 of 1");
  await assert.rejects(page.evaluate(`document.body.innerHTML = "<b>text</b>"`), /TrustedHTML/);

  const other = await page.context().newPage();
  await other.goto(`${open.url().replace("127.0.0.1", "other.test")}livez`);
  const request = (/** @type {string} */ url) => fetch(url, { headers: { "Imprint-Console": "1" } });
  await assert.rejects(other.evaluate(request, `${open.url()}console/api/cluster`), /Failed to fetch/);
});
