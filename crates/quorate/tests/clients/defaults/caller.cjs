// Calls ioredis or node-redis with its default settings. Arguments: the package, the port, and the kind of call.
//
// Makes one call for each key on the standard input, and prints its result or "error".
"use strict";

const readline = require("node:readline");

const [name, port, kind] = process.argv.slice(2);
const library = require(name);
const SCRIPT = "return redis.call('INCR', KEYS[1])";

function ioredis() {
  const db = new library.Redis(Number(port), "127.0.0.1").on("error", () => {});
  const last = (replies) => {
    const [error, value] = replies.at(-1);
    if (error) throw error;
    return value;
  };
  return {
    single: (key) => db.incr(key),
    pop: (key) => db.lpop(key),
    pipeline: (key) => db.pipeline().get(key).incr(key).exec().then(last),
    transaction: (key) => db.multi().incr(key).exec().then(last),
    script: (key) => db.eval(SCRIPT, 1, key),
  };
}

async function nodeRedis() {
  const db = await library.createClient({ url: `redis://127.0.0.1:${port}` }).on("error", () => {}).connect();
  return {
    single: (key) => db.incr(key),
    pop: (key) => db.lPop(key),
    pipeline: async (key) => (await db.multi().get(key).incr(key).execAsPipeline())[1],
    transaction: async (key) => (await db.multi().incr(key).exec())[0],
    script: (key) => db.eval(SCRIPT, { keys: [key] }),
  };
}

async function main() {
  const calls = name === "ioredis" ? ioredis() : await nodeRedis();
  for await (const key of readline.createInterface({ input: process.stdin })) {
    console.log(String(await calls[kind](key).catch((error) => `error ${JSON.stringify(String(error))}`)));
  }
  process.exit();
}

main();
