// The environments and previews of an app.

import { remove } from "./actions.js";
import { h } from "./dom.js";
import { count, until } from "./format.js";
import { addresses, link, state, table } from "./parts.js";

// The app that a deployment belongs to, in lower case.
export const appOf = ({ deployment }) => (deployment.base || deployment.name).toLowerCase();

export const isPreview = ({ deployment }) => Boolean(deployment.branch);

// What an environment or preview belongs to; nothing for other deployments.
export function origin({ base, environment, branch, expires_at }) {
  const more = branch && `, branch ${branch}, expires ${until(expires_at)}`;
  return base && h("span", { class: "quiet", key: "origin" }, `${environment} of `, link(`deployment/${base}`, base), more);
}

// A row for each of the deployments, which are all environments or all previews.
export function environmentTable(live, label, found) {
  const arePreviews = found.some(isPreview);
  const columns = [
    {
      name: arePreviews ? "Branch" : "Environment",
      cell: ({ deployment, services }) => [
        link(`deployment/${deployment.name}`, deployment.branch || deployment.environment),
        services.map((one) => h("div", { key: one.name }, addresses(one))),
      ],
    },
    { name: "State", cell: ({ deployment }) => state(deployment.is_asleep ? "asleep" : deployment.status) },
    { name: "Commit", kind: "more", cell: ({ deployment }) => (deployment.note ? h("code", null, deployment.note) : "–") },
    arePreviews && { name: "Expires", kind: "short", cell: ({ deployment }) => until(deployment.expires_at) },
    arePreviews && { name: "Actions", kind: "buttons", cell: ({ deployment }) => remove(live, deployment) },
  ];
  return table(label, columns.filter(Boolean), found, ({ deployment }) => deployment.name);
}

// The previews of one app in the overview. Those that sleep are folded.
export function previewCard(live, previews) {
  const app = previews[0].deployment.base;
  const awake = previews.filter(({ deployment }) => !deployment.is_asleep);
  const asleep = previews.filter(({ deployment }) => deployment.is_asleep);
  return h(
    "section",
    { key: `previews ${app}`, class: "card below" },
    h("header", null, h("h3", null, `Previews of ${app}`)),
    awake.length > 0 && environmentTable(live, `Previews of ${app}`, awake),
    asleep.length > 0 &&
      h(
        "details",
        { key: "asleep" },
        h("summary", null, `${count(asleep.length, "preview")} asleep`),
        environmentTable(live, `Sleeping previews of ${app}`, asleep),
      ),
  );
}
