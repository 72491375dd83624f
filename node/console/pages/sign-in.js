// The form for a password or an API token. A client certificate needs none.

import { setAuthorization } from "../api.js";
import { h } from "../dom.js";
import { sentence } from "../format.js";
import { notice } from "../widgets.js";

/** Stays in the form after a refusal. */
let lastUser = "";

/**
 * @param {string} reason Why the last credentials were refused.
 * @param {() => void} connect
 * @param {boolean} isOptional The node also serves those who do not sign in.
 */
export function signInPage(reason, connect, isOptional) {
  /** @param {{ target: HTMLFormElement }} event */
  const onsubmit = ({ target }) => {
    const [user, secret] = [target.user.value.trim(), target.secret.value];
    lastUser = user;
    const basic = btoa(String.fromCharCode(...new TextEncoder().encode(`${user}:${secret}`)));
    setAuthorization(user ? `Basic ${basic}` : `Bearer ${encodeURI(secret.trim())}`);
    connect();
  };
  const plaintext = notice(
    "warning",
    "This connection has no TLS, so anyone on the network can read your credentials.",
    h("label.check", {}, h("input", { type: "checkbox", required: true }), "Send them unencrypted"),
  );
  const secret = { name: "secret", type: "password", autocomplete: "current-password", required: true };
  const name = { name: "user", autocomplete: "username", autocapitalize: "none", maxlength: 128, value: reason && lastUser };
  const form = h(
    "form.card.stack.sign-in",
    { onsubmit },
    h("h1.brand", {}, h("img", { src: "console/icon.svg", alt: "" }), "Sign in to Imprint"),
    reason && notice("bad", sentence(reason)),
    h("label", {}, "User", h("input", name)),
    h("label", {}, "Password or token", h("input", secret)),
    !isSecureContext && plaintext,
    h("button.primary", {}, "Sign in"),
    isOptional && h("button", { type: "button", onclick: connect }, "Continue without signing in"),
    h("p.muted", {}, "With an API token or a JWT, leave the user empty."),
  );
  return () => h("main.narrow", {}, form);
}
