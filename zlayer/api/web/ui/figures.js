// What the charts show: figures of traffic, memory and machines, and marks for deploys and problems. Each function adds
// the feeds that it needs for the chosen range.

import { now } from "./api.js";
import { chosenRange } from "./charts.js";
import { history as pastTraffic, machine, pastProblems, pastRevisions, PROBLEMS } from "./feeds.js";
import { bytes, cores, latency, rate } from "./format.js";
import { logsOf } from "./problems.js";
import { problemLevel } from "./states.js";
import { history, pointsOf, recent } from "./traffic.js";

const MAX_MARKED_DEPLOYMENTS = 20; // each costs a request; of the others, only the last deploy is marked
const ADVICE = ["messages", "no-backup"]; // kinds of problems that last until something is set up: they would cover every chart

function read(live, feed) {
  live.addFeeds([feed]);
  return live.value(feed.key);
}

function peak(points, field) {
  const values = points.map((point) => point[field]).filter((value) => value != null);
  return values.length ? Math.max(...values) : null;
}

// Requests, latency and errors of one service, or of all services.
export function trafficFigures(live, id = "") {
  const known = live.value("traffic");
  const current = recent(known, id);
  const past = read(live, pastTraffic(id, chosenRange()));
  const points = chosenRange() > 3600 ? pointsOf(past) : history(known, id, past);
  return [
    { name: "Requests/s", points, fields: ["rate"], format: rate, value: current?.rate, more: `peak ${rate(peak(points, "rate"))}` },
    { name: "Latency (p99)", points, fields: ["p99", "p50"], format: latency, value: current?.p99, more: `p50 ${latency(current?.p50)}` },
    { name: "Errors/s (5xx)", points, fields: ["errors"], format: rate, value: current?.errors, more: `peak ${rate(peak(points, "errors"))}` },
  ];
}

// The memory of a service's replicas. Each node records that of its own.
export function memoryFigure(live, service) {
  const id = `${service.deployment}/${service.name}`;
  const own = live.value("node")?.node;
  const others = (live.value("nodes") ?? []).filter((node) => node.name !== own && node.state === "ready");
  const sums = new Map();
  for (const node of ["", ...others.map((one) => one.name)]) {
    for (const { at, memory_bytes } of pointsOf(read(live, pastTraffic(id, chosenRange(), node)))) {
      if (memory_bytes != null) sums.set(at, (sums.get(at) ?? 0) + memory_bytes);
    }
  }
  const used = service.instances.map((one) => one.memory_bytes).filter((one) => one != null);
  const value = used.length ? used.reduce((sum, one) => sum + one) : null;
  const points = [...sums].sort(([one], [other]) => one - other).map(([at, memory_bytes]) => ({ at, memory_bytes }));
  points.push({ at: now(), memory_bytes: value });
  return { name: "Memory", points, fields: ["memory_bytes"], format: bytes, value, more: `peak ${bytes(peak(points, "memory_bytes"))}` };
}

// CPU, memory and disk of a node's machine. A node of an older version reports none.
export function machineFigures(live, { name, usage, cpu_millicores, memory_bytes }) {
  const past = read(live, machine(name, chosenRange()));
  const points = (past?.usage ?? []).map((one, index) => ({ at: past.at - (past.usage.length - 1.5 - index) * past.every_s, ...one }));
  const all = [...points.filter((point) => point.at < now()), { at: now(), ...usage }];
  const used = (title, field, format, most, total = format(most)) =>
    ({ name: title, points: all, fields: [field], format, value: usage?.[field], more: `of ${total}`, most });
  return [
    used("Cores", "cpu_millicores", cores, cpu_millicores, cpu_millicores / 1000),
    used("Memory", "memory_bytes", bytes, memory_bytes),
    used("Disk", "disk_bytes", bytes, usage?.disk_total_bytes),
  ];
}

// The revisions of `deployments` ([{name, revision, updated_at}]), and the problems for which `isShown` is true.
export function marks(live, deployments, isShown = () => true) {
  const changed = deployments.filter((one) => one.updated_at > now() - chosenRange()).sort((one, other) => other.updated_at - one.updated_at);
  const deploys = changed.flatMap(({ name, revision, updated_at }, index) => {
    const revisions = index < MAX_MARKED_DEPLOYMENTS && read(live, pastRevisions(name, revision));
    return (revisions || [{ revision, created_at: updated_at }]).map((one) => (
      { at: one.created_at, level: "off", word: "deploy", text: `${name} revision ${one.revision}`, logs: name }
    ));
  });
  const open = read(live, PROBLEMS)?.problems ?? [];
  const solved = read(live, pastProblems(chosenRange()))?.solved ?? [];
  const isEvent = (one) => one.severity !== "notice" && !ADVICE.includes(one.kind);
  const problems = [...solved, ...open].filter((one) => one.since > 0 && isEvent(one) && isShown(one)).map((one) => (
    { at: one.since, until: one.solved_at ?? now(), isOpen: !one.solved_at, level: problemLevel(one), word: one.severity, text: one.summary, logs: logsOf(one) }
  ));
  return [...deploys, ...problems];
}
