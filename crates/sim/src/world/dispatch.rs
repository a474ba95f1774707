//! Turns the words of a command into a request, as a server does. The server's real command table cannot be
//! used without sockets, so this file models the commands that the applications, relays and routers of the
//! simulations use.

use bytes::Bytes;
use quorate_frontend::{Client, ClientRequest, Clients, ConnectionId, Exec, Kind, Numbering, Once, Then};
use quorate_keyspace::{Call, Command, commands};
use quorate_replica::command::{Operation, ReplyError, Seq, SessionId};
use quorate_replica::machine::entry::LoggedWrite;
use quorate_resp::Protocol;

use crate::groups::text;

pub(super) enum Handling {
    /// The server knows the answer.
    Answer(Vec<u8>),
    ClientRequest(ClientRequest),
}

/// Decides how the server handles this command. The TTL of a session is divided by `session_factor`.
///
/// # Errors
/// The error that the client gets.
pub(super) fn handling_of(
    words: &[Bytes],
    clients: &Clients,
    from: ConnectionId,
    session_factor: u64,
) -> Result<Handling, String> {
    let client = clients.get(from).expect("it has sent this command");
    let name = text(&words[0]).to_ascii_lowercase();
    let is_subscriber = clients.channels().count(from) > 0 && client.protocol == Protocol::Resp2;
    let order = match name.as_str() {
        "ping" => return Ok(Handling::Answer(pong(words.get(1), is_subscriber))),
        "subscribe" => ClientRequest::Subscribe(Kind::Channel),
        "ssubscribe" => ClientRequest::Subscribe(Kind::Shard),
        "unsubscribe" => ClientRequest::Unsubscribe(Kind::Channel),
        "sunsubscribe" => ClientRequest::Unsubscribe(Kind::Shard),
        _ if is_subscriber => return Err(format!("ERR Can't execute '{name}' in this context")),
        "multi" => ClientRequest::Multi,
        "exec" => ClientRequest::Exec(Box::new(Exec { once: Ok(None), own: Vec::new() })),
        "discard" => ClientRequest::Discard,
        "unwatch" => ClientRequest::Unwatch,
        "select" => ClientRequest::Select,
        "client" => ClientRequest::Track,
        "session" => session_order(words, client, session_factor)?,
        "once" => once_order(words, client)?,
        _ => {
            ClientRequest::Data(commands::find(words).ok_or_else(|| format!("ERR unknown command '{name}'"))?)
        }
    };
    Ok(Handling::ClientRequest(order))
}

fn pong(word: Option<&Bytes>, is_subscriber: bool) -> Vec<u8> {
    let bulk = |word: &[u8]| format!("${}\r\n{}\r\n", word.len(), text(word));
    let answer = match word {
        _ if is_subscriber => format!("*2\r\n{}{}", bulk(b"pong"), bulk(word.map_or(&[], |word| word))),
        Some(word) => bulk(word),
        None => "+PONG\r\n".to_owned(),
    };
    answer.into_bytes()
}

fn number(word: &[u8]) -> u64 {
    text(word).parse().expect("relays and routers send valid numbers")
}

fn session(word: &[u8]) -> Result<SessionId, String> {
    text(word).parse().map_err(|_| ReplyError::SessionExpired.to_string())
}

fn ask(operation: Operation, then: Then) -> ClientRequest {
    ClientRequest::Ask(Box::new((operation, then)))
}

fn session_order(words: &[Bytes], client: &Client, session_factor: u64) -> Result<ClientRequest, String> {
    Ok(match &words[1].to_ascii_lowercase()[..] {
        b"open" => {
            let ttl_ms = Some(number(&words[3]) / session_factor);
            ask(Operation::Write(LoggedWrite::OpenSession { ttl_ms }), Then::OpenSession)
        }
        b"close" => {
            let SessionId { cluster, key } = session(&words[2])?;
            ask(Operation::InSession(cluster, LoggedWrite::CloseSession { session: key }), Then::CloseSession)
        }
        b"extend" => {
            let SessionId { cluster, key } = session(&words[2])?;
            ask(Operation::InSession(cluster, LoggedWrite::ExtendSession { session: key }), Then::Send)
        }
        b"at" => {
            let numbering = client.numbering_at(Seq(number(&words[2])));
            ClientRequest::Continue(
                Box::new(numbering.ok_or("ERR SESSION AT must follow SESSION USE")?),
                false,
            )
        }
        b"use" => {
            let numbering =
                Numbering::new(session(&words[2])?, Seq(number(&words[3])), Seq(number(&words[4])));
            let has = |option: &str| words[5..].iter().any(|word| word == option);
            ClientRequest::Continue(Box::new(numbering.storing_reads(has("STORED"))), has("WATCHED"))
        }
        other => return Err(format!("ERR unknown subcommand '{}'", text(other))),
    })
}

/// Builds the request for `ONCE <session> <sequence> <acknowledged> <command> …`.
fn once_order(words: &[Bytes], client: &Client) -> Result<ClientRequest, String> {
    let (seq, acknowledged) = (Seq(number(&words[2])), Seq(number(&words[3])));
    let once = session(&words[1]).map(|session| Once { session, seq, acknowledged, is_counted: false });
    Ok(match &words[4].to_ascii_lowercase()[..] {
        b"exec" => ClientRequest::Exec(Box::new(Exec { once: once.map(Some), own: Vec::new() })),
        _ if client.is_collecting() => return Err("ERR Command not allowed inside a transaction".to_owned()),
        b"discard" => ask(once?.discard(), Then::Send),
        _ => {
            let spec = commands::find(&words[4..]).ok_or("ERR ONCE does not wrap this command")?;
            ask(once?.run(Command::Single(Call::new(client.database, spec, &words[5..]))), Then::Send)
        }
    })
}
