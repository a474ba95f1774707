// Tests the package quorate-server. It ends without closing its last cluster, and prints the directory of that cluster.
"use strict";

const assert = require("node:assert");
const path = require("node:path");

const IORedis = require("ioredis");
const Redis = require("quorate");
const { start } = require("quorate-server");

async function main() {
  const cluster = await start({ size: 3 });
  const plain = new IORedis(cluster.url).on("error", () => {});
  const ours = new Redis(cluster.url);
  await Promise.all([cluster.loseReply("INCR", { key: "plain" }), cluster.loseReply("INCR", { key: "ours" })]);
  assert.deepStrictEqual([await plain.incr("plain"), await ours.incr("ours")], [2, 1]);

  const killed = await cluster.kill();
  assert.strictEqual(await ours.incr("ours"), 2);
  assert.notStrictEqual(await cluster.leader(), killed);
  await cluster.restart(killed);
  assert.strictEqual(await cluster.freeze(killed), killed);
  await cluster.loseReply("DECR");
  await assert.rejects(cluster.reset(), /no reply to DECR was lost/);
  assert.strictEqual(await ours.dbsize(), 0);

  plain.disconnect();
  await ours.quit();
  await cluster.close();
  await assert.rejects(cluster.reset(), /closed/);
  await assert.rejects(start({ size: 2 }), /has ended/);
  const forgotten = await start();
  process.env.QUORATE_TEST_BINARY = "/nowhere/quorate";
  await assert.rejects(start(), /ENOENT/);
  delete process.env.QUORATE_TEST_BINARY;
  await assert.rejects(start(), /the package quorate-server-linux-\w+ is missing/);
  console.log(path.dirname(forgotten.log));
}

main();
