//! `quorate import --check redis://…`: reports what cannot be migrated from a running source, and what the
//! migration needs. It changes no data and no setting.

use std::collections::BTreeMap;

use anyhow::{Context as _, anyhow, bail};
use quorate_basis::clock::now_ms;
use quorate_basis::progress::Progress;
use quorate_basis::wording::{Bytes, plural};
use quorate_keyspace::levels::LEVEL_SERVED_MIN;
use quorate_keyspace::long_strings::string_bytes_max;
use quorate_keyspace::view::Context;
use quorate_keyspace::{Command, DATABASES, Keyspace, Kind, Placement, Reply, Sharding};
use quorate_rdb::Foreign;
use quorate_replica::machine::entry::StateLimits;
use quorate_replica::machine::users::RuleError;
use quorate_resp::Frame;

use super::{cross_slots, database_limits};
use crate::cluster::file_summary::Found;
use crate::cluster::writer::Writer;
use crate::databases::{bit, databases_in, sizes};
use crate::keys::{self, Name, Scan};
use crate::server_connection::{Info, ask};
use crate::source::control::counted_as_replica;
use crate::source::events::{CHANNELS, PROBE};
use crate::source::server::{COPY_ONCE, Questions, text, time_ms};
use crate::source::topology::Topology;
use crate::steps::live_migration::LiveMigration;
use crate::steps::users::SourceUsers;
use crate::{Failed, complain, print};

/// The data types that Redis has without modules.
const TYPES: [&str; 6] = ["string", "list", "set", "zset", "hash", "stream"];
/// Commands that come from replicas and from the import itself, not from applications.
const OF_REPLICAS: [&str; 4] = ["psync", "replconf", "sync", "config|rewrite"];
/// Commands with which a Redis Cluster moves keys between its nodes.
const OF_RESHARDING: [&str; 3] = ["migrate", "restore-asking", "trimslots"];
/// The prefix of the commands that set up a Redis Cluster. Applications do not use them.
const OF_CLUSTERS: &str = "cluster|";
/// The oldest version of Redis that can pause writes without pausing reads.
const VERSION_OF_PAUSES: (u32, u32) = (6, 2);
/// The most milliseconds by which the clocks of the source and the cluster may differ.
const CLOCKS_MS: u64 = 1_000;
/// The length of an interruption that the source's backlog should cover, in seconds.
const INTERRUPTION_S: u64 = 60;
/// How many bytes of an overlong key name are shown.
const NAME_SHOWN: usize = 50;
/// The commands that an import sends, followed by those of the cutover.
const QUESTIONS: [&str; 15] = [
    "REPLCONF capa eof",
    "INFO replication",
    "TIME",
    "SELECT 0",
    "DUMP any",
    "PTTL any",
    "SCAN 0",
    "EXISTS any",
    "COMMAND GETKEYS GET any",
    "CLIENT SETNAME any",
    "CLIENT PAUSE 1 WRITE",
    "CLIENT UNPAUSE",
    "CONFIG GET min-replicas-to-write",
    "CONFIG SET min-replicas-to-write 0",
    "CONFIG REWRITE",
];

/// The commands that an import with `--scan` does not need.
const OF_STREAMS: [&str; 4] = ["REPLCONF", "CONFIG", "COMMAND", "CLIENT SETNAME"];
/// The flags of `notify-keyspace-events` for all kinds of changes. The flag `A` includes them all.
const EVENTS: &str = "g$lshzt";

/// What Quorate knows about the commands of Redis. Their names are in lower case.
#[derive(Clone, Copy, Debug)]
pub struct KnownCommands {
    /// Whether the cluster has this command.
    pub exist: fn(&str) -> bool,
    /// What to use instead of a missing command.
    pub instead: fn(&str) -> Option<&'static str>,
    /// How a command differs from Redis: pairs of command names and their difference.
    pub differences: fn(&str) -> Vec<(&'static str, &'static str)>,
    /// Fails if the cluster does not know a command that this ACL rule names.
    pub check_rule: fn(&[u8]) -> Result<(), RuleError>,
}

/// The examination of one server of the source.
struct Examination<'a> {
    live: &'a LiveMigration<'a>,
    old: Questions,
    info: Info,
    topology: &'a Topology,
    /// The bytes of data on all shards together.
    data_bytes: u64,
    /// `None` if there is no cluster yet.
    cluster: Option<&'a Info>,
    commands: &'a KnownCommands,
}

