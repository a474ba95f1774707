"use strict";

const { Duplex } = require("node:stream");
const { performance } = require("node:perf_hooks");
const { Frames, join } = require("./frames.js");
const { Condition, Health, adviceFor, closeElsewhere, explain, hasEnded, isBlocked, nameOf, open, SILENCE_MS } = require("./health.js");
const { closeSession } = require("./leaving.js");
const { Relay, UNKNOWN, UNSENT, line } = require("./relay.js");
const { TimeLimit } = require("./time_limit.js");

/** The shortest and the longest pause between attempts. Each pause is shortened at random. */
const PAUSE_MIN_MS = 20;
const PAUSE_MAX_MS = 500;
/** If a command makes a server crash, the crash comes within this time after connecting. */
const CRASHED_SOON_MS = 1_000;
/** After this time without a command, a connection may have ended unnoticed (`Relay.wasIdle`). */
const IDLE_AFTER_MS = 5_000;

/** No server has answered in time. The message says whether the command may have run. */
class NoAnswer extends Error {
  constructor(message) {
    super(message);
    this.name = "NoAnswer";
  }
}

/**
 * The open connections. When the process exits, their sessions are closed. The operating system still sends
 * what is written during the exit.
 */
const connections = new Set();
process.on("exit", () => connections.forEach((connection) => connection.isOpen && connection.hangUp()));

/**
 * The object that ioredis uses instead of a socket. It stays open when a server fails. The other end is a
 * relay in this process. The connection does the I/O and the timing for the relay: it chooses a server,
 * notices when that server is silent, and gives up after `retryFor` milliseconds.
 */
class Connection extends Duplex {
  /** `saved` is the state of an earlier process, or an empty string to begin a session that can be saved. */
  constructor({ servers, retryFor, saved, hasAnswered = false, ...options }) {
    super();
    /**
     * While `hasAnswered` is false, a configuration error fails the command without waiting for `retryFor`.
     */
    Object.assign(this, { servers, retryFor, saved, options, hasAnswered });
    /** How many servers in a row cannot be used with these settings. */
    this.unusable = 0;
    this.relay = new Relay();
    this.relay.retryFor(retryFor);
    this.commands = new Frames();
    this.at = Math.floor(Math.random() * servers.length);
    /** Whether the socket is connected. */
    this.isOpen = false;
    /** Whether a silent server needs a health check, and when the server last sent something. */
    this.isWatched = false;
    this.heardAt = 0;
    this.limit = new TimeLimit(retryFor);
    this.pause = PAUSE_MIN_MS;
    /** The pending calls of `state()`. */
    this.savers = [];
    connections.add(this);
  }

  // ---- called by ioredis ----------------------------------------------------------------------------------

  _write(chunk, _encoding, done) {
    this.relay.nowMs = performance.now();
    if (this.relay.isIdle && this.relay.nowMs - this.heardAt > IDLE_AFTER_MS) this.relay.wasIdle();
    this.relay.pipeline(this.commands.read(chunk));
    this.stepSoon();
    done();
  }

  _read() {}

  /** ioredis disconnects. Commands that were already sent are still answered, unless the server is silent. */
  _final(done) {
    this.isEnding = true;
    this.endTimer = setTimeout(() => this.destroy(), this.options.disconnectTimeout);
    this.stepSoon();
    done();
  }

  _destroy(error, done) {
    connections.delete(this);
    for (const timer of [this.endTimer, this.pauseTimer, this.silenceTimer, this.deadline]) clearTimeout(timer);
    this.health?.close();
    // On another connection, the closing of the session could overtake a write.
    if (this.isOpen && this.socket?.writable) this.releaseSocket();
    this.socket?.destroy();
    this.socket = undefined;
    if (!this.relay.isSaved) this.relay.endSession();
    this.closeReleased();
    this.refuseToSave(new Error("Connection is closed."));
    done(error);
  }

  // ioredis calls these methods on a socket.
  setNoDelay() {}
  setKeepAlive() {}
  setTimeout() {}

  /**
   * Begins or continues the saved session, if there is one. From then on, every command has a sequence
   * number, so that another process can continue.
   */
  continue() {
    if (this.saved === undefined || this.relay.isSaved) return;
    this.relay.continueSession(this.saved);
    this.stepSoon();
  }

