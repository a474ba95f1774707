// The console shows what one server knows, and what the supervisor of its machine knows. It only reads: every action is a command to copy.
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

// What this port serves: "server" is /data, "machines" is /machines, and "groups" is the /data of each server of each group.
const CONTENTS = document.body.dataset.contents.split(" ");
const HAS_MACHINES = CONTENTS.includes("machines");
const HAS_GROUPS = CONTENTS.includes("groups");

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
// Why the user may not run SERVERS, if that user may still see the machines.
let denial = "";
// The path of the server from which the answer and the history come.
let source = null;
// The name and password of the user, as HTTP sends them. Only this tab knows them, also after it was loaded again.
const LOGIN = "login";
let login = stored();
// Why the user must log in. Until then, nothing is asked: too many wrong passwords would slow down all logins from this address.
let refusal = "";
let samples = [];
let events = [];
let historyAt = 0;
let historyError = null;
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

// ---------------------------------------------------------------- data

async function get(path) {
  const response = await fetch(new URL(path, location.origin), {
    signal: AbortSignal.timeout(ANSWER_MS_MAX),
    headers: login ? { Authorization: login } : {},
    // Otherwise, the browser would ask for the password itself, every two seconds.
    credentials: "omit",
  });
  if (!response.ok) throw new Error((await response.text()).trim());
  return response.json();
}

/** Runs commands on the server that is shown. Each result is a value, or an Error. */
async function run(...commands) {
  const query = commands.map((words) => words.map((word) => word?.encoded ?? encodeURIComponent(word)).join("+")).join("&");
  const replies = await get(`${route().base}/data?${query}`);
  return replies.map((reply) => ("error" in reply ? new Error(reply.error) : reply.ok));
}

/** On the port of a sharded machine, the views of a server begin with `base`, such as `/groups/2/servers/506644`. */
function route() {
  const [address, query] = location.hash.replace(/^#\/?/, "/").split("?");
  const [base = "", group, server] = (HAS_GROUPS && address.match(/^\/groups\/(\d+)\/servers\/(\d+)/)) || [];
  const showsServer = !HAS_GROUPS || base !== "";
  const path = showsServer ? address.slice(base.length + 1) : "";
  return { base, group, server: Number(server), showsServer, path, query: new URLSearchParams(query) };
}

function current() {
  const { path } = route();
  return VIEWS.find(([name]) => name === path) ?? VIEWS[0];
}

// ---------------------------------------------------------------- the first line

function ownId() {
  const id = cluster?.id ?? route().server;
  return id ? machineName(id) ?? `server ${id}` : "this server";
}

function serverName(id) {
  return machineName(id) ?? `Server ${id}`;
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
    await startAgain();
  };
  return card("Log in", "as a user of the database", h("form", { onsubmit: submit },
    h("label", {}, "User", h("input", { name: "user", value: "admin", autocomplete: "username", autocapitalize: "none", spellcheck: "false", required: true })),
    h("label", {}, "Password", h("input", { name: "password", type: "password", autocomplete: "current-password", required: true })),
    h("button", {}, "Log in")));
}

function logOut() {
  login = null;
  store(null);
  startAgain();
}

function verdict() {
  if (refusal) {
    return [login ? headline("bad", `The server refuses this login: ${refusal}`) : headline("quiet", "Log in to see the cluster"), loginForm()];
  }
  if (showsMachines()) return verdictOfMachines();
  const { group } = route();
  if (denial) return [headline("quiet", `Group ${group} on ${ownId()}`)];
  if (failure) {
    const members = machines?.groups[group - 1]?.members ?? cluster?.servers ?? [];
    const others = members.filter(otherConsole);
    return [
      headline("bad", `No answer from ${ownId()}: ${failure}`),
      cluster && h("p", {}, `Everything below was true at ${time(clusterAt)}, and may have changed.`),
      others.length > 0 && card("Look at the cluster through another server", null,
        h("ul", { class: "commands" }, others.map((server) => h("li", {}, consoleLink(server))))),
    ];
  }
  if (!cluster) return [headline("quiet", "Loading …")];
  // The first line already says everything about a problem without a command.
  const problems = allProblems().filter(({ text }) => !cluster.sentence.endsWith(text) || text.includes("`quorate"));
  // A server of an older version sends no tone.
  const kind = cluster.tone ?? (cluster.is_serving ? "quiet" : "bad");
  // Commands are in the list below.
  const sentence = cluster.is_serving ? cluster.sentence : cluster.sentence.replaceAll("`", "");
  return [
    headline(kind, sentence, cluster.group && ` (This is ${cluster.group}.)`),
    problems.length > 0 && card("Problems", "what is wrong, and what to do",
      h("ul", { class: "problems" }, problems.map(({ id, name, text }) =>
        h("li", { class: id === cluster.id && !cluster.is_serving ? "stops" : null },
          h("p", {}, h("strong", {}, OF_CLUSTER.includes(name) ? name : `${serverName(id)}: ${name}`)), advice(text))))),
  ];
}

