//! Simulates one client per server that writes again and again, so that checks can tell whether each server
//! accepts writes that add data.

use std::collections::BTreeMap;

use quorate_keyspace::{Command, CommandError};
use quorate_replica::command::{Operation, Reply};
use quorate_replica::machine::entry::LoggedWrite;

use crate::world::network::HostIndex;
use crate::world::schedule::{MS, Micros};
use crate::world::{ClientIndex, SimEvent, World};

/// The pause between two attempts.
const EVERY: Micros = 100 * MS;
/// Adds the number of bytes in its argument. A full memory does not stop a script that has already written.
const FORCED_WRITE: &[u8] = b"redis.call('del', 'no probe') \
    for _ = 0, ARGV[1] / 100 do redis.call('rpush', 'forced probe', ('x'):rep(100)) end return 1";

#[derive(Debug)]
pub struct ProbeClient {
    client: ClientIndex,
    /// The servers that are asked; none at first.
    probes: BTreeMap<HostIndex, Probe>,
    /// When a write was last refused for lack of memory; 0 if none was.
    pub(crate) refused_at: Micros,
    /// If set, each write adds this many bytes, in a way that only the hard limit refuses.
    pub(crate) forced_bytes: Option<u64>,
}

#[derive(Debug, Default)]
struct Probe {
    connection: Option<u64>,
    is_waiting: bool,
    served_at: Option<Micros>,
    /// The latest refusal.
    refusal: Option<String>,
}

impl ProbeClient {
    pub fn new(client: ClientIndex) -> Self {
        Self { client, probes: BTreeMap::new(), refused_at: 0, forced_bytes: None }
    }

    /// From now on, the probes write through these servers.
    pub(crate) fn ask_at(&mut self, hosts: &[HostIndex]) {
        self.probes = hosts.iter().map(|host| (*host, Probe::default())).collect();
    }

    /// Finds a server that has accepted no write since `since`, among the servers for which `counts` is true.
    /// Returns the server and its latest refusal.
    pub(crate) fn unserved(
        &self,
        since: Micros,
        counts: impl Fn(HostIndex) -> bool,
    ) -> Option<(HostIndex, String)> {
        let is_late = |probe: &Probe| probe.served_at.is_none_or(|at| at < since);
        let late = self.probes.iter().find(|(host, probe)| counts(**host) && is_late(probe));
        late.map(|(host, probe)| (*host, probe.refusal.clone().unwrap_or_else(|| "no answer".to_owned())))
    }

    /// When a server last accepted a write of a probe; 0 if none has.
    pub(crate) fn last_served(&self) -> Micros {
        self.probes.values().filter_map(|probe| probe.served_at).max().unwrap_or_default()
    }

    pub(crate) fn wake(&mut self, world: &mut World) {
        world.schedule.after(EVERY, SimEvent::ClientWakes { client: self.client });
        for (host, probe) in &mut self.probes {
            let connection = *probe.connection.get_or_insert_with(|| world.dial(self.client, *host));
            if !probe.is_waiting {
                let command = match self.forced_bytes {
                    Some(bytes) => Command::of(&[b"eval", FORCED_WRITE, b"0", bytes.to_string().as_bytes()]),
                    None => Command::of(&[b"append", b"probe", b"x"]),
                };
                let command = command.expect("a valid command");
                probe.is_waiting =
                    world.ask(connection, Operation::Write(LoggedWrite::Plain(command))).is_some();
            }
        }
    }

    pub(crate) fn answered(&mut self, world: &World, connection: u64, reply: &Reply) {
        let probe = self.probes.values_mut().find(|probe| probe.connection == Some(connection));
        let Some(probe) = probe else { return };
        probe.is_waiting = false;
        if let Reply::Data(quorate_keyspace::Reply::Error(CommandError::OutOfMemory { .. })) = reply {
            self.refused_at = world.now();
        }
        if let Reply::Data(quorate_keyspace::Reply::Integer(_)) = reply {
            probe.served_at = Some(world.now());
        } else {
            probe.refusal = Some(format!("{reply:?}"));
        }
    }

    pub(crate) fn lost(&mut self, connection: u64) {
        for probe in self.probes.values_mut().filter(|probe| probe.connection == Some(connection)) {
            (probe.connection, probe.is_waiting) = (None, false);
        }
    }
}
