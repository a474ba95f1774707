//! `quorate members …`: shows and changes the members of the cluster, and waits until a change is done. The
//! leader decides which changes are allowed.

mod leader;
mod report;
mod wait;

use std::io::IsTerminal;
use std::num::NonZeroU64;
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_basis::address::Address;

use super::{Failed, Target, ask_info, complain, print, table};
pub(super) use leader::Leader;
pub(super) use report::Begun;
use report::HEADINGS;
pub(super) use report::{Member, Report};

/// How long a server may take to report which peer addresses it uses.
const ASK_WAIT_MAX: Duration = Duration::from_millis(500);

/// The arguments of `quorate members`.
#[derive(Args, Debug)]
#[command(mut_arg("timeout", |timeout| timeout.help("How long a change may make no progress, such as 10s or 500ms")))]
pub(crate) struct MembersArgs {
    #[command(flatten)]
    target: Target,
    /// Makes the change even if a majority of the new voters would not be up. The cluster may stop serving
    #[arg(long, global = true)]
    force: bool,
    #[command(subcommand)]
    command: MembersCommand,
}

#[derive(Debug, Subcommand)]
enum MembersCommand {
    /// Lists the members, and the servers that wait to join
    List {
        /// Prints one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Adds a server that was started with --join. The server votes once it has caught up
    Add {
        /// Node id of the server to add
        id: NonZeroU64,
        /// The server's peer address, at which the other servers reach it
        #[arg(value_name = "HOST:PORT")]
        address: Address,
        /// Adds the server as a learner, which receives all data but never votes, such as a standby in
        /// another region. The command does not wait until the learner has caught up
        #[arg(long)]
        learner: bool,
    },
    /// Removes a server from the cluster
    Remove {
        /// Node id of the server to remove
        id: NonZeroU64,
    },
    /// Replaces a server, dead or alive, by a server that was started with --join
    Replace {
        /// Node id of the server to remove
        old: NonZeroU64,
        /// Node id of the new server
        new: NonZeroU64,
        /// The new server's peer address, at which the other servers reach it
        #[arg(value_name = "HOST:PORT")]
        address: Address,
    },
    /// Lets a server that has lost its data directory rejoin with an empty directory
    Rebuild {
        /// Node id of the server to rebuild
        id: NonZeroU64,
    },
    /// Turns a learner into a voter, once it has caught up
    Promote {
        /// Node id of the learner
        id: NonZeroU64,
    },
    /// Turns a voter into a learner, which still receives all data but does not vote
    Demote {
        /// Node id of the voter
        id: NonZeroU64,
    },
    /// Transfers the leadership to another server
    Transfer {
        /// Node id of the next leader [default: the server that has most of the log]
        id: Option<NonZeroU64>,
    },
    /// Changes the peer address of a server, at which the other servers reach it
    SetAddress {
        /// Node id of the server
        id: NonZeroU64,
        /// The new peer address
        #[arg(value_name = "HOST:PORT")]
        address: Address,
    },
}

/// The goal of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Goal {
    /// This server votes.
    Voter(u64),
    /// This server is not a member.
    Gone(u64),
    /// The second server has replaced the first.
    Replaced(u64, u64),
    /// This server runs with its new data directory.
    Rebuilt(u64),
    /// This server is a learner.
    Learner(u64),
    /// This server is the leader. With `None`, any server but the previous leader will do.
    Leads(Option<u64>),
    /// This server has this address.
    Address(u64, String),
}

pub(crate) fn members(args: MembersArgs) -> Result<(), Failed> {
    let MembersArgs { target, force, mut command } = args;
    target.read_secrets()?;
    let mut leader = Leader::new(target.access.located().servers, target.timeout);
    if let (
        MembersCommand::Add { id, address, .. } | MembersCommand::Replace { new: id, address, .. },
        Some(group),
    ) = (&mut command, target.access.group)
    {
        // `--servers` takes the ports of the settings, so the operator may have typed such a port here too.
        let announced = leader.report()?.announced(id.get());
        *address = announced
            .filter(|announced| address.of_group(group).as_ref() == Ok(announced))
            .unwrap_or(address.clone());
    }
    if matches!(command, MembersCommand::List { json: true }) {
        return Ok(print(format!("{}\n", leader.report()?.to_json()))?);
    }
    let Some((mut request, goal)) = request(&command) else { return list(&mut leader) };
    if force {
        request.push_str(" FORCE");
    }
    let request: Vec<String> = request.split(' ').map(str::to_owned).collect();
    change(&mut leader, &request, &goal, target.timeout)
}

