// BullMQ with our client library: connections are cut and servers die, and each job runs once.
//
// Arguments: the client library's directory, the addresses of all servers. Prints "now" when the servers should die.
"use strict";

const assert = require("node:assert");
const { Queue, QueueEvents, Worker } = require("bullmq");

const { Redis } = require(process.argv[2]);

const ROUNDS = 200;
const JOBS = 20;

async function main() {
  const connect = () => new Redis(process.argv[3], { maxRetriesPerRequest: null });
  const db = connect();
  const queue = new Queue("squares", { connection: connect() });
  const events = new QueueEvents("squares", { connection: connect() });
  const run = async ({ data }) => {
    await db.rpush("runs", data.number);
    return data.number ** 2;
  };
  const worker = new Worker("squares", run, { connection: connect(), concurrency: 4 });
  queue.setMaxListeners(JOBS);
  for (const part of [queue, events, worker]) {
    part.on("error", (error) => {
      throw error;
    });
  }
  await events.waitUntilReady();
  for (let round = 0; round < ROUNDS; round += 1) {
    if (round === 2) console.log("now");
    const numbers = Array.from({ length: JOBS }, (_, number) => round * JOBS + number);
    const jobs = await queue.addBulk(numbers.map((number) => ({ name: "square", data: { number } })));
    const results = await Promise.all(jobs.map((job) => job.waitUntilFinished(events)));
    assert.deepStrictEqual(results, numbers.map((number) => number ** 2));
  }
  const runs = (await db.lrange("runs", 0, -1)).map(Number).sort((a, b) => a - b);
  assert.deepStrictEqual(runs, Array.from({ length: ROUNDS * JOBS }, (_, number) => number));
  await Promise.all([worker, events, queue].map((part) => part.close()));
  await db.quit();
  console.log("all applications ok");
  // BullMQ leaves connections open that it has not created.
  process.exit();
}

main();
