// Clients that come and go leave no sessions behind, because a cluster holds a limited number.
//
// Arguments: the client library's directory, the addresses of all servers.
"use strict";

const assert = require("node:assert");
const { execFileSync } = require("node:child_process");
const { once } = require("node:events");
const net = require("node:net");
const { pipeline } = require("node:stream");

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
  // The connection cannot close the session behind these commands, and another one must not overtake the write.
  async "held behind a write"() {
    for (const command of [["BLPOP", "jobs", 0], ["MULTI"], ["SUBSCRIBE", "news"]]) {
      for (const leave of [(db) => db.disconnect(), (db) => db.stream.destroy()]) {
        const db = new Redis(servers, { retryStrategy: null });
        await db.set("last", 1);
        db.incr("last").catch(() => {});
        db.call(...command).catch(() => {});
        await new Promise(process.nextTick);
        leave(db);
        await awaitNoSessions(`${command} behind a write`);
        assert.strictEqual(await plain.get("last"), "2");
      }
    }
  },
  // Only the connection of a write can close the session without overtaking that write.
  async "destroyed behind a write"() {
    const received = [];
    const relay = net.createServer({ allowHalfOpen: true }, (client) => {
      const at = received.push("") - 1;
      client.on("data", (chunk) => (received[at] += chunk));
      pipeline(client, net.connect(Number(port), host), client, () => {});
    });
    await once(relay.listen(0, "127.0.0.1").unref(), "listening");
    const db = new Redis(`127.0.0.1:${relay.address().port}`, { retryStrategy: null });
    await db.set("last", 1);
    db.incr("last").catch(() => {});
    await new Promise(process.nextTick);
    db.stream.destroy();
    await awaitNoSessions("destroyed behind a write");
    assert.match(received.find((text) => text.includes("CLOSE")), /incr.*CLOSE/s);
    assert.strictEqual(await plain.get("last"), "2");
  },
  async "end of the process"() {
    const program = `const db = new (require(${JSON.stringify(folder)}).Redis)(${JSON.stringify(servers)});
      db.incr("n").then(() => process.exit());`;
    execFileSync(process.execPath, ["-e", program]);
  },
};

async function count() {
  // INFO shows what this server has applied. After a read, that includes the sessions of the other servers.
  await plain.dbsize();
  return Number(/quorate_sessions:(\d+)/.exec(await plain.info())[1]);
}

async function awaitNoSessions(name) {
  const deadline = Date.now() + 5_000;
  while ((await count()) > 0) assert.ok(Date.now() < deadline, `${name}: ${await count()} sessions are left`);
}

async function main() {
  for (const [name, run] of Object.entries(scenarios)) {
    await run();
    await awaitNoSessions(name);
  }
  plain.disconnect();
  console.log("no sessions left");
}

main();
