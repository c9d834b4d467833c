// Buttons that change something on the node, the question before some of them, and the result. The page only draws
// buttons that the caller's role permits.

import { NoResponseError, deletion, get, missingBackup, path, send, sendAndWait } from "./api.js";
import { changeList, commitOf } from "./changes.js";
import { h, show } from "./dom.js";
import { ago, time } from "./format.js";
import { command, prose } from "./parts.js";

const ROLES = ["reader", "deployer", "operator", "admin"]; // each includes those before it
const SHOWN_MS = 8000; // how long a result stays

export const CALLER = { key: "caller", every_s: 60, read: () => get(path("auth", "verify")) };

export const may = (live, role) =>
  (live.value("caller")?.roles ?? []).some((one) => ROLES.indexOf(one) >= ROLES.indexOf(role));

// Whether the caller may use only some deployments, and nothing of the cluster itself.
export const isLimited = (live) => live.value("caller")?.deployments.length > 0;

const LOST = "The connection was lost, so this may or may not have been done. Check the page before you repeat it.";

const running = new Set(); // labels of the actions whose response has not arrived
let question = null; // {title, text, details, field, button, run, cancel}
let result = { text: "" }; // of the last action
let redraw = () => {};

const ofService = (one, action) => path("deployments", one.deployment, "services", one.name, action);

// `run` returns a promise; `done` is the text after it, or makes that text from its result.
export function button(live, role, text, name, done, run, ask, isBlocked = false) {
  const act = (value) => perform(`${text} ${name}`, done, () => run(value));
  return plainButton(live, role, text, name, () => (ask ? open({ ...ask, run: act }) : act()), isBlocked);
}

// With `aria-disabled` instead of `disabled`, the button keeps the keyboard's focus.
function plainButton(live, role, text, name, start, isBlocked = false) {
  if (!may(live, role)) return null;
  const label = `${text} ${name}`;
  const isDisabled = () => isBlocked || running.has(label);
  const onclick = (event) => {
    event.currentTarget.closest("[popover]")?.hidePopover();
    if (!isDisabled()) start();
  };
  return h("button", { type: "button", key: text, "aria-label": label, "aria-disabled": isDisabled() && "true", onclick }, text);
}

// Runs an action and shows its result, unless the action with this label is still running.
export async function perform(label, done, run) {
  if (running.has(label)) return;
  running.add(label);
  report(`${label}: working…`, "busy");
  try {
    const answer = await run();
    report(typeof done === "function" ? done(answer) : done, "good");
  } catch (error) {
    reportError(label, error, LOST);
  } finally {
    running.delete(label);
  }
}

// `lost`: the text if the node sent no response.
function reportError(label, error, lost) {
  const text = error.fix ? `${error.message}. Try: ${error.fix}` : error.message;
  report(`${label}: ${error instanceof NoResponseError ? lost : text}`, "wrong");
}

// An error stays until the user closes it or leaves its page.
export const forgetError = () => result.level === "wrong" && report("");

// Drops the second click of a double click, and the repetitions of a held Enter key. They would repeat a fast action, or
// press the button that has appeared in the same place, such as "Deploy" after "Show changes".
export function ignoreRepeats() {
  const ignore = (isRepeat) => (event) => {
    if (!isRepeat(event)) return;
    event.preventDefault();
    event.stopPropagation();
  };
  document.addEventListener("click", ignore(({ detail, target }) => detail > 1 && target.closest("button, a, [role=option]")), true);
  document.addEventListener("keydown", ignore(({ repeat, key, target }) => repeat && key === "Enter" && target.matches("button, input")), true);
}

export function report(text, level) {
  const shown = { text, level };
  result = shown;
  redraw();
  if (level === "good") setTimeout(() => result === shown && report(""), SHOWN_MS);
}

function open(asked) {
  question?.cancel?.();
  question = asked;
  redraw();
}

// A question belongs to the page on which it was asked.
export const closeQuestion = () => question && open(null);

const sentence = (text) => `${text[0].toUpperCase()}${text.slice(1)}.`;

// Asks a question, and resolves to whether the user has agreed.
export const confirmed = (asked) => new Promise((resolve) => open({ ...asked, run: () => resolve(true), cancel: () => resolve(false) }));

deletion.confirm = (refusal) =>
  confirmed({
    title: "Delete these files?",
    text: sentence(refusal.message),
    details: [
      h("ul", null, refusal.files.map((file) => h("li", { key: file }, h("code", null, file)))),
      refusal.alternatives.map((way) => h("p", { class: "quiet" }, sentence(way))),
    ],
    field: { label: "Type delete to confirm", type: "text", pattern: "delete" },
    button: "Delete files and continue",
  });

missingBackup.confirm = (refusal) =>
  confirmed({
    title: "Update without a backup?",
    text: `${refusal.message}.`,
    details: h("p", { class: "quiet" }, "If the update damages the data, only an older backup can bring it back."),
    button: "Update without a backup",
  });

