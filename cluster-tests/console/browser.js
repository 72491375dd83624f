// Headless Chromium, and the checks that apply to every page.

/** @import { Locator, Page } from "playwright-core" */
/** @import { TestContext } from "node:test" */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { TARGET } from "./cluster.js";

export const PATIENCE_MS = 45_000;
const WIDE = { width: 1280, height: 860 };

export function launch() {
  return chromium.launch({
    executablePath: execFileSync("which", [process.env.CHROMIUM ?? "chromium"], { encoding: "utf8" }).trim(),
    // Names under .test lead to this machine, and no other name resolves.
    args: [
      "--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
      "--no-proxy-server",
      "--disable-gpu",
      "--disable-lcd-text",
    ],
  });
}

/**
 * Returns a function that declares a test with a page of its own. The test also fails on a script error, a violation of the
 * content security policy, a dialog, or a request to another origin.
 */
export async function browserTests() {
  const browser = await launch();
  after(() => browser.close());
  /** @type {(name: string, body: (page: Page, test: TestContext) => Promise<void>) => void} */
  return (name, body) => {
    test(name, async (running) => {
      const context = await browser.newContext({ viewport: WIDE, timezoneId: "Asia/Kolkata", ignoreHTTPSErrors: true });
      const page = await context.newPage();
      page.setDefaultTimeout(PATIENCE_MS);
      /** @type {string[]} */
      const faults = [];
      page.on("pageerror", (error) => faults.push(`${error.stack}`));
      page.on("dialog", (dialog) => faults.push(`dialog: ${dialog.message()}`) && dialog.dismiss());
      page.on("console", (line) => /Content Security Policy/i.test(line.text()) && faults.push(line.text()));
      page.on("request", (request) => {
        if (!request.isNavigationRequest() && new URL(request.url()).host !== new URL(page.url()).host)
          faults.push(request.url());
      });
      try {
        await body(page, running);
        assert.deepEqual(faults, []);
      } catch (error) {
        console.error(faults, (await page.locator("body").innerText()).slice(0, 2000));
        await screenshot(page, `failed-${name.replace(/\W+/g, "-")}`);
        throw error;
      } finally {
        await context.close();
      }
    });
  };
}

/**
 * @param {Page} page
 * @param {string} name
 */
export function screenshot(page, name) {
  return page.screenshot({ path: join(TARGET, "console", `${name}.png`), caret: "initial" });
}

/**
 * Checks accessibility and overflow, narrow and dark and then wide and light, and keeps a screenshot of each.
 * @param {Page} page
 * @param {string} name
 */
export async function review(page, name) {
  await page.evaluate(axe.source);
  for (const [colorScheme, width] of /** @type {const} */ ([
    ["dark", 390],
    ["light", WIDE.width],
  ])) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ ...WIDE, width });
    await screenshot(page, `${name}-${colorScheme}`);
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), width, `${name} overflows`);
    /** @type {axe.Result[]} */
    const violations = await page.evaluate(
      `axe.run({ runOnly: ["wcag2a", "wcag2aa"], resultTypes: ["violations"], preload: false }).then((r) => r.violations)`,
    );
    assert.deepEqual(
      violations.map(({ nodes }) => `${name}: ${nodes[0].html} ${nodes[0].failureSummary}`),
      [],
    );
  }
}

/**
 * Repeats an assertion until it holds.
 * @param {() => Promise<unknown>} check
 */
export async function eventually(check, patienceMs = PATIENCE_MS) {
  for (const deadline = Date.now() + patienceMs; ; await sleep(100)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

/** @type {(scope: Page | Locator, text: string | RegExp) => Promise<void>} */
export const see = (scope, text) => scope.getByText(text).first().waitFor();

/** @type {(locator: Locator, expected: string[]) => Promise<unknown>} */
export const hasTexts = (locator, expected) =>
  eventually(async () => assert.deepEqual(await locator.allTextContents(), expected));

/** @type {(locator: Locator, expected: number) => Promise<unknown>} */
export const hasCount = (locator, expected) => eventually(async () => assert.equal(await locator.count(), expected));

/** @type {(page: Page, name: string) => Promise<void>} */
export const press = (page, name) => page.locator("a, button").getByText(name, { exact: true }).first().click();

/** @type {(page: Page, title: string) => Locator} */
export const card = (page, title) => page.locator(`section[aria-label="${title}"]`);

/** @type {(scope: Page | Locator, number: number) => Locator} */
export const column = (scope, number) => scope.locator(`td:nth-child(${number})`);

/** @type {(page: Page, user: string, secret: string) => Promise<void>} */
export async function signIn(page, user, secret) {
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(secret);
  await page.keyboard.press("Enter");
}

/** @type {(page: Page, fields: Record<string, string>) => Promise<void>} */
export async function fill(page, fields) {
  for (const [name, value] of Object.entries(fields)) {
    const control = page.locator(`label[data-key=${name}] > *`);
    if (await control.evaluate((element) => element.tagName === "SELECT")) await control.selectOption(value);
    else await control.fill(value);
  }
}
