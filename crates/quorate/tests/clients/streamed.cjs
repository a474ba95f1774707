// Groups of consumers, and queues that use streams. They are connected to a follower, and the leader dies while they run.
//
// Argument: the port. Prints "now" when the leader should die. No call may fail, and no job may be lost or done twice.

const assert = require("node:assert");
const Redis = require("ioredis");
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");

const ROUNDS = 10;
const JOBS = 20;
const CONSUMERS = 3;
const port = Number(process.argv[2]);
const db = Number(process.env.FIRST_DATABASE ?? 0);
const connection = { host: "127.0.0.1", port, db, maxRetriesPerRequest: null };
const clients = Array.from({ length: CONSUMERS + 1 }, () => new Redis(port, { db }));

async function consume(client, name, done) {
  // Until all jobs are done. While there is no leader, none arrive.
  for (const end = Date.now() + 30000; done.length < JOBS && Date.now() < end; ) {
    const streams = await client.xreadgroup(
      "GROUP", "group", name, "COUNT", 3, "BLOCK", 300, "STREAMS", "jobs", ">"
    );
    for (const [id, [, job]] of streams ? streams[0][1] : []) {
      done.push(Number(job));
      assert.strictEqual(await client.xack("jobs", "group", id), 1);
    }
  }
}

async function group(round) {
  const [client, ...consumers] = clients;
  const done = [];
  const all = consumers.map((consumer, number) => consume(consumer, `consumer ${number}`, done));
  for (let job = 0; job < JOBS; job += 1) {
    await client.xadd("jobs", "MAXLEN", "~", 1000, "*", "job", round * JOBS + job);
  }
  await Promise.all(all);
  const expected = Array.from({ length: JOBS }, (_, job) => round * JOBS + job);
  assert.deepStrictEqual(done.sort((a, b) => a - b), expected);
  assert.strictEqual((await client.xpending("jobs", "group"))[0], 0);
}

async function bullmq(round, queue, events, flows) {
  const jobs = await queue.addBulk(
    Array.from({ length: JOBS }, (_, number) => ({ name: "square", data: { number: number + round } }))
  );
  const results = await Promise.all(jobs.map((job) => job.waitUntilFinished(events)));
  assert.deepStrictEqual(results, Array.from({ length: JOBS }, (_, number) => (number + round) ** 2));
  const children = [1, 2, 3].map((number) => ({ name: "child", queueName: "squares", data: { number } }));
  const { job } = await flows.add({ name: "parent", queueName: "squares", data: { number: round }, children });
  assert.strictEqual(await job.waitUntilFinished(events), round ** 2);
  assert.deepStrictEqual(Object.values(await job.getChildrenValues()).sort(), [1, 4, 9]);
}

async function main() {
  await clients[0].xgroup("CREATE", "jobs", "group", "$", "MKSTREAM");
  const [queue, events, flows] = [Queue, QueueEvents, FlowProducer].map((kind) =>
    kind === FlowProducer ? new FlowProducer({ connection }) : new kind("squares", { connection })
  );
  const worker = new Worker("squares", async (job) => job.data.number ** 2, { connection, concurrency: 4 });
  await events.waitUntilReady();
  for (let round = 0; round < ROUNDS; round += 1) {
    if (round === 2) {
      console.log("now");
    }
    await Promise.all([group(round), bullmq(round, queue, events, flows)]);
  }
  await Promise.all([worker, events, flows, queue].map((part) => part.close()));
  clients.forEach((client) => client.disconnect());
  console.log("all applications ok");
}

main();
