// Settings of the cluster: backup targets, the recovery key, and addresses for notifications.

import { CALLER, button, confirmed, isLimited, may, report } from "./actions.js";
import { SIGNED_OUT, path, send, sendAndWait } from "./api.js";
import { h } from "./dom.js";
import { BACKUP_TARGETS, DATA_BACKUPS, NODE, NOTICE_TARGETS } from "./feeds.js";
import { Form } from "./form.js";
import { ago } from "./format.js";
import { command, empty, errorNotice, heading, link, loading, section, state, table } from "./parts.js";

// By the scheme of a target's address, as `CREDENTIALS` in model/storage/data.py
const CREDENTIALS = {
  "s3": [["AWS_ACCESS_KEY_ID", "Access key"], ["AWS_SECRET_ACCESS_KEY", "Secret key"]],
  "b2": [["B2_ACCOUNT_ID", "Key ID"], ["B2_ACCOUNT_KEY", "Application key"]],
  "azure": [["AZURE_ACCOUNT_NAME", "Account name"], ["AZURE_ACCOUNT_KEY", "Account key"]],
  "rest": [["REST_USER", "User name"], ["REST_PASSWORD", "Password"]]
};

const targetForm = new Form("target", { name: "offsite", address: "", hasAll: true });
const noticeForm = new Form("notice", { name: "phone", address: "", isHeartbeat: false });
let recoveryKey = ""; // only until the user leaves the page

for (const event of ["hashchange", SIGNED_OUT]) window.addEventListener(event, () => (recoveryKey = ""));

export const title = () => "Settings";
export const feeds = () => [];

export function view(live, [part], redraw) {
  const head = heading("Settings");
  if (live.isLoading(CALLER.key)) return [head, loading()];
  if (isLimited(live)) return [head, empty("Settings concern all apps, and your token is limited to some.")];
  live.addFeeds([BACKUP_TARGETS, DATA_BACKUPS, NOTICE_TARGETS]);
  targetForm.redraw = noticeForm.redraw = redraw;
  const parts = { backups: backups(live), key: keySection(live), notifications: notifications(live) };
  const names = Object.keys(parts).sort((one, other) => (other === part) - (one === part)); // the linked part is first
  return [
    head,
    !may(live, "admin") && h("p", { class: "notice", key: "role" }, "Only an admin may change these settings."),
    names.map((name) => parts[name]),
  ];
}

// The table of a feed, or the reason why it has no rows.
function listing(live, feed, label, columns, none) {
  if (live.error(feed.key)) return errorNotice(live.error(feed.key));
  const rows = live.value(feed.key);
  return !rows ? loading() : rows.length ? table(label, columns, rows, (one) => one.name) : empty(none);
}

// Resolves to whether the name is free, or the user gives up what has it.
async function mayTake(feed, name, describe) {
  const existing = (await feed.read()).find((one) => one.name === name);
  return !existing || confirmed({ title: `Replace ${name}?`, text: describe(existing), button: "Replace" });
}

function backups(live) {
  const columns = [
    { name: "Target", cell: (one) => one.name },
    { name: "Address", kind: "text", cell: (one) => h("code", null, one.address) },
    { name: "Gets", cell: (one) => (one.has_all ? "all services with data" : "services whose file asks for backups") },
    { name: "Actions", kind: "buttons", cell: (one) => [!one.has_all && coverAll(live, one), removeTarget(live, one)] },
  ];
  const unprotected = live.value(DATA_BACKUPS.key)?.unprotected ?? [];
  const names = unprotected.map((name, index) => [index > 0 && ", ", link(`service/${name}`, name)]);
  return section(
    "Backups",
    listing(live, BACKUP_TARGETS, "Backup targets", columns, "There is no backup target, so no app's data is backed up."),
    names.length > 0 && h("p", { class: "notice", key: "unprotected" }, "In no backup yet: ", names),
    live.value(DATA_BACKUPS.key)?.is_key_missing &&
      h("p", { class: "notice wrong", key: "key" }, "No backup counts as good until you ", link("settings/key", "save the recovery key"), "."),
    may(live, "admin") && addTarget(live),
  );
}

function coverAll(live, { name }) {
  const run = () => sendAndWait(path("backup-targets", name), { address: "", has_all: true }, {}, "PUT").finally(() => live.readNow());
  return button(live, "admin", "Back up all", `to ${name}`, "All services with data are backed up each night, the first time now", run);
}

function removeTarget(live, { name, only_backups }) {
  const ask = {
    title: `Forget the target ${name}?`,
    text: "Its backups stay there, but no new ones are made.",
    details: only_backups.length > 0 && h("p", { class: "notice wrong" }, `Only ${name} has backups of ${only_backups.join(", ")}.`),
    button: "Forget",
  };
  const run = () => send("DELETE", path("backup-targets", name)).finally(() => live.readNow());
  return button(live, "admin", "Remove", `the target ${name}`, `${name} was removed`, run, ask);
}

