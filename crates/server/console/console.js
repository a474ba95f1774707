// The console shows what one server knows. It only reads: every action is a command to copy.
"use strict";

const POLL_MS = 2000;
const HISTORY_POLL_MS = 10000;
// More than the time after which a server without a leader gives up.
const ANSWER_MS_MAX = 9000;
const HOUR_MS = 3600000;
// A server that has just started gets a shorter time axis.
const AXIS_MS_MIN = 600000;
const KEYS_PER_PAGE = 50;
// Longer keys are listed without their type, because they would not fit into an address.
const KEY_LETTERS_MAX = 500;

const VIEWS = [
  ["", "Overview", overview],
  ["activity", "Activity", activity],
  ["slow", "Slow commands", slow],
  ["clients", "Clients", clients],
  ["keys", "Keys", keys],
];

// The latest answer to SERVERS, and when it came.
let cluster = null;
let clusterAt = 0;
let failure = "";
// The name and password of the user, as HTTP sends them. Only this tab knows them, also after it was loaded again.
const LOGIN = "login";
let login = stored();
// Why the user must log in. Until then, nothing is asked: too many wrong passwords would slow down all logins from this address.
let refusal = "";
let samples = [];
let events = [];
let historyAt = 0;
// The number of the last part of the history.
let last = 0;

function stored() {
  try {
    return sessionStorage.getItem(LOGIN);
  } catch {
    // The browser stores nothing for this page.
    return null;
  }
}

/** Keeps the login for this tab, or forgets it. */
function store(text) {
  try {
    if (text) sessionStorage.setItem(LOGIN, text);
    else sessionStorage.removeItem(LOGIN);
  } catch {
    // Then people log in again after they have loaded the page again.
  }
}

// ---------------------------------------------------------------- elements

/** Makes an element: tag, attributes, children. Texts become text nodes, so nothing can inject markup. */
function h(tag, attributes = {}, ...children) {
  const isDrawing = ["svg", "path", "line", "text", "g", "rect", "circle", "title", "polygon"].includes(tag);
  const element = isDrawing ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element[name] = value;
    else if (value !== null && value !== undefined && value !== false) element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false));
  return element;
}

