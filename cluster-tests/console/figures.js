// Reads the same verdicts and totals from the console and from the command line.

/** @import { Page } from "playwright-core" */
/** @import { Cluster } from "./cluster.js" */
import { writeFileSync } from "node:fs";
import { PASSWORD } from "./audited.js";
import { card, signIn } from "./browser.js";

/** The console's, for each part of a health check. A problem can name it. */
export const TIMEOUT = "6s";

let visits = 0;

/**
 * Makes the command line log in as the administrator, and returns the settings of a node that requires that.
 * @param {Cluster} cluster
 */
export function logins(cluster) {
  writeFileSync(`${cluster.dir}/password`, PASSWORD);
  Object.assign(cluster.env, { IMPRINT_USER: "admin", IMPRINT_PASSWORD: PASSWORD, IMPRINT_NEW_PASSWORD: PASSWORD });
  return { "auth.required": "true", "auth.admin_password_file": `${cluster.dir}/password` };
}

/** @type {(page: Page, cluster: Cluster, user: string) => Promise<void>} */
export async function enter(page, cluster, user) {
  // This page asks nothing, so no request competes with the first visit.
  await page.goto(`${cluster.url()}#/nowhere`);
  await signIn(page, user, PASSWORD);
  await page.getByText("Sign out").waitFor();
}

/**
 * Opens a page anew, so that it asks at once, and waits for its data or its error. A reload would forget the password.
 * @param {Page} page
 * @param {string} path
 */
export async function visit(page, path) {
  await page.evaluate((hash) => {
    location.hash = hash;
    return new Promise((resolve) => addEventListener("hashchange", () => resolve(null), { once: true }));
  }, `#/${path}?visit=${visits++}`);
  await page.locator("main .loading").waitFor({ state: "detached" });
}

/**
 * The text of each, without the findings that are folded into it.
 * @param {Element[]} elements
 */
const ownTexts = (elements) =>
  elements.map((one) => [...one.childNodes].map((part) => (part.nodeName === "DETAILS" ? "" : part.textContent)).join(""));

/** @param {Page} page */
export async function overview(page) {
  await visit(page, "");
  const badge = page.locator("main .heading .badge");
  await badge.getByText("Checking").waitFor({ state: "detached" });
  const attention = card(page, "Needs attention");
  const [verdict, problems, warnings, more] = await Promise.all(
    [badge, ...["li.bad", "li.warning", "footer"].map((part) => attention.locator(part))].map((part) =>
      part.evaluateAll(ownTexts),
    ),
  );
  // Each line ends with its code.
  const texts = (/** @type {string[]} */ lines) => lines.map((line) => line.replace(/ [a-z-]+$/, ""));
  return {
    verdict: verdict.join(),
    problems: texts(problems),
    warnings: texts(warnings),
    more: Number(more.join().match(/\d+/)?.[0] ?? 0),
  };
}

/**
 * The Lag column by group, or null if the list could not be loaded.
 * @param {Page} page
 * @returns {Promise<Record<string, string> | null>}
 */
export async function listedLags(page) {
  await visit(page, "groups");
  if (await page.getByText("Could not load this").count()) return null;
  const rows = page.locator("tbody tr");
  return Object.fromEntries(
    await rows.evaluateAll((rows) => rows.map(({ children }) => [children[0].textContent, children[5].textContent])),
  );
}

/**
 * The totals on a group's or queue's page by their labels, or null if it could not be loaded.
 * @param {Page} page
 * @param {string} group
 * @returns {Promise<Record<string, string> | null>}
 */
export async function shownTotals(page, group) {
  await visit(page, `groups/${group}`);
  if (await page.getByText("Could not load this").count()) return null;
  const totals = page.locator(".stats > div");
  return Object.fromEntries(
    await totals.evaluateAll((all) => all.map(({ children }) => [...children].map((it) => it.textContent))),
  );
}

/**
 * The lines before the tables of `group describe` by their labels, or null if the cluster was unavailable.
 * @param {Cluster} cluster
 * @param {string} group
 * @param {string} [user]
 * @returns {Promise<Record<string, string> | null>}
 */
export async function describedTotals(cluster, group, user, timeout = TIMEOUT) {
  const { status, stdout, stderr } = await cluster.attempt(`group describe ${group} --timeout=${timeout}`, user);
  if (status === 4) return null;
  if (status !== 0) throw new Error(stderr);
  const lines = stdout.trim().split("\n\n")[0].split("\n");
  return Object.fromEntries(lines.map((line) => line.split(/ {2,}/)));
}

/** @param {string} text */
export const sentence = (text) => `${text.replace(/^[a-z](?=[a-z']*[ ,])/, (first) => first.toUpperCase()).replaceAll("`", "")}.`;
