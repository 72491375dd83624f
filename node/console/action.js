// The dialog of every action: a form, a review of what will happen, and the result. Nothing changes before the confirmation.

/** @import { Content } from "./dom.js" */
/** @import { Reset, Session } from "./types.js" */
import { ApiError, post } from "./api.js";
import { h, redraw } from "./dom.js";
import { figure, sentence, size } from "./format.js";
import { code, dialog, empty, facts, notice } from "./widgets.js";

/**
 * @typedef {object} Review
 * @property {Content} summary
 * @property {(() => Promise<Content>) | false} apply Returns the result. False if the action is impossible.
 */

/**
 * @typedef {object} Steps
 * @property {() => Content} [form] Without one, the review comes first.
 * @property {() => Promise<Review> | Review} review
 */

/**
 * The node's review of a change. Confirm sends its plan back, and the node carries out that or nothing.
 * @param {object} change
 * @param {AbortSignal} signal
 * @param {(resets: Reset[]) => Promise<Content> | Content} done Returns the result.
 * @param {(resets: Reset[]) => Content} [table]
 * @returns {Promise<Review>}
 */
export async function planned(change, signal, done, table) {
  const { plan, question, warnings, resets, facts: all } = await post("review", change, signal);
  /** @type {[string, string][]} */
  const rows = all.map(({ name, count, bytes, text }) => [
    name,
    [count && figure(count), bytes && figure(bytes, size), text].filter(Boolean).join(": "),
  ]);
  const notices = warnings.map((text) => notice("warning", sentence(text)));
  return {
    summary: [h("p", {}, question), notices, h("div.card", {}, facts(rows)), table?.(resets)].flat(),
    apply: async () => done(await post("confirm", { plan }, signal)),
  };
}

export class Action {
  /** @type {Steps | undefined} */
  #steps;
  /** @type {Review | undefined} */
  #review;
  /** @type {Content} */
  #result;
  /** @type {Content} */
  #error;
  #busy = false;

  /**
   * @param {Session} session
   * @param {string} title
   * @param {() => Steps} start
   */
  constructor(session, title, start) {
    this.session = session;
    this.title = title;
    this.start = start;
  }

  open() {
    const steps = (this.#steps = this.start());
    this.#review = this.#result = this.#error = undefined;
    if (!steps.form && this.session.actions) this.#run(async () => (this.#review = await steps.review()));
  }

  /** @param {string | false} [obstacle] The right that the user lacks. */
  view(obstacle) {
    return this.button(obstacle, this.dialog());
  }

  /**
   * An action that deletes what its page shows places its dialog itself, so that the result stays.
   * @param {string | false} [obstacle]
   * @param {Content} [open]
   */
  button(obstacle, open) {
    const disabled = Boolean(obstacle) || (this.#busy && !this.#steps);
    return h(
      "div.action",
      {},
      h("span.muted", {}, obstacle),
      h("button", { disabled, onclick: () => this.open() }, this.title),
      open,
    );
  }

  dialog() {
    const steps = this.#steps;
    return steps && dialog(this.title, () => (this.#steps = undefined), this.#body(steps), "closerequest");
  }

  /** @param {Steps} steps */
  #body(steps) {
    if (!this.session.actions) {
      const hint = ["To turn them on, start the node with ", code("console.actions = true")];
      return h("div.card", {}, empty("Actions are off on this node", hint));
    }
    if (this.#result) return h("div.stack", {}, this.#result);
    const [review, disabled] = [this.#review, this.#busy];
    if (!review) {
      if (!steps.form) return this.#error ?? h("p.loading", { role: "status" }, "Loading…");
      const onsubmit = () => this.#run(async () => (this.#review = await steps.review()));
      const buttons = h("div.buttons", {}, h("button.primary", { disabled }, "Review"));
      return h("form.stack", { onsubmit }, h("div.card.stack.fields", {}, steps.form()), this.#error, buttons);
    }
    const { summary, apply } = review;
    const unknown = " It may still have taken effect: check before you repeat it.";
    // The second half of a double click on Review must not confirm.
    const confirm = (/** @type {MouseEvent} */ { detail }) =>
      apply && detail < 2 && this.#run(async () => (this.#result = await apply()), unknown);
    const buttons = h(
      "div.buttons",
      {},
      steps.form && h("button", { disabled, onclick: () => (this.#review = this.#error = undefined) }, "Back"),
      h("button.primary", { disabled: disabled || !apply, onclick: confirm }, disabled ? "Working…" : "Confirm"),
    );
    // The review has the focus, so that a second Enter confirms nothing.
    return h("div.stack.review", { tabindex: -1 }, h("div.stack", {}, summary), this.#error, buttons);
  }

  /**
   * @param {() => Promise<unknown>} work
   * @param {string} [ifUnknown] Added to an error that is not a refusal.
   */
  async #run(work, ifUnknown) {
    if (this.#busy) return;
    const steps = this.#steps;
    [this.#busy, this.#error] = [true, undefined];
    try {
      await work();
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      this.#error = notice("bad", sentence(error.message), (error.status === 0 || error.status >= 500) && ifUnknown);
      // The user has confirmed, and must learn of the failure also after closing the dialog.
      if (ifUnknown) this.#steps ??= steps;
    } finally {
      this.#busy = false;
      redraw();
      const next = "dialog :is(.review, form button, .notice a)";
      queueMicrotask(() => /** @type {HTMLElement | null} */ (document.querySelector(next))?.focus());
    }
  }
}
