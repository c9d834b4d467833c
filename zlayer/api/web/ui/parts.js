// Elements that several views use.

import { addressFromHere } from "./address.js";
import { h } from "./dom.js";
import { levelOf } from "./states.js";

// The address of a view. Each segment is encoded, because it may be a name that users chose.
export const href = (at) => `#/${at.split("/").map(encodeURIComponent).join("/")}`;

export const link = (at, ...children) => h("a", { href: href(at) }, children);

// The view with the logs of a time range, in Unix seconds; without `until`, they are followed. `target`: a service or
// deployment; empty: the user chooses one.
export const logsAt = (target, since, until) =>
  ["logs", target, `@${Math.max(1, Math.floor(since))}-${until ? Math.ceil(until) : ""}`].filter(Boolean).join("/");

// A name with line breaks allowed after its dots and slashes only.
export const breakable = (text) =>
  text.split(/(?<=[./])/).flatMap((part, index) => (index ? [h("wbr"), part] : [part]));

// A state as an icon and a word, because colour alone is not accessible.
export const state = (word, level = levelOf(word)) => h("span", { class: `state ${level}` }, word);

export const empty = (...children) => h("p", { class: "empty" }, children);

export const loading = () => h("p", { class: "empty", role: "status" }, "Loading…");

export const errorNotice = (error) =>
  h(
    "div",
    { class: "notice" },
    h("p", null, prose(error.message)),
    error.details?.map((line) => h("p", null, prose(line))),
    error.fix && h("p", null, advice(error.fix)),
  );

// A message of the server, in which backticks enclose code.
export const prose = (text) => text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? h("code", null, part) : part));

// `columns`: [{name, cell, kind}]. Kind `number` is aligned to the right, `short` stays on one line, `more` is hidden
// on small screens. On a phone, the name of the column precedes numbers.
export function table(label, columns, rows, keyOf) {
  const cells = (row) =>
    columns.map((column, index) =>
      h(
        index ? "td" : "th",
        { class: column.kind, scope: index ? null : "row", "data-name": column.name },
        column.cell(row),
      ),
    );
  const heads = columns.map((column) => h("th", { class: column.kind, scope: "col" }, column.name));
  return h(
    "div",
    { class: "scroll", tabindex: "0", role: "region", "aria-label": label },
    h(
      "table",
      null,
      h("thead", null, h("tr", null, heads)),
      h(
        "tbody",
        null,
        rows.map((row) => h("tr", { key: keyOf(row) }, cells(row))),
      ),
    ),
  );
}

// The start of each view, also while it loads, so that screen readers keep their position when the content arrives.
export const heading = (title, ...more) =>
  h("header", { class: "title", key: "heading" }, h("h1", { tabindex: "-1" }, title), more);

export const section = (title, ...children) => h("section", { key: title }, h("h2", null, title), children);

export const facts = (entries) =>
  h(
    "dl",
    { class: "facts" },
    entries
      .filter(([, value]) => value !== "" && value != null)
      .map(([name, value]) => h("div", { key: name }, h("dt", null, name), h("dd", null, value))),
  );

// An endpoint's address, as a link if a browser can open it.
export function place({ url, public_address, is_address_fixed, cluster_address, address }) {
  const onNode = url || public_address;
  const shown = onNode && !is_address_fixed ? addressFromHere(onNode) : onNode;
  return url && /^https?:\/\//.test(url)
    ? h("a", { href: shown, rel: "noreferrer", target: "_blank" }, breakable(shown))
    : h("code", null, shown || cluster_address || address);
}

// Links to an endpoint's further hosts.
export const otherPlaces = ({ other_urls = [] }) =>
  other_urls.map((url) => h("div", { key: url, class: "address" }, place({ url, is_address_fixed: true })));

// The public addresses of a service.
export const addresses = (one) =>
  one.endpoints
    .filter(({ url, public_address }) => url || public_address)
    .map((endpoint) => h("div", { key: endpoint.name, class: "address" }, place(endpoint)));

// A command, with a button to copy it if the browser allows that.
export function command(text) {
  const copy = (event) => {
    const button = event.currentTarget;
    navigator.clipboard.writeText(text).then(() => {
      button.textContent = "Copied";
      setTimeout(() => (button.textContent = "Copy"), 1500);
    });
  };
  return h(
    "span",
    { class: "command" },
    h("code", null, text),
    navigator.clipboard && h("button", { type: "button", onclick: copy, own: labelled("Copy") }),
  );
}

// The fix for a problem: a sentence, a command, or a sentence and a command after a colon.
export function advice(text) {
  const [, before, typed] = /^(?:(.*:) )?(zlayer [^`;:]+)$/s.exec(text) ?? [];
  return typed ? [prose(before ?? ""), " ", command(typed)] : prose(text);
}

const labelled = (text) => (node) => (node.textContent ||= text);
