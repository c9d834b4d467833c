// The state and the fields of a form. Values stay in memory while the user visits other pages, until the sign-out.

import { NoResponseError, SIGNED_OUT } from "./api.js";
import { h } from "./dom.js";
import { errorNotice } from "./parts.js";

const LOST = { message: "The connection was lost, so this may or may not have been done. Check before you repeat it." };

export class Form {
  #id;
  #initial;
  #submit;
  redraw = () => {}; // the view sets it
  isBusy = false;

  constructor(id, initial) {
    [this.#id, this.#initial] = [id, initial];
    this.reset();
    window.addEventListener(SIGNED_OUT, () => this.reset());
  }

  reset(values = {}) {
    this.values = { ...this.#initial, ...values };
    this.error = null;
    this.preview = null; // what the values would change; an edit discards it
  }

  // `hint` is shown below the field. With `rows`, the field is a text area; with `options` ({value: text}), a list.
  // `also` gets a new value, and returns those of other fields that change with it.
  field(name, label, { hint, options, also = () => ({}), ...attributes } = {}) {
    const id = `${this.#id}-${name}`;
    const tag = options ? "select" : attributes.rows ? "textarea" : "input";
    const own = {
      id,
      value: this.values[name] ?? "",
      oninput: ({ currentTarget: { value } }) => this.#set(name, value, also(value)),
      "aria-describedby": hint && `${id}-hint`,
      autocomplete: "off",
      autocapitalize: "none",
      spellcheck: "false",
    };
    const choices = Object.entries(options ?? {}).map(([value, text]) => h("option", { key: value, value }, text));
    return h(
      "div",
      { key: id, class: "field" },
      h("label", { for: id }, label),
      h(tag, { ...own, ...attributes }, choices),
      hint && h("p", { id: `${id}-hint`, class: "quiet" }, hint),
    );
  }

  checkbox(name, label) {
    const onchange = (event) => this.#set(name, event.currentTarget.checked);
    const box = h("input", { id: `${this.#id}-${name}`, type: "checkbox", checked: this.values[name], onchange });
    return h("label", { key: name, class: "check" }, box, label);
  }

  // `submit` returns a promise; its error is shown above the button.
  view(button, submit, ...children) {
    this.#submit = submit;
    const onsubmit = (event) => {
      event.preventDefault();
      // `submit` has the values of its drawing, so the last input must be drawn first
      if (!this.isBusy) requestAnimationFrame(() => this.attempt(this.#submit));
    };
    return h(
      "form",
      { key: this.#id, id: this.#id, class: "form", onsubmit },
      children,
      this.error && h("div", { key: "error", role: "alert" }, errorNotice(this.error)),
      button &&
        h(
          "div",
          { key: "submit", class: "controls" },
          h("button", { type: "submit", class: "primary", "aria-disabled": this.isBusy && "true" }, button),
          h("span", { class: "quiet", role: "status" }, this.isBusy && "Working…"),
        ),
    );
  }

  async attempt(run) {
    if (this.isBusy) return;
    [this.isBusy, this.error] = [true, null];
    this.redraw();
    try {
      await run();
    } catch (error) {
      this.error = error instanceof NoResponseError ? LOST : error;
    } finally {
      this.isBusy = false;
      this.redraw();
    }
  }

  #set(name, value, others = {}) {
    this.values = { ...this.values, ...others, [name]: value }; // a new object, so that a slow request can notice the edit
    this.preview = null;
    this.redraw();
  }
}

// Returns the host of what a user has typed as a domain, which may be a pasted URL. The server checks the rest.
export const readDomain = (text) => text.trim().replace(/^https?:\/\//i, "").replace(/\/$/, "").toLowerCase();
