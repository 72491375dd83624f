// The action that deletes a consumer group or a queue.

/** @import { Context } from "../main.js" */
import { Action } from "../action.js";
import { call, post } from "../api.js";
import { h } from "../dom.js";
import { plural } from "../format.js";
import { card, facts, notice, route } from "../widgets.js";

/**
 * @param {Context} context
 * @param {string} name
 */
export function deleteGroupAction({ session, signal }, name) {
  async function review() {
    const { queue, members, partitions } = await call("group", { name }, signal);
    /** @type {{ topic: string }[]} */
    const all = partitions;
    /** @type {[string, string][]} */
    const topics = [...Map.groupBy(all, (one) => one.topic)].map(([topic, some]) => [topic, plural(some.length, "partition")]);
    async function apply() {
      await post("delete-group", { name }, signal);
      return notice("good", "Deleted the group. ", h("a", { href: route("groups") }, "Back to the groups"));
    }
    const summary = [
      h("p", {}, "Delete the group ", h("b", {}, name), "? A consumer that joins it later starts anew. No message is deleted."),
      members.length > 0 && notice("bad", `It has ${plural(members.length, "member")}. Stop them first.`),
      topics.length > 0 && card(queue ? "Delivery state that is deleted" : "Offsets that are deleted", null, facts(topics)),
    ];
    return { summary, apply: members.length === 0 && apply };
  }
  return new Action(session, "Delete group", () => ({ review }));
}