// The server's advice for refused credentials is a command, which this form replaces.
function adviseInForm(error) {
  if (error.fix?.startsWith("check the credentials")) error.fix = error.fix.replace(/: `zlayer .*?again/, " above, and test again");
  throw error;
}

function addTarget(live) {
  const { values } = targetForm;
  const [name, address] = [values.name.trim(), values.address.trim()];
  const scheme = address ? address.split(":")[0] : "s3";
  const fields = Object.hasOwn(CREDENTIALS, scheme) ? CREDENTIALS[scheme] : [];
  const submit = async () => {
    const describe = (old) => `${name} has the address ${old.address}. The new address and credentials replace the stored ones.`;
    if (!(await mayTake(BACKUP_TARGETS, name, describe))) return;
    const credentials = Object.fromEntries(fields.map(([key]) => [key, values[key]?.trim()]).filter(([, value]) => value));
    const added = await sendAndWait(path("backup-targets", name), { address, credentials, has_all: values.hasAll }, {}, "PUT").catch(adviseInForm);
    targetForm.reset();
    live.readNow();
    report(`${added.name}: wrote, read and removed a test file`, "good");
  };
  const credential = ([key, label], index) =>
    targetForm.field(key, label, { required: scheme !== "rest", ...(index > 0 && { type: "password", autocomplete: "new-password" }) });
  return targetForm.view(
    "Test and add the target",
    submit,
    h("h3", null, "Add a backup target"),
    targetForm.field("name", "Name", { required: true }),
    targetForm.field("address", "Address", {
      required: true,
      placeholder: "s3:https://HOST/BUCKET",
      hint: "Choose a place that survives the loss of this server: s3:https://HOST/BUCKET, b2:BUCKET, azure:CONTAINER, sftp:USER@HOST:/FOLDER or rest:https://HOST/.",
    }),
    fields.map(credential),
    targetForm.checkbox("hasAll", "Back up every service with data each night, the first time now"),
  );
}

function keySection(live) {
  const fetchKey = async () => {
    const place = location.hash;
    const { word } = await send("POST", path("backups", "key"), {});
    if (place === location.hash) recoveryKey = word;
    live.readNow();
  };
  const isUnknown = live.value(NODE.key)?.is_backup_key_known === false;
  return section(
    "Recovery key",
    h(
      "div",
      { class: "form" },
      h("p", null, "Backups are encrypted. If this server is lost, only the recovery key opens them. Save it now, in a password manager or on paper."),
      isUnknown && !recoveryKey && h("p", { class: "notice" }, "Nobody has seen the key yet."),
      recoveryKey
        ? [h("p", { id: "recovery-key" }, command(recoveryKey)), h("p", { class: "quiet" }, "This key and a backup together reveal every secret, so keep them apart.")]
        : h("p", null, button(live, "admin", "Show the key", "for recovery", "Save the key outside of this server", fetchKey)),
    ),
  );
}

function notifications(live) {
  const columns = [
    { name: "Name", cell: (one) => one.name },
    { name: "Receiver", cell: (one) => (one.channel === "heartbeat" ? `${one.service} (heartbeat)` : one.service) },
    { name: "State", kind: "text", cell: (one) => (one.problem ? [state("failing", "wrong"), " ", one.problem] : one.sent_at ? `last sent ${ago(one.sent_at)}` : "") },
    { name: "Actions", kind: "buttons", cell: (one) => noticeButtons(live, one) },
  ];
  return section(
    "Notifications",
    listing(live, NOTICE_TARGETS, "Addresses for notifications", columns, "There is no address, so nobody hears of an outage."),
    may(live, "admin") && addAddress(live),
  );
}

async function sendTest(live, name, lead = "") {
  const { error } = await sendAndWait(path("notices", "targets", name, "test"), {}).finally(() => live.readNow());
  if (error) throw new Error(`${lead}the test message was not sent: ${error}`);
}

function noticeButtons(live, { name }) {
  const ask = { title: `Send no more messages to ${name}?`, button: "Remove" };
  const remove = () => send("DELETE", path("notices", "targets", name)).finally(() => live.readNow());
  return [
    button(live, "operator", "Test", name, `A test message was sent to ${name}`, () => sendTest(live, name)),
    button(live, "admin", "Remove", `the address ${name}`, `${name} was removed`, remove, ask),
  ];
}

function addAddress(live) {
  const submit = async () => {
    const { address, isHeartbeat } = noticeForm.values;
    const name = noticeForm.values.name.trim();
    const describe = (old) => `${name} sends to ${old.service}. The new address replaces that one, which cannot be shown again.`;
    if (!(await mayTake(NOTICE_TARGETS, name, describe))) return;
    await sendAndWait(path("notices", "targets", name), { address: address.trim(), is_heartbeat: isHeartbeat }, {}, "PUT");
    await sendTest(live, name, `${name} is stored, but `);
    noticeForm.reset();
    report(`A test message was sent to ${name}`, "good");
  };
  return noticeForm.view(
    "Add and send a test",
    submit,
    h("h3", null, "Add an address"),
    noticeForm.field("name", "Name", { required: true }),
    noticeForm.field("address", "Address", {
      required: true,
      placeholder: "ntfys://HOST/TOPIC",
      hint: "One of Apprise's addresses (ntfys://, slack://, discord://, tgram://, mailtos://), or an https:// URL, which gets JSON. It is stored encrypted, and never shown again.",
    }),
    noticeForm.checkbox("isHeartbeat", "This is a monitor's heartbeat URL: call it every 5 minutes"),
  );
}
