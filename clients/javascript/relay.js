"use strict";

const { countCrash, doubtProbe, refuseTransaction, stop } = require("./crashes.js");
const { doubtChangeOfUsers } = require("./doubts.js");
const { Effect, effectOf } = require("./effect.js");
const { Slice, encode, texts } = require("./frames.js");
const { beginListening } = require("./listening.js");
const { Queue } = require("./queue.js");
const { RETRY_MS_MIN, ReadOrder } = require("./read_order.js");
const { receive } = require("./received.js");
const { OK, QUEUED, ABORTED, FORGET, UNKNOWN, UNSENT, isTemporary, line } = require("./reply.js");
const { Role, REFUSALS, changesSettings, nameOf, roleOf, selectsNoDatabase, settingName } = require("./request.js");
const { send } = require("./sending.js");
const { ClientTransaction, ConnectionState, ReplyMode, Watch } = require("./state.js");
const { Subscriptions, loseSubscriptions } = require("./subscriptions.js");
const { blocks, shortenTimeout, timeoutOf } = require("./timeouts.js");

/**
 * The default TTL of a session. If an idle session expires, the next command opens another session, and
 * nothing is lost.
 */
const SESSION_TTL_MS = 600_000;
/**
 * After this many commands, the relay sends `SESSION USE` again, so that the server can forget their stored
 * replies. The server stores at most 64 MiB of replies.
 */
const KEPT_ANSWERS_MAX = 1_000;
/**
 * The most commands that a long pipeline sends without another `SESSION USE`. The limit is higher than
 * `KEPT_ANSWERS_MAX`, because the relay must wait for all replies before `SESSION USE`, which stalls the
 * pipeline.
 */
const SENT_TOGETHER_MAX = 10_000;
/** The most commands that another process may have sent after saving its state. */
const SENT_ELSEWHERE_MAX = 1_000_000;
/**
 * If this many healthy servers close the connection instead of answering a command, the command is the cause,
 * and the client is disconnected.
 */
const CLOSED_MAX = 3;
/**
 * The TTL of a session exceeds `retryFor` by at least this many milliseconds. The TTL is short, so that the
 * sessions of killed processes expire soon.
 */
const SESSION_RESERVE_MS = 90_000;
/** The second half of the TTL is left for retries, and for this many milliseconds more. */
const RETRY_RESERVE_MS = 30_000;
/** The longest TTL that a server accepts. */
const SESSION_TTL_MAX_MS = 86_400_000;
/** The most released sessions that wait for the caller. Further sessions are left to expire. */
const RELEASED_MAX = 64;
const CACHING = encode(["CLIENT", "CACHING", "YES"]);

/**
 * The relay stands between a Redis library and the cluster, and makes each write run exactly once.
 *
 * The library sees one server that is always there. When a connection ends, the relay continues on another
 * connection, and sends the unanswered commands again, unchanged. After `SESSION USE`, the server and the
 * relay both count the commands on the connection. The count gives each command its sequence number, so the
 * relay does not need to know which commands write to run them once.
 *
 * The relay uses no clock and no sockets. Its caller connects, decides when a server is silent, and decides
 * how long to retry. The scripts in `clients/rules` specify the behaviour. The Rust relay,
 * `crates/client/src/relay.rs`, has the same states and a diagram of them.
 *
 * Invariants:
 * - A sequence number belongs to one command. Within a session, the number is never sent with another
 *   command.
 * - Each command gets one answer, in the order in which the client has sent the commands.
 * - No write is sent while a read is in flight whose reply is not stored.
 */
