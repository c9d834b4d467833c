// The data of a service: its volumes, backups and restores.

import { backUp, findChanges, restore, verify } from "./actions.js";
import { now } from "./api.js";
import { h } from "./dom.js";
import { VOLUMES, backups, events, moments, volumeUse } from "./feeds.js";
import { ago, bytes, time } from "./format.js";
import { command, empty, errorNotice, loading, section, state, table } from "./parts.js";

const MAX_MEASURED = 10; // volumes; a node walks through all files of each
const FAILURE_SHOWN_S = 86400; // how long a failed restore is shown
const SHOWN_BACKUPS = 5; // older ones are folded
const SEARCHED_S = 86400; // how far back large changes are searched
const SHOWN_MARKS = 50;

const searches = new Map(); // by service: the result of its last search for large changes

// The volumes of a service, with the folders of the node that a restore has replaced. The API names no services for
// folders, and no users while the replicas are stopped.
function volumesAndFolders(live, { deployment, name }) {
  const isUsed = ({ users }) => !users.length || users.some((user) => user.startsWith(`${deployment}.${name}.`));
  const isFolder = (one) => one.name.startsWith(`${deployment.toLowerCase()}/:`) && isUsed(one);
  return (live.value(VOLUMES.key) ?? []).filter((one) => one.services.includes(`${deployment}/${name}`) || isFolder(one));
}

// The running operation on the service's data, else how the last restores ended. All of it comes from the node, so it
// is also right after a reload or a lost connection, and for restores by the command line.
export function dataNotices(live, service) {
  const volumes = volumesAndFolders(live, service);
  if (!volumes.length) return null;
  const id = `${service.deployment}/${service.name}`;
  const feed = events(service.deployment, service.name);
  live.addFeeds([feed]);
  const notice = (key, ...children) => h("p", { class: "notice data", role: "status", key }, children);
  const active = volumes.find((one) => one.activity);
  if (active) return notice("activity", `The data of ${id} ${active.activity}. This continues if you leave the page.`);
  const formers = volumes.flatMap((one) => one.formers);
  const [last] = formers.filter((one) => one.backup && one.command.includes(` ${id.toLowerCase()} `)).sort((one, other) => other.at - one.at);
  const failure = live.value(feed.key)?.findLast((one) => one.kind === "not-restored");
  const when = ({ at }) => `${time(at)} (${ago(at)})`;
  const source = last && (last.backup.includes(":") ? `the moment ${time(Date.parse(last.backup) / 1000)}` : `backup ${last.backup}`);
  const outcome =
    last?.why === "an undo"
      ? `${when(last)}: the restore of ${source} was undone. To get the restored data again: `
      : last && `${when(last)}: ${id} was restored from ${source}. To undo that: `;
  return [
    failure?.at > Math.max(last?.at ?? 0, now() - FAILURE_SHOWN_S) && notice("failure", `${when(failure)}: ${failure.message}.`),
    last && notice("restore", outcome, command(last.command)),
  ];
}

// Returns nothing for a service without volumes and backups.
export function dataSections(live, service) {
  const id = `${service.deployment}/${service.name}`;
  const volumes = (live.value(VOLUMES.key) ?? []).filter((one) => one.services.includes(id));
  const { key } = backups(service.deployment, service.name);
  const found = live.value(key);
  if (!volumes.length && !found?.length) return null;
  const feed = moments(service.deployment, service.name);
  live.addFeeds([feed]);
  const targets = live.value(feed.key)?.targets ?? [];
  return [
    volumes.length > 0 && section("Volumes", volumeTable(live, volumes)),
    targets.length > 0 && section("Moments", spanList(targets), markList(live, service)),
    section(
      "Backups",
      live.error(key) ? errorNotice(live.error(key)) : found ? backupList(live, service, found, targets) : loading(),
    ),
  ];
}

function volumeTable(live, volumes) {
  live.addFeeds(volumes.slice(0, MAX_MEASURED).map((one) => volumeUse(one.name)));
  const size = (one) => {
    const use = live.value(volumeUse(one.name).key)?.use;
    return [bytes(use?.used_bytes), use?.size_bytes ? ` of ${bytes(use.size_bytes)}` : ""];
  };
  const messageOf = (one) => one.problem || one.standby?.problem;
  const columns = [
    { name: "Volume", cell: (one) => one.name },
    { name: "Node", cell: (one) => one.node || "–" },
    { name: "Size", kind: "number", cell: size },
    volumes.some(messageOf) && { name: "Message", kind: "text", cell: messageOf },
  ];
  return table("Volumes", columns.filter(Boolean), volumes, (one) => one.name);
}

