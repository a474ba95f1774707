//! The key specifications in `COMMAND INFO`: which arguments of a command are keys, and what the command does
//! with them. Cluster clients and proxies read them.

use std::collections::HashMap;
use std::sync::LazyLock;

use quorate_keyspace::{Access, Keys, Spec};
use quorate_resp::Encoder;

/// The key flags of Redis, for the commands for which [`flags_of`] is not precise enough. Each row has the
/// flags of the first key, then those of the other keys if they differ, and the names of the commands.
const REDIS_FLAGS: &[(&str, &str)] = &[
    ("OW insert", "msetnx setnx"),
    ("OW update", "mset msetex psetex restore setex"),
    (
        "OW update, RO access",
        "bitop geosearchstore sdiffstore sunionstore zdiffstore zinterstore zrangestore zunionstore",
    ),
    ("RM delete", "del unlink"),
    ("RO access", "smismember xreadgroup"),
    ("RO access, OW update", "copy georadius georadiusbymember sort"),
    ("RW access", "pfcount"),
    (
        "RW access delete",
        "blmpop blpop brpop bzmpop bzpopmax bzpopmin getdel hgetdel lmpop lpop rpop spop zmpop zpopmax zpopmin",
    ),
    ("RW access delete, OW insert", "renamenx"),
    ("RW access delete, OW update", "rename"),
    ("RW access delete, RW insert", "blmove brpoplpush lmove rpoplpush smove"),
    ("RW access insert, RO access", "pfmerge"),
    ("RW access update variable_flags", "bitfield set"),
    (
        "RW delete",
        "delex hdel lrem ltrim srem xautoclaim xdel xdelex xgroup|delconsumer xgroup|destroy xtrim zrem \
         zremrangebylex zremrangebyrank zremrangebyscore",
    ),
    (
        "RW insert",
        "append hsetnx linsert lpush lpushx pfadd rpush rpushx sadd xgroup|create xgroup|createconsumer",
    ),
    ("RW update", "hexpire hexpireat hpersist hpexpire hpexpireat hsetex xcfgset xclaim"),
    ("RW access update", "hgetex"),
    ("RW update delete", "xackdel"),
];

/// [`REDIS_FLAGS`] by the name of the command.
static BY_COMMAND: LazyLock<HashMap<&str, Vec<KeyFlags>>> = LazyLock::new(|| {
    let parsed = |flags: &'static str| flags.split(", ").map(|flags| flags.split(' ').collect()).collect();
    let rows = REDIS_FLAGS.iter();
    rows.flat_map(|&(flags, names)| names.split(' ').map(move |name| (name, parsed(flags)))).collect()
});

/// What a command does with a key, in the words of Redis.
pub(super) type KeyFlags = Vec<&'static str>;

/// The flag of Redis for a command whose access to a key depends on its arguments.
const VARIABLE: &str = "variable_flags";

/// The flags of a key in one call of a command. `is_first`: the key is the first key of the command.
pub(super) fn flags(spec: &Spec, is_first: bool, access: Access) -> KeyFlags {
    let known = known(spec, is_first);
    match known.filter(|flags| !flags.contains(&VARIABLE)) {
        Some(flags) => flags.clone(),
        // This call does not read the old value, so it only overwrites the key.
        None if known.is_some() && !access.reads => vec!["OW", "update"],
        None => flags_of(access),
    }
}

fn known(spec: &Spec, is_first: bool) -> Option<&'static KeyFlags> {
    let flags = BY_COMMAND.get(spec.name)?;
    if is_first { flags.first() } else { flags.last() }
}

/// Some keys of a command, with the same flags.
struct KeySpecification {
    /// The index of the first key, of the argument that counts the keys, or of the first argument that can be
    /// the word `STREAMS`.
    begin: usize,
    places: Places,
    flags: KeyFlags,
}

