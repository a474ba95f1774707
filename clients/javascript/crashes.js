"use strict";

const { Effect } = require("./effect.js");
const { encode, texts } = require("./frames.js");
const { Role, isForRelay, isRead, isSplitWrite } = require("./request.js");
const { Queue } = require("./queue.js");
const { OK, QUEUED, ABORTED, lengthOf, line } = require("./reply.js");
const { ClientTransaction, ConnectionState, Watch } = require("./state.js");
const { blocks } = require("./timeouts.js");

// Stops a command that crashes servers, like `crates/client/src/relay/crashes.rs`.
//
// Such a command would crash the whole cluster if it was retried on one server after another. So a command
// during which two servers have crashed is not sent to a third. The relay then probes the command's sequence
// number. If the command has run, the client gets the stored reply. If not, the probe uses up the number, so
// the command never runs.

/** A command is stopped after this many crashes. A single crash almost always has another cause. */
const CRASHES_MAX = 2;
const STOPPED = line(
  "-ERR not executed: two servers have crashed during this command, so it was not sent to another one. " +
    "Their logs say why. If it was not the reason, send it again",
);
const IN_DOUBT = line(
  "-INDOUBT the command may have run: two servers have crashed during it, so it was not sent to another one. Their logs say why",
);

/**
 * A probe is a harmless command that is sent with the sequence number of a stopped command. A probe uses up
 * the number, so the stopped command never runs if it has not run yet. The probe `IS_FREE` is an `EXISTS`.
 * The other probes are `DISCARD`, which gets the stored reply if the command has run, and otherwise `OK`.
 */
const Probe = {
  /** `EXISTS` gets a normal reply only if the sequence number was unused. */
  IS_FREE: "is free",
  /** `DISCARD` after `EXISTS` has shown that the command has run. `OK` is the stored reply. */
  ANSWER_OF_RUN: "answer of run",
  /** `DISCARD` for an `EXEC`, whose reply is never `OK`. `OK` means that the transaction has not run. */
  ANSWER_OF_EXEC: "answer of exec",
  /** `DISCARD` after `EXISTS` was refused, for example without the permission. `OK` proves nothing. */
  ANSWER: "answer",
};

const isStopped = (command) => command.role === Role.STOPPED || command.role === Role.STOPPED_EXEC || isForRelay(command);
/**
 * Settings, such as `SELECT` or `AUTH`, are never stopped. Every connection begins with them, so stopping
 * them would not protect a server, and later commands would run in another database.
 */
const isSetting = ({ role }) => role === Role.SETTING || role === Role.LOGIN;
const isEnd = ({ role }) => role === Role.EXEC || role === Role.DISCARD;

/** The index of the first command that ends a transaction, from `place` on; -1 if there is none. */
function endOfTransaction(commands, place) {
  let end = place;
  while (end < commands.length && !isEnd(commands[end]) && commands[end].role !== Role.RESET) end += 1;
  return end < commands.length ? end : -1;
}

/** Whether the command can block for hours. A crash during that time may have another cause. */
function waits({ frame }) {
  const words = texts(frame).map((word) => word.toString("latin1", 0, 20));
  return /^b.*(pop|move)|wait/i.test(words[0]) || words.some((word) => /^block$/i.test(word));
}

/** Counts a crash for each command that the server has not answered. */
function countCrash(commands, isSoon) {
  for (const command of commands.filter((command) => !isSetting(command))) {
    command.crashes = isSoon || !waits(command) ? command.crashes + 1 : 1;
  }
}

/** Makes the relay answer the command without a server. */
const refuse = (command, answer) => Object.assign(command, { role: Role.ANSWER, answer });

/** Stops a write that may have run. A `ONCE` is not probed: its session belongs to the client. */
function stopWrite(command, role) {
  if (command.isOnce) refuse(command, IN_DOUBT);
  else command.role = role;
}

function stopTransaction(relay, commands) {
  const end = commands.at(-1);
  if (end.role !== Role.EXEC || end.sends === 0) {
    for (const command of commands) {
      if (isEnd(command)) refuse(command, command.role === Role.EXEC ? ABORTED : OK);
      else if (!isForRelay(command)) refuse(command, STOPPED);
    }
    return;
  }
  const transaction = commands.slice(0, -1).map((command) => ({ ...command }));
  for (const command of commands.slice(0, -1)) refuse(command, command.role === Role.MULTI ? OK : QUEUED);
  if (end.hasRun) {
    // The reply of the transaction is lost, but its settings are in effect.
    refuse(end, IN_DOUBT);
    for (const command of transaction) relay.remember(command, true);
  } else {
    stopWrite(end, Role.STOPPED_EXEC);
    end.transaction = transaction;
  }
}

/**
 * Stops the commands during which too many servers have crashed, and returns whether there are any. A
 * transaction is sent as a whole, so it is stopped as a whole.
 */