const nameOf = (one) => `${one.deployment}/${one.name}`;

export function restart(live, one) {
  const name = nameOf(one);
  return button(live, "operator", "Restart", name, `${name} restarts, one replica after the other`, () =>
    sendAndWait(ofService(one, "restart")), // a new image may need a backup first
  );
}

export function scale(live, one) {
  const name = nameOf(one);
  const run = (value) => send("POST", ofService(one, "scale"), { replicas: Number(value) });
  const field = { label: "Replicas", type: "number", min: 0, max: 10000, value: one.desired_replicas };
  const ask = { title: `Scale ${name}`, field, button: "Scale" };
  return button(live, "operator", "Scale", name, `${name} gets another number of replicas`, run, ask);
}

export function stopOrStart(live, one) {
  const name = nameOf(one);
  if (one.status === "stopped") {
    const done = (started) => (started.warnings?.length ? started.warnings.join(". ") : `${name} starts`);
    return button(live, "operator", "Start", name, done, () => send("POST", ofService(one, "start")));
  }
  const ask = { title: `Stop ${name}?`, text: "Its requests get status 503 until you start it.", button: "Stop" };
  const run = () => send("POST", ofService(one, "scale"), { replicas: 0 });
  return button(live, "operator", "Stop", name, `${name} stops`, run, ask);
}

export function runNow(live, one) {
  const name = nameOf(one);
  const run = () => send("POST", path("jobs", `${one.deployment}.${one.name}`, "trigger"));
  return button(live, "operator", "Run now", name, `A run of ${name} has started`, run);
}

// `to`: a revision; 0 is the last good one that differs. The question shows the node's plan, and the roll-back fails
// if the deployment has changed since.
export function rollBack(live, name, to = 0) {
  const route = path("deployments", name, "undo");
  const text = to ? `Roll back to ${to}` : "Roll back";
  const ask = async (label) => {
    const [plan, revisions] = await Promise.all([get(route, { to }), get(path("deployments", name, "revisions"))]);
    if (!plan.is_changed) throw new Error(`${name} has the spec of that revision already`);
    const describe = (number) => {
      const commit = commitOf(revisions, number);
      return commit ? `revision ${number} (commit ${commit})` : `revision ${number}`;
    };
    const query = plan.losses.some((one) => one.confirmed_by === "accepts_losses") ? "?accepts_losses=true" : "";
    const changesData = plan.losses.some((one) => one.confirmed_by === "upgrades_data");
    const data = changesData ? "" : " The data in volumes stays as it is.";
    const run = () => send("POST", route + query, { to: plan.restores }, { "If-Match": `"${plan.revision}"` });
    return {
      title: `Roll ${name} back to revision ${plan.restores}?`,
      text: `From ${describe(plan.revision)} to ${describe(plan.restores)}.${data}`,
      details: [plan.losses.map((one) => h("p", { class: "notice wrong" }, one.what)), changeList(plan.fields)],
      button: "Roll back",
      run: () => perform(label, `${name} goes back to revision ${plan.restores}`, run),
    };
  };
  return askFirst(live, "deployer", text, name, ask);
}

// After the automatic roll-back of revision 2, no other good revision exists.
export const canRollBack = ({ revision, rolled_back_from }) => revision > 1 && rolled_back_from !== 2;

// A button whose question needs the node's answers. `ask` gets the action's label, and resolves to the question.
export function askFirst(live, role, text, name, ask) {
  const label = `${text} ${name}`;
  const refuse = (error) => reportError(label, error, "The node does not respond. Nothing was changed.");
  const start = () => {
    const place = location.hash;
    running.add(label);
    ask(label).then((asked) => place === location.hash && open(asked), refuse).finally(() => running.delete(label));
  };
  return plainButton(live, role, text, name, start);
}

export function backUp(live, one) {
  const name = nameOf(one);
  const run = () => sendAndWait(ofService(one, "backups"), {});
  return button(live, "operator", "Back up now", name, (backup) => `${name} is in the backup ${backup.id}`, run);
}

export function verify(live, one, { id }) {
  const run = async () => {
    const { proof } = await sendAndWait(`${ofService(one, "backups")}/verify`, { backup: id });
    if (proof.problem) throw new Error(`The backup ${id} failed its test: ${proof.problem}`);
  };
  return button(live, "operator", "Test", `${nameOf(one)} ${id}`, `The backup ${id} can be restored`, run);
}

// `keep` gets the large changes since that time.
export function findChanges(live, one, since, keep) {
  const run = () => sendAndWait(`${ofService(one, "backups")}/changes`, { since }).then(keep);
  return button(live, "operator", "Find large changes", nameOf(one), `The changes of ${nameOf(one)} were searched`, run);
}