/** Changes `old` to look like `next`, but keeps equal elements, so that the focus and the selection survive. */
function morph(old, next) {
  if (old.nodeType !== next.nodeType || old.nodeName !== next.nodeName) return old.replaceWith(next);
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== next.data) old.data = next.data;
    return undefined;
  }
  for (const { name } of [...old.attributes]) if (!next.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  for (const { name, value } of next.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  for (const handler of ["onclick", "onsubmit", "onpointermove", "onpointerleave"]) old[handler] = next[handler];
  if (old.style.cssText !== next.style.cssText) old.style.cssText = next.style.cssText;
  const before = [...old.childNodes];
  const after = [...next.childNodes];
  after.forEach((child, at) => (before[at] ? morph(before[at], child) : old.append(child)));
  before.slice(after.length).forEach((child) => child.remove());
  return undefined;
}

function show(id, ...children) {
  const old = document.getElementById(id);
  const next = old.cloneNode(false);
  next.append(...children.flat().filter(Boolean));
  morph(old, next);
}

const SHAPES = {
  good: ["path", { d: "M12 2a10 10 0 1 0 0 20 10 10 0 0 0 0-20Zm-1.5 14.5-4-4 1.4-1.4 2.6 2.6 5.6-5.6 1.4 1.4Z" }],
  warn: ["path", { d: "M12 2 1 21h22L12 2Zm-1 7h2v6h-2V9Zm0 8h2v2h-2v-2Z" }],
  bad: ["path", { d: "M8 2h8l6 6v8l-6 6H8l-6-6V8l6-6Zm.5 5.1L7.1 8.5l3.5 3.5-3.5 3.5 1.4 1.4 3.5-3.5 3.5 3.5 1.4-1.4-3.5-3.5 3.5-3.5-1.4-1.4-3.5 3.5-3.5-3.5Z" }],
};

/** A sign whose shape has a meaning, too, not only its colour. */
function sign(kind) {
  const [tag, attributes] = SHAPES[kind];
  return h("svg", { viewBox: "0 0 24 24", fill: "currentColor", "aria-hidden": "true" }, h(tag, attributes));
}

function tag(kind, text) {
  return h("span", { class: `tag ${kind}` }, sign(kind), text);
}

function card(title, aside, ...children) {
  return h("section", { class: "card" }, h("header", {}, h("h2", {}, title), aside && h("span", { class: "quiet small" }, aside)), ...children);
}

/** Columns are `[title, isNumber]`. The first cell of a row is its heading. */
function table(label, columns, rows) {
  const cell = (content, at) => at === 0
    ? h("th", { scope: "row" }, content)
    : h("td", { class: columns[at][1] ? "number" : null, "data-label": columns[at][0] }, h("div", {}, content));
  return h("table", { "aria-label": label },
    h("thead", {}, h("tr", {}, columns.map(([title, isNumber]) => h("th", { scope: "col", class: isNumber ? "number" : null }, title)))),
    h("tbody", {}, rows.map((row) => h("tr", {}, row.map(cell)))));
}

function command(text) {
  const copy = async (event) => {
    const button = event.currentTarget;
    try {
      await navigator.clipboard.writeText(text);
      button.textContent = "Copied";
    } catch {
      // Without encryption, browsers allow only the old way.
      const range = document.createRange();
      range.selectNodeContents(button.previousElementSibling);
      getSelection().removeAllRanges();
      getSelection().addRange(range);
      button.textContent = document.execCommand("copy") ? "Copied" : "Selected";
    }
  };
  return h("div", { class: "command" }, h("code", {}, text), h("button", { type: "button", onclick: copy, "aria-label": `Copy: ${text}` }, "Copy"));
}

/** A text in which commands stand between backticks. */
function advice(text) {
  const parts = text.split("`");
  const commands = parts.filter((part, at) => at % 2 === 1 && part.startsWith("quorate ") && !part.endsWith("--help"));
  return [h("p", {}, parts.map((part, at) => (at % 2 ? h("code", {}, part) : part))), commands.map(command)];
}

// ---------------------------------------------------------------- numbers

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const counted = (count, one, several) => `${whole.format(count)} ${count === 1 ? one : several}`;

function bytes(count) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  for (; count >= 1024 && unit < units.length - 1; unit += 1) count /= 1024;
  return `${count >= 10 || unit === 0 ? Math.round(count) : count.toFixed(1)} ${units[unit]}`;
}

