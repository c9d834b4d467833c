// "New app": from a repository, a pasted compose file, or an image. It never replaces a deployment.

import { CALLER, confirmed, isLimited, may } from "./actions.js";
import { reachedHost } from "./address.js";
import { ApiError, get, path, send, sendAndWait } from "./api.js";
import { deployPlanned, planSection } from "./deploy.js";
import { h } from "./dom.js";
import { Form, readDomain } from "./form.js";
import { heading, href, link, loading } from "./parts.js";
import { ASKING, inspectName, openRuns, showRun, takesVolumes } from "./run.js";

const PUSH_IS_ROOT = "Whoever can push to this branch runs commands as root on the builder.";
const COMMON = { name: "", domain: "" };
const MAX_VOLUME_NAME = 60; // leaves room for a number

const repositoryForm = new Form("repository", { ...COMMON, url: "", branch: "", token: "", env: "" });
const composeForm = new Form("compose", { ...COMMON, compose: "", env: "" });
const imageForm = new Form("image", { ...COMMON, image: "", port: "", folder: "" });

const WAYS = {
  repository: { text: "Repository", role: "admin", form: repositoryForm, draw: repository },
  compose: { text: "Compose", role: "operator", form: composeForm, draw: compose },
  image: { text: "Image", role: "operator", form: imageForm, draw: image },
};

export const title = () => "New app";
export const feeds = () => [];

export function view(live, [way], redraw) {
  return [heading("New app"), openRuns(live), live.isLoading(CALLER.key) ? loading() : chooser(live, way, redraw)];
}

// The ways to make an app, and the form of one. The overview of an empty node shows them, too.
export function chooser(live, asked, redraw) {
  const isAllowed = (name) => may(live, WAYS[name].role) && !isLimited(live);
  const chosen = Object.hasOwn(WAYS, asked) ? asked : (Object.keys(WAYS).find(isAllowed) ?? "repository");
  const { form, draw, role } = WAYS[chosen];
  form.redraw = redraw;
  const tab = ([name, { text }]) => h("a", { key: name, href: href(`new/${name}`), "aria-current": name === chosen && "page" }, text);
  return [
    h("nav", { key: "ways", class: "tabs", "aria-label": "Source of the app" }, Object.entries(WAYS).map(tab), may(live, "deployer") && link("deploy", "zlayer.yaml")),
    isAllowed(chosen) ? draw(live) : h("p", { class: "notice", key: "role" }, `This needs an ${role} whose token is not limited to some apps.`),
  ];
}

const commonFields = (form) => [
  form.field("name", "Name", { required: true, pattern: "[a-z0-9][a-z0-9\\-]{1,61}[a-z0-9]", placeholder: "my-shop", hint: "3 to 63 of a-z, 0-9 and -." }),
  form.field("domain", "Domain", {
    placeholder: "shop.example.com",
    hint: `Optional. The app is served there by HTTPS; without one, at the server's address.${form === imageForm ? "" : " If several services have ports, write SERVICE=DOMAIN."}`,
  }),
];

const envField = (form, more = "") =>
  form.field("env", ".env", { rows: 4, placeholder: "NAME=value", hint: `Optional. The server keeps the values that the app needs, and passwords as secrets. ${more}` });

// Resolves to whether the new app may have this name. Throws if a deployment has it.
async function mayUse(name) {
  const { deployment, volumes } = await inspectName(name);
  if (deployment) throw new Error(`There is an app ${name} already. Choose another name, or change that app on its own page.`);
  return !volumes.length || confirmed({ title: `Take the data of the former ${name}?`, text: takesVolumes(name, volumes), button: "Take the data" });
}

// An empty host keeps `ship` from asking for the domain that the form has asked for.
const runFields = ({ name, domain, env }) => ({
  name,
  hosts: [readDomain(domain)],
  server_host: reachedHost() ?? "",
  options: ASKING,
  env_file: env.trim() ? env : null,
});