  /** Gives up this connection, and returns the state from which the client's next connection continues. */
  leaveState() {
    this.relay.giveUp();
    return this.relay.isSaved ? this.relay.savedState() : this.saved;
  }

  /** The state from which another process can continue. */
  state() {
    return new Promise((resolve, reject) => {
      this.savers.push({ resolve, reject });
      this.continue();
      this.stepSoon();
    });
  }

  /** Resolves the pending calls of `state()`, once the server has accepted the session. */
  save() {
    const state = this.relay.isBeginning ? "" : this.relay.savedState();
    if (state) this.savers.splice(0).forEach(({ resolve }) => resolve(state));
  }

  refuseToSave(error) {
    this.savers.splice(0).forEach(({ reject }) => reject(error));
  }

  // ---- the relay ------------------------------------------------------------------------------------------

  /**
   * Defers the call of `step`, because ioredis expects no reply before its write has returned. Also, commands
   * that were written together are then sent together.
   */
  stepSoon() {
    if (this.isScheduled) return;
    this.isScheduled = true;
    process.nextTick(() => {
      this.isScheduled = false;
      this.step();
    });
  }

  /** Delivers the output of the relay, and connects or disconnects as the relay requires. */
  step() {
    if (this.destroyed) return;
    const { relay } = this;
    if (relay.toClient.length > 0) {
      const answers = relay.toClient;
      relay.toClient = [];
      this.push(join(answers));
    }
    if (this.savers.length > 0) this.save();
    if (relay.isOver || (this.isEnding && (relay.isIdle || !this.isOpen))) {
      this.leave();
      return;
    }
    if (this.isOpen && !relay.isConnected) this.close();
    if (relay.toServer.length > 0) {
      const commands = relay.toServer;
      relay.toServer = [];
      this.socket.write(join(commands));
    }
    if (this.isEnding && relay.isSent) this.hangUp();
    if (relay.needsConnection && !this.socket && !this.pauseTimer) this.connect();
    this.watch();
  }

  /**
   * Closes the session and the sending side of the socket. The server answers the remaining commands, and
   * then ends the connection.
   */
  hangUp() {
    if (!this.socket.writable) return;
    this.relay.toServer = [];
    const deferred = closeSession(this.relay);
    if (deferred) this.socket.once("end", () => this.closeReleased([deferred]));
    this.socket.end(this.relay.toServer.pop()?.bytes);
  }

  /** Closes the sessions that the relay has released. */
  closeReleased(released = this.relay.released.splice(0)) {
    const servers = [...this.servers.slice(this.at), ...this.servers.slice(0, this.at)];
    for (const commands of released) closeElsewhere(servers, this.options, commands);
  }

  /** Hangs up, and lets the socket send its last bytes after this connection is destroyed. */
  releaseSocket() {
    const { socket } = this;
    this.hangUp();
    socket.setTimeout(SILENCE_MS, () => socket.destroy());
    this.socket = undefined;
  }

  leave() {
    if (this.isOpen) this.releaseSocket();
    this.destroy();
  }

  // ---- the server -----------------------------------------------------------------------------------------

  connect() {
    let cause = new Error("the connection has ended");
    const replies = new Frames();
    const connected = () => {
      this.isOpen = true;
      this.openedAt = performance.now();
      this.limit.connected(this.openedAt);
      this.setDeadline();
      this.relay.nowMs = this.openedAt;
      this.relay.connected();
      socket.on("data", read);
      this.step();
    };
    const socket = open(this.servers[this.at], this.options, connected, SILENCE_MS + this.limit.patience);
    this.socket = socket;
    // All servers may be slow, so the next attempt gets more time.
    socket.on("timeout", () => (this.limit.checkTime = socket.timeout));
    const read = (chunk) => {
      if (socket !== this.socket) return;
      try {
        this.receive(replies.read(chunk));
      } catch (error) {
        if (error.code !== "NOT_REDIS") throw error;
        this.refuse(error);
      }
    };
    socket.on("error", (error) => {
      cause = error;
    });
    socket.on("close", async () => {
      const error = this.hasAnswered || this.isOpen ? cause : await explain(cause, this.servers[this.at], this.options);
      const hasCrashed = socket === this.socket && this.relay.isWaiting && (await hasEnded(this.servers[this.at]));
      if (socket !== this.socket) return;
      if (hasCrashed) this.relay.crashed(performance.now() - this.openedAt < CRASHED_SOON_MS);
      if (this.isOpen && !hasCrashed) this.refuse(error);
      else this.fail(error);
    });
  }

