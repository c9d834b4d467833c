// The table of all jobs and crons, and the view of one job with all stored runs.

import { runNow } from "./actions.js";
import { h } from "./dom.js";
import { CRONS, runs } from "./feeds.js";
import { ago, formatDuration, time, until } from "./format.js";
import { breakable, empty, errorNotice, heading, link, loading, state, table } from "./parts.js";

const slashed = (name) => name.replace(".", "/"); // the API names a job `deployment.service`

export const title = ([name]) => `Runs of ${slashed(name)}`;
export const feeds = ([name]) => [runs(name)];

export function view(live, parts) {
  const [deployment, name] = parts[0].split(".");
  const buttons = h("div", { class: "buttons", key: "buttons" }, runNow(live, { deployment, name }));
  return [heading(title(parts), buttons), runTable(live, parts[0])];
}

export function jobTable(live) {
  if (live.error("jobs")) return errorNotice(live.error("jobs"));
  const found = live.value("jobs");
  if (!found) return loading();
  if (!found.length)
    return empty(
      "No jobs. Create one with ",
      h("code", null, "rtype: job"),
      " or ",
      h("code", null, "cron"),
      " in a deployment file.",
    );
  const crons = new Map((live.value("crons") ?? []).map((one) => [one.name, one]));
  const columns = [
    { name: "Job", cell: (one) => link(`job/${one.name}`, breakable(slashed(one.name))) },
    { name: "Last run", cell: (one) => (one.last_run ? state(one.last_run.status) : "never") },
    { name: "Started", kind: "short", cell: (one) => ago(one.last_run?.created_at) },
    { name: "Schedule", kind: "more", cell: (one) => schedule(crons.get(one.name)) },
    { name: "Next run", kind: "short", cell: (one) => next(crons.get(one.name)) },
    { name: "Message", kind: "text", cell: (one) => one.last_run?.message ?? "" },
  ];
  return table("Jobs", columns, found, (one) => one.name);
}

// The schedule and the last run of a job or cron, as entries for `facts`.
export function runFacts(live, { deployment, name }) {
  const job = `${deployment}.${name}`;
  live.addFeeds([CRONS, runs(job)]);
  const cron = live.value(CRONS.key)?.find((one) => one.name === job);
  const stored = live.value(runs(job).key);
  const last = stored?.[0];
  return [
    ["Schedule", cron && schedule(cron)],
    ["Next run", cron && next(cron)],
    ["Last run", last ? [state(last.status), ` ${ago(last.created_at)} `, link(`logs/${deployment}/${name}/${last.run}`, "Logs")] : stored && "never"],
  ];
}

const schedule = (cron) => (cron ? [h("code", null, cron.schedule), ` ${cron.timezone}`] : "–");
const next = (cron) => (!cron ? "–" : !cron.enabled ? "disabled" : cron.problem || until(cron.next_run));

function runTable(live, name) {
  const key = `runs ${name}`;
  if (live.error(key)) return errorNotice(live.error(key));
  const found = live.value(key);
  if (!found) return loading();
  if (!found.length) return empty("No runs yet.");
  const columns = [
    { name: "Run", cell: (one) => one.run },
    { name: "State", cell: (one) => state(one.status) },
    { name: "Started", kind: "short", cell: (one) => time(one.started_at ?? one.created_at) },
    {
      name: "Duration",
      kind: "number",
      cell: (one) => (one.started_at && one.completed_at ? formatDuration(one.completed_at - one.started_at) : "–"),
    },
    { name: "Trigger", kind: "more", cell: (one) => one.trigger },
    { name: "Exit code", kind: "number", cell: (one) => one.exit_code ?? "–" },
    { name: "Output", cell: (one) => link(`logs/${one.deployment}/${one.service}/${one.run}`, "Logs") },
    { name: "Message", kind: "text", cell: (one) => one.message },
  ];
  return table("Runs", columns, found, (one) => one.run);
}
