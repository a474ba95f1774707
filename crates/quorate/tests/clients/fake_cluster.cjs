// Servers in this process that behave as Quorate does, as far as the tests of our client library need it, until a test says otherwise.
"use strict";

const net = require("node:net");
const path = require("node:path");

const { Frames, texts } = require(path.join(process.argv[2], "frames.js"));

const text = (value) => `$${Buffer.byteLength(value)}\r\n${value}\r\n`;
const list = (items) => `*${items.length}\r\n${items.join("")}`;
const number = (value) => `:${value}\r\n`;
const OK = "+OK\r\n";
const NIL = "*-1\r\n";

/** What all servers share. */
class Cluster {
  constructor() {
    this.values = new Map();
    this.lists = new Map();
    this.entries = [];
    this.sessions = new Map();
    /** Commands that wait for an element or an entry. */
    this.waiting = new Set();
    /** All commands that have run, as texts. A repeated write runs once. */
    this.log = [];
    this.servers = [];
  }

  async start(count) {
    for (let at = 0; at < count; at += 1) {
      const server = new Server(this);
      await new Promise((resolve) => server.listener.listen(0, "127.0.0.1", resolve));
      this.servers.push(server);
    }
    return this;
  }

  get addresses() {
    return this.servers.map(({ listener }) => `127.0.0.1:${listener.address().port}`);
  }

  /** How often a command has run. */
  count(command) {
    return this.log.filter((other) => other === command).length;
  }

  push(name, value) {
    this.lists.set(name, [...(this.lists.get(name) ?? []), value]);
    this.wake();
  }

  add(value) {
    this.entries.push(value);
    this.wake();
  }

  wake() {
    for (const attempt of [...this.waiting]) if (attempt()) this.waiting.delete(attempt);
  }

  publish(channel, message) {
    for (const { clients } of this.servers) {
      for (const { socket, channels, isNew } of clients) {
        if (channels > 0) socket.write(`${isNew ? ">" : "*"}3\r\n${text("message")}${text(channel)}${text(message)}`);
      }
    }
  }

  /** The server that has received this command, which still waits. */
  serverOf(command) {
    return this.servers.find(({ received }) => received.includes(command));
  }

  stop() {
    for (const server of this.servers) {
      server.listener.close();
      server.cut();
    }
  }
}

class Server {
  constructor(cluster) {
    this.cluster = cluster;
    this.sockets = new Set();
    this.clients = new Set();
    this.received = [];
    /** What happens to an answer: nothing, or it is lost (`"swallow"`), also with the connection (`"cut"`). */
    this.fault = () => undefined;
    /** It ends when it gets such a command. */
    this.crashesAt = undefined;
    /** It accepts connections, but does nothing. */
    this.isHanging = false;
    this.listener = net.createServer((socket) => this.accept(socket));
  }

  cut() {
    for (const socket of this.sockets) socket.destroy();
  }

  accept(socket) {
    this.sockets.add(socket);
    const frames = new Frames();
    const client = { socket, answers: [], isCounted: false, next: 0, queued: undefined, channels: 0, isNew: false };
    this.clients.add(client);
    socket.on("data", (chunk) => {
      for (const frame of frames.read(chunk)) if (!this.isHanging) this.receive(client, texts(frame).map(String));
    });
    socket.on("error", () => {});
    socket.on("end", () => socket.destroy());
    socket.on("close", () => this.sockets.delete(socket));
  }

  receive(client, words) {
    const command = words.join(" ");
    if (command === "GROUP MAP") return client.socket.write(text('{"groups": {"1": {"cluster": "c"}}}'));
    this.received.push(command);
    // Answers come in the order of the commands, also if one waits.
    const slot = {};
    client.answers.push(slot);
    const answer = (reply) => {
      const fault = this.isHanging ? "swallow" : this.fault(command);
      if (fault === "cut") client.socket.destroy();
      slot.reply = !fault ? reply : fault.startsWith("-") ? fault : "";
      while (client.answers[0]?.reply !== undefined) {
        const { reply: next } = client.answers.shift();
        if (!client.socket.destroyed) client.socket.write(next);
      }
    };
    if (this.crashesAt?.test(command)) {
      this.listener.close();
      this.cut();
      return undefined;
    }
    const name = words[0].toLowerCase();
    if (name === "session") return answer(this.session(client, words));
    const session = client.isCounted ? client.session : undefined;
    const place = client.next;
    if (client.isCounted) client.next += 1;
    if (name === "multi") client.queued = [];
    else if (name === "discard") client.queued = undefined;
    else if (client.queued && name !== "exec") {
      client.queued.push(words);
      return answer("+QUEUED\r\n");
    }
    const known = session?.get(place);
    if (known !== undefined && name !== "multi") {
      client.queued = undefined;
      return answer(known);
    }
    const run = (reply) => {
      // Reads run again.
      if (!["get", "info", "ping", "xread"].includes(name)) session?.set(place, reply);
      answer(reply);
    };
    if (name === "exec") {
      const queued = client.queued;
      client.queued = undefined;
      return run(queued ? list(queued.map((each) => this.run(each, client))) : "-ERR EXEC without MULTI\r\n");
    }
    const reply = this.run(words, client);
    if (typeof reply === "string") return run(reply);
    // An earlier connection may take the element for this command meanwhile.
    const attempt = () => session?.get(place) ?? reply.attempt();
    return this.wait(client, { ...reply, attempt }, run);
  }

