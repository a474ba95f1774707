//! `CLIENT MAINT_NOTIFICATIONS`: clients that ask for it are notified before this server stops, and go to
//! another server in time.

use std::time::Duration;

use quorate_basis::address::Address;
use quorate_basis::clock::now_ms;
use quorate_frontend::Message;
use quorate_replica::replica::ConnectionId;
use quorate_resp::Protocol;

use super::{Call, CommandError, Outcome, is_word};
use crate::clients::client::{Client, Notice};
use crate::config::{PortKind, ServeConfig};
use crate::server::Server;

/// A notice announces the stop delay plus this time for the restart. redis-py returns to this server after
/// the announced time, so the server must run again by then. The value is kept short, because a program that
/// uses redis-py cannot exit before the announced time has passed.
const RESTART: Duration = Duration::from_secs(30);

const ENDPOINTS: [(&str, Notice); 5] = [
    ("internal-ip", Notice::Address),
    ("internal-fqdn", Notice::Address),
    ("external-ip", Notice::Address),
    ("external-fqdn", Notice::Address),
    ("none", Notice::Time),
];

/// `CLIENT MAINT_NOTIFICATIONS ON | OFF [moving-endpoint-type TYPE]`. Recent Redis clients send this command
/// on every connection, and continue without notifications after an error. So an error is better than a
/// promise that this server cannot keep.
pub(super) fn client_maint_notifications(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let mode = call.argument(2);
    let notice = match &call.arguments[3..] {
        [] => Some(Notice::Address),
        [option, kind] if is_word(option, "moving-endpoint-type") => {
            ENDPOINTS.iter().find(|(name, _)| is_word(kind, name)).map(|(_, notice)| *notice)
        }
        _ => None,
    };
    let notice = notice.ok_or(CommandError::Syntax)?;
    let is_on = is_word(mode, "on");
    if !is_on && !is_word(mode, "off") {
        return Err(CommandError::Syntax);
    }
    if is_on && let Some(problem) = refusal(call, notice) {
        return Err(CommandError::err(problem));
    }
    call.client.notice = is_on.then_some(notice);
    call.ok()
}

/// The reason why this client would get no notice before a stop, if there is one.
fn refusal(call: &Call<'_>, notice: Notice) -> Option<&'static str> {
    let ServeConfig { announce_stops, stop_delay, .. } = &*call.server.config;
    if call.client.port != PortKind::Plain {
        Some("clients of this port learn in other ways that a server stops")
    } else if notice == Notice::Address && !announce_stops {
        Some("this server announces no stops: start it with --announce-stops")
    } else if stop_delay.is_zero() {
        Some("this server announces no stops: start it with --stop-delay")
    } else if call.protocol() != Protocol::Resp3 {
        Some("CLIENT MAINT_NOTIFICATIONS ON needs RESP3: send HELLO 3 before")
    } else {
        call.server.replica.leaving.has_begun().then_some("this server is about to stop")
    }
}

/// The servers to which clients can be sent: those with the same port and no IPv6 address. redis-py looks
/// only at the host, and node-redis does not understand IPv6 addresses. Neither client would recover from a
/// wrong address.
fn destinations(server: &Server) -> Vec<Address> {
    let own = server.config.client_address();
    let others = server.topology.others();
    let addresses = others.into_iter().filter_map(|id| server.topology.address(id, PortKind::Plain));
    addresses.filter(|other| other.port == own.port && !other.host.contains(':')).collect()
}

/// The messages that announce a stop after this delay, for the clients that have asked for them.
pub(crate) fn stop_messages(server: &Server, delay: Duration) -> Vec<(ConnectionId, Message)> {
    if delay.is_zero() {
        return Vec::new();
    }
    let destinations = destinations(server);
    // Clients ignore a notification whose number they have already seen. The current time gives a fresh
    // number even after a restart.
    let number = i64::try_from(now_ms()).unwrap_or(i64::MAX);
    let message = |client: &Client| {
        let (after, to) = match client.notice? {
            Notice::Time => (delay, None),
            // Spread the clients over the other servers.
            Notice::Address => {
                let to = destinations.get(client.id.0 as usize % destinations.len().max(1))?;
                (delay + RESTART, Some(to.to_string()))
            }
        };
        let message = Message::new(Protocol::Resp3, |reply| {
            reply.push(4);
            reply.bulk(b"MOVING");
            reply.integer(number);
            reply.integer(i64::try_from(after.as_secs()).unwrap_or(i64::MAX));
            reply.bulk_or_null(to.as_ref().map(String::as_bytes));
        });
        Some((client.id, message))
    };
    let mut messages = server.clients.connections.collect(message);
    // With RESP2, the message would look like an answer.
    let states = server.clients.states();
    messages.retain(|(id, _)| states.get(*id).is_some_and(|client| client.protocol == Protocol::Resp3));
    messages
}
