// The action that deletes a consumer group or a queue.

/** @import { Context } from "../main.js" */
import { Action, planned } from "../action.js";
import { h } from "../dom.js";
import { notice, route } from "../widgets.js";

/**
 * @param {Context} context
 * @param {string} name
 */
export function deleteGroupAction({ session, signal }, name) {
  const done = () => notice("good", "Deleted the group. ", h("a", { href: route("groups") }, "Back to the groups"));
  return new Action(session, "Delete group", () => ({ review: () => planned({ delete_group: name }, signal, done) }));
}
