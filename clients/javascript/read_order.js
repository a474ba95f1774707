"use strict";

const { Effect } = require("./effect.js");
const { Role } = require("./request.js");
const { ClientTransaction, ConnectionState } = require("./state.js");

/** For how many milliseconds a client counts as mixing after it has sent a write behind an unanswered read. */
const MIXING_MS = 1_000;
/**
 * While reads are stored, the relay lets the server forget the replies after this many commands, unless
 * commands are in flight. The replies to reads can be large.
 */
const KEPT_READS_MAX = 32;
/**
 * A read that cannot be stored needs a retry. So a caller that retries for fewer milliseconds than this gets
 * no stored reads.
 */
const RETRY_MS_MIN = 1_000;

/**
 * The storing of reads ends before these commands. The commands of a client that listens have no numbers, a
 * login ends the session, and a client that caches must not get an old reply.
 */
const endsStoring = ({ role }) => role === Role.LISTEN || role === Role.SETTING || role === Role.LOGIN;

/**
 * A read takes effect before every later write of its connection, even if the relay must retry the read.
 *
 * A retry would run the read again, and see the writes that were sent behind it. So the relay sends a write
 * only if each read in flight is *stored*: after `SESSION USE … STORED`, reads pass through the log, and the
 * session keeps their replies. Otherwise, the write waits for the replies.
 *
 * A stored read costs as much as a write. So the relay asks for that only while the client *mixes*, which
 * means that it sends writes behind unanswered reads. The mode changes only when nothing is in flight.
 */
class ReadOrder {
  constructor() {
    /** A server has refused `STORED` or a read. The relay asks again in its next session. */
    this.isRefused = false;
    /** The last `SESSION USE` had `STORED`. */
    this.stores = false;
    /** The next reply answers a `SESSION USE` for which the relay has not waited. */
    this.skipsReply = false;
    /** The caller retries for less than `RETRY_MS_MIN`. */
    this.isImpatient = false;
    /** The greatest effect among the commands since `MULTI`; undefined outside of a transaction. */
    this.queued = undefined;
    /**
     * The client counts as mixing until this time. If it has mixed only within pipelines, it stops mixing when
     * it has their answers.
     */
    this.mixesUntilMs = 0;
    this.mixesBriefly = false;
    /**
     * Since nothing was in flight, the relay has sent a read that can be stored, and a command that a retry
     * would run again.
     */
    this.hasRead = this.hasUnstored = false;
  }

  /** Looks at the commands that the client has sent together, before they enter the queue. */
  preview(relay, commands) {
    if (relay.clientTransaction === ClientTransaction.NONE) this.queued = undefined;
    let [hasRead, hasWrite, isMixed] = [false, false, false];
    for (const command of commands) {
      this.follow(command);
      hasRead ||= command.effect === Effect.READ;
      hasWrite ||= command.effect >= Effect.WRITE;
      isMixed ||= hasRead && command.effect >= Effect.WRITE;
    }
    if (this.mixesBriefly && relay.commands.length === 0) this.mixesUntilMs = 0;
    const isLate = hasWrite && this.hasRead && relay.state === ConnectionState.AWAITING_REPLIES && relay.answered < relay.sent;
    if (!isLate && !isMixed) return;
    this.mixesBriefly = !isLate && (this.mixesBriefly || relay.nowMs >= this.mixesUntilMs);
    this.mixesUntilMs = relay.nowMs + MIXING_MS;
  }

  /** Moves the effect of a queued command to its `EXEC`. */
  follow(command) {
    const { role, effect } = command;
    if (role === Role.EXEC) command.effect = Math.max(effect, this.queued ?? Effect.NEITHER);
    if (role === Role.EXEC || role === Role.DISCARD || role === Role.RESET) {
      this.queued = undefined;
    } else if (this.queued !== undefined) {
      // Nothing blocks in a transaction.
      this.queued = Math.max(this.queued, Math.min(effect, Effect.WRITE));
      command.effect = Effect.NEITHER;
    } else if (role === Role.MULTI) {
      this.queued = Effect.NEITHER;
    }
  }

  /** Begins on a new connection. `isRetry` says that the first command has been sent before. */
  connected(isRetry) {
    this.stores &&= isRetry;
    this.skipsReply = false;
  }

  /** Records that a command with a number is sent. `isFirst` says that nothing else is in flight. */
  sent(effect, isFirst) {
    if (isFirst) this.hasRead = this.hasUnstored = false;
    this.hasRead ||= effect === Effect.READ;
    this.hasUnstored ||= effect === Effect.READ ? !this.stores : effect === Effect.UNSTORABLE_READ || effect === Effect.BLOCKING_WRITE;
  }

  /** Whether this command must wait until the commands in flight are answered. */
  holds({ effect }) {
    return this.hasUnstored && effect >= (this.stores ? Effect.READ : Effect.WRITE);
  }

  /** Whether the storing of reads must end before this command. */
  mustStop(relay, command) {
    return this.stores && !relay.sendsTransaction && endsStoring(command) && (command.role === Role.LISTEN || relay.isCounted);
  }

  /** Whether reads are to be stored from the next command on. A retry keeps the mode of its first attempt. */
  isWanted(relay) {
    const command = relay.commands.at(relay.sent);
    if (!command) return false;
    const isMixing = command.number > 0 ? this.stores : relay.nowMs < this.mixesUntilMs && !relay.hasOldSession;
    return isMixing && this.isAllowed(relay) && !endsStoring(command);
  }

  /** In a saved session, another process must be able to count in the same way. */
  isAllowed(relay) {
    return !this.isRefused && !this.isImpatient && !relay.isSaved && !relay.caches;
  }

  /** Whether another `SESSION USE` must precede this command. Nothing is in flight. */
  mustRenew(relay, command) {
    if (relay.sendsTransaction || command.number > 0) return false;
    const isWanted = this.isWanted(relay);
    return isWanted !== this.stores || (isWanted && relay.kept >= KEPT_READS_MAX);
  }
}

module.exports = { RETRY_MS_MIN, ReadOrder };
