// Deploys a pasted, typed or dropped file: first the plan, then the deploy. `#/deploy/NAME` starts with the current file,
// `#/deploy/NAME/REVISION` with that of an earlier revision.

import { ApiError, SIGNED_OUT, getRevision, path, send, sendAndWait } from "./api.js";
import { CALLER, may, report } from "./actions.js";
import { changeList } from "./changes.js";
import { h } from "./dom.js";
import { errorNotice, heading, loading, prose, section } from "./parts.js";

const FILE = "file"; // how the API names the text in messages about mistakes
const FIRST_APP = `version: v1
deployment: hello
services:
  web:
    image: {name: "docker.io/library/nginx:1"}
    endpoints:
      - {name: web, protocol: http, port: 80, expose: public}
`;
const HINT = "`db: {postgres: 17}` adds a database, and `${URL:db}` in `env` connects to it. `zlayer spec explain` describes every field.";

let text = FIRST_APP;
let plan = null; // the plan for `text`
let error = null;
let isBusy = false;
let loadedPlace = null; // NAME/REVISION of the address for which the file was loaded; null: load it again
let loadedName = "";
let loadedText = FIRST_APP;
let loadedRevision = 0; // 0: `text` is no edit of that file

// Edited files by their place, each with its revision, so that the node refuses one that has become outdated. They may
// contain passwords, so they stay in memory only.
const drafts = new Map();

// The deployment may change while the user is on another page.
window.addEventListener("hashchange", () => {
  if (loadedPlace !== null && text !== loadedText) drafts.set(loadedPlace, [text, loadedText, loadedRevision]);
  loadedPlace = null;
});
window.addEventListener(SIGNED_OUT, () => {
  drafts.clear();
  loadedPlace = null;
});

