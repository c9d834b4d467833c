// The diagnosis of a deployment, service, replica or URL: the cause, the fix, and the checks (`zlayer why`).

import { may } from "./actions.js";
import { h } from "./dom.js";
import { failedFileLink } from "./deployment.js";
import { DEPLOYMENTS, deployment, why } from "./feeds.js";
import { advice, empty, errorNotice, heading, link, loading, prose, section, state } from "./parts.js";
import { repoOf } from "./run.js";
import { eventList } from "./timeline.js";

export const title = (parts) => (parts.length ? `Diagnosis of ${parts.join("/")}` : "Diagnosis");
export const feeds = (parts) => (parts.length ? [why(parts.join("/"))] : [DEPLOYMENTS]);

export function view(live, parts) {
  const target = parts.join("/");
  return [
    heading("Diagnosis", ways(live, target.split("/"))),
    h(
      "form",
      { class: "controls", onsubmit: ask },
      h("label", { for: "target" }, "Deployment, service, replica or URL"),
      h("input", {
        id: "target",
        name: "target",
        value: target,
        placeholder: "shop/web or https://shop.example.com/",
        spellcheck: "false",
        autocapitalize: "none",
      }),
      h("button", { type: "submit" }, "Explain"),
    ),
    target ? answer(live, `why ${target}`) : choices(live.value("deployments") ?? []),
  ];
}

function ask(event) {
  event.preventDefault();
  const target = event.currentTarget.elements.target.value.trim();
  if (target) location.hash = `#/why/${encodeURIComponent(target)}`; // as one segment, because a URL has slashes
}

function choices(deployments) {
  const found = deployments.flatMap(({ deployment, services }) =>
    services.map((one) => `${deployment.name}/${one.name}`),
  );
  return (
    found.length > 0 &&
    h(
      "ul",
      { class: "choices" },
      found.map((id) => h("li", { key: id }, h("a", { href: `#/why/${id}` }, id))),
    )
  );
}

function answer(live, key) {
  if (live.error(key)) return errorNotice(live.error(key));
  const found = live.value(key);
  if (!found) return loading();
  const level = { ok: "good", note: "good", off: "off", waits: "busy" }[found.state] ?? "wrong";
  return [
    h(
      "div",
      { class: `cause ${level}`, key: "cause" },
      h("p", null, prose(found.cause)),
      found.error_line && h("p", null, "Last error: ", h("code", null, found.error_line)),
      found.fix && h("p", { class: "fix" }, advice(found.fix)),
    ),
    found.log.length > 0 && section(`Last lines of ${found.log_of}`, h("pre", { tabindex: "0" }, found.log.join("\n"))),
    section("Checks", h("ul", { class: "checks" }, found.facts.map(fact))),
    section("Last events", found.decisions.length ? eventList(found.decisions) : empty("No events yet.")),
  ];
}

function fact(one, index) {
  return h("li", { key: index }, state(one.state), h("strong", null, one.name), h("span", { class: "text" }, prose(one.text)));
}

// Links to other pages of a deployment, service or replica; none for a URL.
function ways(live, [name, service, replica]) {
  if (!name || name.includes(":")) return null;
  if (!service) {
    live.addFeeds([deployment(name), repoOf(name)]);
    const [found, repo] = [live.value(deployment(name).key), live.value(repoOf(name).key)];
    const edit = (found && failedFileLink(live, found.deployment, repo)) || (may(live, "deployer") && link(`deploy/${name}`, "Deploy…"));
    const pages = [link(`deployment/${name}`, "Deployment"), edit];
    return h("nav", { class: "ways", "aria-label": "More about this deployment" }, pages);
  }
  const logs = ["logs", name, service, replica].filter(Boolean).join("/");
  return h(
    "nav",
    { class: "ways", "aria-label": "More about this service" },
    link(`service/${name}/${service}`, "Service"),
    link(logs, "Logs"),
    link(`timeline/${name}/${service}`, "Timeline"),
  );
}
