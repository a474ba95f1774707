"use strict";

const { STOPPED, askForOutcome, countCrash, refuseTransaction, onOutcome, stop } = require("./crashes.js");
const { Slice, encode, texts } = require("./frames.js");
const { Listener, onMessage, onPongOrMessage, sendSubscriptions, pass } = require("./listening.js");
const request = require("./request.js");
const { Queue } = require("./queue.js");
const replies = require("./reply.js");
const { ClientTransaction, ConnectionState, ReplyMode, Watch } = require("./state.js");

const { Role, REFUSALS, changesSettings, isRead, namesSession, roleOf, selectsNoDatabase, settingName, startAfter, unknownStart } = request;
const { OK, QUEUED, ABORTED, NO_SESSIONS, FORGET, UNKNOWN, UNSENT, PUSH, REFUSED_LOGIN } = replies;
const { errorOf, isNil, isNotSent, isTemporary, line } = replies;

/** An idle session ends after this time, if the caller names no other. The next command then opens another one, and nothing is lost. */
const SESSION_TTL_MS = 600_000;
/** A session that another process may continue lives longer: a day. */
const SAVED_TTL_MS = 86_400_000;
/** After this many commands, the server is told that it can forget their answers. It keeps at most 16 MiB. */
const KEPT_ANSWERS_MAX = 1_000;
/** It must have got them all for that. So a long pipeline continues up to this many commands, because it would have to stop. */
const SENT_TOGETHER_MAX = 10_000;
/** Another process may have sent this many commands after it has saved its state. */
const SENT_ELSEWHERE_MAX = 1_000_000;
/** If this many living servers have closed the connection instead of an answer, the command is the reason. */
const CLOSED_MAX = 3;

/** A proxy knows that no attempt has run, because the session has no part in the group of the command. */
const NEVER_RUN = "SESSIONEXPIRED nothing has run from this command on";
const NEEDS_ALL_GROUPS = "a session that can be saved needs all groups, and one of them cannot serve";

