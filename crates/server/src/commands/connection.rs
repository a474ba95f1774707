//! Commands about the connection: `PING`, `ECHO`, `HELLO`, `SELECT`, `RESET`, `QUIT` and `CLIENT`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_frontend::{ClientRequest, Input, Replies};
use quorate_keyspace::Reply;
use quorate_replica::replica::ConnectionId;
use quorate_resp::Protocol;

use super::{Call, CommandError, Outcome, acl, cluster, integer, is_word};
use crate::config::PortKind;
use crate::server::{REDIS_VERSION, SERVER_NAME, Server};

/// The most bytes of the name that a client gives to itself or to its library. Names stay in memory as long
/// as the client is connected.
const NAME_BYTES_MAX: usize = 256;

pub(super) fn ping(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    match call.arguments {
        [_, ..] if call.arguments.len() < 3 && must_look_like_a_message(call) => {
            let text = call.arguments.get(1).cloned().unwrap_or_default();
            let mut reply = call.reply();
            reply.array(2);
            reply.bulk(b"pong");
            reply.bulk(&text);
        }
        [_] => call.reply().simple("PONG"),
        [_, text] => call.reply().bulk(text),
        [_, ..] => return Err(CommandError::Arity { command: "ping".to_owned() }),
        [] => unreachable!("a command has a name"),
    }
    Ok(Outcome::Answered)
}

/// Whether the reply must be a list, because a RESP2 subscriber expects only lists.
fn must_look_like_a_message(call: &Call<'_>) -> bool {
    call.protocol() == Protocol::Resp2 && call.server.clients.states().channels().count(call.client.id) > 0
}

pub(super) fn echo(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let text = call.argument(1).clone();
    call.reply().bulk(&text);
    Ok(Outcome::Answered)
}

pub(super) fn quit(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    call.reply().ok();
    Ok(Outcome::Goodbye)
}

pub(super) fn reset(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    call.client.reset();
    call.server.clients.note(Input::Reset(call.client.id));
    call.reply().simple("RESET");
    Ok(Outcome::Answered)
}

pub(super) fn select(_: &mut Call<'_>) -> Result<Outcome, CommandError> {
    Ok(Outcome::Ask(ClientRequest::Select))
}

const NOT_LOGGED_IN: &str = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> \
                             AUTH <user> <pass> option can be used to authenticate the client and select the RESP \
                             protocol version at the same time";

/// `HELLO [protocol [AUTH user password] [SETNAME name]]`. Changes nothing if any part is wrong.
pub(super) fn hello(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let mut protocol = call.protocol();
    let mut name = None;
    let mut identity = None;
    if let Some(version) = call.arguments.get(1) {
        let version = quorate_resp::parse_integer(version)
            .ok_or_else(|| CommandError::err("Protocol version is not an integer or out of range"))?;
        protocol = Protocol::from_number(version)
            .ok_or_else(|| CommandError::Text("NOPROTO unsupported protocol version".to_owned()))?;
    }
    let mut rest = call.arguments.get(2..).unwrap_or_default();
    while let [option, more @ ..] = rest {
        rest = match more {
            [user, password, rest @ ..] if is_word(option, "auth") && identity.is_none() => {
                identity = Some(acl::log_in(call, user, password)?);
                rest
            }
            [new, rest @ ..] if is_word(option, "setname") => {
                check_name(new, "Client names")?;
                name = Some(Bytes::copy_from_slice(new));
                rest
            }
            _ => {
                let option = String::from_utf8_lossy(option);
                return Err(CommandError::err(format!("Syntax error in HELLO option '{option}'")));
            }
        };
    }
    match identity {
        Some(identity) => call.client.identity = identity,
        None if !call.client.identity.is_valid(&call.server.users.current()) => {
            return Err(CommandError::Text(NOT_LOGGED_IN.to_owned()));
        }
        None => {}
    }
    if let Some(state) = call.server.clients.states().get_mut(call.client.id) {
        state.protocol = protocol;
    }
    if let Some(name) = name {
        call.client.name = name;
    }
    let id = i64::try_from(call.client.id.0).unwrap_or(i64::MAX);
    let (mode, role) = match call.client.port {
        // Every server accepts every command, so clients need not look for another server.
        PortKind::Plain => ("standalone", Some("master")),
        PortKind::Sentinel => ("sentinel", None),
        PortKind::Cluster => ("cluster", Some(cluster::role(call.server))),
    };
    let zone = call.server.config.zone.as_deref();
    let mut reply = call.reply();
    reply.map(6 + usize::from(role.is_some()) + usize::from(zone.is_some()));
    for (field, text) in [("server", SERVER_NAME), ("version", REDIS_VERSION)] {
        reply.bulk(field.as_bytes());
        reply.bulk(text.as_bytes());
    }
    reply.bulk(b"proto");
    reply.integer(protocol.number());
    reply.bulk(b"id");
    reply.integer(id);
    for (field, text) in [("mode", Some(mode)), ("role", role)] {
        if let Some(text) = text {
            reply.bulk(field.as_bytes());
            reply.bulk(text.as_bytes());
        }
    }
    reply.bulk(b"modules");
    reply.array(0);
    if let Some(zone) = zone {
        reply.bulk(b"availability_zone");
        reply.bulk(zone.as_bytes());
    }
    Ok(Outcome::Answered)
}

