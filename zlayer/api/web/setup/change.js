// Forms that add a domain, change memory, or add a database. The address is change/DEPLOYMENT/KIND.
//
// A form edits the same file as the editor. The next ship of a project would undo that, so a project gets the lines to
// commit instead, and a pasted compose file is edited as text.

import { CALLER, confirmed, isLimited, may } from "./actions.js";
import { reachedHost } from "./address.js";
import { get, getRevision, now, path, send, sendAndWait } from "./api.js";
import { deployPlanned, planSection } from "./deploy.js";
import { h } from "./dom.js";
import { dnsAdvice } from "./domains.js";
import { CHANGES, DATABASES, applyChange, composeLines, hostOption, isDatabase, listWebEndpoints, needsPassword, passwordVariable, writeYaml } from "./edits.js";
import { deployment, deploymentVariables } from "./feeds.js";
import { Form, readDomain } from "./form.js";
import { command, empty, errorNotice, heading, link, loading } from "./parts.js";
import { ASKING, openRuns, repoOf, showRun } from "./run.js";

const TITLES = { domain: "Add a domain", memory: "Change memory", database: "Add a database", compose: "Edit the compose file" };
const COMPOSE_FILE = "compose.yaml"; // of a pasted file, on the server
const OWN_FILE = "zlayer.yaml";
const SOURCE_AGE_S = 10;

const form = new Form("change", {});
const composeForm = new Form("pasted", { owner: "", compose: "", env: "" });

export const title = ([name, kind]) => `${TITLES[kind] ?? "Change"}: ${name}`;
export const feeds = ([name = ""]) => [deployment(name)];

const mayPaste = (live) => may(live, "operator") && !isLimited(live);

// The links on a deployment's page. `repo`: its repository or pasted file, or null.
export function changeLinks(live, name, repo) {
  const isPasted = repo?.url === "";
  if (!(isPasted ? mayPaste(live) : may(live, "deployer"))) return null;
  const kinds = Object.keys(TITLES).filter((kind) => kind !== "compose" || isPasted);
  return h("p", { class: "buttons below", key: "changes" }, kinds.map((kind) => link(`change/${name}/${kind}`, TITLES[kind])));
}

// Returns the editor's file as data, and its revision.
async function readFile(name) {
  const [text, revision] = await getRevision(path("deployments", name, "spec"), { short_forms: true, as_json: true });
  return [JSON.parse(text), revision];
}

const readPasted = async ({ id }) => (await get(path("repos", id, "files"))).files[COMPOSE_FILE];

// The file of a revision, and where it comes from. The key has no revision, so a form stays while a newer file loads.
const sourceOf = (name, revision, canPaste) => ({
  key: `source ${name}`,
  every_s: 0.5,
  read: async (known) => {
    if (known?.revision === revision && now() - known.readAt < SOURCE_AGE_S) return known;
    const [[file], { origins }, named] = await Promise.all([
      readFile(name),
      get(path("deployments", name, "origins")),
      repoOf(name).read(),
    ]);
    const repo = origins ? named : null; // a declined run leaves its record under the name
    const pasted = repo?.url === "" && canPaste ? await readPasted(repo) : null;
    return { file, origins, repo, pasted, revision, readAt: now() };
  },
});

