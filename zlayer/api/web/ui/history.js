// The tables below the charts, for their range of time: a service's paths, and what each service used.

import { h } from "./dom.js";
import { bytes, cores, latency, minutes } from "./format.js";
import { breakable, empty, link, loading, section, state, table } from "./parts.js";

const counted = (number, { is_estimate }) => `${number && is_estimate ? "~" : ""}${number.toLocaleString("en")}`;

export function pathSection(past) {
  if (!past?.paths.length) return section("Paths", past ? empty("No requests in this time.") : loading());
  const notes = new Map(past.marks.filter((mark) => mark.kind === "deploy").map((mark) => [mark.number, mark.note]));
  const revision = (number) => (notes.get(number) ? `${number} (${notes.get(number)})` : number);
  const failedIn = ({ broken_by }) => broken_by.length > 0 && `revision ${broken_by.map(revision).join(", ")}`;
  const dayBefore = ({ day_before: then }) => then && `${latency(then.p95_us)}, ${counted(then.errors, then)} of ${counted(then.requests, then)} failed`;
  const columns = [
    { name: "Path", cell: (one) => h("code", null, breakable(one.path)) },
    { name: "Requests", kind: "number", cell: (one) => counted(one.requests, one) },
    { name: "5xx", kind: "number", cell: (one) => (one.errors ? state(counted(one.errors, one), "wrong") : "0") },
    past.paths.some((one) => one.denied) && { name: "401/403", kind: "number", cell: (one) => counted(one.denied, one) },
    past.paths.some((one) => one.limited) && { name: "429", kind: "number", cell: (one) => counted(one.limited, one) },
    { name: "p95", kind: "number", cell: (one) => latency(one.p95_us) },
    past.paths.some(failedIn) && { name: "Failed in", cell: failedIn },
    past.paths.some(dayBefore) && { name: "Day before", kind: "more", cell: dayBefore },
  ];
  const estimates = past.paths.some((one) => one.is_estimate) && " Numbers with ~ are estimated from a sample.";
  return section(
    "Paths",
    table("Paths", columns.filter(Boolean), past.paths, (one) => one.path),
    h("p", { class: "quiet footnote" }, `From ${minutes(past.paths_since, past.paths_until)}.`, estimates),
  );
}

export function usageSection(past) {
  const title = "Services by CPU";
  if (!past?.usage.length) return section(title, past ? empty("No service ran here in this time.") : loading());
  const columns = [
    { name: "Service", cell: (one) => link(`service/${one.service}`, breakable(one.service)) },
    { name: "Average cores", kind: "number", cell: (one) => cores(one.cpu_millicores) },
    { name: "Busiest minute", kind: "number", cell: (one) => cores(one.peak_millicores) },
    { name: "Peak memory", kind: "number", cell: (one) => bytes(one.memory_bytes) },
    past.usage.some((one) => one.oom_kills) && { name: "OOM kills", kind: "number", cell: (one) => String(one.oom_kills) },
  ];
  return section(title, table(title, columns.filter(Boolean), past.usage, (one) => one.service));
}
