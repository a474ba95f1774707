"use strict";

const { STOPPED, askForOutcome } = require("./crashes.js");
const { encode } = require("./frames.js");
const { beginListening } = require("./listening.js");
const { line } = require("./reply.js");
const { Role, isForRelay, isRead, unknownStart } = require("./request.js");
const { ConnectionState, Watch } = require("./state.js");
const { Subscriptions } = require("./subscriptions.js");

// Decides what happens to the next command in the queue of a relay, and sends it.

/** The TTL of a session that another process may continue: one day. */
const SAVED_TTL_MS = 86_400_000;

/** The relay's step for the next command. */
const Step = {
  WAIT: 0,
  SEND: 1,
  ASK_FOR_SESSION: 2,
  ASK_FOR_LAST_ENTRY: 3,
  BEGIN_LISTENING: 4,
  ANSWER_LOCALLY: 5,
  ASK_FOR_OUTCOME: 6,
  REPLACE_SESSION: 7,
  RENEW: 8,
};

function send(relay) {
  while (relay.state === ConnectionState.AWAITING_REPLIES || relay.state === ConnectionState.DISCONNECTED) {
    relay.isOver ||= relay.hasMissedMessages && relay.commands.length === 0;
    const next = nextStep(relay);
    if (next === Step.ANSWER_LOCALLY) answerLocally(relay);
    else if (next === Step.WAIT || relay.state === ConnectionState.DISCONNECTED) return;
    else if (next === Step.SEND) sendNext(relay);
    else if (next === Step.ASK_FOR_SESSION) askForSession(relay);
    else if (next === Step.RENEW) renew(relay);
    else if (next === Step.REPLACE_SESSION) replaceSession(relay);
    else if (next === Step.ASK_FOR_LAST_ENTRY) askForLastEntry(relay);
    else if (next === Step.ASK_FOR_OUTCOME) askForOutcome(relay);
    else beginListening(relay);
  }
}

function nextStep(relay) {
  const isQuiet = relay.answered === relay.sent;
  const whenQuiet = (next) => (isQuiet ? next : Step.WAIT);
  if (relay.sent === relay.commands.length) return relay.isBeginning ? whenQuiet(Step.ASK_FOR_SESSION) : Step.WAIT;
  const command = relay.commands.at(relay.sent);
  if (!isQuiet && waitsBehind(relay, relay.commands.at(relay.sent - 1), command)) return Step.WAIT;
  if (command.role === Role.SUBSCRIPTION) return Step.SEND;
  if (relay.isRestricted && !isForRelay(command) && command.role !== Role.STOPPED && command.role !== Role.STOPPED_EXEC) return Step.SEND;
  if (relay.reads.mustStop(relay, command)) return whenQuiet(Step.ASK_FOR_SESSION);
  const isFull = relay.kept >= (isQuiet ? relay.keptMax : relay.togetherMax);
  const needsSession = !relay.isCounted || (isFull && !relay.sendsTransaction);
  switch (command.role) {
    case Role.ORDINARY:
      // A client that only reads needs no session.
      if (relay.session || relay.isSaved || relay.reads.stores) break;
      if (relay.sent + 1 === relay.commands.length && isRead(command.frame)) return Step.SEND;
      break;
    case Role.RESET:
    case Role.QUIT:
    case Role.REPLY_ON:
    case Role.REPLY_OFF:
    case Role.REPLY_SKIP:
    case Role.ANSWER:
      return whenQuiet(Step.ANSWER_LOCALLY);
    case Role.STOPPED:
    case Role.STOPPED_EXEC:
      if (command.number === 0) Object.assign(command, { role: Role.ANSWER, answer: STOPPED });
      return whenQuiet(command.number === 0 ? Step.ANSWER_LOCALLY : Step.ASK_FOR_OUTCOME);
    case Role.LISTEN:
      if (!relay.sendsTransaction) return whenQuiet(Step.BEGIN_LISTENING);
      break;
    case Role.SETTING:
    case Role.LOGIN:
      // Settings go before the session, because opening a session may need the login.
      if (!relay.isCounted && !relay.isSaved) return Step.SEND;
      break;
  }
  if (mustReplaceSession(relay, command)) return whenQuiet(Step.REPLACE_SESSION);
  if (needsSession) return whenQuiet(Step.ASK_FOR_SESSION);
  const mustLook = command.role === Role.READ_NEW && !relay.sendsTransaction && unknownStart(command.frame);
  if (mustLook) return whenQuiet(Step.ASK_FOR_LAST_ENTRY);
  const { reads } = relay;
  if (!isQuiet) return reads.holds(command) ? Step.WAIT : Step.SEND;
  return reads.mustRenew(relay, command) ? Step.RENEW : Step.SEND;
}

/**
 * Whether the command must wait for the reply to the previous command, which is in flight.
 *
 * A login ends the session. A retried `MULTI` can be refused. `ONCE` has no place in the order of the session's
 * commands. The subscriptions decide what a server accepts. A change of the users must not share the fate of an
 * earlier command, because it is not retried.
 */
