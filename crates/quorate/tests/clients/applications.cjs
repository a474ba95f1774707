// Applications in JavaScript. They are connected to a follower, and the leader dies while they run. Prints "now" when
// the leader should die. No call may fail, and no result may be wrong. Arguments: the port, and for encrypted connections with
// a password the file of the authority.
const assert = require("node:assert");
const { readFileSync } = require("node:fs");
const { promisify } = require("node:util");
const IORedis = require("ioredis");
const { createClient } = require("redis");

const [port, ca] = process.argv.slice(2);
const tls = ca && { ca: readFileSync(ca) };
const url = ca ? `rediss://shop:secret@127.0.0.1:${port}` : `redis://127.0.0.1:${port}`;
const ROUNDS = 30;

async function withIORedis(client, round) {
  assert.strictEqual(await client.incr("io:round"), round + 1);
  assert.strictEqual(await client.set("io:lock", "token", "PX", 60_000, "NX"), "OK");
  assert.strictEqual(await client.set("io:lock", "other", "PX", 60_000, "NX"), null);
  assert.strictEqual(await client.call("DELIFEQ", "io:lock", "token"), 1);
  await client.watch("io:sum");
  const sum = Number((await client.get("io:sum")) ?? 0);
  const answers = await client.multi().set("io:sum", sum + 2).incr("io:count").exec();
  assert.deepStrictEqual(answers, [[null, "OK"], [null, round + 1]]);
  await client.mset({ "io:a": 1, "io:b": 2 });
  assert.deepStrictEqual(await client.mget("io:a", "io:b", "io:none"), ["1", "2", null]);
}

async function withNodeRedis(client, round) {
  assert.strictEqual(await client.incr("node:round"), round + 1);
  await client.set(`node:${round}`, "x", { expiration: { type: "EX", value: 100 } });
  assert.ok((await client.ttl(`node:${round}`)) > 90);
  assert.deepStrictEqual(await client.multi().incr("node:a").get("node:a").exec(), [round + 1, String(round + 1)]);
  const keys = [];
  for await (const found of client.scanIterator({ MATCH: `node:${round}` })) keys.push(...found);
  assert.deepStrictEqual(keys, [`node:${round}`]);
}

// The methods that express-session calls.
async function withConnectRedis(store, round) {
  const method = (name) => promisify(store[name].bind(store));
  const session = { cookie: { originalMaxAge: null }, visits: round };
  await method("set")("id", session);
  assert.strictEqual((await method("get")("id")).visits, round);
  await method("touch")("id", session);
  assert.strictEqual(await method("length")(), 1);
  await method("destroy")("id");
  assert.ok(!(await method("get")("id")));
}

(async () => {
  const ioredis = new IORedis(url, { tls });
  const nodeRedis = await createClient({ url, socket: tls }).connect();
  // It is an ES module, which NODE_PATH does not find.
  const { RedisStore } = await import(`${process.env.NODE_PATH}/connect-redis/dist/connect-redis.js`);
  const store = new RedisStore({ client: nodeRedis, ttl: 100 });
  for (let round = 0; round < ROUNDS; round++) {
    if (round === 3) console.log("now");
    await Promise.all([withIORedis(ioredis, round), withNodeRedis(nodeRedis, round), withConnectRedis(store, round)]);
  }
  ioredis.disconnect();
  nodeRedis.destroy();
  console.log("all applications ok");
})();
