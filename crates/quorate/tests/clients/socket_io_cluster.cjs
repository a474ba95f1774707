// Two servers of socket.io with clients for Redis Cluster count each other, and find each other's sockets. Arguments: pairs of ports.
const assert = require("node:assert");
const { createAdapter, createShardedAdapter } = require("@socket.io/redis-adapter");
const { Cluster } = require("ioredis");
const { createCluster } = require("redis");
const { startServers } = require("./socket_io_servers.cjs");

// This library adds up the subscribers of all nodes.
async function ioredis(port) {
  const cluster = new Cluster([{ host: "127.0.0.1", port }]);
  await new Promise((ready) => cluster.once("ready", ready));
  return cluster;
}

// This one asks only the masters.
async function nodeRedis(port) {
  const cluster = createCluster({ rootNodes: [{ url: `redis://127.0.0.1:${port}` }] });
  await cluster.connect();
  return cluster;
}

async function check(ports, connect, adapter) {
  const { servers, clients } = await startServers(ports, async (port) => adapter(await connect(port), await connect(port)));
  for (const server of servers) {
    // The adapter does not say when its subscriptions have begun.
    const deadline = Date.now() + 20_000;
    let count = 0;
    while (count < 2 && Date.now() < deadline) count = await server.io.of("/").adapter.serverCount();
    assert.strictEqual(count, 2);
  }
  for (const server of servers) {
    assert.strictEqual((await server.io.fetchSockets()).length, 6);
  }
  clients.forEach((client) => client.close());
}

async function main() {
  const all = process.argv.slice(2).map(Number);
  while (all.length > 0) {
    const ports = all.splice(0, 2);
    // The servers of earlier checks stay, so each check has channels of its own.
    const options = { key: `plain${ports[0]}`, channelPrefix: `sharded${ports[0]}`, requestsTimeout: 20_000 };
    await check(ports, ioredis, (publisher, subscriber) => createAdapter(publisher, subscriber, options));
    await check(ports, nodeRedis, (publisher, subscriber) => createShardedAdapter(publisher, subscriber, options));
  }
  console.log("socket.io ok");
  process.exit(0);
}

main();
