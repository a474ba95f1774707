"use strict";

const { Effect } = require("./effect.js");
const { encode, texts } = require("./frames.js");
const { Role, nameOf } = require("./request.js");

// A blocking command keeps its deadline across retries, like in `crates/client/src/relay/timeouts.rs`.
//
// Each retry names the time that is left. The relay never answers nil itself, because an earlier attempt may
// have taken an element. A server takes a command with another timeout for another command, and refuses the
// retry if such an attempt has run. The relay then sends the earlier timeouts, one after the other, until it
// gets the stored reply.

/** A timeout is not shortened by fewer milliseconds than this. */
const SHORTENING_MS_MIN = 100;
/** The most timeouts with which a write is sent. Later retries keep the last timeout. */
const ATTEMPTS_MAX = 16;
/** The end of the error for a sequence number that another command has used. */
const TAKEN = "used for another command";

/** Whether the command may wait for an element or an entry. Nothing blocks in a transaction. */
const blocks = ({ role, effect }) => effect === Effect.BLOCKING_WRITE || (role === Role.READ_NEW && effect !== Effect.NEITHER);

/** The index of the timeout among the words of a blocking command, or -1. */
function placeOfTimeout(name, words) {
  if (name === "blmpop" || name === "bzmpop") return 1;
  if (name !== "xread" && name !== "xreadgroup") return words.length - 1;
  const is = (place, word) => words[place].toString("latin1", 0, 8).toLowerCase() === word;
  for (let place = name === "xread" ? 1 : 4; place < words.length && !is(place, "streams"); place += 1) {
    if (is(place, "block")) return place + 1;
  }
  return -1;
}

/** The timeout of a blocking command that enters the queue now; undefined if it has no deadline. */
function timeoutOf(relay, { frame }) {
  const [name, words] = [nameOf(frame), texts(frame)];
  const [place, isInSeconds] = [placeOfTimeout(name, words), !name.startsWith("x")];
  const number = (isInSeconds ? /^(\d{1,9})(?:\.(\d*))?$/ : /^(\d{1,9})$/).exec(words[place] ?? "");
  if (!number) return undefined;
  const lengthMs = Number(isInSeconds ? number[1] + (number[2] ?? "").slice(0, 3).padEnd(3, "0") : number[1]);
  if (lengthMs === 0) return undefined;
  let before = relay.commands.length - 1;
  while (before >= 0 && !blocks(relay.commands.at(before))) before -= 1;
  return {
    place,
    isInSeconds,
    /** The timeout that the client has named, and the timeout that the command names now. */
    lengthMs,
    leftMs: lengthMs,
    /** When the wait began. Unknown while the command stands behind another blocking command. */
    sinceMs: before < 0 ? relay.nowMs : undefined,
    /** The command was sent with its present timeout. */
    isSent: false,
    /** The other timeouts with which the command may have run, oldest first. */
    earlier: [],
    /** An earlier attempt has run, so the timeout is no longer shortened. */
    hasRun: false,
  };
}

function setTimeoutWord(command, word) {
  const words = texts(command.frame);
  words[command.timeout.place] = word;
  command.frame = encode(words);
}

/** Begins the timeout of the first blocking command in the queue, because an earlier one has ended. */
function beginNextTimeout({ commands, nowMs }) {
  let next = 0;
  while (next < commands.length && !blocks(commands.at(next))) next += 1;
  const timeout = next < commands.length && commands.at(next).timeout;
  if (timeout) timeout.sinceMs ??= nowMs;
}

/** Gives the first blocking command in the queue the time that is left, because a connection begins. */
function shortenTimeout(relay) {
  const command = relay.commands.toArray().find(blocks);
  // Another process repeats the commands of a saved session with their first timeouts.
  if (!command?.timeout || relay.isSaved) return;
  const { timeout } = command;
  timeout.sinceMs ??= relay.nowMs;
  // A timeout of 0 would never end.
  const leftMs = Math.max(timeout.lengthMs - Math.floor(relay.nowMs - timeout.sinceMs), 1);
  const isShorter = leftMs + SHORTENING_MS_MIN <= timeout.leftMs;
  if (!isShorter || timeout.hasRun || timeout.earlier.length + 1 === ATTEMPTS_MAX) return;
  if (timeout.isSent && command.effect >= Effect.WRITE) timeout.earlier.push(String(texts(command.frame)[timeout.place]));
  const seconds = `${Math.floor(leftMs / 1_000)}.${String(leftMs % 1_000).padStart(3, "0")}`;
  setTimeoutWord(command, timeout.isInSeconds ? seconds : String(leftMs));
  Object.assign(timeout, { leftMs, isSent: false });
}

/**
 * If this error says that an earlier attempt has run, gives the command the timeout of the next such attempt.
 * Returns whether the command must be sent again.
 */
function tryEarlierTimeout(command, error) {
  if (!command.timeout?.earlier.length || !error.endsWith(TAKEN)) return false;
  command.timeout.hasRun = true;
  setTimeoutWord(command, command.timeout.earlier.shift());
  return true;
}

module.exports = { beginNextTimeout, blocks, shortenTimeout, timeoutOf, tryEarlierTimeout };
