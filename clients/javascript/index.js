"use strict";

const { once } = require("node:events");
const tls = require("node:tls");
const { inspect } = require("node:util");

const IORedis = require("ioredis");
const { Connection, NoAnswer } = require("./connection.js");
const { parse } = require("./options.js");

/** Options of ioredis that would work against a connection that never ends. */
const OPTIONS = {
  // The connection sends commands again itself.
  autoResendUnfulfilledCommands: false,
  maxRetriesPerRequest: null,
  // It notices when a server is silent. These would end commands that another server still answers.
  socketTimeout: undefined,
  blockingTimeout: undefined,
  // Quorate does not have these.
  readOnly: false,
  maintNotifications: "disabled",
};
/** The longest time that timers know. */
const TIMER_MAX_MS = 2 ** 31 - 1;
/** With a state that can be saved, the library must not send commands of its own: they would have numbers, too. */
const SILENT = { enableReadyCheck: false, disableClientInfo: true };

/** A client of ioredis whose writes run exactly once. */
class Redis extends IORedis {
  constructor(...named) {
    const options = parse(...named);
    let client;
    class Connector {
      constructor(resolved) {
        this.options = resolved;
      }

      async connect() {
        const { options } = this;
        const { retryFor = 30, saved } = options;
        const security = options.tls && { ...options.tls, secureContext: tls.createSecureContext(options.tls) };
        const last = this.connection;
        this.connection = new Connection({
          ...options,
          tls: security,
          retryFor: Math.min(retryFor * 1_000, TIMER_MAX_MS),
          saved: last ? last.leaveState() : saved,
          hasAnswered: last?.hasAnswered,
        });
        // What has no answer by then never gets one.
        this.connection.once("close", () => client.flushQueue(new Error("Connection is closed."), { offlineQueue: false }));
        this.connection.once("close", () => client.refuseOfflineQueue());
        return this.connection;
      }

      check() {
        return true;
      }

      disconnect() {
        this.connection?.end();
      }
    }
    super({ ...options, ...OPTIONS, ...(options.saved === undefined ? {} : SILENT), Connector });
    client = this;
  }

  /** What `console.log` shows. The options contain the password. */
  [inspect.custom]() {
    return `Redis { servers: ${inspect(this.options.servers)}, status: ${inspect(this.status)} }`;
  }

  static get Cluster() {
    return AllServers;
  }

  static createClient(...named) {
    return new Redis(...named);
  }

  duplicate(override) {
    // Two clients with the same numbers would get each other's answers.
    const saved = this.options.saved === undefined ? undefined : "";
    const isElsewhere = ["host", "port", "path"].some((name) => override?.[name] !== undefined);
    const place = isElsewhere ? { servers: undefined, path: undefined } : {};
    return new Redis({ ...this.options, saved, ...place, ...override });
  }

  /**
   * A client whose state can be saved, so that a restarted program can continue.
   *
   * Save `state()` before you send commands. With that state, another process sends the same commands in the same order:
   * those that have run already return their first replies.
   */
  continued(saved = "") {
    if (saved !== "" && !/^[^:]+:\d+$/.test(saved)) {
      throw new TypeError(`${JSON.stringify(saved)} was not returned by state(), or is damaged`);
    }
    return this.duplicate({ saved });
  }

  /** The state of a client from `continued()`. */
  async state() {
    if (this.options.saved === undefined) throw new TypeError("only a client from continued() has a state");
    if (this.status === "end") throw new Error("Connection is closed.");
    if (this.status === "wait") this.connect().catch(() => {});
    if (this.status !== "ready") await once(this, "ready");
    return this.stream.state();
  }

  sendCommand(command, stream) {
    // Before, the library prepares the connection.
    if (this.options?.saved !== undefined && this.status === "ready") this.stream.continue();
    return super.sendCommand(command, stream);
  }

  /**
   * The connection has closed. If that is because no server has answered the handshake, the commands that wait for it have had their time.
   * Otherwise they would wait for one connection after the other, without a limit.
   */
  refuseOfflineQueue() {
    const text = this.lastNoAnswer;
    this.lastNoAnswer = undefined;
    if (text === undefined || this.status !== "connect") return;
    const error = new NoAnswer(text.replace("may have run, or may still run", "has not run"));
    this.flushQueue(error);
    this.silentEmit("error", error);
  }

  handleReconnection(error, item) {
    const [, kind, text] = /^(NOANSWER|ERR) (.*)/s.exec(error.message) ?? [];
    if (kind === "NOANSWER" && this.stream.relay.isOver) this.lastNoAnswer = text;
    if (kind === "NOANSWER") item.command.reject(new NoAnswer(text));
    else if (text?.startsWith("a client that continues a session")) item.command.reject(new TypeError(text));
    else super.handleReconnection(error, item);
  }
}

/** For `new Redis.Cluster(servers, options)`. Every server of Quorate answers all commands, so it is a usual client. */
class AllServers extends Redis {
  constructor(servers, { redisOptions, ...options } = {}) {
    super(servers, { ...redisOptions, ...options });
  }

  nodes() {
    return [this];
  }
}

module.exports = { Redis, NoAnswer };
