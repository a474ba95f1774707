//! The commands of Redis 7.4 that do not exist on the port for clients, because they make no sense there.
//! Each is refused by name, and the error says what to use instead. The commands of Redis Cluster and
//! Sentinel exist on ports of their own (`cluster.rs`, `sentinel.rs`).
//!
//! The commands for the data types of Redis 8 that Quorate does not have are refused in the same way.

use super::error::{REPEATED_BYTES_MAX, shortened};
use super::{CommandError, is_word};

const ALL_KEYS: &str = "clients need no map of the slots; see MEMBERS LIST";
const ALL_EQUAL: &str = "every server answers reads and writes";
const REPLICATES: &str = "the servers replicate by themselves; to copy data elsewhere, follow the changes with XREAD, or take a backup";
const NO_MODULES: &str = "there are no modules; scripts and functions run on all servers";
const FOR_TESTS: &str = "it is for the tests of Redis";
const JOINS: &str = "use MEMBERS ADD";

/// The missing commands, sorted by name, each with its advice. The entry of a command such as `CLUSTER` also
/// applies to its subcommands.
#[rustfmt::skip]
pub(super) const MISSING: &[(&str, &str)] = &[
    ("ASKING", ALL_KEYS),
    ("BGREWRITEAOF", "the log needs no rewriting; BGSAVE takes a snapshot"),
    ("CLUSTER", ALL_KEYS),
    ("DEBUG", FOR_TESTS),
    ("FAILOVER", "use MEMBERS TRANSFER"),
    ("LATENCY|GRAPH", "use LATENCY HISTORY"),
    ("MEMORY|MALLOC-STATS", "use MEMORY STATS"),
    ("MIGRATE", "use DUMP, and RESTORE on the other server"),
    ("MODULE|LOAD", NO_MODULES),
    ("MODULE|LOADEX", NO_MODULES),
    ("MODULE|UNLOAD", NO_MODULES),
    ("PFDEBUG", FOR_TESTS),
    ("PFSELFTEST", FOR_TESTS),
    ("PSYNC", REPLICATES),
    ("READONLY", ALL_EQUAL),
    ("READWRITE", ALL_EQUAL),
    ("REPLCONF", REPLICATES),
    ("REPLICAOF", JOINS),
    ("RESTORE-ASKING", "use RESTORE"),
    ("SAVE", "every write is on disk already; BGSAVE takes a snapshot"),
    ("SENTINEL", "connect to any server, or to the port of --sentinel-listen"),
    ("SHUTDOWN", "send SIGTERM to the process"),
    ("SLAVEOF", JOINS),
    ("SYNC", REPLICATES),
];

/// Data types of Redis 8 that Quorate does not have: the names or prefixes of their commands, the name of the
/// type in errors, and the advice.
const MISSING_TYPES: &[(&str, &str, &str)] = &[
    (
        "arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext \
         arop arring arscan arseek arset",
        "arrays",
        "use a list, or a hash with numbers as fields",
    ),
    (
        "ft.",
        "this command of search",
        "use FT.SEARCH or FT.AGGREGATE, and compute the rest in the application",
    ),
    (
        "vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim",
        "vector sets",
        "keep vectors in another database",
    ),
    ("ts.", "time series", "use a stream or a sorted set"),
    ("cf.", "cuckoo filters", "use a set"),
    ("cms.", "count-min sketches", "count in a hash with HINCRBY"),
    ("topk.", "top-k sketches", "count in a sorted set with ZINCRBY"),
    ("tdigest.", "t-digest sketches", "keep the values in a sorted set"),
];

/// Further commands, or their prefixes, that some version of Redis or Valkey has. The ACL rules of such a
/// server can name them, and must work here too.
const OF_OTHER_VERSIONS: [&str; 4] = [
    // Redis 6.
    "host: post stralgo",
    // Redis 8.
    "hotkeys sflush trimslots xidmprecord",
    // The modules of Redis 8, for their own use.
    "_ft. search. timeseries.",
    // Valkey 9.
    "bf.load client|import-source clusterscan commandlog",
];

/// Whether `names` has this command, or its prefix up to a dot.
fn is_among(names: &str, command: &[u8]) -> bool {
    let prefix = command.split_inclusive(|byte| *byte == b'.').next().unwrap_or_default();
    names.split(' ').any(|name| is_word(command, name) || is_word(prefix, name))
}

/// The name of the missing data type to which this command belongs, and the advice.
fn missing_type(command: &[u8]) -> Option<(&'static str, &'static str)> {
    MISSING_TYPES
        .iter()
        .find(|(names, ..)| is_among(names, command))
        .map(|(_, name, instead)| (*name, *instead))
}

/// Whether this is a Redis command that does not exist here.
pub(super) fn is_known(name: &str) -> bool {
    let container = name.split('|').next().unwrap_or_default();
    let is_missing =
        |name: &[u8]| error(name).is_some() || OF_OTHER_VERSIONS.iter().any(|it| is_among(it, name));
    is_missing(name.as_bytes()) || is_missing(container.as_bytes())
}

/// The error for a Redis command that does not exist here; `None` for any other name.
pub(super) fn error(name: &[u8]) -> Option<CommandError> {
    if let Some((data_type, instead)) = missing_type(name) {
        // Clients that test for a feature look for the words `unknown command`.
        let name = shortened(name, REPEATED_BYTES_MAX);
        return Some(CommandError::err(format!(
            "unknown command '{name}': Quorate does not have {data_type}; {instead}"
        )));
    }
    let (name, instead) = row(name)?;
    Some(match name {
        // `redis-cli --bigkeys` continues only after exactly this error text.
        "READONLY" | "READWRITE" => CommandError::err("This instance has cluster support disabled"),
        _ => CommandError::NotHere { name, instead },
    })
}

/// The advice for a Redis command that does not exist here: what to use in its place.
pub fn instead(name: &str) -> Option<&'static str> {
    row(name.as_bytes()).map(|(_, instead)| instead)
}

fn row(name: &[u8]) -> Option<(&'static str, &'static str)> {
    let upper = name.to_ascii_uppercase();
    let at = MISSING.binary_search_by(|(name, _)| name.as_bytes().cmp(&upper)).ok()?;
    Some(MISSING[at])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table;

    #[test]
    fn the_list_is_sorted_and_contains_no_supported_command() {
        assert!(MISSING.is_sorted_by_key(|(name, _)| name));
        for (name, _) in MISSING {
            assert!(table::command(name.as_bytes()).is_none(), "{name} is supported");
        }
        let text = |name: &[u8]| error(name).map(|error| error.to_string());
        assert_eq!(
            text(b"failOver").unwrap(),
            "ERR FAILOVER does not exist in Quorate: use MEMBERS TRANSFER"
        );
        assert_eq!(text(b"nothing"), None);
    }
}