function duration(ms) {
  if (ms > 0 && ms < 1) return `${ms.toFixed(2)} ms`;
  if (ms < 1000) return `${Number(ms < 10 ? ms.toFixed(1) : Math.round(ms))} ms`;
  const seconds = Math.round(ms / 1000);
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86400)} days`;
}

function time(ms) {
  return new Date(ms).toLocaleTimeString("en-GB");
}

// ---------------------------------------------------------------- data

/** Runs commands. Each result is a value, or an Error. */
async function run(...commands) {
  const query = commands.map((words) => words.map((word) => word?.encoded ?? encodeURIComponent(word)).join("+")).join("&");
  const response = await fetch(new URL(`/data?${query}`, location.origin), {
    signal: AbortSignal.timeout(ANSWER_MS_MAX),
    headers: login ? { Authorization: login } : {},
    // Otherwise, the browser would ask for the password itself, every two seconds.
    credentials: "omit",
  });
  if (!response.ok) throw new Error((await response.text()).trim());
  return (await response.json()).map((reply) => ("error" in reply ? new Error(reply.error) : reply.ok));
}

function route() {
  const [path, query] = location.hash.replace(/^#\/?/, "").split("?");
  return { path, query: new URLSearchParams(query) };
}

function current() {
  const { path } = route();
  return VIEWS.find(([name]) => name === path) ?? VIEWS[0];
}

// ---------------------------------------------------------------- the first line

function ownId() {
  return cluster ? `server ${cluster.id}` : "this server";
}

// Problems that do not belong to the server that reports them.
const OF_CLUSTER = ["no-majority", "no-leader", "servers-missing"];

function allProblems() {
  const heard = cluster.servers.filter(({ is_connected, is_silent, report }) => is_connected && !is_silent && report);
  const all = heard.flatMap(({ id, report }) => report.problems.map((problem) => ({ id, ...problem })));
  const own = all.filter(({ id }) => id === cluster.id);
  // The others often report the same about the cluster.
  const known = new Set(own.map(({ name }) => name));
  return [...own, ...all.filter(({ id, name }) => id !== cluster.id && !(OF_CLUSTER.includes(name) && known.has(name)))];
}

function loginForm() {
  const submit = async (event) => {
    event.preventDefault();
    const form = new FormData(event.currentTarget);
    const letters = new TextEncoder().encode(`${form.get("user")}:${form.get("password")}`);
    login = `Basic ${btoa(String.fromCharCode(...letters))}`;
    refusal = "";
    await poll();
    await render();
  };
  return card("Log in", "as a user of the database", h("form", { onsubmit: submit },
    h("label", {}, "User", h("input", { name: "user", value: "admin", autocomplete: "username", autocapitalize: "none", spellcheck: "false", required: true })),
    h("label", {}, "Password", h("input", { name: "password", type: "password", autocomplete: "current-password", required: true })),
    h("button", {}, "Log in")));
}

function verdict() {
  if (refusal) {
    const why = login ? `The server refuses this login: ${refusal}` : "Log in to see the cluster";
    return [h("h1", { class: `verdict ${login ? "bad" : "quiet"}` }, login && sign("bad"), why), loginForm()];
  }
  if (failure) {
    const others = cluster?.servers.filter(otherConsole) ?? [];
    return [
      h("h1", { class: "verdict bad" }, sign("bad"), `No answer from ${ownId()}: ${failure}`),
      cluster && h("p", {}, `Everything below was true at ${time(clusterAt)}, and may have changed.`),
      others.length > 0 && card("Look at the cluster through another server", null,
        h("ul", { class: "commands" }, others.map((server) => h("li", {}, consoleLink(server))))),
    ];
  }
  if (!cluster) return [h("h1", { class: "verdict quiet" }, "Loading …")];
  // The first line already says everything about a problem without a command.
  const problems = allProblems().filter(({ text }) => !cluster.sentence.endsWith(text) || text.includes("`quorate"));
  const kind = !cluster.is_serving ? "bad" : cluster.sentence.startsWith("Healthy") ? "good" : "warn";
  // Commands are in the list below.
  const sentence = cluster.is_serving ? cluster.sentence : cluster.sentence.replaceAll("`", "");
  return [
    h("h1", { class: `verdict ${kind}` }, sign(kind), h("span", {}, sentence, cluster.group && ` (This is ${cluster.group}.)`)),
    problems.length > 0 && card("Problems", "what is wrong, and what to do",
      h("ul", { class: "problems" }, problems.map(({ id, name, text }) =>
        h("li", { class: id === cluster.id && !cluster.is_serving ? "stops" : null },
          h("p", {}, h("strong", {}, OF_CLUSTER.includes(name) ? name : `Server ${id}: ${name}`)), advice(text))))),
  ];
}

// ---------------------------------------------------------------- views

/** The address of the console of another server. If each machine uses 127.0.0.1, it would lead back to this one. */
function otherConsole({ id, report }) {
  const own = cluster.servers.find((server) => server.id === cluster.id);
  const place = report?.http_address;
  return id !== cluster.id && place !== own?.report?.http_address ? place : "";
}

function consoleLink(server) {
  const name = `Server ${server.id}`;
  const place = otherConsole(server);
  return place ? h("a", { href: `${location.protocol}//${place}/${location.hash}` }, name) : name;
}

function state(server) {
  if (!server.is_connected) return tag("bad", "no connection");
  if (server.is_silent) return tag("bad", "does not answer");
  if (server.report && !server.report.is_member) return tag("bad", "takes no part");
  if (server.report?.problems.some(({ name }) => !OF_CLUSTER.includes(name))) return tag("warn", "has a problem");
  return tag("good", "up");
}

