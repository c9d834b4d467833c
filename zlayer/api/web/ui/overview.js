// The overview: errors and apps first. Warnings and charts are folded.

import { canRollBack, may, menu, remove, restart, rollBack, runNow, scale, stopOrStart } from "./actions.js";
import { charts, lines } from "./charts.js";
import { h } from "./dom.js";
import { appOf, isPreview, origin, previewCard } from "./environments.js";
import { CRONS, DEPLOYMENTS, JOBS, NODE, NODES, PROBLEMS, TRAFFIC } from "./feeds.js";
import { machineFigures, marks, readHistory, trafficFigures } from "./figures.js";
import { ago, count, latency, rate, time, until } from "./format.js";
import { chooser } from "./new_app.js";
import { addresses, empty, errorNotice, heading, link, loading, section, state, table } from "./parts.js";
import { problemList, solvedOutages } from "./problems.js";
import { openRuns } from "./run.js";
import { deploymentState, serviceState, worstLevel } from "./states.js";

export const title = () => "Services";
export const feeds = () => [NODE, DEPLOYMENTS, PROBLEMS, TRAFFIC, NODES, JOBS, CRONS];

const MIN_FILTERED_SERVICES = 12; // the page has a filter only if there are more services
const UNKNOWN = { message: "The list of problems cannot be read. Retrying…" };
let showsCharts = false;
let filterText = "";

export function view(live, _, redraw) {
  const deployments = live.value("deployments");
  const known = live.value("traffic");
  const list = live.value(PROBLEMS.key);
  const refusal = live.error("deployments") ?? live.error(PROBLEMS.key);
  if (!deployments || live.isLoading(PROBLEMS.key)) return [heading("Services"), refusal ? errorNotice(refusal) : loading()];
  const isNews = (one) => one.severity === "notice";
  const problems = list?.problems ?? [];
  const found = [...problems.filter((one) => !isNews(one)), ...(list?.changes ?? [])];
  return [
    list ? headline(found, deployments, live.lostAt) : [heading("Services"), errorNotice(refusal ?? UNKNOWN)],
    problemList(live, [...found, ...problems.filter(isNews)], { foldsWarnings: true }),
    solvedOutages(live),
    openRuns(live),
    deployments.length
      ? section("Services", services(live, deployments, known, redraw))
      : section("Deploy your first app", may(live, "deployer") ? chooser(live, "", redraw) : empty("Nothing is deployed yet.")),
    deployments.length > 0 && !live.error("traffic") && foldedCharts(live, deployments, redraw),
  ];
}

// Their history is read only while they are open. They stay open while the user visits other pages.
function foldedCharts(live, deployments, redraw) {
  const ontoggle = (event) => {
    showsCharts = event.currentTarget.open;
    redraw();
  };
  return h("details", { key: "charts", class: "fold", open: showsCharts, ontoggle }, h("summary", null, "Charts"), showsCharts && allCharts(live, deployments, redraw));
}

function headline(found, deployments, lostAt) {
  const bad = found.filter((one) => one.kind !== "change").length;
  const busy = found.length - bad;
  const changes = `${count(busy, "change")} in progress`;
  const isEmpty = !deployments.length;
  const text = bad
    ? count(bad, "problem")
    : busy
      ? changes
      : isEmpty
        ? "No deployments yet"
        : "No problems";
  const replicas = deployments.flatMap((one) => one.services).reduce((sum, one) => sum + one.replicas, 0);
  const size = isEmpty ? "The node is ready" : `${count(deployments.length, "deployment")}, ${count(replicas, "replica")} ready`;
  const more = bad && busy ? `${size}. ${changes}.` : size;
  return h(
    "header",
    { class: `verdict ${lostAt ? "wrong" : worstLevel(found)}`, key: "heading" },
    h("h1", { tabindex: "-1" }, lostAt ? "The node does not respond" : text),
    h("p", { class: "quiet" }, lostAt ? `At ${time(lostAt / 1000)}: ${text}, ${more}` : more),
  );
}

// The traffic of all services on all nodes, and the machine of the node that serves the page.
function allCharts(live, deployments, redraw) {
  const node = live.value(NODES.key)?.find((one) => one.name === live.value(NODE.key)?.node);
  const past = readHistory(live, {});
  const suffix = live.value(NODES.key)?.length > 1 ? ` of ${node?.name}` : "";
  const figures = [...trafficFigures(past), ...(node ? machineFigures(readHistory(live, { node: node.name }), node, suffix) : [])];
  const all = deployments.map((one) => one.deployment);
  return charts({ past, figures, marks: marks(live, all), logs: all.length === 1 ? all[0].name : "" }, redraw);
}

