"use strict";

const { countCrash, refuseTransaction, stop } = require("./crashes.js");
const { Slice, texts } = require("./frames.js");
const { Listener, pass, sendSubscriptions } = require("./listening.js");
const { Queue } = require("./queue.js");
const { receive } = require("./received.js");
const { OK, QUEUED, ABORTED, FORGET, UNKNOWN, UNSENT, isTemporary, line } = require("./reply.js");
const { Role, REFUSALS, changesSettings, roleOf, selectsNoDatabase, settingName } = require("./request.js");
const { send } = require("./sending.js");
const { ClientTransaction, ConnectionState, ReplyMode, Watch } = require("./state.js");

/** An idle session ends after this time, if the caller names no other. The next command then opens another one, and nothing is lost. */
const SESSION_TTL_MS = 600_000;
/** After this many commands, the server is told that it can forget their answers. It keeps at most 16 MiB. */
const KEPT_ANSWERS_MAX = 1_000;
/** It must have got them all for that. So a long pipeline continues up to this many commands, because it would have to stop. */
const SENT_TOGETHER_MAX = 10_000;
/** Another process may have sent this many commands after it has saved its state. */
const SENT_ELSEWHERE_MAX = 1_000_000;
/** If this many living servers have closed the connection instead of an answer, the command is the reason. */
const CLOSED_MAX = 3;

/**
 * Stands between a library for Redis and the cluster. The library sees one server that is always there: when a connection ends, the relay
 * continues on another one, and sends the commands that have no answer again, as they are. Each write runs once.
 *
 * The servers number the commands of a connection by counting them (`SESSION USE`), so nothing here knows which commands write. The relay
 * uses no clock and no sockets. Its caller connects, decides when a server is silent, and how long to try. The scripts in `clients/rules`
 * say what it does.
 *
 * Invariants:
 * - A number belongs to one command. It is sent again only with that command, and used for another one only in another session.
 * - Each command gets one answer, in the order in which the client has sent them.
 */
class Relay {
  constructor(keptMax = KEPT_ANSWERS_MAX, togetherMax = SENT_TOGETHER_MAX) {
    /** What it wants to send. The caller takes it. */
    this.toServer = [];
    this.toClient = [];
    this.state = ConnectionState.DISCONNECTED;
    /** While it prepares a connection: how many answers are missing. */
    this.setupRepliesMissing = 0;
    this.listener = new Listener();
    this.session = "";
    /** The caller's monotonic clock when the client sent its latest command, and when the session was requested. */
    this.nowMs = this.sessionSinceMs = 0;
    /** The highest number of a command in this session, and the highest one that was perhaps sent elsewhere. */
    this.latest = this.latestElsewhere = 0;
    /** Another process may continue the session, from the command after this number. */
    this.isSaved = false;
    this.saved = 0;
    /** It waits for the session that the client wants to save. */
    this.isBeginning = false;
    Object.assign(this, { keptMax, togetherMax, ttl: SESSION_TTL_MS });
    /** Commands since the last `SESSION USE`. */
    this.kept = 0;
    /** The server counts the commands on this connection. */
    this.isCounted = false;
    /** Those without an answer, and those of a transaction that has not ended. */
    this.commands = new Queue();
    /** How many of them were sent on this connection, how many answered there, and how many have no answer at all. */
    this.sent = this.answered = this.missing = 0;
    /** What is sent next belongs to a transaction. */
    this.sendsTransaction = false;
    /** `MULTI` was answered, and its transaction has not ended. */
    this.isQueueing = false;
    /** The commands that each connection begins with, by name. */
    this.settings = new Map();
    this.watch = Watch.NONE;
    this.clientTransaction = ClientTransaction.NONE;
    this.replyMode = ReplyMode.ON;
    /** The client must be disconnected, after it has got its answers. */
    this.isOver = false;
  }

  /** The session that ends with the client. */
  get lastSession() {
    return this.isCounted && !this.isSaved ? this.session : "";
  }

  /** Whether nothing waits for an answer. */
  get isIdle() {
    return this.missing === 0;
  }

  /** Whether it needs a connection and has none. */
  get needsConnection() {
    return this.state === ConnectionState.DISCONNECTED && !this.isOver && (!this.isIdle || this.isBeginning || this.caches);
  }

  /** Whether an answer to something that was sent is missing. The server may need time for it, but must not be silent. */
  get isWaiting() {
    return this.state === ConnectionState.AWAITING_REPLIES ? this.answered < this.sent : this.state !== ConnectionState.DISCONNECTED;
  }

  get getsMessages() {
    if (this.state === ConnectionState.AWAITING_MESSAGES) return this.listener.hasFirstReply;
    return this.state === ConnectionState.AWAITING_PONG;
  }

  /** Whether the server has everything. */
  get isSent() {
    return this.state === ConnectionState.AWAITING_MESSAGES || this.sent === this.commands.length;
  }

