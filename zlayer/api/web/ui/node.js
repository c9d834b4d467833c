// One node of the cluster: problems, what its machine uses, replicas and details.

import { charts } from "./charts.js";
import { h } from "./dom.js";
import { DEPLOYMENTS, member } from "./feeds.js";
import { machineFigures, marks, readHistory } from "./figures.js";
import { ago } from "./format.js";
import { usageSection } from "./history.js";
import { empty, errorNotice, facts, heading, link, loading, section, state } from "./parts.js";

export const title = ([name]) => name;
export const feeds = ([name]) => [member(name), DEPLOYMENTS];

export function view(live, [name], redraw) {
  const head = heading(name);
  const key = `member ${name}`;
  if (live.error(key)) return [head, errorNotice(live.error(key))];
  const found = live.value(key);
  if (!found) return [head, loading()];
  const { node, problems, replicas, volumes } = found;
  const labels = Object.entries(node.labels).map(([label, value]) =>
    h("code", { key: label, class: "label" }, `${label}=${value}`),
  );
  return [
    heading(name, state(node.state), node.is_drained ? "drained" : node.is_cordoned && "cordoned"),
    [node.message, ...problems].filter(Boolean).map((text) => h("p", { class: "notice", key: text }, text)),
    usage(live, node, redraw),
    section(
      "Replicas",
      replicas.length ? h("ul", { class: "choices" }, replicas.map(replica)) : empty("No replicas on this node."),
    ),
    section(
      "Details",
      facts([
        ["Role", node.role],
        ["Version", node.version],
        ["Started", found.started_at && ago(found.started_at)],
        ["Addresses", found.addresses.join(", ")],
        ["Container network", found.container_range],
        ["Volumes", volumes.join(", ")],
        ["Labels", labels.length ? labels : ""],
      ]),
    ),
  ];
}

function usage(live, node, redraw) {
  const deployments = (live.value(DEPLOYMENTS.key) ?? []).map((one) => one.deployment);
  const past = readHistory(live, { node: node.name });
  return [charts({ past, figures: machineFigures(past, node), marks: marks(live, deployments), logs: "" }, redraw), usageSection(past)];
}

// `deployment/service/replica`
function replica(name) {
  const [deployment, service] = name.split("/");
  return h("li", { key: name }, link(`service/${deployment}/${service}`, name));
}
