// Our client library while real servers are frozen. It prints "now" when it is connected, and continues after a line on its input.
//
// Arguments: the client library's directory, and cases such as `fails,KEY,URL` (a write of this key must end with `NoAnswer`) and `waits,KEY,URL` (a `BLPOP`
// must reach its own time-out).
"use strict";

const assert = require("node:assert");
const { once } = require("node:events");
const { setTimeout: wait } = require("node:timers/promises");

const { Redis } = require(process.argv[2]);

const RETRY_FOR = 3;
const BLOCK_FOR = 9;

async function connect(text) {
  const [, kind, key, url] = /^(\w+),(\w+),(.*)$/.exec(text);
  const db = new Redis(url, { retryFor: RETRY_FOR, enableReadyCheck: false });
  assert.ok((await db.incr(key)) > 0);
  return async () => {
    if (kind === "waits") assert.strictEqual(await db.blpop(`{${key}}jobs`, BLOCK_FOR), null);
    else await assert.rejects(db.incr(key), { name: "NoAnswer" });
  };
}

async function main() {
  const cases = process.argv.slice(3);
  const runs = await Promise.all(cases.map(connect));
  console.log("now");
  await once(process.stdin, "data");
  const late = wait(30_000).then(() => assert.fail("it never ends"));
  const results = await Promise.allSettled(runs.map((run) => Promise.race([run(), late])));
  const failures = results.flatMap(({ reason }, at) => (reason ? [`${cases[at]}: ${reason.message}`] : []));
  console.log(failures.length > 0 ? JSON.stringify(failures) : "all outages ok");
  process.exit();
}

main();
