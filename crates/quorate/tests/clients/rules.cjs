// The relay of our client library follows the scripts of clients/rules.
// Arguments: the client library's directory, and the directory of the scripts.
"use strict";

const assert = require("node:assert");
const fs = require("node:fs");
const path = require("node:path");

const [, , folder, rules] = process.argv;
const { Frames, Slice, encode, texts } = require(path.join(folder, "frames.js"));
const { closeSession } = require(path.join(folder, "leaving.js"));
const { Relay, FORGET, UNKNOWN, UNSENT } = require(path.join(folder, "relay.js"));

const OWN = new Map([
  [FORGET, "forget all keys"],
  [UNKNOWN, "no answer, may have run"],
  [UNSENT, "no answer, has not run"],
]);

/** Encodes `+OK`, `-ERR text`, `1`, `"text"`, `nil`, `[1, "a"]`, and `>["a"]` for a message. */
function reply(text) {
  if (/^[+-]/.test(text)) return `${text}\r\n`;
  const encoded = (value) => {
    if (value === null) return "$-1\r\n";
    if (typeof value === "number") return `:${value}\r\n`;
    if (typeof value === "string") return `$${Buffer.byteLength(value)}\r\n${value}\r\n`;
    return `*${value.length}\r\n${value.map(encoded).join("")}`;
  };
  const isPush = text.startsWith(">");
  const bytes = encoded(JSON.parse(text.slice(isPush ? 1 : 0).replace(/\bnil\b/g, "null")));
  return isPush ? `>${bytes.slice(1)}` : bytes;
}

/** The opposite of `reply`. */
function shown(bytes) {
  let rest = bytes.toString();
  const next = () => {
    const [line] = rest.split("\r\n", 1);
    const [kind, number] = [line[0], Number(line.slice(1))];
    rest = rest.slice(line.length + 2);
    if (kind === "+" || kind === "-") return line;
    if (kind === ":") return String(number);
    if (number < 0) return "nil";
    if (kind === "$") {
      const text = rest.slice(0, number);
      rest = rest.slice(number + 2);
      return `"${text}"`;
    }
    const items = Array.from({ length: number }, next).join(", ");
    return kind === ">" ? `>[${items}]` : `[${items}]`;
  };
  return next();
}

const command = (text) => encode(text.match(/"[^"]*"|\S+/g).map((word) => word.replace(/"/g, "")));

/** Plays the caller of a relay. */
class Run {
  constructor() {
    this.relay = new Relay();
    this.login = [];
    this.isConnecting = false;
  }

  /** Executes a line, and returns what follows from it. */
  execute(line) {
    const lines = [];
    const [, subject, what] = /^([\w ]+): ?(.*)$/.exec(line);
    if (subject === "window") this.relay = new Relay(Number(what), Number(what));
    else if (subject === "continue") this.relay.continueSession(what === "a new session" ? "" : what);
    else if (subject === "application") this.relay.released.push(...[closeSession(this.relay)].filter(Boolean));
    else if (subject === "state") lines.push(`→ ${this.relay.savedState() || "none"}`);
    else if (subject === "retry for") this.relay.retryFor(1000 * parseInt(what, 10));
    else if (subject === "login") this.login = [command(what)];
    else if (subject === "client") this.relay.pipeline([command(what)]);
    else if (subject === "pipeline") this.relay.pipeline(what.split(", ").map(command));
    else if (subject === "time" && what === "idle") this.relay.wasIdle();
    else if (subject === "time" && what.endsWith(" s")) this.relay.nowMs = 1000 * parseInt(what, 10);
    else if (subject === "time") this.relay.giveUp();
    else if (what === "connected") {
      this.isConnecting = false;
      this.relay.connected(this.login);
    } else if (what.startsWith("crashed")) this.relay.crashed(what === "crashed");
    else if (what.startsWith("closed")) this.relay.lost(what === "closed, but alive");
    else if (this.relay.received(new Slice(Buffer.from(reply(what))))) {
      lines.push("→ leave the server");
      this.relay.lost(false);
    }
    const words = (bytes) => texts(bytes).map((word) => (word.includes(" ") ? `"${word}"` : String(word)));
    for (const bytes of this.relay.toServer.splice(0)) lines.push(`→ server: ${words(bytes).join(" ")}`);
    for (const commands of this.relay.released.splice(0)) {
      lines.push(`→ another connection: ${commands.map((bytes) => words(bytes).join(" ")).join(", ")}`);
    }
    for (const bytes of this.relay.toClient.splice(0)) lines.push(`→ client: ${OWN.get(bytes) ?? shown(bytes)}`);
    if (this.relay.isOver) lines.push("→ client: closed");
    if (this.relay.needsConnection && !this.isConnecting) {
      this.isConnecting = true;
      lines.push("→ connect");
    }
    return lines;
  }
}

const scripts = fs.readdirSync(rules, { recursive: true }).filter((name) => name.endsWith(".txt"));
assert.ok(scripts.length > 5);
for (const name of scripts) {
  const script = fs.readFileSync(path.join(rules, name), "utf8").trimEnd();
  for (const scenario of script.split("\n\n")) {
    const run = new Run();
    const given = scenario.split("\n").filter((line) => !line.startsWith("→"));
    const done = given.flatMap((line) => [line, ...(line.startsWith("#") ? [] : run.execute(line))]);
    assert.strictEqual(done.join("\n"), scenario, name);
  }
}

const { KnownClusters } = require(path.join(process.argv[2], "clusters.js"));
for (const { name, steps } of JSON.parse(fs.readFileSync(path.join(rules, "clusters.json"), "utf8"))) {
  const clusters = new KnownClusters();
  for (const { map, refusal } of steps) {
    const text = JSON.stringify(map);
    const accept = () => clusters.accept("host:1", [...new Frames().read(Buffer.from(`$${text.length}\r\n${text}\r\n`))][0]);
    if (refusal) assert.throws(accept, { message: refusal }, name);
    else accept();
  }
}

// Replies are split in the same way, whatever arrives together.
const replies = ["+OK", "-ERR no", "nil", '"a\\r\\nb"', '""', '[-5, [], nil, "c"]', '>["sunsubscribe", nil, 0]'].map(reply);
replies.push("%1\r\n$1\r\nk\r\n~2\r\n#t\r\n,0.5\r\n", "|1\r\n+a\r\n:1\r\n:2\r\n", "=5\r\ntxt:x\r\n", "!2\r\nno\r\n", "*-1\r\n", "_\r\n");
const bytes = Buffer.from(replies.join(""));
for (const size of [1, 2, 3, 7, bytes.length]) {
  const frames = new Frames();
  const found = [];
  for (let at = 0; at < bytes.length; at += size) found.push(...frames.read(bytes.subarray(at, at + size)));
  assert.deepStrictEqual(found.map(String), replies);
}
console.log("all rules ok");
