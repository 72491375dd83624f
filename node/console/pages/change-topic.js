// The actions that change a topic's settings, and that delete it.

/** @import { Remote } from "../api.js" */
/** @import { Context } from "../main.js" */
/** @import { Topic } from "../types.js" */
import { Action } from "../action.js";
import { ApiError, call, post } from "../api.js";
import { h } from "../dom.js";
import { Form, pairs } from "../form.js";
import { integer, size } from "../format.js";
import { sum } from "../history.js";
import { card, facts, notice, route } from "../widgets.js";
import { messageCount } from "./topic.js";

/**
 * @param {Context} context
 * @param {string} name
 * @param {Remote<Topic>} topic
 */
export function changeSettingsAction({ session, signal }, name, topic) {
  return new Action(session, "Change settings", () => {
    const before = new Map(topic.data?.effective?.filter((one) => one.is_set).map((one) => [one.name, one.value]));
    const form = new Form({ settings: [...before].map((pair) => pair.join("=")).join("\n") });
    const fields = () => [
      form.pairs("Settings, one name=value per line", "settings", "retention_ms=7d", 8),
      h("p.muted", {}, "Remove a line to return to the default."),
    ];
    async function review() {
      const after = new Map(pairs(form.values.settings));
      const set = [...after].filter(([key, value]) => before.get(key) !== value);
      const unset = [...before.keys()].filter((key) => !after.has(key));
      if (set.length + unset.length === 0) throw new ApiError(400, "nothing is changed");
      const request = { name, set: Object.fromEntries(set), unset };
      const { deletes, deletes_stored } = await post("update-topic", { ...request, dry_run: true }, signal);
      /** @type {[string, string][]} */
      const changes = [...set.map(([key]) => key), ...unset].map((key) => [
        key,
        `${before.get(key) ?? "default"} → ${after.get(key) ?? "default"}`,
      ]);
      async function apply() {
        // Confirm accepts a deletion only if the review showed one.
        await post("update-topic", { ...request, dry_run: false, accept_deletion: deletes_stored }, signal);
        await topic.load();
        return notice("good", "Changed the settings.");
      }
      const warnings = deletes.map((what) => notice("warning", h("b", {}, "This deletes "), `${what}.`));
      return {
        summary: [h("p", {}, "Change the settings of ", h("b", {}, name), "?"), ...warnings, h("div.card", {}, facts(changes))],
        apply,
      };
    }
    return { form: fields, review };
  });
}

/**
 * @param {Context} context
 * @param {string} name
 */
export function deleteTopicAction({ session, cluster, signal }, name) {
  return new Action(session, "Delete topic", () => {
    const form = new Form({ name: "" });
    async function review() {
      if (form.values.name.trim() !== name) throw new ApiError(400, `that is not the name ${name}`);
      const { partitions } = await call("topic", { name }, signal);
      const groups = cluster.data?.lags.filter((lag) => lag.topic === name).map((lag) => lag.group) ?? [];
      const lost = facts([
        ["Partitions", integer(partitions.length)],
        ["Messages", integer(sum(partitions.map(messageCount)))],
        ["On disk", size(sum(partitions.map((one) => one.log?.bytes ?? NaN)))],
        ["In the bucket", size(sum(partitions.map((one) => one.tier?.remote_bytes ?? 0)))],
        ["Offsets of groups", groups.join(", ") || "None"],
      ]);
      async function apply() {
        await post("delete-topic", { name }, signal);
        await cluster.load();
        return notice("good", "Deleted the topic. ", h("a", { href: route("topics") }, "Back to the topics"));
      }
      const question = h("p", {}, "Delete the topic ", h("b", {}, name), "? This cannot be undone. Its schemas stay.");
      return { summary: [question, card("What is deleted", null, lost)], apply };
    }
    return {
      form: () => form.input("Type the topic's name", "name", { required: true, autofocus: true, placeholder: name }),
      review,
    };
  });
}
