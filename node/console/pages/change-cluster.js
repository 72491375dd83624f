// The action that changes the cluster's settings.

/** @import { Remote } from "../api.js" */
/** @import { Context } from "../main.js" */
/** @import { Responses } from "../types.js" */
import { Action } from "../action.js";
import { ApiError, post } from "../api.js";
import { h } from "../dom.js";
import { Form, pairs } from "../form.js";
import { facts, notice } from "../widgets.js";

/**
 * @param {Context} context
 * @param {Remote<Responses["cluster-config"]>} config
 */
export function changeClusterAction({ session, signal }, config) {
  return new Action(session, "Change settings", () => {
    const inForce = new Map(config.data?.settings.map((one) => [one.name, one.value]));
    const before = new Map(config.data?.settings.filter((one) => one.source === "command").map((one) => [one.name, one.value]));
    const form = new Form({ settings: [...before].map((pair) => pair.join("=")).join("\n") });
    const fields = () => [
      form.pairs("Settings, one name=value per line", "settings", "topics.default_retention=7d", 8),
      h("p.muted", {}, "Remove a line to follow the nodes' own configuration again."),
    ];
    async function review() {
      const after = new Map(pairs(form.values.settings));
      const set = Object.fromEntries([...after].filter(([key, value]) => before.get(key) !== value));
      const unset = [...before.keys()].filter((key) => !after.has(key));
      if (Object.keys(set).length + unset.length === 0) throw new ApiError(400, "nothing is changed");
      const { settings, risks } = await post("update-cluster-config", { set, unset, dry_run: true, accept_risks: false }, signal);
      /** @type {[string, string][]} */
      const changes = settings.map(({ name, value }) => [name, `${inForce.get(name) || "none"} → ${value || "none"}`]);
      async function apply() {
        // Confirm accepts a risk only if the review showed one.
        await post("update-cluster-config", { set, unset, dry_run: false, accept_risks: risks.length > 0 }, signal);
        await config.load();
        return notice("good", "Changed the settings.");
      }
      const warnings = risks.map((risk) => notice("warning", `${risk}.`));
      return {
        summary: [h("p", {}, "Change these settings on all nodes?"), ...warnings, h("div.card", {}, facts(changes))],
        apply,
      };
    }
    return { form: fields, review };
  });
}
