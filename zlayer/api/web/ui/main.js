// The page: selects the view, requests its data, and shows whether the node responds.

import { CALLER, closeQuestion, forgetError, ignoreRepeats, isLimited, may, overlays } from "./actions.js";
import * as activity from "./activity.js";
import { SIGNED_OUT, send, token } from "./api.js";
import * as change from "./change.js";
import * as deploy from "./deploy.js";
import * as deployment from "./deployment.js";
import { h, show } from "./dom.js";
import { NODE } from "./feeds.js";
import * as jobs from "./jobs.js";
import { Live } from "./live.js";
import { login, report } from "./login.js";
import * as logs from "./logs.js";
import * as newApp from "./new_app.js";
import * as node from "./node.js";
import * as nodes from "./nodes.js";
import * as overview from "./overview.js";
import * as palette from "./palette.js";
import { state } from "./parts.js";
import * as run from "./run.js";
import * as service from "./service.js";
import * as settings from "./settings.js";
import * as shell from "./shell.js";
import * as signin from "./signin.js";
import * as storage from "./storage.js";
import * as timeline from "./timeline.js";
import * as why from "./why.js";

const VIEWS = { "": overview, activity, change, deploy, deployment, job: jobs, logs, new: newApp, node, nodes, run, service, settings, shell, storage, timeline, why };
const MOVED = { timeline: "activity", jobs: "activity", certificates: "nodes" }; // addresses without further segments
const PLACES = [
  ["", "Services", ["deployment", "service", "shell", "logs", "why", "deploy", "change", "run"]],
  ["activity", "Activity", ["timeline", "job"]],
  ["nodes", "Nodes", ["node"]],
  ["storage", "Storage", []],
  ["settings", "Settings", []],
  ["new", "New app", []],
];
const THEMES = { "": "Automatic", light: "Light", dark: "Dark" };
const THEME = "zlayer.theme";

const live = new Live(scheduleDraw);
let place = { name: "", parts: [] };
let isDue = false;
let version; // the server's version when the page was loaded

function scheduleDraw() {
  if (isDue) return;
  isDue = true;
  requestAnimationFrame(() => {
    isDue = false;
    draw();
  });
}

// An error of the page itself must not look like a node that does not respond.
function draw() {
  try {
    render();
  } catch (error) {
    const again = h("button", { type: "button", onclick: () => location.reload() }, "Reload");
    show(
      document.body,
      h("main", { key: "fault" }, h("h1", null, "This page failed"), h("p", null, String(error)), again),
    );
    throw error;
  }
}

function render() {
  const isSignedOut = live.authError !== null;
  const view = VIEWS[place.name];
  document.title = isSignedOut ? "Sign in – zlayer" : `${view.title(place.parts)} – zlayer`;
  const content = isSignedOut
    ? login(onSignedIn, scheduleDraw)
    : h("main", { id: "main", key: location.hash }, view.view(live, place.parts, scheduleDraw));
  show(document.body, [
    h("a", { class: "skip", href: "#main", onclick: skip }, "Skip to the content"),
    bar(isSignedOut),
    connectionBanner(),
    content,
    overlays(scheduleDraw),
    !isSignedOut && palette.palette(live),
  ]);
}

function bar(isSignedOut) {
  const [here, caller] = [live.value("node"), live.value(CALLER.key)];
  return h(
    "header",
    { class: "bar", key: "bar" },
    h("p", { class: "brand" }, "zlayer", here && h("span", { class: "node" }, here.node)),
    !isSignedOut && h("nav", { "aria-label": "Pages" }, PLACES.filter(isPermitted).map(navigationLink)),
    h(
      "div",
      { class: "tools" },
      !isSignedOut &&
        h("button", { type: "button", "aria-keyshortcuts": "Control+K", onclick: palette.open }, "Search ", h("kbd", { class: "more" }, "Ctrl K")),
      theme(),
      !isSignedOut && caller && h("span", { class: "quiet caller more", key: "caller" }, `${caller.name} (${caller.roles.join(", ")})`),
      token.get() !== "" && !isSignedOut && h("button", { type: "button", onclick: signOut }, "Sign out"),
    ),
  );
}

