// The domains of a deployment, each with the DNS record that it needs and the state of its certificate.

import { isLimited } from "./actions.js";
import { addressFromHere } from "./address.js";
import { h } from "./dom.js";
import { CERTIFICATES, NODE } from "./feeds.js";
import { until } from "./format.js";
import { prose, section, state, table } from "./parts.js";

const IPV4 = /^[\d.]+$/;
const isAddress = (host) => IPV4.test(host) || host.includes(":");

// The record that leads a domain to this node.
export function dnsAdvice(live, domain) {
  const known = live.value(NODE.key)?.public_host;
  if (!known) return "an A record with the server's address";
  const server = addressFromHere(known.includes(":") && !known.startsWith("[") ? `[${known}]` : known).replace(/^\[|\]$/g, "");
  if (server === domain) return "an A record with the server's address";
  return h("code", null, `${domain} ${IPV4.test(server) ? "A" : isAddress(server) ? "AAAA" : "CNAME"} ${server}`);
}

export function domainSection(live, services) {
  const urls = services.flatMap((one) => one.endpoints).flatMap(({ url, other_urls = [] }) => [url, ...other_urls]);
  const found = urls.map((url) => /^(https?):\/\/([^/:[]+)/.exec(url ?? "")).filter(Boolean);
  const own = live.value(NODE.key)?.public_host;
  const hosts = [...new Set(found.map(([, , host]) => host))].filter((host) => !isAddress(host) && ![own, "localhost"].includes(host));
  if (!hosts.length) return null;
  if (!isLimited(live)) live.addFeeds([CERTIFICATES]);
  const certificate = (host) => {
    if (!found.some(([, scheme, other]) => other === host && scheme === "https")) return "none: only HTTP";
    const one = live.value(CERTIFICATES.key)?.find(({ name, names }) => [name, ...names].includes(host));
    return one && [state(one.state), one.message ? [": ", prose(one.message)] : one.not_after && `, expires ${until(one.not_after)}`];
  };
  const columns = [
    { name: "Domain", kind: "short", cell: (host) => host },
    { name: "Needed DNS record", kind: "text", cell: (host) => dnsAdvice(live, host) },
    !isLimited(live) && { name: "Certificate", kind: "text", cell: certificate },
  ];
  return section("Domains", table("Domains", columns.filter(Boolean), hosts, (host) => host));
}
