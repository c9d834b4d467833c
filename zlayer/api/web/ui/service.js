// One service: traffic, paths, replicas and configuration.

import { decide, may, restart, runNow, scale, stopOrStart } from "./actions.js";
import { commitOf } from "./changes.js";
import { charts } from "./charts.js";
import { dataNotices, dataSections } from "./data.js";
import { h } from "./dom.js";
import { PROBLEMS, VOLUMES, backups, deployment, revisions, variables } from "./feeds.js";
import { historyMarks, marks, readHistory, trafficFigures, usageFigures } from "./figures.js";
import { age, ago, bytes, cores } from "./format.js";
import { pathSection } from "./history.js";
import { runFacts } from "./jobs.js";
import {
  addresses,
  empty,
  errorNotice,
  facts,
  heading,
  link,
  loading,
  otherPlaces,
  place,
  section,
  state,
  table,
  prose,
} from "./parts.js";
import { problemList } from "./problems.js";
import { serviceState } from "./states.js";

export const title = ([name, service]) => `${name}/${service}`;
export const feeds = ([name, service]) => [
  deployment(name),
  PROBLEMS,
  revisions(name),
  variables(name, service),
  VOLUMES,
  backups(name, service),
];

export function view(live, [name, service], redraw) {
  const way = [link(`deployment/${name}`, name), "/", service];
  const head = heading(way);
  const key = `deployment ${name}`;
  if (live.error(key)) return [head, errorNotice(live.error(key))];
  const found = live.value(key)?.services.find((one) => one.name === service);
  if (!found) return [head, live.value(key) ? empty(`There is no service ${service} in ${name}.`) : loading()];
  const id = `${name}/${service}`;
  const list = live.value(PROBLEMS.key);
  const problems = (list?.problems ?? []).filter((one) => one.services.includes(id));
  const hasTraffic = found.rtype === "service" && found.endpoints.some((one) => !["tcp", "udp"].includes(one.protocol));
  const past = readHistory(live, { name, service });
  const isOutage = (one) => past?.outages.some(({ kind, subject }) => kind === one.kind && subject === one.subject); // also of its needs
  const concerns = (one) => one.services.includes(id) || (one.kind === "deploy" && one.deployment === name) || isOutage(one);
  const figures = [...(hasTraffic ? trafficFigures(past) : []), ...usageFigures(past)];
  return [
    heading(way, state(...serviceState(found, list)), addresses(found), ways(id, found), buttons(live, name, found)),
    dataNotices(live, found),
    problemList(live, problems),
    found.message && !problems.some((one) => one.cause === found.message) && h("p", { class: "notice", key: "message" }, prose(found.message)),
    found.held && !problems.some((one) => one.cause === found.held) && h("p", { class: "notice", key: "held" }, found.held),
    charts({ past, figures, marks: [...historyMarks(past), ...marks(live, [], concerns)], logs: id }, redraw),
    hasTraffic && pathSection(past),
    found.rtype === "service" && section("Replicas", found.instances.length ? replicas(found.instances) : empty("No replicas.")),
    dataSections(live, found),
    section("Configuration", configuration(live, found, commitOf(live.value(`revisions ${name}`) ?? [], found.revision))),
    environment(live.value(`variables ${id}`)),
  ];
}

function buttons(live, name, found) {
  const shown =
    found.rtype === "service"
      ? [found.awaits_decision && decide(live, name, found.name), found.status !== "stopped" && restart(live, found), scale(live, found), stopOrStart(live, found), canOpenShell(live, found) && link(`shell/${name}/${found.name}`, "Shell")]
      : [runNow(live, found)];
  return h("div", { class: "buttons", key: "buttons" }, shown);
}

const canOpenShell = (live, found) => may(live, "operator") && found.instances.some((one) => one.phase === "running");

