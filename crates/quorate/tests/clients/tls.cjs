// ioredis and node-redis with TLS. Arguments: the port, the file of the authority, the directory with the client's
// certificate.
const assert = require("node:assert");
const { readFileSync } = require("node:fs");
const Redis = require("ioredis");
const { createClient } = require("redis");

const [port, ca, identity] = process.argv.slice(2);
const tls = {
  ca: readFileSync(ca),
  cert: readFileSync(`${identity}/tls.crt`),
  key: readFileSync(`${identity}/tls.key`),
};
const value = "v".repeat(300_000);

async function main() {
  const ioredis = new Redis(`rediss://127.0.0.1:${port}`, { tls });
  await ioredis.set("ioredis", value);
  assert.equal(await ioredis.get("ioredis"), value);
  ioredis.disconnect();
  const nodeRedis = createClient({ url: `rediss://127.0.0.1:${port}`, socket: tls });
  await nodeRedis.connect();
  await nodeRedis.set("node-redis", value);
  assert.equal(await nodeRedis.get("node-redis"), value);
  await nodeRedis.close();
  console.log("node ok");
}

main();