class Relay {
  constructor(keptMax = KEPT_ANSWERS_MAX, togetherMax = SENT_TOGETHER_MAX) {
    /** The output of the relay, which the caller takes and sends. */
    this.toServer = [];
    this.toClient = [];
    this.state = ConnectionState.DISCONNECTED;
    /** In `AWAITING_SETUP`: how many replies are missing. */
    this.setupRepliesMissing = 0;
    /** In `AWAITING_MESSAGES`: whether the first reply has come. */
    this.hasFirstReply = false;
    this.subscriptions = new Subscriptions();
    /**
     * The client was subscribed or listening when a connection ended. It is disconnected as soon as the queue is
     * empty.
     */
    this.hasMissedMessages = false;
    /**
     * For each session that the relay no longer uses, the commands that close it. The caller sends them on a
     * connection of their own.
     */
    this.released = [];
    /** The previous session, until the server has answered its `SESSION CLOSE`. */
    this.replaced = "";
    this.reads = new ReadOrder();
    this.session = "";
    /**
     * The caller's monotonic clock at the client's latest command or when the connection began, and when the
     * session was requested.
     */
    this.nowMs = this.sessionSinceMs = 0;
    /** The highest sequence number in this session, and the highest that another process may have sent. */
    this.latest = this.latestElsewhere = 0;
    /**
     * Whether another process may continue the session. That process begins after sequence number `saved`.
     */
    this.isSaved = false;
    this.saved = 0;
    /** The relay waits for the session that the client wants to save. */
    this.isBeginning = false;
    Object.assign(this, { keptMax, togetherMax, ttl: SESSION_TTL_MS });
    /** The number of commands since the last `SESSION USE`. The server keeps their replies. */
    this.kept = 0;
    /** The size of the replies that the session has stored since the relay last acknowledged them. */
    this.storedBytes = 0;
    /** The next reply answers the relay's acknowledgement, whatever the connection state. */
    this.awaitsAcknowledgement = false;
    /**
     * The server has accepted `SESSION USE`, so it numbers the commands on this connection as the relay does.
     */
    this.isCounted = false;
    /** The queue: unanswered commands, and the answered commands of an open transaction. */
    this.commands = new Queue();
    /**
     * How many commands of the queue were sent on this connection, how many were answered on this connection,
     * and how many the client has no answer to.
     */
    this.sent = this.answered = this.missing = 0;
    /** `MULTI` was sent on this connection, but not yet the end of its transaction. */
    this.sendsTransaction = false;
    /** The server has accepted `MULTI`, and has not yet answered the end of the transaction. */
    this.isQueueing = false;
    /** The server has refused a command of this transaction that was sent before. */
    this.hasRefusedRetry = false;
    /** The commands that every new connection begins with, by name. */
    this.settings = new Map();
    /** The last answered command was `CLIENT CACHING YES`, which belongs to the next command. */
    this.cachesNext = false;
    this.watch = Watch.NONE;
    this.clientTransaction = ClientTransaction.NONE;
    this.replyMode = ReplyMode.ON;
    /** The caller must disconnect the client, after delivering the remaining answers. */
    this.isOver = false;
  }

  /**
   * Whether the relay accepts parallel groups, which a proxy offers in the id of the session. A proxy may then
   * split a command, and run a later command in one group although an earlier command fails in another group.
   */
  get isParallel() {
    return this.session.endsWith(",parallel");
  }

  /** Whether half of the session's TTL has passed. A saved session cannot be replaced, so it never counts as old. */
  get hasOldSession() {
    return this.nowMs - this.sessionSinceMs > this.ttl / 2 && this.session !== "" && !this.isSaved;
  }

  /** Whether the client has a subscription, so that messages can arrive at any time. */
  get isSubscribed() {
    const { channels, patterns, shardedChannels } = this.subscriptions;
    return channels + patterns + shardedChannels > 0;
  }

  /**
   * Whether the client is a subscriber in RESP2. A server refuses its commands, except for `PING` and those about
   * subscriptions. So they need no session.
   */
  get isRestricted() {
    if (!this.isSubscribed) return false;
    const hello = [...this.settings].findLast(([name]) => name.startsWith("hello"));
    return !hello || String(texts(hello[1].frame)[1]) !== "3";
  }