function waitsBehind(relay, previous, { role, isOnce }) {
  if (previous.role === Role.LOGIN && relay.isCounted) return true;
  if (previous.role === Role.MULTI && previous.sends > 1) return true;
  return previous.isOnce !== isOnce || (previous.role === Role.SUBSCRIPTION) !== (role === Role.SUBSCRIPTION) || role === Role.CHANGE_OF_USERS;
}

/**
 * Whether the session must be replaced before this command. No write begins in a session after half of the
 * session's TTL. Otherwise the session could expire before a retry, and the relay could not tell whether the
 * first attempt has run. But a retry must stay in its session, and a transaction must stay in the session in
 * which its keys were watched.
 */
function mustReplaceSession(relay, command) {
  if (!relay.hasOldSession) return false;
  if (relay.sendsTransaction || relay.watch !== Watch.NONE || command.number > 0) return false;
  if (command.role === Role.ORDINARY && isRead(command.frame)) return false;
  return relay.answered < relay.sent || relay.commands.toArray().every(({ number }) => number === 0);
}

/** Closes the session, all of whose commands are answered, and opens another session. */
function replaceSession(relay) {
  relay.toServer.push(encode(["SESSION", "CLOSE", relay.session]));
  [relay.replaced, relay.session] = [relay.session, ""];
  relay.forgetSession();
  askForSession(relay);
  relay.state = ConnectionState.AWAITING_SESSION_CLOSE;
}

function sendNext(relay) {
  const command = relay.commands.at(relay.sent);
  relay.toServer.push(command.frame);
  relay.sent += 1;
  if (!relay.isCounted) return;
  if (command.number === 0) {
    relay.latest += 1;
    command.number = relay.latest;
  }
  command.sends += 1;
  if (command.timeout) command.timeout.isSent = true;
  relay.reads.sent(command.effect, relay.answered + 1 === relay.sent);
  relay.kept += 1;
  if (command.role === Role.MULTI) relay.sendsTransaction = true;
  else if (command.role === Role.EXEC || command.role === Role.DISCARD) relay.sendsTransaction = false;
}

function askForSession(relay) {
  if (!relay.session) {
    relay.toServer.push(encode(["SESSION", "OPEN", "TTL", relay.isSaved ? SAVED_TTL_MS : relay.ttl]));
    relay.state = ConnectionState.AWAITING_SESSION_OPEN;
    relay.sessionSinceMs = relay.nowMs;
    return;
  }
  relay.state = ConnectionState.AWAITING_SESSION_USE;
  useSession(relay);
}

/** Sends `SESSION USE`, and the next command right behind it. */
function renew(relay) {
  // If the server refuses `SESSION USE`, it counts that command. With one number left out, the next command
  // gets the same number in both cases.
  relay.latest += 1;
  useSession(relay);
  relay.kept = 0;
  relay.reads.skipsReply = true;
  sendNext(relay);
}

/** Sends `SESSION USE` for the next command. */
function useSession(relay) {
  relay.reads.stores = relay.reads.isWanted(relay);
  const first = relay.commands.at(relay.sent)?.number || relay.latest + 1;
  const options = relay.watch === Watch.LOST ? ["WATCHED"] : [];
  if (relay.reads.stores) options.push("STORED");
  if (relay.isParallel) options.push("PARALLEL");
  const latest = Math.max(relay.latest, relay.latestElsewhere);
  relay.toServer.push(encode(["SESSION", "USE", relay.session, first, latest, ...options]));
}

function askForLastEntry(relay) {
  const { key } = unknownStart(relay.commands.at(relay.sent).frame);
  relay.toServer.push(encode(["XREAD", "COUNT", 1, "STREAMS", key, "+"]));
  relay.latest += 1;
  relay.kept += 1;
  relay.state = ConnectionState.AWAITING_LAST_ENTRY;
}

/** Answers the next command without sending it. */
function answerLocally(relay) {
  const { role, isSilent, answer, number } = relay.commands.remove(relay.sent);
  relay.missing -= 1;
  // If this command has a sequence number, the server would give that number to the following command.
  // Another `SESSION USE` corrects the count.
  if (number > 0) relay.isCounted = false;
  if (!isSilent) relay.toClient.push(role === Role.RESET ? line("+RESET") : answer);
  if (role === Role.QUIT) relay.isOver = true;
  if (role !== Role.RESET) return;
  // The next connection begins without any settings, so its user may be another one.
  if (!relay.isSaved && relay.login.length > 0) relay.endSession();
  relay.settings.clear();
  relay.subscriptions = new Subscriptions();
  relay.cachesNext = false;
  for (; relay.sent > 0; relay.sent -= 1) relay.commands.shift();
  relay.answered = 0;
  relay.watch = Watch.NONE;
  relay.isCounted = relay.isQueueing = relay.sendsTransaction = false;
  relay.state = ConnectionState.DISCONNECTED;
}

module.exports = { send };
