//! The ports and the directory of a demo.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use quorate_basis::address::Address;
use quorate_basis::wording::shell_word;
use tempfile::TempDir;
use tokio::net::TcpSocket;

use super::HOST;

/// The number of servers of a demo that is not temporary.
const SERVERS: u16 = 3;
/// A server's peer port is its client port plus this distance, or minus it if the sum would exceed 65535.
const PEER_PORT_DISTANCE: u16 = 10_000;
/// The distance from a server's client port to the port of its console.
const HTTP_PORT_DISTANCE: u16 = 11_000;

/// The ports of one server.
#[derive(Clone, Copy)]
pub(super) struct Ports {
    pub(super) client: u16,
    pub(super) peer: u16,
    pub(super) http: u16,
}

pub(super) struct Site {
    /// The ports of the servers 1, 2 and so on.
    pub(super) ports: Vec<Ports>,
    pub(super) directory: PathBuf,
    pub(super) groups: u8,
    /// What a temporary site gives back when it is dropped.
    borrowed: Option<(TempDir, Vec<TcpSocket>)>,
}

impl Site {
    /// Fails if a port is in use.
    pub(super) fn named(first_port: u16, data: &Path, groups: u8) -> anyhow::Result<Self> {
        let ports = Vec::from_iter((0..SERVERS).map(|at| Ports::beside(first_port + at)));
        for port in ports.iter().flat_map(|ports| [ports.client, ports.peer, ports.http]) {
            for group in 0..=if groups > 1 { groups } else { 0 } {
                let address = Address { host: HOST.to_owned(), port };
                check_free(address.of_group(group).map_err(anyhow::Error::msg)?.port, first_port)?;
            }
        }
        // The number of groups of a cluster cannot change, so each number gets its own directory.
        let directory = if groups > 1 { data.join(format!("{groups}-groups")) } else { data.to_owned() };
        Ok(Self { ports, directory, groups, borrowed: None })
    }

    pub(super) fn temporary(size: u16) -> anyhow::Result<Self> {
        let directory = TempDir::with_prefix("quorate-")
            .context("cannot create a temporary directory; set TMPDIR to use another place")?;
        let mut reserved = Vec::new();
        let mut next = || reserve_port(&mut reserved).context("cannot find a free port");
        let ports = (0..size)
            .map(|_| Ok(Ports { client: next()?, peer: next()?, http: next()? }))
            .collect::<anyhow::Result<_>>()?;
        Ok(Self {
            ports,
            directory: directory.path().to_owned(),
            groups: 1,
            borrowed: Some((directory, reserved)),
        })
    }

    pub(super) fn is_temporary(&self) -> bool {
        self.borrowed.is_some()
    }

    /// The node ids of all servers.
    pub(super) fn ids(&self) -> impl Iterator<Item = u16> + use<> {
        (1..).take(self.ports.len())
    }

    pub(super) fn ports_of(&self, id: u16) -> Ports {
        self.ports[usize::from(id) - 1]
    }

    pub(super) fn data_of(&self, id: u16) -> PathBuf {
        self.directory.join(id.to_string())
    }

    /// The addresses of all servers for clients.
    pub(super) fn addresses(&self) -> Vec<String> {
        self.ports.iter().map(|ports| format!("{HOST}:{}", ports.client)).collect()
    }

    /// The file with the log output of all servers.
    pub(super) fn log(&self) -> PathBuf {
        self.directory.join("log")
    }
}

impl Ports {
    fn beside(client: u16) -> Self {
        let away = |distance| client.checked_add(distance).unwrap_or_else(|| client - distance);
        Self { client, peer: away(PEER_PORT_DISTANCE), http: away(HTTP_PORT_DISTANCE) }
    }
}

/// Binds a socket to a free port, and never listens on it. A server can still listen on that port, because
/// both sockets have `SO_REUSEADDR`. But Linux offers the port to no program that asks for a free one, and
/// uses it for no outgoing connection. So the port stays ours while its server is dead.
fn reserve_port(reserved: &mut Vec<TcpSocket>) -> io::Result<u16> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    let port = socket.local_addr()?.port();
    reserved.push(socket);
    Ok(port)
}

fn check_free(port: u16, first: u16) -> anyhow::Result<()> {
    match TcpListener::bind((HOST, port)) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            let other = if first < 50_000 { first + 1_000 } else { first - 1_000 };
            bail!(
                "port {port} is in use, so no server was started. To use other ports:\n  {} demo --port {other}",
                shell_word(&std::env::current_exe()?)
            )
        }
        Err(error) => Err(error).with_context(|| format!("port {port}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_ports_stay_in_range() {
        assert_eq!(Ports::beside(6379).peer, 16379);
        assert_eq!(Ports::beside(65_535).peer, 55_535);
    }
}
