// Adds jobs with BullMQ and runs them, or asks a rate limiter. Prints the seconds that this takes.
//
// Arguments: `bullmq` or `limiter`, the URL of the server, the number of jobs or requests.
"use strict";

const { performance } = require("node:perf_hooks");
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");
const { RateLimiterRedis } = require("rate-limiter-flexible");

// The jobs or requests that are in progress at the same time.
const CONCURRENCY = 50;
const USERS = 1000;

const [name, url] = process.argv.slice(2);
const count = Number(process.argv[4]);

/** @param {(number: number) => Promise<unknown>} task */
async function inParallel(task) {
  let next = 0;
  const loop = async () => {
    while (next < count) await task(next++);
  };
  await Promise.all(Array.from({ length: CONCURRENCY }, loop));
}

async function bullmq() {
  const connect = () => new Redis(url, { maxRetriesPerRequest: null });
  const queue = new Queue("mails", { connection: connect() });
  const worker = new Worker("mails", async (job) => job.data.number, { connection: connect(), concurrency: CONCURRENCY });
  let completed = 0;
  const done = new Promise((resolve, reject) => {
    worker.on("completed", () => ++completed === count && resolve(undefined));
    worker.on("failed", (_, error) => reject(error));
    worker.on("error", reject);
  });
  await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);
  const begun = performance.now();
  await Promise.all([done, inParallel((number) => queue.add("mail", { number }, { removeOnComplete: 1000 }))]);
  return begun;
}

async function limiter() {
  const storeClient = new Redis(url);
  await storeClient.ping();
  const limits = new RateLimiterRedis({ storeClient, points: 1e9, duration: 60 });
  const begun = performance.now();
  await inParallel((number) => limits.consume(`user:${number % USERS}`));
  return begun;
}

(name === "bullmq" ? bullmq : limiter)().then((begun) => {
  process.stdout.write(`${(performance.now() - begun) / 1000}\n`, () => process.exit(0));
});