export function view(live, [name = "", kind], redraw) {
  const head = [heading(TITLES[kind] ?? "Change", link(`deployment/${name}`, name)), openRuns(live, name)];
  const current = deployment(name).key;
  if (live.error(current)) return [head, errorNotice(live.error(current))];
  if (live.isLoading(CALLER.key) || !live.value(current)) return [head, loading()];
  if (!may(live, "deployer")) return [head, h("p", { class: "notice" }, "Your token may only read.")];
  const feed = sourceOf(name, live.value(current).deployment.revision, mayPaste(live));
  live.addFeeds([feed]);
  const source = live.value(feed.key);
  if (!source) return [head, live.error(feed.key) ? errorNotice(live.error(feed.key)) : loading()];
  form.redraw = composeForm.redraw = redraw;
  if (source.repo?.url === "" && !mayPaste(live)) {
    return [head, h("p", { class: "notice" }, "A pasted compose file may contain passwords. To change it, you need an operator's token that is not limited to some apps.")];
  }
  if (kind === "compose" && source.pasted) return [head, composeEditor(live, source)];
  if (!Object.hasOwn(CHANGES, kind)) return [head, empty("There is no such form.")];
  if (kind === "domain" && !listWebEndpoints(source.file).length) {
    return [head, empty(`No service of ${name} has an endpoint for HTTP. Declare its port first.`)];
  }
  const owner = `${name} ${kind} ${Object.keys(source.file.services)} ${listWebEndpoints(source.file).map((one) => one.id)}`;
  if (form.values.owner !== owner) form.reset({ owner, ...firstValues(kind, source.file) });
  return [head, changeForm(live, kind, source)];
}

function firstValues(kind, file) {
  const endpoint = listWebEndpoints(file)[0]?.id;
  const clients = listClients(file);
  const service = [endpoint?.split("/")[0], ...clients].find((one) => clients.includes(one)) ?? (kind === "memory" ? Object.keys(file.services)[0] : "");
  return { endpoint, service, engine: "postgres", ...usualNames("postgres") };
}

const usualNames = (engine) => (engine === "redis" ? { name: "redis", variable: "REDIS_URL" } : { name: "db", variable: "DATABASE_URL" });

// The names follow the engine, unless the user has changed them.
function followEngine(engine) {
  const before = usualNames(form.values.engine);
  return Object.fromEntries(Object.entries(usualNames(engine)).filter(([key]) => form.values[key] === before[key]));
}

// Resolves to whether the database's variable is free, or the user gives up its value.
async function mayOverwrite(name, { service, variable }) {
  const old = service && (await deploymentVariables(name).read()).find((one) => one.name === variable && one.services.includes(service));
  if (!old) return true;
  if (old.source === "stored") throw new Error(`${service} has a stored variable ${variable}. Choose another name, or first remove it under Variables on the page of ${name}.`);
  const text = `${service} has ${variable} already. With the new value, it uses the new, empty database, and no data is copied. To use both, choose another variable.`;
  return confirmed({ title: `Replace ${variable}?`, text, button: "Replace" });
}

const listClients = (file) => Object.keys(file.services).filter((name) => !isDatabase(file.services[name]) && !file.services[name].static);
const asOptions = (names) => Object.fromEntries(names.map((name) => [name, name]));

const FIELDS = {
  domain(file, live) {
    const endpoints = listWebEndpoints(file);
    const options = Object.fromEntries(endpoints.map((one) => [one.id, [one.id, ...[one.host ?? []].flat()].join(", ")]));
    return [
      form.field("domain", "Domain", { required: true, placeholder: "shop.example.com" }),
      endpoints.length > 1 && form.field("endpoint", "Service and endpoint", { options }),
      h("p", { key: "dns" }, "Add this record at your DNS provider: ", dnsAdvice(live, readDomain(form.values.domain ?? "") || "DOMAIN")),
    ];
  },
  memory: (file) => [
    form.field("service", "Service", { options: asOptions(Object.keys(file.services)) }),
    form.field("memory", "Memory in MiB", {
      required: true,
      type: "number",
      min: 1,
      hint: `The limit of each replica. Now: ${file.services[form.values.service].resources?.memory ?? "no limit"}.`,
    }),
  ],
  database: (file) => [
    form.field("engine", "Database", { options: Object.fromEntries(Object.entries(DATABASES).map(([key, one]) => [key, one.title])), also: followEngine }),
    form.field("name", "Name", { required: true, pattern: "[a-z][a-z0-9\\-]*", hint: "Of the new service and its volume." }),
    form.field("service", "Connect it to", { options: { "": "no service", ...asOptions(listClients(file)) } }),
    form.values.service && form.field("variable", "Variable", { required: true, pattern: "[A-Za-z_]\\w*", hint: "Gets the database's URL with its password." }),
  ],
};

