"use strict";

const net = require("node:net");
const tls = require("node:tls");
const { QUESTION } = require("./clusters.js");
const { waits } = require("./crashes.js");
const { Frames, encode, texts } = require("./frames.js");
const { errorOf, isTemporary } = require("./reply.js");

/** How long a server may be silent before it gets a health check. */
const SILENCE_MS = 1_000;
/** How long closing a session may take on a connection of its own. After that, the session is left to expire. */
const CLOSING_TIMEOUT_MS = 2_000;
const CONNECT_TIMEOUT_MS = 3_000;
const KEEP_ALIVE_MS = 10_000;
/**
 * The command of a health check. A server needs a majority for this read. The read names no key, because a
 * proxy would ask only the group of that key.
 */
const READ = encode(["DBSIZE"]);
/**
 * The fallback check for a user who may not run `READ`. A server refuses `READ` for such a user even without
 * a majority, so the refusal shows nothing. This command needs no permission.
 */
const VERDICT = encode(["GROUP", "VERDICT"]);
/** How a proxy begins its answer to `READ` while one of its groups is down. */
const NEEDS_ALL_GROUPS = "CLUSTERDOWN this command needs all groups";
/** How a server without a majority begins its answer to `VERDICT`. */
const NOT_SERVING = "Not serving";

/** The result of a health check, from the worst to the best. */
const Condition = {
  /** The server hangs, cannot be reached, or has no majority. */
  UNWELL: 0,
  /** The server is a proxy that works, but cannot reach all of its groups. */
  LACKS_GROUPS: 1,
  WELL: 2,
};

/** `10.0.0.1:6379`, or the path of a socket. */
const nameOf = ({ host, port, path }) => path ?? (host.includes(":") ? `[${host}]:${port}` : `${host}:${port}`);

/**
 * Connects to a server of the known cluster, which is `{ host, port }` or `{ path }`. The caller may use the
 * socket from `connected` on. The server has `patience` milliseconds to name its cluster; 0 means no limit.
 */
function open(server, { tls: security, clusters, connectTimeout = CONNECT_TIMEOUT_MS }, connected, patience = 0) {
  const servername = net.isIP(server.host ?? "") ? undefined : server.host;
  const socket = security ? tls.connect({ servername, ...security, ...server }) : net.connect(server);
  socket.setNoDelay(true);
  const timeout = Math.min(connectTimeout, CONNECT_TIMEOUT_MS);
  socket.setTimeout(timeout, () => socket.destroy(new Error(`no connection within ${socket.timeout} ms`)));
  const replies = new Frames();
  const verify = (chunk) => {
    try {
      const [reply] = replies.read(chunk);
      if (!reply) return;
      clusters.accept(nameOf(server), reply);
    } catch (error) {
      socket.destroy(error);
      return;
    }
    socket.off("data", verify).setTimeout(0);
    connected();
  };
  socket.once(security ? "secureConnect" : "connect", () => {
    socket.setTimeout(patience).setKeepAlive(true, KEEP_ALIVE_MS);
    socket.on("data", verify).write(QUESTION.bytes);
  });
  return socket;
}

/**
 * Errors that come from wrong settings, and the setting to correct. Other errors can go away by themselves.
 */
const ADVICE = [
  [/^(ENOTFOUND|EAI_NONAME)$/, "Check the names of the servers"],
  [/^(ERR_SSL_(WRONG_VERSION|PACKET_LENGTH)|EPROTO|PLAIN$)/, "The server does not use TLS: remove the option tls, or correct the port"],
  [/^ERR_SSL.*ALERT/, "The server refuses the certificate of the client: check tls.cert and tls.key"],
  [/^(CERT|ERR_TLS|ERR_SSL|ERR_OSSL|UNABLE_TO|DEPTH_ZERO|SELF_SIGNED|HOSTNAME)/, "Check tls.ca, and that the certificate names this address"],
  [/^DEMANDS_TLS$/, "Set the option tls"],
  [/^DENIED$/, "Check the settings of the server"],
  [/^NOT_REDIS$/, "Check the port"],
];
const adviceFor = ({ code = "" }) => ADVICE.find(([pattern]) => pattern.test(code))?.[1];

/**
 * Only a server without TLS answers this line like a command, because it begins like a handshake. A plain
 * `PING` would prove nothing: Quorate answers it even on a port with TLS.
 */
