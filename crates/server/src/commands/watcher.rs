//! Lets existing Redis Sentinels monitor this cluster, after `quorate import --switch --sentinel`.
//!
//! Applications ask a Sentinel for the master. If that master dies, the Sentinel promotes a replica. In this
//! cluster every server accepts all commands. So a server only remembers the role that the Sentinels have
//! assigned to it, and reports that role to Sentinels and clients.

use quorate_basis::address::Address;
use quorate_keyspace::{Flags, Spec};
use quorate_replica::Status;

use super::info::line;
use super::table::Found;
use super::{Call, CommandError, Handler, Outcome, is_word};
use crate::clients::client::Client;
use crate::config::PortKind;
use crate::server::Server;

/// The prefix of the names that Sentinels give to their connections.
const NAME: &[u8] = b"sentinel-";
/// The most bytes of a host name.
const HOST_BYTES_MAX: usize = 255;

/// The master that clients see; `None` if this server is the master. With `--sentinel-listen`, the result is
/// always `None`: clients that were sent here by that port expect a master, whatever other Sentinels say.
pub(super) fn master(server: &Server) -> Option<Address> {
    let role = &server.given_role;
    role.master().filter(|_| role.is_watched() && server.config.sentinel_listen.is_none())
}

/// Describes `REPLICAOF` or `SLAVEOF`. Sentinels send it in a transaction, together with other commands that
/// are not allowed in a transaction. So `REPLICAOF` and `SLAVEOF` run at once, and are not queued.
const fn row(name: &'static str) -> (Spec, Handler) {
    let flags = Flags::ADMIN.and(Flags::IN_MULTI_AT_ONCE).and(Flags::NOT_IN_SCRIPTS);
    (Spec::server(name, 3).group("server").with(flags), replicaof)
}

static ROWS: [(Spec, Handler); 2] = [row("replicaof"), row("slaveof")];

fn is_watcher(client: &Client) -> bool {
    client.port == PortKind::Plain && client.name.starts_with(NAME)
}

/// Finds a command that exists only for Sentinels.
pub(super) fn find(call: &Call<'_>) -> Option<Found> {
    let arguments = call.arguments;
    let is_meant =
        |(spec, _): &&(Spec, Handler)| is_word(&arguments[0], spec.name) && spec.takes_words(arguments.len());
    let (spec, run) = ROWS.iter().find(is_meant).filter(|_| is_watcher(call.client))?;
    Some(Found { spec, run: Some(*run) })
}

/// `REPLICAOF host port` and `REPLICAOF NO ONE`.
fn replicaof(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let [host, port] = [1, 2].map(|at| String::from_utf8_lossy(call.argument(at)).into_owned());
    let master = if host.eq_ignore_ascii_case("no") && port.eq_ignore_ascii_case("one") {
        None
    } else {
        let port = port.parse().map_err(|_| CommandError::err("Invalid master port"))?;
        // `INFO` has one field on each line, so the host must not contain a line break.
        if host.len() > HOST_BYTES_MAX || host.contains(char::is_control) {
            return Err(CommandError::err("Invalid master host"));
        }
        Some(Address { host, port })
    };
    call.server.given_role.give(master);
    call.ok()
}

/// The section `Replication` of `INFO` for this client, if a Sentinel has assigned a role to this server, or
/// if the client is a Sentinel.
pub(super) fn replication(server: &Server, client: &Client) -> Option<fn(&Server, &Status, &mut String)> {
    let is_watcher = is_watcher(client);
    if is_watcher {
        server.given_role.note_question();
    }
    (is_watcher || master(server).is_some()).then_some(|server, status, text| {
        let master = server.given_role.master();
        line(text, "role", if master.is_some() { "slave" } else { "master" });
        if let Some(Address { host, port }) = &master {
            line(text, "master_host", host);
            line(text, "master_port", port);
            line(text, "master_link_status", "up");
            line(text, "slave_repl_offset", status.applied);
            line(text, "slave_priority", 100);
        }
        let others = server.peers.client_addresses();
        line(text, "connected_slaves", others.len());
        for (number, Address { host, port }) in others.iter().enumerate() {
            let offset = status.applied;
            line(
                text,
                &format!("slave{number}"),
                format_args!("ip={host},port={port},state=online,offset={offset},lag=0"),
            );
        }
        line(text, "master_repl_offset", status.applied);
    })
}
