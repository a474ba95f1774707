// Clients write, and stay idle until the input ends. Then they leave.
//
// Arguments: the client library's directory, the addresses of the servers, and the number of clients.
"use strict";

const { once } = require("node:events");

const [folder, servers, count] = process.argv.slice(2);
const { Redis } = require(folder);

async function main() {
  const clients = Array.from({ length: Number(count) }, () => new Redis(servers));
  await Promise.all(clients.map((db) => db.incr("n")));
  console.log("idle");
  await once(process.stdin.resume(), "end");
  for (const db of clients) db.disconnect();
}

main();
