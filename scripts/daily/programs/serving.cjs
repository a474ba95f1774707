"use strict";
// What the programs in JavaScript share.

const { readFileSync } = require("node:fs");
const { createInterface } = require("node:readline");
const Redis = require("ioredis");
const quorate = require("../../../clients/javascript");

const TIMEOUT_MS = 60_000;
const settings = JSON.parse(readFileSync(process.env.SETTINGS, "utf8"));
// A client does not reconnect by itself, so that the program sees each broken connection.
const shared = { db: settings.database, username: settings.user, password: settings.passwords[settings.user], retryStrategy: null };

// Quorate's client library, at the proxies of the machines.
function connectLibrary() {
  const tls = { ca: readFileSync(settings.authority) };
  return new quorate.Redis(settings.machines.join(), { ...shared, tls, retryFor: settings.retry_seconds });
}

// ioredis, at the proxy that the applications share.
function connectProxy() {
  const [host, port] = settings.proxy.split(":");
  const patience = { maxRetriesPerRequest: 0, autoResendUnfulfilledCommands: false, connectTimeout: TIMEOUT_MS };
  return new Redis({ ...shared, ...patience, host, port: Number(port) });
}

function ledgerArguments(number) {
  return [`ledger:${settings.user}:${number % settings.ledgers}`, "INCRBY", "u8", `#${Math.floor(number / settings.ledgers)}`, 1];
}

// `handle` returns its outcome, or nothing for a confirmed request.
async function serve(handle) {
  for await (const line of createInterface({ input: process.stdin })) {
    let timer;
    const timeout = new Promise((resolve) => (timer = setTimeout(resolve, TIMEOUT_MS, "failed no result in time")));
    const outcome = await Promise.race([handle(Number(line)).catch((error) => `failed ${error}`), timeout]);
    clearTimeout(timer);
    console.log((outcome ?? "confirmed").replaceAll("\n", " "));
  }
}

module.exports = { connectLibrary, connectProxy, ledgerArguments, serve };
