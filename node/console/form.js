// Labelled controls that keep their values in one object.

/** @import { Attributes } from "./dom.js" */
import { h } from "./dom.js";
import { dateTime } from "./format.js";

/** The attributes of an input for an offset. Read its value with `digits`. */
export const OFFSET = { inputmode: "numeric", pattern: "\\s*(\\d,?){1,19}\\s*", title: "Up to 19 digits" };
/** The attributes of an input for a local time. Read its value with `epochMs`. */
export const TIME = { type: "datetime-local", step: 1, max: "9999-12-31T00:00" };

/** @type {(text: string) => string} */
export const digits = (text) => text.replace(/[,\s]/g, "");
/** @type {(text: string) => number} */
export const epochMs = (text) => Math.max(0, Date.parse(text) || 0);
/** @type {(ms: number) => string} */
export const localTime = (ms) => dateTime(ms).slice(0, 19).replace(" ", "T");

/**
 * The options for one of a topic's partitions.
 * @param {number[]} partitions
 * @returns {[string, string][]}
 */
export function partitionOptions(partitions) {
  return partitions.map((partition) => [`${partition}`, `${partition}`]);
}

/**
 * Reads lines of `name=value`.
 * @param {string} text
 */
export function pairs(text) {
  const lines = text.split("\n").filter((line) => line.trim());
  return lines.map((line) => {
    const [name, ...value] = line.split("=");
    return /** @type {[string, string]} */ ([name.trim(), value.join("=").trim()]);
  });
}

/** @template {string} Name */
export class Form {
  /** @param {Record<Name, string>} values */
  constructor(values) {
    this.values = values;
  }

  /** @param {Name} name */
  #bound(name) {
    /** @type {Attributes} */
    const attributes = { value: this.values[name], oninput: (event) => (this.values[name] = event.target.value) };
    return attributes;
  }

  /**
   * @param {string} label
   * @param {Name} name
   * @param {Attributes} [attributes]
   * @param {"input" | "textarea"} [tag]
   */
  input(label, name, attributes, tag = "input") {
    const control = h(tag, { ...this.#bound(name), spellcheck: "false", autocomplete: "off", ...attributes });
    return h("label", { "data-key": name }, label, control);
  }

  /**
   * @param {string} label
   * @param {Name} name
   * @param {string[][]} options Values and their labels.
   */
  select(label, name, options) {
    const items = options.map(([value, text]) => h("option", { value }, text));
    return h("label", { "data-key": name }, label, h("select", { ...this.#bound(name), "aria-label": label }, items));
  }

  /**
   * Its value is empty while it is not checked.
   * @param {string} label
   * @param {Name} name
   */
  checkbox(label, name) {
    const onchange = (/** @type {{ target: HTMLInputElement }} */ { target }) => (this.values[name] = target.checked ? "1" : "");
    return h("label.check", {}, h("input", { type: "checkbox", checked: Boolean(this.values[name]), onchange }), label);
  }

  /**
   * For lines of `name=value`, each name at most once.
   * @param {string} label
   * @param {Name} name
   * @param {string} placeholder
   */
  pairs(label, name, placeholder, rows = 3) {
    /** @param {{ target: HTMLTextAreaElement }} event */
    const oninput = ({ target }) => {
      const all = pairs((this.values[name] = target.value));
      const isValid = all.every(([name, value]) => name && value) && new Map(all).size === all.length;
      target.setCustomValidity(isValid ? "" : "Write name=value on each line, and each name only once.");
    };
    return this.input(label, name, { oninput, placeholder, rows }, "textarea");
  }
}
