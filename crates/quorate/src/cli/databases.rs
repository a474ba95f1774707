//! `quorate databases`: lists the databases, sets their memory limits and eviction policies, and adds
//! applications.

mod add;

use std::io::{self, IsTerminal as _};

use clap::{ArgGroup, Args, Subcommand};
use quorate_basis::database_figures::{DatabaseFigures, of_cluster, of_group};
use quorate_basis::units::parse_bytes;
use quorate_basis::wording::{Bytes, plural};
use quorate_keyspace::{DATABASES, EvictionPolicy};
use quorate_tool::groups::of_group as in_group;

use super::members::{Leader, Member, Report};
use super::{Failed, Info, STATUS_WAIT_MAX, Target, ask_info, print, table};

/// The policy that removes a database's own policy.
const DEFAULT: &str = "default";
/// How often a change is tried while other changes come first.
const ATTEMPTS_MAX: usize = 10;

/// The arguments of `quorate databases`.
#[derive(Args, Debug)]
pub(crate) struct DatabasesArgs {
    #[command(flatten)]
    target: Target,
    #[command(subcommand)]
    command: DatabasesCommand,
}

#[derive(Debug, Subcommand)]
enum DatabasesCommand {
    /// Adds an application: takes a free database, sets its limit, creates a user who can use only that
    /// database, and prints the URL. It never changes a user that exists, so it is safe to run again
    Add(add::AddArgs),
    /// Shows the keys, memory, limit, policy, evictions and commands of each database that is in use
    List {
        /// Prints one JSON list instead of a table
        #[arg(long)]
        json: bool,
    },
    /// Sets the memory limit or the eviction policy of a database. The cluster stores them with its data
    #[command(group(ArgGroup::new("settings").required(true).multiple(true)))]
    Set {
        /// The number of the database
        #[arg(value_parser = clap::value_parser!(u8).range(..DATABASES as i64))]
        database: u8,
        /// Maximum memory for the keys of this database, in all groups together. 0: no limit
        #[arg(long, value_name = "BYTES", value_parser = parse_bytes, group = "settings")]
        memory_max: Option<u64>,
        /// What happens to this database at its own limit, and at that of the servers: noeviction,
        /// allkeys-lru, allkeys-lfu, allkeys-random, volatile-lru, volatile-lfu, volatile-random or
        /// volatile-ttl. With default, it follows the servers' setting of this name
        #[arg(long, value_name = "POLICY", value_parser = parse_policy, group = "settings")]
        memory_policy: Option<&'static str>,
        /// Does not ask before keys are evicted. Without a terminal, the command never asks
        #[arg(long)]
        yes: bool,
    },
}

fn parse_policy(text: &str) -> Result<&'static str, String> {
    if text.eq_ignore_ascii_case(DEFAULT) {
        return Ok(DEFAULT);
    }
    text.parse().map(EvictionPolicy::name).map_err(|why| format!("{why}, or {DEFAULT}"))
}

pub(crate) fn databases(args: &DatabasesArgs) -> Result<(), Failed> {
    args.target.read_secrets()?;
    match args.command {
        DatabasesCommand::Add(ref application) => add::add(&args.target, application),
        DatabasesCommand::List { json } => list(&args.target.coverage()?.targets, json),
        DatabasesCommand::Set { database, memory_max, memory_policy, yes } => {
            if !yes && io::stdin().is_terminal() && io::stderr().is_terminal() {
                confirm_eviction(&args.target, database, memory_max, memory_policy)?;
            }
            let mut words = vec!["DATABASE".to_owned(), "SETLIMITS".to_owned(), database.to_string()];
            words
                .extend(memory_max.into_iter().flat_map(|bytes| ["MAXMEMORY".to_owned(), bytes.to_string()]));
            words.extend(memory_policy.into_iter().flat_map(|policy| ["POLICY", policy].map(str::to_owned)));
            // A split may add a group meanwhile, which has copied its parent before the change.
            args.target.on_all_groups(|groups| set(groups, &words))?;
            Ok(print(format!("database {database} has {}\n", describe_settings(memory_max, memory_policy)))?)
        }
    }
}

fn describe_settings(bytes_max: Option<u64>, policy: Option<&str>) -> String {
    let limit = bytes_max.map(|bytes| match bytes {
        0 => "no memory limit".to_owned(),
        bytes => format!("a memory limit of {}", Bytes(bytes)),
    });
    let policy = policy.map(|policy| match policy {
        DEFAULT => "the policy of the servers' settings".to_owned(),
        policy => format!("the policy {policy}"),
    });
    Vec::from_iter(limit.into_iter().chain(policy)).join(" and ")
}

/// Asks the operator if these settings would evict keys at once.
fn confirm_eviction(
    target: &Target,
    number: u8,
    bytes_max: Option<u64>,
    policy: Option<&str>,
) -> Result<(), Failed> {
    // A user who may change the settings may lack the permission for `INFO`.
    let Ok(infos) = ask_infos(&target.coverage()?.targets) else { return Ok(()) };
    let databases = figures(infos.iter().map(|group| group.iter().collect()));
    let Some(database) = databases.iter().find(|it| it.number == number) else { return Ok(()) };
    let policy = match policy {
        Some(DEFAULT) => infos.iter().flatten().next().map_or("", |info| info.text("maxmemory_policy")),
        Some(policy) => policy,
        None => &database.policy,
    };
    let limit = bytes_max.unwrap_or(database.memory_bytes_max);
    if limit == 0 || database.memory_bytes <= limit || !policy.parse().is_ok_and(EvictionPolicy::evicts) {
        return Ok(());
    }
    print(format!(
        "database {number} has {} in {}. To reach {}, the policy {policy} deletes up to {} of them at once.\n",
        Bytes(database.memory_bytes),
        plural(database.keys, "key"),
        Bytes(limit),
        Bytes(database.memory_bytes - limit)
    ))?;
    quorate_tool::ask_to_continue()
}

