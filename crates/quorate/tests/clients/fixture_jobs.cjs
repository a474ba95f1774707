// BullMQ runs a job with nothing but the URL of a fixture, and prints its result.
"use strict";

const { once } = require("node:events");

const { Queue, Worker } = require("bullmq");
const { start } = require("quorate-server");

async function main() {
  const server = await start();
  const options = { connection: { url: server.url } };
  const queue = new Queue("sums", options);
  await queue.add("add", [2, 3]);
  const worker = new Worker("sums", async ({ data }) => data[0] + data[1], options);
  const [, result] = await once(worker, "completed");
  console.log(result);
  await Promise.all([worker.close(), queue.close()]);
  await server.close();
}

main();
