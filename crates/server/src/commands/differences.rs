//! Commands that do not answer exactly as in Redis.

/// Each row has the names of commands, and how they differ from Redis.
pub(super) const DIFFERENCES: &[(&str, &str)] = &[
    ("`INCRBYFLOAT`", "exact decimals, where Redis shows the errors of binary ones"),
    ("`EXEC`", "can also fail if a watched key was missing and other keys were deleted"),
    ("`OBJECT ENCODING`", "depends on the value alone, not on how it was made"),
    ("`OBJECT REFCOUNT`", "values are never shared between keys"),
    ("`OBJECT IDLETIME`", "access times are not tracked"),
    ("`XREAD`", "`+` stands for the last entry, as in Redis 7.4"),
    ("`XINFO CONSUMERS`", "also contains `inactive`, as in Redis 7.2"),
    ("`XINFO GROUPS`", "`lag` and `entries-read` are those of Redis 7.4"),
    ("`XSETID`", "refuses an id below the highest deleted one, as in Redis 7.4"),
    ("`XADD`, `XTRIM`", "trim exactly, also with `~`"),
    ("`XINFO STREAM`", "estimates the numbers of radix tree nodes"),
    (
        "commands for hashes, sets, sorted sets, lists and streams",
        "check their arguments first, so a mistake gives an error even if the key is missing or has another type",
    ),
    (
        "`HGETALL`, `SMEMBERS` and others",
        "another order of the fields and members, which is the same on all servers",
    ),
    ("`SPOP`, `SRANDMEMBER`, `HRANDFIELD`", "a command chooses the same members on all servers"),
    ("`KEYS`, `SCAN`, `RANDOMKEY`", "another order of the keys, which is the same on all servers"),
    ("`SWAPDB`, `FLUSHALL ASYNC`", "always take effect at once; another thread frees the memory"),
    ("`WAIT`, `WAITAOF`", "answer at once: every acknowledged write is already on the disks of a majority"),
    ("`CLIENT LIST`", "contains a client as soon as it has sent something"),
    (
        "`SLOWLOG`",
        "measures from the arrival of a command to its answer, so it includes replication; shows names in lower case",
    ),
    (
        "`CONFIG SET`",
        "changes one server until it restarts; not allowed in a transaction. Settings for the encoding of small values, such as `hash-max-listpack-entries`, are accepted without effect",
    ),
    ("`CLIENT PAUSE`", "concerns the clients of one server; commands without keys are still answered"),
    ("`MONITOR`", "shows the commands of one server's clients, without those of administrators and logins"),
    (
        "`INFO`",
        "says `role:master` on every server, because each accepts writes, and so does `ROLE`; `raft_role` tells whether it leads. `keyspace_hits` counts commands, not keys",
    ),
    ("`DUMP`", "writes the plain forms, which Redis reads as well as its compact ones"),
    ("`GEOPOS`, `GEOSEARCH`, `GEORADIUS`", "return coordinates without digits that say nothing"),
    ("`HEXPIRE` and relatives", "`HLEN` never counts expired fields"),
    ("`LATENCY`", "has one event, `command`, for the commands in `SLOWLOG`"),
    ("`OBJECT FREQ`", "always an error, because there is no LFU policy"),
    ("`RESTORE`", "ignores `IDLETIME` and `FREQ`"),
    (
        "`SORT`",
        "with `BY` and `GET`, the user needs the permission for all keys with the beginning of the pattern, not for all keys",
    ),
    (
        "`XREAD`, `XREADGROUP`",
        "without `COUNT`, return up to 50,000 entries and about 32 MiB at once, and the rest with the next command",
    ),
];

/// The rows that name this command, such as `CONFIG SET`.
pub fn of(command: &str) -> Vec<(&'static str, &'static str)> {
    let is_named = |names: &str| names.split('`').any(|name| name == command);
    DIFFERENCES.iter().copied().filter(|(names, _)| is_named(names)).collect()
}
