// Clients that come and go leave no sessions behind, because a cluster holds a limited number.
//
// Arguments: the client library's directory, the addresses of all servers.
"use strict";

const assert = require("node:assert");
const { execFileSync } = require("node:child_process");

const IORedis = require("ioredis");
const [folder, servers] = process.argv.slice(2);
const { Redis } = require(folder);

const ROUNDS = 20;
const [host, port] = servers.split(",")[0].trim().split(":");
const plain = new IORedis(Number(port), host);

async function repeat(use) {
  for (let round = 0; round < ROUNDS; round += 1) await use(new Redis(servers));
}

const scenarios = {
  quit: () =>
    repeat(async (db) => {
      await db.incr("n");
      await db.quit();
    }),
  disconnect: () =>
    repeat(async (db) => {
      await db.incr("n");
      db.disconnect();
    }),
  async reads() {
    const clients = Array.from({ length: ROUNDS }, () => new Redis(servers));
    for (const db of clients) assert.ok((await db.get("n")) > 0);
    // Even a process that is killed would leave none.
    assert.strictEqual(await count(), 0);
    for (const db of clients) db.disconnect();
  },
  async "in any state"() {
    for (const user of ["app", "other"]) await plain.acl("SETUSER", user, "on", ">secret", "~*", "&*", "+@all");
    const ways = [
      (db) => db.watch("n"),
      (db) => db.multi({ pipeline: false }),
      (db) => db.subscribe("news"),
      (db) => db.call("RESET"),
      (db) => db.auth("other", "secret"),
      async (db) => {
        db.blpop("jobs", 0).catch(() => {});
        await new Promise(setImmediate);
      },
    ];
    for (const way of ways) {
      const db = new Redis(servers, { username: "app", password: "secret" });
      await db.incr("n");
      await way(db);
      db.disconnect();
    }
  },
  async "end of the process"() {
    const program = `const db = new (require(${JSON.stringify(folder)}).Redis)(${JSON.stringify(servers)});
      db.incr("n").then(() => process.exit());`;
    execFileSync(process.execPath, ["-e", program]);
  },
};

async function count() {
  return Number(/quorate_sessions:(\d+)/.exec(await plain.info())[1]);
}

async function main() {
  for (const [name, run] of Object.entries(scenarios)) {
    await run();
    const deadline = Date.now() + 5_000;
    while ((await count()) > 0) assert.ok(Date.now() < deadline, `${name}: ${await count()} sessions are left`);
  }
  plain.disconnect();
  console.log("no sessions left");
}

main();