  receive(replies) {
    const { relay } = this;
    relay.nowMs = this.heardAt = performance.now();
    for (const reply of replies) {
      const { isSaved } = relay;
      const reason = relay.received(reply);
      // This error answers no command: the server has refused to continue the session.
      if (isSaved && !relay.isSaved) this.refuseToSave(new Error(String(relay.toClient.pop()).slice(1).trimEnd()));
      if (reason) {
        this.refuse(new Error(reason));
        return;
      }
    }
    if (relay.toClient.length > 0) {
      this.limit.restart();
      this.succeed();
      if (relay.released.length > 0) this.closeReleased();
    }
    this.step();
  }

  /** Notes that the server has answered, or has passed a health check. */
  succeed() {
    this.hasAnswered = true;
    this.unusable = 0;
    this.pause = PAUSE_MIN_MS;
    this.setDeadline();
  }

  close() {
    this.socket?.destroy();
    this.socket = undefined;
    this.isOpen = false;
    this.health?.close();
    this.health = undefined;
  }

  /** Leaves a server that runs, but has answered with a temporary error or closed the connection. */
  refuse(cause) {
    this.limit.serverRefused(performance.now(), String(cause));
    this.fail(cause);
  }

  /**
   * Leaves the current server. Continues with the server `other` at once, or else with the next server after
   * a pause.
   */
  fail(cause, other) {
    const advice = this.hasAnswered ? undefined : adviceFor(cause);
    this.unusable = advice ? this.unusable + 1 : 0;
    if (advice) cause.message = `${nameOf(this.servers[this.at])}: ${cause.message}. ${advice}`;
    this.close();
    this.relay.lost(false);
    this.at = other ?? (this.at + 1) % this.servers.length;
    this.expire(cause);
    if (this.relay.needsConnection && this.unusable >= this.servers.length) {
      this.giveUp();
      return;
    }
    if (this.relay.needsConnection && other === undefined) {
      this.pauseTimer = setTimeout(() => {
        this.pauseTimer = undefined;
        this.step();
      }, this.pause * (0.5 + Math.random() / 2));
      this.pause = Math.min(2 * this.pause, PAUSE_MAX_MS);
    }
    this.step();
  }

  /** Records a failure. If an answer is awaited, the first failure starts the time limit. */
  expire(cause) {
    this.cause = cause;
    const { relay, limit } = this;
    // A client that gets messages is always waiting.
    if (relay.isIdle && !relay.isSubscribed && !relay.passesEverything && this.savers.length === 0) limit.restart();
    else limit.serverFailed(performance.now());
    this.setDeadline();
  }

  setDeadline() {
    const { deadline } = this.limit;
    clearTimeout(this.deadline);
    this.deadline = deadline === undefined ? undefined : setTimeout(() => this.giveUp(), Math.max(0, deadline - performance.now()));
  }

  giveUp() {
    const { relay, servers } = this;
    this.limit.restart();
    this.setDeadline();
    this.pause = PAUSE_MIN_MS;
    this.close();
    relay.giveUp();
    const isUsable = this.unusable < servers.length;
    this.unusable = 0;
    const where = servers.map(nameOf).join(", ");
    const reason = isUsable ? `no answer from ${where} within ${this.retryFor / 1_000} s.` : "no server can be used.";
    const cause = `${isUsable ? "The last attempt ended with: " : ""}${(this.options.clusters.rival || this.cause.message).replace(/\s+/g, " ")}`;
    const answers = new Map([
      [UNKNOWN, line(`-NOANSWER ${reason} The command may have run, or may still run. ${cause}`)],
      [UNSENT, line(`-NOANSWER ${reason} The command has not run. ${cause}`)],
    ]);
    relay.toClient = relay.toClient.map((answer) => answers.get(answer) ?? answer);
    this.refuseToSave(new NoAnswer(`${reason} ${cause}`));
    this.step();
  }

