// Workers, and a reader of a stream, while one server after the other hangs. Prints "now" when the first one may hang, and ends when the
// key "stop" exists. Arguments: the client library's directory, the addresses of the servers, and the certificate of their authority.
"use strict";

const assert = require("node:assert");
const fs = require("node:fs");

const { Redis } = require(process.argv[2]);
const db = new Redis(process.argv[3], { username: "app", password: "secret", tls: { ca: fs.readFileSync(process.argv[4]) } });
const WORKERS = 4;
const END = "end";

async function work(worker) {
  for (;;) {
    const [, job] = await worker.blpop("jobs", 0);
    if (job === END) return;
    await worker.rpush("done", job);
  }
}

async function read(reader, first) {
  const found = [];
  for (let id = first; found.at(-1) !== END; ) {
    const [[, entries]] = await reader.xread("BLOCK", 0, "STREAMS", "feed", id);
    found.push(...entries.map(([, [, value]]) => value));
    id = entries.at(-1)[0];
  }
  return found;
}

async function main() {
  const first = await db.xadd("feed", "*", "value", "old");
  const clients = Array.from({ length: WORKERS + 1 }, () => db.duplicate());
  const workers = clients.slice(1).map(work);
  const reader = read(clients[0], first);
  console.log("now");
  const jobs = [];
  while (!(await db.exists("stop"))) {
    jobs.push(String(jobs.length));
    await db.multi().rpush("jobs", jobs.at(-1)).xadd("feed", "*", "value", jobs.at(-1)).exec();
  }
  await db.xadd("feed", "*", "value", END);
  await db.rpush("jobs", ...clients.slice(1).map(() => END));
  await Promise.all(workers);
  const done = await db.lrange("done", 0, -1);
  assert.deepStrictEqual(done.map(Number).sort((a, b) => a - b), jobs.map(Number));
  assert.deepStrictEqual(await reader, [...jobs, END]);
  await Promise.all([db, ...clients].map((client) => client.quit()));
  console.log("all applications ok");
}

main();
