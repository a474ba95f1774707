//! `CONFIG`: the settings that Redis clients ask for.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use quorate_frontend::Input;
use quorate_keyspace::commands::memory_size;
use quorate_keyspace::{Events, matches};
use quorate_replica::replica::OwnLimit;
use quorate_replica::{Event, EvictionPolicy};

use super::{Call, CommandError, Outcome};
use crate::config::PortKind;

/// `CONFIG GET pattern …`.
pub(super) fn get(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let settings = settings(call);
    let patterns: Vec<Vec<u8>> =
        call.arguments[2..].iter().map(|pattern| pattern.to_ascii_lowercase()).collect();
    let is_wanted = |name: &str| patterns.iter().any(|pattern| matches(pattern, name.as_bytes()));
    let wanted: Vec<&(String, String)> = settings.iter().filter(|(name, _)| is_wanted(name)).collect();
    let mut reply = call.reply();
    reply.map(wanted.len());
    for (name, value) in wanted {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
    Ok(Outcome::Answered)
}

/// `CONFIG REWRITE`.
pub(super) fn no_file(_: &mut Call<'_>) -> Result<Outcome, CommandError> {
    Err(CommandError::err(
        "The server is running without a config file: give the setting as a flag when the server starts",
    ))
}

/// The settings of Redis, with the values that describe this server, followed by Quorate's own settings.
fn settings(call: &Call<'_>) -> Vec<(String, String)> {
    let (config, changeable) = (&call.server.config, &call.server.settings);
    let slow = &call.server.figures.slow_commands;
    let as_node = config.cluster_listen.as_ref().filter(|_| call.client.port == PortKind::Cluster);
    [
        ("appendfsync", "always"),
        ("appendonly", "yes"),
        ("availability-zone", config.zone.as_deref().unwrap_or_default()),
        ("bind", config.listen.host.as_str()),
        ("cluster-enabled", if as_node.is_some() { "yes" } else { "no" }),
        ("databases", &quorate_keyspace::DATABASES.to_string()),
        ("dir", &config.data.display().to_string()),
        ("maxclients", &config.max_connections.to_string()),
        ("maxmemory", &call.server.memory_bytes_max().to_string()),
        ("maxmemory-clients", &config.client_memory_max().to_string()),
        ("maxmemory-policy", changeable.policy.get().name()),
        ("notify-keyspace-events", &call.server.clients.states().events().to_string()),
        ("port", &as_node.unwrap_or(&config.listen).port.to_string()),
        ("proto-max-bulk-len", &quorate_resp::CommandLimits::DEFAULT.protocol_bulk_bytes_max.to_string()),
        ("replica-read-only", "no"),
        ("requirepass", ""),
        ("save", ""),
        ("slave-read-only", "no"),
        ("slowlog-log-slower-than", &slow.slow_us.get().to_string()),
        ("slowlog-max-len", &slow.count_max.get().to_string()),
        ("tcp-keepalive", "300"),
        ("timeout", "0"),
        ("tracking-table-max-keys", "1000000"),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
    .into_iter()
    .chain(ENCODINGS.iter().map(|(name, default)| {
        let set = changeable.encodings.borrow().get(name).cloned();
        ((*name).to_owned(), set.unwrap_or_else(|| (*default).to_owned()))
    }))
    .chain(config.texts.iter().cloned())
    .collect()
}

/// The settings of Redis for encoding small values and freeing memory, with their defaults. They have no
/// effect here, but tools and test suites set them.
const ENCODINGS: [(&str, &str); 27] = [
    ("activedefrag", "no"),
    ("activerehashing", "yes"),
    ("dynamic-hz", "yes"),
    ("hash-max-listpack-entries", "512"),
    ("hash-max-listpack-value", "64"),
    ("hash-max-ziplist-entries", "512"),
    ("hash-max-ziplist-value", "64"),
    ("hll-sparse-max-bytes", "3000"),
    ("hz", "10"),
    ("lazyfree-lazy-eviction", "no"),
    ("lazyfree-lazy-expire", "no"),
    ("lazyfree-lazy-server-del", "no"),
    ("lazyfree-lazy-user-del", "no"),
    ("lazyfree-lazy-user-flush", "no"),
    ("lfu-decay-time", "1"),
    ("lfu-log-factor", "10"),
    ("list-compress-depth", "0"),
    ("list-max-listpack-size", "-2"),
    ("list-max-ziplist-size", "-2"),
    ("maxmemory-samples", "5"),
    ("set-max-intset-entries", "512"),
    ("stream-node-max-bytes", "4096"),
    ("stream-node-max-entries", "100"),
    ("zset-max-listpack-entries", "128"),
    ("zset-max-listpack-value", "64"),
    ("zset-max-ziplist-entries", "128"),
    ("zset-max-ziplist-value", "64"),
];

/// A new value of a setting.
enum Change {
    MemoryMax(u64),
    Policy(EvictionPolicy),
    KeyEvents(Events),
    Encoding(&'static str, String),
    SlowUs(i64),
    SlowCommandsMax(usize),
}

/// `CONFIG SET parameter value …`. Changes all of the named settings, or none.
pub(super) fn set(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let pairs = &call.arguments[2..];
    if !pairs.len().is_multiple_of(2) {
        return Err(CommandError::Arity { command: "config|set".to_owned() });
    }
    let known: OnceLock<BTreeMap<String, String>> = OnceLock::new();
    let known = |name: &str| known.get_or_init(|| settings(call).into_iter().collect()).get(name);
    let mut changes = Vec::new();
    for pair in pairs.chunks_exact(2) {
        let name = String::from_utf8_lossy(&pair[0]).to_lowercase();
        let value = String::from_utf8_lossy(&pair[1]);
        let failed = |why: &str| {
            CommandError::err(format!("CONFIG SET failed (possibly related to argument '{name}') - {why}"))
        };
        if pairs.iter().step_by(2).filter(|other| other.eq_ignore_ascii_case(name.as_bytes())).count() > 1 {
            return Err(failed("duplicate parameter"));
        }
        changes.push(match &*name {
            "maxmemory" => memory_size(value.as_bytes())
                .map(Change::MemoryMax)
                .ok_or_else(|| failed("argument must be a memory value"))?,
            "maxmemory-policy" => Change::Policy(value.parse().map_err(|why: String| failed(&why))?),
            "notify-keyspace-events" if value.contains('m') => {
                return Err(failed(
                    "m is not supported: a server does not tell others which keys it has not found",
                ));
            }
            "notify-keyspace-events" => Change::KeyEvents(
                Events::parse(value.as_bytes())
                    .ok_or_else(|| failed("argument must contain only the letters g$lshzxetdnKEA"))?,
            ),
            "slowlog-log-slower-than" => Change::SlowUs(
                value.parse().map_err(|_| failed("argument couldn't be parsed into an integer"))?,
            ),
            "slowlog-max-len" => Change::SlowCommandsMax(
                value.parse().map_err(|_| failed("argument couldn't be parsed into an integer"))?,
            ),
            name if let Some((name, default)) = ENCODINGS.iter().find(|(known, _)| *known == name) => {
                if default.parse::<i64>().is_ok() && value.parse::<i64>().is_err() {
                    return Err(failed("argument couldn't be parsed into an integer"));
                }
                Change::Encoding(name, value.into_owned())
            }
            // An immutable setting may be set to its current value.
            name if known(name).is_some_and(|present| present.eq_ignore_ascii_case(&value)) => continue,
            name if known(name).is_some() => return Err(failed("can't set immutable config")),
            _ => {
                let text = format!("Unknown option or number of arguments for CONFIG SET - '{name}'");
                return Err(CommandError::err(text));
            }
        });
    }
    let (settings, slow) = (&call.server.settings, &call.server.figures.slow_commands);
    for change in changes {
        match change {
            Change::MemoryMax(bytes) => settings.memory_limit.set(OwnLimit::fixed(bytes)),
            Change::Policy(policy) => settings.policy.set(policy),
            Change::KeyEvents(events) => call.server.clients.note(Input::KeyEvents(events)),
            Change::Encoding(name, value) => {
                settings.encodings.borrow_mut().insert(name, value);
            }
            Change::SlowUs(microseconds) => slow.slow_us.set(microseconds),
            Change::SlowCommandsMax(count) => slow.count_max.set(count.min(SLOW_COMMANDS_MAX)),
        }
    }
    let limit = settings.memory_limit.get();
    call.server.inbox.event(Event::LimitMemory { limit, policy: settings.policy.get() });
    call.ok()
}

/// The highest value of `slowlog-max-len`.
const SLOW_COMMANDS_MAX: usize = 10_000;

/// `CONFIG RESETSTAT`.
pub(super) fn resetstat(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    call.server.figures.counters.reset();
    call.server.clients.sockets.reset_counts();
    call.server.figures.latencies.reset();
    call.server.figures.failures.reset();
    call.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_has_the_units_of_redis() {
        assert_eq!(
            ["0", "5", "1k", "2KB", "3mb", "1gb"].map(|text| memory_size(text.as_bytes())),
            [0, 5, 1_000, 2_048, 3 << 20, 1 << 30].map(Some)
        );
        assert_eq!(
            ["", "mb", "1x", "-1", "99999999999gb"].map(|text| memory_size(text.as_bytes())),
            [None; 5]
        );
    }
}
