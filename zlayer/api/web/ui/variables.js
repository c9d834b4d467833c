// The variables of a deployment, and the form that stores them. The server applies the rules of `zlayer env`. A typed
// value stays only in the form, until it is saved.

import { button, may, perform } from "./actions.js";
import { path, send } from "./api.js";
import { h } from "./dom.js";
import { deploymentVariables } from "./feeds.js";
import { empty, errorNotice, loading, section, table } from "./parts.js";

const SOURCES = { stored: "stored", file: "deployment file", secret: "secret", node: "node" };

let warnings = []; // of the last change
window.addEventListener("hashchange", () => (warnings = []));

export function variableSection(live, { deployment, services }, redraw) {
  const feed = deploymentVariables(deployment.name, deployment.revision);
  live.addFeeds([feed]);
  // All previews of an app have the same variables.
  const owner = deployment.branch ? deployment.base : deployment.name;
  const change = async (request) => {
    warnings = [];
    const environment = deployment.branch ? "preview" : undefined;
    const result = await send("POST", path("deployments", owner, "variables"), { environment, ...request });
    warnings = result.warnings;
    live.dropFeed(feed.key);
    redraw();
    return result;
  };
  return section(
    "Variables",
    live.error(feed.key) ? errorNotice(live.error(feed.key)) : list(live, live.value(feed.key), change),
    may(live, "operator") &&
      h(
        "div",
        { class: "variables", key: deployment.name },
        warnings.map((text) => h("p", { class: "notice", key: text }, text)),
        forms(deployment, services, change),
      ),
  );
}

function list(live, found, change) {
  if (!found) return loading();
  if (!found.length) return empty("The services have no variables.");
  const value = (one) => (one.source === "stored" ? h("span", { class: "quiet" }, "hidden") : h("code", null, one.secret || one.value));
  const remove = ({ name, services }) => {
    const text = services.length ? `${services.join(", ")} will run without it. A roll-back returns it.` : "";
    const ask = { title: `Remove ${name}?`, text, button: "Remove" };
    return button(live, "operator", "Remove", name, describe, () => change({ remove: [name] }), ask);
  };
  const columns = [
    { name: "Name", kind: "prose", cell: (one) => h("code", null, one.name) },
    { name: "Source", kind: "short", cell: (one) => SOURCES[one.source] },
    { name: "Services", cell: (one) => one.services.join(", ") || "none" },
    { name: "Value", kind: "prose", cell: value },
    { name: "Actions", kind: "buttons", cell: (one) => one.source === "stored" && remove(one) },
  ];
  return table("Variables", columns, found, (one) => `${one.name} ${one.source} ${one.services}`);
}

// The result does not say "ready": the page shows the state of the new revision, and a rollback.
function describe({ changed, revisions }) {
  const paused = revisions.flatMap((one) => one.services.filter((name) => one.paused.includes(name)));
  if (paused.length) return `Stored. The rollout of ${paused.join(", ")} stays paused, so replicas keep the old value until you resume it`;
  if (revisions.length) return revisions.map((one) => `${one.deployment} rolls out revision ${one.revision}`).join("; ");
  return changed.length ? "Changed for the next deploy" : "Nothing has changed";
}

function forms(deployment, services, change) {
  const save = (read) => (event) => {
    event.preventDefault();
    const form = event.currentTarget;
    const { service } = form.elements;
    const request = { ...read(form.elements), services: service.value ? [service.value] : [] };
    perform(`Save variables of ${deployment.name}`, describe, async () => {
      const result = await change(request);
      form.reset();
      return result;
    });
  };
  const text = { required: true, spellcheck: "false", autocapitalize: "none", autocomplete: "off" };
  const controls = (id) =>
    h(
      "div",
      { class: "controls" },
      h("label", { for: id }, "For"),
      h(
        "select",
        { id, name: "service" },
        h("option", { value: "" }, "as before, or the app's own services"),
        services.map(({ name }) => h("option", { key: name, value: name }, `only ${name}`)),
      ),
      h("button", { type: "submit", class: "primary" }, "Save and restart"),
    );
  return [
    deployment.branch && h("p", { class: "quiet" }, `A change applies to all previews of ${deployment.base}.`),
    h(
      "form",
      { key: "one", onsubmit: save(({ variable, content }) => ({ values: { [variable.value.trim()]: content.value }, is_typed: true })) },
      h("label", { for: "variable-name" }, "Name"),
      h("input", { id: "variable-name", name: "variable", ...text }),
      h("label", { for: "variable-value" }, "Value"),
      h("textarea", { id: "variable-value", name: "content", rows: 1, ...text, required: false }),
      controls("variable-service"),
    ),
    h(
      "details",
      { key: "pasted" },
      h("summary", null, "Paste a .env file"),
      h(
        "form",
        { onsubmit: save(({ dotenv }) => ({ dotenv: dotenv.value })) },
        h("label", { for: "dotenv" }, "Values for a laptop are skipped, such as DEBUG=1 and addresses on localhost."),
        h("textarea", { id: "dotenv", name: "dotenv", rows: 6, placeholder: "NAME=VALUE", ...text }),
        controls("dotenv-service"),
      ),
    ),
  ];
}