  /** Whether every command has its answer. */
  get isIdle() {
    return this.missing === 0;
  }

  /** Whether the relay needs a connection and has none. */
  get needsConnection() {
    return this.state === ConnectionState.DISCONNECTED && !this.isOver && (!this.isIdle || this.isBeginning || this.caches);
  }

  /**
   * Whether the relay expects a reply or a message. That may take long, but the caller must check the health of a
   * silent server.
   */
  get isWaiting() {
    if (this.state !== ConnectionState.AWAITING_REPLIES) return this.state !== ConnectionState.DISCONNECTED;
    return this.answered < this.sent || this.isSubscribed;
  }

  /** Whether the server has begun to answer a client that listens. */
  get passesEverything() {
    return this.state === ConnectionState.AWAITING_MESSAGES && this.hasFirstReply;
  }

  /** Whether all commands of the client were sent on this connection. */
  get isSent() {
    return this.state === ConnectionState.AWAITING_MESSAGES || this.sent === this.commands.length;
  }

  /** Whether the relay uses a connection. If not, the caller closes any connection that is still open. */
  get isConnected() {
    return this.state !== ConnectionState.DISCONNECTED;
  }

  /** Whether the client caches keys, so that it must receive every invalidation. */
  get caches() {
    return this.settings.size > 0 && [...this.settings.keys()].some((name) => name.startsWith("client tracking"));
  }

  /** The commands with which the client has logged in. */
  get login() {
    return [...this.settings.values()].filter(({ isLogin }) => isLogin).map(({ frame }) => frame);
  }

  /** Tells the relay for how many milliseconds its caller retries a command. Sessions live long enough for that. */
  retryFor(retryMs) {
    this.reads.isImpatient = retryMs < RETRY_MS_MIN;
    const ttl = Math.max(retryMs + SESSION_RESERVE_MS, 2 * (retryMs + RETRY_RESERVE_MS));
    this.ttl = Math.ceil(Math.min(ttl, SESSION_TTL_MAX_MS));
  }

  // ---- the client -----------------------------------------------------------------------------------------

  /** Accepts a command from the client. */
  command(frame) {
    this.pipeline([frame]);
  }

  /**
   * Accepts the commands that the client has sent together. A write among them need not wait for the replies to
   * the reads before it.
   */
  pipeline(frames) {
    const commands = frames.map((frame) => {
      const name = nameOf(frame);
      const role = roleOf(frame, name);
      const effect = effectOf(frame, name, role);
      const isOnce = name === "once";
      return { frame, role, effect, isOnce, timeout: undefined, answer: OK, number: 0, sends: 0, closed: 0, crashes: 0, isAnswered: false, isSilent: false };
    });
    this.reads.preview(this, commands);
    for (const command of commands) this.add(command);
  }

  /**
   * Sends a `PING` whose reply the client does not get. Returns `false` if that would disturb the client's
   * commands.
   */
  ping() {
    const { replyMode } = this;
    if (!this.isIdle || this.isSaved || this.cachesNext || this.clientTransaction !== ClientTransaction.NONE) return false;
    this.wasIdle();
    this.replyMode = ReplyMode.OFF;
    this.command(encode(["PING"]));
    this.replyMode = replyMode;
    return true;
  }

  add(command) {
    if (this.hasMissedMessages) return;
    const { role } = command;
    if (role !== Role.ORDINARY || this.clientTransaction === ClientTransaction.ABORTED) this.examine(command);
    if (this.passesEverything) {
      this.toServer.push(command.frame);
      return;
    }
    if (this.replyMode !== ReplyMode.ON) {
      command.isSilent = true;
      if (this.replyMode === ReplyMode.SKIP && role !== Role.REPLY_SKIP) this.replyMode = ReplyMode.ON;
    }
    if (blocks(command)) command.timeout = timeoutOf(this, command);
    this.commands.push(command);
    this.missing += 1;
    if (this.state === ConnectionState.AWAITING_MESSAGES) beginListening(this);
    else send(this);
  }

