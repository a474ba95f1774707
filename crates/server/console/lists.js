// The views that list the slow commands, the clients and the keys of one server.
/* global FormData, URLSearchParams, location, h, card, table, whole, bytes, duration, run, route, ownId, problem */
/* exported slow, clients, keys */
"use strict";

const KEYS_PER_PAGE = 50;
// Longer keys are listed without their type, because they would not fit into an address.
const KEY_LETTERS_MAX = 500;
const PARTS = ["queue", "disk", "replication", "execution"];
// The server adds this word to a write.
const TIMES_OF_PARTS = /^\(ms: queue (\d+), disk (\d+), replication (\d+), execution (\d+)\)$/;

async function slow() {
  const [commands] = await run(["SLOWLOG", "GET", "50"]);
  if (commands instanceof Error) return [card("Slow commands", null, problem(commands))];
  const rows = commands.map(([, seconds, took, words, address, name]) => {
    const parts = label(words.at(-1)).match(TIMES_OF_PARTS)?.slice(1).map(Number);
    const [first, second = ""] = parts ? words.slice(0, -1) : words;
    const total = parts?.reduce((sum, part) => sum + part, 0) || 1;
    const bar = parts && h("div", { class: "parts", "aria-hidden": "true" }, parts.map((part) => {
      const piece = h("span");
      piece.style.flexGrow = part / total;
      return piece;
    }));
    return [
      h("code", {}, `${label(first).toUpperCase()} ${label(second)}`),
      duration(took / 1000),
      parts ? [bar, h("small", {}, PARTS.map((part, at) => `${part} ${duration(parts[at])}`).join(", "))] : "a read, or a command that has failed",
      new Date(seconds * 1000).toLocaleString("en-GB"),
      label(name) || address,
    ];
  });
  return [card("Slow commands", `the latest of ${ownId()}`, rows.length === 0
    ? h("p", {}, "No command was slow since the server has started.")
    : table("Slow commands", [["Command"], ["Time", true], ["Spent on"], ["Answered"], ["Client"]], rows))];
}

async function clients() {
  const [text] = await run(["CLIENT", "LIST"]);
  if (text instanceof Error) return [card("Clients", null, problem(text))];
  const all = text.trim().split("\n").map((line) => Object.fromEntries(line.split(" ").map((field) => {
    const at = field.indexOf("=");
    return [field.slice(0, at), field.slice(at + 1)];
  })));
  const address = ({ addr, "forwarded-for": forwarded }) => (forwarded ? `${forwarded} via ${addr}` : addr);
  const rows = all.map((client) => [
    client.name || address(client),
    client.name ? address(client) : "",
    client.user ?? "",
    client.cmd,
    duration(Number(client.idle) * 1000),
    duration(Number(client.age) * 1000),
    bytes(Number(client["tot-mem"] ?? 0)),
  ]);
  const columns = [["Client"], ["Address"], ["User"], ["Last command"], ["Idle for", true], ["Connected for", true], ["Memory", true]];
  return [card("Clients", `${whole.format(all.length)} connected to ${ownId()}`, table("Clients", columns, rows))];
}

/** A name that may contain any bytes. */
function label(name) {
  return typeof name === "object" ? name.encoded : String(name);
}

/** The pattern for keys that begin with these letters. */
function beginsWith(prefix) {
  return `${prefix.replace(/[\\*?[\]]/g, "\\$&")}*`;
}

async function keys() {
  const { base, query } = route();
  const [prefix, database, cursor] = [query.get("prefix") ?? "", query.get("db") ?? "0", query.get("from") ?? "0"];
  const submit = (event) => {
    event.preventDefault();
    const form = new FormData(event.currentTarget);
    location.hash = `#${base}/keys?${new URLSearchParams({ prefix: form.get("prefix"), db: form.get("db") })}`;
  };
  const form = h("form", { onsubmit: submit, role: "search" },
    h("label", {}, "Keys that begin with", h("input", { name: "prefix", value: prefix, autocomplete: "off", spellcheck: "false" })),
    h("label", {}, "Database", h("select", { name: "db" }, Array.from({ length: 16 }, (_, at) => h("option", { value: at, selected: String(at) === database }, at)))),
    h("button", {}, "Show"));
  const [selected, page] = await run(["SELECT", database], ["SCAN", cursor, "MATCH", beginsWith(prefix), "COUNT", KEYS_PER_PAGE]);
  const wrong = [selected, page].find((reply) => reply instanceof Error);
  if (wrong) return [card("Keys", null, form, problem(wrong))];
  const [next, found] = page;
  const rows = await describeKeys(database, found);
  const link = (from) => `#${base}/keys?${new URLSearchParams({ prefix, db: database, from })}`;
  return [card("Keys", "without their values", form,
    rows.length === 0
      ? h("p", {}, next === "0" ? "There are no such keys." : "There are no such keys in this part.")
      : table("Keys", [["Key"], ["Type"], ["Expires"], ["Memory", true]], rows),
    (next !== "0" || cursor !== "0") && h("nav", { class: "pages", "aria-label": "Pages" },
      cursor !== "0" && h("a", { href: link("0") }, "First page"),
      next !== "0" && h("a", { href: link(next) }, "Next page")))];
}

async function describeKeys(database, found) {
  const rows = [];
  for (let at = 0; at < found.length; at += 20) {
    const part = found.slice(at, at + 20);
    const short = part.filter((key) => label(key).length <= KEY_LETTERS_MAX);
    const [, ...replies] = await run(["SELECT", database],
      ...short.flatMap((key) => [["TYPE", key], ["PTTL", key], ["MEMORY", "USAGE", key]]));
    const shown = (reply, format) => (reply instanceof Error || reply === null ? "–" : format(reply));
    for (const key of part) {
      const place = short.indexOf(key) * 3;
      const [type, left, size] = place < 0 ? [null, null, null] : replies.slice(place, place + 3);
      rows.push([h("code", {}, label(key)), shown(type, String), shown(left, (ms) => (ms < 0 ? "never" : `in ${duration(ms)}`)), shown(size, bytes)]);
    }
  }
  return rows;
}