fn check_name(name: &[u8], what: &str) -> Result<(), CommandError> {
    if name.len() > NAME_BYTES_MAX {
        return Err(CommandError::err(format!(
            "{what} cannot be longer than {NAME_BYTES_MAX} bytes; this one has {}",
            name.len()
        )));
    }
    if name.iter().all(|byte| (b'!'..=b'~').contains(byte)) {
        return Ok(());
    }
    Err(CommandError::err(format!("{what} cannot contain spaces, newlines or special characters.")))
}

pub(super) fn client_id(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let id = i64::try_from(call.client.id.0).unwrap_or(i64::MAX);
    call.reply().integer(id);
    Ok(Outcome::Answered)
}

pub(super) fn client_getname(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let name = call.client.name.clone();
    call.reply().bulk_or_null((!name.is_empty()).then_some(&name[..]));
    Ok(Outcome::Answered)
}

pub(super) fn client_setname(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    check_name(call.argument(2), "Client names")?;
    call.client.name = Bytes::copy_from_slice(call.argument(2));
    call.ok()
}

pub(super) fn client_setinfo(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let value = call.argument(3);
    if is_word(call.argument(2), "lib-name") {
        check_name(value, "lib-name")?;
        call.client.library = Bytes::copy_from_slice(value);
    } else if is_word(call.argument(2), "lib-ver") {
        check_name(value, "lib-ver")?;
        call.client.library_version = Bytes::copy_from_slice(value);
    } else if is_word(call.argument(2), "proxy-id") {
        call.client.proxy_id = Some(u64::try_from(integer(value)?).map_err(|_| CommandError::NotAnInteger)?);
    } else {
        let option = String::from_utf8_lossy(call.argument(2));
        return Err(CommandError::err(format!("Unrecognized option '{option}'")));
    }
    call.ok()
}

pub(super) fn client_info(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let line =
        call.server.clients.connections.describe(call.client, Instant::now(), &call.server.clients.states())
            + "\n";
    call.reply().verbatim(*b"txt", line.as_bytes());
    Ok(Outcome::Answered)
}

/// `CLIENT LIST [TYPE type] [ID id …]`.
pub(super) fn client_list(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let mut only = None;
    let mut kind = None;
    match &call.arguments[2..] {
        [] => {}
        [option, name] if is_word(option, "type") => kind = Some(ClientKind::named(name)?),
        [option, ids @ ..] if is_word(option, "id") && !ids.is_empty() => {
            let ids: Option<BTreeSet<i64>> = ids.iter().map(|id| quorate_resp::parse_integer(id)).collect();
            only = Some(ids.ok_or_else(|| CommandError::err("Invalid client ID"))?);
        }
        _ => return Err(CommandError::Syntax),
    }
    let now = Instant::now();
    let mut clients =
        call.server.clients.connections.describe_all(call.client, now, &call.server.clients.states());
    if let Some(kind) = kind {
        clients.retain(|(id, _)| kind.is_of(*id, call.server));
    }
    if let Some(only) = only {
        clients.retain(|(id, _)| i64::try_from(id.0).is_ok_and(|id| only.contains(&id)));
    }
    let lines: String = clients.into_iter().map(|(_, line)| line + "\n").collect();
    call.reply().verbatim(*b"txt", lines.as_bytes());
    Ok(Outcome::Answered)
}

