// All nodes with their use of CPU, memory and disk, what depends on each, and the certificates.

import { certificateTable } from "./certificates.js";
import { h } from "./dom.js";
import { CERTIFICATES, CLUSTER, NODES } from "./feeds.js";
import { bytes } from "./format.js";
import { errorNotice, heading, link, loading, section, state, table } from "./parts.js";

const cores = (millicores) => (millicores / 1000).toFixed(1);

export const title = () => "Nodes";
export const feeds = () => [NODES, CLUSTER, CERTIFICATES];

export function view(live) {
  const found = live.value("nodes");
  const refusal = live.error("nodes");
  const dependents = Object.entries(live.value("cluster")?.dependents ?? {});
  return [
    heading("Nodes"),
    refusal ? errorNotice(refusal) : found ? nodeTable(found) : loading(),
    dependents.length > 0 && section("If a node fails", dependentTable(dependents)),
    section("Certificates", certificateTable(live)),
  ];
}

function nodeTable(found) {
  const columns = [
    { name: "Node", cell: (one) => link(`node/${one.name}`, one.name) },
    {
      name: "State",
      cell: (one) => [state(one.state), one.is_drained ? " drained" : one.is_cordoned ? " cordoned" : ""],
    },
    { name: "Role", kind: "more", cell: (one) => (one.is_leader ? "leader" : one.role) },
    { name: "Replicas", kind: "number more", cell: (one) => one.replicas },
    { name: "Cores", kind: "number usage", cell: (one) => used(one.usage?.cpu_millicores, one.cpu_millicores, cores) },
    { name: "Memory", kind: "number usage", cell: (one) => used(one.usage?.memory_bytes, one.memory_bytes, bytes) },
    { name: "Disk", kind: "number usage", cell: (one) => used(one.usage?.disk_bytes, one.usage?.disk_total_bytes, bytes) },
    { name: "Version", kind: "more", cell: (one) => one.version },
  ];
  return table("Nodes", columns, found, (one) => one.id);
}

function dependentTable(dependents) {
  const line = (one) => h("li", { key: `${one.kind} ${one.subject}` }, one.fix ? `${one.text}. Try: ${one.fix}` : one.text);
  const columns = [
    { name: "If this fails", cell: ([name]) => name },
    { name: "Then", kind: "text", cell: ([, own]) => (own.length ? h("ul", { class: "plain" }, own.map(line)) : "nothing stops") },
  ];
  return table("Consequences of a failure", columns, dependents, ([name]) => name);
}

// A used amount with its total and a meter; `–` is unknown.
export function used(value, total, format) {
  if (!total) return "–";
  const text = `${value == null ? "–" : format(value)} of ${format(total)}`;
  return [h("div", null, text), value != null && h("meter", { max: total, value, "aria-label": text })];
}
