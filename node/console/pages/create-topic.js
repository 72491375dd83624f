// The action that creates a topic.

/** @import { Context } from "../main.js" */
import { Action, planned } from "../action.js";
import { h } from "../dom.js";
import { Form, pairs } from "../form.js";
import { link, notice } from "../widgets.js";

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
        form.input("Replication factor", "replication", { ...count, placeholder: "3, or one per node" }),
      ),
      form.pairs("Settings, one name=value per line", "settings", "retention_ms=7d\ncleanup_policy=compact"),
    ];
    function review() {
      const { name, partitions, replication } = form.values;
      const settings = Object.fromEntries(pairs(form.values.settings));
      const topic = { name, partitions: Number(partitions), replication: Number(replication), settings };
      return planned({ create_topic: topic }, signal, async () => {
        await cluster.load();
        return notice("good", "Created the topic ", link("topics", name), ".");
      });
    }
    return { form: fields, review };
  });
}
