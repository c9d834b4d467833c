// A run of `zlayer ship` on the server, for a repository or a pasted compose file: its log as it grows, and its questions.
// The address is run/ID, or run/ID/WAY for the first run of a new app, which must not replace a deployment.

import { CALLER, button, isLimited, may } from "./actions.js";
import { SIGNED_OUT, get, getIfExists, missingBackup, path, send } from "./api.js";
import { h } from "./dom.js";
import { Form } from "./form.js";
import { ago } from "./format.js";
import { advice, command, errorNotice, facts, heading, href, link, loading, prose, section, state } from "./parts.js";

export const ASKING = { can_answer: true }; // the options of a run whose questions the page passes on

const RUN_LEVELS = { queued: "busy", running: "busy", succeeded: "good", failed: "wrong", waiting: "warn", declined: "off" };
const REPO_LEVELS = { "up-to-date": "good", running: "busy", failed: "wrong", new: "off" }; // all others: warn
const PROMPT_END = /\s*(\[[yn]\/[yn]\])?:$/i;
const KEY_QUESTION = "Press Enter when it is added";

const ENV_HINT = "You are asked about the names that you leave out. An app with only a Dockerfile reads no .env: use Variables below.";
const UNUSED_ENV = ".env does not set variables of the container"; // as `ship` reports for a Dockerfile
const WAY_KEY = "zlayer-new-app"; // in sessionStorage: the address of the last run that "New app" has started
// By a part of a question: what its answers do
const ANSWERS = {
  "Trust it?": "Compare the key above with the one that the host publishes.",
  "Replace the server's value of":
    "Yes: the secret gets the value that you have given now, and the services that use it restart. No: nothing is deployed. To deploy with the stored value, answer No, and leave that variable out of .env.",
  "Remove the server's?": "Yes: the app loses that value. No: it keeps the value. The deploy continues either way.",
  "Keep the server's value?": "Yes: only the values that you have given change. No: the app loses the others. The plan follows either way.",
};

const nameState = (run) => (run.trouble?.what === "the run was cancelled" ? "cancelled" : run.state);

const answerForm = new Form("answer", { text: "" });
const pushForm = new Form("push", { env: "" });
let started = null; // of the run that this tab has started: {id, number, warnings, env, onSuccess}
let pushFormOwner = ""; // the repository for which `pushForm` has values

window.addEventListener(SIGNED_OUT, () => (started = null));

// The repository or pasted file of a deployment; null: it has none.
export const repoOf = (name) => ({
  key: `repo ${name}`,
  every_s: 2,
  read: async () => {
    const own = (await get(path("repos"))).filter((one) => one.name.toLowerCase() === name.toLowerCase());
    return own.find((one) => one.state !== "new") ?? own[0] ?? null;
  },
});

const REPOS = { key: "repos", every_s: 3, read: () => get(path("repos")) };

// Links to the runs that users have started and left, which block further changes. `name`: only of this app.
export function openRuns(live, name = "") {
  live.addFeeds([REPOS]);
  const isOpen = (one) => one.run?.by && !one.run.ended_at && (!name || one.name.toLowerCase() === name.toLowerCase());
  const notice = ({ id, name, run }) => {
    const first = sessionStorage.getItem(WAY_KEY) ?? "";
    const place = first.startsWith(`${run.number} run/${id}/`) ? first.split(" ")[1] : `run/${id}`;
    const text = `The deploy of ${name} by ${run.by} ${run.question ? "waits for an answer" : "is running"}. `;
    return h("p", { class: "notice", key: `run ${id}` }, text, link(place, "Open it"));
  };
  return (live.value(REPOS.key) ?? []).filter(isOpen).map(notice);
}

// Returns the deployment with this name, or null, and the names of its volumes, which outlive it.
export async function inspectName(name) {
  const [deployment, volumes] = await Promise.all([getIfExists(path("deployments", name)), get(path("volumes"))]);
  return { deployment, volumes: volumes.map((one) => one.name).filter((one) => one.startsWith(`${name.toLowerCase()}/`)) };
}

export const takesVolumes = (name, volumes) =>
  `A removed app ${name} has left ${volumes.join(", ")}. The new app gets the data of each volume with the same name. To start empty, choose another name.`;

// Opens the page of the run that a request has started. `way`: the form of a new app. `env`: the run's .env,
// which a repetition needs again.
export function showRun(live, repo, { way = "", env = "", onSuccess = () => {} } = {}) {
  started = { id: repo.id, number: repo.run.number, warnings: repo.warnings, env, onSuccess };
  live.readNow();
  answerForm.reset();
  const place = ["run", repo.id, way].filter(Boolean).join("/");
  if (way) sessionStorage.setItem(WAY_KEY, `${repo.run.number} ${place}`);
  location.hash = href(place);
}

