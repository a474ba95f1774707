"use strict";

const { encode, texts } = require("./frames.js");
const { Role, changesSettings, endsSubscription } = require("./request.js");
const { isNotSent, isTemporary, lengthOf, subscriptionsIn } = require("./reply.js");
const { ConnectionState } = require("./state.js");

// While a client listens to messages, its commands and the server's replies pass unchanged. The relay only looks for the moment at which
// the last subscription has ended, because it numbers the commands again from then on.
// `crates/client/src/relay/listening.rs` is the same in Rust.

/** The relay sends this text with `PING` after the last subscription has ended. No message can follow the answer. */
const MARK = "no more messages";
/** Besides the settings, these commands change the connection. */
const BINDING = [Role.MULTI, Role.WATCH, Role.REPLY_ON, Role.REPLY_OFF, Role.REPLY_SKIP];

/** What the server knows about a client that listens. */
class Listener {
  /** The first reply has come. */
  hasFirstReply = false;
  /** The last command ends a subscription. */
  isUnsubscribing = false;
  /** The client has channels or patterns. */
  hasChannels = false;
  /** The client has sharded channels, which a server counts separately. */
  hasShards = false;
  /**
   * The client has changed the connection, for example with `SELECT`. The relay does not know whether the server has accepted that, so it
   * cannot continue on another connection, even after the last subscription.
   */
  isPinned = false;

  get isSubscribed() {
    return this.hasChannels || this.hasShards;
  }

  /** If this reply confirms that a subscription begins or ends, returns how many of its kind the client has. */
  note(reply) {
    const found = subscriptionsIn(reply);
    if (found) this[found.isSharded ? "hasShards" : "hasChannels"] = found.count > 0;
    return found?.count;
  }
}

/** Sends a command without a number. */
function pass(relay, command) {
  relay.toServer.push(command.frame);
  relay.listener.isPinned ||= changesSettings(command) || BINDING.includes(command.role);
  relay.listener.isUnsubscribing = endsSubscription(command.frame);
}

/** Sends the subscriptions at the beginning of the queue. They stay there until the first reply, so that they can be sent again. */
function sendSubscriptions(relay) {
  if (relay.state !== ConnectionState.AWAITING_MESSAGES) relay.listener = new Listener();
  relay.state = ConnectionState.AWAITING_MESSAGES;
  for (; relay.commands.at(relay.sent)?.role === Role.LISTEN; relay.sent += 1) pass(relay, relay.commands.at(relay.sent));
}

/** Sends the commands that have waited, and goes on listening. */
function keepListening(relay) {
  for (; relay.commands.length > 0; relay.missing -= 1) pass(relay, relay.commands.shift());
  relay.state = ConnectionState.AWAITING_MESSAGES;
}

/** A reply or a message for a client that listens. */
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
    // More than one command may have ended subscriptions, and each gets messages.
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

/** A reply that comes while the relay waits for the answer to its `PING`. */
function onPongOrMessage(relay, reply, error) {
  if (!isAnswerToMark(reply, error)) {
    relay.listener.note(reply);
    // These errors can answer the `PING` or a command of the client, so later replies could go to the wrong commands.
    relay.isOver ||= isTemporary(reply) || isNotSent(error) || error.startsWith("NOAUTH");
    relay.toClient.push(reply);
  } else if (relay.listener.isSubscribed) {
    // A command that was already on its way has subscribed again.
    keepListening(relay);
  } else {
    relay.state = ConnectionState.AWAITING_REPLIES;
  }
}

module.exports = { Listener, onMessage, onPongOrMessage, sendSubscriptions, pass };
