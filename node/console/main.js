// The session, the routes and the frame around every page.
//
// A page is a function that starts its requests and returns a view. Its signal aborts when the user leaves it.

/** @import { Content } from "./dom.js" */
/** @import { Cluster, Session } from "./types.js" */
import { call, Remote, setAuthorization } from "./api.js";
import { h, mount, visible } from "./dom.js";
import { History } from "./history.js";
import { accessPage } from "./pages/access.js";
import { clientsPage } from "./pages/clients.js";
import { groupPage } from "./pages/group.js";
import { groupsPage } from "./pages/groups.js";
import { messagesPage } from "./pages/messages.js";
import { mirrorsPage } from "./pages/mirrors.js";
import { overviewPage } from "./pages/overview.js";
import { schemasPage, subjectPage } from "./pages/schemas.js";
import { searchPage } from "./pages/search.js";
import { clusterSettingsPage, nodePage, topicSettingsPage } from "./pages/settings.js";
import { signInPage } from "./pages/sign-in.js";
import { topicPage } from "./pages/topic.js";
import { topicsPage } from "./pages/topics.js";
import { transactionPage, transactionsPage } from "./pages/transactions.js";
import { badge, empty, heading, loaded, navigation, route } from "./widgets.js";

/** @typedef {{ session: Session, cluster: Remote<Cluster>, history: History, signal: AbortSignal }} Context */

const SECTIONS = {
  Overview: route(),
  Topics: route("topics"),
  "Consumer groups": route("groups"),
  Clients: route("clients"),
  Schemas: route("schemas"),
  Transactions: route("transactions"),
  Mirrors: route("mirrors"),
  Access: route("access"),
  Settings: route("settings"),
};

let currentSession = new AbortController();
let visits = 0;
/** The node has served this tab without a login. */
let isOpen = false;

/** Ends the current session's requests. */
function renew() {
  currentSession.abort();
  currentSession = new AbortController();
  return currentSession.signal;
}

/** Asks the node who the user is, until it answers. */
function connect() {
  const signal = renew();
  const session = new Remote(async () => start(await call("session", {}, signal))).follow(signal);
  mount(() =>
    h(
      "main.narrow",
      {},
      heading("Imprint"),
      loaded(session, () => null),
    ),
  );
}

/** @param {string} reason */
function signOut(reason) {
  renew();
  setAuthorization(null);
  document.title = "Sign in · Imprint";
  mount(signInPage(reason, connect, isOpen));
  queueMicrotask(() => document.querySelector("input")?.focus());
}

/** @param {Session} session */
function start(session) {
  isOpen ||= !session.user;
  const signal = renew();
  const history = new History();
  const cluster = new Remote(async () => {
    const cluster = await call("cluster", {}, signal);
    history.record(cluster);
    return cluster;
  }).follow(signal);

  let visit = new AbortController();
  const navigate = () => {
    visit.abort();
    visit = new AbortController();
    const context = { session, cluster, history, signal: AbortSignal.any([signal, visit.signal]) };
    const [path, query] = location.hash.slice(2).split("?");
    const segments = path.split("/").map(decodeSegment);
    const [title, view] = pageAt(segments, new URLSearchParams(query), context);
    document.title = visible(`${title} · Imprint`);
    const attributes = { "data-key": visits++, tabindex: -1 };
    mount(() => h("div", {}, topBar(context, segments[0]), h("main.stack", attributes, view())));
  };
  const onHashChange = () => {
    navigate();
    scrollTo(0, 0);
    queueMicrotask(() => document.querySelector("main")?.focus({ preventScroll: true }));
  };
  addEventListener("hashchange", onHashChange, { signal });
  navigate();
}

/** @param {string} segment */
function decodeSegment(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

/**
 * @param {string[]} segments
 * @param {URLSearchParams} query
 * @param {Context} context
 * @returns {[title: string, view: () => Content]}
 */
function pageAt([section, name, tab], query, context) {
  if (section === "") return ["Overview", overviewPage(context)];
  if (section === "topics" && tab === "messages") return [name, messagesPage(context, name, query)];
  if (section === "topics" && tab === "search") return [name, searchPage(context, name, query)];
  if (section === "topics" && tab === "settings") return [name, topicSettingsPage(context, name)];
  if (section === "topics") return name ? [name, topicPage(context, name)] : ["Topics", topicsPage(context)];
  if (section === "groups") return name ? [name, groupPage(context, name)] : ["Consumer groups", groupsPage(context)];
  if (section === "clients") return ["Clients", clientsPage(context, name, query.get("topic"))];
  if (section === "schemas") return name ? [name, subjectPage(context, name, query)] : ["Schemas", schemasPage(context)];
  if (section === "transactions")
    return name ? [name, transactionPage(context, name)] : ["Transactions", transactionsPage(context, query.get("topic"))];
  if (section === "mirrors") return ["Mirrors", mirrorsPage(context)];
  if (section === "nodes" && name) return [`Node ${name}`, nodePage(context, name)];
  if (section === "settings") return ["Cluster settings", clusterSettingsPage(context)];
  if (section === "access") return ["Users and rights", accessPage(context)];
  return ["Not found", () => empty("No such page", h("a", { href: route() }, "Go to the overview"))];
}

/**
 * @param {Context} context
 * @param {string} section
 */
function topBar({ session, cluster }, section) {
  const connection = cluster.error ? badge("bad", "Disconnected") : h("span.muted", {}, `Connected to node ${session.node}`);
  const button = h("button", { onclick: () => signOut("") }, session.user ? "Sign out" : "Sign in");
  const user = [session.user && h("b", {}, session.user), button];
  return h(
    "header.top",
    {},
    h("span.brand", {}, h("img", { src: "console/icon.svg", alt: "" }), "Imprint"),
    navigation("Main", SECTIONS, route(section)),
    h("div.session", {}, connection, user),
  );
}

addEventListener("unauthenticated", (event) => signOut(/** @type {CustomEvent<string>} */ (event).detail));
connect();
