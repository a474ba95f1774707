//! The commands on the port of `--sentinel-listen`, which answers like a Redis Sentinel.
//!
//! The port names the master that [`Topology`] has chosen. It names the other servers as replicas, each with
//! its Sentinel port as the address. So all ordinary commands work on this port too, and `ROLE` says `slave`.
//! On the plain port for clients, `ROLE` says `master`.
//!
//! [`Topology`]: crate::topology::Topology

use std::fmt::Write as _;

use bytes::Bytes;
use quorate_basis::address::Address;
use quorate_basis::groups::GROUP_PORT_STEP;
use quorate_frontend::Message;
use quorate_keyspace::{Spec, matches};
use quorate_raft::NodeId;
use quorate_replica::cluster::members::quorum;
use quorate_replica::replica::ConnectionId;
use quorate_resp::Protocol;

use super::table::{Found, port_spec};
use super::{Call, CommandError, Handler, Outcome, identity};
use crate::clients::client::{Client, Subscription};
use crate::config::PortKind;
use crate::server::{REDIS_VERSION, Server};
use crate::topology::Switch;

/// The most channels and patterns that one client can subscribe to, and the most bytes of each name. Real
/// clients need three subscriptions.
const SUBSCRIPTIONS_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 256;
/// The channel that tells clients to go to another server.
const SWITCH_MASTER: &str = "+switch-master";

const fn row(name: &'static str, arity: i32, run: Handler) -> (Spec, Handler) {
    (port_spec("sentinel", name, arity), run)
}

/// The commands that exist only on the Sentinel port, or that behave differently on it.
static ROWS: [(Spec, Handler); 16] = [
    row("info", -1, info),
    row("ping", -1, ping),
    row("psubscribe", -2, |call| subscribe(call, true)),
    row("punsubscribe", -1, |call| unsubscribe(call, true)),
    row("role", 1, role),
    row("subscribe", -2, |call| subscribe(call, false)),
    row("unsubscribe", -1, |call| unsubscribe(call, false)),
    row("sentinel|ckquorum", 3, ckquorum),
    row("sentinel|failover", 3, |_| Err(CommandError::err("use MEMBERS TRANSFER on the port for clients"))),
    row("sentinel|get-master-addr-by-name", 3, get_master_addr_by_name),
    row("sentinel|master", 3, master),
    row("sentinel|masters", 2, masters),
    row("sentinel|myid", 2, myid),
    row("sentinel|replicas", 3, replicas),
    row("sentinel|sentinels", 3, sentinels),
    row("sentinel|slaves", 3, replicas),
];

/// Whether the command is meant for a Sentinel. Some commands, such as `SUBSCRIBE` and `PING`, could also be
/// meant for the replica on this port.
fn is_for_sentinel(client: &Client, name: &str, arguments: &[Bytes]) -> bool {
    let is_event = |name: &Bytes| name.starts_with(b"+") || name.starts_with(b"-");
    match name {
        "subscribe" => !client.hears.is_empty() || arguments.iter().any(is_event),
        "psubscribe" => {
            let is_pattern = |name: &Bytes| is_event(name) || matches(name, SWITCH_MASTER.as_bytes());
            !client.hears.is_empty() || arguments.iter().any(is_pattern)
        }
        "ping" | "punsubscribe" | "unsubscribe" => !client.hears.is_empty(),
        _ => true,
    }
}

