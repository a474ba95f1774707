"use strict";

/**
 * A server answers within 4 seconds, if only with an error. So if a command has waited on a server for longer
 * than this time, the server has accepted the command.
 */
const ACCEPTED_AFTER_MS = 5_000;
/** The error with which a group refuses commands after its split. */
const SPLIT_REFUSAL = /TRYAGAIN the number of groups has grown to (\d\d?) /;
const GROUPS_MAX = 16;
/** The shortest and the longest time that a health check may take. */
const PATIENCE_MS_MIN = 1_000;
const PATIENCE_MS_MAX = 4_000;
/** A health check that takes longer than `PATIENCE_MS_MIN` takes at most this part of the limit. */
const CHECKS_PER_LIMIT = 8;
/**
 * A silent connection is replaced after its address has passed this many health checks, which are a second
 * apart. A blocking command gets more time, because its retry loses its place among the waiting clients.
 */
const CHECKS_UNTIL_STALLED = 10;
const CHECKS_UNTIL_STALLED_WHILE_BLOCKED = 30;

/** The latest knowledge about the server that should answer. */
const Prospect = {
  /** There is no connection, or its server has failed the last health check. */
  FAILING: "failing",
  /** There is a new connection. The attempt may finish, even if the time is over meanwhile. */
  TRYING: "trying",
  /** The server of the connection has passed the last health check. */
  WELL: "well",
};

/**
 * Decides when unanswered commands are given up, like `crates/client/src/time_limit.rs`. All times are
 * milliseconds.
 *
 * A command may take any time while its server is healthy, because the command may block. So the limit does
 * not apply to the age of a command. It applies to the time since the first failure that no answer has
 * followed.
 *
 * A passed health check does not prove that the connection works. Behind a load balancer, the check can reach
 * another server than the frozen one. So a connection that stays silent for long is replaced.
 */
class TimeLimit {
  constructor(limit) {
    this.limit = limit;
    this.failingSince = undefined;
    this.connectedAt = 0;
    this.prospect = Prospect.TRYING;
    /** The highest number of groups that an error has named. */
    this.groups = 0;
    /** How long the last health check of the silent server has taken, whatever its result. */
    this.checkTime = 0;
    /** The health checks that were passed since the last answer on this connection. */
    this.passedChecks = 0;
    this.checksUntilStalled = CHECKS_UNTIL_STALLED;
  }

  /**
   * How long the next health check may take. This time grows while all servers are slow, because slow servers
   * must not use up the limit.
   */
  get patience() {
    return Math.max(PATIENCE_MS_MIN, Math.min(2 * this.checkTime, this.limit / CHECKS_PER_LIMIT, PATIENCE_MS_MAX));
  }

  /** Restarts the limit, because a command has received its answer or no command is waiting. */
  restart() {
    this.failingSince = undefined;
    this.checkTime = 0;
    this.passedChecks = 0;
    this.checksUntilStalled = CHECKS_UNTIL_STALLED;
  }

  connected(now) {
    this.connectedAt = now;
    this.passedChecks = 0;
    this.prospect = Prospect.TRYING;
  }

  /** Records that the server has passed a health check while a command was waiting. */
  serverIsWell() {
    this.prospect = Prospect.WELL;
  }

  /**
   * Counts a health check that has passed while the connection was silent. Returns whether the caller must
   * replace the connection. The time doubles each time, so that a large command gets through a slow link.
   */
  noteSilence(isBlocked) {
    this.passedChecks += 1;
    if (isBlocked) return this.passedChecks >= CHECKS_UNTIL_STALLED_WHILE_BLOCKED;
    const isStalled = this.passedChecks >= this.checksUntilStalled;
    if (isStalled) this.checksUntilStalled *= 2;
    return isStalled;
  }

  /** Records that the server cannot be reached, has crashed, or has failed a health check. */
  serverFailed(now) {
    if (this.failingSince === undefined || this.prospect === Prospect.WELL) this.failingSince = now;
    this.prospect = Prospect.FAILING;
  }

  /** Records that a running server has sent a temporary error or closed the connection. */
  serverRefused(now, reason) {
    // Several splits in a row must not end a blocking command. A script can return the same text again and
    // again, so each number of groups counts only once.
    const groups = Number(SPLIT_REFUSAL.exec(reason)?.[1]);
    if (groups > this.groups && groups <= GROUPS_MAX) {
      this.groups = groups;
      this.restart();
    }
    // A server can pass every health check and still refuse every write. Its health checks must not keep
    // extending the deadline.
    if (now - this.connectedAt <= ACCEPTED_AFTER_MS) this.prospect = Prospect.FAILING;
    this.serverFailed(now);
  }

  /**
   * The time at which the commands are given up, if nothing else happens. `undefined` as long as the commands
   * may wait.
   */
  get deadline() {
    return this.failingSince !== undefined && this.prospect === Prospect.FAILING ? this.failingSince + this.limit : undefined;
  }
}

module.exports = { TimeLimit };
