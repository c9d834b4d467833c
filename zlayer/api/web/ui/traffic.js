// Computes rates and latencies from two readings of the data plane's counters. Pure.
//
// Histograms have `steps` buckets for each power of two, in µs (zlayer/model/edge/histogram.py).

const HISTORY_S = 300;
const MAX_GAP_S = 30; // after a longer gap between readings, the measurement starts again
const RECENT_S = 10; // the period of the current values
const ALL = ""; // the key of all services; the others are `deployment/service`

// Returns {looks, recent, samples}: the last readings, current values and history, after another response of
// /api/v1/proxy/top. `known` is the previous result, undefined at first.
export function observed(known, top) {
  const last = known?.looks.at(-1);
  if (!last || last.generation !== top.generation || top.at - last.at > MAX_GAP_S || top.at <= last.at) {
    return { looks: [top], recent: new Map(), samples: known?.samples ?? [] };
  }
  const looks = [...known.looks, top].filter((one) => one.at >= top.at - RECENT_S);
  if (looks.length === 1) looks.unshift(last);
  const samples = [...known.samples, { at: top.at, services: between(last, top) }];
  return { looks, recent: between(looks[0], top), samples: samples.filter((one) => one.at > top.at - HISTORY_S) };
}

// Returns {rate, errors, p50, p99, open, requests} of one service or of all, or null if nothing was measured.
export const recent = (known, id = ALL) => known?.recent.get(id) ?? null;

// Returns the same values with their time for each reading of the last minutes, the oldest first. Values of the last hour
// (`past`, from /api/v1/proxy/history) come before them.
export function history(known, id = ALL, past = null) {
  const now = (known?.samples ?? []).map(({ at, services }) => ({ at, ...(services.get(id) ?? NOTHING) }));
  const first = now[0]?.at ?? Infinity;
  return [...pointsOf(past).filter((one) => one.at < first), ...now];
}

// Returns the values of a response of /api/v1/proxy/history, each with the middle of its period as its time.
export const pointsOf = (past) =>
  (past?.rate ?? []).map((rate, index) => ({
    at: Math.min(past.at - (past.rate.length - 1.5 - index) * past.every_s, past.at + 60),
    rate,
    errors: past.errors[index],
    p50: past.p50[index],
    p99: past.p99[index],
    memory_bytes: past.memory_bytes?.[index],
  }));

const NOTHING = { rate: 0, errors: 0, open: 0, requests: 0, p50: null, p99: null };

function between(before, now) {
  const seconds = now.at - before.at;
  const then = new Map(before.endpoints.map((one) => [one.endpoint, one]));
  const sums = new Map();
  for (const endpoint of now.endpoints) {
    const counted = since(then.get(endpoint.endpoint), endpoint);
    for (const id of [ALL, endpoint.endpoint.split("/", 2).join("/")]) {
      const sum = sums.get(id);
      if (sum) add(sum, counted);
      else sums.set(id, { ...counted, counts: [...counted.counts] });
    }
  }
  return new Map([...sums].map(([id, sum]) => [id, rates(sum, seconds)]));
}

function since(before, now) {
  const then = before && before.requests <= now.requests ? before : null; // null if the counters were reset
  return {
    requests: now.requests - (then?.requests ?? 0),
    errors: now.errors - (then?.errors ?? 0),
    open: now.open,
    counts: now.latency.counts.map((count, bucket) => Math.max(0, count - (then?.latency.counts[bucket] ?? 0))),
    steps: now.latency.steps,
  };
}

function add(sum, { requests, errors, open, counts }) {
  sum.requests += requests;
  sum.errors += errors;
  sum.open += open;
  for (const [bucket, count] of counts.entries()) sum.counts[bucket] = (sum.counts[bucket] ?? 0) + count;
}

function rates({ requests, errors, open, counts, steps }, seconds) {
  return {
    rate: requests / seconds,
    errors: errors / seconds,
    open,
    requests,
    p50: quantile(counts, 0.5, steps),
    p99: quantile(counts, 0.99, steps),
  };
}

function edge(bucket, steps) {
  return bucket < steps ? bucket : (steps + (bucket % steps)) * 2 ** (Math.floor(bucket / steps) - 1);
}

// Returns µs, or null if nothing was counted.
function quantile(counts, share, steps) {
  const rank = share * counts.reduce((sum, count) => sum + count, 0);
  let below = 0;
  for (const [bucket, count] of counts.entries()) {
    if (count && below + count >= rank) {
      const low = edge(bucket, steps);
      const high = bucket + 1 < counts.length ? edge(bucket + 1, steps) : low;
      return low + ((high - low) * Math.max(0, rank - below)) / count;
    }
    below += count;
  }
  return null;
}
