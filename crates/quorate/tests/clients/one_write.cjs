// Increments a counter for each line of the standard input, and prints the result.
//
// Arguments: the client library's directory, the servers, and optionally a password.
"use strict";

const readline = require("node:readline");

const [folder, servers, password] = process.argv.slice(2);
const { Redis } = require(folder);

async function main() {
  const db = new Redis(servers, { retryFor: 3, password, lazyConnect: true });
  // If the first connection fails, the command's own error says only that.
  let cause = "";
  db.on("error", (error) => (cause = error.message));
  for await (const key of readline.createInterface({ input: process.stdin })) {
    console.log(String(await db.incr(key).catch((error) => `${error.message} ${cause}`)).replace(/\s+/g, " "));
  }
  db.disconnect();
}

main();
