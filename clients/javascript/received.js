"use strict";

const { onOutcome } = require("./crashes.js");
const { doubtRefusal, doubtTransaction, noteTemporaryError } = require("./doubts.js");
const { Effect } = require("./effect.js");
const { encode, texts } = require("./frames.js");
const { acknowledge } = require("./leaving.js");
const { onMessage } = require("./listening.js");
const { NO_SESSIONS, REFUSED_LOGIN, errorOf, isNil, isNotSent, isTemporary, subscriptionsIn } = require("./reply.js");
const { Role, namesSession, startAfter } = require("./request.js");
const { send } = require("./sending.js");
const { ClientTransaction, ConnectionState, Watch } = require("./state.js");
const { awaitsConfirmation, isMessage } = require("./subscriptions.js");
const { beginNextTimeout, blocks, tryEarlierTimeout } = require("./timeouts.js");

// Handles what a server sends to a relay. Each connection state has its own handler.

/** A proxy's error if the session was not opened in the command's group, so that no attempt can have run. */
const NEVER_RUN = "SESSIONEXPIRED nothing has run from this command on";
/**
 * A proxy's error if the session has ended in the command's group, after later commands have gone to other
 * groups. In a new session, those commands would run again.
 */
const OVERTAKEN = "SESSIONEXPIRED later commands may have run";
/** A server's error for a read that it cannot store. No later command has run. */
const NOT_STORED = "TRYAGAIN the reply cannot be stored";
/** The answer to `SESSION USE … PARALLEL` from a machine that runs no proxy yet. */
const UNKNOWN_WORD = "ERR syntax error";
const NEEDS_ALL_GROUPS = "a session that can be saved needs all groups, and one of them cannot serve";

/** Handles a reply, and returns the reason if the relay must leave this server. */
function receive(relay, reply) {
  const count = awaitsConfirmation(relay) ? subscriptionsIn(reply) : undefined;
  if (count !== undefined) return onConfirmation(relay, reply, count);
  const answersNothing = isMessage(relay, reply);
  if (answersNothing && relay.state !== ConnectionState.AWAITING_MESSAGES) {
    if (relay.state !== ConnectionState.AWAITING_SETUP) relay.toClient.push(reply);
    return undefined;
  }
  if (relay.awaitsAcknowledgement && !answersNothing) {
    // After an error, the replies stay until the next write acknowledges them.
    relay.awaitsAcknowledgement = false;
    return undefined;
  }
  const error = errorOf(reply);
  if (relay.reads.skipsReply && relay.state === ConnectionState.AWAITING_REPLIES) return onRenewal(relay, reply, error);
  if (error && triesAgain(relay, reply, error)) {
    if (error.startsWith(NOT_STORED)) relay.reads.isRefused = true;
    noteTemporaryError(relay, error);
    return error;
  }
  const reason = handle(relay, reply, error);
  if (reason) return reason;
  if (relay.sent < relay.commands.length || relay.isBeginning || relay.hasMissedMessages) send(relay);
  acknowledge(relay);
  return undefined;
}

/** Handles a confirmation that a subscription begins or ends. */
function onConfirmation(relay, reply, count) {
  const command = relay.commands.at(relay.answered);
  relay.toClient.push(reply);
  if (relay.subscriptions.confirm(command.frame, count)) {
    if (!command.isAnswered) relay.missing -= 1;
    relay.answered += 1;
    retireAnswered(relay, true);
  }
  send(relay);
  return undefined;
}

/** Handles the reply to a `SESSION USE` for which the relay has not waited. */
function onRenewal(relay, reply, error) {
  relay.reads.skipsReply = false;
  if (isTemporary(reply) || isNotSent(error)) return error;
  if (error) relay.reads.isRefused = true;
  return undefined;
}