impl Examination<'_> {
    /// The sharding of the cluster. `None` if there is no cluster yet.
    fn sharding(&self) -> Option<Sharding> {
        self.cluster?.sharding(self.live.groups.len() as u8)
    }
}

type Check = fn(&mut Examination<'_>) -> anyhow::Result<String>;

/// The servers of the source that a check examines.
#[derive(Clone, Copy)]
enum Scope {
    First,
    Shards,
    Nodes,
}

const CHECKS: [(&str, Scope, Check); 14] = [
    ("server", Scope::Shards, server),
    ("shards", Scope::First, shards),
    ("permissions", Scope::Shards, permissions),
    ("settings file", Scope::Nodes, settings_file),
    ("keys", Scope::Shards, keys),
    ("databases", Scope::Shards, databases),
    ("commands", Scope::Shards, commands),
    ("functions", Scope::Shards, functions),
    ("indexes", Scope::Shards, |it| super::search_indexes::check(&it.old.source, it.sharding())),
    ("users", Scope::First, users),
    ("memory", Scope::First, memory),
    ("clocks", Scope::Shards, clocks),
    ("interruptions", Scope::Shards, interruptions),
    ("disk space", Scope::First, space),
];

/// Prints a line for each check, or for each server if their results differ. Fails if a check fails.
pub(super) fn examine(live: &LiveMigration<'_>, known: &KnownCommands) -> Result<(), Failed> {
    let (topology, cluster) =
        (&Topology::find(&live.source, &[], &[])?.without(&live.lost)?, live.info().ok());
    let mut servers = Vec::new();
    for server in &topology.servers {
        let mut old = Questions::open_to_any(server)?;
        let (info, cluster) = (old.info("all")?, cluster.as_ref());
        servers.push(Examination { live, old, info, topology, data_bytes: 0, cluster, commands: known });
    }
    let shards = topology.servers.iter().filter(|server| !server.share.is_empty()).count().max(1);
    let data_bytes = servers.iter().take(shards).map(|it| it.info.number("used_memory_dataset")).sum();
    servers.iter_mut().for_each(|it| it.data_bytes = data_bytes);
    let mut failed = 0;
    for (name, scope, check) in
        CHECKS.into_iter().filter(|(name, ..)| *name != "shards" || !topology.ids.is_empty())
    {
        let count = match scope {
            Scope::First => 1,
            Scope::Shards => shards,
            Scope::Nodes => servers.len(),
        };
        let result = |it: &mut Examination<'_>| match check(it) {
            Ok(text) => ("ok", text),
            Err(problem) => ("FAILED", format!("{problem:#}")),
        };
        let results: Vec<_> = servers.iter_mut().take(count).map(result).collect();
        failed += usize::from(results.iter().any(|(word, _)| *word == "FAILED"));
        // The numbers of keys of several shards are equal only by chance.
        let is_uniform = count == 1 || name != "keys" && results.iter().all(|result| *result == results[0]);
        for (server, (word, text)) in
            topology.servers.iter().zip(results).take(if is_uniform { 1 } else { count })
        {
            let server = if is_uniform { String::new() } else { format!("{}: ", server.address) };
            print(format!("{name:14} {word}: {server}{text}\n"))?;
        }
    }
    if cluster.is_some() {
        let mut asked = Vec::from_iter(servers.iter_mut().take(shards).map(|it| (&mut it.old, &it.info)));
        if let Err(problem) =
            live.current_infos().and_then(|groups| database_limits::check(&mut asked, &groups))
        {
            print(format!("{:14} FAILED: {problem:#}\n", "limits"))?;
            failed += 1;
        }
    }
    if let Some(warning) =
        servers.iter_mut().take(shards).filter(|_| !live.scans).find_map(|it| counted_as_replica(&mut it.old))
    {
        print(format!("{:14} warning: {warning}\n", "replicas"))?;
    }
    if let Some(warning) = servers.first().and_then(|it| cross_slots::warning(&it.info, it.sharding()?)) {
        print(format!("{:14} warning: {warning}\n", "slots"))?;
    }
    if failed > 0 { Err(Failed::not_executed(format!("{failed} of the checks failed"))) } else { Ok(()) }
}

