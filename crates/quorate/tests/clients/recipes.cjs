// Runs the JavaScript code of docs/guides/recipes.md while a server is killed.
// Arguments: the client library's directory, the page, and the addresses of the servers.
// If the variable WITH_SESSIONS is set, it also runs the recipe for express-session, which needs connect-redis.
const assert = require("node:assert");
const fs = require("node:fs");
const { promisify } = require("node:util");

const [, , folder, page, servers] = process.argv;
const { Redis } = require(folder);
const blocks = [...fs.readFileSync(page, "utf8").matchAll(/```js\n(.*?)```/gs)].map(([, code]) => code);
const names = "sell, acquire, release, nextJob, finish, pay, isAllowed, follow, forSessions";
const recipes = new Function(`${blocks.join("\n")}\nreturn { ${names} };`)();

/** The methods that express-session calls. */
async function useSession(store, turn) {
  const call = (name, ...named) => promisify(store[name].bind(store))(...named);
  const session = { cookie: { originalMaxAge: null }, visits: turn };
  await call("set", "me", session);
  assert.deepStrictEqual(await call("get", "me"), session);
  await call("touch", "me", session);
  assert.deepStrictEqual(await call("all"), [{ ...session, id: "me" }]);
  await call("destroy", "me");
  assert.strictEqual(await call("length"), 0);
}

async function sessionStore(db) {
  // It is an ES module, which NODE_PATH does not find.
  const { RedisStore } = await import(`${process.env.NODE_PATH}/connect-redis/dist/connect-redis.js`);
  return new RedisStore({ client: recipes.forSessions(db) });
}

async function main() {
  const db = new Redis(servers);
  const store = process.env.WITH_SESSIONS && (await sessionStore(db));
  await db.set("stock:book", 150);
  const copy = new Map();
  let position = "0";
  console.log("now");
  for (let turn = 1; turn <= 200; turn += 1) {
    assert.strictEqual(await recipes.acquire(db, "door", "me", 60_000), turn);
    assert.strictEqual(await recipes.acquire(db, "door", "you", 60_000), null);
    await recipes.release(db, "door", "me");
    assert.strictEqual(await recipes.pay(db, turn, "mine", 3), true);
    assert.strictEqual(await recipes.pay(db, turn, "mine", 3), false);
    assert.strictEqual(await recipes.isAllowed(db, "me", 150, 600), turn <= 150);
    assert.strictEqual(await recipes.sell(db, "book", turn), turn <= 150);
    await db.rpush("jobs", turn);
    const job = await recipes.nextJob(db, "worker");
    assert.deepStrictEqual([job, await recipes.nextJob(db, "worker")], [String(turn), String(turn)]);
    await recipes.finish(db, "worker", job);
    if (store && turn % 10 === 0) await useSession(store, turn);
    await db.set(`user:${turn % 7}`, turn);
    if (turn % 10 === 0) await db.del("user:3");
    position = await recipes.follow(db, copy, position);
    const users = [];
    for await (const keys of db.scanStream({ match: "user:*", count: 10_000 })) users.push(...keys);
    const values = await db.mget(...users);
    assert.deepStrictEqual([...copy].sort(), users.map((user, at) => [user, values[at]]).sort());
  }
  // The change feed leaves out a value of this size.
  await db.set("user:1", "x".repeat(2_000_000));
  await recipes.follow(db, copy, position);
  assert.strictEqual(copy.get("user:1").length, 2_000_000);
  assert.strictEqual(await db.get("account:mine"), "-600");
  assert.strictEqual(await db.llen("orders"), 150);
  await db.quit();
  console.log("all applications ok");
}

main();
