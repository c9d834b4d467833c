// The requests to the API, and their intervals.

import { ApiError, get, now, path } from "./api.js";

const MAX_PARALLEL = 4; // parallel requests: browsers allow six connections, and logs use one
const PAGE_SIZE = 500; // deployments per response
const READY_INTERVAL_S = 10; // pause between requests for the status of a ready deployment
const MAX_PER_S = 5; // requests per second for ready deployments
const SPARKLINE_S = 300;
const MONTH_S = 30 * 86400;

const plain = (key, every_s, ...parts) => ({ key, every_s, read: () => get(path(...parts)) });

export const NODE = plain("node", 5, "node");
export const NODES = plain("nodes", 5, "nodes");
export const CLUSTER = { key: "cluster", every_s: 10, read: () => get(path("cluster"), { dependents: true }) };
export const CERTIFICATES = plain("certificates", 30, "certificates");
export const JOBS = plain("jobs", 5, "jobs");
export const CRONS = plain("crons", 15, "cron");
export const VOLUMES = plain("volumes", 3, "volumes");
export const DATA_BACKUPS = plain("data backups", 10, "data-backups");
export const BACKUP_TARGETS = plain("backup targets", 10, "backup-targets");
export const NOTICE_TARGETS = plain("notice targets", 10, "notices", "targets");
// The present traffic of each service, as [{at, current}] for the last minutes in which the page was open.
export const TRAFFIC = {
  key: "traffic",
  every_s: 3,
  read: async (known = []) => {
    const { current } = await get(path("history"), { since_s: 1 });
    return [...known.filter((one) => one.at > now() - SPARKLINE_S), { at: now(), current }];
  },
};

export const PROBLEMS = plain("problems", 2, "problems");
export const pastProblems = (range_s) => ({
  key: `problems ${range_s}`,
  every_s: 15,
  read: () => get(path("problems"), { since: Math.floor(now() - range_s) }),
});

// The history of a deployment's service, of a node, or of all services. `zoom`: {since, until} within `range_s`, or null.
export const history = ({ name, service, node }, range_s, zoom) => ({
  key: `history ${[name, service, node, range_s, zoom?.since, zoom?.until]}`,
  every_s: range_s > 3600 ? 30 : 5,
  read: () => {
    const ages = zoom ? { since_s: Math.min(MONTH_S, now() - zoom.since), until_s: Math.max(0, now() - zoom.until) } : { since_s: range_s };
    return get(name ? path("deployments", name, "history") : path("history"), { service, node, ...ages });
  },
});

// Every deployment with its services and replicas.
export const DEPLOYMENTS = {
  key: "deployments",
  every_s: 2,
  read: async (known) => {
    if (!known) return everyStatus();
    const before = new Map(known.map((one) => [one.deployment.name, one]));
    const left = [];
    for (let page; !page || page.length === PAGE_SIZE;) {
      page = await get(path("deployments"), { after: left.at(-1)?.name, limit: PAGE_SIZE });
      left.push(...page);
    }
    const old_s = Math.max(READY_INTERVAL_S, left.length / MAX_PER_S);
    const found = [];
    const work = async () => {
      while (left.length) {
        const entry = left.shift();
        const old = before.get(entry.name);
        found.push(old && isFresh(old, entry, old_s) ? old : await status(entry.name));
      }
    };
    await Promise.all(Array.from({ length: MAX_PARALLEL }, work));
    return found.filter(Boolean).sort((one, other) => (one.deployment.name < other.deployment.name ? -1 : 1));
  },
};

async function everyStatus() {
  const found = [];
  for (let page; !page || page.length;) {
    page = await get(path("status"), { after: found.at(-1)?.deployment.name });
    found.push(...page.map((one) => ({ ...one, readAt: now() })));
  }
  return found;
}

function isFresh(old, { status, revision }, old_s) {
  const { deployment, readAt } = old;
  return (
    status === "ready" && deployment.status === status && deployment.revision === revision && now() - readAt < old_s
  );
}

async function status(name) {
  try {
    return { ...(await get(path("deployments", name, "status"))), readAt: now() };
  } catch (error) {
    if (error instanceof ApiError && error.status === 404) return null; // deleted in the meantime
    throw error;
  }
}

// The deployment that the current view shows.
export const deployment = (name) => ({
  key: `deployment ${name}`,
  every_s: 1.5,
  read: () => get(path("deployments", name, "status")),
});
export const revisions = (name) => plain(`revisions ${name}`, 4, "deployments", name, "revisions");
// The revisions up to `newest`, which do not change.
export const pastRevisions = (name, newest) => plain(`revisions ${name} ${newest}`, 600, "deployments", name, "revisions");
export const variables = (name, service) =>
  plain(`variables ${name}/${service}`, 10, "deployments", name, "services", service, "variables");
// The variables of all services, with their sources. `revision` only makes a new revision read them again.
export const deploymentVariables = (name, revision) =>
  plain(`deployment variables ${name} ${revision}`, 10, "deployments", name, "variables");
export const backups = (name, service) =>
  plain(`backups ${name}/${service}`, 3, "deployments", name, "services", service, "backups");
export const moments = (name, service) =>
  plain(`moments ${name}/${service}`, 5, "deployments", name, "services", service, "backups", "continuous");
// A volume with its size. `name`: DEPLOYMENT/NAME[/REPLICA].
export function volumeUse(name) {
  const [owner, volume, replica] = name.split("/");
  return { key: `volume ${name}`, every_s: 60, read: () => get(path("volumes", owner, volume), { replica }) };
}
export const member = (name) => plain(`member ${name}`, 5, "nodes", name);
export const runs = (name) => plain(`runs ${name}`, 4, "jobs", name, "executions");

export const events = (name = "", service = "") => ({
  key: `events ${name}/${service}`,
  every_s: 3,
  read: () => get(path("events"), { deployment: name, service, limit: name ? 300 : 200 }),
});

export const why = (target) => ({ key: `why ${target}`, every_s: 5, read: () => get(path("why"), { target }) });
