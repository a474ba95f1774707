//! `quorate backup --forget-archive`: tells the cluster that its archive was ended on purpose.

use std::time::Instant;

use quorate_resp::Frame;
use quorate_tool::groups::expected::is_wrong_group;
use quorate_tool::groups::for_each;

use crate::{Failed, ServerConnection, Target, pause, print};

/// Classes of errors after which the command may still succeed.
const TEMPORARY: [&str; 4] = ["TRYAGAIN", "LOADING", "CLUSTERDOWN", "INDOUBT"];

/// Sends `BACKUP FORGET` to each of these groups.
pub(super) fn forget_archives(groups: &[Target]) -> Result<(), Failed> {
    match groups {
        [only] => forget(only)?,
        _ => for_each(1..=groups.len() as u8, |group| forget(&groups[usize::from(group - 1)]))?,
    }
    Ok(print(
        "The cluster expects no archive, until `quorate backup --continuous --to ARCHIVE` stores something again\n",
    )?)
}

/// Tries one server after another. The command is idempotent.
fn forget(target: &Target) -> Result<(), Failed> {
    let (servers, deadline) = (&target.access.servers, Instant::now() + target.timeout);
    // Limit the wait, so that a server that hangs leaves time for the other servers.
    let wait = target.timeout / servers.len().clamp(1, 3) as u32;
    let mut may_have_run = false;
    for server in servers.iter().cycle() {
        let opened = ServerConnection::open(server, wait);
        let is_sent = opened.is_ok();
        let (why, is_temporary) = match opened
            .and_then(|mut connection| connection.call(&["BACKUP", "FORGET"], wait))
        {
            Ok(Frame::Error(text)) => {
                let text = String::from_utf8_lossy(&text).into_owned();
                may_have_run |= text.starts_with("INDOUBT");
                let is_temporary = TEMPORARY.iter().any(|class| text.starts_with(class));
                (text, is_temporary)
            }
            Ok(_) => return Ok(()),
            Err(error) => {
                may_have_run |= is_sent;
                let is_final = is_wrong_group(&error) || error.kind() == std::io::ErrorKind::PermissionDenied;
                (error.to_string(), !is_final)
            }
        };
        if !is_temporary || Instant::now() >= deadline {
            return Err(match may_have_run {
                true => Failed::unknown(format!(
                    "{server}: {why}; the archive may be forgotten or not: run the command again"
                )),
                false => Failed::not_executed(format!("{server}: {why}")),
            });
        }
        pause();
    }
    Err(Failed::not_executed("no servers are given"))
}
