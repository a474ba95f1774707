"use strict";

const { encode, texts } = require("./frames.js");

/** How a command affects the connection. */
const Role = {
  /** The command does not affect the connection. */
  ORDINARY: "ordinary",
  MULTI: "multi",
  EXEC: "exec",
  DISCARD: "discard",
  WATCH: "watch",
  UNWATCH: "unwatch",
  /** The command configures the connection, so every new connection begins with it. */
  SETTING: "setting",
  /** A setting that names the user. */
  LOGIN: "login",
  /**
   * Commands pass without sequence numbers from here on: the client monitors, or numbers its commands itself
   * with `SESSION USE`.
   */
  LISTEN: "listen",
  /** The command begins or ends subscriptions. */
  SUBSCRIPTION: "subscription",
  /** `CLIENT CACHING YES`, which belongs to the next command. */
  CACHING: "caching",
  /** `ACL SETUSER` or `ACL DELUSER`, whose reply no session stores. */
  CHANGE_OF_USERS: "change of users",
  /** `XREAD BLOCK`, which can wait for entries that are added after the call. */
  READ_NEW: "read new",
  /** `CLIENT REPLY`, with each of its arguments. */
  REPLY_ON: "reply on",
  REPLY_OFF: "reply off",
  REPLY_SKIP: "reply skip",
  RESET: "reset",
  QUIT: "quit",
  /** The command is suspected of crashing servers, so it is not retried. It may have run. */
  STOPPED: "stopped",
  STOPPED_EXEC: "stopped exec",
  /** The relay answers without a server, with the command's `answer`. */
  ANSWER: "answer",
  /** `CLIENT MAINT_NOTIFICATIONS` */
  NOTIFICATIONS: "notifications",
  /** `SESSION AT` */
  NUMBER: "number",
};

/** Why the relay refuses a command. */
const REFUSALS = {
  /**
   * Applies only to a client that continues a saved session. A restarted process repeats its commands, and
   * would find the watched keys changed, perhaps by the transaction's own first attempt.
   */
  [Role.WATCH]: "-ERR a client that continues a session cannot watch keys: use a script",
  /** With these notifications, a server that shuts down would send the client away from the relay. */
  [Role.NOTIFICATIONS]: "-ERR this connection goes to another server by itself, so it needs no CLIENT MAINT_NOTIFICATIONS",
  /** After `SESSION AT`, the server would count differently than the relay. */
  [Role.NUMBER]: "-ERR SESSION AT must follow SESSION USE",
};

/** The subcommands of `CLIENT` that are settings. The others are not repeated on a new connection. */
const CLIENT_SETTINGS = new Set(["setname", "setinfo", "tracking", "no-evict", "no-touch"]);
/** The numbers of the databases of a server. */
const DATABASES = Array.from({ length: 16 }, (_, number) => String(number));

const ROLES = {
  // The server refuses `MULTI` with arguments, so no transaction begins.
  multi: (words) => (words.length === 1 ? Role.MULTI : Role.ORDINARY),
  exec: () => Role.EXEC,
  discard: () => Role.DISCARD,
  watch: () => Role.WATCH,
  unwatch: () => Role.UNWATCH,
  auth: () => Role.LOGIN,
  hello: (words) => (words.includes("auth") ? Role.LOGIN : Role.SETTING),
  select: () => Role.SETTING,
  client: ([, first, second]) => {
    if (first === "reply") return { on: Role.REPLY_ON, off: Role.REPLY_OFF, skip: Role.REPLY_SKIP }[second] ?? Role.ORDINARY;
    if (first === "caching" && second === "yes") return Role.CACHING;
    if (first === "maint_notifications") return Role.NOTIFICATIONS;
    return CLIENT_SETTINGS.has(first) ? Role.SETTING : Role.ORDINARY;
  },
  subscribe: () => Role.SUBSCRIPTION,
  psubscribe: () => Role.SUBSCRIPTION,
  ssubscribe: () => Role.SUBSCRIPTION,
  unsubscribe: () => Role.SUBSCRIPTION,
  punsubscribe: () => Role.SUBSCRIPTION,
  sunsubscribe: () => Role.SUBSCRIPTION,
  acl: ([, first]) => (first === "setuser" || first === "deluser" ? Role.CHANGE_OF_USERS : Role.ORDINARY),
  monitor: () => Role.LISTEN,
  session: ([, first]) => (first === "use" ? Role.LISTEN : first === "at" ? Role.NUMBER : Role.ORDINARY),
  once: (words) => (words[4] === "exec" ? Role.EXEC : Role.ORDINARY),
  reset: () => Role.RESET,
  quit: () => Role.QUIT,
  xread: (words) => (words.includes("block") ? Role.READ_NEW : Role.ORDINARY),
};

