"use strict";

const { Effect } = require("./effect.js");
const { line } = require("./reply.js");
const { Role } = require("./request.js");
const { ConnectionState } = require("./state.js");

// The relay answers `INDOUBT` itself if a command may have run, and no retry can find out, like
// `crates/client/src/relay/doubts.rs`:
//
// - A server refuses the retry of a write before it looks for the stored reply, because a permission was
//   revoked or the cluster was split. That refusal alone would say that the write has not run.
// - A change of the users has no stored reply. A retry would run it again, and could undo a newer change.

const USERS_IN_DOUBT = line("-INDOUBT the change of the users may have run, so it was not sent again. Check the result with ACL LIST");
/** A server or a proxy can send these errors although an earlier attempt has run. */
const EARLY_REFUSALS = ["NOPERM", "CROSSSLOT"];

const retryRefused = (error) => line(`-INDOUBT the command may have run, and its retry was refused: ${error}`);

/** The `INDOUBT` that replaces this error for a retry, if the command may have run. */
function doubtRefusal(relay, { effect }, error) {
  const isEarly = EARLY_REFUSALS.some((refusal) => error.startsWith(refusal));
  relay.hasRefusedRetry ||= isEarly && relay.isQueueing;
  const isAborted = error.startsWith("EXECABORT") && (relay.hasRefusedRetry || EARLY_REFUSALS.some((refusal) => error.includes(refusal)));
  if (effect < Effect.WRITE || !(isEarly || isAborted)) return undefined;
  return retryRefused(error);
}

/**
 * Gives up a transaction if this error refuses the retry of its `MULTI`, and returns whether it has. Otherwise its
 * commands would run one by one, although the transaction may have run. Nothing is in flight behind such a `MULTI`.
 */
function doubtTransaction(relay, { role, sends }, error) {
  if (role !== Role.MULTI || sends < 2 || relay.isQueueing || !error.startsWith("NOPERM")) return false;
  Object.assign(relay, { sent: 0, sendsTransaction: false, isCounted: false });
  relay.answerNextWith(retryRefused(error));
  return true;
}

/** The change of the users that gets the next reply. Such a command is sent only when nothing is in flight. */
function awaitedChangeOfUsers(relay) {
  if (relay.state !== ConnectionState.AWAITING_REPLIES || relay.answered === relay.sent || relay.isQueueing) return undefined;
  const command = relay.commands.at(relay.answered);
  return command.role === Role.CHANGE_OF_USERS ? command : undefined;
}

/** All temporary errors but `INDOUBT` show that a change of the users has not run. */
function noteTemporaryError(relay, error) {
  const command = awaitedChangeOfUsers(relay);
  if (command && !error.startsWith("INDOUBT")) command.sends = 0;
}

/** Keeps a change of the users from being sent again, because its connection has ended. */
function doubtChangeOfUsers(relay) {
  const command = awaitedChangeOfUsers(relay);
  if (command?.sends > 0) Object.assign(command, { role: Role.ANSWER, answer: USERS_IN_DOUBT });
}

module.exports = { doubtChangeOfUsers, doubtRefusal, doubtTransaction, noteTemporaryError };