const ways = (id, found) =>
  h(
    "nav",
    { class: "ways", "aria-label": "More of this service" },
    link(`why/${id}`, "Diagnosis"),
    link(`logs/${id}`, "Logs"),
    found.rtype === "service" ? link(`timeline/${id}`, "Timeline") : link(`job/${id.replace("/", ".")}`, "Runs"),
  );

function replicas(found) {
  const columns = [
    { name: "Replica", cell: (one) => one.replica },
    { name: "State", cell: (one) => state(stateOf(one)) },
    { name: "Node", kind: "more", cell: (one) => one.node || "–" },
    { name: "Revision", kind: "number more", cell: (one) => one.revision },
    { name: "Cores", kind: "number more", cell: (one) => cores(one.cpu_millicores) },
    {
      name: "Memory",
      kind: "number",
      cell: (one) => [bytes(one.memory_bytes), one.memory_limit_bytes ? ` of ${bytes(one.memory_limit_bytes)}` : ""],
    },
    { name: "Restarts", kind: "number", cell: (one) => one.restarts },
    { name: "Up", kind: "number", cell: (one) => age(one.started_at) },
    found.some(messageOf) && { name: "Message", kind: "text", cell: messageOf },
  ];
  return table("Replicas", columns.filter(Boolean), found, (one) => one.allocation);
}

function stateOf(one) {
  if (one.is_ready) return one.is_asleep ? "asleep" : "ready";
  if (one.phase !== "running") return one.phase;
  if (one.is_frozen) return "frozen";
  return one.is_draining ? "draining" : one.health;
}

const messageOf = (one) =>
  one.message || (one.exit_reason ? `last exit: ${one.exit_reason}, ${ago(one.exited_at)}` : "");

// The API sends no secret's value, only references such as `$S:NAME`.
const nameSecrets = (value) => String(value).replace(/^\$S:(.+)$/, "‹secret $1›").replace(/(?<!\$)\$\{S:([^{}]+)\}/g, "‹secret $1›");

function environment(found) {
  const env = Object.entries(found?.env ?? {});
  const secrets = Object.entries(found?.secrets ?? {});
  const columns = (second) => [
    { name: "Name", cell: ([name]) => h("code", null, name) },
    { name: second, kind: "text", cell: ([, value]) => h("code", null, nameSecrets(value)) },
  ];
  return [
    env.length > 0 && section("Variables", table("Variables", columns("Value"), env, ([name]) => name)),
    secrets.length > 0 && section("Secrets", table("Secrets", columns("Version"), secrets, ([name]) => name)),
  ];
}

function configuration(live, found, commit) {
  const places = found.endpoints.map((one) =>
    h("li", { key: one.name }, `${one.name}: `, place(one), otherPlaces(one)),
  );
  return facts(
    [
      ["Image", h("code", null, found.image)],
      ["Commit", commit && h("code", null, commit)],
      ["Endpoints", places.length ? h("ul", { class: "plain" }, places) : ""],
      ["Cache", found.endpoints.filter((one) => one.cache).map(cacheShare).join("; ")],
      ...(found.rtype === "service" ? scaleFacts(found) : runFacts(live, found)),
      [
        "Labels",
        Object.entries(found.labels).map(([name, value]) =>
          h("code", { key: name, class: "label" }, `${name}=${value}`),
        ),
      ],
    ].filter(([, value]) => !Array.isArray(value) || value.length),
  );
}

const scaleFacts = ({ scale, desired_replicas }) => [
  ["Desired replicas", scale ? `${desired_replicas}: ${scale.reason}` : desired_replicas],
  ["Load per replica", (scale?.targets ?? []).map(target).join(", ")],
];

function cacheShare({ name, cache: { requests, hits } }) {
  return requests ? `${name}: ${Math.floor((100 * hits) / requests)}% hits of ${requests} requests` : `${name}: no requests yet`;
}

function target({ name, measured, target }) {
  const [what, unit] = name === "rps" ? ["requests per second", ""] : [name, "%"];
  const known = measured === null ? "not measured yet" : `${measured}${unit}`;
  return `${what} ${known} (target ${target}${unit})`;
}
