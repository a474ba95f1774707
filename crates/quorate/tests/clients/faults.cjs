// Our client library with servers that cut connections, swallow answers or hang. Argument: the client library's directory.
"use strict";

const assert = require("node:assert");
const { execFile } = require("node:child_process");
const { once } = require("node:events");
const fs = require("node:fs");
const net = require("node:net");
const os = require("node:os");
const path = require("node:path");
const { setTimeout: wait } = require("node:timers/promises");
const { promisify } = require("node:util");

const { Cluster } = require("./fake_cluster.cjs");
const { Redis, NoAnswer } = require(process.argv[2]);

/** Loses the answer to the first of these commands, with or without the connection. */
function lose(cluster, pattern, fault = "cut") {
  let isDone = false;
  for (const server of cluster.servers) {
    server.fault = (command) => {
      if (isDone || !pattern.test(command)) return undefined;
      isDone = true;
      return fault;
    };
  }
}

async function until(condition) {
  for (const end = Date.now() + 10_000; !condition(); await wait(5)) assert.ok(Date.now() < end, String(condition));
}

/** Waits until a server has received this command, and lets it hang. */
async function hang(cluster, command) {
  await until(() => cluster.serverOf(command));
  cluster.serverOf(command).isHanging = true;
}

async function takes(atLeast, atMost, action) {
  const start = Date.now();
  const result = await action();
  const time = Date.now() - start;
  assert.ok(time >= atLeast && time <= atMost, `${time} ms instead of ${atLeast} to ${atMost}`);
  return result;
}