function changeForm(live, kind, source) {
  const { file, origins, pasted } = source;
  const { values, preview } = form;
  const fields = FIELDS[kind](file, live);
  if (pasted && kind === "domain") {
    const submit = async () => paste(live, source.repo, { compose: await readPasted(source.repo), hosts: [hostOption(file, values)] }, form);
    return form.view("Show the plan", submit, fields);
  }
  const isAgreed = async () => kind !== "database" || mayOverwrite(file.deployment, values);
  if (origins) {
    const showLines = async () => {
      const services = CHANGES[kind](file, values);
      if ((await isAgreed()) && values === form.values) form.preview = { services };
    };
    return [
      form.view(!preview?.services && "Show the lines", showLines, fields, preview?.services && linesToAdd(kind, source, preview.services)),
      pasted && preview?.services && composeEditor(live, source),
    ];
  }
  const showPlan = async () => {
    const [newest, edits] = await readFile(file.deployment);
    const request = { spec: JSON.stringify(applyChange(newest, CHANGES[kind](newest, values))), source: "file", edits };
    if (!(await isAgreed())) return;
    const plan = await sendAndWait(path("plan"), request);
    if (values === form.values) form.preview = { request, plan };
  };
  const deploy = async () => {
    form.preview = null;
    await deployPlanned(preview.plan, preview.request);
    form.reset();
  };
  const isPlanned = preview?.plan?.is_changed;
  return form.view(isPlanned ? "Deploy" : "Show the plan", isPlanned ? deploy : showPlan, fields, preview?.plan && planSection(preview.plan));
}

function linesToAdd(kind, { file, origins, repo, pasted }, services) {
  const { values } = form;
  const isCompose = Boolean(origins.compose_file);
  const target = isCompose && kind !== "domain" ? origins.compose_file : OWN_FILE;
  const next = repo ? "commit and push" : "ship again";
  const isKept = !pasted && repo?.files.some((one) => one.split("/").at(-1) === target);
  return h(
    "div",
    { key: "lines", class: "form" },
    pasted
      ? h("p", null, "Merge these lines into the file below.")
      : h("p", null, `This app is deployed from its own files, so their next deploy would undo a change here. Merge these lines into ${target}, and ${next}.`),
    isKept && h("p", null, "Only the server has that file. To get it, type in your clone: ", command(`zlayer repo files ${repo.name}`)),
    h("pre", { id: "lines", tabindex: "0" }, isCompose ? composeLines(kind, file, values) : writeYaml({ services })),
    isCompose && kind === "database" && needsPassword(values.engine) && h("p", null, `Give ${passwordVariable(values.name)} a long random value in .env${pasted ? " below" : ""}.`),
  );
}

function composeEditor(live, { repo, pasted }) {
  if (composeForm.values.owner !== repo.id || composeForm.values.original !== pasted) composeForm.reset({ owner: repo.id, original: pasted, compose: pasted });
  const { compose, env } = composeForm.values;
  return composeForm.view(
    "Show the plan",
    () => paste(live, repo, { compose, env_file: env.trim() ? env : null }, composeForm),
    composeForm.field("compose", COMPOSE_FILE, { required: true, rows: Math.min(40, Math.max(12, pasted.split("\n").length + 4)) }),
    composeForm.field("env", ".env", { rows: 3, placeholder: "NAME=value", hint: "Optional: only new and changed values. The others stay. NAME= empties one." }),
  );
}

async function paste(live, { name }, fields, sender) {
  const started = await send("POST", path("repos", "pasted"), { name, server_host: reachedHost() ?? "", options: ASKING, ...fields });
  showRun(live, started, { env: fields.env_file ?? "", onSuccess: () => sender.reset() });
}
