// Pipelines and commands over three groups, until standard input ends. Each write must run once.
// Arguments: the client library's directory, and the addresses of proxies with --parallel-groups.
const assert = require("node:assert");

const [, , folder, servers] = process.argv;
const { Redis } = require(folder);
// One in each group.
const LISTS = ["b", "c", "a"].map((tag) => `{${tag}}javascript`);
const PIPELINE = 10;
let isOver = false;
process.stdin.on("end", () => (isOver = true)).resume();

async function main() {
  const db = new Redis(servers);
  db.on("error", () => {});
  const all = [];
  while (!isOver) {
    const numbers = Array.from({ length: PIPELINE }, (_, at) => all.length + at);
    const keys = numbers.map((number) => `javascript:${number}`);
    const pipeline = db.pipeline();
    for (const number of numbers) LISTS.forEach((name) => pipeline.rpush(name, number));
    const answers = await pipeline.mset(keys.flatMap((key) => [key, key])).mget(keys).del(keys).exec();
    const split = answers.splice(-3);
    assert.deepEqual(answers, numbers.flatMap((number) => LISTS.map(() => [null, number + 1])));
    // A retried MGET runs again, and can then see the DEL behind it.
    const [stored, [error, values], deleted] = split;
    assert.deepEqual([stored, error, deleted], [[null, "OK"], null, [null, PIPELINE]]);
    assert(values.length === PIPELINE && values.every((value, at) => value === null || value === keys[at]), values);
    all.push(...numbers.map(String));
  }
  for (const name of LISTS) assert.deepEqual(await db.lrange(name, 0, -1), all);
  db.disconnect();
  console.log("all applications ok");
}

main();
