// Libraries whose locks, limits and queues are scripts. They are connected to a follower, and the leader dies while they run.
//
// Argument: the port. Prints "now" when the leader should die. No call may fail, and no result may be wrong.

const assert = require("node:assert");
const Bull = require("bull");
const Redis = require("ioredis");
const Redlock = require("redlock");
const { RateLimiterRedis } = require("rate-limiter-flexible");

const ROUNDS = 12;
const port = Number(process.argv[2]);
const db = Number(process.env.FIRST_DATABASE ?? 0);
const client = new Redis(port, { db });

async function redlock() {
  const locks = new Redlock([client], { retryCount: 500, retryDelay: 10 });
  const before = Number(await client.get("counted"));
  await Promise.all(
    Array.from({ length: 10 }, async () => {
      let lock = await locks.lock("a lock", 30000);
      lock = await lock.extend(30000);
      await client.set("counted", Number(await client.get("counted")) + 1);
      await lock.unlock();
    })
  );
  assert.strictEqual(Number(await client.get("counted")), before + 10);
}

async function rateLimiter(round) {
  const limiter = new RateLimiterRedis({ storeClient: client, points: 5, duration: 100 });
  const results = [];
  for (let call = 0; call < 8; call += 1) {
    results.push(await limiter.consume(`user ${round}`).then(() => true, (left) => !left.msBeforeNext));
  }
  assert.deepStrictEqual(results, [true, true, true, true, true, false, false, false]);
}

const queue = new Bull("squares", { redis: { port, db } });
queue.process(4, async (job) => job.data.number ** 2);

async function bull(round) {
  const jobs = await Promise.all(
    Array.from({ length: 10 }, (_, number) => queue.add({ number: number + round }, { delay: number % 3 }))
  );
  const results = await Promise.all(jobs.map((job) => job.finished()));
  assert.deepStrictEqual(results, Array.from({ length: 10 }, (_, number) => (number + round) ** 2));
}

async function main() {
  for (let round = 0; round < ROUNDS; round += 1) {
    if (round === 2) {
      console.log("now");
    }
    await redlock();
    await rateLimiter(round);
    await bull(round);
  }
  await queue.close();
  await client.quit();
  console.log("all applications ok");
}

main();