fn server(it: &mut Examination<'_>) -> anyhow::Result<String> {
    let [valkey, redis] = ["valkey_version", "redis_version"].map(|field| it.info.text(field));
    let name = if valkey.is_empty() { format!("Redis {redis}") } else { format!("Valkey {valkey}") };
    if it.topology.layout.is_none() {
        it.live.check_role(&it.info)?;
    }
    it.old.check_supported()?;
    if it.old.version < VERSION_OF_PAUSES {
        bail!(
            "{name} can be copied, but --switch needs Redis 6.2: stop the applications instead, and then the import"
        );
    }
    Ok(name)
}

/// Checks that each key has a shard that answers, and that the cutover could close every node.
fn shards(it: &mut Examination<'_>) -> anyhow::Result<String> {
    let shards = it.topology.settled_shards()?.len();
    it.topology.check_reachable()?;
    Ok(match it.topology.layout {
        None => plural(shards as u64, "group"),
        Some(_) => {
            let others = plural((it.topology.servers.len() - shards) as u64, "other node");
            format!("{} with all slots, and {others}", plural(shards as u64, "master"))
        }
    })
}

/// Checks that the source allows the commands of a migration. None of them runs: the transaction is
/// discarded, and the source refuses a `PSYNC` that is pipelined after another command.
fn permissions(it: &mut Examination<'_>) -> anyhow::Result<String> {
    let words = |line: &&str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
    let scans = it.live.scans;
    let is_needed = |line: &&str| !scans || !OF_STREAMS.iter().any(|name| line.starts_with(name));
    let mut lines = vec!["MULTI"];
    lines.extend(QUESTIONS.into_iter().filter(is_needed));
    let probe = format!("SET {PROBE} 1");
    lines.extend(scans.then_some(&*probe));
    lines.push("DISCARD");
    let answers = it.old.try_all(&lines.iter().map(words).collect::<Vec<_>>())?;
    let subscribe = format!("PSUBSCRIBE {CHANNELS}");
    let (copies, copy) = if scans { ("PSUBSCRIBE", &*subscribe) } else { ("PSYNC", "PSYNC ? -1") };
    let answer = it.old.try_all(&["PING", copy].iter().map(words).collect::<Vec<_>>());
    it.old = Questions::open_to_any(&it.old.source)?;
    let is_refusal =
        |text: &str| ["NOPERM", "ERR unknown", "ERR Unknown"].iter().any(|begin| text.starts_with(begin));
    let answers = lines
        .into_iter()
        .zip(answers)
        .chain(answer.into_iter().flatten().skip(1).map(|answer| (copies, answer)));
    let refused = answers.filter_map(|(line, answer)| {
        let Frame::Error(text) = answer else { return None };
        let text = String::from_utf8_lossy(&text).into_owned();
        (is_refusal(&text) || line == "PSUBSCRIBE").then(|| format!("{line}: {text}"))
    });
    match &refused.collect::<Vec<_>>()[..] {
        [] if !scans && it.info.text("config_file").is_empty() => bail!(
            "the server runs without a configuration file, so it would accept writes again if it restarts \
             after the cutover. Start it with one, even an empty one"
        ),
        [] => Ok("all that an import and its cutover need".to_owned()),
        refused => {
            let lacks = |command: &str| refused.iter().any(|line| line.starts_with(command));
            let advice = match () {
                () if lacks("PSYNC") => ". For a managed service, add --scan".to_owned(),
                () if lacks("PSUBSCRIBE") => format!(". If PSUBSCRIBE cannot be allowed: {COPY_ONCE}"),
                () if lacks("CLIENT PAUSE") => {
                    ". Without CLIENT PAUSE, stop the applications, and add --writes-stopped to --switch"
                        .to_owned()
                }
                () => String::new(),
            };
            bail!("{}{advice}", refused.join("; "))
        }
    }
}

/// Checks that the source can write its configuration file. The cutover needs that file, so that the source
/// still refuses writes after a restart. Redis has no dry run for this, so the check runs `CONFIG REWRITE`,
/// which saves the current settings.
fn settings_file(it: &mut Examination<'_>) -> anyhow::Result<String> {
    if it.live.is_quorate || it.live.scans && it.old.setting("min-replicas-to-write").is_err() {
        return Ok("the cutover does not need one".to_owned());
    }
    it.old.ask(&["CONFIG", "REWRITE"]).map_err(|why| {
        anyhow!(
            "{why:#}. The cutover would fail, because the server would accept writes again after a restart. \
             Give the server a configuration file that it can replace, in a directory that it can write; or \
             stop the applications, and add --writes-stopped to --switch"
        )
    })?;
    Ok(format!(
        "the server can write {}, and has stored its current settings there",
        it.info.text("config_file")
    ))
}