/** Whether the relay retries the command that gets this error. */
function triesAgain(relay, reply, error) {
  if (relay.passesEverything) return false;
  if (!isNotSent(error)) return isTemporary(reply);
  const isLast = relay.state === ConnectionState.AWAITING_REPLIES && relay.answered + 1 === relay.sent;
  // This attempt has not reached a server.
  if (isLast && relay.isCounted) relay.commands.at(relay.answered).sends -= 1;
  return true;
}

function handle(relay, reply, error) {
  switch (relay.state) {
    case ConnectionState.AWAITING_REPLIES:
      return onReply(relay, reply, error);
    case ConnectionState.AWAITING_MESSAGES:
      return onMessage(relay, reply, error);
    case ConnectionState.AWAITING_SETUP:
      // The server has refused a login: either the caller's login, or a login of the client that was accepted
      // on an earlier connection.
      if (REFUSED_LOGIN.test(error)) return error;
      relay.setupRepliesMissing -= 1;
      if (relay.setupRepliesMissing === 0) relay.state = ConnectionState.AWAITING_REPLIES;
      return undefined;
    case ConnectionState.AWAITING_SESSION_CLOSE:
      // If the server refuses to close the session, it expires.
      relay.replaced = "";
      relay.state = ConnectionState.AWAITING_SESSION_OPEN;
      return undefined;
    case ConnectionState.AWAITING_SESSION_OPEN:
      return onSessionOpen(relay, reply, error);
    case ConnectionState.AWAITING_PARTIAL_SESSION_CLOSE:
      return NEEDS_ALL_GROUPS;
    case ConnectionState.AWAITING_SESSION_USE:
      // Only a proxy can tell which parts of the unanswered commands have run.
      if (relay.isParallel && !relay.reads.stores && error.startsWith(UNKNOWN_WORD)) return error;
      return onSessionUse(relay, reply, error);
    case ConnectionState.AWAITING_OUTCOME:
      return onOutcome(relay, reply, error);
    case ConnectionState.AWAITING_LAST_ENTRY:
      relay.state = ConnectionState.AWAITING_REPLIES;
      return onLastEntry(relay, reply, error);
    default: // The reply is late, or belongs to no command.
      return undefined;
  }
}

function onSessionOpen(relay, reply, error) {
  relay.state = ConnectionState.AWAITING_REPLIES;
  if (error) {
    // Without a session, the command is not sent. The client gets this error as the answer.
    relay.answerNextWith(error.startsWith("ERR unknown command") ? NO_SESSIONS : reply);
    return;
  }
  const session = texts(reply)[0].toString();
  if (relay.isSaved && session.split(",").includes("")) {
    // The session id has no part for a group that is down. A write for that group would need a second
    // session, which the saved state would not contain.
    relay.toServer.push(encode(["SESSION", "CLOSE", session]));
    relay.state = ConnectionState.AWAITING_PARTIAL_SESSION_CLOSE;
    return;
  }
  relay.session = session;
  relay.reads.isRefused = false;
  relay.latest = relay.latestElsewhere = relay.saved = 0;
}

function onSessionUse(relay, reply, error) {
  relay.state = ConnectionState.AWAITING_REPLIES;
  if (!error) {
    relay.isCounted = true;
    relay.isBeginning = false;
    if (relay.watch === Watch.LOST) relay.watch = Watch.ACTIVE;
    relay.kept = 0;
  } else if (relay.reads.stores && error.startsWith("ERR")) {
    // The user may only read. The relay asks again without `STORED`.
    relay.reads.isRefused = true;
    relay.reads.stores = relay.isCounted = false;
  } else if (!error.startsWith("SESSIONEXPIRED") || relay.latestElsewhere > 0 || hasPerhapsRun(relay)) {
    relay.answerNextWith(reply);
  } else {
    relay.forgetSession();
  }
}

function onLastEntry(relay, reply, error) {
  const command = relay.commands.at(relay.sent);
  // After an error, the command is sent unchanged, and the server answers it with the same error.
  if (error) command.role = Role.ORDINARY;
  else command.frame = startAfter(command.frame, reply);
}

