// Two servers of socket.io, each connected to another server of the database, know each other's clients and collect their answers.
const assert = require("node:assert");
const { createAdapter, createShardedAdapter } = require("@socket.io/redis-adapter");
const { createClient } = require("redis");
const { startServers } = require("./socket_io_servers.cjs");

const ports = process.argv.slice(2, 4).map(Number);

async function check(adapter) {
  const connect = (port) => createClient({ socket: { port } }).connect();
  const { servers, clients } = await startServers(ports, async (port) => adapter(await connect(port), await connect(port)));
  clients.forEach((client) => client.on("question", (number, answer) => answer(number + 1)));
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
