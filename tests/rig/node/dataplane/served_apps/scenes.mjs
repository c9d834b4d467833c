// Times are seconds. arrive(RATE, FROM, TO), repeat(CLIENTS, FROM, TO), once(AT) and ask(KIND, WORK, PATIENCE, QUERY) are in visits.mjs.
// A kind that starts with _ only makes load, and is not judged.

// --- The app has no queue: it answers any number of requests at once ---

// Answers take 5 to 40 s, and a fifth of the users press stop. The traffic triples
export function generate({ ask, arrive }) {
  const visit = (d) => ask("answer", d.between(5, 40), d.chance(0.2) ? d.between(1, 10) : 100, "cancel");
  arrive(0.5, 0, 120, visit); arrive(1, 50, 120, visit);
}
// The same as event streams, whose heads come at once
export function events({ ask, arrive }) {
  arrive(1, 0, 110, (d) => ask("stream", d.between(5, 40), d.chance(0.2) ? d.between(1, 10) : 100, "cancel&events"));
}
// Another company's API slows from 0.3 to 4 s within 20 s, for a minute. One visitor in seven clicks on after 1 to 3 s
export function dependency({ ask, arrive }) {
  arrive(8, 0, 110, (d, at) => {
    const work = at > 90 ? 0.3 : Math.min(4, Math.max(0.3, (at - 10) / 5));
    return ask("page", work * d.between(0.8, 1.2), d.chance(0.15) ? d.between(1, 3) : 30);
  });
}
// Each key cancels the search before it
export function typeahead({ ask, arrive }) {
  arrive(1, 0, 120, async (d) => {
    for (let key = 0; key < 4; key++) await ask("_key", d.between(0.4, 1.5), d.between(0.2, 0.9), "cancel");
    await ask("search", d.between(0.4, 1.5), 30, "cancel");
  });
}
// 80 people join a chat within a minute. A poll ends with a message or after 25 s; a fifth end because a phone is locked
export function polls({ ask, arrive, repeat, sleep }) {
  for (let n = 0; n < 80; n++) repeat(1, n * 0.75, 130, async (d) => {
    if (await ask("poll", Math.min(25, d.around(40)), d.chance(0.2) ? d.between(1, 20) : 60, "cancel") != 200) await sleep(1);
  });
  arrive(0.2, 0, 130, () => ask("send", 0.02, 10));
}
// A user zooms through a map for 20 s: two steps a second, each cancels 20 tiles. An export runs on the same connection
export function map({ ask, once }) {
  once(0, () => ask("export", 30, 100, "h2"));
  for (let step = 0; step < 40; step++) for (let n = 0; n < 20; n++) once(1 + step / 2, (d) => ask("_tile", d.between(0.4, 1.5), 0.5, "h2&cancel"));
}

// --- The app has a queue, and catches up ---

// 300 webhooks come within 10 s, and wait for 10 s; the app answers 20 a second. Some other clients wait for 2 s
export function webhooks({ ask, arrive }) {
  arrive(30, 10, 20, () => ask("hook", 0.2, 10, "workers=4"));
  arrive(3, 0, 40, () => ask("_hasty", 0.2, 2, "workers=4"));
}
// A newsletter brings 1.5 times the capacity for 20 s. Most readers wait for 30 s, a fifth for 2 to 5 s
export function newsletter({ ask, arrive }) {
  const visit = (d) => ask("page", d.between(0.2, 0.6), d.chance(0.2) ? d.between(2, 5) : 30, "workers=4");
  arrive(2, 0, 60, visit); arrive(13, 10, 30, visit);
}
// An import keeps 60 requests open and never leaves. Two pollers have a timeout of 1 s
export function batch({ ask, repeat }) {
  repeat(60, 10, 70, () => ask("import", 0.4, 100, "workers=4"));
  repeat(2, 0, 70, () => ask("_poller", 0.01, 1, "workers=4"));
}
// A crawler overloads the search, which has a pool of its own. Pages do not need that pool
export function crawler({ ask, arrive }) {
  arrive(12, 10, 120, () => ask("_crawler", 0.5, 5, "workers=4&cancel&other"));
  arrive(0.5, 0, 130, () => ask("page", 0.03, 30));
}
// Users without keep-alive, as behind another nginx, stop half of the jobs; the app then frees its worker
export function stop({ ask, arrive }) {
  arrive(0.5, 0, 100, (d) => (d.chance(0.5) ? ask("_stopped", 20, 2, "workers=3&cancel&close") : ask("job", 4, 30, "workers=3&cancel&close")));
}
// The only worker writes a report for 55 s
export function report({ ask, once, arrive }) {
  once(5, () => ask("report", 55, 100, "workers=1"));
  arrive(1, 0, 80, () => ask("page", 0.02, 100, "workers=1"));
}

// --- Real overload: the gain must stay ---

// Twice the capacity of 10 a second. From second 40, 85 % of the capacity are served
export function overload({ ask, arrive }, query = "workers=2&deaf") {
  arrive(20, 5, 100, (d, at) => ask(at < 40 ? "_early" : "page", 0.2, 5, query));
  arrive(3, 105, 120, () => ask("after", 0.2, 5, "workers=2"));
}
// The same with a plain Node.js server, and both workers are busy for the first 6 s
export function stall(tools) { overload(tools, "workers=2"); for (const at of [4.8, 4.9]) tools.once(at, () => tools.ask("_report", 6, 100, "workers=2")); }
// An overload of 30 s, in an app where 60 users hold long polls. Judged from 95 s after its end
export function aftermath({ ask, arrive, repeat, sleep }) {
  arrive(20, 25, 55, () => ask("_crowd", 0.2, 5, "workers=2"));
  arrive(2, 0, 190, (d, at) => ask(at < 150 ? "_early" : "page", 0.2, 10, "workers=2"));
  for (let n = 0; n < 60; n++) repeat(1, n * 0.4, 190, async (d) => {
    if (await ask("_poll", Math.min(25, d.around(60)), 60, "cancel") != 200) await sleep(d.between(1, 5));
  });
}
