// Shows the server's list of problems (GET /api/v1/problems), each with links to its cause.

import { isLimited, may, restart } from "./actions.js";
import { h } from "./dom.js";
import { pastProblems, why } from "./feeds.js";
import { count, minute, minutes } from "./format.js";
import { advice, link, logsAt, prose, state } from "./parts.js";
import { problemLevel } from "./states.js";

const MAX_SHOWN = 8; // further problems are folded, because the first ones often cause the others
const BEFORE_S = 300; // the logs begin this long before the problem, because its cause comes first
const OF_REPLICAS = ["service", "replicas", "requests", "restarts"]; // kinds for which a restart may help
const DAY_S = 86400;
const BACKUPS = ["settings", "Set up backups"];
// By kind: the page on which an admin solves the problem, and the text of the link
const SOLUTIONS = {
  "no-target": BACKUPS,
  "no-backup": BACKUPS,
  "recovery-key": ["settings/key", "Save the key"],
  "messages": ["settings/notifications", "Set up notifications"],
};

// The service or deployment whose logs concern the problem; empty: none.
export const logsOf = ({ subject, services, deployment }) => (services.includes(subject) ? subject : deployment);

const idOf = ({ kind, subject }) => `${kind}/${subject}`;

// Problems with one cause are one row, as in `zlayer status`.
function withEffects(all) {
  const isPartOf = (part, cause) =>
    part.part_of === idOf(cause) && ["error", part.severity].includes(cause.severity);
  return all
    .filter((one) => !one.part_of || !all.some((cause) => isPartOf(one, cause)))
    .map((cause) => ({ ...cause, effects: all.filter((part) => isPartOf(part, cause)) }));
}

// `foldsWarnings`: only errors and changes are visible without a click.
export function problemList(live, all, { foldsWarnings = false } = {}) {
  const problems = withEffects(all);
  if (!problems.length) return null;
  const list = (some, isFolded = false) =>
    some.length > 0 && h("ul", { class: "findings problems", "aria-label": "Problems" }, some.map((one) => row(live, one, isFolded)));
  if (foldsWarnings) {
    const isUrgent = (one) => one.severity === "error" || one.kind === "change";
    const [urgent, rest] = [problems.filter(isUrgent), problems.filter((one) => !isUrgent(one))];
    const warnings = rest.flatMap((one) => [one, ...one.effects]).filter((one) => one.severity === "warning").length;
    const label = warnings ? state(count(warnings, "warning"), "warn") : state(count(rest.length, "notice"), "off");
    const summary = h("summary", null, label, " ", rest.map((one) => one.summary.replaceAll("`", "")).join("; "));
    const folded = rest.length > 0 && h("details", { key: "warnings", class: "fold" }, summary, list(rest, rest.length > MAX_SHOWN));
    return h("div", { class: "troubles", key: "troubles" }, list(urgent, urgent.length > MAX_SHOWN), folded);
  }
  const rest = problems.slice(MAX_SHOWN);
  const more = rest.length > 0 && h("details", { key: "more" }, h("summary", null, `${rest.length} more`), list(rest, true));
  return h("div", { class: "troubles", key: "troubles" }, list(problems.slice(0, MAX_SHOWN)), more);
}

// The errors of the last day that are over. Without them, an app that has just come back looks as if it never failed.
export function solvedOutages(live) {
  const feed = pastProblems(DAY_S);
  live.addFeeds([feed]);
  const solved = (live.value(feed.key)?.solved ?? []).filter((one) => one.severity === "error" && one.kind !== "deploy");
  const line = (one) =>
    h(
      "li",
      { key: `${idOf(one)} ${one.since}`, class: "text" },
      h("span", { class: "quiet" }, minutes(one.since, one.solved_at), " "),
      prose(one.summary),
      logsOf(one) && [" ", link(logsAt(logsOf(one), one.since - BEFORE_S, one.solved_at), "Logs")],
    );
  const lines = solved.toSorted((one, other) => other.since - one.since).map(line);
  const summary = h("summary", null, `${count(lines.length, "outage")} in the last day`);
  return lines.length > 0 && h("details", { key: "solved", class: "fold" }, summary, h("ul", null, lines));
}

function row(live, problem, isFolded) {
  const { kind, subject, severity, cause, since, concurrent, effects } = problem;
  const summary = concurrent ? `${concurrent}; at the same time, ${problem.summary}` : problem.summary;
  const lead = effects.some((one) => one.concurrent) ? "At the same time: " : "Also: ";
  const [isChange, place, target] = [kind === "change", placeOf(problem), logsOf(problem)];
  const isExplained = isChange || problem.command.startsWith("zlayer why ");
  const [, run] = /^zlayer job logs \S+\/(\d+)$/.exec(problem.command) ?? [];
  const logs = run ? `logs/${target}/${run}` : isChange || kind === "job" ? `logs/${target}` : logsAt(target, since - BEFORE_S);
  const service = OF_REPLICAS.includes(kind) && (live.value("deployments") ?? [])
    .flatMap((one) => one.services)
    .find((one) => `${one.deployment}/${one.name}` === subject);
  const solution = may(live, "admin") && !isLimited(live) && SOLUTIONS[kind];
  const isPush = kind.startsWith("push");
  const hasLastLine = target && !isChange && !isFolded && (isExplained || run);
  return h(
    "li",
    { key: `${kind} ${subject}`, class: problemLevel(problem) },
    state(isChange ? "in progress" : severity, problemLevel(problem)),
    h(
      "div",
      { class: "text" },
      h("strong", null, place ? link(place, prose(summary)) : prose(summary)),
      since > 0 && severity !== "notice" && [" ", h("span", { class: "quiet since" }, `since ${minute(since)}`)],
      cause && h("div", null, prose(cause)),
      hasLastLine && lastLine(live, target),
      effects.length > 0 && h("div", null, lead + effects.map((one) => one.summary).join("; ")),
      problem.command && !isExplained && !run && !solution && h("div", null, advice(problem.command)),
    ),
    h(
      "span",
      { class: "buttons" },
      target && isExplained && link(`why/${target}`, "Diagnosis"),
      solution ? link(...solution) : isPush ? link(`run/${subject}`, "Output") : target && link(logs, "Logs"),
      service && restart(live, service),
    ),
  );
}

// The view with details; empty: there is none.
function placeOf({ kind, subject, services, deployment }) {
  if (kind === "certificate") return "certificates";
  if (["node", "disk", "check"].includes(kind)) return `node/${subject.split("/")[0]}`;
  if (kind.startsWith("push")) return `deployment/${deployment}`;
  if (kind === "job") return `job/${subject.replace("/", ".")}`;
  if (services.length === 1) return `service/${services[0]}`;
  return deployment && `deployment/${deployment}`;
}

// The error at the end of the log, else its newest line. The diagnosis removes secret values from it.
export function lastLine(live, name) {
  live.addFeeds([why(name)]);
  const found = live.value(`why ${name}`);
  const text = found?.error_line || found?.log.at(-1)?.replace(/^\d{4}-\S+Z /, ""); // without the time
  return text && h("div", null, found.error_line ? "Last error: " : "Last line: ", h("code", null, text));
}