  /** Updates the relay for a command with a special role, or for a command of an aborted transaction. */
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

  /** Gives up all unanswered commands, and the connection if there is one. */
  giveUp() {
    this.lost(false);
    // Redis libraries send `SELECT` or a login without checking the answer. Without that setting, the next
    // commands would run in another database, or as another user.
    this.isOver ||= this.commands.toArray().some(changesSettings) || this.hasMissedMessages;
    for (const { role, isAnswered, isSilent, sends } of this.commands.toArray()) {
      // After these commands, the client assumes that nothing is watched, whatever the answer.
      if ([Role.EXEC, Role.DISCARD, Role.UNWATCH].includes(role)) this.watch = Watch.NONE;
      if (!isAnswered && !isSilent) this.toClient.push(sends > 0 ? UNKNOWN : UNSENT);
    }
    if (!this.isSaved) {
      // The sequence numbers of these commands must not be used for other commands.
      this.forgetSession();
    } else if (!this.isIdle) {
      // The application repeats the commands that it has sent since it saved the state.
      this.latestElsewhere = Math.max(this.latestElsewhere, this.latest);
      this.latest = this.saved;
    }
    this.commands = new Queue();
    this.missing = 0;
    // The rest of a transaction must not run without its beginning.
    if (this.clientTransaction === ClientTransaction.OPEN) this.clientTransaction = ClientTransaction.ABORTED;
  }

  /**
   * Reports that the connection was idle for a while: it may have ended unnoticed, and the session may have
   * expired. The relay sends the next command only after the server has confirmed the session. If the command
   * were sent first and the session had expired, the relay could not tell whether the command has run.
   */
  wasIdle() {
    // A saved session lives for a day, and the server must keep its answers until the next state is saved.
    if (this.state === ConnectionState.AWAITING_REPLIES && this.commands.length === 0 && !this.isSaved) {
      this.kept = Math.max(this.kept, this.keptMax);
    }
  }

  // ---- a session that another process can continue --------------------------------------------------------

  /**
   * Continues the session from a saved state. With an empty state, opens a session that can be saved.
   *
   * From here on, every command has a sequence number, so that another process counts in the same way.
   */
  continueSession(state) {
    const [session, first] = (state || ":1").split(":");
    this.endSession();
    this.isSaved = this.isBeginning = true;
    this.session = session;
    this.latest = this.saved = Number(first) - 1;
    this.latestElsewhere = session ? this.latest + SENT_ELSEWHERE_MAX : 0;
    send(this);
  }

  /** The state from which another process can continue, at the first unanswered command. */
  savedState() {
    if (!this.session) return "";
    // `SESSION USE` lets the server forget earlier replies. Send it now, and not among the next commands: a
    // restarted process needs their replies until the next state is saved.
    if (2 * this.kept >= this.keptMax) this.kept = this.keptMax;
    const first = this.commands.at(0)?.number || this.latest + 1;
    this.saved = first - 1;
    return `${this.session}:${first}`;
  }

  // ---- the connection -------------------------------------------------------------------------------------

  /**
   * Begins on a new connection. The relay sends the commands in `first`, such as a login, and then the
   * client's settings. Each of these commands must get exactly one reply. `nowMs` should be up to date, so that a
   * blocking command keeps its deadline.
   */
  connected(first = []) {
    for (const frame of first) this.toServer.push(frame);
    for (const { frame } of this.settings.values()) this.toServer.push(frame);
    this.reads.connected(this.commands.at(0)?.number > 0);
    // Otherwise the client would cache the next reply, and get no invalidation for it.
    if (this.cachesNext) this.toServer.push(CACHING);
    this.awaitsAcknowledgement = false;
    shortenTimeout(this);
    this.setupRepliesMissing = first.length + this.settings.size + Number(this.cachesNext);
    this.state = this.setupRepliesMissing > 0 ? ConnectionState.AWAITING_SETUP : ConnectionState.AWAITING_REPLIES;
    send(this);
  }

