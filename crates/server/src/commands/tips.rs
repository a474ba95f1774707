//! The tips in `COMMAND INFO`, as in Redis 8. They tell clients of Redis Cluster which nodes must get a
//! command (`request_policy`), and how to combine the answers (`response_policy`).

use quorate_keyspace::Spec;
use quorate_resp::Encoder;

/// Tips, and the commands that have them.
const TIPS: &[(&str, &str)] = &[
    (
        "request_policy:all_nodes response_policy:all_succeeded",
        "acl|deluser acl|save acl|setuser client|setinfo client|setname config|resetstat config|rewrite config|set script|flush script|load \
         slowlog|reset",
    ),
    ("request_policy:all_nodes response_policy:agg_sum", "latency|reset"),
    ("request_policy:all_nodes response_policy:agg_sum nondeterministic_output", "slowlog|len"),
    ("request_policy:all_nodes nondeterministic_output", "slowlog|get"),
    (
        "nondeterministic_output request_policy:all_nodes response_policy:special",
        "latency|doctor latency|histogram latency|history latency|latest",
    ),
    (
        "request_policy:all_shards response_policy:all_succeeded",
        "flushall flushdb function|delete function|flush function|load function|restore memory|purge ping",
    ),
    ("request_policy:all_shards response_policy:one_succeeded", "function|kill script|kill"),
    ("request_policy:all_shards response_policy:agg_sum", "dbsize"),
    ("request_policy:all_shards response_policy:agg_min", "wait waitaof"),
    ("request_policy:all_shards response_policy:agg_logical_and", "script|exists"),
    ("request_policy:all_shards response_policy:special nondeterministic_output", "randomkey"),
    ("request_policy:all_shards nondeterministic_output_order", "keys"),
    (
        "nondeterministic_output request_policy:all_shards response_policy:special",
        "function|stats info memory|doctor memory|stats",
    ),
    ("nondeterministic_output request_policy:special response_policy:special", "scan"),
    ("request_policy:multi_shard", "mget"),
    ("request_policy:multi_shard response_policy:agg_sum", "del exists touch unlink"),
    ("request_policy:multi_shard response_policy:all_succeeded", "mset msetex"),
    (
        "nondeterministic_output",
        "client|info client|list dump hpttl hrandfield hscan httl lastsave object|encoding object|freq object|idletime object|refcount pttl \
         spop srandmember sscan time ttl xadd xautoclaim xclaim xinfo|consumers xpending xtrim zrandmember zscan",
    ),
    (
        "nondeterministic_output_order",
        "command command|docs command|info command|list function|list hgetall hkeys hvals module|list sdiff sinter smembers sunion",
    ),
];

/// Writes the tips of a command.
pub(super) fn put(reply: &mut Encoder<'_>, spec: &Spec) {
    let row = TIPS.iter().find(|(_, names)| names.split(' ').any(|name| name == spec.name));
    let tips: Vec<&str> = row.into_iter().flat_map(|(tips, _)| tips.split(' ')).collect();
    reply.set(tips.len());
    tips.iter().for_each(|tip| reply.bulk(tip.as_bytes()));
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::commands::table;

    #[test]
    fn each_name_is_a_command_and_has_one_row() {
        let mut seen = BTreeSet::new();
        for name in TIPS.iter().flat_map(|(_, names)| names.split(' ')) {
            assert!(table::has(name) && seen.insert(name), "{name}");
        }
    }
}