const output = (id, isNew) => ({
  key: `run ${id} ${isNew}`,
  every_s: 0.6,
  read: async (known) => {
    const read = (offset) => get(path("repos", id, "output"), { offset });
    let found = await read(known?.offset ?? 0);
    const isSame = found.run.number === known?.run.number;
    if (known && !isSame) found = await read(0);
    const text = (isSame ? known.text : "") + (found.skipped ? "…\n" : "") + found.text;
    const repo = await get(path("repos", id));
    // The repository's zlayer.yaml may have another name than the form, and only the plan shows that
    const named = isNew && found.run.question ? await inspectName(repo.name) : null;
    if (found.run.state === "succeeded" && started?.id === id && started.number === found.run.number && !(isSame && known.run.ended_at)) started.onSuccess();
    return { run: found.run, offset: found.next_offset, text, repo, named };
  },
});

export const title = () => "Deploy";
export const feeds = ([id = "", way]) => [output(id, Boolean(way))];

export function view(live, [id = "", way], redraw) {
  const { key } = output(id, Boolean(way));
  live.dropFeed(REPOS.key); // else the next page would briefly show an earlier state of this run
  const found = live.value(key);
  const isEarlier = started?.id === id && found?.run.number < started.number;
  if (!found || isEarlier) return [heading("Deploy"), live.error(key) ? errorNotice(live.error(key)) : loading()];
  const { run, repo, text } = found;
  const isOwn = !run.ended_at && run.by === live.value(CALLER.key)?.name && may(live, "deployer");
  const isPush = !run.ended_at && !run.by;
  const showsKey = isOwn && run.question?.text.startsWith(KEY_QUESTION);
  const log = showsKey ? text.replace(repo.deploy_key, "(see below)") : text;
  answerForm.redraw = redraw;
  return [
    heading(
      `Deploy ${repo.name}`,
      run.question ? state("needs an answer", "warn") : state(nameState(run), RUN_LEVELS[run.state]),
      h("span", { class: "quiet" }, `by ${run.by || "a push"}, ${ago(run.started_at)}`),
    ),
    run.commit && h("p", { key: "commit", class: "text" }, h("code", null, run.commit.slice(0, 7)), " ", run.subject),
    started?.id === id && started.warnings.map((one) => h("p", { class: "notice", key: one }, advice(one))),
    run.waits && h("p", { class: "notice", key: "waits" }, prose(run.waits)),
    h("pre", { key: "log", class: "output", role: "log", tabindex: "0", "aria-label": "Output", own: (node) => follow(node, log) }),
    run.ended_at ? outcome(live, found, way) : isOwn && run.question && question(live, found, way),
    (isOwn || isPush) && h("p", { key: "cancel" }, cancelRun(live, repo, run)),
  ];
}

function cancelRun(live, repo, run) {
  const done = run.by ? "The run was cancelled" : "The run was cancelled. This push now waits for a person";
  return button(live, "deployer", "Cancel", "this run", done, () => send("POST", path("repos", repo.id, "runs", run.number, "cancel")));
}

// Keeps the end in view, unless the user has scrolled up.
function follow(node, text) {
  const shown = text || "Starting…";
  node.onscroll ??= () => node.toggleAttribute("data-scrolled", node.scrollHeight - node.scrollTop - node.clientHeight > 8);
  if (node.textContent !== shown) node.textContent = shown;
  if (!node.hasAttribute("data-scrolled")) node.scrollTop = node.scrollHeight;
}

function question(live, { run, repo, named }, way) {
  if (named?.deployment && named.deployment.created_at < run.started_at) {
    const discard = async () => {
      await send("DELETE", path("repos", repo.id));
      location.hash = href(`new/${way}`);
    };
    const text = `The files name this app ${repo.name}, and that app exists. "New app" replaces none. To let the repository take it over, type:`;
    return answerForm.view("Discard", discard, h("p", { class: "notice" }, text, " ", command(`zlayer repo add ${repo.url}`)));
  }
  const { number, is_yes_no } = run.question;
  const asked = run.question.text.replace(PROMPT_END, "");
  const reply = (text) => async () => {
    await send("POST", path("repos", repo.id, "runs", run.number, "answer"), { question: number, text });
    answerForm.reset();
    run.question = null; // until the next response
  };
  if (asked === KEY_QUESTION) {
    const text = "Add this deploy key to the repository at its host, without write access:";
    return answerForm.view("I have added the key", reply(""), h("h2", null, text), h("p", { id: "deploy-key" }, command(repo.deploy_key)));
  }
  if (!is_yes_no) return answerForm.view("Continue", reply(answerForm.values.text), answerForm.field("text", asked));
  const choice = (text, answer, style) => h("button", { type: "button", key: `${number} ${text}`, class: style, onclick: () => answerForm.attempt(reply(answer)) }, text);
  return answerForm.view(
    "",
    null,
    named?.volumes.length > 0 && !named.deployment && h("p", { class: "notice" }, takesVolumes(repo.name, named.volumes)),
    h("h2", null, asked),
    Object.entries(ANSWERS).map(([part, text]) => asked.includes(part) && h("p", { key: part }, text)),
    h("div", { class: "controls" }, choice("Yes", "y", "primary"), choice("No", "n")),
  );
}

