//! `MULTI`, `EXEC`, `DISCARD` and `UNWATCH`. `quorate-frontend` queues the commands of a transaction. The
//! queued commands that only this server can answer run here when `EXEC` arrives.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_frontend::{Client, ClientRequest, Exec, Once};
use quorate_resp::Encoder;
use rustix::time::{ClockId, clock_gettime};

use super::table::Found;
use super::{Call, CommandError, Outcome, find, identity};

/// The most bytes of the answers that this server itself gives within one transaction, such as to `INFO`.
/// Beyond that, `EXEC` fails and changes no key.
const OWN_BYTES_MAX: usize = 16 << 20;
/// The most processor time for the commands that this server itself answers within one transaction. Nothing
/// else runs meanwhile, not even heartbeats.
const OWN_TIME_MAX: Duration = Duration::from_millis(100);

pub(super) fn multi(_: &mut Call<'_>) -> Result<Outcome, CommandError> {
    Ok(Outcome::Ask(ClientRequest::Multi))
}

pub(super) fn exec(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    Ok(end(call, Ok(None)))
}

pub(super) fn discard(_: &mut Call<'_>) -> Result<Outcome, CommandError> {
    Ok(Outcome::Ask(ClientRequest::Discard))
}

pub(super) fn unwatch(_: &mut Call<'_>) -> Result<Outcome, CommandError> {
    Ok(Outcome::Ask(ClientRequest::Unwatch))
}

/// `EXEC` with arguments.
pub(super) fn wrong_exec(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let why = "wrong number of arguments for 'exec' command";
    let text = format!("EXECABORT Transaction discarded because of: {why}");
    if call.is_collecting() { Ok(end(call, Err(text))) } else { Err(CommandError::Text(text)) }
}

/// `EXEC`, or `ONCE … EXEC` if `once` names the transaction. If `once` is an error, the transaction ends
/// without running.
pub(super) fn end(call: &mut Call<'_>, once: Result<Option<Once>, String>) -> Outcome {
    call.client.last = "exec";
    let own = call.server.clients.states().get(call.client.id).map(Client::own_commands).unwrap_or_default();
    let (begun, mut bytes) = (processor_time(), 0);
    let mut answers = Vec::with_capacity(own.len());
    for arguments in &own {
        if bytes > OWN_BYTES_MAX || processor_time().saturating_sub(begun) > OWN_TIME_MAX {
            let (at, count) = (answers.len(), own.len());
            let once = Err(format!(
                "EXECABORT Transaction discarded: {count} of its commands ask about this server, and the answers to {at} of them reached the \
                 limit of {OWN_BYTES_MAX} bytes or {} ms; send such commands without MULTI",
                OWN_TIME_MAX.as_millis()
            ));
            return Outcome::Ask(ClientRequest::Exec(Box::new(Exec { once, own: Vec::new() })));
        }
        let answer = run_own(call, arguments);
        bytes += answer.len();
        answers.push(answer);
    }
    Outcome::Ask(ClientRequest::Exec(Box::new(Exec { once, own: answers })))
}

pub(super) fn not_allowed() -> CommandError {
    CommandError::err("Command not allowed inside a transaction")
}

/// The processor time of this thread. On a busy machine, the elapsed time can be much longer.
fn processor_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or_default())
}

fn run_own(call: &mut Call<'_>, arguments: &[Bytes]) -> Bytes {
    let mut out = BytesMut::new();
    let Ok(Found { spec, run: Some(run) }) = find(arguments) else { return Bytes::new() };
    let error = if identity::still_allows(call, spec, arguments) {
        let (server, known) = (call.server, call.known);
        let inner = &mut Call { server, client: call.client, arguments, known, out: &mut out };
        match run(inner) {
            Ok(Outcome::Ask(ClientRequest::Answer(answer))) => return answer.to_bytes(),
            Ok(_) => None,
            Err(error) => Some(error.to_string()),
        }
    } else {
        Some(format!("NOPERM the permission to run the '{}' command was taken away", spec.name))
    };
    if let Some(error) = error {
        out.clear();
        Encoder::new(&mut out, call.protocol()).error(&error);
    }
    out.freeze()
}
