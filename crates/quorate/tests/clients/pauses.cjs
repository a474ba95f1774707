// What happens to the servers while a connection of our client library is idle, or while its command gets no further. Argument: the client library's directory.
"use strict";

const assert = require("node:assert");
const { setTimeout: wait } = require("node:timers/promises");

const { Cluster } = require("./fake_cluster.cjs");
const { Redis } = require(process.argv[2]);

/** Longer than the pause after which the package confirms its session. */
const LONG_PAUSE_MS = 5_200;

const tests = {
  async "a write after the server has frozen"(cluster) {
    const db = new Redis(cluster.addresses);
    assert.strictEqual(await db.incr("n"), 1);
    cluster.serverOf("incr n").isHanging = true;
    cluster.sessions.clear();
    await wait(LONG_PAUSE_MS);
    assert.strictEqual(await db.incr("n"), 2);
  },

  async "a cache whose server has frozen"(cluster) {
    const db = new Redis(cluster.addresses);
    await db.client("tracking", "on");
    const message = new Promise((resolve) => db.stream.once("data", resolve));
    cluster.serverOf("client tracking on").isHanging = true;
    assert.strictEqual(String(await message), ">2\r\n$10\r\ninvalidate\r\n_\r\n");
  },

  async "servers that are well but close the connection at each write"(cluster) {
    for (const server of cluster.servers) {
      server.fault = (command) => {
        if (command !== "incr n") return undefined;
        // A health check passes first.
        setTimeout(() => server.cut(), 1_500);
        return "swallow";
      };
    }
    await assert.rejects(new Redis(cluster.addresses, { retryFor: 2 }).incr("n"), { name: "NoAnswer" });
  },
};

async function main() {
  const late = wait(30_000).then(() => assert.fail("it never ends"));
  const run = async (test) => test(await new Cluster().start(3));
  const results = await Promise.allSettled(Object.values(tests).map((test) => Promise.race([run(test), late])));
  results.forEach(({ reason }, at) => reason && console.error(`${Object.keys(tests)[at]}:`, reason));
  if (results.some(({ reason }) => reason)) process.exit(1);
  console.log("all pauses ok");
  process.exit();
}

main();