  /** Whether it uses a connection. If not, the caller closes the one that it may have. */
  get isConnected() {
    return this.state !== ConnectionState.DISCONNECTED;
  }

  /** Whether the client caches keys, so that it must hear of every change. */
  get caches() {
    return this.settings.size > 0 && [...this.settings.keys()].some((name) => name.startsWith("client tracking"));
  }

  /** The commands with which the client has logged in. */
  get login() {
    return [...this.settings.values()].filter(({ isLogin }) => isLogin).map(({ frame }) => frame);
  }

  // ---- the client -------------------------------------------------------------------------------------------

  /** The client has sent a command. */
  command(frame) {
    const role = roleOf(frame);
    const command = { frame, role, answer: OK, number: 0, sends: 0, closed: 0, crashes: 0, isAnswered: false, isSilent: false };
    if (role !== Role.ORDINARY || this.clientTransaction === ClientTransaction.ABORTED) this.examine(command);
    if (this.state === ConnectionState.AWAITING_MESSAGES && this.listener.hasFirstReply) {
      pass(this, command);
      return;
    }
    if (this.replyMode !== ReplyMode.ON) {
      command.isSilent = true;
      if (this.replyMode === ReplyMode.SKIP && role !== Role.REPLY_SKIP) this.replyMode = ReplyMode.ON;
    }
    this.commands.push(command);
    this.missing += 1;
    if (this.state === ConnectionState.AWAITING_MESSAGES) sendSubscriptions(this);
    else send(this);
  }

  /** What a special command, or one of a transaction that was given up, means for the relay. */
  examine(command) {
    const { role } = command;
    const isEnd = role === Role.EXEC || role === Role.DISCARD;
    const isAborted = this.clientTransaction === ClientTransaction.ABORTED;
    if (isAborted && ![Role.RESET, Role.QUIT, Role.REPLY_ON, Role.REPLY_OFF, Role.REPLY_SKIP].includes(role)) {
      command.role = Role.ANSWER;
      command.answer = { [Role.EXEC]: ABORTED, [Role.DISCARD]: OK }[role] ?? QUEUED;
    } else if (role === Role.NOTIFICATIONS || role === Role.NUMBER || (role === Role.WATCH && this.isSaved)) {
      command.role = Role.ANSWER;
      command.answer = line(REFUSALS[role]);
    }
    if (role === Role.MULTI && !isAborted) this.clientTransaction = ClientTransaction.OPEN;
    if (isEnd && isAborted) this.watch = Watch.NONE;
    if (isEnd || role === Role.RESET) this.clientTransaction = ClientTransaction.NONE;
    if (role === Role.REPLY_ON) this.replyMode = ReplyMode.ON;
    if (role === Role.REPLY_OFF) this.replyMode = ReplyMode.OFF;
    // As in Redis, `SKIP` does not end `OFF`.
    if (role === Role.REPLY_SKIP && this.replyMode === ReplyMode.ON) this.replyMode = ReplyMode.SKIP;
  }

  /** Gives up all commands without an answer, and the connection if there is one. */
  giveUp() {
    this.lost(false);
    // Libraries send `SELECT` or a login without looking at the answer. Their next commands would run in another database, or as another user.
    this.isOver ||= this.commands.toArray().some(changesSettings);
    for (const { role, isAnswered, isSilent, sends } of this.commands.toArray()) {
      // For the program, nothing is watched after these, whatever has become of them.
      if ([Role.EXEC, Role.DISCARD, Role.UNWATCH].includes(role)) this.watch = Watch.NONE;
      if (!isAnswered && !isSilent) this.toClient.push(sends > 0 ? UNKNOWN : UNSENT);
    }
    if (!this.isSaved) {
      // Their numbers must not be used again.
      this.forgetSession();
    } else if (!this.isIdle) {
      // The program repeats what it has done since it saved the state.
      this.latestElsewhere = Math.max(this.latestElsewhere, this.latest);
      this.latest = this.saved;
    }
    this.commands = new Queue();
    this.missing = 0;
    // The rest of a transaction must not run without its beginning.
    if (this.clientTransaction === ClientTransaction.OPEN) this.clientTransaction = ClientTransaction.ABORTED;
  }

  /**
   * The connection was idle for a while, so it may have ended unnoticed, and the session may have expired. The next command is sent only
   * after the server has confirmed the session. Otherwise, nothing would show that the command has not run.
   */
  wasIdle() {
    // A saved session lives for a day, and the server must keep its answers until the next state is saved.
    if (this.state === ConnectionState.AWAITING_REPLIES && this.commands.length === 0 && !this.isSaved) {
      this.kept = Math.max(this.kept, this.keptMax);
    }
  }

  // ---- a session that another process can continue -----------------------------------------------------------