const TLS_PROBE = "\x16PING\r\n";

/**
 * Explains a failed TLS handshake if the server does not use TLS. A plain Redis server takes the handshake
 * for an incomplete command, and silently waits for the rest.
 */
function explain(error, server, { tls: security }) {
  if (!security || adviceFor(error)) return Promise.resolve(error);
  return new Promise((resolve) => {
    const plain = net.connect(server, () => plain.write(TLS_PROBE));
    plain.setTimeout(SILENCE_MS, () => plain.destroy());
    plain.on("error", () => {});
    plain.on("close", () => resolve(error));
    plain.on("data", (answer) => {
      if (/^[+-]/.test(answer)) resolve(Object.assign(new Error("the server does not use TLS"), { code: "PLAIN" }));
      plain.destroy();
    });
  });
}

/** Whether the server's process has ended: its machine refuses connections, as right after a crash. */
function hasEnded(server) {
  return new Promise((resolve) => {
    const socket = net.connect(server, () => socket.destroy());
    socket.setTimeout(SILENCE_MS, () => socket.destroy());
    socket.on("error", ({ code, errors = [] }) => resolve([code, ...errors.map((error) => error.code)].includes("ECONNREFUSED")));
    socket.on("close", () => resolve(false));
  });
}

/**
 * Whether the client of a relay is waiting in a blocking command or for messages, so that a long silence says
 * nothing about the server.
 */
function isBlocked({ commands }) {
  for (let place = 0; place < commands.length; place += 1) {
    if (!commands.at(place).isAnswered) return waits(commands.at(place));
  }
  return true;
}

/**
 * Checks the health of a server on a separate connection. A command may take any time, but this check has a
 * time limit.
 */
class Health {
  /** `login` are the commands with which the client has logged in. */
  constructor(server, options, login) {
    this.settle = () => {};
    /** The commands that wait for the connection. */
    this.unsent = [...login];
    this.socket = open(server, options, () => {
      this.socket.on("data", read);
      for (const command of this.unsent) this.socket.write(command.bytes);
      this.unsent = undefined;
      this.timer?.refresh();
    });
    this.socket.on("error", () => {});
    this.socket.on("close", () => this.settle());
    const answers = new Frames();
    let missing = login.length;
    const read = (chunk) => {
      for (const answer of answers.read(chunk)) {
        if (missing > 0) missing -= 1;
        else this.settle(answer);
      }
    };
  }

  get isClosed() {
    return this.socket.destroyed;
  }

  /** Finds out the `Condition` of the server within `patience` milliseconds. Connecting may take as long again. */
  async check(patience) {
    this.timer = setTimeout(() => this.close(), patience);
    try {
      const read = await this.ask(READ);
      if (read && errorOf(read).startsWith(NEEDS_ALL_GROUPS)) return Condition.LACKS_GROUPS;
      if (!read || isTemporary(read)) return Condition.UNWELL;
      if (!errorOf(read)) return Condition.WELL;
      const verdict = await this.ask(VERDICT);
      const isUnwell = !verdict || isTemporary(verdict) || String(texts(verdict)[0]) === NOT_SERVING;
      return isUnwell ? Condition.UNWELL : Condition.WELL;
    } finally {
      clearTimeout(this.timer);
    }
  }

  /** The reply, or `undefined` if the connection ends first. */
  ask(question) {
    return new Promise((resolve) => {
      this.settle = resolve;
      if (this.isClosed) resolve();
      else if (this.unsent) this.unsent.push(question);
      else this.socket.write(question.bytes);
    });
  }

  close() {
    this.socket.destroy();
    this.settle();
  }
}

/**
 * Sends the commands that close a session to the first of these servers that runs, on a connection of their own.
 * The last command is `SESSION CLOSE`.
 */
async function closeElsewhere(servers, options, commands) {
  let connection;
  let isLate = false;
  const timer = setTimeout(() => {
    isLate = true;
    connection.close();
  }, CLOSING_TIMEOUT_MS);
  for (const server of servers) {
    connection = new Health(server, options, commands.slice(0, -1));
    const reply = await connection.ask(commands.at(-1));
    connection.close();
    if (reply || isLate) break;
  }
  clearTimeout(timer);
}

module.exports = { Condition, Health, adviceFor, closeElsewhere, explain, hasEnded, isBlocked, nameOf, open, SILENCE_MS };
