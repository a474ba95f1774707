// The views of what the supervisors know: all machines and groups of the cluster.
"use strict";

// The latest answer from /machines, and when it came.
let machines = null;
let machinesAt = 0;
let machinesFailure = "";

const KINDS_OF_MACHINES = { up: "good", empty: "good", down: "bad" };

async function askMachines() {
  try {
    [machines, machinesAt, machinesFailure] = [await get("/machines"), Date.now(), ""];
    if (!route().showsServer) store(login);
  } catch (error) {
    machinesFailure = explain(error);
    // With one group, a user without the permission for INFO may still see the server.
    if (!HAS_GROUPS && error.message.startsWith("NOPERM ")) machines = null;
    else refuse(error);
  }
}

/** The host name of the machine with this node id, if it is known. */
function machineName(id) {
  return machines?.machines.find((machine) => machine.id === id)?.name;
}

/** Whether the first line and the problems are those of the supervisor, and not those of a server. */
function showsMachines() {
  if (!HAS_GROUPS) return machines !== null;
  return !route().base || machinesFailure !== "";
}

function machineLink({ name, report }) {
  return report?.console ? h("a", { href: report.console }, name) : name;
}

function verdictOfMachines() {
  if (machinesFailure) {
    const others = machines?.machines.filter(({ report }) => report?.console) ?? [];
    return [
      headline("bad", `No answer from ${machineName(machines?.id) ?? "this machine"}: ${machinesFailure}`),
      machines && h("p", {}, `Everything below was true at ${time(machinesAt)}, and may have changed.`),
      others.length > 0 && card("Look at the cluster through another machine", null,
        h("ul", { class: "commands" }, others.map((machine) => h("li", {}, machineLink(machine))))),
    ];
  }
  if (!machines) return [headline("quiet", "Loading …")];
  const { verdict, tone, problems } = machines;
  return [
    headline(tone, verdict.replaceAll("`", "")),
    problems.length > 0 && card("Problems", "what is wrong, and what to do",
      h("ul", { class: "problems" }, problems.map((text) => h("li", {}, advice(text))))),
  ];
}

/** A figure that a machine may not know. */
function figure(value, format) {
  return value === null || value === undefined ? "–" : h("span", { class: "figure" }, format(value));
}

function latency(us) {
  return figure(us, (value) => duration(value / 1000));
}

/** Data that may be evicted is no cause for a warning. */
function memory({ memory_bytes: used, memory_bytes_max: most }, evicts = false) {
  if (most === 0) return figure(used, bytes);
  const bar = h("span", { class: evicts || used < 0.75 * most ? "good" : used < 0.9 * most ? "warn" : "bad" });
  bar.style.width = `${Math.min(100, (100 * used) / most).toFixed(1)}%`;
  return [h("span", { class: "figure" }, `${bytes(used)} of ${bytes(most)}`), h("div", { class: "meter", "aria-hidden": "true" }, bar)];
}

function machineRow(machine) {
  const { id, state, groups, leads, report } = machine;
  const notes = [id === machines.id && "this machine", report?.zone && `zone ${report.zone}`].filter(Boolean).join(", ");
  const sharded = [
    !report ? "–" : report.is_proxy_down ? tag("bad", "down") : tag("good", "up"),
    groups.join(", ") || "–",
    leads.join(", ") || "–",
  ];
  return [
    [machineLink(machine), notes && h("small", { class: "quiet" }, h("br"), notes)],
    tag(KINDS_OF_MACHINES[state] ?? "warn", state),
    ...(HAS_GROUPS ? sharded : []),
    report ? memory(report) : "–",
    figure(report?.disk_free_bytes, bytes),
    latency(report?.latency_p99_us),
    report?.version ?? "–",
  ];
}

