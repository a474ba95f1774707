//! `SUBSCRIBE` and the related commands. `quorate-frontend` stores the subscriptions.

use quorate_frontend::{ClientRequest, Counted, Kind};
use quorate_keyspace::{Flags, Spec, matches};
use quorate_resp::Protocol;

use super::{Call, CommandError, Outcome};
use crate::config::PortKind;

/// Refuses most commands of a RESP2 subscriber, because such a client cannot distinguish messages from
/// answers.
pub(super) fn check(call: &Call<'_>, spec: &Spec) -> Result<(), CommandError> {
    if call.server.clients.states().channels().count(call.client.id) == 0
        || spec.has(Flags::FOR_SUBSCRIBERS)
        || call.protocol() == Protocol::Resp3
    {
        return Ok(());
    }
    Err(CommandError::err(format!(
        "Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
        spec.name
    )))
}

pub(super) fn subscribe(kind: Kind) -> Result<Outcome, CommandError> {
    Ok(Outcome::Ask(ClientRequest::Subscribe(kind)))
}

pub(super) fn unsubscribe(kind: Kind) -> Result<Outcome, CommandError> {
    Ok(Outcome::Ask(ClientRequest::Unsubscribe(kind)))
}

/// On the cluster port, only this server's subscribers count: clients of Redis Cluster ask every server, and
/// add up the answers.
fn counted(call: &Call<'_>) -> Counted {
    match call.client.port {
        PortKind::Cluster => Counted::ThisServer,
        PortKind::Plain | PortKind::Sentinel => Counted::AllServers,
    }
}

/// `PUBSUB CHANNELS [pattern]`.
pub(super) fn names(call: &mut Call<'_>, kind: Kind) -> Result<Outcome, CommandError> {
    let pattern = call.arguments.get(2);
    let (server, counted) = (call.server, counted(call));
    let mut reply = call.reply();
    let clients = server.clients.states();
    let mut names = clients.channels().names(kind, counted);
    names.retain(|name| pattern.is_none_or(|pattern| matches(pattern, name)));
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name));
    Ok(Outcome::Answered)
}

/// `PUBSUB NUMSUB [channel ...]`.
pub(super) fn counts(call: &mut Call<'_>, kind: Kind) -> Result<Outcome, CommandError> {
    let (server, names, counted) = (call.server, &call.arguments[2..], counted(call));
    let mut reply = call.reply();
    let clients = server.clients.states();
    reply.array(2 * names.len());
    for name in names {
        reply.bulk(name);
        reply.integer(clients.channels().subscribers_of(kind, name, counted) as i64);
    }
    Ok(Outcome::Answered)
}

/// `PUBSUB NUMPAT`.
pub(super) fn patterns(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let count = call.server.clients.states().channels().names(Kind::Pattern, counted(call)).len();
    call.reply().integer(count as i64);
    Ok(Outcome::Answered)
}