/**
 * Whether the next command was sent before, so that it may have run. For `MULTI`, the end of the transaction
 * decides.
 */
function hasPerhapsRun(relay) {
  let place = relay.sent;
  const isEnd = ({ role }) => role === Role.EXEC || role === Role.DISCARD;
  if (relay.commands.at(place)?.role === Role.MULTI) {
    while (place < relay.commands.length && !isEnd(relay.commands.at(place))) place += 1;
  }
  return place < relay.commands.length && relay.commands.at(place).sends > 0;
}

/** Handles the reply to the oldest command in flight. */
function onReply(relay, reply, error) {
  if (relay.answered === relay.sent) return undefined;
  const command = relay.commands.at(relay.answered);
  const { role } = command;
  const mayRetry = error.startsWith("SESSIONEXPIRED") && !error.startsWith(OVERTAKEN);
  if (mayRetry && command.number > relay.latestElsewhere && !namesSession(command.frame)) {
    if (command.sends === 1 || error.startsWith(NEVER_RUN) || (relay.isQueueing && role !== Role.EXEC)) {
      // The session had expired before this command was sent, or nothing of its transaction has run. A retry
      // in a new session is safe.
      relay.forgetSession();
      return error;
    }
  }
  const isRetry = error && (command.sends > 1 || (command.number > 0 && command.number <= relay.latestElsewhere));
  if (isRetry && tryEarlierTimeout(command, error)) return error;
  if (isRetry && doubtTransaction(relay, command, error)) return undefined;
  const answer = (isRetry && doubtRefusal(relay, command, error)) || reply;
  const isStored = command.effect >= Effect.WRITE || (relay.reads.stores && command.effect === Effect.READ);
  if (command.number > 0 && isStored) relay.storedBytes += reply.end - reply.start;
  if (!command.isAnswered) {
    command.isAnswered = true;
    relay.missing -= 1;
    if (!command.isSilent) relay.toClient.push(answer);
  }
  relay.answered += 1;
  relay.hasRefusedRetry &&= role !== Role.MULTI;
  if (role === Role.MULTI) relay.isQueueing ||= !error;
  else if (role === Role.WATCH && !error) relay.watch = Watch.ACTIVE;
  // A transaction behind a refused `WATCH` must not run unwatched on the next connection.
  else if (role === Role.WATCH && !relay.isQueueing && relay.answered < relay.commands.length) relay.watch = Watch.LOST;
  else if (role === Role.UNWATCH && !relay.isQueueing) relay.watch = Watch.NONE;
  // Without `MULTI`, a server refuses `EXEC` and `DISCARD`, and goes on watching its keys.
  else if (relay.isQueueing && (role === Role.EXEC || role === Role.DISCARD)) {
    relay.watch = Watch.NONE;
    relay.isQueueing = false;
  }
  if (relay.isQueueing) return undefined;
  retireAnswered(relay, !error && role !== Role.DISCARD && !(role === Role.EXEC && isNil(reply)));
  if (role === Role.MULTI && relay.commands.toArray().every((other) => other.role !== Role.MULTI)) {
    // The server has refused `MULTI`, so no transaction has begun.
    relay.clientTransaction = ClientTransaction.NONE;
    relay.sendsTransaction = false;
  }
  return undefined;
}

/** Removes the answered commands from the queue. If they have run, remembers the settings among them. */
function retireAnswered(relay, hasRun) {
  const isTransaction = relay.answered > 1;
  for (; relay.answered > 0; relay.answered -= 1) {
    const command = relay.commands.shift();
    relay.sent -= 1;
    if (blocks(command)) beginNextTimeout(relay);
    relay.cachesNext = hasRun && command.role === Role.CACHING;
    if (hasRun) relay.remember(command, isTransaction);
  }
}

module.exports = { receive };