/// The kinds of clients in Redis.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ClientKind {
    Normal,
    Subscriber,
    /// Matches no client, because servers connect to another port.
    Server,
}

impl ClientKind {
    fn named(name: &[u8]) -> Result<Self, CommandError> {
        let names = [
            ("normal", Self::Normal),
            ("pubsub", Self::Subscriber),
            ("master", Self::Server),
            ("replica", Self::Server),
            ("slave", Self::Server),
        ];
        let found = names.into_iter().find(|(known, _)| is_word(name, known)).map(|(_, kind)| kind);
        let name = || String::from_utf8_lossy(name);
        found.ok_or_else(|| CommandError::err(format!("Unknown client type '{}'", name())))
    }

    fn is_of(self, client: ConnectionId, server: &Server) -> bool {
        let subscribes = server.clients.states().channels().count(client) > 0;
        self == if subscribes { Self::Subscriber } else { Self::Normal }
    }
}

/// The filters of `CLIENT KILL`. A client must match all of them.
#[derive(Default)]
struct KillFilter {
    user: Option<Bytes>,
    id: Option<u64>,
    address: Option<Bytes>,
    local_address: Option<Bytes>,
    kind: Option<ClientKind>,
    /// Only connections that are older than this duration match.
    age_max: Option<Duration>,
    skip_me: bool,
}

/// `CLIENT KILL address`, or `CLIENT KILL filter value …`.
pub(super) fn client_kill(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let old_form = call.arguments.len() == 3;
    let filter = if old_form {
        KillFilter { address: Some(call.argument(2).clone()), ..KillFilter::default() }
    } else {
        kill_filter(&call.arguments[2..])?
    };
    let killed = call.server.clients.connections.kill(call.client, |client| {
        let is_it = filter.kind.is_none_or(|kind| kind.is_of(client.id, call.server))
            && filter.age_max.is_none_or(|age| client.connected.elapsed() > age)
            && filter.id.is_none_or(|id| id == client.id.0)
            && filter.user.as_ref().is_none_or(|user| user == client.identity.name())
            && filter.address.as_ref().is_none_or(|address| address == client.address.to_string().as_bytes())
            && filter
                .local_address
                .as_ref()
                .is_none_or(|local| local == client.local_address.to_string().as_bytes());
        is_it && !(filter.skip_me && client.id == call.client.id)
    });
    match (old_form, killed.len()) {
        (true, 0) => return Err(CommandError::err("No such client")),
        (true, _) => call.reply().ok(),
        (false, count) => call.reply().integer(i64::try_from(count).unwrap_or(i64::MAX)),
    }
    // A client that closes its own connection still gets the answer.
    Ok(if killed.contains(&call.client.id) { Outcome::Goodbye } else { Outcome::Answered })
}

fn kill_filter(mut arguments: &[Bytes]) -> Result<KillFilter, CommandError> {
    let mut filter = KillFilter { skip_me: true, ..KillFilter::default() };
    while let [option, value, rest @ ..] = arguments {
        if is_word(option, "id") {
            let id = u64::try_from(integer(value)?).ok().filter(|id| *id > 0);
            filter.id = Some(id.ok_or_else(|| CommandError::err("client-id should be greater than 0"))?);
        } else if is_word(option, "addr") {
            filter.address = Some(value.clone());
        } else if is_word(option, "laddr") {
            filter.local_address = Some(value.clone());
        } else if is_word(option, "type") {
            filter.kind = Some(ClientKind::named(value)?);
        } else if is_word(option, "maxage") {
            let seconds = u64::try_from(integer(value)?).ok().filter(|seconds| *seconds > 0);
            let seconds = seconds.ok_or_else(|| CommandError::err("maxage should be greater than 0"))?;
            filter.age_max = Some(Duration::from_secs(seconds));
        } else if is_word(option, "user") {
            filter.user = Some(value.clone());
        } else if is_word(option, "skipme") && (is_word(value, "yes") || is_word(value, "no")) {
            filter.skip_me = is_word(value, "yes");
        } else {
            return Err(CommandError::Syntax);
        }
        arguments = rest;
    }
    if arguments.is_empty() { Ok(filter) } else { Err(CommandError::Syntax) }
}