// Restores a backup; with `at`, that moment, which `id` describes.
export function restore(live, one, { id, made_at, at }, isBlocked) {
  const name = nameOf(one);
  const run = () => sendAndWait(ofService(one, "restore"), { ...(at ? { at } : { backup: id }), is_beside: false });
  const text = `${name} stops for a moment, and gets its data of ${time(made_at)} (${ago(made_at)}). Its present data is kept for 7 days. To bring that back:`;
  const field = { label: `Type ${one.name} to confirm`, type: "text", pattern: one.name };
  const ask = { title: `Restore ${name}?`, text, details: command(`zlayer restore ${name} --undo`), field, button: "Restore" };
  const done = ({ unchanged_volumes: left, emptied_tables: emptied }) =>
    `${name} has the data of ${id}${left.length ? `, except in ${left.join(", ")}, which that backup lacks` : ""}` +
    (emptied.length ? `. Its unlogged tables are empty: ${emptied.join(", ")}` : "");
  return button(live, "operator", "Restore", `${name} ${id}`, done, run, ask, isBlocked);
}

// Buttons for a rolling update that waits for a decision.
export function decide(live, name, service) {
  const post = (action) => () => send("POST", path("deployments", name, action), { service });
  return [
    button(live, "deployer", "Promote", `${name}/${service}`, `The update of ${name}/${service} continues`, post("promote")),
    rollBack(live, name),
  ];
}

// `isPasted`: the app was made from a pasted compose file; undefined: the caller does not know.
export function remove(live, deployment, isPasted) {
  const { name, revision, services, branch } = deployment;
  const run = async () => {
    await send("DELETE", path("deployments", name), undefined, { "If-Match": `"${revision}"` });
    if (location.hash.split("/")[2] === name) location.hash = "#/"; // its pages no longer exist
  };
  const text = `This deletes ${services.join(", ")}. ${branch ? "Its volumes are deleted, too." : "Its volumes and secrets stay until you remove them under Storage."}`;
  const field = { label: `Type ${name} to confirm`, type: "text", pattern: name };
  const pasted = isPasted ? "Its pasted compose file is deleted, too." : "If it was made from a pasted compose file, that file is deleted, too.";
  const details = !branch && isPasted !== false && h("p", null, pasted);
  const ask = { title: `Delete ${name}?`, text, details, field, button: "Delete" };
  return button(live, "operator", "Delete", name, `${name} is being deleted`, run, ask);
}

// Further buttons, which `⋯` opens.
export function menu(name, ...buttons) {
  const shown = buttons.filter(Boolean);
  if (!shown.length) return null;
  const id = `menu ${name}`.replaceAll(" ", "-");
  return h(
    "span",
    { class: "menu", key: "menu" },
    h("button", { type: "button", popovertarget: id, "aria-label": `More actions for ${name}` }, "⋯"),
    h("div", { id, popover: "auto", ontoggle: placeMenu }, shown),
  );
}

// Places an open menu below its button, inside the window.
function placeMenu({ newState, currentTarget: node }) {
  if (newState !== "open") return;
  const { left, bottom } = node.previousSibling.getBoundingClientRect();
  node.style.left = `${Math.max(8, Math.min(left, innerWidth - node.offsetWidth - 8))}px`;
  node.style.top = `${Math.max(8, Math.min(bottom + 4, innerHeight - node.offsetHeight - 8))}px`;
}

// The question and the result. Always in the document, so that screen readers announce the result.
export function overlays(scheduleDraw) {
  redraw = scheduleDraw;
  return [
    question && h("dialog", { key: question.title, "aria-labelledby": "question", own: drawQuestion }),
    h(
      "p",
      { key: "result", role: "status", class: `result ${result.level ?? ""}`, hidden: !result.text },
      prose(result.text),
      result.level === "wrong" && h("button", { type: "button", onclick: forgetError }, "Close"),
    ),
  ];
}

function drawQuestion(node) {
  const { title, text, details, field, button: confirm, run } = question;
  const close = () => open(null);
  const submit = (event) => {
    event.preventDefault();
    if (!question) return; // confirmed already; the dialog stays until the next frame
    const value = event.currentTarget.elements.value?.value;
    question = null; // so that it does not count as cancelled
    close();
    run(value);
  };
  const { label, ...attributes } = field ?? {};
  node.onclose = close; // after Escape
  show(node, [
    h(
      "form",
      { onsubmit: submit },
      h("h2", { id: "question" }, title),
      text && h("p", null, text),
      details,
      field && h("label", { for: "value" }, label),
      field && h("input", { id: "value", name: "value", required: true, autocomplete: "off", ...attributes }),
      h(
        "div",
        { class: "controls" },
        h("button", { type: "submit", class: "primary" }, confirm),
        h("button", { type: "button", onclick: close }, "Cancel"),
      ),
    ),
  ]);
  if (!node.open) node.showModal();
}