function overview() {
  if (!cluster) return [];
  const commit = Math.max(...cluster.servers.map(({ report }) => report?.commit ?? 0));
  const rows = cluster.servers.map((server) => {
    const { id, report, heard_ms: heard } = server;
    const name = [consoleLink(server), h("small", { class: "quiet" }, h("br"), report?.address ?? server.address ?? "")];
    if (!report) return [name, state(server), "unknown", "–", "–", "–", "–", "–", "never"];
    const isGone = !server.is_connected || server.is_silent;
    const role = `${isGone ? "was " : ""}${server.is_voter ? report.role : "not a member"}`;
    return [
      name,
      state(server),
      [role, h("small", {}, `term ${report.term}`)],
      counted(Math.max(0, commit - report.applied), "entry", "entries"),
      report.disk_free_bytes ? bytes(report.disk_free_bytes) : "–",
      [bytes(report.memory_bytes), report.memory_bytes_max > 0 && h("small", {}, `of ${bytes(report.memory_bytes_max)}`)],
      whole.format(report.clients),
      report.version,
      id === cluster.id ? "this server" : heard < 3000 ? "now" : `${duration(heard)} ago`,
    ];
  });
  const columns = [["Server"], ["State"], ["Role"], ["Behind", true], ["Disk free", true], ["Memory", true], ["Clients", true], ["Version"], ["Last contact"]];
  const own = cluster.servers.find(({ id }) => id === cluster.id)?.report;
  return [
    card("Servers", counted(own?.keys ?? 0, "key", "keys"), table("Servers", columns, rows)),
    card("Commands", "copy them to a terminal; with passwords, set QUORATE_USER, QUORATE_PASSWORD and QUORATE_CA there", actions()),
  ];
}

function actions() {
  // Anything else could be a command of its own.
  const isAddress = ({ report }) => /^[\w.:[\]-]+$/.test(report?.address ?? "");
  // With sharding, the commands take the ports of the settings, and add the offset of each group themselves.
  const { placement } = cluster;
  const ofMachine = ({ report }) => report.address.replace(/\d+$/, (port) => port - (placement?.port_offset ?? 0));
  const servers = `--servers ${cluster.servers.filter(isAddress).map(ofMachine).join(",")}`;
  const allGroups = placement ? `--groups ${placement.groups} ${servers}` : servers;
  const thisGroup = placement ? `--group ${placement.group} ${servers}` : servers;
  const follower = cluster.servers.find(({ id, is_voter, is_connected, is_silent, report }) =>
    is_voter && is_connected && !is_silent && report && report.leader !== id);
  const down = cluster.servers.find(({ is_voter, is_connected, is_silent }) => is_voter && (!is_connected || is_silent));
  const list = [
    ["Show this overview in a terminal", `quorate status --watch ${allGroups}`],
    [placement ? "Take a backup of all groups" : "Take a backup", `quorate backup --out backup.snap ${allGroups}`],
    follower && [`Make server ${follower.id} the leader`, `quorate members transfer ${follower.id} ${thisGroup}`],
    down && [`Only if server ${down.id} has lost its data: start it with an empty data directory, then`, `quorate members rebuild ${down.id} ${thisGroup}`],
  ];
  return h("ul", { class: "commands" }, list.filter(Boolean).map(([title, text]) => h("li", {}, title, command(text))));
}

const CALM = ["started", "problem-ended", "leader-changed"];

function activity() {
  if (samples.length === 0) return [card("The last hour", null, h("p", {}, "The first measurement comes 10 seconds after the start of the server."))];
  const latest = [...events].reverse().slice(0, 100);
  return [
    card("The last hour", cluster && `measured by server ${cluster.id}`, charts()),
    card("Events", "the latest first", latest.length === 0
      ? h("p", {}, "Nothing has happened.")
      : h("ul", { class: "events" }, latest.map(({ time_ms: at, event, text }) =>
        h("li", {}, h("span", { class: "quiet" }, `${time(at)}  `), h("strong", {}, event.replace("-", " ")), h("br"), text)))),
  ];
}

const CHARTS = [
  ["Commands per second", (value) => whole.format(value), [["commands_per_s", ""]]],
  ["Time until the answer", (value) => duration(value / 1000), [["p99_us", "99 %:"], ["median_us", "50 %:"]]],
  ["Time to sync the log", (value) => duration(value / 1000), [["sync_p99_us", "99 %:"]]],
  ["Free disk space", bytes, [["disk_free_bytes", ""]]],
];

// The time under the pointer.
let pointed = null;

