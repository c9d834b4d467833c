// What fills the disks: volumes and images. Removes unused images, and the volumes and secrets of removed apps.

import { CALLER, askFirst, button, isLimited, perform } from "./actions.js";
import { get, getIfExists, path, send, sendAndWait } from "./api.js";
import { h } from "./dom.js";
import { DEPLOYMENTS, NODE, NODES } from "./feeds.js";
import { ago, bytes, count, time } from "./format.js";
import { used } from "./nodes.js";
import { breakable, empty, errorNotice, facts, heading, link, loading, section, state, table } from "./parts.js";

// A node walks through all files to measure a volume
const VOLUME_SIZES = { key: "volume sizes", every_s: 60, read: () => get(path("volumes"), { usage: true }) };
const IMAGES = { key: "images", every_s: 30, read: () => get(path("images")) };
const SECRETS = { key: "secrets", every_s: 10, read: () => get(path("secrets")) };
const JOB_IMAGE = /^oci:.*\/repo-image:/;

export const title = () => "Storage";
export const feeds = () => [VOLUME_SIZES, DEPLOYMENTS];

export function view(live) {
  if (live.isLoading(CALLER.key)) return [heading("Storage"), loading()];
  const hasNodes = !isLimited(live);
  if (hasNodes) live.addFeeds([NODES, IMAGES, SECRETS]);
  const disk = ({ name, usage }) => [name, used(usage?.disk_bytes, usage?.disk_total_bytes, bytes)];
  return [
    heading("Storage"),
    hasNodes && section("Disks", live.value(NODES.key) ? facts(live.value(NODES.key).map(disk)) : loading()),
    section("Volumes", volumes(live)),
    hasNodes && leftSecrets(live),
    hasNodes && section(`Images on ${live.value(NODE.key)?.node ?? "this node"}`, otherImages(live), images(live)),
  ];
}

function otherImages(live) {
  const others = (live.value(NODES.key) ?? []).map((one) => one.name).filter((name) => name !== live.value(NODE.key)?.node);
  const rest = others.length > 0 ? ` Those on ${others.join(", ")} are not listed or removed here: each node trims its unused images every hour.` : "";
  return h("p", { class: "quiet lead", key: "scope" }, `These are only the images of the node that serves this page.${rest}`);
}

// Secrets outlive their app, because the databases in its volumes and backups open only with them.
function leftSecrets(live) {
  const [secrets, deployments] = [live.value(SECRETS.key), live.value(DEPLOYMENTS.key)];
  if (!secrets || !deployments) return null;
  const present = new Set(deployments.map(({ deployment }) => deployment.name.toLowerCase()));
  const isAbsent = (app) => app !== "*" && !present.has(app) && !present.has(app.replace(/-preview$/, ""));
  const left = secrets.filter((one) => !one.used_by.length && one.may_use.length > 0 && one.may_use.every(isAbsent));
  const remove = ({ name, may_use }) => {
    const text = `No deployed app uses it. If it is the password of a database in a volume or backup of ${may_use.join(", ")}, a new app cannot open that data without it.`;
    const run = () => send("DELETE", path("secrets", ...name.split("/"))).finally(() => live.readNow());
    return button(live, "operator", "Remove", `the secret ${name}`, `${name} was removed`, run, { title: `Remove the secret ${name}?`, text, button: "Remove" });
  };
  const columns = [
    { name: "Secret", cell: (one) => breakable(one.name) },
    { name: "Belongs to", cell: (one) => one.may_use.join(", ") },
    { name: "Actions", kind: "buttons", cell: remove },
  ];
  return left.length > 0 && section("Secrets of apps that are not deployed", table("Secrets", columns, left, (one) => one.name));
}

const sizeOf = (volume) => volume.use?.used_bytes;

function volumes(live) {
  const [found, deployments] = [live.value(VOLUME_SIZES.key), live.value(DEPLOYMENTS.key)];
  if (live.error(VOLUME_SIZES.key)) return errorNotice(live.error(VOLUME_SIZES.key));
  if (!found || !deployments) return loading();
  if (!found.length) return empty("No app has a volume.");
  const appOf = (volume) => deployments.find(({ deployment }) => volume.name.startsWith(`${deployment.name.toLowerCase()}/`))?.deployment.name;
  const owner = (one) =>
    !appOf(one) ? state("a removed app", "warn") : [link(`deployment/${appOf(one)}`, appOf(one)), !one.services.length && ", which does not mount it"];
  const isRemovable = (one) => !appOf(one) && !one.name.includes("@"); // @: the former data of a folder that an image declared
  const columns = [
    { name: "Volume", cell: (one) => breakable(one.name) },
    { name: "Size", kind: "number", cell: (one) => bytes(sizeOf(one)) },
    { name: "Belongs to", cell: owner },
    { name: "Node", kind: "more", cell: (one) => one.node },
    { name: "Actions", kind: "buttons", cell: (one) => isRemovable(one) && removeVolume(live, one) },
  ];
  return table("Volumes", columns, found.toSorted((one, other) => (sizeOf(other) ?? 0) - (sizeOf(one) ?? 0)), (one) => one.name);
}

