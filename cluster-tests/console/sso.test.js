// Signing in with a JWT of an OpenID Connect provider.

import assert from "node:assert/strict";
import { generateKeyPairSync, sign } from "node:crypto";
import { after, before } from "node:test";
import { audited } from "./audited.js";
import { browserTests, column, hasTexts, press, see, signIn } from "./browser.js";
import { Cluster } from "./cluster.js";
import { serveJson } from "./outside.js";

const newKey = () => generateKeyPairSync("ec", { namedCurve: "P-256" });
const key = newKey();
/** @type {string} */
const issuer = await serveJson((path) => {
  if (path === "/.well-known/openid-configuration") return { issuer, jwks_uri: `${issuer}/keys` };
  return path === "/keys" ? { keys: [{ ...key.publicKey.export({ format: "jwk" }), kid: "first", use: "sig" }] } : 404;
});

/** @param {object} changes To the claims of a valid token. */
function jwt(changes, { privateKey } = key) {
  const claims = { iss: issuer, aud: "imprint", sub: "ada", exp: Math.floor(Date.now() / 1000) + 3600, ...changes };
  const parts = [{ alg: "ES256", kid: "first" }, claims].map((part) => Buffer.from(JSON.stringify(part)).toString("base64url"));
  const signature = sign("sha256", Buffer.from(parts.join(".")), { key: privateKey, dsaEncoding: "ieee-p1363" });
  return [...parts, signature.toString("base64url")].join(".");
}

const test = await browserTests();
const cluster = new Cluster();
before(async () => {
  await audited(cluster).start({ "auth.oidc_issuer": issuer, "auth.oidc_audience": "imprint" });
  for (const topic of ["orders", "secret"]) await cluster.run(`topic create ${topic} -p 1`);
  await cluster.run("produce orders", "first order");
  await cluster.run("user create oidc:ada --no-password");
  await cluster.run("acl grant oidc:ada read --topic orders");
});
after(() => cluster.stop());

test("a JWT signs in with its user's rights, unless it is expired or not the provider's", async (page) => {
  await page.goto(`${cluster.url()}#/topics`);
  for (const [token, reason] of [
    [jwt({ exp: 1_000_000_000 }), "expired"],
    [jwt({ aud: "another" }), "audience"],
    [jwt({}, newKey()), "signature"],
  ]) {
    await signIn(page, "", token);
    await see(page.getByRole("alert"), reason);
  }
  await signIn(page, "", jwt({}));
  await see(page.locator(".session"), "oidc:ada");
  await hasTexts(column(page, 1), ["orders"]);
  await page.goto(`${cluster.url()}#/topics/orders/messages`);
  await page.reload();
  await hasTexts(column(page, 5), ["first order"]);
  await press(page, "Sign out");
  await see(page, "Sign in to Imprint");
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
});

test("a JWT of several kilobytes signs in", async (page) => {
  await page.goto(`${cluster.url()}#/topics`);
  await signIn(page, "", jwt({ groups: Array.from({ length: 200 }, (_, at) => `department-${at}`) }));
  await see(page.locator(".session"), "oidc:ada");
});