/// Sends this command to all groups, so that each of them has the settings of every database.
fn set(groups: &[Target], words: &[String]) -> Result<(), Failed> {
    let mut leaders = Vec::from_iter(leaders(groups)?.into_iter().map(|(leader, _)| leader));
    for (at, leader) in leaders.iter_mut().enumerate() {
        change(leader, words).map_err(|failed| match at {
            0 => failed,
            _ => Failed::unknown(format!(
                "group {}: {}\nOnly some groups have the settings: run this again",
                at + 1,
                failed.text
            )),
        })?;
    }
    Ok(())
}

/// Changes the settings of one group. The change names the present version of the settings. So if this tool
/// gets no reply and the change arrives late, it cannot undo a newer change.
///
/// The tool learns the version from a refusal, which needs no further permission.
fn change(leader: &mut Leader, words: &[String]) -> Result<(), Failed> {
    let mut attempt = |version: Option<u64>| {
        let condition = version.into_iter().flat_map(|version| ["IFVERSION".to_owned(), version.to_string()]);
        leader.write_once(&Vec::from_iter(words.iter().cloned().chain(condition))).map(drop)
    };
    let mut result = attempt(Some(0));
    for _ in 1..ATTEMPTS_MAX {
        let Some(version) = result.as_ref().err().and_then(version_in) else { break };
        result = attempt(Some(version));
    }
    match result {
        // The settings have no version until the upgrade is finished.
        Err(failed) if failed.text.contains("syntax error") => attempt(None),
        result => result,
    }
}

/// The version of the settings, if a change was refused because it named another version.
fn version_in(refusal: &Failed) -> Option<u64> {
    let (_, rest) = refusal.text.split_once("IFVERSION ")?;
    rest.split(';').next()?.parse().ok()
}

/// The leader of each group, with its report on the members. Fails unless all groups serve.
fn leaders(groups: &[Target]) -> Result<Vec<(Leader, Report)>, Failed> {
    let find = |(number, group): (u8, &Target)| {
        let mut leader = Leader::new(group.access.servers.clone(), group.timeout);
        let report = leader
            .report()
            .map_err(|failed| if groups.len() > 1 { in_group(number, failed) } else { failed })?;
        Ok((leader, report))
    };
    (1..).zip(groups).map(find).collect()
}

/// The `INFO` of the servers of each group.
fn ask_infos(groups: &[Target]) -> Result<Vec<Vec<Info>>, Failed> {
    let mut infos = Vec::new();
    for (number, (_, report)) in (1..).zip(leaders(groups)?) {
        let up = report.members.iter().filter(|member| member.health == "up");
        let asked = up.filter_map(Member::client).map(|server| ask_info(&server, STATUS_WAIT_MAX));
        let (answers, errors): (Vec<_>, Vec<_>) = asked.partition(Result::is_ok);
        if let (true, Some(Err(error))) = (answers.is_empty(), errors.first()) {
            return Err(Failed::not_executed(format!("no server of group {number} answers INFO: {error}")));
        }
        infos.push(Vec::from_iter(answers.into_iter().flatten()));
    }
    Ok(infos)
}

fn list(groups: &[Target], is_json: bool) -> Result<(), Failed> {
    let databases = figures(ask_infos(groups)?.iter().map(|group| group.iter().collect()));
    Ok(print(match (is_json, databases.is_empty()) {
        (true, _) => format!("{}\n", serde_json::json!(databases)),
        (false, true) => "no database is in use\n".to_owned(),
        (false, false) => describe(&databases),
    })?)
}

/// The databases of a cluster, from the `INFO` of the servers of each group.
pub(super) fn figures<'a>(groups: impl Iterator<Item = Vec<&'a Info>>) -> Vec<DatabaseFigures> {
    of_cluster(groups.flat_map(|mut servers| {
        servers.sort_by_key(|info| info.text("raft_role") != "leader");
        of_group(servers.into_iter().flat_map(Info::databases))
    }))
}

/// The part of `quorate status` about these databases. Empty unless there are several, or one has settings.
pub(super) fn describe_in_status(databases: &[DatabaseFigures]) -> String {
    let is_shown = databases.len() > 1 || databases.iter().any(DatabaseFigures::has_settings);
    if is_shown { format!("\n{}", describe(databases)) } else { String::new() }
}

fn describe(databases: &[DatabaseFigures]) -> String {
    let titles = ["DATABASE", "KEYS", "MEMORY", "LIMIT", "POLICY", "EVICTED", "COMMANDS/S"];
    let rows = databases.iter().map(|it| {
        vec![
            it.number.to_string(),
            it.keys.to_string(),
            Bytes(it.memory_bytes).to_string(),
            if it.memory_bytes_max == 0 { "none".to_owned() } else { Bytes(it.memory_bytes_max).to_string() },
            if it.has_own_policy { it.policy.clone() } else { format!("{} ({DEFAULT})", it.policy) },
            it.evicted_keys.to_string(),
            it.commands_per_s.to_string(),
        ]
    });
    table(&Vec::from_iter([titles.map(str::to_owned).to_vec()].into_iter().chain(rows)))
}
