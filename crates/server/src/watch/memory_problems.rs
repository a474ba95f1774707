//! Warns before a memory limit refuses writes. It is normal that keys which may be evicted fill a limit.

use quorate_basis::wording::{Bytes, list};
use quorate_replica::{DatabaseStatus, Status};

use super::indexes::{printable, with_indexes};
use crate::problem::{Kind, Problem};
use crate::server::Server;

/// The fraction of a limit from which it counts as nearly full.
const MEMORY_PART: (u64, u64) = (9, 10);

fn is_nearly_full(used: u64, most: u64) -> bool {
    let (part, whole) = MEMORY_PART;
    most > 0 && used / part >= most / whole
}

/// Reports a shortage of the machine or control group, or that the databases without eviction nearly fill
/// `--memory-max`.
pub(super) fn memory_full(server: &Server, status: &Status) -> Option<Problem> {
    if let Some(shortage) = &*server.process.memory_shortage.borrow() {
        return Some(Problem { kind: Kind::MemoryFull, text: shortage.to_string() });
    }
    let evictable: u64 =
        status.databases.iter().filter(|it| it.policy.evicts()).map(|it| it.used_bytes).sum();
    let (used, most) = (status.memory.total(), status.memory_bytes_max);
    let text = format!(
        "memory nearly full: {} of --memory-max {} are used. Delete data, or raise the limit on all servers",
        Bytes(used),
        Bytes(most)
    );
    (server.replica.has_caught_up() && is_nearly_full(used.saturating_sub(evictable), most))
        .then_some(Problem { kind: Kind::MemoryFull, text })
}

/// Reports the databases that are near their own limits, and have no keys that their policies may evict.
pub(super) fn database_full(status: &Status) -> Option<Problem> {
    let is_full = |it: &&DatabaseStatus| {
        let can_evict = it.policy.evicts() && (!it.policy.is_volatile() || it.expiring_keys > 0);
        !can_evict && is_nearly_full(it.used_bytes, it.share_bytes)
    };
    let full: Vec<&DatabaseStatus> = status.databases.iter().filter(is_full).collect();
    let describe = |it: &&DatabaseStatus| {
        format!("database {} uses {} of {}", it.number, Bytes(it.used_bytes), Bytes(it.share_bytes))
    };
    if full.is_empty() {
        return None;
    }
    let text = format!(
        "{}. Delete keys, or raise the limit: see `quorate databases set --help`",
        list(full.iter().map(describe))
    );
    Some(Problem { kind: Kind::DatabaseFull, text })
}

/// Reports the first index whose build cannot finish within the memory limits.
pub(super) fn index_stuck(server: &Server, status: &Status) -> Option<Problem> {
    let database = status.databases.iter().find(|it| it.is_build_stuck)?;
    let remedy = if is_nearly_full(database.used_bytes, database.share_bytes) {
        "raise the limit of the database: see `quorate databases set --help`"
    } else {
        "raise --memory-max on all servers"
    };
    with_indexes(server, |all| {
        let index = all.iter().find(|it| it.database == database.number && it.built_percent < 100)?;
        let text = format!(
            "the build of the index \"{}\" in database {} lacks memory and has stopped at {} %, so its searches \
             are slow or fail. Delete keys, drop the index, or {remedy}",
            printable(index.name),
            index.database,
            index.built_percent
        );
        Some(Problem { kind: Kind::IndexStuck, text })
    })
}