function repository(live) {
  const form = repositoryForm;
  const isHttps = /^\s*https:/i.test(form.values.url);
  const submit = async () => {
    const { values } = form;
    if (!(await mayUse(values.name))) return;
    const [url, before] = [values.url.trim(), await get(path("repos"))];
    const request = { ...runFields(values), url, branch: values.branch.trim(), token: isHttps ? values.token.trim() : "" };
    const added = await sendAndWait(path("repos"), request);
    // The repository's own zlayer.yaml may have given an earlier addition another name
    if (before.some((one) => one.id === added.id && !["new", "not-followed", "running"].includes(one.state))) {
      await send("POST", path("repos", added.id, "runs", added.run.number, "cancel"));
      throw new Error(`This repository is deployed as ${added.name} already.`);
    }
    showRun(live, added, { way: "repository", env: values.env, onSuccess: () => form.reset() });
  };
  return form.view(
    "Show the plan",
    submit,
    h("p", null, "The server fetches the branch, finds out how to build and run it, and then deploys each push."),
    form.field("url", "Address", {
      required: true,
      placeholder: "git@github.com:acme/shop.git",
      hint: "By ssh or HTTPS. For ssh, the next page shows the host's key to compare, and a deploy key to add.",
    }),
    isHttps && form.field("token", "Token", { type: "password", autocomplete: "new-password", hint: "Only for a private repository: a token that may read it." }),
    form.field("branch", "Branch", { hint: "Optional. Without one, the repository's default branch." }),
    commonFields(form),
    envField(form, "An app with only a Dockerfile does not get them: after its deploy, a button stores them as its variables."),
    h("p", { class: "notice", key: "root" }, PUSH_IS_ROOT),
  );
}

function compose(live) {
  const form = composeForm;
  const submit = async () => {
    const { values } = form;
    if (!(await mayUse(values.name))) return;
    const added = await send("POST", path("repos", "pasted"), { ...runFields(values), compose: values.compose });
    showRun(live, added, { way: "compose", env: values.env, onSuccess: () => form.reset() });
  };
  return form.view(
    "Show the plan",
    submit,
    form.field("compose", "compose.yaml", { required: true, rows: 12, hint: "It must not need other files, such as a Dockerfile or a mounted configuration. For those, use a repository." }),
    envField(form),
    commonFields(form),
  );
}

function image() {
  const form = imageForm;
  const { preview } = form;
  const showPlan = async () => {
    const { values } = form;
    if (!(await mayUse(values.name))) return;
    const request = { spec: JSON.stringify(describeApp(values, await readImage(values.image.trim()))), source: "app" };
    const plan = await sendAndWait(path("plan"), request);
    if (plan.revision) throw new Error(`There is an app ${values.name} already. Choose another name.`);
    if (values === form.values) form.preview = { request, plan };
  };
  const deploy = async () => {
    form.preview = null;
    await deployPlanned(preview.plan, preview.request);
    form.reset();
  };
  return form.view(
    preview ? "Deploy" : "Show the plan",
    preview ? deploy : showPlan,
    form.field("image", "Image", { required: true, placeholder: "nginx:1" }),
    commonFields(form),
    form.field("port", "Port", { type: "number", min: 1, max: 65535, hint: "Where the program serves HTTP in its container. Optional if the image declares one port." }),
    form.field("folder", "Data folder", {
      placeholder: "/data",
      pattern: "/.+",
      hint: "Optional. Its files survive updates, and are backed up. So do those of each folder that the image declares.",
    }),
    preview && planSection(preview.plan),
  );
}

// Returns the image's settings. An image that was pushed to the node is in no registry, so its pull fails.
async function readImage(reference) {
  const inspect = () => get(path("images", "inspect"), { reference });
  try {
    await sendAndWait(path("images", "pull"), { reference });
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    return inspect().catch(() => Promise.reject(error));
  }
  return inspect();
}

// Returns the deployment file.
function describeApp(values, { ports, volumes }) {
  const declared = ports.filter((one) => !one.endsWith("/udp")).map((one) => parseInt(one));
  if (!values.port && declared.length !== 1) {
    throw new Error(`The image declares ${declared.length ? `the ports ${declared.join(", ")}` : "no port"}. Enter the port on which it serves HTTP.`);
  }
  const host = readDomain(values.domain);
  const endpoint = { name: "web", protocol: host ? "https" : "http", port: Number(values.port || declared[0]), expose: "public", ...(host && { host }) };
  const mounts = nameVolumes([values.folder, ...volumes]);
  const web = { image: { name: values.image.trim() }, endpoints: [endpoint], ...(mounts.length > 0 && { volumes: mounts, backup: {} }) };
  return { version: "v1", deployment: values.name, services: { web } };
}

// Names each volume after the end of its folder, so that the same form finds the same data again.
function nameVolumes(folders) {
  const targets = new Set(folders.map((one) => `/${one.trim().split("/").filter(Boolean).join("/")}`));
  targets.delete("/");
  const mounts = [];
  for (const target of [...targets].sort()) {
    const base = target.split("/").at(-1).toLowerCase().match(/[a-z0-9]+/g)?.join("-").slice(0, MAX_VOLUME_NAME) ?? "data";
    let name = base;
    for (let number = 2; mounts.some((one) => one.name === name); number += 1) name = `${base}-${number}`;
    mounts.push({ name, target });
  }
  return mounts;
}