function charts() {
  const width = Math.max(280, (document.getElementById("view").clientWidth || 800) - 42);
  const [height, gap, top] = [72, 46, 30];
  const now = Math.max(Date.now(), samples.at(-1).time_ms);
  const span = Math.min(HOUR_MS, Math.max(AXIS_MS_MIN, now - samples[0].time_ms));
  const x = (at) => ((at - (now - span)) / span) * width;
  const total = top + CHARTS.length * (height + gap);
  const shown = events.filter(({ time_ms: at }) => at > now - span);
  const nearest = pointed === null ? samples.at(-1)
    : samples.reduce((best, sample) => (Math.abs(x(sample.time_ms) - pointed) < Math.abs(x(best.time_ms) - pointed) ? sample : best));
  const drawn = CHARTS.map(([title, format, lines], number) => {
    const base = top + number * (height + gap) + height;
    const high = Math.max(1, ...samples.flatMap((sample) => lines.map(([field]) => sample[field]))) * 1.1;
    const y = (value) => base - (value / high) * height;
    const points = (field) => samples.map((sample) => `${x(sample.time_ms).toFixed(1)},${y(sample[field]).toFixed(1)}`);
    // Both values do not fit on a phone.
    const values = lines.slice(0, width < 500 ? 1 : 2).map(([field, label]) => `${label} ${format(nearest[field])}`.trim()).join(", ");
    const area = points(lines[0][0]);
    return h("g", {},
      h("text", { class: "title", x: 0, y: base - height - 10 }, title),
      h("text", { class: "value", x: width, y: base - height - 10, "text-anchor": "end" }, values),
      h("line", { class: "grid", x1: 0, x2: width, y1: base, y2: base }),
      h("line", { class: "grid", x1: 0, x2: width, y1: base - height, y2: base - height }),
      h("path", { class: "area", d: `M${x(samples[0].time_ms).toFixed(1)},${base}L${area.join("L")}L${x(samples.at(-1).time_ms).toFixed(1)},${base}Z` }),
      lines.map(([field], at) => h("path", { class: at ? "line second" : "line", d: `M${points(field).join("L")}` })));
  });
  const bottom = total - gap;
  const isCalm = ({ event }) => CALM.includes(event);
  const marks = shown.sort((one, other) => isCalm(other) - isCalm(one)).map(({ time_ms: at, event, text }) => {
    const calm = CALM.includes(event) ? " calm" : "";
    const shape = event === "leader-changed" ? `${x(at)},4 ${x(at) + 5},9 ${x(at)},14 ${x(at) - 5},9` : `${x(at) - 5},13 ${x(at) + 5},13 ${x(at)},4`;
    return h("g", {}, h("title", {}, `${time(at)} ${event}: ${text}`),
      h("line", { class: `event${calm}`, x1: x(at), x2: x(at), y1: 14, y2: bottom }), h("polygon", { class: `mark${calm}`, points: shape }));
  });
  const minutes = [2, 5, 10, 20].find((step) => span / step / 60000 <= width / 90) ?? 30;
  const step = minutes * 60000;
  const ticks = [];
  for (let at = Math.ceil((now - span) / step) * step; at <= now; at += step) {
    const label = new Date(at).toLocaleTimeString("en-GB", { hour: "2-digit", minute: "2-digit" });
    if (x(at) > 18 && x(at) < width - 18) ticks.push(h("text", { x: x(at), y: bottom + 18, "text-anchor": "middle" }, label));
  }
  const move = (event) => {
    pointed = event.clientX - event.currentTarget.getBoundingClientRect().left;
    render();
  };
  const leave = () => {
    pointed = null;
    render();
  };
  const summary = CHARTS.map(([title, format, [[field]]]) => `${title}: ${format(samples.at(-1)[field])}`).join("; ");
  return h("div", { class: "charts" },
    h("svg", { viewBox: `0 0 ${width} ${bottom + 26}`, role: "img", "aria-label": summary, onpointermove: move, onpointerleave: leave },
      marks, drawn, ticks,
      pointed !== null && h("line", { class: "cursor", x1: x(nearest.time_ms), x2: x(nearest.time_ms), y1: 14, y2: bottom })),
    h("p", { class: "quiet small" }, pointed === null ? "▲ a problem or a start, ◆ a new leader" : `at ${time(nearest.time_ms)}`));
}

const PARTS = ["queue", "disk", "replication", "execution"];

