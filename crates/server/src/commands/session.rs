//! `SESSION` and `ONCE`: exactly-once commands for any client.

use std::time::Instant;

use bytes::Bytes;
use quorate_frontend::{ClientRequest, Numbering, Once, Then};
use quorate_keyspace::{self as keyspace, Flags, Spec};
use quorate_replica::command::{Operation, ReplyError, Seq, SessionId};
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::machine::users::{Action, User};

use super::table::Found;
use super::{Call, CommandError, Outcome, find, integer, is_word, transaction};
use crate::clients::session_shares::Origin;

/// The index of the wrapped command's first word in `ONCE <session> <sequence> <acknowledged> <command> …`.
pub(super) const WRAPPED_AT: usize = 4;

/// The session of all users who may only read. It belongs to no cluster, so it takes no log entry and no
/// memory. Reads run in it as usual. If its user may write later, the first write gets `SESSIONEXPIRED`, and
/// the relay opens another session.
const SESSION_OF_READERS: &str = "00000000000000000000000000000001-0-0";

/// Whether a user may run this command without a rule for it, because relays send it on behalf of their
/// clients. A command on the data must need no more permissions through a relay than directly.
#[cold]
pub(super) fn is_implied(user: &User, spec: &Spec, arguments: &[Bytes]) -> bool {
    match spec.name {
        "session|open" | "session|use" => true,
        "session|close" | "session|extend" => arguments[2] == SESSION_OF_READERS || user.may_write(),
        "once" => is_word(&arguments[WRAPPED_AT], "discard") && user.may_write(),
        _ => false,
    }
}

/// Whether the client's user may neither write nor open sessions.
fn is_reader(call: &mut Call<'_>) -> bool {
    let users = call.server.users.current();
    let user = call.client.identity.user(&users);
    user.is_some_and(|user| user.check(&Action::OPEN_SESSION, &[]).is_err() && !user.may_write())
}

/// `SESSION OPEN [TTL milliseconds]`.
pub(super) fn open(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let ttl_ms = match &call.arguments[2..] {
        [] => None,
        [word, milliseconds] if is_word(word, "ttl") => {
            let milliseconds = integer(milliseconds)?;
            let milliseconds = u64::try_from(milliseconds).ok().filter(|milliseconds| *milliseconds > 0);
            Some(
                milliseconds
                    .ok_or_else(|| CommandError::err("invalid expire time in 'session|open' command"))?,
            )
        }
        _ => return Err(CommandError::Syntax),
    };
    call.check_loaded()?;
    if call.client.identity.is_owner() {
        return Err(CommandError::err("the owner of the server has no sessions: log in as a user"));
    }
    if is_reader(call) {
        // The user may have just received the permission to write.
        call.check_users()?;
        call.reply().bulk(SESSION_OF_READERS.as_bytes());
        return Ok(Outcome::Answered);
    }
    let address = call.client.address.ip();
    let origin = Origin::new(address, call.client.identity.name());
    let exists = |key| call.server.replica.has_session(key);
    if let Err(limit) =
        call.server.clients.session_shares.request(call.client.id, origin, Instant::now(), &exists)
    {
        return Err(CommandError::Text(format!(
            "TRYAGAIN too many sessions: {address} or its user has opened {limit} through this server; close some, or let \
             them expire"
        )));
    }
    let operation = Operation::Write(LoggedWrite::OpenSession { ttl_ms });
    Ok(Outcome::Ask(ClientRequest::Ask(Box::new((operation, Then::OpenSession)))))
}

/// `SESSION CLOSE <session>`.
pub(super) fn close(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    match session(call.argument(2)) {
        Some(session) => {
            let operation =
                Operation::InSession(session.cluster, LoggedWrite::CloseSession { session: session.key });
            Ok(Outcome::Ask(ClientRequest::Ask(Box::new((operation, Then::CloseSession)))))
        }
        // The argument is not the id of any session. The reply is `OK`, as for a session that is already
        // closed.
        None => call.ok(),
    }
}

/// `SESSION EXTEND <session>`.
pub(super) fn extend(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let session = session(call.argument(2)).ok_or(CommandError::Reply(ReplyError::SessionExpired))?;
    Ok(Outcome::ask(Operation::InSession(
        session.cluster,
        LoggedWrite::ExtendSession { session: session.key },
    )))
}

