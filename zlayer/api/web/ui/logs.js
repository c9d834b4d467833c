// The output of a service, or of all services of a deployment. It can be followed, searched and downloaded.

import { getText } from "./api.js";
import { perform } from "./actions.js";
import { h } from "./dom.js";
import { DEPLOYMENTS } from "./feeds.js";
import { minute, minutes } from "./format.js";
import { LogPanel, placeOf } from "./logpanel.js";
import { empty, heading, link, loading, logsAt } from "./parts.js";

const PERIOD = /^@(\d+)-(\d*)$/; // see `logsAt`
const withoutPeriod = (parts) => parts.filter((part) => !PERIOD.test(part));

export const title = (parts) => {
  const target = withoutPeriod(parts).slice(0, 2).join("/");
  return target ? `Logs of ${target}` : "Logs";
};
export const feeds = () => [DEPLOYMENTS];

const panels = new WeakMap();
const TYPING_MS = 300; // the nodes search when no key was pressed for this long
let search = "";
let typing;
let isPrevious = false;
let range_s = "";
let hasTimes = matchMedia("(min-width: 48rem)").matches; // a phone has no room for them

const RANGES = { "": "Latest lines", 900: "Last 15 minutes", 3600: "Last hour", 86400: "Last 24 hours", 604800: "Last 7 days" };
const DOWNLOADED_LINES = 100_000; // the API's limit

// The address is logs/DEPLOYMENT[/SERVICE[/REPLICA or RUN]][/@SINCE-[UNTIL]].
export function view(live, parts, redraw) {
  const [name, service, number = ""] = withoutPeriod(parts);
  const [period = "", since, until] = PERIOD.exec(parts.at(-1) ?? "") ?? [];
  const deployments = live.value("deployments");
  const head = heading(title(parts));
  if (!deployments) return [head, loading()];
  const ids = deployments.flatMap(({ deployment, services }) => [
    ...(services.length > 1 ? [deployment.name] : []),
    ...services.map((one) => `${deployment.name}/${one.name}`),
  ]);
  if (!ids.length) return [head, empty("No deployments yet.")];
  const chosen = [name, service].filter(Boolean).join("/");
  const kind = deployments
    .find((one) => one.deployment.name === name)
    ?.services.find((one) => one.name === service)?.rtype;
  const hasRestarts = !service || kind === "service";
  const source = { name, service, number, range_s, search, hasRestarts, isPrevious: isPrevious && hasRestarts };
  if (period) Object.assign(source, { since: Number(since), until: Number(until), range_s: "", hasRestarts: false, isPrevious: false });
  return [
    head,
    h(
      "div",
      { class: "controls" },
      choice(ids, chosen, period),
      service && numbers(deployments, name, service, number, period),
      chosen && controls(redraw, source),
    ),
    period && periodLinks(withoutPeriod(parts).join("/"), source),
    chosen
      ? panel(source)
      : h("p", { class: "empty" }, "Choose a service."),
  ];
}

const go = (...parts) => (location.hash = `#/logs/${parts.filter(Boolean).join("/")}`);

function periodLinks(target, { since, until }) {
  const length_s = until ? until - since : 3600;
  return h(
    "nav",
    { class: "period", key: "period", "aria-label": "Time range" },
    h("strong", null, until ? minutes(since, until) : `Since ${minute(since)}`),
    link(logsAt(target, since - length_s, since), "Earlier"),
    until > 0 && link(logsAt(target, until, until + length_s), "Later"),
    link(`logs/${target}`, "Latest lines"),
  );
}

function choice(ids, chosen, period) {
  const known = chosen && !ids.includes(chosen) ? [chosen, ...ids] : ids;
  const options = ["", ...known].map((id) =>
    h("option", { key: id, value: id }, !id ? "Service…" : id.includes("/") ? id : `${id}: all services`),
  );
  return [
    h("label", { for: "service", class: "unseen" }, "Service"),
    h("select", { id: "service", value: chosen, onchange: (event) => go(event.currentTarget.value, period) }, options),
  ];
}

function numbers(deployments, name, service, number, period) {
  const found = deployments.find((one) => one.deployment.name === name)?.services.find((one) => one.name === service);
  const known = new Set((found?.instances ?? []).map((one) => String(one.replica)));
  if (number) known.add(number);
  if (found?.rtype !== "service" && !number) return null;
  const word = found?.rtype === "service" ? "Replica" : "Run";
  const options = ["", ...[...known].sort((one, other) => one - other)].map((one) =>
    h("option", { key: one, value: one }, one ? `${word} ${one}` : word === "Run" ? "Newest run" : "All replicas"),
  );
  return [
    h("label", { for: "number", class: "unseen" }, word),
    h(
      "select",
      { id: "number", value: number, onchange: (event) => go(name, service, event.currentTarget.value, period) },
      options,
    ),
  ];
}

function controls(redraw, source) {
  const searched = (event) => {
    const { value } = event.currentTarget;
    clearTimeout(typing);
    typing = setTimeout(() => {
      [search, typing] = [value, undefined];
      redraw();
    }, TYPING_MS);
  };
  const before = (event) => {
    isPrevious = event.currentTarget.checked;
    redraw();
  };
  const ranged = (event) => {
    range_s = event.currentTarget.value;
    redraw();
  };
  const timed = (event) => {
    hasTimes = event.currentTarget.checked;
    redraw();
  };
  return [
    !source.since && h("label", { for: "range", class: "unseen" }, "Time range"),
    !source.since && h(
      "select",
      { id: "range", value: range_s, onchange: ranged },
      Object.entries(RANGES)
        .sort(([one], [other]) => one - other)
        .map(([value, text]) => h("option", { key: value, value }, search && !value ? "All kept lines" : text)),
    ),
    h("label", { for: "search", class: "unseen" }, "Search"),
    h("input", {
      id: "search",
      type: "search",
      placeholder: "Search",
      maxlength: 1000,
      own: (node) => node !== document.activeElement && !typing && (node.value = search), // never while the user types
      oninput: searched,
      spellcheck: "false",
    }),
    h("label", { class: "check" }, h("input", { type: "checkbox", checked: hasTimes, onchange: timed }), "Times"),
    source.hasRestarts &&
      h(
        "label",
        { class: "check" },
        h("input", { type: "checkbox", checked: isPrevious, onchange: before }),
        "Before the last restart",
      ),
    h("button", { type: "button", onclick: () => perform("Download", "The log is downloaded", () => download(source)) }, "Download"),
  ];
}

function panel(source) {
  const own = (node) => {
    if (!panels.has(node)) panels.set(node, new LogPanel(node, source));
  };
  return h("div", { key: JSON.stringify(source), class: `log${hasTimes ? "" : " untimed"}`, own });
}

async function download(source) {
  const text = await getText(...placeOf(source, { lines: DOWNLOADED_LINES }));
  const url = URL.createObjectURL(new Blob([text], { type: "text/plain" }));
  const link = document.createElement("a");
  link.href = url;
  link.download = `${[source.name, source.service, source.number].filter(Boolean).join("-")}.log`;
  link.click();
  URL.revokeObjectURL(url);
}
