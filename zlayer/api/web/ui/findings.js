// Finds problems by the same rules as `zlayer top` (zlayer/cli/status/overview.py). Problems of nodes come first,
// because they often cause the others; the rest is sorted by severity. Pure.

export const LEVELS = {
  ready: "good",
  ok: "good",
  succeeded: "good",
  healthy: "good",
  stopped: "off",
  cancelled: "off",
  asleep: "off",
  maintenance: "off",
  frozen: "off",
  joined: "off",
  off: "off",
  note: "off",
  "self-signed": "off",
  pending: "busy",
  deploying: "busy",
  deleting: "busy",
  waiting: "busy",
  waits: "busy",
  running: "busy",
  issuing: "busy",
  draining: "busy",
  pulling: "busy",
  creating: "busy",
  starting: "busy",
  "rolled-back": "warn",
  expiring: "warn",
  behind: "warn",
  unknown: "warn",
};

// The level of a state of the API. Unknown states count as errors.
export const levelOf = (state) => LEVELS[state] ?? "wrong";

// The state of a service in one word.
export const serviceState = (service) =>
  service.in_maintenance ? "maintenance" : service.is_asleep ? "asleep" : service.status;

const ORDER = ["wrong", "warn", "busy"];

// The most severe level of the findings.
export const worstLevel = (found) => ORDER.find((level) => found.some((one) => one.level === level)) ?? "good";

const MIN_ERROR_SHARE = 0.01; // share of a service's requests; fewer errors are not reported
const MIN_ERROR_COUNT = 5;

// Returns [{level, state, name, text, at, fix}]; `at` is the path of the page with details, `fix` an optional command.
export function findings({ node, nodes = [], deployments = [], certificates = [], jobs = [], data, traffic }) {
  const problems = deployments.flatMap(inDeployment);
  const isReported = (job) => problems.some((one) => one.name === job.name.replace(".", "/"));
  const machines = [
    ...(node ? inNodeChecks(node) : []),
    ...nodes.filter((one) => !["ready", "joined"].includes(one.state)).map(ofNode),
  ];
  const found = [
    ...problems,
    ...certificates.filter((one) => ["warn", "wrong"].includes(levelOf(one.state))).map(ofCertificate),
    ...jobs.filter((one) => one.last_run?.status === "failed" && !one.is_failure_obsolete && !isReported(one)).map(ofJob),
    ...(data?.problems ?? []).map(ofBackup),
    ...deployments.flatMap((one) => inTraffic(one, traffic)),
  ];
  found.sort((one, other) => ORDER.indexOf(one.level) - ORDER.indexOf(other.level));
  return [...machines, ...found];
}

function inNodeChecks(node) {
  return Object.entries(node.checks)
    .filter(([, text]) => text !== "ok")
    .map(([name, text]) => ({ level: "wrong", state: "not ready", name: `${node.node} ${name}`, text, at: "" }));
}

function ofNode(one) {
  return { level: levelOf(one.state), state: one.state, name: one.name, text: one.message, at: `node/${one.name}` };
}

function inDeployment({ deployment, services }) {
  const { name, status, message, rolled_back_because } = deployment;
  const warnings = services.flatMap((one) => {
    const place = { level: "warn", name: `${name}/${one.name}`, at: `service/${name}/${one.name}` };
    const held = one.awaits_decision ? [{ ...place, state: "needs your decision", text: one.held }] : [];
    return [...held, ...(one.dns_problems ?? []).map((text) => ({ ...place, state: "DNS failing", text }))];
  });
  const level = levelOf(status);
  if (level === "good" || level === "off") return warnings;
  const bad = services.filter((one) => !["good", "off"].includes(levelOf(one.status)));
  if (status !== "rolled-back" && bad.length) {
    const each = bad.map((one) => ({
      level: isFailing(one) ? "warn" : levelOf(one.status),
      state: isFailing(one) ? "restarting" : one.status,
      name: `${name}/${one.name}`,
      text: one.message || `${one.replicas} of ${one.desired_replicas} ready`,
      at: `why/${name}/${one.name}`,
    }));
    return [...each, ...warnings];
  }
  return [{ level, state: status, name, text: rolled_back_because || message, at: `why/${name}` }, ...warnings];
}

// A change is in progress, but its replicas keep restarting.
const isFailing = (one) =>
  levelOf(one.status) === "busy" && one.instances.some((each) => !each.is_ready && each.restarts > 0);

function ofCertificate(one) {
  return {
    level: levelOf(one.state),
    state: one.state,
    name: one.name,
    text: one.message || "certificate problem",
    at: "certificates",
  };
}

function ofJob(one) {
  return {
    level: "warn",
    state: "failed",
    name: one.name.replace(".", "/"),
    text: one.last_run.message || "the last run failed",
    at: `job/${one.name}`,
  };
}

function ofBackup({ deployment, service, kind, message, fix }) {
  const isOfCluster = deployment.startsWith("@");
  const name = isOfCluster ? "the cluster's state" : `${deployment}/${service}`;
  return { level: "warn", state: `backup ${kind}`, name, text: message, at: isOfCluster ? "" : `service/${name}`, fix };
}

function inTraffic({ deployment, services }, traffic) {
  if (!traffic) return [];
  return services.flatMap((one) => {
    const id = `${deployment.name}/${one.name}`;
    const current = traffic(id);
    const share = current && current.rate > 0 ? current.errors / current.rate : 0;
    if (share < MIN_ERROR_SHARE || share * current.requests < MIN_ERROR_COUNT) return [];
    const text = `${Math.round(share * 100)} % of requests return 5xx`;
    return [{ level: "warn", state: "errors", name: id, text, at: `service/${id}` }];
  });
}
