//! The two tables at the beginning of the status of a sharded cluster: its machines, and its groups.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use quorate::Kind;
use quorate_basis::address::Address;
use quorate_basis::wording::{Bytes, list};
use quorate_keyspace::Sharding;
use quorate_layout::map::{GroupMap, Map};
use quorate_tool::discovery::{ask_map, machines_in};
use serde_json::{Value, json};

use crate::cli::{Info, table};

/// What one server says about itself.
pub(super) struct Figures {
    machine: Address,
    leads: bool,

    memory_bytes: u64,
    memory_bytes_max: u64,
    commands_per_s: u64,
    /// The age of the archive in seconds, if the group has one.
    archive_age_s: Option<u64>,
}

impl Figures {
    pub(super) fn of(machine: Address, info: &Info) -> Self {
        let age_ms = info.number("quorate_archive_age_ms");
        // A restored group expects an archive before it has one.
        let has_none = age_ms == 0 && info.problems().any(|(name, _)| name == Kind::ArchiveLate.name());
        Self {
            machine,
            leads: info.text("raft_role") == "leader",

            memory_bytes: info.number("used_memory").saturating_sub(info.number("mem_clients_normal")),
            memory_bytes_max: info.number("maxmemory"),
            commands_per_s: info.number("instantaneous_ops_per_sec"),
            archive_age_s: (info.number("quorate_archive_expected") == 1 && !has_none)
                .then_some(age_ms / 1_000),
        }
    }
}

/// Asks the proxies of the given machines, and of those in the map, for their own maps.
pub(super) fn ask_proxies(
    given: &[Address],
    map: &Map,
    wait: Duration,
) -> BTreeMap<Address, io::Result<Map>> {
    let mut machines = machines_in(map);
    machines.extend(given.iter().cloned());
    std::thread::scope(|scope| {
        let asked: Vec<_> =
            machines.iter().map(|machine| (machine, scope.spawn(move || ask_map(machine, wait)))).collect();
        asked
            .into_iter()
            .map(|(machine, asked)| (machine.clone(), asked.join().expect("asking does not panic")))
            .collect()
    })
}

/// All that is known about the machines.
pub(super) struct Overview<'a> {
    pub(super) map: &'a Map,
    pub(super) proxies: BTreeMap<Address, io::Result<Map>>,
    /// The servers of each group that have answered.
    pub(super) groups: Vec<&'a [Figures]>,
    /// `None` if no server answers.
    pub(super) sharding: Option<Sharding>,
}

/// One machine.
struct Row {
    address: Address,
    has_proxy: bool,
    /// Whether the proxy, a server or the supervisor of the machine answers.
    is_up: bool,
    groups: Vec<u8>,
    leads: Vec<u8>,
    memory_bytes: u64,
    memory_bytes_max: u64,
    commands_per_s: u64,
}