  /**
   * Continues the session from this state, or begins one that can be saved. From here on, every command has a number, so that the other
   * process counts in the same way.
   */
  continueSession(state) {
    const [session, first] = (state || ":1").split(":");
    this.isSaved = this.isBeginning = true;
    this.isCounted = false;
    this.session = session;
    this.latest = this.saved = Number(first) - 1;
    this.latestElsewhere = session ? this.latest + SENT_ELSEWHERE_MAX : 0;
    send(this);
  }

  /** From here on, another process can continue, beginning with the first command without an answer. */
  savedState() {
    if (!this.session) return "";
    // So that no answer to the next commands is forgotten before the next state is saved.
    if (2 * this.kept >= this.keptMax) this.kept = this.keptMax;
    const first = this.commands.at(0)?.number || this.latest + 1;
    this.saved = first - 1;
    return `${this.session}:${first}`;
  }

  // ---- the connection ---------------------------------------------------------------------------------------

  /** A new connection. It begins with these commands: each of them gets an answer. */
  connected(first = []) {
    for (const frame of first) this.toServer.push(frame);
    for (const { frame } of this.settings.values()) this.toServer.push(frame);
    this.setupRepliesMissing = first.length + this.settings.size;
    this.state = this.setupRepliesMissing > 0 ? ConnectionState.AWAITING_SETUP : ConnectionState.AWAITING_REPLIES;
    send(this);
  }

  /** The connection has ended. `isAlive` says that the server is well: it has closed the connection for a reason. */
  lost(isAlive) {
    if (isAlive && this.state === ConnectionState.AWAITING_REPLIES && this.answered < this.sent) {
      const command = this.commands.at(this.answered);
      command.closed += 1;
      this.isOver ||= command.closed >= CLOSED_MAX;
    }
    // The client may have missed messages, and subscribes again by itself.
    this.isOver ||= this.getsMessages;
    if (this.state !== ConnectionState.DISCONNECTED && this.caches) this.toClient.push(FORGET);
    this.close();
  }

  /**
   * The connection has ended because its server has crashed. `isSoon` says that it had just begun, so that the commands that were repeated
   * on it can be the reason.
   */
  crashed(isSoon) {
    const isSubscribing = this.state === ConnectionState.AWAITING_MESSAGES && !this.listener.hasFirstReply;
    const hasAsked = this.state === ConnectionState.AWAITING_REPLIES || isSubscribing;
    if (hasAsked) countCrash(this.commands.toArray().slice(this.answered, this.sent), isSoon);
    this.lost(false);
    if (stop(this)) send(this);
  }

  close() {
    this.toServer = [];
    this.state = ConnectionState.DISCONNECTED;
    this.sent = this.answered = 0;
    this.isCounted = this.isQueueing = this.sendsTransaction = false;
    if (this.watch === Watch.ACTIVE) this.watch = Watch.LOST;
  }

  /** The server has sent this. Returns the reason if it cannot go on: then the caller closes the connection, and tries another server. */
  received(reply) {
    return receive(this, reply);
  }

  // ---- for the other modules of the relay -----------------------------------------------------------------

  forgetSession() {
    this.session = "";
    this.isCounted = false;
    this.latest = this.latestElsewhere = 0;
    for (const command of this.commands.toArray()) command.number = command.sends = 0;
  }

  /** The next command gets this answer instead of being sent. */
  answerNextWith(reply) {
    if (this.sent === this.commands.length) {
      // The client has asked for a session that it can save.
      this.forgetSession();
      this.isSaved = this.isBeginning = false;
      this.toClient.push(reply);
      return;
    }
    const { role, isAnswered, isSilent } = this.commands.remove(this.sent);
    if (role === Role.MULTI) refuseTransaction(this, reply, isAnswered);
    if (isAnswered) return;
    this.missing -= 1;
    if (!isSilent) this.toClient.push(reply);
  }

  /** This command has run. If it is a setting, each connection begins with it from now on. */
  remember({ role, frame }, isInTransaction) {
    const isLogin = role === Role.LOGIN;
    // Without arguments, `HELLO` only asks. It must not replace the choice of a protocol.
    if ((!isLogin && role !== Role.SETTING) || texts(frame).length === 1) return;
    if (isInTransaction && selectsNoDatabase(frame)) return;
    const name = settingName(frame);
    if (name === "client tracking off") {
      for (const other of this.settings.keys()) if (other.startsWith("client tracking")) this.settings.delete(other);
      return;
    }
    if (name === "hello auth") ["auth", "hello"].forEach((other) => this.settings.delete(other));
    // A copy: a slice would keep everything in memory that was sent with it.
    this.settings.set(name, { frame: new Slice(Buffer.from(frame.bytes)), isLogin });
    if (isLogin) {
      // A session belongs to one user.
      this.session = "";
      this.latest = this.latestElsewhere = 0;
      this.isCounted = false;
    }
  }
}

module.exports = { Relay, isTemporary, FORGET, UNKNOWN, UNSENT, line };
