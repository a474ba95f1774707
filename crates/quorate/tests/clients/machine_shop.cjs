// The shop of machine_shop.py, with the same arguments, for Quorate's library and ioredis.
const { readFileSync } = require("node:fs");
const { performance } = require("node:perf_hooks");
const { createInterface } = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");
const quorate = require("../../../../clients/javascript");

const [kind, name, addresses, authority, password] = process.argv.slice(2);
const servers = addresses.split(",").map((it) => ({ host: it.split(":")[0], port: Number(it.split(":")[1]) }));
const secured = { tls: { ca: readFileSync(authority) }, username: "admin", password };
const sentinels = {
  sentinels: servers,
  name: "mymaster",
  failoverDetector: true,
  enableTLSForSentinelMode: true,
  sentinelTLS: secured.tls,
  sentinelUsername: "admin",
  sentinelPassword: password,
};
const db = {
  library: () => new quorate.Redis(addresses, secured),
  proxy: () => new Redis({ ...servers[0], maxRetriesPerRequest: 0, autoResendUnfulfilledCommands: false }),
  cluster: () => new Redis.Cluster(servers, { redisOptions: secured, dnsLookup: (host, found) => found(null, host) }),
  sentinel: () => new Redis({ ...sentinels, ...secured }),
}[kind]();
db.on("error", (error) => console.error(`${name}: ${error.message}`));

const keys = [..."bcda"].map((tag) => `{${tag}}${name}`);
const figures = { paid: Object.fromEntries(keys.map((key) => [key, 0])), errors: 0, wrong: 0, pause: 0 };
let [last, isOver] = [0, false];

function notePause() {
  figures.pause = Math.max(figures.pause, (performance.now() - last) / 1000);
}

function report() {
  notePause();
  console.log(JSON.stringify(figures));
}

async function pay(key) {
  try {
    const paid = await db.incr(key);
    figures.wrong += Number(paid !== figures.paid[key] + 1);
    figures.paid[key] = paid;
    notePause();
    last = performance.now();
  } catch (error) {
    console.error(`${name}: ${error.message}`);
    figures.errors += 1;
  }
}

(async () => {
  await db.ping();
  last = performance.now();
  createInterface({ input: process.stdin })
    .on("line", report)
    .on("close", () => (isOver = true));
  while (!isOver) {
    for (const key of keys) await pay(key);
    await sleep(10);
  }
  report();
  process.exit();
})();
