"use strict";

const { Effect } = require("./effect.js");
const { texts } = require("./frames.js");
const { Queue } = require("./queue.js");
const { PUSH, lengthOf } = require("./reply.js");
const { Role, nameOf } = require("./request.js");
const { ConnectionState } = require("./state.js");

// Handles subscribers, like `crates/client/src/relay/subscriptions.rs`.
//
// The commands of a subscriber pass through the queue like all others, so its writes run exactly once. A
// command such as `SUBSCRIBE` is answered when the server has confirmed each of its channels.
//
// A subscriber that loses its server may have missed messages. It gets the answers to its writes, and is then
// disconnected, so that its Redis library subscribes again.

/** The subscriptions of the client on this connection. */
class Subscriptions {
  channels = 0;
  patterns = 0;
  shardedChannels = 0;
  /** How many confirmations the oldest command in flight has. */
  confirmations = 0;

  /**
   * Handles a confirmation of this command, which says that the client has `count` subscriptions now. Channels
   * and patterns are counted together, and sharded channels by themselves. Returns whether the command has all
   * its confirmations.
   */
  confirm(frame, count) {
    const name = nameOf(frame);
    let [kind, others] = ["shardedChannels", 0];
    if (name === "subscribe" || name === "unsubscribe") [kind, others] = ["channels", this.patterns];
    if (name === "psubscribe" || name === "punsubscribe") [kind, others] = ["patterns", this.channels];
    this[kind] = Math.max(count - others, 0);
    this.confirmations += 1;
    const names = texts(frame).length - 1;
    // A command without names ends all subscriptions of its kind.
    const isComplete = names === 0 ? this[kind] === 0 : this.confirmations === names;
    if (isComplete) this.confirmations = 0;
    return isComplete;
  }
}

/**
 * Whether this is a message, which answers no command. In RESP2, a message is an array, and no reply to a
 * subscriber has as many items.
 */
const isMessage = (relay, reply) => reply.first === PUSH || (relay.isRestricted && lengthOf(reply) >= 3);

/** Whether the next reply belongs to a command that begins or ends subscriptions. */
function awaitsConfirmation(relay) {
  if (relay.state !== ConnectionState.AWAITING_REPLIES || relay.answered === relay.sent) return false;
  return relay.commands.at(relay.answered).role === Role.SUBSCRIPTION && !relay.isQueueing;
}

/**
 * Forgets the subscriptions of a connection that has ended. The queue of a subscriber keeps its writes up to
 * the next subscription, whose messages would hide the gap.
 */
function loseSubscriptions(relay) {
  if (relay.isSubscribed) {
    // On the next connection, the commands of a restricted client would run.
    const commands = relay.isRestricted ? [] : relay.commands.toArray();
    const end = commands.findIndex(({ role, isAnswered }) => role === Role.SUBSCRIPTION && !isAnswered);
    const lastWrite = commands.slice(0, end < 0 ? undefined : end).findLastIndex(({ effect }) => effect >= Effect.WRITE);
    const kept = commands.slice(0, lastWrite + 1);
    relay.commands = new Queue(kept);
    relay.missing = kept.filter(({ isAnswered }) => !isAnswered).length;
    relay.hasMissedMessages = true;
    relay.isOver ||= kept.length === 0;
  }
  relay.subscriptions = new Subscriptions();
}

module.exports = { Subscriptions, awaitsConfirmation, isMessage, loseSubscriptions };
