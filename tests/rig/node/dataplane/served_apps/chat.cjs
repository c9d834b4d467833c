// chat.cjs PORT TRANSPORT...: ten Socket.IO clients send 200 messages each. Prints the echoes and the last transports.
const [port, ...transports] = process.argv.slice(2);

async function chat() {
  const socket = require("socket.io-client")(`http://127.0.0.1:${port}`, { transports, forceNew: true, reconnection: false });
  let echoes = 0;
  for (let n = 0; n < 200; n++) echoes += (await socket.timeout(30000).emitWithAck("echo", n)) === n;
  console.log(echoes, socket.io.engine.transport.name);
  socket.close();
}
for (let client = 0; client < 10; client++) chat();
