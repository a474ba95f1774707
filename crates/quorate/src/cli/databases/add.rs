//! `quorate databases add`: gives an application a free database, and a user who is confined to it.
//!
//! Every group stores the users and the settings of all databases. The first group decides between two
//! commands that run at once, and the other groups then get the same entry. A group that has the application
//! already changes nothing, so a repeated command finishes an interrupted one.

use std::io::{self, Write as _};
use std::path::PathBuf;

use clap::Args;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quorate::{hash_password, random_password};
use quorate_basis::address::Address;
use quorate_basis::units::parse_bytes;
use quorate_keyspace::{DATABASES, DatabaseSet};
use quorate_resp::Frame;
use quorate_tool::TLS;

use super::{ATTEMPTS_MAX, DEFAULT, ask_infos, describe_settings, figures, leaders, parse_policy};
use crate::cli::members::Leader;
use crate::cli::user_list::UserList;
use crate::cli::users::{PASSWORD_BITS, read_password};
use crate::cli::{Failed, STATUS_WAIT_MAX, Target, ask, print};

/// The permissions of an application. Functions and scripts belong to no database, so it must not replace or
/// remove those of others. The commands at the end are in `@dangerous`, but libraries need them, and they
/// change nothing outside of the user's database.
const RULES: &str = "~* &* +@all -@dangerous -function +function|list -script|flush \
    +info +client|list +module|list +flushdb +keys +ft.dropindex";

/// The characters of a name that a URL must escape.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

#[derive(Args, Debug)]
pub(super) struct AddArgs {
    /// The name of the application's user
    name: String,
    /// The number of the database [default: the lowest one that has no keys, indexes, settings or confined
    /// user]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..DATABASES as i64))]
    database: Option<u8>,
    /// Maximum memory for the keys of the database [default: no limit]
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    memory_max: Option<u64>,
    /// What happens when the database is full, as in `quorate databases set`
    #[arg(long, value_name = "POLICY", value_parser = parse_policy, default_value = DEFAULT)]
    memory_policy: &'static str,
    /// File with the password of the application, or - for standard input [default: generates a password, and
    /// prints it in the URL]
    #[arg(long, value_name = "FILE")]
    new_password_file: Option<PathBuf>,
    /// Gives the user no password, for an application that logs in with a certificate
    #[arg(long, conflicts_with = "new_password_file")]
    no_password: bool,
}

/// What every group gets.
#[derive(PartialEq)]
struct Plan {
    database: u8,
    hashes: Vec<String>,
    /// The first group has a user with this name.
    is_repeated: bool,
}

pub(super) fn add(target: &Target, args: &AddArgs) -> Result<(), Failed> {
    let is_generated = args.new_password_file.is_none() && !args.no_password;
    let generated = is_generated.then(|| random_password(PASSWORD_BITS)).transpose()?;
    let given = args.new_password_file.as_ref().map(|file| read_password("--new-password-file", file));
    let password = given.transpose()?.or(generated.clone());
    let hashes = Vec::from_iter(password.map(|password| hash_password(password.as_bytes())).transpose()?);
    // If the outcome is unknown, the user may exist with a password that only this process knows.
    let with_password = |failed: Failed| match generated.as_ref().filter(|_| failed.is_unknown()) {
        Some(it) => {
            Failed::unknown(format!("{}\nIf it has created the user, the password is {it}", failed.text))
        }
        None => failed,
    };

    let plan = add_to_first_group(&target.coverage()?.targets, args, &hashes).map_err(with_password)?;
    let is_new = plan.hashes == hashes;
    let finished = target.on_all_groups(|groups| {
        leaders(groups)?.into_iter().skip(1).try_for_each(|(mut leader, _)| send(&mut leader, args, &plan))
    });
    finished.map_err(|failed| {
        let (text, name) = (failed.text, &args.name);
        let failed = Failed::unknown(format!(
            "{text}\nOnly some groups have the user {name}. Run this again, or undo it with ACL DELUSER"
        ));
        if is_new { with_password(failed) } else { failed }
    })?;

    let name = &args.name;
    let settings = describe_settings(args.memory_max.or(Some(0)), Some(args.memory_policy));
    let mut said = format!("{name} has database {}, with {settings}\n", plan.database);
    if plan.is_repeated && !is_new {
        said += &format!("{name} existed before, and keeps its password\n");
    }
    io::stderr().write_all(said.as_bytes())?;
    let password = generated.filter(|_| is_new);
    Ok(print(url(name, password.as_deref(), address(target), plan.database) + "\n")?)
}

