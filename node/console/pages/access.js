// The user's own rights and, for administrators, all users and rights.

/** @import { Context } from "../main.js" */
/** @import { Column } from "../table.js" */
/** @import { Access, Right, User } from "../types.js" */
import { call, Remote } from "../api.js";
import { h } from "../dom.js";
import { dateTime, rate } from "../format.js";
import { numeric, Table } from "../table.js";
import { badge, card, code, empty, heading, loaded, notice } from "../widgets.js";
import { grantAction, resource, revokeAction } from "./change-rights.js";

const REFRESH_MS = 10_000;

/** @type {Column<Right>[]} */
const RIGHT_COLUMNS = [
  { title: "Effect", cell: (one) => (one.deny ? badge("bad", "Deny") : badge("good", "Allow")), sort: (one) => -one.deny },
  { title: "Right", cell: (one) => one.right, sort: (one) => one.right },
  { title: "On", cell: (one) => h("span.name", {}, resource(one)), sort: (one) => `${one.resource} ${one.name}` },
  { title: "From host", cell: (one) => (one.host === "*" ? h("span.muted", {}, "any") : one.host) },
  { title: "Kind", cell: (one) => (one.kafka ? "Kafka ACL" : "Grant") },
];

/** @param {Context} context */
export function accessPage(context) {
  const { session, signal } = context;
  const access = new Remote(() => call("access", {}, signal)).follow(signal, REFRESH_MS);
  const [grant, [revoke, revokeOne]] = [grantAction(context, access), revokeAction(context, access)];
  // Those who may list the users may change their rights.
  const revokeButton = (/** @type {Right} */ one) =>
    h("button.link", { disabled: !access.data?.users, onclick: () => revokeOne(one) }, "Revoke");
  const own = new Table(RIGHT_COLUMNS);
  /** @type {Table<Right>} */
  const rights = new Table(
    [
      { title: "User", cell: (one) => h("b.name", {}, one.who), sort: (one) => one.who },
      ...RIGHT_COLUMNS,
      { title: "Action", cell: revokeButton },
    ],
    (one, filter) => `${one.who} ${one.right} ${one.resource} ${one.name}`.toLowerCase().includes(filter),
  );
  const quota = (/** @type {number} */ bytes) => (bytes ? rate(bytes) : "unlimited");
  /** @type {Table<User>} */
  const users = new Table(
    [
      { title: "Name", cell: (user) => h("b.name", {}, user.name), sort: (user) => user.name },
      { title: "Password", cell: (user) => (user.has_password ? "set" : h("span.muted", {}, "none")) },
      { title: "API tokens", cell: tokens },
      numeric("Write quota", (user) => user.write_quota, quota),
      numeric("Read quota", (user) => user.read_quota, quota),
    ],
    (user, filter) => user.name.toLowerCase().includes(filter),
  );

  /** @param {Access} data */
  function view(data) {
    const open = ["This node has no authentication, so only ACLs that deny apply. See ", code("auth.required")];
    const everything = ["You have every right, as one of ", code("auth.admins")];
    const noUsers = empty("No users yet", "Create one with ", code("imprint user create NAME"));
    const noRights = empty("No rights granted yet", "Grant one with ", code("imprint acl grant"));
    return [
      data.superuser
        ? notice("info", session.user ? everything : open)
        : card("Your rights", null, own.view(data.own, empty("You have no rights yet"))),
      data.users && card("Users", users.search("Filter by name"), users.view(data.users, noUsers)),
      data.rights && card("Rights", rights.search("Filter by user or resource"), rights.view(data.rights, noRights)),
      !data.users && h("div.card", {}, empty("The list of users needs the admin right on the cluster")),
    ];
  }
  const action = () => access.data && grant.view(!access.data.users && "Needs the admin right");
  return () => [heading("Users and rights", action()), loaded(access, view), revoke.dialog()];
}

/** @param {User} user */
function tokens({ tokens }) {
  if (tokens.length === 0) return h("span.muted", {}, "none");
  return tokens.map(({ label, expires_at_us }) => {
    const until = expires_at_us !== null && ` until ${dateTime(expires_at_us / 1000).slice(0, 16)}`;
    return h("div.name", {}, label || "unlabelled", h("span.muted", {}, until));
  });
}