function outcome(live, { run, repo, text }, way) {
  const isGood = run.state === "succeeded";
  const { what, why, fix, code } = run.trouble ?? {};
  const message = why ? `${what}: ${why}` : what;
  const own = started?.id === repo.id && started.number === run.number ? started : {};
  const again = (options) => start(live, repo, own, options);
  const skipBackup = async () => (await missingBackup.confirm({ message })) && again({ no_backup: true });
  const page = { key: `exists ${repo.name} ${run.number}`, every_s: 30, read: () => getIfExists(path("deployments", repo.name)) };
  live.addFeeds([page]);
  const exists = Boolean(live.value(page.key));
  return [
    what && h("div", { key: "trouble", role: "alert" }, errorNotice({ message, fix })),
    exists && own.env?.trim() && text.includes(UNUSED_ENV) && unusedEnv(live, repo, own),
    h(
      "p",
      { key: "next", class: "controls" },
      exists && h("a", { class: isGood && "primary", href: href(`deployment/${repo.name}`) }, `Open ${repo.name}`),
      !isGood && way && !exists && link(`new/${way}`, "Back to the form"),
      !isGood && exists && repo.url && button(live, "deployer", "Try again", repo.name, "", () => again()),
      code === "update-backup" && run.by && button(live, "deployer", "Go on without a backup…", repo.name, "", skipBackup),
    ),
  ];
}

// `ship` gives the values of .env to no app that has only a Dockerfile, so the page offers what `zlayer env` does.
function unusedEnv(live, { name }, own) {
  const store = async () => {
    const { warnings } = await send("POST", path("deployments", name, "variables"), { dotenv: own.env });
    Object.assign(own, { env: "", warnings });
  };
  return h(
    "div",
    { key: "env", class: "notice" },
    h("p", null, `${name} has not got the values of your .env, because it has only a Dockerfile.`),
    h("p", { class: "buttons below" }, button(live, "operator", "Store them as variables", `of ${name}`, `${name} restarts with its variables`, store)),
  );
}

async function start(live, repo, { env = "", onSuccess }, options = {}) {
  const request = { options: { ...ASKING, ...options }, env_file: env.trim() ? env : null };
  showRun(live, await send("POST", path("repos", repo.id, "runs"), request), { env, onSuccess });
}

// What a deployment's page shows of its repository.
export function repositorySection(live, repo, redraw) {
  if (!repo?.url) return null;
  const { run, head, running } = repo;
  if (pushFormOwner !== repo.id) pushForm.reset();
  [pushFormOwner, pushForm.redraw] = [repo.id, redraw];
  const submit = () => start(live, repo, { env: pushForm.values.env }).then(() => pushForm.reset());
  const values = h("details", { key: "env" }, h("summary", null, "Give new values of .env"), pushForm.field("env", ".env", { rows: 4, hint: ENV_HINT }));
  const isOff = repo.is_disconnected && repo.state !== "running";
  const mayStart = isOff ? may(live, "admin") && !isLimited(live) : may(live, "deployer");
  const lastRun = run && [link(`run/${repo.id}`, `${nameState(run)}, ${ago(run.started_at)}`), run.commit && [" ", h("code", null, run.commit.slice(0, 7)), " ", run.subject]];
  return section(
    "Repository",
    facts([
      ["Address", [h("code", null, repo.url), " ", h("span", { class: "buttons" }, !isLimited(live) && endFollowing(live, repo))]],
      ["Branch", [h("code", null, repo.branch), head && [" at ", h("code", null, head.slice(0, 7))]]],
      ["Running commit", running && h("code", null, running)],
      ["State", isOff ? [state("disconnected", "off"), ": pushes are not deployed"] : [state(repo.state, REPO_LEVELS[repo.state] ?? "warn"), repo.message && ": ", prose(repo.message.split(". Try: ")[0])]],
      ["Last run", lastRun || ""],
    ]),
    mayStart && repo.state !== "running" && pushForm.view(isOff ? "Connect again…" : `Show the plan for ${repo.branch}`, submit, values),
  );
}

// Disconnecting can be undone. Only the second step deletes what the server needs for that.
function endFollowing(live, { id, name, files, is_disconnected, state }) {
  if (!is_disconnected && state !== "new") {
    const ask = { title: `Deploy no more pushes to ${name}?`, text: "The app keeps running, and you can connect it again on this page.", button: "Disconnect" };
    const run = () => send("POST", path("repos", id, "disconnect")).finally(() => live.readNow());
    return button(live, "admin", "Disconnect", name, `${name} gets no more pushes`, run, ask);
  }
  const ask = {
    title: `Forget the repository of ${name}?`,
    text: "The app keeps running. The deploy key and the token are deleted, and this page cannot connect the repository again.",
    details: files.length > 0 && h("p", { class: "notice wrong" }, `Only the server has ${files.join(", ")}. To save that first, type in your clone: `, command(`zlayer repo files ${name}`)),
    button: "Forget",
  };
  const run = () => send("DELETE", path("repos", id)).finally(() => live.readNow());
  return button(live, "admin", "Forget", `the repository of ${name}`, `${name} has no repository now`, run, ask);
}