/// `SESSION AT <sequence>`: skips sequence numbers, because a proxy has sent those commands to other groups.
pub(super) fn at(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let next = Seq(number(call.argument(2))?);
    let numbering =
        call.server.clients.states().get(call.client.id).and_then(|client| client.numbering_at(next));
    let numbering = numbering.ok_or_else(|| {
        CommandError::err("SESSION AT must follow SESSION USE, with its first sequence or a later one")
    })?;
    Ok(Outcome::Ask(ClientRequest::Continue(Box::new(numbering), false)))
}

/// `SESSION USE <session> <first> <latest> [WATCHED] [STORED]`: numbers the commands of this connection.
pub(super) fn continue_on(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let mut words = call.arguments[5..].iter().peekable();
    let has_watched = words.next_if(|word| is_word(word, "watched")).is_some();
    let stores_reads = words.next_if(|word| is_word(word, "stored")).is_some();
    if words.next().is_some() {
        return Err(CommandError::Syntax);
    }
    // Without its log, the child of a split would take the sessions of its parent for expired.
    if !call.server.replica.is_founded() {
        return Err(CommandError::Text("TRYAGAIN this server does not know the data yet".to_owned()));
    }
    if stores_reads && call.argument(2) == SESSION_OF_READERS {
        return Err(CommandError::err("the session of a user who may only read stores no replies"));
    }
    let (first, latest) = (number(call.argument(3))?, number(call.argument(4))?);
    if first == 0 {
        return Err(CommandError::err("the first sequence must be 1 or more"));
    }
    let session = session(call.argument(2)).ok_or(CommandError::Reply(ReplyError::SessionExpired))?;
    let numbering = Numbering::new(session, Seq(first), Seq(latest)).storing_reads(stores_reads);
    Ok(Outcome::Ask(ClientRequest::Continue(Box::new(numbering), has_watched)))
}

/// `ONCE <session> <sequence> <acknowledged> <command> [argument …]`. The command can be `DISCARD`: then the
/// transaction with this number never runs, or its reply is returned if it has already run.
pub(super) fn once(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let wrapped = &call.arguments[WRAPPED_AT..];
    if call.is_collecting() {
        if !is_word(&wrapped[0], "exec") {
            return Err(transaction::not_allowed());
        }
        let once = name(call).map(Some).map_err(|error| error.to_string());
        return Ok(transaction::end(call, once));
    }
    let once = name(call)?;
    let mut then = Then::Send;
    let Found { spec, run } = find(wrapped)?;
    let operation = match spec.name {
        "discard" => once.discard(),
        "exec" => return Err(CommandError::err("EXEC without MULTI")),
        _ if run.is_none() && !spec.has(Flags::WATCHES) => {
            let arguments = &wrapped[spec.names()..];
            let database =
                call.server.clients.states().get(call.client.id).map_or(0, |client| client.database);
            let command = keyspace::Call::new(database, spec, arguments);
            if spec.is_blocking() {
                then = Then::Take;
            }
            once.run(keyspace::Command::Single(command))
        }
        name => return Err(CommandError::err(format!("ONCE does not wrap '{name}'"))),
    };
    Ok(Outcome::Ask(ClientRequest::Ask(Box::new((operation, then)))))
}

/// Parses the session, the sequence number and the acknowledged sequence number of `ONCE`.
fn name(call: &Call<'_>) -> Result<Once, CommandError> {
    let seq = number(call.argument(2))?;
    let acknowledged = number(call.argument(3))?;
    if seq == 0 {
        return Err(CommandError::err("the sequence must be 1 or more"));
    }
    if acknowledged >= seq {
        let text = format!("the acknowledged sequence {acknowledged} must be below the sequence {seq}");
        return Err(CommandError::err(text));
    }
    let session = session(call.argument(1)).ok_or(CommandError::Reply(ReplyError::SessionExpired))?;
    Ok(Once { session, seq: Seq(seq), acknowledged: Seq(acknowledged), is_counted: false })
}

fn session(argument: &Bytes) -> Option<SessionId> {
    std::str::from_utf8(argument).ok()?.parse().ok()
}

fn number(argument: &Bytes) -> Result<u64, CommandError> {
    u64::try_from(integer(argument)?).map_err(|_| CommandError::NotAnInteger)
}
