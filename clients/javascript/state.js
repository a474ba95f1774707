"use strict";

// The enums that make up the state of a relay.

/** The reply that the relay expects next from the server. */
const ConnectionState = {
  /** There is no connection. */
  DISCONNECTED: "disconnected",
  /** The replies to the commands given to `connected`, such as a login, and to the client's settings. */
  AWAITING_SETUP: "awaiting setup",
  /** The reply to `SESSION CLOSE`, for a session that has grown too old. `SESSION OPEN` is already sent. */
  AWAITING_SESSION_CLOSE: "awaiting session close",
  /** The reply to `SESSION OPEN`. */
  AWAITING_SESSION_OPEN: "awaiting session open",
  /**
   * The reply to `SESSION CLOSE`, for a new session that lacks one group of a sharded cluster because that
   * group is down. A session that the application saves for a restart needs all groups, so the relay then
   * leaves the server.
   */
  AWAITING_PARTIAL_SESSION_CLOSE: "awaiting partial session close",
  /** The reply to `SESSION USE`. */
  AWAITING_SESSION_USE: "awaiting session use",
  /** The last entry of a stream. Its id replaces a `$` in the client's `XREAD BLOCK`. */
  AWAITING_LAST_ENTRY: "awaiting last entry",
  /**
   * The reply to a probe, which finds out whether a command has run. The relay probes a command that it no
   * longer retries because servers have crashed during it.
   */
  AWAITING_OUTCOME: "awaiting outcome",
  /** The replies to the client's commands, if any are in flight. This is the normal state. */
  AWAITING_REPLIES: "awaiting replies",
  /** Anything, for a client that listens. Commands and replies pass unchanged, without sequence numbers. */
  AWAITING_MESSAGES: "awaiting messages",
};

/** Whether the next command that the client sends belongs to a transaction. */
const ClientTransaction = {
  NONE: "none",
  /** The client has sent `MULTI`, and no `EXEC`, `DISCARD` or `RESET` since. */
  OPEN: "open",
  /**
   * The relay has given up the beginning of the open transaction, so the rest must not run. The relay answers
   * the rest itself.
   */
  ABORTED: "aborted",
};

/** Whether the client watches keys. */
const Watch = {
  NONE: "none",
  /** The server of this connection knows about the `WATCH`. */
  ACTIVE: "active",
  /**
   * The keys were watched on a connection that has ended, so they may have changed unnoticed. The next
   * `SESSION USE` reports this with `WATCHED`.
   */
  LOST: "lost",
};

/** The modes of `CLIENT REPLY`. The relay implements this command itself, because it needs every reply. */
const ReplyMode = {
  ON: "on",
  OFF: "off",
  /** The client wants no reply to its next command only. */
  SKIP: "skip",
};

module.exports = { ClientTransaction, ConnectionState, ReplyMode, Watch };
