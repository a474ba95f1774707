"use strict";

const { once } = require("node:events");
const tls = require("node:tls");
const { inspect } = require("node:util");

const IORedis = require("ioredis");
const { KnownClusters } = require("./clusters.js");
const { Connection, NoAnswer } = require("./connection.js");
const { parse } = require("./options.js");

/** Overrides the options of ioredis that would interfere with the relay. */
const OPTIONS = {
  // The relay retries commands itself.
  autoResendUnfulfilledCommands: false,
  maxRetriesPerRequest: null,
  // The connection detects a silent server itself. These timeouts would fail commands that another server can
  // still answer.
  socketTimeout: undefined,
  blockingTimeout: undefined,
  // Quorate does not have these features.
  readOnly: false,
  maintNotifications: "disabled",
};
/** The longest delay that a timer accepts. */
const TIMER_MAX_MS = 2 ** 31 - 1;
/**
 * The options for a client from `continued()`. With such a client, ioredis must not send commands of its own,
 * because they would use up sequence numbers.
 */
const SILENT = { enableReadyCheck: false, disableClientInfo: true };

/** An ioredis client whose writes run exactly once. */
class Redis extends IORedis {
  constructor(...named) {
    const options = parse(...named);
    let client;
    class Connector {
      constructor(resolved) {
        this.options = resolved;
        this.clusters = new KnownClusters();
      }

      async connect() {
        const { options } = this;
        const { retryFor = 30, saved } = options;
        const security = options.tls && { ...options.tls, secureContext: tls.createSecureContext(options.tls) };
        const last = this.connection;
        this.connection = new Connection({
          ...options,
          tls: security,
          clusters: this.clusters,
          retryFor: Math.min(retryFor * 1_000, TIMER_MAX_MS),
          saved: last ? last.leaveState() : saved,
          hasAnswered: last?.hasAnswered,
        });
        // A command that is unanswered when the connection closes never gets an answer.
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

  /** The text for `console.log`. It omits the options, because they contain the password. */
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
    // Two clients with the same session and sequence numbers would get each other's replies.
    const saved = this.options.saved === undefined ? undefined : "";
    const isElsewhere = ["host", "port", "path"].some((name) => override?.[name] !== undefined);
    const place = isElsewhere ? { servers: undefined, path: undefined } : {};
    return new Redis({ ...this.options, saved, ...place, ...override });
  }

  /**
   * A client whose state can be saved, so that a restarted application can continue.
   *
   * Save `state()` before you send commands. With that state, another process sends the same commands in the
   * same order. Commands that have already run return their first replies.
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
    // Until the status is "ready", ioredis sends its handshake, which must get no sequence numbers.
    if (this.options?.saved !== undefined && this.status === "ready") this.stream.continue();
    return super.sendCommand(command, stream);
  }

  /**
   * Fails the commands in the offline queue if the connection has closed because no server answered the
   * handshake. The time limit of these commands has passed. Without this step, they would wait for one
   * connection after another, without a limit.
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

/**
 * For `new Redis.Cluster(servers, options)`. Every server of a group answers all commands, so this is an
 * ordinary client.
 */
class AllServers extends Redis {
  constructor(servers, { redisOptions, ...options } = {}) {
    super(servers, { ...redisOptions, ...options });
  }

  nodes() {
    return [this];
  }
}

// As in ioredis, the module is the class itself. The class inherits read-only properties with these names from ioredis.
// Node.js finds the names for `import { … }` only if each has a statement of its own.
module.exports = Redis;
Object.defineProperty(module.exports, "default", { value: Redis });
Object.defineProperty(module.exports, "Redis", { value: Redis, enumerable: true });
Object.defineProperty(module.exports, "NoAnswer", { value: NoAnswer, enumerable: true });
