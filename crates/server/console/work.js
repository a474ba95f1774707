// The view of what causes the work, with the figures of `quorate top`.
/* global h, card, table, whole, bytes, duration, runOn, route, problem, loginForm, machines */
/* exported work */
"use strict";

// The field of each table, its title, and the title of its first column.
const WORK_TABLES = [
  ["databases", "Databases", "Database"],
  ["users", "Users", "User"],
  ["clients", "Clients", "Client"],
  ["commands", "Commands", "Command"],
  ["scripts", "Scripts", "Script"],
  ["keys", "Keys", "Key"],
];
const WORK_SUMS = ["work_us", "commands", "bytes", "latency_us"];
const WORK_ROWS_MAX = 8;

/** Any server answers for its whole group. The result is the figures, or an Error. */
async function askForWork(base) {
  const [reply] = await runOn(base, ["LATENCY", "TOP"]).catch((error) => [error]);
  return reply instanceof Error ? reply : JSON.parse(reply);
}

async function workOfGroup({ number, leader, members }) {
  const asked = leader ?? members.find(({ is_up }) => is_up);
  const figures = asked ? await askForWork(`/groups/${number}/servers/${asked.id}`) : new Error(`group ${number} is down`);
  if (!(figures instanceof Error)) figures.causes = figures.causes.map((cause) => `Group ${number}: ${cause}`);
  return figures;
}

/** Adds up the rows that several groups have, and puts the most work first. */
function mergedRows(rows) {
  const merged = new Map();
  for (const row of rows) {
    const key = `${row.database} ${row.name}`;
    if (merged.has(key)) for (const sum of WORK_SUMS) merged.get(key)[sum] += row[sum];
    else merged.set(key, { ...row });
  }
  return [...merged.values()].sort((one, other) => other.work_us - one.work_us);
}

function workCard([field, title, column], groups) {
  const total = groups.flatMap(({ databases }) => databases).reduce((sum, row) => sum + row.work_us, 0) || 1;
  const isOfDatabases = field === "databases";
  const cells = (row) => {
    const percent = Math.min(100, (100 * row.work_us) / total);
    const bar = h("span", { class: "quiet" });
    bar.style.width = `${percent.toFixed(1)}%`;
    const count = Math.max(1, row.commands);
    return [
      isOfDatabases ? `Database ${row.name}` : [h("code", {}, row.name), "database" in row && h("small", { class: "quiet" }, ` in database ${row.database}`)],
      [`${Math.round(percent)} %`, h("div", { class: "meter", "aria-hidden": "true" }, bar)],
      whole.format(row.commands),
      duration(row.latency_us / count / 1000),
      bytes(row.bytes / count),
    ];
  };
  const rows = mergedRows(groups.flatMap((group) => group[field])).slice(0, isOfDatabases ? undefined : WORK_ROWS_MAX);
  const columns = [[column], ["Work", true], ["Commands/s", true], ["Latency", true], ["Size", true]];
  return rows.length > 0 && card(title, null, h("div", { class: "work" }, table(title, columns, rows.map(cells))));
}

function loadCard(servers) {
  const columns = [["Server"], ["Processor", true], ["Sync", true], ["Connections", true], ["New/s", true], ["Waiting", true]];
  const cells = (server) => [
    server.address,
    `${server.processor_percent} %`,
    server.sync_us ? duration(server.sync_us / 1000) : "–",
    ...[server.connections, server.new_connections, server.waiting].map((count) => whole.format(count)),
  ];
  return servers.length > 0 && card("Servers", "100 % is one core", table("Servers", columns, servers.map(cells)));
}

async function work() {
  const { base, showsServer } = route();
  const answers = await Promise.all(showsServer ? [askForWork(base)] : (machines?.groups ?? []).map(workOfGroup));
  const groups = answers.filter((answer) => !(answer instanceof Error));
  const errors = [...new Set(answers.filter((answer) => answer instanceof Error).map(({ message }) => message))];
  const [causes, missing, servers] = ["causes", "missing", "servers"].map((field) => groups.flatMap((group) => group[field]));
  let remark = causes.length === 0 && "Nothing stands out.";
  if (missing.length > 0) remark = `No figures from ${missing.join(", ")}.`;
  if (servers.length === 0) remark = errors.length === 0 && "The servers begin to measure …";
  return [
    card("What stands out", "in the last second",
      [...causes, remark].filter(Boolean).map((text) => h("p", { class: "cause" }, text)),
      errors.map((message) => problem({ message }))),
    // On the machine itself, the overview needs no login, but this view does.
    !showsServer && errors.some((message) => /^(NOAUTH|WRONGPASS) /.test(message)) && loginForm(),
    ...WORK_TABLES.map((names) => workCard(names, groups)),
    loadCard(servers),
  ];
}
