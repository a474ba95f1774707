// Replays the scenarios on standard input with the JavaScript relay. `scenario.rs` describes the scenarios.
// The argument is the directory of the client library.
"use strict";

const path = require("node:path");
const readline = require("node:readline");

const { Frames } = require(path.join(process.argv[2], "frames.js"));
const { Relay, UNKNOWN, UNSENT } = require(path.join(process.argv[2], "relay.js"));

const NO_REPLY = new Map([
  [UNKNOWN, "?unknown\r\n"],
  [UNSENT, "?unsent\r\n"],
]);

function execute(relay, event, argument) {
  const frames = () => new Frames().read(Buffer.from(argument.replaceAll("^", "\r\n")));
  if (event === "client") relay.pipeline(frames());
  else if (event === "connected") relay.connected(frames());
  else if (event === "crashed") relay.crashed(argument === "soon");
  else if (event === "lost") relay.lost(argument === "alive");
  else if (event === "time") relay.nowMs = Number(argument);
  else if (event === "give up") relay.giveUp();
  else if (event !== "server") throw new Error(event);
  else if (frames().some((frame) => relay.received(frame))) relay.lost(false);
}

/** The bytes for the server, the bytes for the client, and the state. */
function result(relay) {
  const [sent, answers] = [relay.toServer, relay.toClient].map((frames) =>
    frames
      .splice(0)
      .map((frame) => NO_REPLY.get(frame) ?? String(frame))
      .join("")
      .replaceAll("\r\n", "^"),
  );
  const { isOver, isIdle, isWaiting, isConnected, needsConnection } = relay;
  const state = { over: isOver, idle: isIdle, waiting: isWaiting, connected: isConnected, connect: needsConnection };
  const names = Object.keys(state).filter((name) => state[name]);
  return [isConnected ? sent : "", answers, names.join(" ")];
}

let [count, steps, relay] = [0, [], undefined];
const input = readline.createInterface({ input: process.stdin });
input.on("close", () => console.log(`${count} scenarios are equal`));
input.on("line", (line) => {
  const [event, argument, ...expected] = line.split("\t");
  if (event === "seed") {
    // By default, this relay lets a long pipeline exceed the window, to be faster. The Rust relay does not.
    [count, steps, relay] = [count + 1, [line], new Relay(Number(expected[0]), Number(expected[0]))];
    return;
  }
  steps.push(line);
  execute(relay, event, argument);
  const found = result(relay);
  if (found.join("\t") !== expected.join("\t")) {
    throw new Error(`${steps.join("\n")}\nThe last step differs.\nRust:       ${expected.join(" | ")}\nJavaScript: ${found.join(" | ")}`);
  }
});
