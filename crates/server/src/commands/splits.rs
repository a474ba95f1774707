//! `GROUP SPLIT`: the steps of a split ([`quorate_replica::machine::splits`]). Only the owner's socket
//! accepts these commands, because a wrong step or a forged entry would lose data.
//!
//! ```text
//! To any server of the parent:
//!   GROUP SPLIT SIZES <sharding> <cursor>                       → [next cursor or 0, bytes of each group…]
//!   GROUP SPLIT CHOOSE <sharding>                               → OK
//!   GROUP SPLIT PREPARE <sharding after the split> <founder>…   → attempt
//!   GROUP SPLIT LOG <index> <term>                              → as BACKUP LOG, with the inherited digest
//!   GROUP SPLIT COMMIT <attempt> <child's cluster> <followed>   → OK
//!   GROUP SPLIT CANCEL <attempt>                                → OK
//!   GROUP SPLIT RELEASE <attempt>                               → OK
//! To the leader of the parent, which paces its writers:
//!   GROUP SPLIT PACE <attempt> <followed>                       → OK
//! To the leader of the child:
//!   GROUP SPLIT PART <beginning of the entries>                 → OK
//!   GROUP SPLIT FOLLOW <parent's cluster> <time> <entries>      → nil after the takeover, and otherwise
//!       [proposed index, its term, applied index, its term, inherited digest]
//! ```
//!
//! One entry can be larger than a command may be. So `PART` sends bytes ahead, which the next `FOLLOW` of the
//! connection puts before its own.

use std::str::FromStr;

use bytes::Bytes;
use quorate_keyspace::Sharding;
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_raft::{Index, Position, Term};
use quorate_replica::cluster::members::VOTERS_MAX;
use quorate_replica::command::{Operation, ParentEntries};
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::machine::splits::{ChildFounders, SplitStep};
use quorate_replica::transfer::backup::{BACKUP_PIECE_BYTES_MAX, BackupCall};
use quorate_replica::{Event, Replica};
use quorate_storage::{ClusterId, ENTRY_BYTES_MAX, entry_bytes};

use super::{Call, CommandError, Outcome};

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
        (b"sizes", [code, cursor]) => return sizes(call, sharding(code)?, number(cursor)?),
        (b"choose", [code]) => step(SplitStep::Choose(sharding(code)?)),
        (b"prepare", [code, ids @ ..]) if ids.len() <= VOTERS_MAX => {
            let mut founders = ChildFounders::default();
            for (founder, id) in founders.iter_mut().zip(ids) {
                *founder = number(id)?;
            }
            step(SplitStep::Prepare { after: sharding(code)?, founders })
        }
        (b"commit", [_, _, followed]) if !keeps_log_after(call, Index(number(followed)?)) => {
            return Err(CommandError::err("this server no longer has the entries that the new group lacks"));
        }
        (b"commit", [attempt, child, followed]) => step(SplitStep::Commit {
            attempt: Index(number(attempt)?),
            cluster: cluster(child)?,
            followed: Index(number(followed)?),
        }),
        (b"cancel", [attempt]) => step(SplitStep::Cancel { attempt: Index(number(attempt)?) }),
        (b"release", [attempt]) => step(SplitStep::Release { attempt: Index(number(attempt)?) }),
        (b"pace", [attempt, followed]) => {
            let (attempt, applied) = (Index(number(attempt)?), Index(number(followed)?));
            call.server.inbox.event(Event::ChildFollowed { attempt, applied });
            return call.ok();
        }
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

/// Until the commit, a server without room drops entries that the child needs, and a commit can be late.
fn keeps_log_after(call: &Call<'_>, index: Index) -> bool {
    call.server.replica.get().as_ref().and_then(Replica::raft).is_some_and(|node| node.start().index <= index)
}

fn sizes(call: &mut Call<'_>, sharding: Sharding, cursor: usize) -> Result<Outcome, CommandError> {
    let (replica, mut bytes) = (call.server.replica.get(), [0; GROUPS_MAX as usize]);
    let machine = replica
        .as_ref()
        .and_then(Replica::machine)
        .ok_or_else(|| CommandError::err("this server has no data"))?;
    let next = machine.keyspace().measure(sharding, cursor, &mut bytes).unwrap_or(0);
    let mut reply = call.reply();
    reply.array(1 + bytes.len());
    [next as u64].into_iter().chain(bytes).for_each(|number| reply.integer(number.cast_signed()));
    Ok(Outcome::Answered)
}

fn number<T: FromStr>(argument: &[u8]) -> Result<T, CommandError> {
    std::str::from_utf8(argument).ok().and_then(|text| text.parse().ok()).ok_or(CommandError::NotAnInteger)
}

fn sharding(code: &[u8]) -> Result<Sharding, CommandError> {
    Sharding::of_code(number(code)?).ok_or_else(|| CommandError::err("no sharding has this code"))
}

fn cluster(argument: &[u8]) -> Result<ClusterId, CommandError> {
    let id = std::str::from_utf8(argument).ok().and_then(ClusterId::parse);
    id.ok_or_else(|| CommandError::err("a cluster id has 32 hexadecimal digits"))
}