function stop(relay) {
  const commands = relay.commands.toArray();
  let last = commands.findLastIndex((command) => command.crashes >= CRASHES_MAX && !isStopped(command));
  if (last < 0) return false;
  if (commands.slice(0, last + 1).some(({ role }) => role === Role.WATCH)) {
    // A transaction must not be sent without its `WATCH`, even if it has seen fewer crashes.
    last = Math.max(last, commands.findLastIndex(({ role }) => role === Role.EXEC));
  }
  for (let place = 0; place <= last; place += 1) {
    const command = commands[place];
    // The write behind a stored read may have run. With parallel groups, the read may have several parts.
    const isStored = relay.reads.stores && !relay.isParallel && command.effect === Effect.READ;
    if (command.role === Role.MULTI) {
      const end = endOfTransaction(commands, place);
      if (end < 0) relay.clientTransaction = ClientTransaction.ABORTED;
      else relay.watch = Watch.NONE;
      const next = end < 0 ? commands.length : end + 1;
      stopTransaction(relay, commands.slice(place, next));
      place = next - 1;
    } else if (command.number > 0 && command.role === Role.ORDINARY && (isStored || !isRead(command.frame))) {
      // A probe would return the reply of one group, although the other groups may not have run their parts.
      if (relay.isParallel && isSplitWrite(command.frame)) refuse(command, IN_DOUBT);
      else stopWrite(command, Role.STOPPED);
    } else if (!isStopped(command) && !isSetting(command)) {
      refuse(command, STOPPED);
    }
  }
  relay.commands = new Queue(commands.filter(({ isAnswered }) => !isAnswered));
  return true;
}

/**
 * Refuses the rest of a transaction whose `MULTI` could not be sent. Otherwise, those commands would run one
 * by one. `hasBegun` means that the client got `OK` for `MULTI` on an earlier connection.
 */
function refuseTransaction(relay, error, hasBegun) {
  const commands = relay.commands.toArray();
  const end = endOfTransaction(commands, 0);
  for (const command of end < 0 ? commands : commands.slice(0, end + 1)) if (!isForRelay(command)) refuse(command, error);
  relay.commands = new Queue(commands.filter(({ isAnswered }) => !isAnswered));
  if (end >= 0) relay.watch = Watch.NONE;
  else if (hasBegun || commands.length > 0) relay.clientTransaction = ClientTransaction.ABORTED;
  else relay.clientTransaction = ClientTransaction.NONE;
}

/**
 * Completes the reply of a transaction that has run. Its `EXEC` is the next command.
 *
 * The cluster stores only the replies to commands on keys, and none for commands such as `SELECT` or `PING`.
 * So the relay sends the transaction again after `SESSION USE … WATCHED`. The server then runs no command on
 * keys, adds the missing replies to the stored ones, and applies the settings to the connection.
 */
function repeatTransaction(relay) {
  const end = relay.commands.at(0);
  const transaction = end.transaction.map((command) => ({ ...command, isAnswered: true, crashes: CRASHES_MAX - 1 }));
  Object.assign(end, { role: Role.EXEC, hasRun: true, crashes: CRASHES_MAX - 1, transaction: undefined });
  relay.commands = new Queue([...transaction, ...relay.commands.toArray()]);
  relay.watch = Watch.LOST;
}

/**
 * Sends a probe to find out whether the next command has run. The default is `ANSWER_OF_EXEC` for an `EXEC`,
 * and otherwise `IS_FREE`.
 */
function askForOutcome(relay, probe) {
  const command = relay.commands.at(relay.sent);
  relay.probe = probe ?? (command.role === Role.STOPPED_EXEC ? Probe.ANSWER_OF_EXEC : Probe.IS_FREE);
  const words = relay.probe === Probe.IS_FREE ? ["EXISTS", texts(command.frame)[1] ?? "quorate"] : ["DISCARD"];
  relay.toServer.push(encode(["ONCE", relay.session, command.number, 0, ...words]));
  relay.state = ConnectionState.AWAITING_OUTCOME;
  // The server counts the probe like any command, so its count no longer matches the relay's.
  relay.isCounted = false;
}

/**
 * Ends the probing if the lost `DISCARD` may have used up the number. Another `EXISTS` would then find the
 * number taken, and the relay would take the `OK` of that `DISCARD` for the reply of the command.
 */
function doubtProbe(relay) {
  const isLost = relay.state === ConnectionState.AWAITING_OUTCOME && relay.probe === Probe.ANSWER;
  if (isLost) refuse(relay.commands.at(relay.sent), IN_DOUBT);
}

/** Handles the reply to a probe. */
function onOutcome(relay, reply, error) {
  const { probe } = relay;
  const isOk = String(reply) === "+OK\r\n";
  const length = lengthOf(reply);
  relay.state = ConnectionState.AWAITING_REPLIES;
  if (probe === Probe.IS_FREE && error) {
    askForOutcome(relay, error.endsWith("used for another command") ? Probe.ANSWER_OF_RUN : Probe.ANSWER);
  } else if (probe === Probe.IS_FREE || (isOk && probe === Probe.ANSWER_OF_EXEC)) {
    relay.answerNextWith(STOPPED);
  } else if (isOk && blocks(relay.commands.at(relay.sent))) {
    // A server uses up the number of a blocking command with `DISCARD` when its time is over.
    relay.answerNextWith(STOPPED);
  } else if ((isOk && probe === Probe.ANSWER) || error.startsWith("OOM")) {
    // After `OOM`, the cluster has not recorded that the command must never run.
    relay.answerNextWith(IN_DOUBT);
  } else if (length >= 0 && length + 1 < relay.commands.at(relay.sent).transaction?.length) {
    repeatTransaction(relay);
  } else {
    relay.answerNextWith(reply);
  }
}

module.exports = { STOPPED, askForOutcome, countCrash, doubtProbe, refuseTransaction, onOutcome, stop, waits };