function services(live, deployments, known, redraw) {
  const count = deployments.reduce((sum, one) => sum + one.services.length, 0);
  const matches = (name) => (one) => `${name}/${one.name} ${one.status}`.includes(filterText);
  const apps = new Map();
  for (const { deployment, services } of deployments) {
    const rows = count > MIN_FILTERED_SERVICES ? services.filter(matches(deployment.name)) : services;
    const app = appOf({ deployment });
    if (rows.length) apps.set(app, [...(apps.get(app) ?? []), { deployment, services, rows }]);
  }
  // The names of environments start with that of their app, so each group starts with production.
  const cards = [...apps.values()].map((group) => [
    group.filter((one) => !isPreview(one)).map(({ deployment, rows }) => card(live, deployment, rows, known)),
    group.some(isPreview) && previewCard(live, group.filter(isPreview)),
  ]);
  return [count > MIN_FILTERED_SERVICES && filter(redraw), cards];
}

function card(live, deployment, rows, known) {
  const { name, revision, updated_at, base, note } = deployment;
  const more = menu(name, remove(live, deployment));
  const change = may(live, "deployer") && link(`deploy/${name}`, "Deploy…");
  return h(
    "section",
    { key: `card ${name}`, class: base ? "card below" : "card" },
    h(
      "header",
      null,
      h("h3", null, link(`deployment/${name}`, name)),
      state(...deploymentState(deployment, live.value(PROBLEMS.key))),
      origin(deployment),
      h("span", { class: "quiet" }, `revision ${revision}, ${ago(updated_at)}`, note && [", commit ", h("code", null, note)]),
      h("span", { class: "buttons" }, canRollBack(deployment) && rollBack(live, name), change, more),
    ),
    table(`Services of ${name}`, columns(live, known), rows, (one) => one.name),
  );
}

function columns(live, known) {
  const id = (one) => `${one.deployment}/${one.name}`;
  const readings = (one) => (known ?? []).map(({ at, current }) => ({ ...current[`${one.deployment.toLowerCase()}/${one.name}`], at }));
  const current = (one) => readings(one).at(-1);
  const traffic = [
    { name: "Requests", kind: "more", cell: (one) => one.rtype === "service" && lines(readings(one), ["rate"]) },
    { name: "Req/s", kind: "number more", cell: (one) => rate(current(one)?.rate) },
    { name: "p99", kind: "number more", cell: (one) => latency(current(one)?.p99_us) },
  ];
  return [
    { name: "Service", cell: (one) => [link(`service/${id(one)}`, one.name), addresses(one)] },
    { name: "State", cell: (one) => state(...serviceState(one, live.value(PROBLEMS.key))) },
    { name: "Ready", kind: "number", cell: (one) => ready(live, one) },
    { name: "Image", kind: "more", cell: (one) => h("code", { title: one.image }, shortImage(one.image)) },
    ...(live.error("traffic") ? [] : traffic), // refused for a limited token
    { name: "Actions", kind: "buttons", cell: (one) => actions(live, one) },
  ];
}

function actions(live, one) {
  const id = `${one.deployment}/${one.name}`;
  if (one.rtype !== "service") return [runNow(live, one), link(`logs/${id}`, "Logs")];
  const isStopped = one.status === "stopped";
  const again = restart(live, one); // beside the logs; on a small screen in the menu
  const running = [again && h("span", { class: "less" }, again), scale(live, one), one.replicas > 0 && may(live, "operator") && link(`shell/${id}`, "Shell")];
  const more = menu(id, ...(isStopped ? [scale(live, one)] : [...running, stopOrStart(live, one)]));
  const first = isStopped ? stopOrStart(live, one) : again && h("span", { class: "more" }, again);
  return [first, link(`logs/${id}`, "Logs"), more];
}

// Without registry and folders, and with at most 12 digits of the digest.
function shortImage(reference) {
  const [name, digest] = reference.split("/").at(-1).split("@");
  return digest ? `${name}@${digest.split(":").at(-1).slice(0, 12)}` : name;
}

function filter(redraw) {
  const changed = (event) => {
    filterText = event.currentTarget.value.trim().toLowerCase();
    redraw();
  };
  return h(
    "div",
    { class: "controls", key: "filter" },
    h("label", { for: "filter", class: "unseen" }, "Name or state"),
    h("input", { id: "filter", type: "search", placeholder: "Name or state", oninput: changed, spellcheck: "false" }),
  );
}

// Replicas of a service; the next or last run of a job.
function ready(live, one) {
  if (one.rtype === "service") return `${one.replicas}/${one.desired_replicas}`;
  const isSame = (other) => other.name === `${one.deployment}.${one.name}`;
  const next = live.value("crons")?.find(isSame)?.next_run;
  const last = live.value("jobs")?.find(isSame)?.last_run;
  return next ? `next run ${until(next)}` : last ? `${last.status} ${ago(last.created_at)}` : "never ran";
}