/// The request for the leader, and the goal of that request. `None` for `members list`.
fn request(command: &MembersCommand) -> Option<(String, Goal)> {
    Some(match command {
        MembersCommand::List { .. } => return None,
        MembersCommand::Add { id, address, learner: true } => {
            (format!("MEMBERS ADD {id} {address} LEARNER"), Goal::Learner(id.get()))
        }
        MembersCommand::Add { id, address, learner: false } => {
            (format!("MEMBERS ADD {id} {address}"), Goal::Voter(id.get()))
        }
        MembersCommand::Remove { id } => (format!("MEMBERS REMOVE {id}"), Goal::Gone(id.get())),
        MembersCommand::Replace { old, new, address } => {
            (format!("MEMBERS REPLACE {old} {new} {address}"), Goal::Replaced(old.get(), new.get()))
        }
        MembersCommand::Rebuild { id } => (format!("MEMBERS REBUILD {id}"), Goal::Rebuilt(id.get())),
        MembersCommand::Promote { id } => (format!("MEMBERS PROMOTE {id}"), Goal::Voter(id.get())),
        MembersCommand::Demote { id } => (format!("MEMBERS DEMOTE {id}"), Goal::Learner(id.get())),
        MembersCommand::Transfer { id: None } => ("MEMBERS TRANSFER".to_owned(), Goal::Leads(None)),
        MembersCommand::Transfer { id: Some(id) } => {
            (format!("MEMBERS TRANSFER {id}"), Goal::Leads(Some(id.get())))
        }
        MembersCommand::SetAddress { id, address } => {
            (format!("MEMBERS SET-ADDRESS {id} {address}"), Goal::Address(id.get(), address.to_string()))
        }
    })
}

/// Prints one line for each member. If the output is not a terminal, headings are left out and notes go to
/// standard error.
fn list(leader: &mut Leader) -> Result<(), Failed> {
    let report = leader.report()?;
    let mut notes = report.notes();
    notes.extend(overridden_addresses(&report, None));
    let mut rows: Vec<Vec<String>> = report.members.iter().map(Member::cells).collect();
    if !std::io::stdout().is_terminal() {
        notes.iter().for_each(|note| complain(note));
        return Ok(print(table(&rows))?);
    }
    rows.insert(0, HEADINGS.map(str::to_owned).to_vec());
    Ok(print(format!("{}{}\n", table(&rows), notes.join("\n")))?)
}

/// A note for each member whose address a server overrides with its own `--peers`.
fn overridden_addresses(report: &Report, only: Option<u64>) -> Vec<String> {
    let mut notes = Vec::new();
    for (server, address) in report.clients_up() {
        let Ok(info) = ask_info(&address, ASK_WAIT_MAX) else { continue };
        let overridden = info.text("quorate_peer_addresses_overridden");
        for (id, address) in overridden.split(',').filter_map(|pair| pair.split_once('=')) {
            if only.is_none_or(|only| id == only.to_string()) {
                notes.push(format!(
                    "server {server} uses the address {address} for server {id}, because its own --peers says so"
                ));
            }
        }
    }
    notes
}

/// Transfers the leadership to another server, and waits until that is done.
pub(super) fn transfer(leader: &mut Leader, patience: Duration) -> Result<(), Failed> {
    change(leader, &["MEMBERS".to_owned(), "TRANSFER".to_owned()], &Goal::Leads(None), patience)
}

fn change(leader: &mut Leader, request: &[String], goal: &Goal, patience: Duration) -> Result<(), Failed> {
    let before = leader.report()?;
    if let Goal::Rebuilt(id) = goal {
        wait::await_new_directory(leader, *id, patience)?;
    }
    let begun = send(leader, request, goal, &before)?;
    // The change goes on even if the output cannot be written.
    let _ = print(begun.says.iter().map(|line| format!("{line}\n")).collect::<String>());
    if begun.state == "done" {
        let _ = print("done: nothing to change\n");
        return Ok(());
    }
    let report = wait::wait(leader, request, goal, (&before, begun), patience)?;
    if let Goal::Address(id, _) = goal {
        overridden_addresses(&report, Some(*id)).iter().for_each(|note| complain(note));
    }
    let _ = print("done\n");
    Ok(())
}

fn send(leader: &mut Leader, request: &[String], goal: &Goal, before: &Report) -> Result<Begun, Failed> {
    match leader.ask(request) {
        Ok(reply) => Begun::parse(&reply).map_err(Failed::unknown),
        // The request was retried. The first attempt has removed the server, so the leader no longer knows
        // it.
        Err(failed) if failed.is_unknown() && is_removed(leader, goal, before) => Ok(Begun::default()),
        Err(failed) => Err(failed),
    }
}

fn is_removed(leader: &mut Leader, goal: &Goal, before: &Report) -> bool {
    let Goal::Gone(id) = goal else { return false };
    before.member(*id).is_some() && leader.report().is_ok_and(|report| report.member(*id).is_none())
}
