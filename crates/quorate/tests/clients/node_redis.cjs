// node-redis with its defaults does SET, APPEND, GET against every port given. It also keeps values.
const assert = require("node:assert");
const { createClient } = require("redis");

(async () => {
  for (const port of process.argv.slice(2).map(Number)) {
    const client = createClient({ socket: { port } });
    await client.connect();
    const key = `node-redis:${port}`;
    assert.strictEqual(await client.set(key, "hello"), "OK");
    assert.strictEqual(await client.append(key, " world"), 11);
    assert.strictEqual(await client.get(key), "hello world");
    const replies = await Promise.all([client.append(key, "!"), client.get(key), client.del(key), client.get(key)]);
    assert.deepStrictEqual(replies, [12, "hello world!", 1, null]);
    const answers = await client.multi().append(key, "x").get(key).exec();
    assert.deepStrictEqual(answers, [1, "x"]);
    client.destroy();
  }
  const [first, last] = [process.argv[2], process.argv.at(-1)].map(Number);
  const clientSideCache = { ttl: 0, maxEntries: 0, evictPolicy: "LRU" };
  const keeper = await createClient({ socket: { port: last }, RESP: 3, clientSideCache }).connect();
  const writer = await createClient({ socket: { port: first } }).connect();
  for (let number = 0; number < 100; number++) {
    await writer.set("node-redis:kept", String(number));
    // Before it answers this, the server tells the client that the other key has changed.
    await keeper.exists(`node-redis:${number}`);
    assert.strictEqual(await keeper.get("node-redis:kept"), String(number));
  }
  keeper.destroy();
  writer.destroy();
  console.log("node-redis", require("redis/package.json").version, "ok");
})();
