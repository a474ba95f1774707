//! Commands that do not answer exactly as in Redis.

/// Each row has the names of commands, and how they differ from Redis.
pub(super) const DIFFERENCES: &[(&str, &str)] = &[
    ("`INCRBYFLOAT`", "Computes exact decimals. Redis shows the rounding errors of binary numbers."),
    ("`EXEC`", "A transaction can also fail if a watched key was missing and other keys were deleted."),
    (
        "`OBJECT ENCODING`",
        "The encoding depends only on the value, not on the commands that built the value.",
    ),
    ("`OBJECT REFCOUNT`", "Keys never share a value."),
    ("`OBJECT IDLETIME`", "Access times are not tracked."),
    ("`XREAD`", "The id `+` stands for the last entry, as in Redis 7.4."),
    ("`XINFO CONSUMERS`", "The reply also contains `inactive`, as in Redis 7.2."),
    ("`XINFO GROUPS`", "`lag` and `entries-read` have the values of Redis 7.4."),
    ("`XPENDING`", "Refuses further arguments after the consumer. Redis ignores them."),
    ("commands for streams", "Refuse an id that begins with a space."),
    ("`XSETID`", "Refuses an id below the highest deleted id, as in Redis 7.4."),
    (
        "`XADD`, `XTRIM`",
        "With `~`, one call removes at most 10,000 entries, or as many as `LIMIT` says, as in Redis. Up to that number, trimming is exact.",
    ),
    (
        "`INCREX`",
        "`BYFLOAT` computes exact decimals between -1e21 and 1e21. The reply has the nearest 64-bit floating-point numbers.",
    ),
    (
        "`XREADGROUP`",
        "`CLAIM` examines the pending entries in the order of their ids, and stops after 100,000 that are not idle, or 1,000 more idle entries than it returns. Entries with equal idle times, and those of `XNACK`, come in the order of their ids.",
    ),
    (
        "`XNACK`",
        "In the payload of `DUMP`, and so after an export, released entries belong to a consumer with an empty name, because Redis before 8.8 needs a consumer.",
    ),
    (
        "`XINFO STREAM`",
        "The numbers of radix tree nodes are estimates. `FULL` lacks the `nacked-count` of Redis 8.8.",
    ),
    (
        "commands for hashes, sets, sorted sets, lists and streams",
        "The arguments are checked first, so a wrong argument causes an error even if the key is missing or has another type.",
    ),
    (
        "`HGETALL`, `SMEMBERS` and others",
        "The order of fields and members differs from Redis. All servers use the same order.",
    ),
    ("`SPOP`, `SRANDMEMBER`, `HRANDFIELD`", "A command chooses the same random members on all servers."),
    (
        "`KEYS`, `SCAN`, `RANDOMKEY`",
        "The order of the keys differs from Redis. All servers use the same order.",
    ),
    (
        "`SWAPDB`, `FLUSHALL ASYNC`",
        "The command always takes effect at once. A background thread frees the memory.",
    ),
    (
        "`WAIT`, `WAITAOF`",
        "The reply comes at once, because every acknowledged write is already durable on a majority.",
    ),
    ("`CLIENT LIST`", "A client appears in the list as soon as the client has sent something."),
    (
        "`SLOWLOG`",
        "The time runs from the arrival of a command to its reply, and so includes replication. Command names are in lower case.",
    ),
    (
        "`CONFIG SET`",
        "Changes only one server, until that server restarts. Not allowed in a transaction. Settings for the encoding of small values, such as `hash-max-listpack-entries`, are accepted without effect.",
    ),
    ("`CLIENT PAUSE`", "Pauses only the clients of one server. Commands without keys are still answered."),
    (
        "`MONITOR`",
        "Shows only the commands of one server's clients. Administrative commands and logins are left out.",
    ),
    (
        "`INFO`",
        "Every server reports `role:master`, also in `ROLE`, because every server accepts writes. `raft_role` shows whether the server is the leader. `keyspace_hits` counts commands, not keys.",
    ),
    ("`DUMP`", "Writes the plain encodings instead of the compact encodings. Redis reads both."),
    ("`GEOPOS`, `GEOSEARCH`, `GEORADIUS`", "Coordinates are returned without insignificant digits."),
    ("`HEXPIRE` and relatives", "`HLEN` never counts expired fields."),
    ("`LATENCY`", "The only event is `command`, which covers the commands in `SLOWLOG`."),
    (
        "`OBJECT FREQ`",
        "Each server has its own estimate, so the command is an error in transactions and scripts.",
    ),
    (
        "`RESTORE`",
        "Ignores `IDLETIME` and `FREQ`. The option `MERGE` is for tools that restore a large stream in pieces.",
    ),
    (
        "`SORT`",
        "With `BY` or `GET`, the user needs permission only for the keys that begin like the pattern. Redis requires permission for all keys.",
    ),
    (
        "`XREAD`, `XREADGROUP`",
        "Without `COUNT`, a reply has at most 50,000 entries and about 32 MiB. In a session, `XREADGROUP` returns at most about 15 MiB. The next command returns the rest.",
    ),
];

/// The rows that name this command, such as `CONFIG SET`.
pub fn of(command: &str) -> Vec<(&'static str, &'static str)> {
    let is_named = |names: &str| names.split('`').any(|name| name == command);
    DIFFERENCES.iter().copied().filter(|(names, _)| is_named(names)).collect()
}
