//! Tests the disk and the ports of this machine, before a command gives it data.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::rc::Rc;
use std::time::Duration;

use quorate_basis::address::Address;
use quorate_basis::clock::now_ms;
use quorate_basis::file_disk::bytes_in;
use quorate_sockets::listener;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinSet, spawn_local};
use tokio::time::{Instant, sleep, timeout};

use crate::own::in_group;
use crate::protocol::Inspection;
use crate::store::create;
use crate::supervisor::Supervisor;

/// How long the ports of a group stay open for a test, unless the group's server needs them earlier.
const PORTS_LAST: Duration = Duration::from_secs(8);
/// How long a connection may take in a test. A firewall that drops packets shows only in this way.
const CONNECT_WAIT: Duration = Duration::from_secs(2);
/// The most addresses of one test: two ports of each member of each group. Further addresses are not tried.
const ADDRESSES_MAX: usize = 512;
/// The file that shows whether the disk takes a write, and its size.
const TEST_FILE: (&str, usize) = ("write-test", 4 << 10);

pub(super) async fn inspect(supervisor: &Rc<Supervisor>, groups: &[u8]) -> Inspection {
    let (store, mut found) = (&supervisor.store, Inspection::default());
    let settings = &supervisor.own.settings;
    found.spare_bytes = store.free_bytes().map(|it| it.saturating_sub(settings.disk_reserve));
    match write_test(supervisor) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
            (found.is_full, found.spare_bytes) = (true, Some(0));
        }
        Err(error) => found.faults.push(format!("{} cannot be written: {error}", settings.data.display())),
    }
    for group in groups.iter().copied() {
        match open_ports(supervisor, group).await {
            Ok(is_listening) => found.listening.extend(is_listening.then_some(group)),
            Err(fault) => found.faults.push(fault),
        }
        found.data_bytes.insert(group, bytes_in(&store.directory(group)));
        found
            .staged_bytes
            .insert(group, store.unclaimed(group, now_ms()).iter().map(|it| bytes_in(it)).sum());
        let identities = store.spares(group).map(|(_, it)| it).chain(store.identity(group).ok().flatten());
        found.incarnations.extend(identities.map(|identity| identity.incarnation.0));
    }
    Inspection { now_ms: now_ms(), ..found }
}

fn write_test(supervisor: &Supervisor) -> io::Result<()> {
    let (directory, (name, bytes)) = (supervisor.store.own_directory(), TEST_FILE);
    create(&directory)?;
    let mut file = File::create(directory.join(name))?;
    let written = file.write_all(&vec![1; bytes]).and_then(|()| file.sync_all());
    written.and(fs::remove_file(directory.join(name)))
}

/// Listens on the ports of this group, unless its server does. Returns whether they accept connections now.
async fn open_ports(supervisor: &Rc<Supervisor>, group: u8) -> Result<bool, String> {
    if supervisor.slots[&group].borrow().running.is_some() {
        return Ok(supervisor.slots[&group].borrow().report().is_some());
    }
    let (ports, settings) = (&supervisor.preparations.ports, &supervisor.own.settings);
    if let Some((asked, _)) = ports.borrow_mut().get_mut(&group) {
        *asked = Instant::now();
        return Ok(true);
    }
    let mut listeners: Vec<TcpListener> = Vec::new();
    let for_clients = settings.listen.of_group(if settings.is_sharded { group } else { 0 }).ok();
    for address in [in_group(&settings.peer_listen, group, settings.groups), for_clients] {
        let address = address.ok_or_else(|| format!("the ports of group {group} would exceed 65535"))?;
        let bound = listener::bind(&address).await;
        listeners.push(bound.map_err(|error| format!("group {group} cannot listen on {address}: {error}"))?);
    }
    // The server may have started meanwhile, and then it needs the ports.
    if supervisor.slots[&group].borrow().running.is_some() {
        return Ok(false);
    }
    ports.borrow_mut().insert(group, (Instant::now(), listeners));
    spawn_local(close_later(Rc::clone(supervisor), group));
    Ok(true)
}

async fn close_later(supervisor: Rc<Supervisor>, group: u8) {
    let left = || {
        let asked = supervisor.preparations.ports.borrow().get(&group)?.0;
        PORTS_LAST.checked_sub(asked.elapsed())
    };
    while let Some(left) = left() {
        sleep(left).await;
    }
    supervisor.preparations.close_ports(group);
}

/// Returns the addresses that accept no connection from this machine, each with the reason.
pub(super) async fn reach(addresses: Vec<String>) -> BTreeMap<String, String> {
    let mut tries = JoinSet::new();
    for text in addresses.into_iter().take(ADDRESSES_MAX) {
        let Ok(Address { host, port }) = text.parse() else { continue };
        tries.spawn_local(async move {
            match timeout(CONNECT_WAIT, TcpStream::connect((host, port))).await {
                Ok(Ok(_)) => None,
                Ok(Err(error)) => Some((text, error.to_string())),
                Err(_) => Some((text, "no answer in time".to_owned())),
            }
        });
    }
    tries.join_all().await.into_iter().flatten().collect()
}
