// A temporary Quorate cluster for tests. `quorate demo --temporary --json` does the work.
"use strict";

const { spawn } = require("node:child_process");
const { createInterface } = require("node:readline");

function binary() {
  if (process.env.QUORATE_TEST_BINARY) return process.env.QUORATE_TEST_BINARY;
  const name = `quorate-server-${process.platform}-${process.arch}`;
  try {
    return require.resolve(`${name}/quorate`);
  } catch (cause) {
    const problem =
      process.platform === "linux"
        ? `the package ${name} is missing: install it beside quorate-server`
        : "Quorate runs only on Linux: run the tests in a Linux container";
    throw new Error(`${problem}. To use a binary of your own, set QUORATE_TEST_BINARY to its path`, { cause });
  }
}

class Launcher {
  #child;
  #ended;
  #failure;
  // The launcher answers in the order of the requests.
  #waiting = [];

  constructor(size) {
    // With a session of its own, the cluster survives a Ctrl-C that the test runner handles.
    const options = { stdio: ["pipe", "pipe", "inherit"], detached: true };
    this.#child = spawn(binary(), ["demo", "--temporary", "--json", "--size", String(size)], options);
    createInterface({ input: this.#child.stdout }).on("line", (line) => this.#answered(JSON.parse(line)));
    // If the launcher has ended, the event "close" rejects the request.
    this.#child.stdin.on("error", () => {});
    this.#child.on("error", (error) => (this.#failure = error));
    this.#ended = new Promise((resolve) => this.#child.on("close", resolve)).then(() => {
      this.#failure ??= new Error("the cluster has ended, and has written why to standard error");
      for (const { reject } of this.#waiting.splice(0)) reject(this.#failure);
    });
  }

  async answer() {
    if (this.#failure) throw this.#failure;
    this.#keepProcessAlive(true);
    const answer = await new Promise((resolve, reject) => this.#waiting.push({ resolve, reject }));
    if (answer.error) throw new Error(answer.error);
    return answer;
  }

  ask(request) {
    this.#child.stdin.write(`${JSON.stringify(request)}\n`);
    return this.answer();
  }

  close() {
    this.#failure ??= new Error("the cluster is closed");
    this.#keepProcessAlive(true);
    this.#child.kill();
    return this.#ended;
  }

  #answered(answer) {
    this.#waiting.shift().resolve(answer);
    if (this.#waiting.length === 0 && !this.#failure) this.#keepProcessAlive(false);
  }

  // A test that forgets to close its cluster still ends, and the launcher then ends too.
  #keepProcessAlive(isKept) {
    for (const handle of [this.#child, this.#child.stdin, this.#child.stdout]) handle[isKept ? "ref" : "unref"]();
  }
}

async function start({ size = 1 } = {}) {
  const launcher = new Launcher(size);
  const { url, addresses, log } = await launcher.answer();
  const ask = async (request) => (await launcher.ask(request)).server;
  return {
    url,
    addresses,
    log,
    leader: () => ask({ request: "leader" }),
    kill: (server) => ask({ request: "kill", server }),
    freeze: (server) => ask({ request: "freeze", server }),
    restart: (server) => ask({ request: "restart", server }),
    loseReply: (command, { key } = {}) => ask({ request: "lose-reply", command, key }),
    reset: () => ask({ request: "reset" }),
    close: () => launcher.close(),
  };
}

module.exports = { binary, start };