// The histories of a continuous backup, the newest first.
function spanList(targets) {
  const spans = targets.flatMap((known) => known.spans.map((span) => ({ ...span, known })).reverse());
  const columns = [
    { name: "Target", cell: (one) => one.known.target },
    { name: "Any moment from", cell: (one) => time(one.since) },
    { name: "To", cell: (one) => `${time(one.until)} (${ago(one.until)})` },
    { name: "Proof", kind: "text", cell: ({ known, history }) => proof(known.tested_history === history ? known : {}) },
  ];
  const waiting = (one) => `Changes have waited for ${one.target || "a target"} since ${time(one.waiting_since)}. ${one.problem}`;
  return [
    targets.filter((one) => one.waiting_since).map((one) => h("p", { class: "notice", key: one.target }, waiting(one))),
    spans.length
      ? table("Moments", columns, spans, (one) => `${one.known.target} ${one.history} ${one.since}`)
      : empty("No moment can be restored until the first base is complete."),
  ];
}

// The moments before large changes. The node reads them from the target, so only a button starts the search.
function markList(live, service) {
  const id = `${service.deployment}/${service.name}`;
  const found = searches.get(id);
  const isBusy = volumesAndFolders(live, service).some((one) => one.activity);
  const moment = ({ before, text }) => ({ id: `the moment before “${text}”`, made_at: before, at: before });
  const columns = [
    { name: "Just before", cell: (one) => time(one.before) },
    { name: "Change", kind: "text", cell: (one) => one.text },
    { name: "Actions", kind: "buttons", cell: (one) => restore(live, service, moment(one), isBusy) },
  ];
  const shown = found?.marks.slice(-SHOWN_MARKS).reverse();
  return [
    shown?.length > 0 && table("Large changes", columns, shown, (one) => `${one.before} ${one.text}`),
    shown?.length === 0 && empty(`Since ${time(found.since)}, no table was dropped, and none lost 1,000 rows at once.`),
    found?.marks.length > SHOWN_MARKS && empty("For earlier ones: ", command(`zlayer backup ls ${id} --changes`)),
    h("div", { class: "buttons below", key: "buttons" }, findChanges(live, service, now() - SEARCHED_S, (marks) => searches.set(id, marks))),
  ];
}

function backupList(live, service, found, targets) {
  const isBusy = volumesAndFolders(live, service).some((one) => one.activity);
  const sizeOf = (one) => [...one.parts, ...one.files].reduce((sum, part) => sum + part.read_bytes, 0);
  const columns = [
    { name: "Backup", cell: (one) => h("code", null, one.id) },
    { name: "Made", kind: "short", cell: (one) => ago(one.made_at) },
    { name: "Method", kind: "more", cell: (one) => one.method },
    { name: "Target", kind: "more", cell: (one) => one.target },
    { name: "Size", kind: "number more", cell: (one) => bytes(sizeOf(one)) },
    { name: "Proof", kind: "text", cell: proof },
    { name: "Actions", kind: "buttons", cell: (one) => [verify(live, service, one), restore(live, service, one, isBusy)] },
  ];
  const list = (label, some) => table(label, columns, some, (one) => one.id);
  const older = found.slice(SHOWN_BACKUPS);
  return [
    found.length ? list("Backups", found.slice(0, SHOWN_BACKUPS)) : empty(targets.length ? "There is no dump." : state("This data is in no backup.", "warn")),
    older.length > 0 && h("details", { key: "older" }, h("summary", null, `${older.length} older`), list("Older backups", older)),
    h("div", { class: "buttons below", key: "buttons" }, backUp(live, service)),
  ];
}

// The result of restoring the backup as a test.
function proof({ proof: result }) {
  if (!result) return state("not tested", "off");
  const word = result.problem ? state("failed", "wrong") : state(result.is_healthy ? "proven" : "restored", "good");
  return [word, ` ${ago(result.at)}`, h("div", { class: "quiet" }, result.problem || result.found)];
}
