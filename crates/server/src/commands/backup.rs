//! `BACKUP`: a consistent copy of all data, which clients read in pieces. The page
//! `docs/reference/quorate-commands.md` shows these commands. The archiver also uses the following command,
//! in which `stored` is the replicated time in ms up to which it has stored everything:
//!
//! ```text
//! BACKUP LOG <index> <term> <count> <stored>
//!     → [log, index, term, cluster, time, digest, entries]
//!       up to 1 MiB of the log after this position, as an archive keeps it
//!     → [gone, index, term, cluster]
//!       the server no longer has these entries: begin at this position, and take a backup
//! ```
//!
//! The id of a backup is valid on this server, on any connection, until `END`, until 2 minutes pass without a
//! request for it, or until the server stops. After that the answer is `ERR no such backup`. A client can
//! read a piece again, and up to four pieces at once. `TRYAGAIN` means that four backups are already open, or
//! that the file is not ready yet.

use std::time::Instant;

use bytes::Bytes;
use quorate_raft::{Index, Position, Term};
use quorate_replica::command::{Operation, ReplyError};
use quorate_replica::machine::backup_records::{BackupEvent, BackupNote};
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::transfer::backup::BackupCall;

use super::{Call, CommandError, Outcome, integer, is_word};

/// `BACKUP BEGIN`.
pub(super) fn begin(_: &mut Call<'_>) -> Result<Outcome, CommandError> {
    ask(BackupCall::Begin)
}

/// `BACKUP STATE <id>`.
pub(super) fn state(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let id = parse(call.argument(2)).ok_or(CommandError::Reply(ReplyError::NoBackup))?;
    ask(BackupCall::State(id))
}

/// `BACKUP READ <id> <offset> <count>`.
pub(super) fn read(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let offset = u64::try_from(integer(call.argument(3))?).map_err(|_| CommandError::NotAnInteger)?;
    let count = usize::try_from(integer(call.argument(4))?).map_err(|_| CommandError::NotAnInteger)?;
    if count == 0 {
        return Err(CommandError::err("a piece of 0 bytes"));
    }
    let id = parse(call.argument(2)).ok_or(CommandError::Reply(ReplyError::NoBackup))?;
    ask(BackupCall::Read { id, offset, count })
}

/// `BACKUP END <id>`. Answers `OK` even if the backup no longer exists.
pub(super) fn end(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    match parse(call.argument(2)) {
        Some(id) => ask(BackupCall::End(id)),
        None => call.ok(),
    }
}

/// `BACKUP LOG <index> <term> <count> <stored>`.
pub(super) fn log(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let number = |at: usize| parse::<u64>(call.argument(at)).ok_or(CommandError::NotAnInteger);
    let after = Position::new(Term(number(3)?), Index(number(2)?));
    let count = parse(call.argument(4)).ok_or(CommandError::NotAnInteger)?;
    ask(BackupCall::Log { after, count, stored_ms: Some(number(5)?) })
}

/// `BACKUP FORGET`: the operator has ended the archive on purpose, so its age is no longer reported as a
/// problem. Answers 1 if the cluster expected an archive.
pub(super) fn forget(_: &mut Call<'_>) -> Result<Outcome, CommandError> {
    Ok(Outcome::ask(Operation::Write(LoggedWrite::ForgetArchive)))
}

/// `BACKUP NOTE BACKUP|VERIFICATION <time> [<maximum age>]`, with both numbers in milliseconds, or
/// `BACKUP NOTE EXPORT-STOPPED`.
pub(super) fn note(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let number = |text: &Bytes| u64::try_from(integer(text)?).map_err(|_| CommandError::NotAnInteger);
    let event = BackupEvent::ALL.into_iter().find(|event| is_word(call.argument(2), event.name()));
    match (event, &call.arguments[3..]) {
        (Some(event), [time, rest @ ..]) if rest.len() <= 1 => {
            let note = BackupNote {
                event,
                time_ms: number(time)?,
                age_ms_max: rest.first().map(number).transpose()?,
            };
            Ok(Outcome::ask(Operation::Write(LoggedWrite::NoteBackup(note))))
        }
        (None, []) if is_word(call.argument(2), "export-stopped") => {
            call.server.figures.export_stopped_at.set(Some(Instant::now()));
            call.ok()
        }
        _ => Err(CommandError::Syntax),
    }
}

fn ask(call: BackupCall) -> Result<Outcome, CommandError> {
    Ok(Outcome::ask(Operation::Backup(call)))
}

fn parse<T: std::str::FromStr>(argument: &Bytes) -> Option<T> {
    std::str::from_utf8(argument).ok()?.parse().ok()
}
