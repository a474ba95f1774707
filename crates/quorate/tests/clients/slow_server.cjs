// Waits for a job on a server whose health checks are slow.
//
// Arguments: the client library's directory, the server's address, the seconds for retries, and the seconds to wait.
"use strict";

const assert = require("node:assert");

const [folder, server, retryFor, seconds] = process.argv.slice(2);
const { Redis } = require(folder);

async function main() {
  const db = new Redis(server, { retryFor: Number(retryFor) });
  assert.strictEqual(await db.blpop("jobs", seconds), null);
  db.disconnect();
  console.log("no job");
}

main();