function isPermitted([name]) {
  if (name === "new") return may(live, "deployer");
  return !["nodes", "settings"].includes(name) || !isLimited(live);
}

function navigationLink([name, text, below]) {
  const isHere = place.name === name || below.includes(place.name);
  return h("a", { key: name, href: `#/${name}`, "aria-current": isHere && "page" }, text);
}

function theme() {
  const chosen = document.documentElement.dataset.theme ?? "";
  const options = Object.entries(THEMES).map(([value, text]) => h("option", { key: value, value }, text));
  const onchange = (event) => applyTheme(event.currentTarget.value);
  return [
    h("label", { for: "theme", class: "unseen" }, "Colours"),
    h("select", { id: "theme", class: "more", value: chosen, onchange }, options),
  ];
}

function applyTheme(name) {
  if (name in THEMES && name) document.documentElement.dataset.theme = name;
  else delete document.documentElement.dataset.theme;
  localStorage.setItem(THEME, name);
}

// Always in the document, so that screen readers announce its text.
function connectionBanner() {
  const now = live.value("node")?.version;
  version ??= now;
  const isOld = now !== undefined && now !== version;
  const text = live.lostAt
    ? [
        state("no connection", "wrong"),
        " The node does not respond; the page shows its last known state. Retrying…",
      ]
    : isOld && [
        `zlayer was updated to ${now}. `,
        h("button", { type: "button", onclick: () => location.reload() }, "Reload"),
      ];
  return h(
    "div",
    { class: text ? `lost ${live.lostAt ? "wrong" : "busy"}` : "unseen", key: "lost", role: "status" },
    text,
  );
}

function skip(event) {
  event.preventDefault();
  document.querySelector("h1")?.focus();
}

function onSignedIn() {
  live.reset();
  navigate();
}

async function signOut() {
  await send("POST", "/auth/sign-out").catch(() => {}); // an older server has no such route; the token expires
  token.forget();
  window.dispatchEvent(new Event(SIGNED_OUT));
  onSignedIn();
}

async function finishSignIn(code) {
  try {
    history.replaceState(null, "", await signin.finish(code));
    report(null);
  } catch (error) {
    report(error);
  }
  onSignedIn();
}

// Addresses are #/VIEW/SEGMENT…. Links of `zlayer ui` are #token=…, those of a sign-in #sign-in=… and #signed-in=….
// None of these may stay in the browser's history.
function navigate() {
  const [, kind, text] = /^#(token|sign-in|signed-in)=(.+)$/.exec(location.hash) ?? [];
  if (kind) history.replaceState(null, "", "#/");
  if (kind === "token") token.set(decoded(text));
  if (kind === "sign-in") return void signin.start(decoded(text));
  if (kind === "signed-in") return void finishSignIn(decoded(text));
  const [first, ...parts] = location.hash.replace(/^#\/?/, "").split("/").map(decoded);
  const name = (!parts.some(Boolean) && MOVED[first]) || first;
  const isMove = place.name !== name || place.parts.join("/") !== parts.join("/");
  place = name in VIEWS ? { name, parts: parts.filter(Boolean) } : { name: "", parts: [] };
  if (isMove) {
    forgetError();
    closeQuestion();
  }
  useFeeds();
  draw();
  if (isMove) {
    document.querySelector("h1")?.focus({ preventScroll: true });
    window.scrollTo(0, 0);
  }
}

const useFeeds = () =>
  live.useFeeds([NODE, CALLER, ...VIEWS[place.name].feeds(place.parts), ...palette.feeds()]);

function decoded(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

applyTheme(localStorage.getItem(THEME) ?? "");
ignoreRepeats();
window.addEventListener("hashchange", navigate);
palette.listen(() => {
  useFeeds();
  draw();
});
navigate();