async function slow() {
  const [commands] = await run(["SLOWLOG", "GET", "50"]);
  if (commands instanceof Error) return [problem(commands)];
  const rows = commands.map(([, seconds, took, words, address, name]) => {
    const parts = String(words[2] ?? "").match(/\d+/g)?.map(Number);
    const total = parts?.reduce((sum, part) => sum + part, 0) || 1;
    const bar = parts && h("div", { class: "parts", "aria-hidden": "true" }, parts.map((part) => {
      const piece = h("span");
      piece.style.flexGrow = part / total;
      return piece;
    }));
    return [
      h("code", {}, `${label(words[0]).toUpperCase()} ${label(words[1] ?? "")}`),
      duration(took / 1000),
      parts ? [bar, h("small", {}, PARTS.map((part, at) => `${part} ${duration(parts[at])}`).join(", "))] : "a read",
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
  if (text instanceof Error) return [problem(text)];
  const all = text.trim().split("\n").map((line) => Object.fromEntries(line.split(" ").map((field) => {
    const at = field.indexOf("=");
    return [field.slice(0, at), field.slice(at + 1)];
  })));
  const rows = all.map((client) => [
    client.name || client.addr,
    client.name ? client.addr : "",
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
  const { query } = route();
  const [prefix, database, cursor] = [query.get("prefix") ?? "", query.get("db") ?? "0", query.get("from") ?? "0"];
  const submit = (event) => {
    event.preventDefault();
    const form = new FormData(event.currentTarget);
    location.hash = `#/keys?${new URLSearchParams({ prefix: form.get("prefix"), db: form.get("db") })}`;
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
  const link = (from) => `#/keys?${new URLSearchParams({ prefix, db: database, from })}`;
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

function problem(error) {
  return h("p", { class: "bad" }, error.message);
}

// ---------------------------------------------------------------- the loop

let drawing = 0;

async function render() {
  const [name, title, draw] = current();
  document.title = `${title} – Quorate`;
  show("views", VIEWS.map(([path, label]) => h("a", { href: `#/${path}`, "aria-current": path === name ? "page" : null }, label)));
  show("verdict", ...verdict());
  show("source", cluster ? `Seen by server ${cluster.id} at ${time(clusterAt)}` : "");
  const number = (drawing += 1);
  if (refusal) {
    show("view");
    return;
  }
  let content;
  try {
    content = await draw();
  } catch (error) {
    content = [card(title, null, problem(error))];
  }
  // Another view may have been opened in the meantime.
  if (number === drawing) show("view", ...content);
}

function addHistory(page) {
  if (page.last < last) {
    // The server has started again.
    [last, samples, events] = [0, [], []];
    return;
  }
  samples = [...samples, ...page.samples].slice(-360);
  events = [...events, ...page.events].slice(-500);
  [last, historyAt] = [page.last, Date.now()];
}

let polling = null;

/** Asks the server, unless a question is under way. */
function poll() {
  polling ??= ask().finally(() => { polling = null; });
  return polling;
}

async function ask() {
  if (refusal) return;
  const needsHistory = current()[0] === "activity" && Date.now() - historyAt >= HISTORY_POLL_MS;
  try {
    const [servers, history] = await run(["SERVERS"], ...(needsHistory ? [["HISTORY", last]] : []));
    if (servers instanceof Error) throw servers;
    [cluster, clusterAt, failure] = [JSON.parse(servers), Date.now(), ""];
    store(login);
    if (history && !(history instanceof Error)) {
      addHistory(JSON.parse(history));
    }
  } catch (error) {
    [, refusal = ""] = error.message.match(/^(?:NOAUTH|WRONGPASS|NOPERM) (.*)/) ?? [];
    if (refusal) store(null);
    const reasons = { TypeError: "it cannot be reached", TimeoutError: "it does not answer in time" };
    failure = reasons[error.name] ?? error.message;
  }
  // The other views would run commands each time. They are loaded when they are opened.
  const [name] = current();
  if (name === "" || name === "activity") await render();
  else {
    show("verdict", ...verdict());
    show("source", cluster ? `Seen by server ${cluster.id} at ${time(clusterAt)}` : "");
  }
}

async function loop() {
  if (!document.hidden) await poll();
  setTimeout(loop, POLL_MS);
}

addEventListener("hashchange", async () => {
  historyAt = 0;
  await poll();
  await render();
  document.getElementById("content").focus();
});
addEventListener("resize", () => current()[0] === "activity" && render());
document.addEventListener("visibilitychange", () => !document.hidden && poll());
render().then(loop);
