// The action that changes the cluster's settings, and the steps that it shares with a topic's.

/** @import { Remote } from "../api.js" */
/** @import { Context } from "../main.js" */
/** @import { Responses } from "../types.js" */
import { Action, planned } from "../action.js";
import { h } from "../dom.js";
import { Form, pairs } from "../form.js";
import { notice } from "../widgets.js";

/**
 * @param {Context} context
 * @param {Remote<Responses["cluster-config"]>} config
 */
export function changeClusterAction({ session, signal }, config) {
  return new Action(session, "Change settings", () => {
    const own = config.data?.settings.filter((one) => one.source === "command") ?? [];
    const hint = "Remove a line to follow the nodes' own configuration again.";
    return settingsSteps(own, "topics.default_retention=7d", hint, (edits) => ({ update_cluster_config: edits }), config, signal);
  });
}

/**
 * @param {{ name: string, value: string }[]} own The settings that are set.
 * @param {string} example
 * @param {string} hint
 * @param {(edits: object) => object} change
 * @param {{ load: () => Promise<void> }} page
 * @param {AbortSignal} signal
 */
export function settingsSteps(own, example, hint, change, page, signal) {
  const before = new Map(own.map((one) => [one.name, one.value || "none"]));
  const form = new Form({ settings: [...before].map((pair) => pair.join("=")).join("\n") });
  function review() {
    const after = new Map(pairs(form.values.settings));
    const set = Object.fromEntries([...after].filter(([key, value]) => before.get(key) !== value));
    const unset = [...before.keys()].filter((key) => !after.has(key));
    return planned(change({ set, unset }), signal, async () => {
      await page.load();
      return notice("good", "Changed the settings.");
    });
  }
  const fields = () => [form.pairs("Settings, one name=value per line", "settings", example, 8), h("p.muted", {}, hint)];
  return { form: fields, review };
}
