// What the charts show: figures of traffic, memory and machines, and marks for deploys and problems. Functions with `live`
// add the feeds that they need for the chosen range.

import { now } from "./api.js";
import { chosenRange, chosenZoom } from "./charts.js";
import { history, pastProblems, pastRevisions, PROBLEMS } from "./feeds.js";
import { bytes, cores, latency, rate } from "./format.js";
import { logsOf } from "./problems.js";
import { problemLevel } from "./states.js";

const MAX_MARKED_DEPLOYMENTS = 20; // each costs a request; of the others, only the last deploy is marked
const ADVICE = ["messages", "no-backup"]; // kinds of problems that last until something is set up: they would cover every chart

const historyKeys = new Map(); // by subject: the key of the feed that was last used

function read(live, feed) {
  live.addFeeds([feed]);
  return live.value(feed.key);
}

function peak(points, field) {
  const values = points.map((point) => point[field]).filter((value) => value != null);
  return values.length ? Math.max(...values) : null;
}

// Returns the server's answer for the chosen range; undefined while it loads. `subject`: {name, service}, {node} or {}.
export function readHistory(live, subject) {
  const feed = history(subject, chosenRange(), chosenZoom());
  const id = JSON.stringify(subject);
  const before = historyKeys.get(id);
  if (before && before !== feed.key) live.dropFeed(before); // or each range would be read for ever
  historyKeys.set(id, feed.key);
  return read(live, feed);
}

// Each point in the middle of its period, and then the present values.
function pointsOf(past, stored, present) {
  const points = (stored ?? []).map((point) => ({ ...point, at: (point.at + Math.min(past.until, point.at + past.every_s)) / 2 }));
  return past && present && !chosenZoom() ? [...points, { ...present, at: past.until }] : points;
}

// A figure of the services' values. Its number is the present value, or that of the selected range.
function figure(past, name, fields, format) {
  const points = pointsOf(past, past?.points, past?.current[""]);
  const values = chosenZoom() ? past?.total : past?.current[""];
  const more = fields[1] ? `p50 ${format(values?.[fields[1]])}` : `peak ${format(peak(points, fields[0]))}`;
  return { name, points, fields, format, value: values?.[fields[0]], more };
}

export const trafficFigures = (past) => [
  figure(past, "Requests/s", ["rate"], rate),
  figure(past, "Latency (p99)", ["p99_us", "p50_us"], latency),
  figure(past, "Errors/s (5xx)", ["error_rate"], rate),
];

export const usageFigures = (past) => [
  { ...figure(past, "CPU (cores)", ["cpu_millicores"], cores), most: 100 }, // or an idle service would look busy
  figure(past, "Memory", ["memory_bytes"], bytes),
];

// CPU, memory and disk of a node's machine. `suffix` follows their names.
export function machineFigures(past, { usage, cpu_millicores, memory_bytes }, suffix = "") {
  const points = pointsOf(past, past?.machine, usage);
  const used = (title, field, format, most, total = format(most)) => {
    const [value, more] = chosenZoom() ? [peak(points, field), `peak, of ${total}`] : [usage?.[field], `of ${total}`];
    return { name: title + suffix, points, fields: [field], format, value, more, most };
  };
  return [
    used("CPU (cores)", "cpu_millicores", cores, cpu_millicores, cpu_millicores / 1000),
    used("Memory", "memory_bytes", bytes, memory_bytes),
    used("Disk", "disk_bytes", bytes, usage?.disk_total_bytes),
  ];
}

// The deploys, runs and backups in the history of a deployment.
export const historyMarks = (past) =>
  (past?.marks ?? []).map(({ kind, subject, at, until, number, note }) => {
    const texts = { deploy: `revision ${number}${note && ` (${note})`}`, run: `run ${number}`, backup: "backup" };
    return { at, until: until ?? undefined, level: "off", word: kind, text: `${subject} ${texts[kind]}`, logs: subject };
  });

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
