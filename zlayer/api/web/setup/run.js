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
  location.hash = href(["run", repo.id, way].filter(Boolean).join("/"));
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
  const found = live.value(key);
  const isEarlier = started?.id === id && found?.run.number < started.number;
  if (!found || isEarlier) return [heading("Deploy"), live.error(key) ? errorNotice(live.error(key)) : loading()];
  const { run, repo, text } = found;
  const isOwn = !run.ended_at && run.by === live.value(CALLER.key)?.name && may(live, "deployer");
  const cancel = () => send("POST", path("repos", id, "runs", run.number, "cancel"));
  answerForm.redraw = redraw;
  return [
    heading(
      `Deploy ${repo.name}`,
      run.question ? state("needs an answer", "warn") : state(run.state, RUN_LEVELS[run.state]),
      h("span", { class: "quiet" }, `by ${run.by || "a push"}, ${ago(run.started_at)}`),
    ),
    run.commit && h("p", { key: "commit", class: "text" }, h("code", null, run.commit.slice(0, 7)), " ", run.subject),
    started?.id === id && started.warnings.map((one) => h("p", { class: "notice", key: one }, advice(one))),
    run.waits && h("p", { class: "notice", key: "waits" }, prose(run.waits)),
    h("pre", { key: "log", class: "output", role: "log", tabindex: "0", "aria-label": "Output", own: (node) => follow(node, text) }),
    run.ended_at ? outcome(live, found, way) : isOwn && run.question && question(live, found, way),
    isOwn && h("p", { key: "cancel" }, button(live, "deployer", "Cancel", "this run", "The run was cancelled", cancel)),
  ];
}

// Keeps the end in view, unless the user has scrolled up.
function follow(node, text) {
  const shown = text || "Starting…";
  if (node.textContent === shown) return;
  const isAtEnd = node.scrollHeight - node.scrollTop - node.clientHeight < 8;
  node.textContent = shown;
  if (isAtEnd) node.scrollTop = node.scrollHeight;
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
    asked.startsWith("Trust") && h("p", null, "Compare the key above with the one that the host publishes."),
    h("div", { class: "controls" }, choice("Yes", "y", "primary"), choice("No", "n")),
  );
}

function outcome(live, { run, repo }, way) {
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
  const values = h("details", { key: "env" }, h("summary", null, "Give new values of .env"), pushForm.field("env", ".env", { rows: 4 }));
  const stop = { title: `Deploy no more pushes to ${repo.name}?`, text: "The app keeps running. The key, the token and the files that only the server has are deleted.", button: "Disconnect" };
  const remove = () => send("DELETE", path("repos", repo.id));
  const lastRun = run && [link(`run/${repo.id}`, `${run.state}, ${ago(run.started_at)}`), run.commit && [" ", h("code", null, run.commit.slice(0, 7)), " ", run.subject]];
  return section(
    "Repository",
    facts([
      ["Address", [h("code", null, repo.url), " ", h("span", { class: "buttons" }, !isLimited(live) && button(live, "admin", "Disconnect", repo.name, `${repo.name} is no longer followed`, remove, stop))]],
      ["Branch", [h("code", null, repo.branch), head && [" at ", h("code", null, head.slice(0, 7))]]],
      ["Running commit", running && h("code", null, running)],
      ["State", [state(repo.state, REPO_LEVELS[repo.state] ?? "warn"), " ", prose(repo.message.split(". Try: ")[0])]],
      ["Last run", lastRun || ""],
    ]),
    may(live, "deployer") && repo.state !== "running" && pushForm.view(`Show the plan for ${repo.branch}`, submit, values),
  );
}
