// Orders with ioredis and Sentinel, until it is killed. Prints the number of each one that is confirmed. Arguments: the name of the master, and the
// ports of the Sentinels.
const { setTimeout: pause } = require("node:timers/promises");
const Redis = require("ioredis");

async function main() {
  const [name, ...ports] = process.argv.slice(2);
  const sentinels = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
  const options = { maxRetriesPerRequest: 0, autoResendUnfulfilledCommands: false, commandTimeout: 2000 };
  const delay = () => 50;
  const db = new Redis({ sentinels, name, ...options, retryStrategy: delay, sentinelRetryStrategy: delay });
  db.on("error", () => {});
  for (let number = 1; ; number += 1) {
    try {
      await db.rpush("orders", `javascript ${number}`);
      console.log(number);
      await pause(5);
    } catch {
      await pause(50);
    }
  }
}

main();
