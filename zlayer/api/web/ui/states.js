// The words and colours of states. What counts as a problem is decided by the server. Pure.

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

const OF_SEVERITY = { error: "wrong", warning: "warn" };

// The level of an entry of /api/v1/problems. Notices are neutral.
export const problemLevel = ({ kind, severity }) => (kind === "change" ? "busy" : (OF_SEVERITY[severity] ?? "off"));

// The most severe level of the entries.
export const worstLevel = (problems) =>
  ["wrong", "warn", "busy"].find((level) => problems.some((one) => problemLevel(one) === level)) ?? "good";

// Kinds of problems that the state of a service does not show, with the word that replaces it
const WORDS = { service: "down", replicas: "degraded", requests: "failing", restarts: "restarting", job: "failed", volume: "volume full" };

// Returns [word, level] of a service. `list`: the answer of /api/v1/problems, if it was read.
export function serviceState(service, list) {
  const id = `${service.deployment}/${service.name}`;
  const problem = list?.problems.find((one) => one.kind in WORDS && one.services.includes(id));
  if (!problem) return [service.in_maintenance ? "maintenance" : service.is_asleep ? "asleep" : service.status];
  const isCrashing = service.rtype === "service" && service.instances.some((one) => !one.is_ready && one.restarts > 0);
  const isOver = problem.kind === "restarts" && problem.severity === "warning"; // that warning stays for an hour
  return [isCrashing ? "crashing" : isOver ? "has crashed" : WORDS[problem.kind], problemLevel(problem)];
}

// Returns [word, level] of a deployment: one with an error is neither "ready" nor only "deploying".
export function deploymentState({ name, status }, list) {
  const hasError = list?.problems.some((one) => one.deployment === name && one.severity === "error");
  return hasError && ["good", "busy"].includes(levelOf(status)) ? ["failing", "wrong"] : [status];
}
