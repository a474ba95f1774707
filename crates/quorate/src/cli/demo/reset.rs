//! Returns a temporary cluster to the state of its start. Connections, sessions and loaded scripts stay,
//! because clients that outlive a test rely on them.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;
use bytes::Bytes;
use quorate_basis::database_figures::DatabaseFigures;
use quorate_resp::Frame;

use super::servers::Servers;
use crate::cli::{Info, ServerConnection};

/// How long one command of a reset may take.
const COMMAND_WAIT: Duration = Duration::from_secs(30);

/// What the servers have answered at their start.
pub(super) struct Defaults {
    /// The reply to `CONFIG GET *`, by node id.
    settings: BTreeMap<u16, Vec<Bytes>>,
    /// The reply to `ACL LIST`.
    users: Vec<Bytes>,
}

impl Defaults {
    pub(super) async fn read(servers: &Servers) -> anyhow::Result<Self> {
        let mut settings = BTreeMap::new();
        for id in servers.site.ids() {
            settings.insert(id, servers.as_owner(id, |server| texts(server, &["CONFIG", "GET", "*"])).await?);
        }
        let users = servers.as_owner(1, |server| texts(server, &["ACL", "LIST"])).await?;
        Ok(Self { settings, users })
    }

    /// All servers must be running.
    pub(super) async fn restore(&self, servers: &Servers, leader: u16) -> anyhow::Result<()> {
        for (id, settings) in self.settings.clone() {
            servers.as_owner(id, move |server| restore_settings(server, &settings)).await?;
        }
        let users = self.users.clone();
        servers
            .as_owner(leader, move |server| {
                restore_users(server, &users)?;
                remove_data(server)
            })
            .await
    }
}

fn restore_settings(server: &mut ServerConnection, defaults: &[Bytes]) -> anyhow::Result<()> {
    run(server, &["CLIENT", "UNPAUSE"])?;
    let present = texts(server, &["CONFIG", "GET", "*"])?;
    for (default, present) in defaults.chunks_exact(2).zip(present.chunks_exact(2)) {
        if default != present {
            run(server, &[b"CONFIG".as_slice(), b"SET", &default[0], &default[1]])?;
        }
    }
    Ok(())
}

fn restore_users(server: &mut ServerConnection, defaults: &[Bytes]) -> anyhow::Result<()> {
    if texts(server, &["ACL", "LIST"])? == defaults {
        return Ok(());
    }
    for name in texts(server, &["ACL", "USERS"])?.iter().filter(|name| *name != "default") {
        run(server, &[b"ACL".as_slice(), b"DELUSER", name])?;
    }
    run(server, &["ACL", "SETUSER", "default", "reset", "on", "nopass", "~*", "&*", "alldbs", "+@all"])?;
    Ok(())
}

fn remove_data(server: &mut ServerConnection) -> anyhow::Result<()> {
    // This also drops the search indexes.
    run(server, &["FLUSHALL"])?;
    run(server, &["FUNCTION", "FLUSH"])?;
    let info = Info::parse(&run(server, &["INFO", "databases"])?)?;
    for database in info.databases().filter(DatabaseFigures::has_settings) {
        let number = database.number.to_string();
        run(server, &["DATABASE", "SETLIMITS", &number, "MAXMEMORY", "0", "POLICY", "default"])?;
    }
    Ok(())
}

fn run<A: AsRef<[u8]>>(server: &mut ServerConnection, command: &[A]) -> anyhow::Result<Frame> {
    let reply = server.call(command, COMMAND_WAIT)?;
    if let Frame::Error(error) = &reply {
        bail!("{} has failed: {}", command[0].as_ref().escape_ascii(), String::from_utf8_lossy(error));
    }
    Ok(reply)
}

/// Runs a command whose reply is a list of strings.
fn texts(server: &mut ServerConnection, command: &[&str]) -> anyhow::Result<Vec<Bytes>> {
    let Frame::Array(items) = run(server, command)? else { bail!("{} has returned no list", command[0]) };
    Ok(items.iter().filter_map(Frame::as_text).cloned().collect())
}
