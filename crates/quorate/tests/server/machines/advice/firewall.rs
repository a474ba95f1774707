//! A firewall in front of the ports of hidden machines. All connections on the loopback network come from the
//! same address, so its rules name processes.

use std::collections::BTreeMap;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::{fs, io, thread};

use quorate_harness::{Fleet, host};
use rustix::process::Pid;

/// The distance of the supervisor's port from `--peer-listen`.
pub(super) const SUPERVISOR: u16 = 1;
/// The distances of the ports of the groups.
pub(super) const GROUP_1: u16 = 10;
pub(super) const GROUP_2: u16 = 20;

/// Who may connect to a port.
#[derive(Clone, Default)]
pub(super) enum Admit {
    #[default]
    All,
    Nobody,
    Only(Vec<Pid>),
    AllBut(Vec<Pid>),
}

#[derive(Default)]
struct Port {
    admit: Admit,
    connections: Vec<TcpStream>,
}

/// The ports, by the number of their machine and their distance.
pub(super) struct Firewall(BTreeMap<(usize, u16), Arc<Mutex<Port>>>);

impl Firewall {
    /// All ports are open at first.
    pub(super) fn new(fleet: &Fleet) -> Self {
        let mut ports = BTreeMap::new();
        for number in fleet.hidden.iter().copied() {
            for distance in [SUPERVISOR, GROUP_1, GROUP_2] {
                let address = (format!("127.0.2.{number}"), fleet.ports[1] + distance);
                let listener = TcpListener::bind((host(number), address.1)).unwrap();
                let port = Arc::clone(ports.entry((number, distance)).or_default());
                thread::spawn(move || listener.incoming().flatten().for_each(|it| pass(it, &address, &port)));
            }
        }
        Self(ports)
    }

    /// Changes the rule of a port. Unless the rule admits all, it also cuts the open connections.
    pub(super) fn set(&self, number: usize, distance: u16, admit: Admit) {
        let mut port = self.0[&(number, distance)].lock().unwrap();
        if !matches!(admit, Admit::All) {
            for connection in port.connections.drain(..) {
                // The connection may have ended already.
                let _ = connection.shutdown(Shutdown::Both);
            }
        }
        port.admit = admit;
    }

    pub(super) fn open_all(&self) {
        self.0.keys().for_each(|(number, distance)| self.set(*number, *distance, Admit::All));
    }
}

fn pass(outer: TcpStream, address: &(String, u16), port: &Mutex<Port>) {
    let mut port = port.lock().unwrap();
    let is_admitted = match &port.admit {
        Admit::All => true,
        Admit::Nobody => false,
        Admit::Only(processes) => comes_from(&outer, processes) == Some(true),
        Admit::AllBut(processes) => comes_from(&outer, processes) == Some(false),
    };
    let Some(Ok(inner)) = is_admitted.then(|| TcpStream::connect(address)) else { return };
    for (from, to) in [(&outer, &inner), (&inner, &outer)] {
        let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
        thread::spawn(move || {
            (to.set_nodelay(true), io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both))
        });
    }
    port.connections.push(outer);
}

/// Whether one of these processes has the other end of this connection. `None` if that end is not found.
fn comes_from(connection: &TcpStream, processes: &[Pid]) -> Option<bool> {
    // All machines have the same ports, so connections to two of them can differ only in the IP address.
    let [theirs, ours] = [connection.peer_addr().ok()?, connection.local_addr().ok()?].map(|address| {
        let SocketAddr::V4(address) = address else { panic!("{address} is no IPv4 address") };
        format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port())
    });
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    let socket = table.lines().filter(|line| line.contains(&theirs)).find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let is_established = fields[3] == "01";
        (fields[1] == theirs && fields[2] == ours && is_established)
            .then(|| format!("socket:[{}]", fields[9]))
    })?;
    let files = processes.iter().flat_map(|it| fs::read_dir(format!("/proc/{}/fd", it.as_raw_nonzero())));
    let mut targets = files.flatten().flatten().flat_map(|file| fs::read_link(file.path()));
    Some(targets.any(|target| target.as_os_str() == socket.as_str()))
}