/// Looks at the type and size of every key.
fn keys(it: &mut Examination<'_>) -> anyhow::Result<String> {
    let mut found = Found::default();
    let has_old_json = it.old.has_old_json()?;
    let mut progress = Progress::new("looking at the keys".to_owned(), &complain);
    let all = (0..DATABASES as u8).map(|database| sizes(&it.info, database).0).sum();
    for database in (0..DATABASES as u8).filter(|database| sizes(&it.info, *database).0 > 0) {
        let mut scan = Scan::new(database);
        while let Some(question) = scan.question() {
            let names = scan.names(it.old.ask_all(&question)?)?;
            look_at(&mut it.old, &names, has_old_json, &mut found)?;
            progress.at(found.keys, all);
        }
    }
    match found.reasons() {
        reasons if reasons.is_empty() => Ok(plural(found.keys, "key")),
        reasons => {
            bail!("{}, and these cannot be copied: {}", plural(found.keys, "key"), reasons.join("; "))
        }
    }
}

fn look_at(old: &mut Questions, names: &[Name], has_old_json: bool, found: &mut Found) -> anyhow::Result<()> {
    let limits = StateLimits::default().at_level(LEVEL_SERVED_MIN);
    let of_modules = [Kind::Json, Kind::Bloom].map(Kind::name);
    let is_supported = |kind: &str| TYPES.contains(&kind) || of_modules.contains(&kind);
    let string_bytes_max = string_bytes_max(limits.value_bytes_max);
    let questions = keys::about(names, &["TYPE", "MEMORY USAGE"]);
    let answers = keys::answers(&questions, old.ask_all(&questions)?)?;
    for ((_, name), answers) in names.iter().zip(answers.chunks(2)) {
        let (kind, length) = (text(&answers[0]), name.len() as u64);
        let exceeds =
            |answer: &Frame| matches!(answer, Frame::Integer(bytes) if *bytes as u64 > string_bytes_max);
        let is_large = exceeds(&answers[1])
            && (kind == Kind::Bloom.name()
                || kind == "string" && exceeds(&old.ask(&[b"STRLEN", &name[..]])?));
        match &*kind {
            // The key has just disappeared.
            "none" => {}
            kind if has_old_json && kind == Kind::Json.name() => found.leave_out(name, Foreign::OldJson),
            kind if !is_supported(kind) => found.leave_out(name, format_args!("the type {kind}")),
            _ if length > limits.key_bytes_max => {
                let begin = &name[..NAME_SHOWN];
                found.leave_out(begin, format_args!("a name of more than {}", Bytes(limits.key_bytes_max)));
            }
            _ if is_large => {
                found.leave_out(name, format_args!("a value of more than {}", Bytes(string_bytes_max)));
            }
            _ => found.keys += 1,
        }
    }
    Ok(())
}

fn databases(it: &mut Examination<'_>) -> anyhow::Result<String> {
    let fields = it.info.fields_after("db").filter_map(|(number, _)| number.parse::<usize>().ok());
    let (above, below): (Vec<usize>, Vec<usize>) = fields.partition(|number| *number >= DATABASES);
    let list = |numbers: &[usize]| numbers.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    if !above.is_empty() {
        bail!(
            "a cluster has the databases 0 to {}, and {} have keys: move them with MOVE first",
            DATABASES - 1,
            list(&above)
        );
    }
    let used = if below.is_empty() { "none has keys".to_owned() } else { list(&below) };
    if it.cluster.is_none() {
        return Ok(used);
    }
    // The import of an empty source reserves database 0.
    let needed = below.iter().fold(0, |all, database| all | bit(*database as u8)).max(1);
    Ok(match keys_to_replace(it.live, needed)? {
        0 => used,
        keys => format!(
            "{used}; --replace deletes {} of the cluster, unless applications may use them",
            plural(keys, "key")
        ),
    })
}