/// Finds a command of this port.
pub(super) fn find(call: &mut Call<'_>) -> Result<Found, CommandError> {
    let arguments = call.arguments;
    let word = |at: usize| String::from_utf8_lossy(arguments.get(at).map_or(b"", |word| word)).to_lowercase();
    let (first, second) = (word(0), word(1));
    let is_container = first == "sentinel";
    call.client.asks_sentinel |= is_container;
    let name = if is_container { format!("{first}|{second}") } else { first };
    let own = ROWS.iter().find(|(spec, _)| spec.name == name);
    let Some((spec, run)) = own.filter(|_| is_for_sentinel(call.client, &name, arguments)) else {
        if is_container {
            let missing = || CommandError::Arity { command: "sentinel".to_owned() };
            return Err(arguments
                .get(1)
                .map_or_else(missing, |second| CommandError::unknown_subcommand("sentinel", second)));
        }
        return super::find(arguments);
    };
    if !spec.takes_words(arguments.len()) {
        return Err(CommandError::Arity { command: name });
    }
    Ok(Found { spec, run: Some(*run) })
}

/// Names a server in 40 hexadecimal digits, as Redis does.
pub(super) fn run_id(server: &Server, id: NodeId) -> String {
    let cluster = server.replica.status().cluster.unwrap_or_default();
    format!("{cluster:0>32.32}{:08x}", id.get() & u64::from(u32::MAX))
}

/// Fails unless the master name in the command is one of `--sentinel-names`.
fn check_name(call: &Call<'_>) -> Result<(), CommandError> {
    if is_name(call) { Ok(()) } else { Err(CommandError::err("No such master with that name")) }
}

fn is_name(call: &Call<'_>) -> bool {
    let name = call.argument(2);
    let known = &call.server.config.sentinel_names;
    let is_known = known.iter().any(|known| known.as_bytes() == &name[..]);
    if !is_known {
        call.server.clients.log.warn(format_args!(
            "client {} asks the Sentinel port for the master '{}', which is not one of --sentinel-names {}",
            call.client.address,
            name.escape_ascii(),
            known.join(",")
        ));
    }
    is_known
}

/// The address at which clients find this server as the master. In a sharded cluster, that is the proxy on
/// the server's machine.
fn master_address(server: &Server, id: NodeId) -> Option<Address> {
    let Address { host, port } = server.topology.address(id, PortKind::Plain)?;
    // With one group, the machines get their proxies one after the other.
    let is_like_here = id == server.config.id || server.config.placement().groups() > 1;
    let (port, is_sharded) = match server.peers.reports.plain_port(id) {
        _ if is_like_here => (port, server.config.is_sharded()),
        // The machine has just got or lost its proxy, and its report is older than its greeting.
        Some((reported, is_sharded)) if reported.abs_diff(port) == GROUP_PORT_STEP => (reported, is_sharded),
        Some((_, is_sharded)) => (port, is_sharded),
        // Only the first report says whether this distance comes from a proxy.
        None if port.abs_diff(server.config.client_address().port) == GROUP_PORT_STEP => return None,
        None => (port, server.config.is_sharded()),
    };
    let step = if is_sharded { GROUP_PORT_STEP } else { 0 };
    Some(Address { host, port: port.checked_sub(step)? })
}

/// `SENTINEL GET-MASTER-ADDR-BY-NAME name`.
fn get_master_addr_by_name(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let server = call.server;
    let master = server.topology.master().filter(|_| is_name(call)).and_then(|id| master_address(server, id));
    let mut reply = call.reply();
    match master {
        None => reply.null_array(),
        Some(Address { host, port }) => {
            reply.array(2);
            reply.bulk(host.as_bytes());
            reply.bulk(port.to_string().as_bytes());
        }
    }
    Ok(Outcome::Answered)
}

