// Our client library accepts the arguments of ioredis, and other libraries find the address where they expect it.
"use strict";

const assert = require("node:assert");
const { pathToFileURL } = require("node:url");

const { Redis } = require(process.argv[2]);
const servers = process.argv[3];
const first = servers.split(",")[0];
const [host, port] = [first.split(":")[0], Number(first.split(":")[1])];

const FORMS = [
  [[servers], 0],
  [[servers.split(","), { db: 2 }], 2],
  [[port], 0],
  [[port, host], 0],
  [[port, host, { db: 2 }], 2],
  [[port, { db: 2 }], 2],
  [[{ host, port, db: 2 }], 2],
  [[[{ host, port }], { db: 2 }], 2],
  [[{ host: servers, db: 2 }], 2],
  [[`redis://${servers}/2`], 2],
  [[`redis://${first}`, { db: 2 }], 2],
  [[`redis://default:any%40thing@${servers.replaceAll(" ", "")}/2?connectionName=test`], 2],
];

async function checkImports() {
  const required = require(process.argv[2]);
  const imported = await import(pathToFileURL(require.resolve(process.argv[2])));
  for (const form of [required, required.default, imported.default, imported.Redis]) assert.strictEqual(form, Redis);
  assert.ok(new imported.NoAnswer("a text") instanceof required.NoAnswer);
}

async function main() {
  await checkImports();
  for (const number of [0, 2]) {
    const db = new Redis(servers, { db: number });
    await db.set("place", number);
    await db.quit();
  }
  for (const [form, number] of FORMS) {
    const db = new Redis(...form);
    assert.deepStrictEqual([db.options.host, db.options.port, db.options.db], [host, port, number]);
    for (const client of [db, db.duplicate(), db.continued()]) {
      assert.strictEqual(await client.get("place"), String(number), JSON.stringify(form));
      await client.quit();
    }
  }
  const encrypted = new Redis("rediss://10.0.0.1", { lazyConnect: true, tls: undefined });
  assert.deepStrictEqual(encrypted.options.tls, {});
  assert.throws(() => new Redis("10.0.0.1:port"), /is not an address such as/);
  console.log("all forms ok");
}

main();
