// The form for the token. The token is tested before it is stored.

import { ApiError, get, path, token } from "./api.js";
import { h } from "./dom.js";
import { command } from "./parts.js";
import { open, providers, title } from "./signin.js";

let message = "";

// Shows why a sign-in failed; null: it succeeded.
export function report(error) {
  message = error === null ? "" : error instanceof ApiError ? error.message : "The node does not respond.";
}

// `entered` is called when a token is valid.
export function login(entered, redraw) {
  const { refusal } = token;
  const text = message || (refusal ? `${refusal.message}${refusal.fix ? `: ${refusal.fix}` : ""}` : "");
  const submit = async (event) => {
    event.preventDefault();
    const field = event.currentTarget.elements.token;
    token.set(field.value.trim());
    try {
      await get(path("deployments"), { limit: 1 }); // tests the token: every role may list deployments
      report(null);
      field.value = "";
      entered();
    } catch (error) {
      token.forget();
      report(error);
      redraw();
    }
  };
  return h(
    "main",
    { class: "login" },
    h("h1", { tabindex: "-1" }, "Sign in"),
    providers(redraw).map((provider) =>
      h(
        "button",
        { key: provider.name, type: "button", onclick: () => open(provider) },
        `Sign in with ${title(provider)}`,
      ),
    ),
    h(
      "form",
      { onsubmit: submit },
      h("label", { for: "token" }, "Token"),
      h("input", {
        id: "token",
        name: "token",
        type: "password",
        autocomplete: "off",
        required: true,
        spellcheck: "false",
        "aria-describedby": "about",
      }),
      h("button", { type: "submit", class: "primary" }, "Sign in"),
    ),
    h("p", { role: "alert", class: "refused" }, text),
    h(
      "p",
      { id: "about", class: "quiet" },
      "An API token or key. It is stored for this tab only. On the node, ",
      command("zlayer ui"),
      " prints a link that signs you in.",
    ),
  );
}
