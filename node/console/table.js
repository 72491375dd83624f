// Tables that can be sorted, filtered and paged.

/** @import { Content } from "./dom.js" */
import { h } from "./dom.js";
import { figure, integer } from "./format.js";
import { empty } from "./widgets.js";

const PAGE_ROWS = 50;

/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: Row) => Content} cell
 * @property {(row: Row) => string | number} [sort]
 * @property {boolean} [numeric]
 */

/**
 * @template Row
 * @param {string} title
 * @param {(row: Row) => number} value
 * @param {(value: number) => string} format
 * @returns {Column<Row>}
 */
export function numeric(title, value, format = integer) {
  return { title, numeric: true, cell: (row) => format(value(row)), sort: (row) => -value(row) || 0 };
}

/** @type {<Row>(title: string, of: (row: Row) => import("./types.js").Figure, format?: (value: number) => string) => Column<Row>} */
export const figures = (title, of, format) => ({
  ...numeric(title, (row) => of(row).value ?? NaN),
  cell: (row) => figure(of(row), format),
});

/** @template Row */
export class Table {
  #filter = "";
  #page = 0;
  /** @type {Column<Row> | undefined} */
  #sorted;
  #direction = 1;

  /**
   * @param {Column<Row>[]} columns
   * @param {(row: Row, filter: string) => boolean} matches Gets the filter in lower case.
   * @param {number} pageRows
   */
  constructor(columns, matches = () => true, pageRows = PAGE_ROWS) {
    this.pageRows = pageRows;
    this.columns = columns;
    this.matches = matches;
  }

  /** @param {string} text */
  filter(text) {
    this.#filter = text;
    this.#page = 0;
  }

  /** @param {string} label */
  search(label) {
    return h("input", {
      type: "search",
      placeholder: label,
      "aria-label": label,
      value: this.#filter,
      oninput: (event) => this.filter(event.target.value),
    });
  }

  /**
   * @param {Row[]} all
   * @param {Content} [whenEmpty]
   */
  view(all, whenEmpty) {
    if (all.length === 0) return whenEmpty;
    const filter = this.#filter.trim().toLowerCase();
    const rows = all.filter((row) => !filter || this.matches(row, filter));
    if (rows.length === 0) return empty("No matches", `Nothing here matches “${this.#filter}”.`);
    const key = this.#sorted?.sort;
    if (key) rows.sort((a, b) => this.#direction * (Number(key(a) > key(b)) - Number(key(a) < key(b))));
    this.#page = Math.min(this.#page, Math.ceil(rows.length / this.pageRows) - 1);
    const first = this.#page * this.pageRows;
    const head = this.columns.map((column) => this.#header(column));
    const body = rows.slice(first, first + this.pageRows).map((row) => {
      const cells = this.columns.map((column) => h(column.numeric ? "td.number" : "td", {}, column.cell(row)));
      return h("tr", {}, cells);
    });
    const last = first + body.length;
    const pager = h(
      "footer",
      {},
      h("span", {}, `${integer(first + 1)}–${integer(last)} of ${integer(rows.length)}`),
      h("button", { disabled: first === 0, onclick: () => this.#page-- }, "Previous"),
      h("button", { disabled: last === rows.length, onclick: () => this.#page++ }, "Next"),
    );
    const table = h("table", {}, h("thead", {}, h("tr", {}, head)), h("tbody", {}, body));
    return [h("div.scroll", {}, table), rows.length > this.pageRows && pager];
  }

  /** @param {Column<Row>} column */
  #header(column) {
    const onclick = () => {
      this.#direction = this.#sorted === column ? -this.#direction : 1;
      this.#sorted = column;
      this.#page = 0;
    };
    // Numeric columns sort the largest first.
    const order = this.#direction === (column.numeric ? 1 : -1) ? "descending" : "ascending";
    const label = column.sort ? h("button", { onclick }, column.title) : column.title;
    return h(column.numeric ? "th.number" : "th", { "aria-sort": this.#sorted === column && order }, label);
  }
}
