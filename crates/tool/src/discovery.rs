//! Finds the machines that hold a group of a sharded cluster, from the address of any one machine. The proxy
//! of each machine reports where the groups are (`GROUP MAP`).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use quorate_basis::address::Address;
use quorate_keyspace::GroupReply;
use quorate_layout::map::Map;
use quorate_resp::Frame;

use crate::groups::{ask_groups, expected};
use crate::server_connection::refusal;
use crate::{Access, STATUS_WAIT_MAX, ServerConnection};

/// After the first map has arrived, the time to wait for the maps of the other machines.
pub(crate) const OTHERS_WAIT: Duration = Duration::from_millis(100);
/// How long a learned address may take to answer before the given addresses are kept beside it.
const PROBE_WAIT: Duration = Duration::from_millis(500);

/// The latest map of this process. A command that runs for long finds the cluster through it, even if all
/// machines of `--servers` are gone.
static LATEST: Mutex<Option<Map>> = Mutex::new(None);
/// The cluster id that each learned address must show.
static LEARNED: Mutex<BTreeMap<Address, String>> = Mutex::new(BTreeMap::new());

/// Asks one machine's proxy for its map. Sends no password.
pub fn ask_map(machine: &Address, wait: Duration) -> io::Result<Map> {
    let mut connection = ServerConnection::open_as_stranger(machine, wait)?;
    // If a server answers, the user has named the port of a group, and the check of the group explains that.
    if connection.group(wait)?.is_some_and(|reply| !reply.is_proxy()) {
        return Err(io::Error::other("it is a server, not a proxy"));
    }
    let reply = connection.call(&["GROUP", "MAP"], wait)?;
    if let Frame::Error(text) = &reply {
        return Err(refusal(text));
    }
    reply.as_text().and_then(|json| Map::parse(json)).ok_or_else(|| io::Error::other("its map is malformed"))
}

/// The client addresses of the machines in a map of a sharded cluster.
pub fn machines_in(map: &Map) -> BTreeSet<Address> {
    let members = map.groups.iter().flat_map(|(group, members)| {
        members.clients().filter_map(|client| client.parse::<Address>().ok()?.machine_of(*group))
    });
    members.chain(map.machines.iter().filter_map(|machine| machine.parse().ok())).collect()
}

/// Runs `ask` for all addresses at once, and returns the results as they come. The threads are not joined, so
/// a machine that hangs delays nothing.
pub(crate) fn ask_all<T: Send + 'static>(
    addresses: impl IntoIterator<Item = Address>,
    ask: fn(&Address) -> Option<T>,
) -> Receiver<(Address, T)> {
    let (tell, answers) = channel();
    for address in addresses {
        let tell = tell.clone();
        thread::spawn(move || ask(&address).map(|answer| tell.send((address, answer)).is_ok()));
    }
    answers
}

impl Access {
    /// The given machines, and those of the latest map.
    pub(crate) fn known_machines(&self) -> BTreeSet<Address> {
        let latest = LATEST.lock().unwrap_or_else(PoisonError::into_inner);
        latest.iter().flat_map(machines_in).chain(self.machines.iter().cloned()).collect()
    }

    /// The map, according to the machines' proxies. Empty with `--no-discovery`, or if no proxy
    /// knows.
    pub fn ask_map(&self) -> Map {
        if !self.discovers {
            return Map::default();
        }
        let before = LATEST.lock().unwrap_or_else(PoisonError::into_inner).clone().unwrap_or_default();
        let answers = ask_all(self.known_machines(), |machine| ask_map(machine, STATUS_WAIT_MAX).ok());
        let mut map = Map::default();
        loop {
            let wait = if map.groups.is_empty() { STATUS_WAIT_MAX } else { OTHERS_WAIT };
            let Ok((machine, mut other)) = answers.recv_timeout(wait) else { break };
            // The address of a former machine may belong to a stranger, who must not name other clusters.
            if !self.machines.contains(&machine) {
                other.groups.retain(|group, members| before.cluster_of(*group) == Some(&members.cluster));
                other.machines.retain(|_| !other.groups.is_empty());
            }
            map.merge(&other);
            map.machines.extend(other.machines);
        }
        if !map.groups.is_empty() {
            *LATEST.lock().unwrap_or_else(PoisonError::into_inner) = Some(map.clone());
        }
        map
    }

    /// With a group: this access, with the addresses at which that group is now. Without one: the same for
    /// the only group, if it is behind proxies.
    pub fn located(&self) -> Self {
        if self.group.is_some() {
            self.located_by(&self.ask_map())
        } else {
            self.behind_proxies(1).unwrap_or_else(|| self.clone())
        }
    }

    /// The access to group 1, if the addresses are those of proxies with at most this number of groups.
    pub fn behind_proxies(&self, groups_max: u8) -> Option<Self> {
        ask_groups(&self.machines, PROBE_WAIT)
            .iter()
            .find(|reply| reply.is_proxy() && reply.sharding.groups() <= groups_max)?;
        let machines = Self { servers: self.machines.clone(), ..self.clone() };
        Some(Self { group: None, ..machines.of_group(1).ok()?.located() })
    }

    /// Like [`Self::located`], with a map that is known already.
    pub(crate) fn located_by(&self, map: &Map) -> Self {
        let Some((group, members)) = self.group.and_then(|group| map.groups.get_key_value(&group)) else {
            return self.clone();
        };
        let given: Vec<Address> =
            self.machines.iter().filter_map(|machine| machine.of_group(*group).ok()).collect();
        let mut servers: Vec<Address> = members.clients().filter_map(|client| client.parse().ok()).collect();
        let learned = servers.iter().filter(|server| !given.contains(server));
        let learned = learned.map(|server| (server.clone(), members.cluster.clone()));
        LEARNED.lock().unwrap_or_else(PoisonError::into_inner).extend(learned);
        expected::note(&servers, *group, self.groups);
        // Behind NAT or a forwarded port, only the given addresses work.
        let probe = |server: &Address| {
            let mut connection = ServerConnection::open_as_stranger(server, PROBE_WAIT).ok()?;
            prove(&mut connection, server, PROBE_WAIT).and_then(|()| connection.group(PROBE_WAIT)).ok()
        };
        let others: Vec<Address> = given.into_iter().filter(|server| !servers.contains(server)).collect();
        if !others.is_empty() && ask_all(servers.clone(), probe).recv_timeout(PROBE_WAIT).is_err() {
            servers.splice(..0, others);
        }
        Self { servers, ..self.clone() }
    }
}

/// Fails if this address was learned, and its server does not belong to the cluster that the map has named.
/// The caller sends its password only afterwards.
pub(crate) fn prove(connection: &mut ServerConnection, server: &Address, wait: Duration) -> io::Result<()> {
    let Some(cluster) = LEARNED.lock().unwrap_or_else(PoisonError::into_inner).get(server).cloned() else {
        return Ok(());
    };
    let reply = connection.call(&["GROUP"], wait)?;
    if let Frame::Error(text) = &reply {
        return Err(refusal(text));
    }
    match GroupReply::parse(&reply).is_some_and(|reply| reply.cluster == cluster) {
        true => Ok(()),
        false => Err(io::Error::other("it belongs to another cluster")),
    }
}

/// Whether a server of this cluster answers at an address that the cluster has named. From this machine, the
/// address can lead elsewhere, so no password is sent.
pub fn is_member(server: &Address, cluster: &str) -> bool {
    ask_groups(std::slice::from_ref(server), STATUS_WAIT_MAX).iter().any(|reply| reply.cluster == cluster)
}
