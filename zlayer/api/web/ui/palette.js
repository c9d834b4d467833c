// The command palette (Ctrl+K, ⌘K): finds objects and the actions that the caller's role permits, and diagnoses URLs.

import { canRollBack, isLimited, may, remove, restart, rollBack, runNow, scale, stopOrStart } from "./actions.js";
import { h, show } from "./dom.js";
import { DEPLOYMENTS, NODES } from "./feeds.js";
import { href } from "./parts.js";

const MAX_SHOWN = 12;
const PAGES = { "": "Services", activity: "Activity", nodes: "Nodes", storage: "Storage: disks, volumes and images", new: "New app", deploy: "Deploy a zlayer.yaml", logs: "Logs", why: "Diagnosis" };
const CHANGES = { domain: "Add a domain to", memory: "Change memory of", database: "Add a database to" };
const SETTINGS = { settings: "Backups and the recovery key", "settings/notifications": "Notifications" };

let isOpen = false;
let query = "";
let selected = 0; // index of the selected entry
let changed = () => {};

export const feeds = () => (isOpen ? [DEPLOYMENTS, NODES] : []);

// `onChange` is called when the palette opens, closes or changes.
export function listen(onChange) {
  changed = onChange;
  window.addEventListener("keydown", (event) => {
    const isShortcut = (event.ctrlKey || event.metaKey) && !event.altKey && !event.shiftKey && event.key === "k";
    if (!isShortcut || (event.ctrlKey && event.target.closest?.(".xterm"))) return; // shells use Ctrl+K
    event.preventDefault();
    open();
  });
}

export function open() {
  [isOpen, query, selected] = [true, "", 0];
  changed();
}

export const palette = (live) =>
  isOpen &&
  h("dialog", { key: "palette", class: "palette", closedby: "any", "aria-label": "Search", own: (node) => draw(node, live) });

function draw(node, live) {
  const found = matching(live);
  selected = Math.max(0, Math.min(selected, found.length - 1));
  const close = () => {
    isOpen = false;
    if (node.open) node.close();
    changed();
  };
  const pick = (entry) => {
    close();
    entry?.run();
  };
  const typed = (event) => {
    [query, selected] = [event.currentTarget.value, 0];
    changed();
  };
  const pressed = (event) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (!step && event.key !== "Enter") return;
    event.preventDefault();
    if (!step) return pick(found[selected]);
    selected = (selected + step + found.length) % Math.max(1, found.length);
    changed();
  };
  const option = (entry, index) =>
    h(
      "li",
      { key: entry.text, id: `entry-${index}`, role: "option", "aria-selected": String(index === selected), onclick: () => pick(entry) },
      entry.text,
      " ",
      h("span", { class: "quiet" }, entry.kind),
    );
  node.onclose = () => isOpen && close(); // after Escape
  show(node, [
    h("input", {
      type: "text",
      role: "combobox",
      "aria-label": "Name, action or URL",
      "aria-expanded": "true",
      "aria-controls": "entries",
      "aria-activedescendant": found.length > 0 && `entry-${selected}`,
      placeholder: "Name, action or URL",
      autocomplete: "off",
      spellcheck: "false",
      value: query,
      oninput: typed,
      onkeydown: pressed,
    }),
    h("ul", { id: "entries", role: "listbox", "aria-label": "Results" }, found.map(option)),
    found.length === 0 && h("p", { class: "empty", role: "status" }, live.value("deployments") ? "Nothing found." : "Loading…"),
  ]);
  if (!node.open) node.showModal();
}

function matching(live) {
  const text = query.trim();
  if (text.toLowerCase().match(/^https?:/)) return [place(`Diagnose ${text}`, "URL", `why/${encodeURIComponent(text)}`)];
  const words = text.toLowerCase().split(/\s+/);
  return entries(live)
    .filter((one) => words.every((word) => `${one.text} ${one.kind}`.toLowerCase().includes(word)))
    .slice(0, MAX_SHOWN);
}

const place = (text, kind, at) => ({ text, kind, run: () => (location.hash = `#/${at}`) });
const view = (text, kind, at) => place(text, kind, href(at).slice(2));

// A button of actions.js as an entry.
const action = ({ attributes }) => ({
  text: attributes["aria-label"],
  kind: "Action",
  run: () => attributes.onclick({ currentTarget: document.body }),
});

function entries(live) {
  const deployments = live.value("deployments") ?? [];
  const services = deployments.flatMap((one) => one.services);
  const id = (one) => `${one.deployment}/${one.name}`;
  const canWrite = may(live, "operator");
  return [
    ...services.map((one) => view(id(one), "Service", `service/${id(one)}`)),
    ...deployments.map(({ deployment }) => view(deployment.name, "Deployment", `deployment/${deployment.name}`)),
    ...(live.value("nodes") ?? []).map((one) => view(one.name, "Node", `node/${one.name}`)),
    ...Object.entries(PAGES).filter(([at]) => at !== "nodes" || !isLimited(live)).map(([at, text]) => view(text, "Page", at)),
    ...Object.entries(isLimited(live) ? {} : SETTINGS).map(([at, text]) => view(text, "Settings", at)),
    ...services.flatMap((one) => [
      view(`Logs of ${id(one)}`, "Page", `logs/${id(one)}`),
      view(`Diagnosis of ${id(one)}`, "Page", `why/${id(one)}`),
      ...(canWrite && one.replicas ? [view(`Shell in ${id(one)}`, "Action", `shell/${id(one)}`)] : []),
    ]),
    ...(may(live, "deployer") ? deployments : []).flatMap(({ deployment: { name } }) =>
      Object.entries(CHANGES).map(([kind, text]) => view(`${text} ${name}`, "Form", `change/${name}/${kind}`)),
    ),
    ...services.flatMap((one) => actionsOf(live, one)).filter(Boolean).map(action),
    ...deployments
      .flatMap(({ deployment }) => [canRollBack(deployment) && rollBack(live, deployment.name), remove(live, deployment)])
      .filter(Boolean)
      .map(action),
  ];
}

function actionsOf(live, one) {
  if (one.rtype !== "service") return [runNow(live, one)];
  return [one.status !== "stopped" && restart(live, one), scale(live, one), stopOrStart(live, one)];
}
