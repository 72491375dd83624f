// The action that creates a topic.

/** @import { Context } from "../main.js" */
import { Action } from "../action.js";
import { post } from "../api.js";
import { h } from "../dom.js";
import { Form, pairs } from "../form.js";
import { sentence } from "../format.js";
import { facts, link, notice } from "../widgets.js";

const DEFAULT_REPLICATION = "3, or one per node";

/** @param {Context} context */
export function createTopicAction({ session, cluster, signal }) {
  return new Action(session, "Create topic", () => {
    const form = new Form({ name: "", partitions: "1", replication: "", settings: "" });
    const count = { type: "number", min: 1, max: 5000 };
    const rule = {
      required: true,
      pattern: "[\\w.\\-]{1,249}",
      title: "Up to 249 letters, digits, dots, underscores and hyphens",
    };
    const fields = () => [
      form.input("Name", "name", { ...rule, autofocus: true }),
      h(
        "div.pair",
        {},
        form.input("Partitions", "partitions", { ...count, required: true }),
        form.input("Replication factor", "replication", { ...count, placeholder: DEFAULT_REPLICATION }),
      ),
      form.pairs("Settings, one name=value per line", "settings", "retention_ms=7d\ncleanup_policy=compact"),
    ];
    function review() {
      const { name, partitions, replication } = form.values;
      const settings = pairs(form.values.settings);
      const all = facts([
        ["Name", h("b", {}, name)],
        ["Partitions", partitions],
        ["Replication factor", replication || DEFAULT_REPLICATION],
        ...settings,
      ]);
      async function apply() {
        const numbers = { partitions: Number(partitions), replication: Number(replication) };
        const request = { name, ...numbers, settings: Object.fromEntries(settings) };
        const { warnings } = await post("create-topic", request, signal);
        await cluster.load();
        const created = notice("good", "Created the topic ", link("topics", name), ".");
        return [created, ...warnings.map((text) => notice("warning", sentence(text)))];
      }
      return {
        summary: [h("p", {}, "Create this topic? Its partitions cannot be reduced later."), h("div.card", {}, all)],
        apply,
      };
    }
    return { form: fields, review };
  });
}