pub(super) fn client_reply(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let modes = [("on", Replies::On), ("off", Replies::Off), ("skip", Replies::SkipNext)];
    let mode = modes.into_iter().find(|(word, _)| is_word(call.argument(2), word));
    mode.map(|(_, replies)| Outcome::Ask(ClientRequest::Replies(replies))).ok_or(CommandError::Syntax)
}

/// `CLIENT CAPA`: a client of Valkey announces that it can follow a redirection to the primary. Every server
/// accepts writes, so none redirects. As in Valkey, unknown capabilities are ignored.
pub(super) fn client_capa(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    call.ok()
}

/// `CLIENT NO-TOUCH`: the client's commands do not count for the LRU and LFU policies.
pub(super) fn client_no_touch(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let mode = call.argument(2);
    if !is_word(mode, "on") && !is_word(mode, "off") {
        return Err(CommandError::Syntax);
    }
    if let Some(state) = call.server.clients.states().get_mut(call.client.id) {
        state.is_no_touch = is_word(mode, "on");
    }
    call.ok()
}

/// `CLIENT NO-EVICT`: the connection is not closed when all clients together use too much memory.
pub(super) fn client_no_evict(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let mode = call.argument(2);
    if !is_word(mode, "on") && !is_word(mode, "off") {
        return Err(CommandError::Syntax);
    }
    call.client.is_protected = is_word(mode, "on");
    call.ok()
}

/// `CLIENT UNBLOCK client-id [TIMEOUT | ERROR]`.
pub(super) fn client_unblock(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let id = integer(call.argument(2))?;
    let reply = match &call.arguments[3..] {
        [] => Reply::NilArray,
        [how] if is_word(how, "timeout") => Reply::NilArray,
        [how] if is_word(how, "error") => Reply::other_error("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
        _ => return Err(CommandError::err("CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
    };
    let (id, connections) = (u64::try_from(id).unwrap_or_default(), &call.server.clients.connections);
    let id = match connections.get(ConnectionId(id)) {
        Some(_) => ConnectionId(id),
        None => connections.with_proxy_id(call.client, id).unwrap_or(ConnectionId(id)),
    };
    let is_waiting = call.server.clients.states().is_waiting(id);
    call.server.clients.note(Input::Unblock(id, reply));
    call.reply().integer(i64::from(is_waiting));
    Ok(Outcome::Answered)
}

/// `CLIENT PAUSE timeout [WRITE | ALL]`.
pub(super) fn client_pause(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let error = |text| Err(CommandError::err(text));
    let Some(timeout_ms) = quorate_resp::parse_integer(call.argument(2)) else {
        return error("timeout is not an integer or out of range");
    };
    let Ok(timeout_ms) = u64::try_from(timeout_ms) else { return error("timeout is negative") };
    let is_for_reads = match &call.arguments[3..] {
        [] => true,
        [mode] if is_word(mode, "all") => true,
        [mode] if is_word(mode, "write") => false,
        _ => return error("CLIENT PAUSE mode must be WRITE or ALL"),
    };
    let until = call.server.process.started.elapsed().saturating_add(Duration::from_millis(timeout_ms));
    call.server.clients.note(Input::Pause(Some((until, is_for_reads))));
    call.ok()
}

/// `CLIENT UNPAUSE`.
pub(super) fn client_unpause(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    call.server.clients.note(Input::Pause(None));
    call.ok()
}
