// Two servers of socket.io, each connected to another server of the database, know each other's clients and collect their answers.
const assert = require("node:assert");
const http = require("node:http");
const { createAdapter, createShardedAdapter } = require("@socket.io/redis-adapter");
const { createClient } = require("redis");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");

const ports = process.argv.slice(2, 4).map(Number);

async function check(adapter) {
  const servers = [];
  for (const port of ports) {
    const [publisher, subscriber] = await Promise.all([1, 2].map(() => createClient({ socket: { port } }).connect()));
    const web = http.createServer();
    await new Promise((listens) => web.listen(0, "127.0.0.1", listens));
    servers.push({ web, io: new Server(web, { adapter: adapter(publisher, subscriber) }) });
  }
  const clients = servers.flatMap(({ web }) => {
    const address = `http://127.0.0.1:${web.address().port}`;
    return [1, 2, 3].map(() => io(address, { transports: ["websocket"], forceNew: true }));
  });
  clients.forEach((client) => client.on("question", (number, answer) => answer(number + 1)));
  await Promise.all(clients.map((client) => new Promise((connected) => client.on("connect", connected))));
  for (const server of servers) {
    assert.strictEqual((await server.io.fetchSockets()).length, 6);
    assert.deepStrictEqual(await server.io.timeout(10_000).emitWithAck("question", 1), Array(6).fill(2));
  }
  clients.forEach((client) => client.close());
}

(async () => {
  await check(createAdapter);
  await check(createShardedAdapter);
  console.log("socket.io", require("socket.io/package.json").version, "ok");
  process.exit(0);
})();
