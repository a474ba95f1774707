//! `quorate config set`: sends `CONFIG SET` to every server of a group. The command itself changes only the
//! server that receives it.

use clap::{Args, Subcommand};
use quorate_resp::Frame;

use super::members::Leader;
use super::{Failed, STATUS_WAIT_MAX, Target, ask, print};

/// The arguments of `quorate config`.
#[derive(Args, Debug)]
pub(crate) struct ConfigArgs {
    #[command(flatten)]
    target: Target,
    #[command(subcommand)]
    command: ConfigCommand,
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Runs CONFIG SET on all servers, or on those of --group. A server forgets the value when it restarts
    Set {
        /// The name of the setting in Redis, such as maxmemory
        name: String,
        /// The new value, such as 8gb
        value: String,
    },
}

pub(crate) fn config(args: &ConfigArgs) -> Result<(), Failed> {
    let ConfigCommand::Set { name, value } = &args.command;
    args.target.read_secrets()?;
    args.target.on_all_groups(|groups| set(groups, name, value))
}

fn set(groups: &[Target], name: &str, value: &str) -> Result<(), Failed> {
    let mut members = Vec::new();
    for group in groups {
        members.extend(Leader::new(group.access.servers.clone(), group.timeout).report()?.members);
    }
    let mut failures = Vec::new();
    for member in &members {
        let Some(client) = member.client() else {
            failures.push(format!("server {}: its address is unknown, because it is down", member.id));
            continue;
        };
        match ask(&client, &["CONFIG", "SET", name, value], STATUS_WAIT_MAX) {
            Ok(Frame::Error(text)) => failures.push(format!("{client}: {}", String::from_utf8_lossy(&text))),
            Ok(_) => print(format!("{client}: {name} is {value}\n"))?,
            Err(error) => failures.push(format!("{client}: {error}")),
        }
    }
    match failures.len() {
        0 => Ok(()),
        count if count == members.len() => Err(Failed::not_executed(failures.join("\n"))),
        _ => Err(Failed::unknown(format!(
            "{}\nOnly some servers have the value: run this again",
            failures.join("\n")
        ))),
    }
}
