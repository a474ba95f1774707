//! `GROUP SPLIT`: the steps of a split ([`quorate_replica::machine::splits`]). Only the owner's socket
//! accepts these commands, because a wrong step or a forged entry would lose data.
//!
//! ```text
//! To any server of the parent:
//!   GROUP SPLIT PREPARE <child>                                    → attempt
//!   GROUP SPLIT LOG <index> <term>                                 → as BACKUP LOG
//!   GROUP SPLIT COMMIT <attempt> <child's cluster> <followed index> → OK
//!   GROUP SPLIT CANCEL <attempt>                                   → OK
//!   GROUP SPLIT RELEASE <attempt>                                  → OK
//! To the leader of the child:
//!   GROUP SPLIT PART <beginning of the entries>                    → OK
//!   GROUP SPLIT FOLLOW <parent's cluster> <time> <entries>
//!       → [proposed index, its term, applied index, its term], or nil when the child has taken over
//! ```
//!
//! One entry can be larger than a command may be. So `PART` sends bytes ahead, which the next `FOLLOW` of the
//! connection puts before its own.

use bytes::Bytes;
use quorate_raft::{Index, Position, Term};
use quorate_replica::command::{Operation, ParentEntries};
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::machine::splits::SplitStep;
use quorate_replica::transfer::backup::{BACKUP_PIECE_BYTES_MAX, BackupCall};
use quorate_storage::{ClusterId, ENTRY_BYTES_MAX, entry_bytes};

use super::{Call, CommandError, Outcome, integer};

/// The most bytes that `PART` collects: a full piece of the log, and the largest entry.
const PARTS_BYTES_MAX: usize = BACKUP_PIECE_BYTES_MAX + ENTRY_BYTES_MAX;

/// Runs `GROUP SPLIT` with these further arguments.
pub(super) fn run(call: &mut Call<'_>, name: &[u8], arguments: &[Bytes]) -> Result<Outcome, CommandError> {
    let step = |step| Operation::Write(LoggedWrite::Split(step));
    let ahead = std::mem::take(&mut call.client.parents_entries);
    let behind = |last: &Bytes| {
        let mut all = ahead;
        all.extend_from_slice(last);
        all
    };
    Ok(Outcome::ask(match (&name.to_ascii_lowercase()[..], arguments) {
        (b"prepare", [child]) => step(SplitStep::Prepare { child: number(child)? }),
        (b"commit", [attempt, child, followed]) => step(SplitStep::Commit {
            attempt: Index(number(attempt)?),
            cluster: cluster(child)?,
            followed: Index(number(followed)?),
        }),
        (b"cancel", [attempt]) => step(SplitStep::Cancel { attempt: Index(number(attempt)?) }),
        (b"release", [attempt]) => step(SplitStep::Release { attempt: Index(number(attempt)?) }),
        (b"log", [index, term]) => {
            let after = Position::new(Term(number(term)?), Index(number(index)?));
            Operation::Backup(BackupCall::Log { after, count: BACKUP_PIECE_BYTES_MAX, stored_ms: None })
        }
        (b"part", [bytes]) => {
            let parts = behind(bytes);
            if parts.len() > PARTS_BYTES_MAX {
                return Err(CommandError::err(format!(
                    "the parts exceed {PARTS_BYTES_MAX} bytes, and are discarded"
                )));
            }
            call.client.parents_entries = parts;
            return call.ok();
        }
        (b"follow", [parent, clock_ms, entries]) => Operation::Follow(Box::new(ParentEntries {
            parent: cluster(parent)?,
            clock_ms: number(clock_ms)?,
            entries: entry_bytes::parse(&behind(entries)).map_err(CommandError::err)?,
        })),
        _ => return Err(CommandError::Syntax),
    }))
}

fn number<T: TryFrom<i64>>(argument: &Bytes) -> Result<T, CommandError> {
    integer(argument)?.try_into().map_err(|_| CommandError::NotAnInteger)
}

fn cluster(argument: &[u8]) -> Result<ClusterId, CommandError> {
    let id = std::str::from_utf8(argument).ok().and_then(ClusterId::parse);
    id.ok_or_else(|| CommandError::err("a cluster id has 32 hexadecimal digits"))
}
