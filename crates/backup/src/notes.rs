//! Tells the cluster that a backup was stored or verified, or that its archive was ended on purpose.

use std::time::{Duration, Instant};

use quorate_replica::machine::backup_records::BackupEvent;
use quorate_resp::Frame;
use quorate_storage::ClusterId;
use quorate_tool::Info;
use quorate_tool::groups::expected::is_wrong_group;
use quorate_tool::groups::for_each;

use crate::{Failed, ServerConnection, Target, pause, print};

/// Classes of errors after which the command may still succeed.
const TEMPORARY: [&str; 4] = ["TRYAGAIN", "LOADING", "CLUSTERDOWN", "INDOUBT"];

/// Sends `BACKUP FORGET` to each of these groups.
pub(crate) fn forget_archives(groups: &[Target]) -> Result<(), Failed> {
    let forget = |group| send(group, &["BACKUP", "FORGET"]).map(drop);
    match groups {
        [only] => forget(only)?,
        _ => for_each(1..=groups.len() as u8, |group| forget(&groups[usize::from(group - 1)]))?,
    }
    Ok(print(
        "The cluster expects no archive, until `quorate backup --continuous --to ARCHIVE` stores something again\n",
    )?)
}

/// Parses `--max-age`.
pub(crate) fn parse_age(text: &str) -> Result<Duration, String> {
    let age = if text == "0" { Some(Duration::ZERO) } else { humantime::parse_duration(text).ok() };
    age.filter(|age| i64::try_from(age.as_millis()).is_ok())
        .ok_or_else(|| "write a time, such as 26h or 8d, or 0".to_owned())
}

/// Files with the data of all groups, which a tool has stored or verified.
pub(crate) struct Achievement<'a> {
    pub(crate) event: BackupEvent,
    /// The cluster id in the file of each group. Splits may have added groups since.
    pub(crate) clusters: &'a [ClusterId],
    pub(crate) age_max: Option<Duration>,
}

impl Achievement<'_> {
    /// Records this in all groups. `time_ms` gets the replicated time of a group, and returns the time of the
    /// data.
    pub(crate) fn record(&self, groups: &[Target], time_ms: impl Fn(u64) -> u64) -> Result<(), Failed> {
        let mut notes = Vec::new();
        for (at, group) in groups.iter().enumerate() {
            let info = Info::parse(&send(group, &["INFO"])?)?;
            let own = info.text("quorate_cluster");
            if let Some(other) = self.clusters.get(at).filter(|cluster| cluster.to_string() != own) {
                return Err(Failed::not_executed(format!(
                    "the files are from cluster {other}, and the servers are cluster {own}"
                )));
            }
            notes.push((group, time_ms(info.number("quorate_time_ms")).to_string()));
        }
        let age_max = self.age_max.map(|age| age.as_millis().to_string());
        notes.into_iter().try_for_each(|(group, time)| {
            let words = ["BACKUP", "NOTE", self.event.name(), &time].into_iter().chain(age_max.as_deref());
            send(group, &Vec::from_iter(words)).map(drop)
        })
    }
}

/// Tries one server after another. The command must be idempotent.
fn send(target: &Target, command: &[&str]) -> Result<Frame, Failed> {
    let (servers, deadline) = (&target.access.servers, Instant::now() + target.timeout);
    // Limit the wait, so that a server that hangs leaves time for the other servers.
    let wait = target.timeout / servers.len().clamp(1, 3) as u32;
    let mut may_have_run = false;
    for server in servers.iter().cycle() {
        let opened = ServerConnection::open(server, wait);
        let is_sent = opened.is_ok();
        let (why, is_temporary) = match opened.and_then(|mut connection| connection.call(command, wait)) {
            Ok(Frame::Error(text)) => {
                let text = String::from_utf8_lossy(&text).into_owned();
                may_have_run |= text.starts_with("INDOUBT");
                let is_temporary = TEMPORARY.iter().any(|class| text.starts_with(class));
                (text, is_temporary)
            }
            Ok(reply) => return Ok(reply),
            Err(error) => {
                may_have_run |= is_sent;
                let is_final = is_wrong_group(&error) || error.kind() == std::io::ErrorKind::PermissionDenied;
                (error.to_string(), !is_final)
            }
        };
        if !is_temporary || Instant::now() >= deadline {
            return Err(match may_have_run {
                true => Failed::unknown(format!(
                    "{server}: {why}; the cluster may have noted this or not: run the command again"
                )),
                false => Failed::not_executed(format!("{server}: {why}")),
            });
        }
        pause();
    }
    Err(Failed::not_executed("no servers are given"))
}