function groupRow({ number, state, tone, leader, members, move, commands_per_s: commands, latency_p99_us: us, databases }) {
  const path = ({ id }) => `#/groups/${number}/servers/${id}/`;
  const opened = leader ?? members.find(({ is_up }) => is_up) ?? members[0];
  const member = ({ id, is_up }) => {
    const note = id === leader?.id ? "leader" : is_up ? null : "missing";
    return h("a", { href: path({ id }), class: note, "aria-label": `${machineName(id)}, ${note ?? "member"} in group ${number}` }, machineName(id));
  };
  return [
    h(opened ? "a" : "span", { class: "figure", href: opened && path(opened) }, `Group ${number}`),
    tag(tone, state),
    [h("div", { class: "members" }, members.map(member)), move && h("small", { class: "moving" }, move)],
    leader ? memory(leader) : "–",
    whole.format(commands),
    latency(us),
    databases || "–",
    !leader ? "–" : leader.archive_age_s === null ? "none" : figure(leader.archive_age_s, (age) => `${age} s behind`),
  ];
}

/** Nothing if no database is in use, or if the servers are too old to report them. */
function databasesCard(databases, aside) {
  const columns = [["Database"], ["Keys", true], ["Memory", true], ["Policy"], ["Evicted keys", true], ["Commands/s", true]];
  const row = (database) => [
    h("span", { class: "figure" }, `Database ${database.number}`),
    whole.format(database.keys),
    memory({ memory_bytes: database.memory_bytes, memory_bytes_max: database.share_bytes }, database.policy !== "noeviction"),
    [database.policy, !database.has_own_policy && h("small", {}, "from the settings")],
    whole.format(database.evicted_keys),
    whole.format(database.commands_per_s),
  ];
  return databases?.length > 0 && card("Databases", aside, table("Databases", columns, databases.map(row)));
}

/** Nothing if there is no search index, or if the servers are too old to report them. */
function indexesCard(search) {
  if (!search?.indexes.length) return false;
  const columns = [["Index"], ["Database"], ["State"], ["Memory", true], ["Documents", true], ["Oversized", true], ["Never found", true]];
  const row = (index) => [
    index.name,
    String(index.database),
    index.built_percent < 100 ? tag("warn", `${index.built_percent} % built`) : tag("good", "built"),
    bytes(index.memory_bytes),
    whole.format(index.documents),
    whole.format(index.oversized_documents),
    h("span", { class: index.indexing_failures > 0 ? "warn" : "" }, whole.format(index.indexing_failures)),
  ];
  return card("Search indexes", "no search finds a key with a value of the wrong type",
    table("Search indexes", columns, search.indexes.map(row)),
    search.unlisted > 0 && h("p", {}, `and ${whole.format(search.unlisted)} more`));
}

/** Nothing if the server is too old to report its backups. */
function backupsCard(ages) {
  return Boolean(ages) && card("Backups", null, h("p", {}, ages));
}

function overviewOfMachines() {
  if (!machines) return [];
  const sharded = HAS_GROUPS ? [["Proxy"], ["Groups"], ["Leads"]] : [];
  const ofMachines = [["Machine"], ["State"], ...sharded, ["Memory for data", true], ["Disk free", true], ["Latency", true], ["Version"]];
  const ofGroups = [["Group"], ["State"], ["Machines"], ["Memory", true], ["Commands/s", true], ["Latency", true], ["Whole databases"], ["Archive"]];
  const move = !HAS_GROUPS && machines.groups[0].move;
  return [
    card("Machines", "the latency is the 99th percentile", move && h("p", { class: "warn" }, move),
      table("Machines", ofMachines, machines.machines.map(machineRow))),
    HAS_GROUPS && card("Groups", "the leader is bold; each link opens the details", table("Groups", ofGroups, machines.groups.map(groupRow))),
    HAS_GROUPS && databasesCard(machines.databases, "in all groups"),
    HAS_GROUPS && indexesCard(machines.search),
    backupsCard(machines.backups),
  ];
}

/** On a machine, the commands find the cluster in the settings. */
function commandsOfMachines() {
  const list = [
    ["Show the state of the cluster in a terminal", "quorate status --watch"],
    [HAS_GROUPS ? "Take a backup of all groups" : "Take a backup", "quorate backup --out backup.snap"],
  ];
  return card("Commands", "copy them to a terminal on one of the machines",
    h("ul", { class: "commands" }, list.map(([title, text]) => h("li", {}, title, command(text)))));
}
