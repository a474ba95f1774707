// ioredis as a client of Redis Cluster with two groups: no command fails while the first machine dies. Arguments: the ports of the proxies.
const assert = require("node:assert");
const Redis = require("ioredis");

async function main() {
  const db = new Redis.Cluster(process.argv.slice(2).map((port) => ({ host: "127.0.0.1", port: Number(port) })));
  await db.set("first", "1");
  assert.equal(db.nodes("master").length, 2);
  const [first] = db.slots[0];
  let number = 0;
  for (; number < 100 || db.slots[0]?.[0] === first; number += 1) {
    if (number === 20) console.log("now");
    assert.equal(await db.set(`key:${number}`, number), "OK");
    assert.equal(await db.get(`key:${number}`), String(number));
  }
  const sizes = await Promise.all(db.nodes("master").map((node) => node.dbsize()));
  assert.equal(sizes[0] + sizes[1], number + 1);
  db.disconnect();
  console.log("all applications ok");
}

main();
