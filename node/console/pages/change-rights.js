// The actions that grant and revoke a right.

/** @import { Remote } from "../api.js" */
/** @import { Context } from "../main.js" */
/** @import { Access, Right } from "../types.js" */
import { Action, planned } from "../action.js";
import { h } from "../dom.js";
import { Form } from "../form.js";
import { code, notice } from "../widgets.js";

const RIGHTS = ["read", "write", "describe", "create", "admin", "backup"].map((right) => [right, right]);
const RESOURCES = Object.entries({
  topic: "Topic",
  group: "Consumer group",
  "transactional-id": "Transactional id",
  cluster: "The cluster and everything in it",
  "cluster-only": "The cluster only",
});

/** @param {Right} right */
export function resource({ resource, name, prefix, kafka }) {
  const kind = resource.replace("-", " ");
  if (kind.startsWith("cluster")) return kafka || kind !== "cluster" ? "the cluster only" : "the cluster and everything in it";
  if (prefix ? !name : kafka && name === "*") return `every ${kind}`;
  return [`${kind} ${prefix ? "prefix " : ""}`, code(name)];
}

/**
 * @param {Context} context
 * @param {Remote<Access>} access
 */
export function grantAction({ session, signal }, access) {
  return new Action(session, "Grant a right", () => {
    const form = new Form({ who: "", right: "read", resource: "topic", name: "" });
    const { values } = form;
    const isNamed = () => !values.resource.startsWith("cluster");
    const fields = () => [
      form.input("User", "who", { required: true, autofocus: true }),
      h("div.pair", {}, form.select("Right", "right", RIGHTS), form.select("On", "resource", RESOURCES)),
      isNamed() && form.input("Name, or a prefix followed by *", "name", { required: true, placeholder: "orders.*" }),
    ];
    function review() {
      const pattern = isNamed() ? values.name.trim() : "";
      const [name, prefix] = [pattern.replace(/\*$/, ""), pattern.endsWith("*")];
      const right = { ...values, who: values.who.trim(), name, prefix, deny: false, host: "*", kafka: false };
      return planned({ grant: right }, signal, async () => {
        await access.load();
        return notice("good", "Granted the right.");
      });
    }
    return { form: fields, review };
  });
}

/**
 * Returns the action, and a function that opens it for a right.
 * @param {Context} context
 * @param {Remote<Access>} access
 * @returns {[Action, (right: Right) => void]}
 */
export function revokeAction({ session, signal }, access) {
  /** @type {Right} */
  let chosen;
  async function done() {
    await access.load();
    return notice("good", "Revoked it.");
  }
  const action = new Action(session, "Revoke a right", () => ({ review: () => planned({ revoke: chosen }, signal, done) }));
  const open = (/** @type {Right} */ right) => {
    chosen = right;
    action.open();
  };
  return [action, open];
}
