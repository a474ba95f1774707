// The console shows what one server knows, and what the supervisor of its machine knows. It only reads: every action is a command to copy.
"use strict";

const POLL_MS = 2000;
const REPORT_AGE_MS_MAX = 1500;
const HISTORY_POLL_MS = 10000;
// More than the time after which a server without a leader gives up.
const ANSWER_MS_MAX = 9000;

// What this port serves: "server" is /data, "machines" is /machines, and "groups" is the /data of each server of each group.
const CONTENTS = document.body.dataset.contents.split(" ");
const HAS_MACHINES = CONTENTS.includes("machines");
const HAS_GROUPS = CONTENTS.includes("groups");

const VIEWS = [
  ["", "Overview", overview],
  ["top", "Top", work],
  ["activity", "Activity", activity],
  ["slow", "Slow commands", slow],
  ["clients", "Clients", clients],
  ["keys", "Keys", keys],
];

// The latest answer to SERVERS, and when it came.
let cluster = null;
let clusterAt = 0;
// The highest commit index in each of the latest answers.
let commits = [];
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
function run(...commands) {
  return runOn(route().base, ...commands);
}

async function runOn(base, ...commands) {
  const query = commands.map((words) => words.map((word) => word?.encoded ?? encodeURIComponent(word)).join("+")).join("&");
  const replies = await get(`${base}/data?${query}`);
  return replies.map((reply) => ("error" in reply ? new Error(reply.error) : reply.ok));
}

/** On the port of a sharded machine, the views of a server begin with `base`, such as `/groups/2/servers/506644`. */
function route() {
  const [address, query] = location.hash.replace(/^#\/?/, "/").split("?");
  const [base = "", group, server] = (HAS_GROUPS && address.match(/^\/groups\/(\d+)\/servers\/(\d+)/)) || [];
  const showsServer = !HAS_GROUPS || base !== "";
  const path = showsServer || address === "/top" ? address.slice(base.length + 1) : "";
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
  const kind = cluster.tone;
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
  // The reports are up to a second old, so each is compared with what was committed some seconds ago.
  const settled = commits.findLast(({ at }) => at <= clusterAt - REPORT_AGE_MS_MAX)?.commit ?? 0;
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
      counted(Math.max(0, (isGone ? commits.at(-1).commit : settled) - report.applied), "entry", "entries"),
      report.disk_free_bytes ? bytes(report.disk_free_bytes) : "–",
      [bytes(report.memory_bytes), report.memory_bytes_max > 0 && h("small", {}, `of ${bytes(report.memory_bytes_max)}`)],
      whole.format(report.clients),
      report.version,
      id === cluster.id ? "this server" : heard < 3000 ? "now" : `${duration(heard)} ago`,
    ];
  });
  const columns = [["Server"], ["State"], ["Role"], ["Behind", true], ["Disk free", true], ["Memory", true], ["Clients", true], ["Version"], ["Last contact"]];
  // With one group, the table of the machines stands above this one.
  const isShown = (_, at) => !(machines && !HAS_GROUPS && ["Disk free", "Memory", "Version"].includes(columns[at][0]));
  const own = cluster.servers.find(({ id }) => id === cluster.id)?.report;
  return [
    card("Servers", counted(own?.keys ?? 0, "key", "keys"), table("Servers", columns.filter(isShown), rows.map((row) => row.filter(isShown)))),
    databasesCard(cluster.databases, cluster.placement && `in group ${cluster.placement.group}`),
    indexesCard(cluster.search),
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
    HAS_GROUPS && link("#/", "Cluster", !base && !name),
    !showsServer && link("#/top", "Top", name === "top"),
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
    // The server has started again. What it has said before stays in the charts.
    last = 0;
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
    commits = [...commits.slice(-3), { at: clusterAt, commit: Math.max(...cluster.servers.map(({ report }) => report?.commit ?? 0)) }];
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
  if (["", "top", "activity"].includes(name) || refusal) await render();
  else renderFrame();
}

/** Forgets what a server has said. */
function forgetServer() {
  commits = [];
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