/** Common read-only commands. A client that sends only these needs no session. */
const READS = new Set(
  (
    "ping echo time info dbsize exists type ttl pttl scan get mget strlen getrange hget hmget hgetall " +
    "hexists hlen lrange llen smembers sismember scard zrange zscore zcard xrange xlen group"
  ).split(" "),
);

const lower = (word) => word.toString("latin1").toLowerCase();

/** The name of a command, which is encoded as an array of strings, in lower case. */
function nameOf(command) {
  const { chunk, end } = command;
  // The name follows the number of words and the length of the name.
  let at = command.start;
  while (at < end && chunk[at] !== 36 /* $ */) at += 1;
  let length = 0;
  for (at += 1; at < end && chunk[at] !== 13 /* \r */; at += 1) length = length * 10 + chunk[at] - 48;
  return chunk.toString("latin1", at + 2, at + 2 + length).toLowerCase();
}

/** The role of a command with this name. */
function roleOf(command, name) {
  return Object.hasOwn(ROLES, name) ? ROLES[name](texts(command).map(lower)) : Role.ORDINARY;
}

/** Whether a command certainly changes nothing. */
const isRead = (command) => READS.has(lower(texts(command)[0]));

/** Whether the command is a write that a proxy with parallel groups may split by group. */
const isSplitWrite = (command) => ["mset", "del", "unlink"].includes(lower(texts(command)[0]));

/**
 * Whether a `SESSIONEXPIRED` for this command refers to a session of the client instead of the relay's
 * session.
 */
const namesSession = (command) => ["once", "session"].includes(lower(texts(command)[0]));

/**
 * Whether the command is a `SELECT` of a database that does not exist. In a transaction, the server still
 * queues such a `SELECT`, and the other commands run.
 */
function selectsNoDatabase(command) {
  const [name, database] = texts(command).map(lower);
  return name === "select" && !DATABASES.includes(database);
}

/** Whether a command in the queue of a relay changes how the commands after it run. */
function changesSettings({ role, transaction }) {
  return role === Role.SETTING || role === Role.LOGIN || role === Role.RESET || (transaction?.some(changesSettings) ?? false);
}

/** Whether the relay answers a command in its queue itself. */
const isForRelay = ({ role }) => [Role.RESET, Role.QUIT, Role.REPLY_ON, Role.REPLY_OFF, Role.REPLY_SKIP, Role.ANSWER].includes(role);

/** The name under which the relay remembers a setting. A later setting with the same name replaces it. */
function settingName(command) {
  const words = texts(command).map(lower);
  // A later `HELLO` without `AUTH` must not replace this login.
  if (words[0] === "hello" && words.includes("auth")) return "hello auth";
  if (words[0] !== "client") return words[0];
  // Several `CLIENT TRACKING` commands can be in effect at once.
  const length = { setinfo: 3, tracking: words.length }[words[1]] ?? 2;
  return words.slice(0, length).join(" ");
}

/**
 * The key of the first stream or change feed that `XREAD` reads from `$`, and the index of that `$` among the
 * words. A retry with `$` would miss the entries that were added since the first attempt.
 */
function unknownStart(command) {
  const words = texts(command);
  const keys = 1 + words.findIndex((word) => lower(word) === "streams");
  const count = (words.length - keys) >> 1;
  const isNew = (word, place) => place >= keys + count && word.equals(Buffer.from("$"));
  const place = keys > 0 ? words.findIndex(isNew) : -1;
  return place < 0 ? undefined : { key: words[place - count], place };
}

/**
 * The command with its first `$` replaced by the id of the stream's last entry, taken from this reply to
 * `XREAD … +`.
 */
function startAfter(command, last) {
  const words = texts(command);
  words[unknownStart(command).place] = texts(last)[1] ?? "0-0";
  return encode(words);
}

module.exports = {
  Role,
  REFUSALS,
  changesSettings,
  isForRelay,
  isRead,
  isSplitWrite,
  nameOf,
  namesSession,
  roleOf,
  selectsNoDatabase,
  settingName,
  startAfter,
  unknownStart,
};