  /** Waits for an element or an entry. */
  wait(client, { seconds, attempt }, run) {
    const tried = () => {
      if (client.socket.destroyed) return true;
      const reply = attempt();
      if (reply !== undefined) run(reply);
      return reply !== undefined;
    };
    if (tried()) return;
    this.cluster.waiting.add(tried);
    const isOver = () => this.cluster.waiting.delete(tried) && !client.socket.destroyed;
    if (seconds > 0) setTimeout(() => isOver() && run(NIL), seconds * 1_000).unref();
  }

  session(client, [, kind, id, first]) {
    const { sessions } = this.cluster;
    if (kind === "OPEN") {
      sessions.set(`s${sessions.size}`, new Map());
      return text(`s${sessions.size - 1}`);
    }
    if (kind === "CLOSE") return sessions.delete(id) ? OK : OK;
    if (!sessions.has(id)) return "-SESSIONEXPIRED the session has ended\r\n";
    Object.assign(client, { session: sessions.get(id), next: Number(first), isCounted: true });
    return OK;
  }

  /** Returns the reply, or for what to wait. */
  run(words, client) {
    const { cluster } = this;
    const [name, key, ...rest] = [words[0].toLowerCase(), ...words.slice(1)];
    cluster.log.push(words.join(" "));
    switch (name) {
      case "hello":
        client.isNew = true;
        return "%1\r\n+proto\r\n:3\r\n";
      case "info":
        return text("loading:0\r\n");
      case "incr":
        cluster.values.set(key, Number(cluster.values.get(key) ?? 0) + 1);
        return number(cluster.values.get(key));
      case "get":
        return cluster.values.has(key) ? text(String(cluster.values.get(key))) : "$-1\r\n";
      case "rpush":
        setImmediate(() => cluster.push(key, rest[0]));
        return number(1);
      case "blpop":
        return { seconds: Number(rest[0]), attempt: () => this.pop(key) };
      case "xread":
      case "xreadgroup":
        return this.read(words, client.isNew);
      case "subscribe":
        client.channels += 1;
        return `${client.isNew ? ">" : "*"}3\r\n${text("subscribe")}${text(key)}${number(client.channels)}`;
      case "fail":
        return "-READONLY for a test\r\n";
      case "once":
      case "exists":
        return number(0);
      case "ping":
        return "+PONG\r\n";
      default:
        return OK;
    }
  }

  pop(key) {
    const values = this.cluster.lists.get(key);
    return values?.length > 0 ? list([text(key), text(values.shift())]) : undefined;
  }

  read(words, isNew) {
    const { entries } = this.cluster;
    const shown = (from) => {
      const items = entries.slice(from).map((value, at) => list([text(`${from + at + 1}-0`), list([text("f"), text(value)])]));
      if (items.length === 0) return undefined;
      return isNew ? `%1\r\n${text("s")}${list(items)}` : list([list([text("s"), list(items)])]);
    };
    const id = words.at(-1);
    if (id === "+") return shown(Math.max(entries.length - 1, 0)) ?? NIL;
    const from = { ">": this.cluster.group ?? 0, $: entries.length }[id] ?? Number(id.split("-")[0]);
    const attempt = () => {
      const reply = shown(from);
      if (reply && id === ">") this.cluster.group = entries.length;
      return reply;
    };
    const block = words.findIndex((word) => word.toLowerCase() === "block");
    if (block < 0) return attempt() ?? NIL;
    return { seconds: Number(words[block + 1]) / 1_000, attempt };
  }

}

module.exports = { Cluster, text };
