// Counts in each of three groups, until standard input ends. Only group 2 may have errors, because it dies.
// Arguments: the client library's directory, and the addresses of the proxies.
const assert = require("node:assert");
const { setTimeout: sleep } = require("node:timers/promises");

const [, , folder, servers] = process.argv;
const { Redis } = require(folder);
const MORTAL = "c";
let isOver = false;
process.stdin.on("end", () => (isOver = true)).resume();

async function count(tag) {
  const db = new Redis(servers);
  db.on("error", () => {});
  let [last, doubts] = [0, 0];
  while (!isOver) {
    const next = await db.incr(`{${tag}}counted`).catch((error) => assert.equal(tag, MORTAL, error));
    if (next === undefined) {
      doubts += 1;
    } else {
      assert(next > last && next <= last + 1 + doubts, `${tag}: ${next} after ${last}`);
      [last, doubts] = [next, 0];
    }
    await sleep(20);
  }
  db.disconnect();
}

Promise.all(["b", "c", "a"].map(count)).then(() => console.log("all applications ok"));