impl Overview<'_> {
    fn has_supervisor(&self, machine: &Address) -> bool {
        self.map.machines.contains(&machine.to_string())
    }

    /// The machines that hold this group, whether or not they answer.
    fn holders(&self, group: u8) -> BTreeSet<Address> {
        let members = self.map.groups.get(&group).into_iter().flat_map(GroupMap::clients);
        let members = members.filter_map(|client| client.parse::<Address>().ok()?.machine_of(group));
        members
            .chain(self.groups[usize::from(group - 1)].iter().map(|server| server.machine.clone()))
            .collect()
    }

    fn rows(&self) -> Vec<Row> {
        let holders: Vec<_> =
            (1..).zip(&self.groups).map(|(group, _)| (group, self.holders(group))).collect();
        let all: BTreeSet<&Address> =
            holders.iter().flat_map(|(_, holders)| holders).chain(self.proxies.keys()).collect();
        let row = |address: &Address| {
            let servers = (1..)
                .zip(&self.groups)
                .flat_map(|(group, servers): (u8, _)| servers.iter().map(move |it| (group, it)));
            let here: Vec<(u8, &Figures)> =
                servers.filter(|(_, server)| server.machine == *address).collect();
            let sum = |of: fn(&Figures) -> u64| {
                here.iter().map(|(_, server)| of(server)).fold(0, u64::saturating_add)
            };
            let has_proxy = self.proxies.get(address).is_some_and(Result::is_ok);
            Row {
                address: address.clone(),
                has_proxy,
                is_up: has_proxy || !here.is_empty() || self.has_supervisor(address),
                groups: holders
                    .iter()
                    .filter(|(_, holders)| holders.contains(address))
                    .map(|(group, _)| *group)
                    .collect(),
                leads: here.iter().filter(|(_, server)| server.leads).map(|(group, _)| *group).collect(),
                memory_bytes: sum(|server| server.memory_bytes),
                memory_bytes_max: sum(|server| server.memory_bytes_max),
                commands_per_s: sum(|server| server.commands_per_s),
            }
        };
        all.into_iter().map(row).filter(|row| row.is_up || !row.groups.is_empty()).collect()
    }

    /// The problems that no server can report. Only a machine with a supervisor is expected to have a proxy.
    pub(super) fn problems(&self) -> Vec<String> {
        let (rows, mut problems) = (self.rows(), Vec::new());
        // From behind NAT, no machine answers at its own address.
        if rows.iter().any(|row| row.has_proxy && self.has_supervisor(&row.address)) {
            for Row { address, is_up, .. } in rows.iter().filter(|row| !row.has_proxy) {
                let host = &address.host;
                if !is_up {
                    problems.push(format!(
                        "{host} is down: start it, or run `quorate machines replace {host} NEW-HOST`"
                    ));
                } else if self.has_supervisor(address) {
                    problems
                        .push(format!("The proxy at {address} does not answer: see the log of that machine"));
                }
            }
        }
        for group in self.map.groups.keys() {
            let mut users: BTreeMap<&str, Vec<&Address>> = BTreeMap::new();
            for (proxy, map) in
                self.proxies.iter().filter_map(|(proxy, map)| Some((proxy, map.as_ref().ok()?)))
            {
                map.cluster_of(*group)
                    .or(map.unlocated.get(group).map(String::as_str))
                    .into_iter()
                    .for_each(|cluster| users.entry(cluster).or_default().push(proxy));
            }
            if users.len() > 1 {
                let sides: Vec<String> = users
                    .iter()
                    .map(|(cluster, proxies)| format!("{cluster} at {}", list(proxies)))
                    .collect();
                problems.push(format!(
                    "The proxies use different clusters as group {group}: {}. After a restore or a recovery, restart \
                     the proxies that run beside applications",
                    sides.join("; ")
                ));
            }
        }
        problems
    }

    pub(super) fn machines_in_json(&self) -> Value {
        let object = |row: Row| {
            let Row {
                address,
                has_proxy,
                is_up,
                groups,
                leads,
                memory_bytes,
                memory_bytes_max,
                commands_per_s,
            } = row;
            json!({
                "address": address.to_string(), "up": is_up, "proxy": has_proxy, "groups": groups, "leads": leads,
                "memory_bytes": memory_bytes, "memory_bytes_max": memory_bytes_max, "commands_per_s": commands_per_s,
            })
        };
        self.rows().into_iter().map(object).collect()
    }

    /// Both tables. `states` has the beginning of each group's verdict.
    pub(super) fn tables<'a>(&self, states: impl Iterator<Item = &'a str>) -> String {
        let up = |is_up: bool| if is_up { "up" } else { "down" }.to_owned();
        let machines = self.rows().into_iter().map(|row| {
            let memory = memory(row.memory_bytes, row.memory_bytes_max);
            let (groups, leads) = (list(&row.groups), list(&row.leads));
            vec![
                row.address.to_string(),
                up(row.is_up),
                up(row.has_proxy),
                groups,
                leads,
                memory,
                row.commands_per_s.to_string(),
            ]
        });
        let placement = |group| self.sharding?.placement(group);
        let groups = (1..).zip(&self.groups).zip(states).map(|((group, servers), state): ((u8, _), _)| {
            let leader = servers.iter().find(|server| server.leads);
            let of_leader = |cell: fn(&Figures) -> String| leader.map(cell).unwrap_or_default();
            vec![
                group.to_string(),
                state.to_owned(),
                of_leader(|it| it.machine.host.clone()),
                list(self.holders(group).iter().map(|machine| &machine.host)),
                of_leader(|it| memory(it.memory_bytes, it.memory_bytes_max)),
                servers.iter().map(|server| server.commands_per_s).fold(0, u64::saturating_add).to_string(),
                placement(group).map(|it| list(it.whole_databases())).unwrap_or_default(),
                of_leader(|it| it.archive_age_s.map_or("none".to_owned(), |age| format!("{age} s behind"))),
            ]
        });
        format!(
            "\n{}\n{}",
            with_headings(
                &["MACHINE", "STATE", "PROXY", "GROUPS", "LEADS", "MEMORY", "COMMANDS/S"],
                machines
            ),
            with_headings(
                &["GROUP", "STATE", "LEADER", "MACHINES", "MEMORY", "COMMANDS/S", "DATABASES", "ARCHIVE"],
                groups
            )
        )
    }
}

/// The memory of data against its limit; empty if nothing is known.
pub(in crate::cli) fn memory(bytes: u64, bytes_max: u64) -> String {
    match (bytes, bytes_max) {
        (0, 0) => String::new(),
        (_, 0) => Bytes(bytes).to_string(),
        _ => format!("{} of {}", Bytes(bytes), Bytes(bytes_max)),
    }
}

/// A table in which an empty cell shows a dash.
pub(in crate::cli) fn with_headings(headings: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let filled = |row: Vec<String>| {
        row.into_iter().map(|cell| if cell.is_empty() { "-".to_owned() } else { cell }).collect()
    };
    let headings = headings.iter().map(|heading| (*heading).to_owned()).collect();
    table(&[headings].into_iter().chain(rows.map(filled)).collect::<Vec<_>>())
}
