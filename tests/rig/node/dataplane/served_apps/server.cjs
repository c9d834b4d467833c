// The app for Node.js, with Socket.IO. A worker is recycled as by `pm2 reload`: its successor listens first.
const cluster = require("node:cluster");
const { appendFileSync } = require("node:fs");
const recycleAfter = Number(process.env.RECYCLE_AFTER);

if (recycleAfter && cluster.isPrimary) {
  cluster.fork();
  cluster.on("message", (worker) => cluster.fork().on("listening", () => worker.disconnect()));
} else {
  let count = 0;
  const server = require("node:http").createServer((request, response) => {
    const query = request.url.split("?")[1];
    let size = 0;
    appendFileSync("requests.log", `${query}\n`);
    if (++count === recycleAfter) process.send("recycle");
    request.on("data", (part) => (size += part.length));
    request.on("end", () => setTimeout(() => response.end(`${size}`), query === "slow" ? 1000 : 0));
  });
  require("socket.io")(server).on("connection", (socket) => socket.on("echo", (value, answer) => answer(value)));
  server.listen(process.env.PORT, "127.0.0.1");
}