// ---------------------------------------------------------------- views

/** The link to the same view of another server, if there is one. */
function otherConsole({ id, report }) {
  const { group, server: shown, path } = route();
  if (group) return id === shown ? "" : `#/groups/${group}/servers/${id}/${path}`;
  const own = cluster.servers.find((server) => server.id === cluster.id);
  const place = report?.http_address;
  // If each machine uses 127.0.0.1, the address would lead back to this one.
  return place && id !== cluster.id && place !== own?.report?.http_address ? `${location.protocol}//${place}/${location.hash}` : "";
}

function consoleLink(server) {
  const href = otherConsole(server);
  return href ? h("a", { href }, serverName(server.id)) : serverName(server.id);
}

function state(server) {
  if (!server.is_connected) return tag("bad", "no connection");
  if (server.is_silent) return tag("bad", "does not answer");
  if (server.report && !server.report.is_member) return tag("bad", "takes no part");
  if (server.report?.problems.some(({ name }) => !OF_CLUSTER.includes(name))) return tag("warn", "has a problem");
  return tag("good", "up");
}

function overview() {
  const { base, showsServer } = route();
  return [...(base ? [] : overviewOfMachines()), ...(showsServer ? overviewOfServers() : [])];
}

function overviewOfServers() {
  if (denial) return [card("Servers", null, problem(new Error(denial))), loginForm()];
  if (!cluster) return failure && showsMachines() ? [card("Servers", null, problem(new Error(failure)))] : [];
  const commit = Math.max(...cluster.servers.map(({ report }) => report?.commit ?? 0));
  const place = ({ id }) => machines?.machines.findIndex((machine) => machine.id === id) ?? 0;
  const rows = [...cluster.servers].sort((one, other) => place(one) - place(other)).map((server) => {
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
    databasesCard(cluster.databases, cluster.placement && `in group ${cluster.placement.group}`),
    !HAS_MACHINES && backupsCard(cluster.backups),
    HAS_MACHINES
      ? commandsOfMachines()
      : card("Commands", "copy them to a terminal; with passwords, set QUORATE_USER, QUORATE_PASSWORD and QUORATE_CA there", actions()),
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
  if (historyError) return [card("The last hour", null, problem(historyError))];
  if (samples.length === 0) return [card("The last hour", null, h("p", {}, "The first measurement comes 10 seconds after the start of the server."))];
  const latest = [...events].reverse().slice(0, 100);
  return [
    card("The last hour", cluster && `measured by ${ownId()}`, charts()),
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
  if (commands instanceof Error) return [card("Slow commands", null, problem(commands))];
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
  if (text instanceof Error) return [card("Clients", null, problem(text))];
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

function problem(error) {
  return h("p", { class: "bad" }, error.message);
}

// ---------------------------------------------------------------- the loop

let drawing = 0;

/** Draws everything but the view. */
function renderFrame() {
  const [name, title] = current();
  const { base, group, showsServer } = route();
  document.title = `${group ? `Group ${group}: ` : ""}${title} – Quorate`;
  const link = (href, text, isCurrent) => h("a", { href, "aria-current": isCurrent ? "page" : null }, text);
  show("views",
    HAS_GROUPS && link("#/", "Cluster", !base),
    showsServer && VIEWS.map(([path, text]) => link(`#${base}/${path}`, group && !path ? `Group ${group}` : text, path === name)));
  showCards("verdict", ...verdict());
  const [seer, at] = showsMachines() ? [machineName(machines?.id), machinesAt] : [cluster && ownId(), clusterAt];
  show("source",
    seer && !refusal && h("span", {}, `Seen by ${seer} at ${time(at)}`),
    login && !refusal && h("button", { type: "button", onclick: logOut }, "Log out"));
}

async function render() {
  const [, title, draw] = current();
  renderFrame();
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
  if (number === drawing) showCards("view", ...content);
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

function explain(error) {
  const reasons = { TypeError: "it cannot be reached", TimeoutError: "it does not answer in time" };
  return reasons[error.name] ?? error.message;
}

function refuse(error) {
  [, refusal = ""] = error.message.match(/^(?:NOAUTH|WRONGPASS|NOPERM) (.*)/) ?? [];
  if (refusal) store(null);
}

async function askServer() {
  const asked = source;
  const needsHistory = current()[0] === "activity" && Date.now() - historyAt >= HISTORY_POLL_MS;
  try {
    const [servers, history] = await run(["SERVERS"], ...(needsHistory ? [["HISTORY", last]] : []));
    // Another server may have been opened in the meantime.
    if (asked !== source) return;
    if (history) historyError = history instanceof Error ? history : null;
    if (history && !historyError) addHistory(JSON.parse(history));
    if (servers instanceof Error) throw servers;
    [cluster, clusterAt, failure] = [JSON.parse(servers), Date.now(), ""];
    store(login);
  } catch (error) {
    if (asked !== source) return;
    if (machines && error.message.startsWith("NOPERM ")) {
      [cluster, denial, failure] = [null, error.message, ""];
      store(login);
      return;
    }
    refuse(error);
    failure = explain(error);
  }
}

// The page must not change while the user drags over a text, or is about to click on a button.
let isPressed = false;

async function ask() {
  if (refusal) return;
  if (HAS_MACHINES) await askMachines();
  if (!refusal && route().showsServer) await askServer();
  if (isPressed) return;
  // The other views would run commands each time. They are loaded when they are opened.
  const [name] = current();
  if (name === "" || name === "activity" || refusal) await render();
  else renderFrame();
}

/** Forgets what a server has said. */
function forgetServer() {
  [cluster, failure, denial, samples, events, last, historyAt, historyError] = [null, "", "", [], [], 0, 0, null];
}

/** Asks again after a change of the user, who may have other permissions. */
async function startAgain() {
  // A question that is under way has the login from before.
  await polling;
  getSelection().removeAllRanges();
  forgetServer();
  [machines, machinesFailure, refusal] = [null, "", ""];
  await poll();
  await render();
}

async function loop() {
  if (!document.hidden) await poll();
  setTimeout(loop, POLL_MS);
}

addEventListener("hashchange", async () => {
  getSelection().removeAllRanges();
  historyAt = 0;
  if (source !== route().base) {
    source = route().base;
    forgetServer();
    // On the machine itself, the overview needs no login.
    if (refusal) [login, refusal] = [null, ""];
    show("view");
    // A server that hangs must not keep the overview from being shown.
    if (source) renderFrame();
    else await render();
    await polling;
  }
  await poll();
  await render();
  document.getElementById("content").focus();
});
addEventListener("pointerdown", (event) => { isPressed = event.button === 0; });
// A list of choices, or another window, takes the release of the button for itself.
for (const name of ["pointerup", "pointercancel", "blur", "change"]) addEventListener(name, () => { isPressed = false; });
addEventListener("pointermove", (event) => { isPressed &&= event.buttons !== 0; });
document.querySelector(".skip").onclick = (event) => {
  // The part after # names the view.
  event.preventDefault();
  document.getElementById("content").focus();
};
addEventListener("resize", () => current()[0] === "activity" && render());
document.addEventListener("visibilitychange", () => !document.hidden && poll());
source = route().base;
render().then(loop);
