// The TLS certificates of endpoints, and their expiry.

import { h } from "./dom.js";
import { until } from "./format.js";
import { breakable, empty, errorNotice, link, loading, prose, state, table } from "./parts.js";

export function certificateTable(live) {
  if (live.error("certificates")) return errorNotice(live.error("certificates"));
  const found = live.value("certificates");
  if (!found) return loading();
  if (!found.length) return empty("No certificates: no endpoint uses TLS.");
  const columns = [
    {
      name: "Name",
      cell: (one) => [breakable(one.name), one.issuer && h("div", { class: "quiet" }, `by ${one.issuer}`)],
    },
    { name: "State", cell: (one) => state(one.state) },
    { name: "Expires", kind: "number", cell: (one) => until(one.not_after) },
    { name: "Renewal or retry", kind: "number more", cell: (one) => until(one.next_at) },
    { name: "Used by", cell: (one) => one.endpoints.map(endpoint) },
    { name: "Message", kind: "text", cell: (one) => prose(one.message) },
  ];
  return table("Certificates", columns, found, (one) => one.name);
}

function endpoint(place) {
  return h("div", { key: place }, link(`service/${place.split("/", 2).join("/")}`, breakable(place)));
}