// Returns the newest backup of a service that has mounted the volume, or undefined.
async function findNewestBackup(live, app, volume) {
  const [mounted, summary] = await Promise.all([get(path("deployments", app, "mounted-volumes")), isLimited(live) ? null : get(path("data-backups"))]);
  const mounting = mounted.volumes.filter((one) => one.name === volume).flatMap((one) => one.mounts.map(({ service }) => service));
  const left = (summary?.leftovers ?? []).map((one) => one.split("/")).filter(([name]) => name.toLowerCase() === app);
  const services = [...new Set([...mounting, ...left.map(([, service]) => service)])];
  const lists = await Promise.all(services.map((service) => getIfExists(path("deployments", app, "services", service, "backups"))));
  const hasVolume = ({ service, method, parts, files }) =>
    [...parts, ...files].some((part) => part.name === volume) || (method !== "files" && mounting.includes(service));
  return lists.flatMap((list) => list ?? []).filter(hasVolume).sort((one, other) => other.made_at - one.made_at)[0];
}

function removeVolume(live, { name }) {
  const [app, volume, replica] = name.split("/");
  const route = path("volumes", app, volume);
  // Never with `force`, so the node refuses if an app has taken the volume meanwhile
  const remove = () => send("DELETE", replica ? `${route}?replica=${replica}` : route).finally(() => live.readNow());
  return askFirst(live, "operator", "Remove", name, async (label) => {
    const [measured, backup] = await Promise.all([get(route, { replica }), findNewestBackup(live, app, volume)]);
    return {
      title: `Remove ${name}?`,
      text: `This deletes its data for good: ${sizeOf(measured) == null ? "the size is unknown" : bytes(sizeOf(measured))}.`,
      details: backup
        ? h("p", null, `The newest backup is of ${time(backup.made_at)} (${ago(backup.made_at)}), at ${backup.target}. Later changes are lost.`)
        : h("p", { class: "notice wrong" }, "No backup of this data is known."),
      field: { label: `Type ${name} to confirm`, type: "text", pattern: name.replaceAll(".", "\\.") },
      button: "Remove",
      run: () => perform(label, `${name} was removed`, remove),
    };
  });
}

function images(live) {
  const found = live.value(IMAGES.key);
  if (!found) return live.error(IMAGES.key) ? errorNotice(live.error(IMAGES.key)) : loading();
  if (!found.length) return empty("No images are stored.");
  const columns = [
    { name: "Image", kind: "prose", cell: (one) => (JOB_IMAGE.test(one.name) ? "zlayer's own, for deploys on the server" : h("code", null, one.name)) },
    { name: "Compressed", kind: "number", cell: (one) => bytes(one.size_bytes) },
    { name: "Used", kind: "number", cell: (one) => (one.in_use ? "now" : ago(one.used_at)) },
  ];
  return [
    table("Images", columns, found.toSorted((one, other) => other.size_bytes - one.size_bytes), (one) => one.name),
    h("p", { class: "buttons below" }, pruneImages(live)),
  ];
}

function pruneImages(live) {
  const prune = (dry_run) => sendAndWait(path("images", "prune"), { dry_run });
  return askFirst(live, "operator", "Remove unused images", "of this node", async (label) => {
    const { references, blobs, layers, freed_bytes } = await prune(true);
    if (!references.length && !blobs && !layers) throw new Error("there are none; services or their roll-backs need all images");
    return {
      title: `Remove ${count(references.length, "image")} and free ${bytes(freed_bytes)}?`,
      text: "The images of current revisions stay, and so do those of the last good ones.",
      details: h("ul", { class: "text" }, references.map((one) => h("li", { key: one }, h("code", null, one)))),
      button: "Remove",
      run: () => perform(label, (done) => `${bytes(done.freed_bytes)} were freed`, () => prune(false).finally(() => live.readNow())),
    };
  });
}
