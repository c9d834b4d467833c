// Requests to the API of the node that served this page. The token is stored for this tab only, and sent only there.

const TOKEN_KEY = "zlayer.token";
const TIMEOUT_MS = 20_000;

// The window gets this event when the user signs out. Views then forget what the user has typed.
export const SIGNED_OUT = "zlayer-signed-out";

// An error response; `problem` is its body.
export class ApiError extends Error {
  constructor(status, problem) {
    super(problem.message ?? `the API returned status ${status}`);
    this.status = status;
    this.code = (problem.type ?? "").split(":").at(-1);
    this.fix = problem.fix ?? "";
    this.details = problem.details ?? []; // one line for each mistake in a deployment file
    this.files = problem.files ?? []; // paths outside of volumes that the change would delete
    this.alternatives = problem.alternatives ?? [];
  }
}

// The node sent no response, or an incomplete one.
export class NoResponseError extends Error {}

export const token = {
  refusal: null, // the error with which the API refused the last token
  get: () => sessionStorage.getItem(TOKEN_KEY) ?? "",
  set: (text) => {
    token.refusal = null;
    sessionStorage.setItem(TOKEN_KEY, text);
  },
  forget: () => sessionStorage.removeItem(TOKEN_KEY),
};

// `confirm` gets the refusal of a change that would delete files, and resolves to whether the user gives them up.
export const deletion = { confirm: async () => false };

// `confirm` gets the refusal of an update whose backup has failed, and resolves to whether the user goes on without one.
export const missingBackup = { confirm: async () => false };

let ahead_ms = 0; // the difference between the node's clock and the browser's

// Unix seconds by the node's clock, like all times of the API.
export const now = () => (Date.now() + ahead_ms) / 1000;

export async function get(path, query = {}) {
  const answer = await ask(path, query, AbortSignal.timeout(TIMEOUT_MS));
  return reading(() => answer.json());
}

// Returns null for status 404.
export const getIfExists = (path) => get(path).catch((error) => (error.status === 404 ? null : Promise.reject(error)));

export async function getText(path, query = {}) {
  const answer = await ask(path, query, AbortSignal.timeout(TIMEOUT_MS));
  return reading(() => answer.text());
}

// Returns a deployment's text with its revision, which is the response's ETag.
export async function getRevision(path, query = {}) {
  const answer = await ask(path, query, AbortSignal.timeout(TIMEOUT_MS));
  return [await reading(() => answer.text()), Number(/\d+/.exec(answer.headers.get("ETag")))];
}

// Sends a change. Returns the response's record, or null without one.
export async function send(method, path, body, headers = {}) {
  const answer = await askGuarded(path, (to) => ask(to, {}, AbortSignal.timeout(TIMEOUT_MS), withBody(method, body, headers)));
  const text = await reading(() => answer.text());
  return text ? JSON.parse(text) : null;
}

// Sends a change whose response comes when the work is done, which may take hours.
export async function sendAndWait(path, body, headers = {}, method = "POST") {
  const answer = await askGuarded(path, (to) => ask(to, {}, undefined, withBody(method, body, headers)));
  return reading(() => answer.json());
}

// Repeats a refused change with what the user gives up for it: files, or the backup before an update.
async function askGuarded(path, request) {
  try {
    return await request(path);
  } catch (error) {
    const answer = await findAnswer(error);
    if (!answer) throw error;
    return askGuarded(`${path}${path.includes("?") ? "&" : "?"}${new URLSearchParams(answer)}`, request);
  }
}

// Asks the user about a refusal. Returns the query parameters that answer it, or null.
async function findAnswer(error) {
  if (error.files?.length && (await deletion.confirm(error))) return error.files.map((file) => ["delete_files", file]);
  if (error.code === "update-backup" && (await missingBackup.confirm(error))) return [["no_backup", "true"]];
  return null;
}

function withBody(method, body, headers = {}) {
  const content = body === undefined ? {} : { "Content-Type": "application/json" };
  return { method, body: JSON.stringify(body), headers: { ...content, ...headers } };
}

// Yields the lines of a streamed text, in arrays of those that arrived together. With `body`, sends a POST request.
export async function* lines(path, query, signal, body, onAnswer = () => {}) {
  const answer = await ask(path, query, signal, body && withBody("POST", body));
  onAnswer();
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { value, done } = await reading(() => reader.read());
    if (done) break;
    const found = (rest + value).split("\n");
    rest = found.pop();
    if (found.length) yield found;
  }
  if (rest) yield [rest];
}

async function ask(path, query, signal, request = {}) {
  const given = Object.entries(query).filter(([, value]) => value !== "" && value != null && value !== false);
  const target = given.length ? `${path}?${new URLSearchParams(given)}` : path;
  const secret = token.get();
  const headers = { ...request.headers, ...(secret && { Authorization: `Bearer ${secret}` }) };
  const answer = await reading(() => fetch(target, { ...request, headers, signal, cache: "no-store" }));
  const at_ms = Date.parse(answer.headers.get("date"));
  if (Math.abs(at_ms - Date.now()) > 2000) ahead_ms = at_ms - Date.now();
  else ahead_ms = 0;
  if (answer.ok) return answer;
  if ([502, 504].includes(answer.status)) throw new NoResponseError(); // a proxy in front of the node sent this status
  const error = new ApiError(answer.status, await answer.json().catch(() => ({})));
  if (error.status === 401 && secret && secret === token.get()) {
    token.forget(); // even the routes of the sign-in refuse a request with an invalid token
    token.refusal = error;
  }
  throw error;
}

async function reading(read) {
  try {
    return await read();
  } catch (error) {
    throw error.name === "AbortError" ? error : new NoResponseError(error.message);
  }
}

// The path of an API route. Segments are encoded, so names with slashes or dots cannot change the route.
export const path = (...parts) => `/api/v1/${parts.map(encodeURIComponent).join("/")}`;