  /**
   * Reports that the connection has ended. `isAlive` means that the server is healthy, so it has closed the
   * connection on purpose.
   */
  lost(isAlive) {
    if (isAlive && this.state === ConnectionState.AWAITING_REPLIES && this.answered < this.sent) {
      const command = this.commands.at(this.answered);
      // A blocking command is in flight whenever its server restarts, so that says nothing about the command.
      if (command.effect !== Effect.BLOCKING_WRITE && command.role !== Role.READ_NEW) command.closed += 1;
      this.isOver ||= command.closed >= CLOSED_MAX;
    }
    if (this.passesEverything) this.isOver = this.hasMissedMessages = true;
    this.release(this.replaced);
    this.replaced = "";
    doubtChangeOfUsers(this);
    doubtProbe(this);
    loseSubscriptions(this);
    if (this.state !== ConnectionState.DISCONNECTED && this.caches) this.toClient.push(FORGET);
    this.close();
  }

  /**
   * Reports that the connection has ended because its server has crashed. `isSoon` means that the connection
   * had just begun, so that even a blocking command that was retried on it can be the cause.
   */
  crashed(isSoon) {
    const beginsListening = this.state === ConnectionState.AWAITING_MESSAGES && !this.hasFirstReply;
    const hasAsked = this.state === ConnectionState.AWAITING_REPLIES || beginsListening;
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

  /**
   * Handles a reply from the server. Returns the reason if the relay must leave this server. The caller then
   * closes the connection, calls `lost`, and tries another server.
   */
  received(reply) {
    return receive(this, reply);
  }

  // ---- for the other modules of the relay -----------------------------------------------------------------

  /** Hands a session to the caller, which closes it on another connection. */
  release(session) {
    if (session && this.released.length < RELEASED_MAX) {
      this.released.push([...this.login.slice(-1), encode(["SESSION", "CLOSE", session])]);
    }
  }

  /** Stops using the session, and releases it unless another process may continue it. */
  endSession() {
    if (!this.isSaved) this.release(this.session);
    this.session = "";
    this.isCounted = false;
    this.latest = this.latestElsewhere = this.storedBytes = 0;
  }

  forgetSession() {
    this.endSession();
    for (const command of this.commands.toArray()) command.number = command.sends = 0;
  }

  /** Removes the next command from the queue unsent, and gives this reply to the client as its answer. */
  answerNextWith(reply) {
    if (this.sent === this.commands.length) {
      // No command waits: the error answers the request for a session that can be saved.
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

  /** Notes that this command has run. If the command is a setting, every later connection begins with it. */
  remember({ role, frame }, isInTransaction) {
    const isLogin = role === Role.LOGIN;
    // `HELLO` without arguments changes nothing, so it must not replace the chosen protocol.
    if ((!isLogin && role !== Role.SETTING) || texts(frame).length === 1) return;
    if (isInTransaction && selectsNoDatabase(frame)) return;
    const name = settingName(frame);
    if (name === "client tracking off") {
      for (const other of this.settings.keys()) if (other.startsWith("client tracking")) this.settings.delete(other);
      return;
    }
    // A session belongs to one user, so the commands after a login need another session.
    if (isLogin) this.endSession();
    if (name === "hello auth") ["auth", "hello"].forEach((other) => this.settings.delete(other));
    // The bytes are copied, because a slice would keep its whole chunk in memory.
    this.settings.set(name, { frame: new Slice(Buffer.from(frame.bytes)), isLogin });
    // A subscriber that has returned to RESP2 cannot repeat `SESSION USE`.
    if (this.isRestricted) this.isCounted = false;
  }
}

module.exports = { Relay, isTemporary, FORGET, UNKNOWN, UNSENT, line };