fn add_to_first_group(groups: &[Target], args: &AddArgs, hashes: &[String]) -> Result<Plan, Failed> {
    let mut leaders = Vec::from_iter(leaders(groups)?.into_iter().map(|(leader, _)| leader));
    let mut plan = make_plan(groups, &mut leaders, args, hashes)?;
    // Each further attempt follows another command that has taken a database.
    for _ in 0..DATABASES {
        let Err(failed) = send(&mut leaders[0], args, &plan) else { return Ok(plan) };
        if failed.is_unknown() {
            return Err(failed);
        }
        let next = make_plan(groups, &mut leaders, args, hashes)?;
        if next == plan {
            return Err(failed);
        }
        plan = next;
    }
    Err(Failed::not_executed("other commands change the users all the time: run this again"))
}

/// Chooses the database. Fails if a group would refuse the application.
fn make_plan(
    groups: &[Target],
    leaders: &mut [Leader],
    args: &AddArgs,
    hashes: &[String],
) -> Result<Plan, Failed> {
    let name = &args.name;
    // Another command reaches the first group first, so that group is asked last.
    let lists = leaders.iter_mut().rev().map(|leader| Ok(UserList::parse(&leader.ask(&["ACL", "LIST"])?)));
    let lists = lists.collect::<Result<Vec<UserList>, Failed>>()?;
    if let Some(user) = lists.last().and_then(|users| users.get(name)) {
        let database = user.named_databases().numbers().next();
        let Some(database) = database.filter(|it| *it != 0 && args.database.is_none_or(|given| given == *it))
        else {
            return Err(Failed::not_executed(format!(
                "the user {name} exists, and has other databases. Choose another name, or delete it with ACL DELUSER"
            )));
        };
        let hashes = Vec::from_iter(user.passwords().iter().map(ToString::to_string));
        return Ok(Plan { database, hashes, is_repeated: true });
    }
    if lists.iter().any(|users| users.get(name).is_some()) {
        return Err(Failed::not_executed(format!(
            "only some groups have a user {name}. Send its last ACL SETUSER or ACL DELUSER again, through a proxy"
        )));
    }
    let in_use = figures(ask_infos(groups)?.iter().map(|group| group.iter().collect()));
    let why_taken = |number: u8| {
        let mut users = lists.iter().flat_map(UserList::iter);
        if let Some((owner, _)) = users.find(|(_, user)| user.named_databases().contains(number)) {
            return Some(format!("the user {owner} has it"));
        }
        let database = in_use.iter().find(|it| it.number == number)?;
        let reasons = [
            (database.has_settings(), "it has a limit or a policy"),
            (database.keys > 0, "it has keys"),
            (database.memory_bytes > 0, "it has a search index"),
        ];
        reasons.into_iter().find(|(holds, _)| *holds).map(|(_, why)| why.to_owned())
    };
    if let Some((number, why)) = args.database.and_then(|number| Some((number, why_taken(number)?))) {
        return Err(Failed::not_executed(format!(
            "database {number} is not free: {why}. Without --database, the command takes a free one"
        )));
    }
    let free = DatabaseSet::ALL.numbers().skip(1).find(|number| why_taken(*number).is_none());
    let database = args.database.or(free).ok_or_else(|| {
        Failed::not_executed(
            "no database is free: each of 1 to 15 has keys, indexes, settings or a confined user. \
             `quorate databases list` and ACL LIST show them",
        )
    })?;
    Ok(Plan { database, hashes: hashes.to_vec(), is_repeated: false })
}

/// Adds the application to one group. The reply to an outdated version of the users is the present version.
fn send(leader: &mut Leader, args: &AddArgs, plan: &Plan) -> Result<(), Failed> {
    let mut version = 0;
    for _ in 0..ATTEMPTS_MAX {
        let numbers =
            [plan.database.to_string(), args.memory_max.unwrap_or(0).to_string(), version.to_string()];
        let [database, bytes_max, known_version] = numbers.each_ref().map(String::as_str);
        let head =
            ["ACL", "ADDUSER", &args.name, database, bytes_max, args.memory_policy, known_version, "on"];
        let words = head.into_iter().chain(plan.hashes.iter().map(String::as_str)).chain(RULES.split(' '));
        match leader.ask(&Vec::from_iter(words)) {
            Ok(Frame::Integer(present)) => version = present,
            result => return result.map(drop),
        }
    }
    Err(Failed::not_executed("other commands change the users all the time: run this again"))
}

/// The address for the URL: the first one of `--servers` that answers.
fn address(target: &Target) -> &Address {
    let servers = &target.access.servers;
    let answers = |server: &&Address| ask(server, &["PING"], STATUS_WAIT_MAX).is_ok();
    servers.iter().find(answers).unwrap_or(&servers[0])
}

/// A generated password has only hexadecimal digits.
fn url(name: &str, password: Option<&str>, address: &Address, database: u8) -> String {
    let scheme = if TLS.get().is_some() { "rediss" } else { "redis" };
    let password = password.map(|password| format!(":{password}")).unwrap_or_default();
    format!("{scheme}://{}{password}@{address}/{database}", utf8_percent_encode(name, RESERVED))
}
