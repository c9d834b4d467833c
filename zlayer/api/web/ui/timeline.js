// Events in groups: each deploy with its steps, the newest deploy first.

import { h } from "./dom.js";
import { events } from "./feeds.js";
import { formatDuration, time } from "./format.js";
import { empty, errorNotice, heading, link, loading, prose } from "./parts.js";

const MAX_PAUSE_S = 300; // an event after a longer pause starts a new group
const MAX_OVERLAP_S = 30; // the same, if another revision's group has started since

const MAX_STEPS = 30; // in groups with more steps, those in the middle are folded
const UNFOLDED_STEPS = 8; // number of steps shown before and after the folded part

const PROOFS = /\b([a-z0-9-]+)-proof-[a-z0-9]{6}\b/gi; // the temporary deployments in which backups are tested

const OF_LEVEL = { info: "off", warning: "warn", error: "wrong" };

export const title = ([name, service]) =>
  ["Timeline", service ? `${name}/${service}` : name].filter(Boolean).join(" of ");
export const feeds = ([name, service]) => [events(name, service)];

export function view(live, parts) {
  const key = `events ${parts[0] ?? ""}/${parts[1] ?? ""}`;
  const head = heading(title(parts));
  return [head, live.error(key) ? errorNotice(live.error(key)) : eventList(live.value(key))];
}

export function eventList(found) {
  if (!found) return loading();
  if (!found.length) return empty("No events yet.");
  return h("ol", { class: "stories" }, groupEvents(found).reverse().map(eventGroup));
}

// Group events of the same revision without long pauses. `found` is sorted, the oldest first. During a roll-back, events
// of two revisions alternate.
export function groupEvents(found) {
  const all = [];
  for (const one of found) {
    const last = all.findLast(({ deployment }) => deployment === one.deployment);
    const isOpen = (group) => one.at - group.steps.at(-1).at < (group === last ? MAX_PAUSE_S : MAX_OVERLAP_S);
    const isSame = ({ deployment, revision }) => deployment === one.deployment && revision === one.revision;
    const group =
      all.findLast((group) => isSame(group) && isOpen(group)) ??
      (last && (!last.revision || !one.revision) && isOpen(last) ? last : null);
    if (group) {
      group.revision ||= one.revision;
      group.steps.push(one);
    } else all.push({ deployment: one.deployment, revision: one.revision, steps: [one] });
  }
  return all;
}

function eventGroup({ deployment, revision, steps }) {
  const begun = steps[0].at;
  const whole = steps.at(-1).at - begun;
  const tested = deployment?.replace(PROOFS, "Restore test of $1");
  const name = tested !== deployment ? tested : deployment ? link(`deployment/${deployment}`, deployment) : "The node";
  return h(
    "li",
    { key: `${deployment} ${begun}` },
    h(
      "h3",
      null,
      name,
      revision > 0 && ` revision ${revision}`,
      h("span", { class: "quiet" }, ` ${time(begun)}`, whole >= 0.1 && `, ${formatDuration(whole)}`),
    ),
    steps.length > MAX_STEPS
      ? folded(steps, begun)
      : h(
          "ol",
          { class: "steps" },
          steps.map((one, index) => step(one, index, begun)),
        ),
  );
}

function folded(steps, begun) {
  const part = (from, to) =>
    h(
      "ol",
      { class: "steps" },
      steps.slice(from, to).map((one, index) => step(one, from + index, begun)),
    );
  const between = steps.length - 2 * UNFOLDED_STEPS;
  return [
    part(0, UNFOLDED_STEPS),
    h(
      "details",
      null,
      h("summary", null, `${between} steps in between`),
      part(UNFOLDED_STEPS, UNFOLDED_STEPS + between),
    ),
    part(UNFOLDED_STEPS + between, steps.length),
  ];
}

function step(one, index, begun) {
  const object = [one.service, one.replica || ""].filter(Boolean).join(".");
  return h(
    "li",
    { key: `${index} ${one.at}`, class: OF_LEVEL[one.level] },
    h("span", { class: "after" }, index ? `+${formatDuration(one.at - begun)}` : time(begun).slice(-8)),
    h("span", { class: "kind" }, one.kind, one.level !== "info" && h("span", { class: "unseen" }, ` (${one.level})`)),
    h("span", { class: "object" }, object),
    h("span", { class: "text" }, prose(one.message.replace(PROOFS, "the restore test of $1")), one.count > 1 && h("span", { class: "quiet" }, ` (${one.count} times since ${time(one.first_at)})`)),
  );
}