  // ---- silence --------------------------------------------------------------------------------------------

  /**
   * Watches for silence while a reply is missing. A client that caches keys depends on invalidations, even
   * without a command.
   */
  watch() {
    const isWatched = this.isOpen && (this.relay.isWaiting || this.relay.caches);
    if (isWatched && !this.isWatched) this.heardAt = performance.now();
    this.isWatched = isWatched;
    if (isWatched) this.silenceTimer ??= setTimeout(() => this.check(), SILENCE_MS);
  }

  async check() {
    const began = performance.now();
    const rest = this.heardAt + SILENCE_MS - began;
    if (this.isWatched && rest <= 0) {
      await this.lookAfterTheServer();
    } else if (!this.isWatched) {
      this.health?.close();
      this.health = undefined;
    }
    this.silenceTimer = undefined;
    // Count the pause from the start of this health check, so that slow checks do not delay the next check
    // and use up the time limit.
    const pause = rest > 0 ? rest : Math.max(0, began + SILENCE_MS - performance.now());
    if (this.isWatched && !this.destroyed) this.silenceTimer = setTimeout(() => this.check(), pause);
  }

  /** Checks a silent server, and moves to another server only if its condition is better. */
  async lookAfterTheServer() {
    const { heardAt, socket, relay } = this;
    const isSilent = () => this.isWatched && this.heardAt === heardAt && this.socket === socket;
    const name = nameOf(this.servers[this.at]);
    if (!this.health || this.health.isClosed) this.health = new Health(this.servers[this.at], this.options, relay.login);
    const [began, { patience }] = [performance.now(), this.limit];
    const condition = await this.health.check(patience);
    if (!isSilent()) return;
    this.limit.checkTime = performance.now() - began;
    const cause = new Error(`${name} ${condition === Condition.UNWELL ? "is silent" : "cannot reach all groups"}`);
    // A blocking command may be waiting in a healthy group. If its group is down, the proxy answers with an
    // error after the proxy's own time limit.
    if (condition === Condition.WELL || (condition === Condition.LACKS_GROUPS && isBlocked(relay))) {
      this.limit.serverIsWell();
      this.succeed();
      if (this.replaceIfStalled()) return;
    } else {
      this.expire(cause);
    }
    const other = condition === Condition.WELL ? undefined : await this.findBetter(condition, patience);
    if (!isSilent()) return;
    // A client that caches keys must leave an unhealthy server. The other servers may keep accepting writes,
    // and the client would miss the invalidations.
    if (other !== undefined || (condition === Condition.UNWELL && relay.caches)) this.fail(cause, other);
    else if (condition === Condition.WELL) this.heardAt = performance.now();
  }

  /** Replaces a connection that stays silent although its address passes the health checks. */
  replaceIfStalled() {
    const { relay, limit } = this;
    // After `MONITOR`, the relay can neither send a command of its own nor continue elsewhere.
    if (relay.passesEverything || !limit.noteSilence(isBlocked(relay))) return false;
    // Messages and a cache would be lost with the connection, so the connection is tested first.
    if ((relay.isSubscribed || relay.caches) && relay.ping()) {
      limit.restart();
      this.step();
      return false;
    }
    // Without that test, a subscriber cannot tell a quiet channel from a frozen server.
    if (relay.isSubscribed && isBlocked(relay)) return false;
    // This is no failure, because the command may just take long.
    this.close();
    relay.lost(false);
    this.step();
    return true;
  }

  /** The index in `servers` of another server whose condition is better than `condition`. */
  findBetter(condition, patience) {
    const checks = this.servers.map(async (server, at) => {
      if (at === this.at) throw new Error("is silent");
      const health = new Health(server, this.options, this.relay.login);
      const isBetter = (await health.check(patience)) > condition;
      health.close();
      if (!isBetter) throw new Error("is no better");
      return at;
    });
    return Promise.any(checks).catch(() => undefined);
  }
}

module.exports = { Connection, NoAnswer };