/// The number of keys that `--replace` would delete in these databases of the cluster. Fails if the import
/// would refuse to begin because of them.
fn keys_to_replace(live: &LiveMigration<'_>, databases: u16) -> anyhow::Result<u64> {
    let infos = live.current_infos()?;
    let count = |database| infos.iter().map(|info| sizes(info, database).0).sum::<u64>();
    let full: Vec<u8> = databases_in(databases).filter(|database| count(*database) > 0).collect();
    if full.is_empty() {
        return Ok(0);
    }
    let moves =
        Writer::open(live.groups, live.timeout())?.step(0, &["LOOK"]).map_err(|trouble| trouble.why)?;
    let (source, mut replaced) = (live.names(), 0);
    for database in full {
        let has =
            format!("database {database} of the cluster has {} already", plural(count(database), "key"));
        match moves.iter().find(|known| known.it.databases & bit(database) != 0) {
            Some(known) if known.it.is_from(&source) => {}
            Some(known) => bail!(
                "{has}, from the import of {}. If no one needs them, abort that import, or run FLUSHDB there",
                known.it.address()
            ),
            None if live.replaces => replaced += count(database),
            None => bail!("{has}. With --replace, the database is emptied first"),
        }
    }
    Ok(replaced)
}

/// Checks that Quorate has the commands that the applications have sent to the source.
fn commands(it: &mut Examination<'_>) -> anyhow::Result<String> {
    let (mut missing, mut different, mut count) = (Vec::new(), BTreeMap::new(), 0);
    for (name, statistics) in it.info.fields_after("cmdstat_") {
        let calls = statistics.strip_prefix("calls=").and_then(|text| text.split(',').next()).unwrap_or("0");
        let is_resharding = it.old.source.is_node && OF_RESHARDING.contains(&name);
        if calls == "0" || is_resharding || OF_REPLICAS.contains(&name) || name.starts_with(OF_CLUSTERS) {
            continue;
        }
        count += 1;
        let shown = name.replace('|', " ").to_uppercase();
        if !(it.commands.exist)(name) {
            let instead =
                (it.commands.instead)(name).map_or_else(String::new, |instead| format!(": {instead}"));
            missing.push(format!("{shown} ({calls} calls{instead})"));
        }
        different.extend((it.commands.differences)(&shown));
    }
    let details: String =
        different.iter().map(|(names, what)| format!("\n{:15}{names}: {what}", "")).collect();
    match &missing[..] {
        [] if details.is_empty() => Ok(format!("the cluster has all {count} that were used")),
        [] => Ok(format!("the cluster has all {count} that were used. Some differ in details:{details}")),
        missing => bail!("the cluster does not have {}{details}", missing.join(", ")),
    }
}

/// Checks that Quorate can load all function libraries of the source.
fn functions(it: &mut Examination<'_>) -> anyhow::Result<String> {
    let libraries = it.old.libraries()?;
    let limits = StateLimits::default().of_commands();
    let mut keyspace = Keyspace::new(0);
    for (name, code) in &libraries {
        let command = Command::of(&[b"FUNCTION", b"LOAD", code]).map_err(|error| anyhow!("{error}"))?;
        if let Reply::Error(error) = keyspace.write(&command, &Context::new(limits, now_ms(), 0)) {
            bail!("the library {name} does not work here: {error}");
        }
    }
    Ok(if libraries.is_empty() { "none".to_owned() } else { format!("{} can be loaded", libraries.len()) })
}

/// Checks that the cluster would accept the rules of each user.
fn users(it: &mut Examination<'_>) -> anyhow::Result<String> {
    let users = SourceUsers::read(&it.old.source)?;
    users.check(it.live)?;
    Ok(match users.others() {
        0 => "only the default user".to_owned(),
        count => format!("{}: to copy them, add --users", plural(count as u64, "user")),
    })
}

fn memory(it: &mut Examination<'_>) -> anyhow::Result<String> {
    let needed = it.data_bytes;
    let Some((cluster, sharding)) = it.cluster.zip(it.sharding()) else {
        return Ok(format!("{} of data; there is no cluster yet", Bytes(needed)));
    };
    let (most, used) = (cluster.number("maxmemory"), cluster.number("used_memory"));
    let gets_keys = |placement: &Placement| {
        let has_keys = |database| it.topology.servers.len() > 1 || sizes(&it.info, database).0 > 0;
        (0..DATABASES as u8).any(|database| has_keys(database) && placement.has_database(database))
    };
    // With sharding this is only an estimate, because the databases can differ in size.
    let free = most.saturating_sub(used) * sharding.placements().filter(gets_keys).count().max(1) as u64;
    if most > 0 && needed > free {
        bail!(
            "{} of data, and the cluster has {} free: raise --memory-max of its servers",
            Bytes(needed),
            Bytes(free)
        );
    }
    Ok(format!("{} of data", Bytes(needed)))
}