type Fields = Vec<(&'static str, String)>;

/// The fields that the descriptions of masters, replicas and Sentinels have in common.
fn entry(server: &Server, name: String, Address { host, port }: &Address, id: NodeId, flags: &str) -> Fields {
    let zero = || "0".to_owned();
    vec![
        ("name", name),
        ("ip", host.clone()),
        ("port", port.to_string()),
        ("runid", run_id(server, id)),
        ("flags", flags.to_owned()),
        ("link-pending-commands", zero()),
        ("link-refcount", "1".to_owned()),
        ("last-ping-sent", zero()),
        ("last-ok-ping-reply", zero()),
        ("last-ping-reply", zero()),
        ("down-after-milliseconds", "500".to_owned()),
    ]
}

fn put(call: &mut Call<'_>, fields: &Fields) {
    let mut reply = call.reply();
    reply.map(fields.len());
    for (name, value) in fields {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

/// The master under each of its names. Empty if this server knows no master.
fn master_entries(server: &Server) -> Vec<Fields> {
    let master = server.topology.master().and_then(|id| Some((id, master_address(server, id)?)));
    let Some((id, address)) = master else { return Vec::new() };
    let replicas = server.topology.replicas().len();
    let of_name = |name: &String| {
        let mut fields = entry(server, name.clone(), &address, id, "master");
        fields.extend([
            ("role-reported", "master".to_owned()),
            ("config-epoch", server.replica.status().term.0.to_string()),
            ("num-slaves", replicas.to_string()),
            ("num-other-sentinels", other_sentinels(server).len().to_string()),
            ("quorum", quorum(1 + replicas).to_string()),
            ("failover-timeout", "1000".to_owned()),
            ("parallel-syncs", "1".to_owned()),
        ]);
        fields
    };
    server.config.sentinel_names.iter().map(of_name).collect()
}

/// `SENTINEL MASTERS`.
fn masters(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let entries = master_entries(call.server);
    put_all(call, &entries)
}

fn put_all(call: &mut Call<'_>, entries: &[Fields]) -> Result<Outcome, CommandError> {
    call.reply().array(entries.len());
    entries.iter().for_each(|fields| put(call, fields));
    Ok(Outcome::Answered)
}

/// `SENTINEL MASTER name`.
fn master(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    check_name(call)?;
    let name = call.argument(2);
    let entries = master_entries(call.server);
    let Some(fields) = entries.iter().find(|fields| fields[0].1.as_bytes() == &name[..]) else {
        return Err(no_majority());
    };
    put(call, fields);
    Ok(Outcome::Answered)
}

fn no_majority() -> CommandError {
    CommandError::Text("TRYAGAIN this server reaches no majority of the cluster: ask another one".to_owned())
}

/// The address at which a server answers as a replica. For a server without a Sentinel port, that is its
/// ordinary port for clients. Some clients accept that port.
fn replica_address(server: &Server, id: NodeId) -> Option<Address> {
    let has_own = id == server.config.id || server.peers.reports.has_replica_port(id);
    let address = server.topology.address(id, if has_own { PortKind::Sentinel } else { PortKind::Plain });
    // A sharded cluster names no replicas, because a server has only the keys of its group.
    address.filter(|_| server.config.placement().is_alone())
}

/// `SENTINEL REPLICAS name` and `SENTINEL SLAVES name`.
fn replicas(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    check_name(call)?;
    let server = call.server;
    let Some(master) = server.topology.master().and_then(|id| master_address(server, id)) else {
        return put_all(call, &[]);
    };
    let replicas =
        server.topology.replicas().into_iter().filter_map(|id| Some((id, replica_address(server, id)?)));
    let entries = replicas.map(|(id, address)| {
        let mut fields = entry(server, address.to_string(), &address, id, "slave");
        fields.extend([
            ("role-reported", "slave".to_owned()),
            ("master-link-down-time", "0".to_owned()),
            ("master-link-status", "ok".to_owned()),
            ("master-host", master.host.clone()),
            ("master-port", master.port.to_string()),
            ("slave-priority", "100".to_owned()),
            ("slave-repl-offset", server.replica.status().applied.to_string()),
            ("replica-announced", "1".to_owned()),
        ]);
        fields
    });
    let entries: Vec<Fields> = entries.collect();
    put_all(call, &entries)
}

/// The Sentinel ports of the other live servers.
fn other_sentinels(server: &Server) -> Vec<(NodeId, Address)> {
    let living = server.topology.master().into_iter().chain(server.topology.replicas());
    let others = living.filter(|id| *id != server.config.id);
    others.filter_map(|id| Some((id, server.topology.address(id, PortKind::Sentinel)?))).collect()
}

/// `SENTINEL SENTINELS name`.
fn sentinels(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    check_name(call)?;
    let server = call.server;
    let of_server = |(id, address): (NodeId, Address)| {
        let mut fields = entry(server, run_id(server, id), &address, id, "sentinel");
        fields.extend([
            ("last-hello-message", "0".to_owned()),
            ("voted-leader", "?".to_owned()),
            ("voted-leader-epoch", "0".to_owned()),
        ]);
        fields
    };
    let entries: Vec<Fields> = other_sentinels(server).into_iter().map(of_server).collect();
    put_all(call, &entries)
}

/// `SENTINEL CKQUORUM name`.
fn ckquorum(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    check_name(call)?;
    if call.server.topology.master().is_none() {
        return Err(CommandError::Text("NOQUORUM this server reaches no majority of the cluster".to_owned()));
    }
    let living = 1 + call.server.topology.replicas().len();
    let text = format!("OK {living} usable Sentinels. Quorum and failover authorization can be reached");
    call.reply().simple(&text);
    Ok(Outcome::Answered)
}

/// `SENTINEL MYID` and `CLUSTER MYID`.
pub(super) fn myid(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let id = run_id(call.server, call.server.config.id);
    call.reply().bulk(id.as_bytes());
    Ok(Outcome::Answered)
}

/// `ROLE`. A client that has not sent `SENTINEL` may be looking for a replica, so it gets the role of a
/// replica.
fn role(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    if !call.client.asks_sentinel {
        return super::server::role(call);
    }
    let names = &call.server.config.sentinel_names;
    let mut reply = call.reply();
    reply.array(2);
    reply.bulk(b"sentinel");
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name.as_bytes()));
    Ok(Outcome::Answered)
}

/// `INFO`. The reply is short, so it has all sections, whichever the client names.
fn info(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let server = call.server;
    let port = server.config.sentinel_listen.as_ref().map_or(0, |address| address.port);
    let masters = master_entries(server);
    let mut text = format!(
        "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:sentinel\r\nrun_id:{}\r\ntcp_port:{port}\r\n\
         uptime_in_seconds:{}\r\n\r\n# Sentinel\r\nsentinel_masters:{}\r\n",
        run_id(server, server.config.id),
        server.process.started.elapsed().as_secs(),
        masters.len()
    );
    for (number, fields) in masters.iter().enumerate() {
        let (name, host, port) = (&fields[0].1, &fields[1].1, &fields[2].1);
        let (replicas, sentinels) = (server.topology.replicas().len(), 1 + other_sentinels(server).len());
        // Writing to a string does not fail.
        let _ = write!(
            text,
            "master{number}:name={name},status=ok,address={host}:{port},slaves={replicas},sentinels={sentinels}\r\n"
        );
    }
    // Some clients read the role from this section, and not from `ROLE`.
    text.push_str("\r\n# Replication\r\nrole:slave\r\n");
    call.reply().verbatim(*b"txt", text.as_bytes());
    Ok(Outcome::Answered)
}

/// `PING`. With RESP2, a subscriber expects only lists.
fn ping(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    if call.protocol() == Protocol::Resp3 || call.client.hears.is_empty() {
        return super::connection::ping(call);
    }
    let text = call.arguments.get(1).cloned().unwrap_or_default();
    let mut reply = call.reply();
    reply.array(2);
    reply.bulk(b"pong");
    reply.bulk(&text);
    Ok(Outcome::Answered)
}

/// `SUBSCRIBE` and `PSUBSCRIBE` for the events of a Sentinel. These channels are separate from the channels
/// of `PUBLISH`.
fn subscribe(call: &mut Call<'_>, is_pattern: bool) -> Result<Outcome, CommandError> {
    let names = &call.arguments[1..];
    if call.client.hears.len() + names.len() > SUBSCRIPTIONS_MAX {
        return Err(CommandError::err(format!(
            "too many subscriptions: the limit of the Sentinel port is {SUBSCRIPTIONS_MAX} for each client"
        )));
    }
    if names.iter().any(|name| name.len() > NAME_BYTES_MAX) {
        return Err(CommandError::err(format!(
            "the name of a channel on the Sentinel port has at most {NAME_BYTES_MAX} bytes"
        )));
    }
    for name in names {
        let subscription = Subscription { is_pattern, name: Bytes::copy_from_slice(name) };
        if !call.client.hears.contains(&subscription) {
            call.client.hears.push(subscription);
        }
        confirm(call, if is_pattern { "psubscribe" } else { "subscribe" }, Some(name));
    }
    Ok(Outcome::Answered)
}

/// `UNSUBSCRIBE` and `PUNSUBSCRIBE`.
fn unsubscribe(call: &mut Call<'_>, is_pattern: bool) -> Result<Outcome, CommandError> {
    let word = if is_pattern { "punsubscribe" } else { "unsubscribe" };
    let mut names = call.arguments[1..].to_vec();
    if names.is_empty() {
        let own = call.client.hears.iter().filter(|it| it.is_pattern == is_pattern);
        names = own.map(|it| it.name.clone()).collect();
    }
    if names.is_empty() {
        confirm(call, word, None);
    }
    for name in &names {
        call.client.hears.retain(|it| it.is_pattern != is_pattern || it.name != name);
        confirm(call, word, Some(name));
    }
    Ok(Outcome::Answered)
}

fn confirm(call: &mut Call<'_>, word: &str, name: Option<&Bytes>) {
    let count = call.client.hears.len() as i64;
    let mut reply = call.reply();
    reply.push(3);
    reply.bulk(word.as_bytes());
    reply.bulk_or_null(name.map(|name| &name[..]));
    reply.integer(count);
}

/// The messages that tell the clients of this port to go to another server.
pub(crate) fn switch_messages(server: &Server, Switch { from, to }: Switch) -> Vec<(ConnectionId, Message)> {
    let (Some(from), Some(to)) = (master_address(server, from), master_address(server, to)) else {
        return Vec::new();
    };
    let messages = |name| {
        let text = format!("{name} {} {} {} {}", from.host, from.port, to.host, to.port);
        server.clients.connections.collect(|client| message(server, client, &text))
    };
    server.config.sentinel_names.iter().flat_map(messages).collect()
}

/// The `+switch-master` message for this client, if the client has subscribed to it.
fn message(server: &Server, client: &Client, text: &str) -> Option<(ConnectionId, Message)> {
    let is_heard = |it: &&Subscription| match it.is_pattern {
        true => matches(&it.name, SWITCH_MASTER.as_bytes()),
        false => it.name == SWITCH_MASTER.as_bytes(),
    };
    let Subscription { is_pattern, name } = client.hears.iter().find(is_heard)?;
    // The client's user may have been deleted meanwhile.
    let users = server.users.current();
    let (spec, _) = ROWS.iter().find(|(spec, _)| spec.name == "subscribe").expect("a command");
    users.still_allow(&client.identity.caller(), |user| identity::check(user, spec, &[]).is_ok()).then(|| {
        let first = if *is_pattern { vec![&b"pmessage"[..], name] } else { vec![&b"message"[..]] };
        let protocol = server.clients.states().get(client.id).map(|state| state.protocol);
        let message = Message::new(protocol.unwrap_or_default(), |reply| {
            reply.push(first.len() + 2);
            let words = first.into_iter().chain([SWITCH_MASTER.as_bytes(), text.as_bytes()]);
            words.for_each(|word| reply.bulk(word));
        });
        (client.id, message)
    })
}
