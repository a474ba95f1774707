// Plain ioredis behind a proxy, and our client library, both start while the server is down. Each writes one key until that succeeds.
// Arguments: the client library's directory, the port of the proxy, and the port of the server.
"use strict";

const { setTimeout: sleep } = require("node:timers/promises");
const IORedis = require("ioredis");

const [, , folder, proxy, server] = process.argv;
const { Redis } = require(folder);

const options = { db: 1, protocol: 2, enableReadyCheck: false };
const clients = Object.entries({
  proxy: new IORedis({ ...options, port: Number(proxy), maxRetriesPerRequest: 0, autoResendUnfulfilledCommands: false }),
  package: new Redis(`127.0.0.1:${server}`, { ...options, retryFor: 0.2 }),
});
setTimeout(() => process.exit(1), 60_000).unref();

const writes = ([name, db]) =>
  db.set(name, 1).then(
    () => true,
    () => false,
  );

async function main() {
  for (const [, db] of clients) db.on("error", () => {});
  if ((await Promise.all(clients.map(writes))).includes(true)) throw new Error("the server is not down");
  console.log("both have failed");
  for (const client of clients) {
    while (!(await writes(client))) await sleep(20);
    client[1].disconnect();
  }
  console.log("both have written");
}

main();
