// visits.mjs SEED NAME:PORT:HTTP2_PORT... plays all scenes at once at each proxy, with the hosts SCENE.NAME, and prints
// their visits as JSON.
// The same seed gives each proxy the same visitors.
import { createHash } from "node:crypto";
import http from "node:http";
import http2 from "node:http2";
import * as scenes from "./scenes.mjs";

const sleep = (s) => new Promise((done) => setTimeout(done, s * 1000));

async function play(host, [port, h2Port], seed, scene) {
  const agent = new http.Agent({ keepAlive: true, timeout: 30000 }), visits = [], tasks = [], begun = performance.now();
  const now = () => (performance.now() - begun) / 1000;
  let sequences = 0, session;
  const dice = () => { // each visitor has a sequence of its own, so the proxy's timing changes no number
    let state = `${seed} ${sequences++}`;
    const random = () => ((state = createHash("sha256").update(state).digest()).readUInt32BE() + 1) / 2 ** 32;
    return { chance: (p) => random() < p, between: (low, high) => low + (high - low) * random(), around: (mean) => -mean * Math.log(random()) };
  };
  const overH1 = (path, end) => { // &close: a client without keep-alive. &other: from another address
    const localAddress = path.includes("&other") ? "127.0.0.2" : "127.0.0.1";
    const request = http.get({ host: "127.0.0.1", port, path, localAddress, agent: !path.includes("&close") && agent, headers: { host } },
      (response) => response.resume().on("close", () => end(response.complete ? response.statusCode : "cut")));
    request.on("error", () => end("cut"));
    return () => request.destroy();
  };
  const overH2 = (path, end) => { // &h2: all on one connection
    if (!session || session.closed || session.destroyed) session = http2.connect(`http://127.0.0.1:${h2Port}`).on("error", () => {});
    let status;
    const stream = session.request({ ":path": path, ":authority": host }).on("response", (head) => (status = head[":status"])).on("error", () => {});
    stream.resume().on("close", () => end((!stream.rstCode && status) || "cut"));
    return () => stream.close(http2.constants.NGHTTP2_CANCEL);
  };
  // The app needs `seconds`; the client leaves after `patience`. Gives the status, "left" or "cut". For `query`, see queues.cjs
  const ask = async (kind, seconds, patience = 100, query = "") => {
    const at = now(), path = `/${kind}?ms=${Math.round(seconds * 1000)}&${query}`;
    let timer;
    const result = await new Promise((end) => {
      const leave = (path.includes("&h2") ? overH2 : overH1)(path, end);
      timer = setTimeout(() => { end("left"); leave(); }, patience * 1000);
    });
    clearTimeout(timer); visits.push({ kind, at, took: now() - at, result });
    return result;
  };
  const once = (at, visit) => { const d = dice(); tasks.push(sleep(at).then(() => visit(d, at))); };
  const arrive = (rate, from, to, visit) => { // visitors come at random
    const d = dice();
    for (let at = from + d.around(1 / rate); at < to; at += d.around(1 / rate)) once(at, visit);
  };
  const repeat = (clients, from, to, visit) => { // each client asks again when it is done
    for (let n = 0; n < clients; n++) once(from + (2 * n) / clients, async (d) => { while (now() < to) await visit(d, now()); });
  };
  scene({ ask, once, arrive, repeat, sleep });
  await Promise.all(tasks); agent.destroy(); session?.destroy();
  return visits;
}

const [seed, ...proxies] = process.argv.slice(2);
async function playAll(proxy) {
  const [domain, ...ports] = proxy.split(":");
  const plays = Object.entries(scenes).map(async ([name, scene]) => [name, await play(`${name}.${domain}`, ports, seed, scene)]);
  return Object.fromEntries(await Promise.all(plays));
}
console.log(JSON.stringify(await Promise.all(proxies.map(playAll))));