/** What to do with the next command. */
const Step = { WAIT: 0, SEND: 1, ASK_FOR_SESSION: 2, ASK_FOR_LAST_ENTRY: 3, SEND_SUBSCRIPTIONS: 4, ANSWER_LOCALLY: 5, ASK_FOR_OUTCOME: 6, REPLACE_SESSION: 7 };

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
    return this.state === ConnectionState.AWAITING_PONG || (this.state === ConnectionState.AWAITING_MESSAGES && this.listener.hasFirstReply);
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
    else this.send();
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
    if (this.state === ConnectionState.AWAITING_REPLIES && this.commands.length === 0 && !this.isSaved) this.kept = Math.max(this.kept, this.keptMax);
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
    this.send();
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
    this.send();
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
    const hasAsked = this.state === ConnectionState.AWAITING_REPLIES || (this.state === ConnectionState.AWAITING_MESSAGES && !this.listener.hasFirstReply);
    if (hasAsked) countCrash(this.commands.toArray().slice(this.answered, this.sent), isSoon);
    this.lost(false);
    if (stop(this)) this.send();
  }

  close() {
    this.toServer = [];
    this.state = ConnectionState.DISCONNECTED;
    this.sent = this.answered = 0;
    this.isCounted = this.isQueueing = this.sendsTransaction = false;
    if (this.watch === Watch.ACTIVE) this.watch = Watch.LOST;
  }

  send() {
    while (this.state === ConnectionState.AWAITING_REPLIES || this.state === ConnectionState.DISCONNECTED) {
      const next = this.nextStep();
      if (next === Step.ANSWER_LOCALLY) this.answerLocally();
      else if (next === Step.WAIT || this.state === ConnectionState.DISCONNECTED) return;
      else if (next === Step.SEND) this.sendNext();
      else if (next === Step.ASK_FOR_SESSION) this.askForSession();
      else if (next === Step.REPLACE_SESSION) this.replaceSession();
      else if (next === Step.ASK_FOR_LAST_ENTRY) this.askForLastEntry();
      else if (next === Step.ASK_FOR_OUTCOME) askForOutcome(this);
      else sendSubscriptions(this);
    }
  }

  nextStep() {
    const isQuiet = this.answered === this.sent;
    const whenQuiet = (next) => (isQuiet ? next : Step.WAIT);
    if (this.sent === this.commands.length) return this.isBeginning ? whenQuiet(Step.ASK_FOR_SESSION) : Step.WAIT;
    const command = this.commands.at(this.sent);
    // A session belongs to one user.
    if (!isQuiet && this.isCounted && this.commands.at(this.sent - 1).role === Role.LOGIN) return Step.WAIT;
    const isFull = this.kept >= (isQuiet ? this.keptMax : this.togetherMax);
    const needsSession = !this.isCounted || (isFull && !this.sendsTransaction);
    switch (command.role) {
      case Role.ORDINARY:
        // A client that only reads has no session.
        if (!this.session && !this.isSaved && this.sent + 1 === this.commands.length && isRead(command.frame)) return Step.SEND;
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
        if (!this.sendsTransaction) return whenQuiet(Step.SEND_SUBSCRIPTIONS);
        break;
      case Role.SETTING:
      case Role.LOGIN:
        // Before the session, because it may contain the login.
        if (!this.isCounted && !this.isSaved) return Step.SEND;
        break;
    }
    if (this.mustReplaceSession(command)) return whenQuiet(Step.REPLACE_SESSION);
    if (needsSession) return whenQuiet(Step.ASK_FOR_SESSION);
    const mustLook = command.role === Role.READ_NEW && !this.sendsTransaction && unknownStart(command.frame);
    return mustLook ? whenQuiet(Step.ASK_FOR_LAST_ENTRY) : Step.SEND;
  }

  /**
   * No write begins in a session after half of its TTL. If a retry found the session expired, nothing would show whether the first attempt
   * has run. But a retry must stay in its session, and a transaction in the session in which its keys were watched.
   */
  mustReplaceSession(command) {
    if (this.nowMs - this.sessionSinceMs <= this.ttl / 2 || !this.session || this.isSaved) return false;
    if (this.sendsTransaction || this.watch !== Watch.NONE || command.number > 0) return false;
    if (command.role === Role.ORDINARY && isRead(command.frame)) return false;
    return this.answered < this.sent || this.commands.toArray().every(({ number }) => number === 0);
  }

  /** Closes the session, all of whose commands are answered, and asks for another one. */
  replaceSession() {
    this.toServer.push(encode(["SESSION", "CLOSE", this.session]));
    this.forgetSession();
    this.askForSession();
    this.state = ConnectionState.AWAITING_SESSION_CLOSE;
  }

  sendNext() {
    const command = this.commands.at(this.sent);
    this.toServer.push(command.frame);
    this.sent += 1;
    if (!this.isCounted) return;
    if (command.number === 0) {
      this.latest += 1;
      command.number = this.latest;
    }
    command.sends += 1;
    this.kept += 1;
    if (command.role === Role.MULTI) this.sendsTransaction = true;
    else if (command.role === Role.EXEC || command.role === Role.DISCARD) this.sendsTransaction = false;
  }

  askForSession() {
    if (!this.session) {
      this.toServer.push(encode(["SESSION", "OPEN", "TTL", this.isSaved ? SAVED_TTL_MS : this.ttl]));
      this.state = ConnectionState.AWAITING_SESSION_OPEN;
      this.sessionSinceMs = this.nowMs;
      return;
    }
    const first = this.commands.at(this.sent)?.number || this.latest + 1;
    const watched = this.watch === Watch.LOST ? ["WATCHED"] : [];
    this.toServer.push(encode(["SESSION", "USE", this.session, first, Math.max(this.latest, this.latestElsewhere), ...watched]));
    this.state = ConnectionState.AWAITING_SESSION_USE;
  }

  askForLastEntry() {
    const { key } = unknownStart(this.commands.at(this.sent).frame);
    this.toServer.push(encode(["XREAD", "COUNT", 1, "STREAMS", key, "+"]));
    this.latest += 1;
    this.kept += 1;
    this.state = ConnectionState.AWAITING_LAST_ENTRY;
  }

  forgetSession() {
    this.session = "";
    this.isCounted = false;
    this.latest = this.latestElsewhere = 0;
    for (const command of this.commands.toArray()) command.number = command.sends = 0;
  }

  // ---- answers ----------------------------------------------------------------------------------------------

  /** The server has sent this. Returns the reason if it cannot go on: then the caller closes the connection, and tries another server. */
  received(reply) {
    if (reply.first === PUSH && this.state !== ConnectionState.AWAITING_MESSAGES) {
      if (this.state === ConnectionState.AWAITING_SETUP) return undefined;
      this.listener.note(reply);
      this.toClient.push(reply);
      return undefined;
    }
    const error = errorOf(reply);
    if (error && this.triesAgain(reply, error)) return error;
    const reason = this.handle(reply, error);
    if (reason) return reason;
    if (this.sent < this.commands.length || this.isBeginning) this.send();
    return undefined;
  }

  /** Whether the command that gets this error is sent again. */
  triesAgain(reply, error) {
    if (this.getsMessages) return false;
    if (!isNotSent(error)) return isTemporary(reply);
    if (this.state !== ConnectionState.AWAITING_REPLIES || this.answered === this.sent) return true;
    const command = this.commands.at(this.answered);
    // A proxy of version 0.2 runs the later commands all the same, so sending a write again would change the order. Later proxies answer
    // with `CLUSTERDOWN`, and run nothing more. A transaction is always sent again as a whole.
    const isTransaction = this.isQueueing || command.role === Role.MULTI;
    if (this.answered + 1 < this.sent) return isTransaction || isRead(command.frame) || changesSettings(command);
    // This attempt has not reached a server.
    if (this.isCounted) command.sends -= 1;
    return true;
  }

  handle(reply, error) {
    switch (this.state) {
      case ConnectionState.AWAITING_REPLIES:
        return this.onReply(reply, error);
      case ConnectionState.AWAITING_MESSAGES:
        return onMessage(this, reply, error);
      case ConnectionState.AWAITING_PONG:
        return onPongOrMessage(this, reply, error);
      case ConnectionState.AWAITING_SETUP:
        // Its own login, or that of the client, which was accepted before.
        if (REFUSED_LOGIN.test(error)) return error;
        this.setupRepliesMissing -= 1;
        if (this.setupRepliesMissing === 0) this.state = ConnectionState.AWAITING_REPLIES;
        return undefined;
      case ConnectionState.AWAITING_SESSION_CLOSE:
        // If the session could not be closed, it expires.
        this.state = ConnectionState.AWAITING_SESSION_OPEN;
        return undefined;
      case ConnectionState.AWAITING_SESSION_OPEN:
        return this.onSessionOpen(reply, error);
      case ConnectionState.AWAITING_PARTIAL_SESSION_CLOSE:
        return NEEDS_ALL_GROUPS;
      case ConnectionState.AWAITING_SESSION_USE:
        return this.onSessionUse(reply, error);
      case ConnectionState.AWAITING_OUTCOME:
        return onOutcome(this, reply, error);
      case ConnectionState.AWAITING_LAST_ENTRY:
        this.state = ConnectionState.AWAITING_REPLIES;
        return this.onLastEntry(reply, error);
      default: // Late, or not asked for.
        return undefined;
    }
  }

  onSessionOpen(reply, error) {
    this.state = ConnectionState.AWAITING_REPLIES;
    if (error) {
      // Without a session, the command is not sent. It gets this error.
      this.answerNextWith(error.startsWith("ERR unknown command") ? NO_SESSIONS : reply);
      return;
    }
    const session = texts(reply)[0].toString();
    if (this.isSaved && session.split(",").includes("")) {
      // The id has no part for a group that is down. A write for that group would need a second session, which is not in the saved state.
      this.toServer.push(encode(["SESSION", "CLOSE", session]));
      this.state = ConnectionState.AWAITING_PARTIAL_SESSION_CLOSE;
      return;
    }
    this.session = session;
    this.latest = this.latestElsewhere = this.saved = 0;
  }

  onSessionUse(reply, error) {
    this.state = ConnectionState.AWAITING_REPLIES;
    if (!error) {
      this.isCounted = true;
      this.isBeginning = false;
      if (this.watch === Watch.LOST) this.watch = Watch.ACTIVE;
      this.kept = 0;
    } else if (!error.startsWith("SESSIONEXPIRED") || this.latestElsewhere > 0 || this.hasPerhapsRun()) {
      this.answerNextWith(reply);
    } else {
      this.forgetSession();
    }
  }

  onLastEntry(reply, error) {
    const command = this.commands.at(this.sent);
    // After an error, the command gets the same one.
    if (error) command.role = Role.ORDINARY;
    else command.frame = startAfter(command.frame, reply);
  }

  /** Whether the next command was sent before, so that it can have run. Those of a transaction run with its end. */
  hasPerhapsRun() {
    let place = this.sent;
    const isEnd = ({ role }) => role === Role.EXEC || role === Role.DISCARD;
    if (this.commands.at(place)?.role === Role.MULTI) {
      while (place < this.commands.length && !isEnd(this.commands.at(place))) place += 1;
    }
    return place < this.commands.length && this.commands.at(place).sends > 0;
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

  /** An answer to a command. */
  onReply(reply, error) {
    if (this.answered === this.sent) return undefined;
    const command = this.commands.at(this.answered);
    const { role } = command;
    if (error.startsWith("SESSIONEXPIRED") && command.number > this.latestElsewhere && !namesSession(command.frame)) {
      if (command.sends === 1 || error.startsWith(NEVER_RUN) || (this.isQueueing && role !== Role.EXEC)) {
        // The session had ended before this command was sent, or nothing of its transaction has run.
        this.forgetSession();
        return error;
      }
    }
    if (!command.isAnswered) {
      command.isAnswered = true;
      this.missing -= 1;
      if (!command.isSilent) this.toClient.push(reply);
    }
    this.answered += 1;
    if (role === Role.MULTI) this.isQueueing ||= !error;
    else if (role === Role.WATCH && !error) this.watch = Watch.ACTIVE;
    else if (role === Role.UNWATCH && !this.isQueueing) this.watch = Watch.NONE;
    // Without `MULTI`, a server refuses both, and goes on watching its keys.
    else if (this.isQueueing && (role === Role.EXEC || role === Role.DISCARD)) {
      this.watch = Watch.NONE;
      this.isQueueing = false;
    }
    if (this.isQueueing) return undefined;
    this.retireAnswered(!error && role !== Role.DISCARD && !(role === Role.EXEC && isNil(reply)));
    if (role === Role.MULTI && this.commands.toArray().every((other) => other.role !== Role.MULTI)) {
      // The server has refused it, so no transaction has begun.
      this.clientTransaction = ClientTransaction.NONE;
      this.sendsTransaction = false;
    }
    return undefined;
  }

  /** Forgets the commands that never have to be sent again, and remembers what they have set. */
  retireAnswered(hasRun) {
    const isTransaction = this.answered > 1;
    for (; this.answered > 0; this.answered -= 1) {
      const command = this.commands.shift();
      this.sent -= 1;
      if (hasRun) this.remember(command, isTransaction);
    }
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

  /** Answers the next command itself. */
  answerLocally() {
    const { role, isSilent, answer, number } = this.commands.remove(this.sent);
    this.missing -= 1;
    // The server would give the number of this command to the next one.
    if (number > 0) this.isCounted = false;
    if (!isSilent) this.toClient.push(role === Role.RESET ? line("+RESET") : answer);
    if (role === Role.QUIT) this.isOver = true;
    if (role !== Role.RESET) return;
    // The next connection begins without any settings.
    this.settings.clear();
    for (; this.sent > 0; this.sent -= 1) this.commands.shift();
    this.answered = 0;
    this.watch = Watch.NONE;
    this.isCounted = this.isQueueing = this.sendsTransaction = false;
    this.state = ConnectionState.DISCONNECTED;
  }
}

module.exports = { Relay, isTemporary, FORGET, UNKNOWN, UNSENT, line };
