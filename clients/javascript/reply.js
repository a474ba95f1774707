"use strict";

const { Slice, texts } = require("./frames.js");

/** The error classes after which the relay retries on another connection. */
const TEMPORARY = /^(TRYAGAIN|CLUSTERDOWN|LOADING|INDOUBT)/;
/** The beginning of a proxy's error for a command that the proxy has given up without sending it. */
const NOT_SENT = /^ERR the command was not sent/;
/** The errors that report a failed or missing login. */
const REFUSED_LOGIN = /^(WRONGPASS|NOAUTH|NOPERM)/;

const line = (text) => new Slice(Buffer.from(`${text}\r\n`));
const [OK, QUEUED] = [line("+OK"), line("+QUEUED")];
const ABORTED = line("-EXECABORT Transaction discarded because of previous errors.");
const NO_SESSIONS = line("-ERR the server is a Redis server, not Quorate");
/** The client caches keys and may have missed invalidations, so it must empty its cache. */
const FORGET = line(">2\r\n$10\r\ninvalidate\r\n_");
/** No server has answered in time. The command may have run, or may still run. */
const UNKNOWN = line("-NOANSWER The command may have run, or may still run.");
/** No server has answered in time, and the command never runs. */
const UNSENT = line("-NOANSWER The command has not run.");

const [MINUS, BLOB_ERROR, PUSH, ARRAY] = [45, 33, 62, 42]; // - ! > *
/**
 * The reply to a command that begins or ends a subscription starts with the command's name and the length of
 * the channel.
 */
const CONFIRMATION = /^[*>]3\r\n\$\d+\r\n[ps]?(?:un)?subscribe\r\n(?:_|\$-1|\$(\d+))\r\n/;
const CONFIRMATION_START_BYTES = 40;

/** The text of an error; an empty string for other replies. */
function errorOf(reply) {
  if (reply.first === MINUS) return reply.toString().slice(1, -2);
  return reply.first === BLOB_ERROR ? texts(reply)[0].toString() : "";
}

/** Whether the reply is a temporary error: a retry can succeed, on another server or later. */
const isTemporary = (reply) => TEMPORARY.test(errorOf(reply));

const isNotSent = (error) => NOT_SENT.test(error);

const isNil = (reply) => reply.end - reply.start <= 5 && ["$-1\r\n", "*-1\r\n", "_\r\n"].includes(String(reply));

/** The first bytes of a reply, as a string. */
const startOf = ({ chunk, start, end }, bytes) => chunk.toString("latin1", start, Math.min(end, start + bytes));

/** The number of items if the reply is an array, and otherwise -1. */
const lengthOf = (reply) => (reply.first === ARRAY ? Number.parseInt(startOf(reply, 20).slice(1), 10) : -1);

/** For a confirmation that a subscription begins or ends: how many subscriptions the client has. */
function subscriptionsIn(reply) {
  const found = CONFIRMATION.exec(startOf(reply, CONFIRMATION_START_BYTES));
  if (!found) return undefined;
  const count = reply.bytes.toString("latin1", found[0].length + (found[1] ? Number(found[1]) + 2 : 0));
  return count.startsWith(":") ? Number(count.slice(1)) : undefined;
}

module.exports = {
  OK,
  QUEUED,
  ABORTED,
  NO_SESSIONS,
  FORGET,
  UNKNOWN,
  UNSENT,
  PUSH,
  REFUSED_LOGIN,
  errorOf,
  isNil,
  isNotSent,
  isTemporary,
  lengthOf,
  line,
  subscriptionsIn,
};
