// The actions that change a topic's settings, and that delete it.

/** @import { Remote } from "../api.js" */
/** @import { Context } from "../main.js" */
/** @import { Topic } from "../types.js" */
import { Action, planned } from "../action.js";
import { ApiError } from "../api.js";
import { h } from "../dom.js";
import { Form } from "../form.js";
import { notice, route } from "../widgets.js";
import { settingsSteps } from "./change-cluster.js";

/**
 * @param {Context} context
 * @param {string} name
 * @param {Remote<Topic>} topic
 */
export function changeSettingsAction({ session, signal }, name, topic) {
  return new Action(session, "Change settings", () => {
    const own = topic.data?.effective?.filter((one) => one.is_set) ?? [];
    const hint = "Remove a line to return to the default.";
    return settingsSteps(own, "retention_ms=7d", hint, (edits) => ({ update_topic: { name, ...edits } }), topic, signal);
  });
}

/**
 * @param {Context} context
 * @param {string} name
 */
export function deleteTopicAction({ session, cluster, signal }, name) {
  return new Action(session, "Delete topic", () => {
    const form = new Form({ name: "" });
    function review() {
      if (form.values.name.trim() !== name) throw new ApiError(400, `that is not the name ${name}`);
      return planned({ delete_topic: name }, signal, async () => {
        await cluster.load();
        return notice("good", "Deleted the topic. ", h("a", { href: route("topics") }, "Back to the topics"));
      });
    }
    return {
      form: () => form.input("Type the topic's name", "name", { required: true, autofocus: true, placeholder: name }),
      review,
    };
  });
}
