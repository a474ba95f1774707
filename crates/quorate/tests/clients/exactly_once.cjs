// A shop whose servers die: each order must be counted once. Prints "now" when the first server may die.
// Arguments: the client library's directory, the least number of orders, and the addresses of the servers.
// More orders follow until standard input ends, which says that no more servers will die.
const assert = require("node:assert");

const [, , folder, count, servers] = process.argv;
const { Redis } = require(folder);
const ORDERS_MIN = Number(count);
const STOCK = 1_000_000_000;
const WORKERS = 8;

const ways = [
  (db, name) => db.multi().decr("stock").rpush("log", name).exec(),
  (db, name) => db.pipeline().decr("stock").rpush("log", name).exec(),
  (db, name) => Promise.all([db.decr("stock"), db.rpush("log", name)]),
  (db, name) => db.eval("redis.call('decr', KEYS[1]) redis.call('rpush', KEYS[2], ARGV[1])", 2, "stock", "log", name),
];

async function watched(db) {
  for (;;) {
    await db.watch("watched");
    const value = Number(await db.get("watched"));
    if (await db.multi().set("watched", value + 1).exec()) return;
  }
}

async function main() {
  const db = new Redis(servers, { db: Number(process.env.FIRST_DATABASE ?? 0) });
  await db.set("stock", STOCK);
  let [taken, isCalm] = [0, false];
  process.stdin.on("end", () => (isCalm = true)).resume();
  // Each watches on its own connection.
  const watchers = Array.from({ length: WORKERS }, () => db.duplicate());
  const orders = watchers.map(async (watcher, worker) => {
    for (let order = worker; order < ORDERS_MIN || !isCalm; order += WORKERS) {
      taken += 1;
      const name = String(order);
      await ways[order % ways.length](db, name);
      await watched(watcher);
      await watcher.rpush("jobs", name);
      assert.notStrictEqual(await watcher.blmove("jobs", "done", "LEFT", "RIGHT", 5), null);
    }
  });
  console.log("now");
  await Promise.all(orders);
  const log = await db.lrange("log", 0, -1);
  const done = await db.lrange("done", 0, -1);
  assert.deepStrictEqual(
    [await db.get("stock"), log.length, new Set(log).size, await db.get("watched"), new Set(done).size],
    [String(STOCK - taken), taken, taken, String(taken), taken],
  );
  // Another client changes a watched key. The session ends before EXEC, as it does when it is idle.
  await watchers[0].watch("watched");
  await db.set("watched", "changed");
  await db.call("SESSION", "CLOSE", watchers[0].connector.connection.relay.session);
  assert.strictEqual(await watchers[0].multi().set("watched", "lost").exec(), null);
  // A program that has restarted continues where it was.
  const steps = db.continued();
  const saved = await steps.state();
  assert.deepStrictEqual([await steps.incr("steps"), await steps.incr("steps")], [1, 2]);
  const again = db.continued(saved);
  assert.strictEqual(await again.state(), saved);
  assert.deepStrictEqual([await again.incr("steps"), await again.incr("steps"), await again.incr("steps")], [1, 2, 3]);
  const state = await again.state();
  for (const client of [again, db.continued(state)]) {
    assert.deepStrictEqual(await client.multi().incr("steps").incr("steps").exec(), [[null, 4], [null, 5]]);
    assert.deepStrictEqual(await client.pipeline().incr("steps").exec(), [[null, 6]]);
    await assert.rejects(client.watch("steps"), /use a script/);
    await client.quit();
  }
  await Promise.all([db, steps, ...watchers].map((client) => client.quit()));
  console.log("all applications ok");
}

main();
