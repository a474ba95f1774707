// Two servers of socket.io tell each other through a stream what they send. The leader dies meanwhile.
//
// Argument: the port. Prints "now" when the leader should die. Each client must get every message once, in order.

const assert = require("node:assert");
const { setTimeout: pause } = require("node:timers/promises");
const { createAdapter } = require("@socket.io/redis-streams-adapter");
const Redis = require("ioredis");
const { startServers } = require("./socket_io_servers.cjs");

const MESSAGES = 400;
const port = Number(process.argv[2]);

async function main() {
  const { servers, clients } = await startServers([port, port], () => createAdapter(new Redis(port)));
  const received = clients.map((client) => {
    const numbers = [[], []];
    client.on("message", (server, number) => numbers[server].push(number));
    return numbers;
  });
  while ((await servers[0].io.fetchSockets()).length < clients.length) {
    await pause(50);
  }
  for (let number = 0; number < MESSAGES; number += 1) {
    if (number === 50) {
      console.log("now");
    }
    servers.forEach((server, at) => server.io.emit("message", at, number));
    await pause(10);
  }
  const isComplete = () => received.every((numbers) => numbers.every((own) => own.length >= MESSAGES));
  for (const end = Date.now() + 30000; !isComplete() && Date.now() < end; ) {
    await pause(50);
  }
  const all = Array.from({ length: MESSAGES }, (_, number) => number);
  received.forEach((numbers) => assert.deepStrictEqual(numbers, [all, all]));
  console.log("all applications ok");
  process.exit(0);
}

main();
