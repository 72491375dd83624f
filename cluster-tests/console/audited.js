// A node that requires a login, allows the console's actions, and keeps its audit log for the tests.

/** @import { Page } from "playwright-core" */
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { eventually, signIn } from "./browser.js";

/** Of the administrator, and of every user that a test creates. */
export const PASSWORD = "correct horse";

/** @param {import("./cluster.js").Cluster} cluster */
export function audited(cluster) {
  let audit = "";
  return {
    /** @param {Record<string, string>} settings */
    async start(settings = {}) {
      writeFileSync(`${cluster.dir}/password`, PASSWORD);
      Object.assign(cluster.env, {
        IMPRINT_USER: "admin",
        IMPRINT_PASSWORD: PASSWORD,
        IMPRINT_NEW_PASSWORD: PASSWORD,
      });
      await cluster.start({
        "auth.required": "true",
        "auth.admin_password_file": `${cluster.dir}/password`,
        "console.messages": "true",
        "console.actions": "true",
        log_level: "error,audit=info",
        ...settings,
      });
      cluster.nodes[0].stderr?.removeAllListeners("data").on("data", (lines) => (audit += lines));
    },
    /** @type {(page: Page, path: string, user?: string) => Promise<void>} */
    async open(page, path, user = "admin") {
      await page.goto(`${cluster.url()}#/${path}`);
      await signIn(page, user, PASSWORD);
    },
    auditLog: () => audit,
    /** @type {(line: RegExp) => Promise<unknown>} */
    isAudited: (line) => eventually(async () => assert.match(audit, line)),
  };
}
