// Our client library behind a load balancer. It prints "now" when it is connected, and continues after a line on its input.
//
// Arguments: the client library's directory, the address of the load balancer, whose server freezes, and that of a server that stays healthy.
"use strict";

const assert = require("node:assert");
const { once } = require("node:events");

const { Redis } = require(process.argv[2]);

async function main() {
  const [balancer, healthy] = process.argv.slice(3).map((address) => `redis://${address}`);
  const [db, worker, frozen] = [0, 1, 2].map(() => new Redis(balancer).on("error", () => {}));
  const [subscriber, impatient] = [new Redis(healthy), new Redis(healthy, { retryFor: 0 })];
  assert.deepStrictEqual([await db.incr("node"), await worker.incr("node-worker")], [1, 1]);
  await Promise.all([frozen.subscribe("news"), subscriber.subscribe("news")]);
  const [saved, cache] = [impatient.continued(""), new Redis(healthy)];
  await saved.state();
  await Promise.all([saved.subscribe("news"), cache.client("tracking", "on")]);
  for (const it of [subscriber, saved]) it.on("close", () => assert.fail("a subscriber of a healthy server has lost its connection"));
  cache.stream.on("data", () => assert.fail("a client of a healthy server has lost its cache"));
  console.log("now");
  await once(process.stdin, "data");
  const replaced = once(frozen, "ready").then(() => "ready");
  const results = await Promise.all([db.incr("node"), worker.blpop("jobs", 1), replaced, impatient.blpop("jobs", 45)]);
  assert.strictEqual(await subscriber.unsubscribe("news"), 0);
  console.log(JSON.stringify(results));
  process.exit();
}

main();
