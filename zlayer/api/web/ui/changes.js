// The changed fields of a plan, a revision or a roll-back.

import { h } from "./dom.js";
import { nameSecrets } from "./format.js";

const SIGNS = { add: "+", remove: "−", change: "~" };
const IMAGE = /^services\.([^.]+)\.image(\.name)?$/;

const shortDigests = (text) => text.replaceAll(/(sha256:[0-9a-f]{12})[0-9a-f]+/g, "$1");

// A list of the fields, with old and new values.
export function changeList(fields) {
  const line = ({ field, kind, before, after }) => {
    const values = shortDigests(kind === "change" ? `${nameSecrets(before)} → ${nameSecrets(after)}` : nameSecrets(after || before));
    return h("li", { key: field, class: kind }, `${SIGNS[kind] ?? ""} ${field}${values ? `: ${values}` : ""}`);
  };
  return h("ul", { class: "changes" }, fields.map(line));
}

// One line for each kind of change, without values: new services, removed ones, new images, other fields.
export function changeSummary(fields) {
  const services = (kind) =>
    fields.filter((one) => one.kind === kind && /^services\.[^.]+$/.test(one.field)).map((one) => one.field.split(".")[1]);
  const added = services("add");
  const whole = [...added, ...services("remove")];
  const rest = fields.filter((one) => !whole.includes(one.field.split(".")[1]));
  const groups = [
    ["Added", added],
    ["Removed", services("remove")],
    ["New image", [...new Set(rest.map((one) => IMAGE.exec(one.field)?.[1]).filter(Boolean))]],
    ["Changed", rest.filter((one) => !IMAGE.test(one.field)).map((one) => one.field.replace("services.", ""))],
  ];
  const some = (names) => names.slice(0, 3).join(", ") + (names.length > 3 ? ` and ${names.length - 3} more` : "");
  return groups.filter(([, names]) => names.length).map(([what, names]) => `${what}: ${some(names)}`).join(". ");
}

// The note of the deploy whose code a revision runs; `zlayer ship` writes the git commit there. Roll-backs, restarts and
// new secrets have no note, so the earlier revision counts.
export function commitOf(revisions, number) {
  const found = revisions.find((one) => one.revision === number);
  if (!found || found.note || found.why === "deployed") return found?.note ?? "";
  return commitOf(revisions, found.restores ?? number - 1);
}
