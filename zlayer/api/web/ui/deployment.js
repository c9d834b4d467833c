// One deployment: its services, environments, revisions and events.

import { canRollBack, may, remove, rollBack } from "./actions.js";
import { changeLinks } from "./change.js";
import { changeList, changeSummary, commitOf } from "./changes.js";
import { h } from "./dom.js";
import { domainSection } from "./domains.js";
import { appOf, environmentTable, isPreview, origin } from "./environments.js";
import { DEPLOYMENTS, PROBLEMS, deployment, events, revisions } from "./feeds.js";
import { ago } from "./format.js";
import { addresses, empty, errorNotice, heading, link, loading, prose, section, state, table } from "./parts.js";
import { lastLine, problemList } from "./problems.js";
import { openRuns, repoOf, repositorySection } from "./run.js";
import { deploymentState, serviceState } from "./states.js";
import { eventList } from "./timeline.js";
import { variableSection } from "./variables.js";

export const title = ([name]) => name;
export const feeds = ([name]) => [deployment(name), revisions(name), events(name), repoOf(name), PROBLEMS];

export function view(live, [name], redraw) {
  const head = heading(name);
  const key = `deployment ${name}`;
  if (live.error(key)) return [head, errorNotice(live.error(key))];
  const found = live.value(key);
  if (!found) return [head, loading()];
  const list = live.value(PROBLEMS.key);
  const { warnings } = found.deployment;
  const why = link(`why/${name}`, "Diagnosis");
  const repo = live.value(repoOf(name).key);
  const commit = commitOf(live.value(`revisions ${name}`) ?? [], found.deployment.revision);
  return [
    heading(
      name,
      state(...deploymentState(found.deployment, list)),
      origin(found.deployment),
      commit && h("span", { class: "quiet", key: "commit" }, "commit ", h("code", null, commit)),
      h("nav", { class: "ways", "aria-label": "More of this deployment" }, why),
      h(
        "div",
        { class: "buttons", key: "buttons" },
        canRollBack(found.deployment) && rollBack(live, name),
        may(live, "deployer") && !isPreview(found) && link(`deploy/${name}`, "Deploy…"),
        remove(live, found.deployment, repo?.url === ""),
      ),
    ),
    openRuns(live, name),
    failure(live, found.deployment, repo),
    warnings.map((text) => h("p", { class: "notice", key: text }, prose(text))),
    problemList(live, (list?.problems ?? []).filter((one) => one.deployment === name && one.kind !== "deploy")),
    section("Services", services(found.services, list), !isPreview(found) && changeLinks(live, name, repo)),
    domainSection(live, found.services),
    repositorySection(live, repo, redraw),
    !found.deployment.base && environments(live, found),
    variableSection(live, found, redraw),
    section("Revisions", history(live, name, found.deployment.revision)),
    section("Timeline", eventList(live.value(`events ${name}/`))),
  ];
}

// The deployment's message; after a failed deploy, with the program's error and the way to correct it.
function failure(live, details, repo) {
  const text = details.rolled_back_because || details.message;
  const ways = [link(`logs/${details.name}`, "Logs"), failedFileLink(live, details, repo)];
  const more = failedRevision(details) > 0 && [lastLine(live, details.name), h("p", { class: "buttons" }, ways)];
  return (text || more) && h("div", { class: "notice", key: "message" }, h("p", null, prose(text)), more);
}

const failedRevision = ({ status, revision, rolled_back_from }) => rolled_back_from ?? (status === "failed" ? revision : 0);

// No link for a repository, whose correction is a push.
export function failedFileLink(live, details, repo) {
  const [name, failed] = [details.name, failedRevision(details)];
  if (!failed || repo?.url || !may(live, "deployer")) return null;
  return link(repo ? `change/${name}/compose` : `deploy/${name}/${failed}`, "Edit the failed file");
}

function environments(live, app) {
  live.addFeeds([DEPLOYMENTS]);
  const own = (live.value(DEPLOYMENTS.key) ?? []).filter((one) => one.deployment.base && appOf(one) === appOf(app));
  const part = (label, found) => found.length > 0 && section(label, environmentTable(live, label, found));
  return [part("Environments", own.filter((one) => !isPreview(one))), part("Previews", own.filter(isPreview))];
}

function services(found, list) {
  const columns = [
    { name: "Service", cell: (one) => [link(`service/${one.deployment}/${one.name}`, one.name), addresses(one)] },
    { name: "State", cell: (one) => state(...serviceState(one, list)) },
    {
      name: "Ready",
      kind: "number",
      cell: (one) => (one.rtype === "service" ? `${one.replicas}/${one.desired_replicas}` : one.rtype),
    },
    { name: "Image", kind: "more", cell: (one) => h("code", null, one.image) },
    { name: "Message", kind: "text", cell: (one) => prose(one.message || one.held || "") },
  ];
  return table("Services", columns, found, (one) => one.name);
}

// The list of revisions is read less often than the number of the current one.
function history(live, name, current) {
  const found = live.value(`revisions ${name}`)?.map((one) => ({ ...one, is_current: one.revision === current }));
  if (!found) return loading();
  if (!found.length) return empty("No revisions are stored.");
  const columns = [
    { name: "Revision", cell: (one) => one.revision },
    {
      name: "State",
      cell: (one) =>
        one.is_current
          ? state("current", one.is_good ? "good" : "busy")
          : state(one.is_good ? "was ready" : "never ready", "off"),
    },
    found.some((one) => one.note) && { name: "Commit", cell: (one) => h("code", null, commitOf(found, one.revision)) },
    { name: "Created", kind: "short", cell: (one) => ago(one.created_at) },
    { name: "User", kind: "more", cell: (one) => one.by || "–" },
    { name: "Reason", kind: "prose", cell: (one) => one.why },
    { name: "Changes", kind: "text", cell: changes },
    { name: "Actions", kind: "buttons", cell: (one) => one.is_good && !one.is_current && rollBack(live, name, one.revision) },
  ];
  return table("Revisions", columns.filter(Boolean), found, (one) => one.revision);
}

const changes = ({ fields }) =>
  fields.length > 0 && h("details", null, h("summary", null, changeSummary(fields)), changeList(fields));
