"use strict";

const { Effect } = require("./effect.js");
const { encode, texts } = require("./frames.js");
const { Role, changesSettings, endsSubscription } = require("./request.js");
const { isNotSent, isTemporary, lengthOf, subscriptionsIn } = require("./reply.js");
const { ConnectionState } = require("./state.js");

// Handles subscribers, like `crates/client/src/relay/listening.rs`.
//
// While a client is subscribed, its commands and the server's replies pass unchanged. The relay only watches
// for the end of the last subscription, because from then on the relay numbers the commands again.

/**
 * The relay sends this text with `PING` after the last subscription has ended. No Pub/Sub message can follow
 * the reply to that `PING`.
 */
const MARK = "no more messages";
/**
 * A server that has accepted `SESSION USE` goes on numbering the commands of a subscriber, and stores the
 * replies to its writes. A later write with one of these numbers would count as a duplicate, and would not run.
 * So the relay leaves out this many numbers, which is more than a subscriber can use before its session is old.
 */
const NUMBERS_OF_SUBSCRIBER = 2 ** 32;
/**
 * Like `SELECT`, these commands change the connection's state. A subscriber that sends one cannot move to
 * another connection.
 */
const BINDING = [Role.MULTI, Role.WATCH, Role.REPLY_ON, Role.REPLY_OFF, Role.REPLY_SKIP];

/** The state of a subscriber on the server, as far as the relay knows it. */
class Listener {
  /** The first reply has come. */
  hasFirstReply = false;
  /** The command that was sent last ends a subscription. */
  isUnsubscribing = false;
  /** The client is subscribed to channels or patterns. */
  hasChannels = false;
  /** The client is subscribed to sharded channels, which a server counts separately. */
  hasShards = false;
  /**
   * The subscriber has changed the connection, for example with `SELECT`. The relay does not know whether the
   * server has accepted the change. So the client cannot move to another connection, even after the last
   * subscription.
   */
  isPinned = false;
  /** The subscriber has sent a command that may write. */
  hasWritten = false;

  get isSubscribed() {
    return this.hasChannels || this.hasShards;
  }

  /**
   * If the reply confirms that a subscription begins or ends, returns how many subscriptions of that kind the
   * client has.
   */
  note(reply) {
    const found = subscriptionsIn(reply);
    if (found) this[found.isSharded ? "hasShards" : "hasChannels"] = found.count > 0;
    return found?.count;
  }
}

/** Sends a command without a sequence number. */
function pass(relay, command) {
  relay.toServer.push(command.frame);
  relay.listener.isPinned ||= changesSettings(command) || BINDING.includes(command.role);
  relay.listener.isUnsubscribing = endsSubscription(command.frame);
  if (command.effect >= Effect.WRITE && !relay.listener.hasWritten) {
    relay.listener.hasWritten = true;
    relay.latest += NUMBERS_OF_SUBSCRIBER;
  }
}

/**
 * Sends the subscriptions at the beginning of the queue.
 *
 * They stay in the queue until the first reply, so that they can be retried.
 */
function sendSubscriptions(relay) {
  if (relay.state !== ConnectionState.AWAITING_MESSAGES) relay.listener = new Listener();
  relay.state = ConnectionState.AWAITING_MESSAGES;
  for (; relay.commands.at(relay.sent)?.role === Role.LISTEN; relay.sent += 1) pass(relay, relay.commands.at(relay.sent));
}

/** Sends the rest of the queue without sequence numbers, and waits for messages. */
function keepListening(relay) {
  for (; relay.commands.length > 0; relay.missing -= 1) pass(relay, relay.commands.shift());
  relay.state = ConnectionState.AWAITING_MESSAGES;
}

/** Handles a reply or a message for a subscriber. */
function onMessage(relay, reply, error) {
  const { listener } = relay;
  const left = listener.note(reply);
  const isRefused = !listener.hasFirstReply && relay.sent === 1 && error !== "";
  relay.toClient.push(reply);
  relay.isCounted = false;
  listener.hasFirstReply = true;
  for (; relay.sent > 0; relay.sent -= 1) {
    relay.commands.shift();
    relay.missing -= 1;
  }
  if (isRefused) {
    relay.state = ConnectionState.AWAITING_REPLIES;
  } else if (listener.isUnsubscribing && left === 0 && !listener.isSubscribed && !listener.isPinned) {
    // Several commands may have unsubscribed, and each gets confirmations. The reply to `PING` marks the end
    // of the confirmations.
    relay.toServer.push(encode(["PING", MARK]));
    relay.state = ConnectionState.AWAITING_PONG;
    listener.isUnsubscribing = false;
  } else {
    keepListening(relay);
  }
}

function isAnswerToMark(reply, error) {
  if (error) return /^NOPERM.*'ping' command/.test(error);
  // In RESP2, a subscriber gets a list of `pong` and the text.
  if (lengthOf(reply) === 2) return texts(reply)[1]?.toString() === MARK;
  return String(reply) === `$${MARK.length}\r\n${MARK}\r\n`;
}

/** Handles what arrives while the relay waits for the reply to its `PING`. */
function onPongOrMessage(relay, reply, error) {
  if (!isAnswerToMark(reply, error)) {
    relay.listener.note(reply);
    // These errors can answer either the `PING` or a command of the client, so later replies could be matched
    // to the wrong commands.
    relay.isOver ||= isTemporary(reply) || isNotSent(error) || error.startsWith("NOAUTH");
    relay.toClient.push(reply);
  } else if (relay.listener.isSubscribed) {
    // A command that was already in flight has subscribed again.
    keepListening(relay);
  } else {
    relay.state = ConnectionState.AWAITING_REPLIES;
  }
}

module.exports = { Listener, onMessage, onPongOrMessage, sendSubscriptions, pass };