enum Places {
    /// The position of the last key, counted from the first key or from the end, and the step between keys.
    Range(isize, usize),
    /// The first argument is the number of keys. The field is the step between keys.
    Counted(usize),
    /// The keys are the first half of the arguments after the word `STREAMS`.
    AfterStreams,
}

fn specifications(spec: &Spec) -> Vec<KeySpecification> {
    let Keys { first, last, step, counted_by, after_streams } = spec.keys;
    let [access, of_others] = spec.access_max();
    let flags = |is_first, access| known(spec, is_first).cloned().unwrap_or_else(|| flags_of(access));
    let (flags, of_others) = (flags(true, access), flags(false, of_others));
    let relative = |first: usize| if last < 0 { last } else { last - first.cast_signed() };
    let mut all = Vec::new();
    if first > 0 && (flags == of_others || relative(first) == 0) {
        all.push(KeySpecification {
            begin: first,
            places: Places::Range(relative(first), step),
            flags: flags.clone(),
        });
    } else if first > 0 {
        all.push(KeySpecification { begin: first, places: Places::Range(0, 1), flags: flags.clone() });
        let second = first + step;
        all.push(KeySpecification {
            begin: second,
            places: Places::Range(relative(second), step),
            flags: of_others.clone(),
        });
    }
    if counted_by > 0 {
        let flags = if first > 0 { of_others } else { flags.clone() };
        all.push(KeySpecification { begin: counted_by, places: Places::Counted(step.max(1)), flags });
    }
    if after_streams > 0 {
        all.push(KeySpecification { begin: after_streams, places: Places::AfterStreams, flags });
    }
    all
}

fn flags_of(access: Access) -> KeyFlags {
    match (access.reads, access.writes) {
        (false, false) => vec!["RO"],
        (true, false) => vec!["RO", "access"],
        (false, true) => vec!["RW", "update"],
        (true, true) => vec!["RW", "access", "update"],
    }
}

fn put_numbers(reply: &mut Encoder<'_>, numbers: &[(&str, i64)]) {
    reply.map(numbers.len());
    for (name, number) in numbers {
        reply.bulk(name.as_bytes());
        reply.integer(*number);
    }
}

fn put_search(reply: &mut Encoder<'_>, kind: &str, numbers: &[(&str, i64)]) {
    reply.map(2);
    reply.bulk(b"type");
    reply.bulk(kind.as_bytes());
    reply.bulk(b"spec");
    put_numbers(reply, numbers);
}

fn put_keyword(reply: &mut Encoder<'_>, first: usize) {
    reply.map(2);
    reply.bulk(b"type");
    reply.bulk(b"keyword");
    reply.bulk(b"spec");
    reply.map(2);
    reply.bulk(b"keyword");
    reply.bulk(b"STREAMS");
    reply.bulk(b"startfrom");
    reply.integer(first as i64);
}

pub(super) fn put(reply: &mut Encoder<'_>, spec: &Spec) {
    let all = specifications(spec);
    reply.array(all.len());
    for KeySpecification { begin, places, flags } in all {
        reply.map(3);
        reply.bulk(b"flags");
        reply.set(flags.len());
        flags.iter().for_each(|flag| reply.simple(flag));
        reply.bulk(b"begin_search");
        if matches!(places, Places::AfterStreams) {
            put_keyword(reply, begin);
        } else {
            put_search(reply, "index", &[("index", begin as i64)]);
        }
        reply.bulk(b"find_keys");
        match places {
            Places::Range(last, step) => {
                put_search(
                    reply,
                    "range",
                    &[("lastkey", last as i64), ("keystep", step as i64), ("limit", 0)],
                );
            }
            Places::AfterStreams => {
                put_search(reply, "range", &[("lastkey", -1), ("keystep", 1), ("limit", 2)]);
            }
            Places::Counted(step) => {
                put_search(reply, "keynum", &[("keynumidx", 0), ("firstkey", 1), ("keystep", step as i64)]);
            }
        }
    }
}
