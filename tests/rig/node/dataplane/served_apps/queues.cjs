// The app of the traffic scenes. It answers after ?ms=N. With &workers=N, a host's requests share N workers and a queue.
// &cancel: it drops a request whose client has left. &deaf: it answers such a request, as gunicorn does. Otherwise it
// closes the connection and works on. &events: it sends the head at once, and an event each second.
const pools = {};
const server = require("node:http").createServer((request, response) => {
  const query = new URL(request.url, "http://app").searchParams;
  const workers = Number(query.get("workers"));
  const pool = workers ? (pools[request.headers.host] ??= { busy: 0, queue: [] }) : { busy: 0, queue: [] };
  let timer, ticker;

  function finish() {
    clearTimeout(timer);
    clearInterval(ticker);
    timer = undefined;
    pool.busy--;
    pool.queue.shift()?.();
    response.end("ok");
  }
  function start() {
    pool.busy++;
    timer = setTimeout(finish, Number(query.get("ms")));
    if (!query.has("events")) return;
    response.setHeader("content-type", "text/event-stream").flushHeaders();
    ticker = setInterval(() => response.write("data: 1\n\n"), 1000);
  }
  function cancel() {
    if (timer) finish();
    else pool.queue = pool.queue.filter((waiting) => waiting !== start);
  }

  if (query.has("cancel")) response.on("close", cancel);
  if (query.has("deaf")) request.socket.removeAllListeners("end");
  request.resume();
  if (workers && pool.busy >= workers) pool.queue.push(start);
  else start();
});
server.listen(process.env.PORT, "127.0.0.1");
