"use strict";

const { encode, texts } = require("./frames.js");
const { Role, isForRelay, isOnce, isRead } = require("./request.js");
const { Queue } = require("./queue.js");
const { OK, QUEUED, ABORTED, lengthOf, line } = require("./reply.js");
const { ClientTransaction, ConnectionState, Watch } = require("./state.js");

// A command that ends a server would end all of them if it was sent to one after the other. So a command during which two servers have
// crashed is not sent to a third. Its number shows whether it has run: if so, the client gets its answer. If not, it never will.
// `crates/client/src/relay/crashes.rs` is the same in Rust.

/** This many servers may crash during a command. One crash has another reason almost always. */
const CRASHES_MAX = 2;
const STOPPED = line(
  "-ERR not executed: two servers have crashed during this command, so it was not sent to another one. " +
    "Their logs say why. If it was not the reason, send it again",
);
const IN_DOUBT = line(
  "-INDOUBT the command may have run: two servers have crashed during it, so it was not sent to another one. Their logs say why",
);

/** Questions about a stopped command. Each takes its number, so that it never runs if it has not run yet. */
const Probe = {
  /** `EXISTS` gets its usual answer only if the number was free. */
  IS_FREE: "is free",
  /** `DISCARD` gets the answer of what has run, and else `OK`. So `OK` says that the command has run, … */
  ANSWER_OF_RUN: "answer of run",
  /** … or has not run, because a transaction has another answer, … */
  ANSWER_OF_EXEC: "answer of exec",
  /** … or one of both: the client may not use `EXISTS`. */
  ANSWER: "answer",
};

const isStopped = (command) => command.role === Role.STOPPED || command.role === Role.STOPPED_EXEC || isForRelay(command);
/** Each connection begins with these, so that stopping them would not protect a server. And the rest would run in another database. */
const isSetting = ({ role }) => role === Role.SETTING || role === Role.LOGIN;
const isEnd = ({ role }) => role === Role.EXEC || role === Role.DISCARD;

/** The place of the first command from this place on that ends a transaction, or -1. */
function endOfTransaction(commands, place) {
  let end = place;
  while (end < commands.length && !isEnd(commands[end]) && commands[end].role !== Role.RESET) end += 1;
  return end < commands.length ? end : -1;
}

/** Whether it can wait for hours, so that servers crash meanwhile for other reasons. */
function waits({ frame }) {
  const words = texts(frame).map((word) => word.toString("latin1", 0, 20));
  return /^b.*(pop|move)|wait/i.test(words[0]) || words.some((word) => /^block$/i.test(word));
}

/** A server has crashed instead of answering these. */
function countCrash(commands, isSoon) {
  for (const command of commands.filter((command) => !isSetting(command))) {
    command.crashes = isSoon || !waits(command) ? command.crashes + 1 : 1;
  }
}

/** The relay answers itself. */
const refuse = (command, answer) => Object.assign(command, { role: Role.ANSWER, answer });

/** A write may have run. `ONCE` has a number of the client, which only the client may ask about. */
function stopWrite(command, role) {
  if (isOnce(command.frame)) refuse(command, IN_DOUBT);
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
    // Its reply is lost, but its settings hold.
    refuse(end, IN_DOUBT);
    for (const command of transaction) relay.remember(command, true);
  } else {
    stopWrite(end, Role.STOPPED_EXEC);
    end.transaction = transaction;
  }
}

/**
 * Stops the commands during which too many servers have crashed, and returns whether there are any. A transaction is sent as a whole, so
 * it is stopped as a whole.
 */
function stop(relay) {
  const commands = relay.commands.toArray();
  const last = commands.findLastIndex((command) => command.crashes >= CRASHES_MAX && !isStopped(command));
  if (last < 0) return false;
  for (let place = 0; place <= last; place += 1) {
    const command = commands[place];
    if (command.role === Role.MULTI) {
      const end = endOfTransaction(commands, place);
      if (end < 0) relay.clientTransaction = ClientTransaction.ABORTED;
      else relay.watch = Watch.NONE;
      const next = end < 0 ? commands.length : end + 1;
      stopTransaction(relay, commands.slice(place, next));
      place = next - 1;
    } else if (command.number > 0 && command.role === Role.ORDINARY && !isRead(command.frame)) {
      stopWrite(command, Role.STOPPED);
    } else if (!isStopped(command) && !isSetting(command)) {
      refuse(command, STOPPED);
    }
  }
  relay.commands = new Queue(commands.filter(({ isAnswered }) => !isAnswered));
  return true;
}

/** `MULTI` could not be sent, so the rest of its transaction gets the same error. Otherwise, those commands would run one by one. */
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
 * The next command is the `EXEC` of a transaction that has run. The cluster has stored only the replies to its commands on keys, and none
 * for commands such as `SELECT` or `PING`. So the transaction is sent again after `SESSION USE … WATCHED`. Then the server runs no command
 * on keys, adds the missing replies to the stored ones, and changes the settings of the connection.
 */
function repeatTransaction(relay) {
  const end = relay.commands.at(0);
  const transaction = end.transaction.map((command) => ({ ...command, isAnswered: true, crashes: CRASHES_MAX - 1 }));
  Object.assign(end, { role: Role.EXEC, hasRun: true, crashes: CRASHES_MAX - 1, transaction: undefined });
  relay.commands = new Queue([...transaction, ...relay.commands.toArray()]);
  relay.watch = Watch.LOST;
}

/** Asks whether the next command has run. Without a question, it asks the first one. */
function askForOutcome(relay, probe) {
  const command = relay.commands.at(relay.sent);
  relay.probe = probe ?? (command.role === Role.STOPPED_EXEC ? Probe.ANSWER_OF_EXEC : Probe.IS_FREE);
  const words = relay.probe === Probe.IS_FREE ? ["EXISTS", texts(command.frame)[1] ?? "quorate"] : ["DISCARD"];
  relay.toServer.push(encode(["ONCE", relay.session, command.number, 0, ...words]));
  relay.state = ConnectionState.AWAITING_OUTCOME;
  // If the server counts the commands on this connection, it counts the question, too.
  relay.isCounted = false;
}

/** The server has answered that question. */
function onOutcome(relay, reply, error) {
  const { probe } = relay;
  const isOk = String(reply) === "+OK\r\n";
  const length = lengthOf(reply);
  relay.state = ConnectionState.AWAITING_REPLIES;
  if (probe === Probe.IS_FREE && error) {
    askForOutcome(relay, error.endsWith("used for another command") ? Probe.ANSWER_OF_RUN : Probe.ANSWER);
  } else if (probe === Probe.IS_FREE || (isOk && probe === Probe.ANSWER_OF_EXEC)) {
    relay.answerNextWith(STOPPED);
  } else if ((isOk && probe === Probe.ANSWER) || error.startsWith("OOM")) {
    // Without memory, nothing can note that it never runs.
    relay.answerNextWith(IN_DOUBT);
  } else if (length >= 0 && length + 1 < relay.commands.at(relay.sent).transaction?.length) {
    repeatTransaction(relay);
  } else {
    relay.answerNextWith(reply);
  }
}

module.exports = { STOPPED, askForOutcome, countCrash, refuseTransaction, onOutcome, stop, waits };