const tests = {
  // The pauses between the attempts add up to more than `retryFor`.
  async "splits in a row"(cluster, connect) {
    const db = connect({ retryFor: 2 });
    let groups = 1;
    const refusal = () => `-TRYAGAIN the number of groups has grown to ${groups} since this connection began\r\n`;
    for (const server of cluster.servers) server.fault = (command) => (/^INCR/i.test(command) && ++groups <= 16 ? refusal() : undefined);
    assert.strictEqual(await db.incr("n"), 1);
    groups = 16;
    for (const server of cluster.servers) server.fault = (command) => (/^INCR/i.test(command) ? refusal() : undefined);
    await assert.rejects(db.incr("n"), NoAnswer);
  },

  async "a lost answer"(cluster, connect) {
    const db = connect();
    lose(cluster, /^INCR/i);
    assert.strictEqual(await db.incr("n"), 1);
    lose(cluster, /^INCR/i);
    assert.deepStrictEqual(await db.pipeline().incr("n").incr("n").get("n").exec(), [[null, 2], [null, 3], [null, "3"]]);
    lose(cluster, /^exec/i);
    assert.deepStrictEqual(await db.multi().incr("n").incr("n").exec(), [[null, 4], [null, 5]]);
    assert.strictEqual(cluster.count("incr n"), 5);
  },

  async "every way to create a client"(cluster, connect) {
    const servers = cluster.addresses.join(", ");
    const first = new Redis.Cluster(cluster.addresses, { redisOptions: { db: 0 } });
    const [host, port] = cluster.addresses[1].split(":");
    const others = [Redis.createClient(servers), first.duplicate(), first.nodes()[0].duplicate({ host, port: Number(port) })];
    for (const db of [connect(), first, ...others]) {
      const before = cluster.count("incr n");
      lose(cluster, /^incr/);
      assert.strictEqual(await db.incr("n"), before + 1);
      assert.ok(db instanceof Redis);
      await db.quit();
    }
    assert.deepStrictEqual(others[2].options.servers, [{ host, port: Number(port) }]);
    assert.throws(() => new Redis({ sentinels: [{ host, port }] }), /sentinels: .* Name its servers/);
    assert.throws(() => new Redis("10.0.0.1:99999"), /is not an address/);
    const insecure = new Redis(servers, { tls: { key: "no key" } });
    const [error] = await once(insecure, "error");
    assert.match(error.message, /PEM|DECODER/);
    await assert.rejects(insecure.incr("n"), /Connection is closed/);
  },

  async "a path"(cluster) {
    const folder = fs.mkdtempSync(path.join(os.tmpdir(), "quorate-"));
    const name = path.join(folder, "socket");
    const listener = net.createServer((socket) => cluster.servers[0].accept(socket)).listen(name);
    await once(listener, "listening");
    for (const db of [new Redis({ path: name }), new Redis(name)]) {
      assert.match(String(await db.incr("n")), /[12]/);
      await db.quit();
    }
    listener.close();
    fs.rmSync(folder, { recursive: true });
  },

  async "pausing and killing clients happens once"(cluster, connect) {
    const db = connect();
    await db.client("PAUSE", 3000, "WRITE");
    await db.client("KILL", "TYPE", "pubsub");
    for (let turn = 0; turn < 3; turn += 1) {
      cluster.servers.forEach((server) => server.cut());
      await db.incr("n");
    }
    const sent = cluster.servers.flatMap(({ received }) => received).filter((command) => /PAUSE|KILL/.test(command));
    assert.deepStrictEqual(sent, ["client PAUSE 3000 WRITE", "client KILL TYPE pubsub"]);
  },

  async "waiting commands wait as long as they want"(cluster, connect) {
    const read = connect().xread("BLOCK", 0, "STREAMS", "s", "$");
    const group = connect().xreadgroup("GROUP", "g", "me", "BLOCK", 0, "STREAMS", "s", ">");
    const job = connect().blpop("q", 0);
    await wait(11_000);
    cluster.add("a");
    cluster.push("q", "b");
    const entries = [["s", [["1-0", ["f", "a"]]]]];
    assert.deepStrictEqual([await read, await group, await job], [entries, entries, ["q", "b"]]);
    const sent = cluster.servers.flatMap(({ received }) => received).filter((command) => /block|blpop/i.test(command));
    assert.strictEqual(sent.length, 3);
  },

  async "entries that come while the connection is cut"(cluster, connect) {
    const read = connect().xread("BLOCK", 0, "STREAMS", "s", "$");
    await until(() => cluster.serverOf("xread BLOCK 0 STREAMS s 0-0"));
    for (const server of cluster.servers) server.cut();
    cluster.add("a");
    assert.deepStrictEqual(await read, [["s", [["1-0", ["f", "a"]]]]]);
  },

  async "a job on a server that hangs"(cluster, connect) {
    const db = connect();
    const job = db.blpop("q", 0);
    await hang(cluster, "blpop q 0");
    cluster.push("q", "a");
    assert.deepStrictEqual(await takes(1_000, 4_000, () => job), ["q", "a"]);
    const short = db.blpop("q", 1);
    cluster.servers.forEach((server) => (server.isHanging = false));
    await hang(cluster, "blpop q 1");
    assert.strictEqual(await takes(1_000, 6_000, () => short), null);
    assert.strictEqual(await db.incr("n"), 1);
  },

  async "a server that hangs while more and more is sent"(cluster, connect) {
    const db = connect();
    await db.incr("n");
    await hang(cluster, "incr n");
    const answers = [];
    for (let turn = 0; turn < 30; turn += 1) {
      answers.push(db.incr("n"));
      await wait(100);
    }
    assert.deepStrictEqual(await takes(0, 1_000, () => Promise.all(answers)), Array.from(answers, (_, at) => at + 2));
  },

  async "all servers are slow"(cluster, connect) {
    const db = connect({ retryFor: 10 });
    await db.incr("n");
    cluster.servers.forEach((server) => (server.fault = (command) => (/^(incr|EXISTS)/.test(command) ? "swallow" : undefined)));
    const answer = db.incr("n");
    await wait(3_500);
    assert.strictEqual(cluster.servers.flatMap(({ received }) => received).filter((command) => command === "incr n").length, 2);
    cluster.servers.forEach((server) => (server.fault = () => undefined));
    cluster.servers.forEach((server) => server.cut());
    assert.strictEqual(await answer, 2);
  },

  async "a client leaves while its server hangs"(cluster, connect) {
    const db = connect();
    const job = db.blpop("q", 0);
    cluster.servers.forEach((server) => (server.isHanging = false));
    await until(() => cluster.serverOf("blpop q 0"));
    cluster.servers.forEach((server) => (server.isHanging = true));
    db.disconnect();
    await takes(0, 2_500, () => assert.rejects(job, /Connection is closed/));
  },

  async "a client leaves while its command waits"(cluster, connect) {
    const db = connect();
    const job = db.blpop("q", 0);
    await until(() => cluster.serverOf("blpop q 0"));
    db.disconnect();
    await takes(0, 500, () => assert.rejects(job, /Connection is closed/));
    await assert.rejects(db.incr("n"), /Connection is closed/);
  },

  async "what was sent before leaving is answered"(cluster, connect) {
    const db = connect();
    await db.ping();
    const answers = [db.incr("n"), db.incr("n")];
    db.disconnect();
    assert.deepStrictEqual(await Promise.all(answers), [1, 2]);
    const other = connect();
    assert.deepStrictEqual(await Promise.all([other.incr("n"), other.quit()]), [3, "OK"]);
    await until(() => cluster.sessions.size === 0);
  },

  async "time-outs of the library for connections"(cluster, connect) {
    const db = connect({ socketTimeout: 200, blockingTimeout: 200, connectTimeout: 200 });
    const job = db.blpop("q", 1);
    await hang(cluster, "blpop q 1");
    cluster.push("q", "a");
    assert.deepStrictEqual(await job, ["q", "a"]);
  },

  async "a time-out for commands"(cluster, connect) {
    const db = connect({ commandTimeout: 2_000 });
    await db.ping();
    await assert.rejects(db.blpop("q", 0), /timed out/);
    const answer = db.incr("n");
    cluster.push("q", "a");
    // It gets its own answer, not that of the other command.
    assert.strictEqual(await answer, 1);
  },

  async "subscribers wait, and subscribe again"(cluster, connect) {
    const db = connect({ retryStrategy: () => 50 });
    const messages = [];
    db.on("message", (channel, text) => messages.push(`${channel} ${text}`));
    await db.subscribe("news");
    await wait(3_500);
    cluster.publish("news", "a");
    await until(() => messages.length === 1);
    const count = () => cluster.count("subscribe news");
    assert.strictEqual(count(), 1);
    cluster.servers.forEach((server) => server.cut());
    await until(() => count() === 2);
    cluster.publish("news", "b");
    await until(() => messages.length === 2);
    assert.deepStrictEqual(messages, ["news a", "news b"]);
  },

  async "a write behind a subscription"(cluster, connect) {
    const db = connect();
    await db.ping();
    lose(cluster, /^subscribe/);
    const [, count] = await Promise.all([db.subscribe("news"), db.incr("n")]);
    assert.deepStrictEqual([count, cluster.count("incr n")], [1, 1]);
  },

  async "no server answers"(cluster, connect) {
    const db = connect({ retryFor: 1 });
    await db.incr("m");
    cluster.servers.forEach((server) => (server.fault = () => "cut"));
    const [unknown] = await Promise.allSettled([db.incr("n")]);
    assert.ok(unknown.reason instanceof NoAnswer);
    assert.match(unknown.reason.message, /^no answer from 127.0.0.1:\d+, .* within 1 s. The command may have run, .* ended with: the connection/);
    const results = await db.pipeline().incr("n").incr("n").exec();
    assert.ok(results.every(([error]) => error instanceof NoAnswer));
    await assert.rejects(db.multi().incr("n").exec(), NoAnswer);
    cluster.servers.forEach((server) => (server.fault = () => undefined));
    const before = cluster.count("incr n");
    assert.strictEqual(await db.incr("n"), before + 1);
    // Nothing of a transaction runs without its beginning.
    await db.multi({ pipeline: false });
    cluster.servers.forEach((server) => (server.fault = () => "cut"));
    await assert.rejects(db.incr("m"), NoAnswer);
    cluster.servers.forEach((server) => (server.fault = () => undefined));
    assert.strictEqual(await db.incr("m"), "QUEUED");
    await assert.rejects(db.exec(), /EXECABORT/);
    assert.strictEqual(await db.get("m"), "1");
  },

  async "no server answers from the beginning"() {
    const db = new Redis("127.0.0.1:1", { retryFor: 0.3, retryStrategy: () => null });
    const errors = [];
    db.on("error", (error) => errors.push(error));
    await assert.rejects(db.incr("n"), /no answer from 127.0.0.1:1 within 0.3 s/);
    assert.match(errors[0].message, /no answer/);
    const steps = db.continued();
    steps.on("error", () => {});
    await assert.rejects(steps.state(), /no answer from/);
    steps.disconnect();
  },

  async "options of the library"(cluster, connect) {
    const lazy = connect({ lazyConnect: true, enableOfflineQueue: false, keyPrefix: "p:", enableAutoPipelining: true });
    assert.strictEqual(lazy.status, "wait");
    await lazy.connect();
    lose(cluster, /^incr/);
    assert.deepStrictEqual(await Promise.all([lazy.incr("a"), lazy.incr("a"), lazy.incr("a")]), [1, 2, 3]);
    assert.strictEqual(cluster.values.get("p:a"), 3);
    // It was for servers that are no leaders. A new connection is harmless.
    for (const again of [true, 2]) {
      let isFirst = true;
      const db = connect({ retryStrategy: () => 10, reconnectOnError: () => isFirst && !(isFirst = false) && again });
      await db.ping();
      const [failed, ...answers] = await Promise.allSettled([db.call("fail"), db.incr("b"), db.incr("b")]);
      assert.match(failed.reason.message, /READONLY/);
      assert.ok(answers.every(({ status }) => status === "fulfilled"));
      await db.incr("b");
    }
    assert.strictEqual(cluster.count("incr b"), 6);
  },

  async "a monitor"(cluster, connect) {
    const monitor = await connect().monitor();
    assert.ok(monitor instanceof Redis);
    const line = once(monitor, "monitor");
    const { clients } = cluster.serverOf("monitor");
    for (const { socket } of clients) if (!socket.destroyed) socket.write('+1.5 [0 127.0.0.1:1] "get" "a"\r\n');
    assert.deepStrictEqual((await line)[1], ["get", "a"]);
    monitor.disconnect();
  },

  async "a program that continues"(cluster, connect) {
    const db = connect({ retryFor: 1 });
    await db.ping();
    const steps = db.continued();
    const state = await steps.state();
    assert.deepStrictEqual([await steps.incr("n"), await steps.incr("n")], [1, 2]);
    // After `NoAnswer`, it repeats what it has done since it saved the state.
    cluster.servers.forEach((server) => (server.fault = () => "cut"));
    await assert.rejects(steps.incr("n"), NoAnswer);
    cluster.servers.forEach((server) => (server.fault = () => undefined));
    assert.strictEqual(await steps.state(), state);
    for (const client of [steps, connect().continued(state)]) {
      const answers = [await client.incr("n"), await client.incr("n"), await client.incr("n")];
      assert.deepStrictEqual(answers, [1, 2, 3]);
    }
    const results = await steps.pipeline().watch("n").incr("n").exec();
    assert.match(results[0][0].message, /cannot watch keys: use a script/);
    assert.strictEqual(results[1][1], 4);
    await assert.rejects(steps.watch("n"), TypeError);
    assert.notStrictEqual(await steps.duplicate().state(), await steps.state());
    await assert.rejects(connect().state(), /only a client from continued/);
    // It continues after a reconnect, too.
    const last = await steps.state();
    steps.disconnect(true);
    assert.strictEqual(await steps.incr("n"), 5);
    assert.strictEqual(await connect().continued(last).incr("n"), 5);
    // It is unknown what has run in a session that has ended.
    const expired = connect().continued("s1000:5");
    for (const attempt of [() => expired.state(), () => expired.incr("n"), () => expired.incr("n"), () => expired.state()]) {
      await assert.rejects(attempt(), /SESSIONEXPIRED/);
    }
  },

  async "a session ends before the answer"(cluster, connect) {
    const db = connect();
    await db.incr("n");
    lose(cluster, /^incr/i);
    cluster.sessions.delete("s0");
    cluster.sessions.set("another", new Map());
    const answers = await db.pipeline().incr("n").incr("n").exec();
    for (const [error] of answers) assert.match(error.message, /^SESSIONEXPIRED/);
    // They have run all the same.
    assert.strictEqual(await db.incr("n"), 4);
  },

  async "a command that ends servers is not sent to the third one"(cluster, connect) {
    for (const server of cluster.servers) server.crashesAt = /^set/i;
    const db = connect();
    assert.strictEqual(await db.incr("n"), 1);
    await assert.rejects(db.set("key", "bad"), /two servers have crashed during this command/);
    assert.strictEqual(await db.incr("n"), 2);
    assert.strictEqual(cluster.servers.filter(({ received }) => received.includes("set key bad")).length, 2);
  },

  async "a killed process leaves its session not for long"(cluster) {
    for (const [retryFor, ttl] of [[30, 120_000], [3_600, 7_260_000], [Infinity, 86_400_000]]) {
      const db = new Redis(cluster.addresses, { retryFor });
      await db.incr("n");
      assert.ok(cluster.serverOf(`SESSION OPEN TTL ${ttl}`));
      db.disconnect();
    }
  },

  async "a program ends after it has left"(cluster) {
    const code = `const db = new (require(process.argv[1]).Redis)(process.argv[2]);
      db.incr("n").then(() => db.quit()).then(console.log);`;
    const run = promisify(execFile)(process.execPath, ["-e", code, process.argv[2], cluster.addresses.join(",")]);
    assert.strictEqual((await takes(0, 5_000, () => run)).stdout, "OK\n");
  },
};

async function main() {
  const chosen = Object.entries(tests).filter(([name]) => name.includes(process.argv[3] ?? ""));
  const results = await Promise.allSettled(
    chosen.map(async ([, test]) => {
      const cluster = await new Cluster().start(3);
      const clients = [];
      const connect = (options) => {
        clients.push(new Redis(cluster.addresses, options));
        return clients.at(-1);
      };
      await test(cluster, connect);
      clients.forEach((client) => client.disconnect());
      cluster.stop();
    }),
  );
  results.forEach(({ reason }, at) => reason && console.error(`${chosen[at][0]}:`, reason));
  if (results.some(({ reason }) => reason)) process.exit(1);
  console.log("all faults ok");
  process.exit();
}

main();
