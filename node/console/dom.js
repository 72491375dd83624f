// Views describe elements with `h`, and `redraw` patches the document to match. Live updates therefore keep the focus, the
// selection and the scroll position. Strings only ever become text nodes and attribute values.

/** @typedef {Record<string, string | number | boolean | undefined | ((event: any) => unknown)>} Attributes */
/** @typedef {{ selector: string, attributes: Attributes, children: (View | string)[] }} View */
/** @typedef {View | string | false | null | undefined} Child */
/** @typedef {Child | Child[]} Content */

const SVG_TAGS = new Set(["svg", "path"]);
/** Controls and format characters, except tab, newline and the joiners that emoji and some scripts need. */
const HIDDEN = /(?![\t\n]|\p{Join_Control})[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;

/** @type {WeakMap<Node, View | string>} */
const drawn = new WeakMap();
let root = () => h("div");
let scheduled = false;

/**
 * Spells out the characters that would be invisible or would reorder the text around them.
 * @param {string} text
 */
export function visible(text) {
  return text.replace(HIDDEN, (c) => `‹U+${c.codePointAt(0)?.toString(16).toUpperCase().padStart(4, "0")}›`);
}

/**
 * @param {string} selector A tag and its classes, as in `td.number`.
 * @param {Attributes} attributes `on…` handlers redraw. An element whose `data-key` changes is replaced.
 * @param {...Content} content
 * @returns {View}
 */
export function h(selector, attributes = {}, ...content) {
  // An absent child stays as empty text, so that its siblings keep their elements.
  return { selector, attributes, children: content.flat().map((child) => child || "") };
}

/** @param {() => View} view */
export function mount(view) {
  root = view;
  redraw();
}

export function redraw() {
  if (scheduled) return;
  scheduled = true;
  queueMicrotask(() => {
    scheduled = false;
    patchChildren(document.body, [root()]);
  });
}

/**
 * @param {Element} parent
 * @param {(View | string)[]} views
 */
function patchChildren(parent, views) {
  // Browser extensions add nodes of their own.
  const nodes = [...parent.childNodes].filter((node) => drawn.has(node));
  for (const node of nodes.splice(views.length)) node.remove();
  for (const [index, view] of views.entries()) {
    const old = nodes.at(index);
    const node = old && identity(drawn.get(old)) === identity(view) ? old : create(view);
    patch(node, view);
    if (node === old) continue;
    if (old) old.replaceWith(node);
    else parent.append(node);
    if (node instanceof HTMLDialogElement) node.showModal();
  }
}

/** @param {View | string | undefined} view */
function identity(view) {
  return typeof view === "object" ? `${view.selector} ${view.attributes["data-key"]}` : "";
}

/** @param {View | string} view */
function create(view) {
  if (typeof view === "string") return new Text();
  const [tag, ...classes] = view.selector.split(".");
  const element = SVG_TAGS.has(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  element.classList.add(...classes);
  return element;
}

/**
 * @param {Node} node
 * @param {View | string} view
 */
function patch(node, view) {
  const old = drawn.get(node);
  if (old === view) return;
  drawn.set(node, view);
  if (typeof view === "string") {
    node.textContent = visible(view);
    return;
  }
  const element = /** @type {HTMLElement} */ (node);
  const before = typeof old === "object" ? old.attributes : {};
  patchChildren(element, view.children);
  for (const name of Object.keys({ ...before, ...view.attributes })) {
    const value = view.attributes[name];
    if (value === before[name]) continue;
    if (name.startsWith("on")) element.addEventListener(name.slice(2), handle);
    // The content security policy forbids the style attribute, and the value attribute is only a default.
    else if (name === "style" || name === "value") Reflect.set(element, name, value ?? "");
    else if (value === false || value === undefined) element.removeAttribute(name);
    else element.setAttribute(name, visible(String(value)));
  }
}

/** @param {Event} event */
function handle(event) {
  const view = /** @type {View} */ (drawn.get(/** @type {Node} */ (event.currentTarget)));
  const handler = view.attributes[`on${event.type}`];
  if (event.type === "submit") event.preventDefault();
  if (typeof handler === "function") handler(event);
  redraw();
}
