#!/usr/bin/env node
// The command `quorate`.
"use strict";

const { spawn } = require("node:child_process");
const { constants } = require("node:os");
const { isatty } = require("node:tty");

const { binary } = require("./index.js");

function fail(error) {
  console.error(`quorate: ${error.message}`);
  process.exit(1);
}

try {
  const child = spawn(binary(), process.argv.slice(2), { stdio: "inherit" });
  for (const signal of ["SIGTERM", "SIGHUP"]) process.on(signal, () => child.kill(signal));
  // A terminal sends Ctrl-C to both processes, and a second signal would make a server stop without a handover.
  process.on("SIGINT", () => isatty(0) || child.kill("SIGINT"));
  child.on("error", fail);
  child.on("exit", (code, signal) => process.exit(code ?? 128 + constants.signals[signal]));
} catch (error) {
  fail(error);
}