/// Compares the clocks, because the deadlines of keys come from the clock of the source.
fn clocks(it: &mut Examination<'_>) -> anyhow::Result<String> {
    let old_ms = time_ms(&it.old.ask(&["TIME"])?).context("no answer to TIME")?;
    let target = it.live.first();
    let answers = target.access.servers.iter().find_map(|server| ask(server, &["TIME"], target.timeout).ok());
    let (whose, own_ms) = match answers.as_ref().and_then(time_ms) {
        Some(time_ms) => ("the cluster", time_ms),
        None => ("this machine", now_ms()),
    };
    let difference_ms = old_ms.abs_diff(own_ms);
    if difference_ms > CLOCKS_MS {
        let early = if own_ms > old_ms { "early" } else { "late" };
        bail!(
            "the clock of the source differs from the clock of {whose} by {} s: keys would expire that much \
             too {early}. Set the clocks",
            difference_ms / 1_000
        );
    }
    Ok(format!("the clocks of the source and of {whose} agree"))
}

/// Checks how long the import can be interrupted without needing another full copy. The backlog of the source
/// keeps the latest changes for replicas that reconnect.
fn interruptions(it: &mut Examination<'_>) -> anyhow::Result<String> {
    if it.live.is_quorate {
        return Ok("after an interruption, the import compares all keys".to_owned());
    }
    if it.live.scans {
        return events(it);
    }
    let limits = it.old.setting("client-output-buffer-limit")?;
    let bytes = it.info.number("repl_backlog_size");
    let per_second = it.info.number("master_repl_offset") / it.info.number("uptime_in_seconds").max(1);
    let seconds = bytes / per_second.max(1);
    let of_replicas = ["slave ", "replica "].iter().find_map(|name| Some(limits.split_once(name)?.1));
    let most = of_replicas.and_then(|text| text.split(' ').next()?.parse::<u64>().ok()).unwrap_or(0);
    if most > 0 && most < bytes {
        bail!(
            "client-output-buffer-limit for replicas is below repl-backlog-size: raise it to 256mb 64mb 60"
        );
    }
    if seconds < INTERRUPTION_S {
        bail!(
            "repl-backlog-size is {}, enough for {seconds} s: after a longer interruption, the import copies everything again. Raise it with \
             CONFIG SET repl-backlog-size {}",
            Bytes(bytes),
            10 * INTERRUPTION_S * per_second
        );
    }
    Ok(format!("repl-backlog-size is {}, enough for {}", Bytes(bytes), time(seconds)))
}

/// Checks the keyspace notifications, from which an import with `--scan` learns what has changed.
fn events(it: &mut Examination<'_>) -> anyhow::Result<String> {
    let Ok(kinds) = it.old.setting("notify-keyspace-events") else {
        return Ok(
            "the import will find out whether changes are reported (notify-keyspace-events AE)".to_owned()
        );
    };
    let has_all = kinds.contains('A') || EVENTS.chars().all(|kind| kinds.contains(kind));
    if !has_all || !kinds.contains('E') {
        bail!("changes are not reported: set notify-keyspace-events to AE");
    }
    Ok("changes are reported; after an interruption, the import compares all keys".to_owned())
}

fn time(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        _ => "hours".to_owned(),
    }
}

/// Checks the free space in the spool directory, which holds the snapshot of the source until it is loaded.
fn space(it: &mut Examination<'_>) -> anyhow::Result<String> {
    let directory = &it.live.spool;
    let disk = rustix::fs::statvfs(directory).with_context(|| format!("--spool {}", directory.display()))?;
    let (free, needed) = (disk.f_bavail * disk.f_frsize, it.data_bytes);
    let text = format!("{} are free in {}", Bytes(free), directory.display());
    if free < needed {
        bail!("{text}, and the snapshot can need {}: choose another directory with --spool", Bytes(needed));
    }
    Ok(text)
}