// With another name, the text is a copy and no edit.
const editedRevision = () => (/^deployment:\s*["']?([\w.-]+)/m.exec(text)?.[1].toLowerCase() === loadedName?.toLowerCase() ? loadedRevision : 0);
const request = () => ({ spec: text, source: FILE, edits: editedRevision() || undefined });

export const title = ([name]) => (name ? `Deploy ${name}` : "Deploy");
export const feeds = () => [];

export function view(live, [name = "", revision = ""], redraw) {
  const head = heading(title([name]));
  if (live.isLoading(CALLER.key)) return [head, loading()];
  // Readers do not load the file, which may contain passwords.
  if (!may(live, "deployer")) return [head, h("p", { class: "notice" }, "Your token may only read.")];
  if (`${name}/${revision}` !== loadedPlace) load(name, revision, redraw);
  return [head, editor(redraw)];
}

function editor(redraw) {
  const edited = (event) => {
    text = event.currentTarget.value;
    if (plan || error) [plan, error] = [null, null];
    redraw();
  };
  const take = async (file) => {
    if (!file) return;
    [text, loadedRevision, plan, error] = [await file.text(), 0, null, null];
    redraw();
  };
  const dropped = (event) => {
    event.preventDefault();
    take(event.dataTransfer.files[0]);
  };
  const discard = () => {
    loadedPlace = null;
    redraw();
  };
  const submit = (event) => {
    event.preventDefault();
    if (!isBusy) (plan ? deploy : check)(redraw);
  };
  return h(
    "form",
    { class: "deploy", key: "deploy", onsubmit: submit },
    h("label", { for: "spec" }, editedRevision() ? `Deployment file, revision ${loadedRevision}` : "Deployment file"),
    h("textarea", {
      id: "spec",
      value: text,
      rows: Math.min(40, Math.max(12, text.split("\n").length + 1)),
      spellcheck: "false",
      autocapitalize: "none",
      oninput: edited,
      ondrop: dropped,
    }),
    h("p", { class: "quiet" }, prose(HINT)),
    error && mistakes(error),
    plan && planSection(plan),
    h(
      "div",
      { class: "controls" },
      h("button", { type: "submit", class: "primary", disabled: isBusy }, plan?.is_changed ? "Deploy" : "Show changes"),
      (text !== loadedText || error) && h("button", { type: "button", key: "discard", onclick: discard }, "Discard my changes"),
      h("label", { for: "upload", class: "unseen" }, "Choose a file"),
      h("input", {
        id: "upload",
        type: "file",
        accept: ".yaml,.yml",
        onchange: (event) => take(event.currentTarget.files[0]),
      }),
    ),
  );
}

async function load(name, revision, redraw) {
  const place = `${name}/${revision}`;
  const draft = drafts.get(place);
  drafts.delete(place);
  [loadedPlace, loadedName, plan, error] = [place, name, null, null];
  [text, loadedText, loadedRevision] = draft ?? (name ? ["", "", 0] : [FIRST_APP, FIRST_APP, 0]);
  if (draft || !name) return;
  await attempt(redraw, async () => {
    const [loaded, current] = await getRevision(path("deployments", name, "spec"), { short_forms: true, revision });
    if (place === loadedPlace) [text, loadedText, loadedRevision] = [loaded, loaded, current];
  });
}

// `lost`: the message if the node sends no response.
async function attempt(redraw, run, lost = "The node does not respond.") {
  isBusy = true;
  redraw();
  try {
    await run();
    error = null;
  } catch (problem) {
    if (!(problem instanceof ApiError)) error = { message: lost, details: [] };
    else error = problem;
    if (problem.status === 412 && editedRevision()) {
      error = { message: `${loadedName} has changed since revision ${loadedRevision}. Copy what you need, discard your changes, and edit it again.`, details: [] };
    }
  } finally {
    isBusy = false;
    redraw();
  }
}

const check = (redraw) =>
  attempt(redraw, async () => (plan = await send("POST", path("plan"), request())));

function deploy(redraw) {
  const lost = `The connection was lost, so ${plan.deployment} may or may not have been deployed. Show the changes again.`;
  const run = async () => {
    await deployPlanned(plan, request()).finally(() => (plan = null));
    loadedText = text; // no longer a draft
  };
  return attempt(redraw, run, lost);
}

// Deploys the request whose plan the user has seen, unless the deployment has changed since, and opens its page.
export async function deployPlanned({ deployment, revision, losses }, planned) {
  const unchanged = revision ? { "If-Match": `"${revision}"` } : { "If-None-Match": "*" };
  // The user has seen the plan's losses above the button
  const accepts_losses = losses.some((one) => one.confirmed_by === "accepts_losses") || undefined;
  try {
    await sendAndWait(path("deployments"), { ...planned, accepts_losses }, unchanged);
  } catch (problem) {
    if (problem.status === 412) problem.message = `${deployment} was changed in the meantime: show the changes again.`;
    throw problem;
  }
  location.hash = `#/deployment/${encodeURIComponent(deployment)}`;
  report(`${deployment} is being deployed`, "good");
}

// Each mistake with a button that selects its line.
function mistakes(problem) {
  if (!problem.details.length) return errorNotice(problem);
  const found = problem.details.map((line) => /^file:(\d+):(\d+): (.*)$/s.exec(line) ?? [line, 0, 0, line]);
  return h(
    "ul",
    { class: "findings", "aria-label": "Mistakes", role: "list" },
    found.map(([whole, line, , what]) =>
      h(
        "li",
        { key: whole, class: "wrong" },
        Number(line) > 0 && h("button", { type: "button", onclick: () => select(Number(line)) }, `Line ${line}`),
        h("span", { class: "text" }, prose(what)),
      ),
    ),
  );
}

function select(line) {
  const field = document.querySelector("#spec");
  const lines = field.value.split("\n");
  const start = lines.slice(0, line - 1).join("\n").length + (line > 1 ? 1 : 0);
  field.focus();
  field.setSelectionRange(start, start + (lines[line - 1] ?? "").length);
}

export function planSection(found) {
  if (!found.is_changed) return h("p", { class: "notice", key: "plan" }, "Nothing would change.");
  const about = found.revision ? `revision ${found.revision} → ${found.next_revision}` : "new";
  return section(
    `Changes of ${found.deployment}: ${about}`,
    found.losses.map((one) => h("p", { class: "notice wrong", key: one.what }, prose(one.fix ? `${one.what}; ${one.fix}` : one.what))),
    found.warnings.map((one) => h("p", { class: "notice", key: one }, prose(one))),
    changeList(found.fields),
  );
}
