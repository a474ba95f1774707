//! `IMPORT MOVE`: asks the cluster to take a step of a migration. The cluster decides whether the step is
//! legal when it applies the step from its log.
//!
//! A *run* is one execution of `quorate import` or `quorate export`.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use quorate_cutover::{Migration, Phase, UserVersions};
use quorate_replica::machine::migrations::RUN_IDLE_MS_MAX;
use quorate_resp::Frame;

use super::connection::Cluster;
use crate::Target;
use crate::error_reply::Overtaken;
use crate::keys::error_in;
use crate::source::server::text;

/// The arguments of `IMPORT MOVE` that let a session write for a run of a live migration.
pub(crate) type Membership = [String; 6];

/// Why a step has failed. `is_open` means that the outcome is unknown: the step may have taken effect, or may
/// still do so.
#[derive(Debug)]
pub(crate) struct Trouble {
    pub(crate) why: anyhow::Error,
    pub(crate) is_open: bool,
}

/// An error that is converted with `?` means that the step has had no effect.
impl<E: Into<anyhow::Error>> From<E> for Trouble {
    fn from(error: E) -> Self {
        Self { why: error.into(), is_open: false }
    }
}

/// A migration, and how long its run has been silent.
pub(crate) struct Known {
    pub(crate) it: Migration,
    pub(crate) idle_ms: u64,
    /// The users that the migration has copied. Only the reply to `LOOK` has them.
    pub(crate) users: UserVersions,
}

impl Known {
    /// Whether the last run of the migration is still alive.
    pub(crate) fn lives(&self) -> bool {
        let mut words = self.it.by.split(' ').skip(1);
        let (process, host) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        let is_here = host == host_name();
        // A process that has ended stays in `/proc` until its parent has reaped it.
        let is_zombie = |state: String| state.rsplit(')').next().is_some_and(|rest| rest.starts_with(" Z"));
        let has_ended = process == std::process::id().to_string()
            || fs::read_to_string(format!("/proc/{process}/stat")).map_or(true, is_zombie);
        self.idle_ms < RUN_IDLE_MS_MAX && !(is_here && has_ended)
    }
}

pub(crate) fn host_name() -> String {
    let name = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.split_whitespace().next().unwrap_or("?").to_owned()
}

/// Describes this run for [`Migration::by`]: the command, the process id and the host name.
pub(crate) fn name_of_run(command: &str) -> String {
    format!("{command} {} {}", std::process::id(), host_name())
}

/// The migrations in the reply to a step.
pub(super) fn migrations_in(answer: anyhow::Result<Frame>) -> Result<Vec<Known>, Trouble> {
    let answer = answer.map_err(|why| Trouble { why, is_open: true })?;
    if let Frame::Error(why) = &answer {
        return Err(anyhow!("{}", String::from_utf8_lossy(why).trim_start_matches("ERR ")).into());
    }
    let Frame::Array(moves) = &answer else {
        return Err(anyhow!("the cluster has not answered IMPORT: {answer:?}").into());
    };
    Ok(moves.iter().map(known).collect::<Option<_>>().context("an unknown answer")?)
}

/// Whether this reply to a step lists a migration that belongs to `run`.
fn has_run(answer: &Frame, run: &str) -> bool {
    let Frame::Array(moves) = answer else { return false };
    moves.iter().filter_map(known).any(|known| known.it.run.to_string() == run)
}

fn known(fields: &Frame) -> Option<Known> {
    let pairs: Vec<(String, String)> = if let Frame::Map(pairs) = fields {
        pairs.iter().map(|(name, value)| (text(name), text(value))).collect()
    } else {
        let Frame::Array(words) = fields else { return None };
        words.chunks_exact(2).map(|pair| (text(&pair[0]), text(&pair[1]))).collect()
    };
    let field = |name: &str| pairs.iter().find(|(known, _)| known == name).map(|(_, value)| value.clone());
    let it = Migration::of_fields(field)?;
    let idle_ms = field("now-ms")?.parse::<u64>().ok()?.saturating_sub(it.heard_ms);
    let users = field("users").unwrap_or_default();
    let users: Vec<&str> = users.split(' ').collect();
    let users = users.chunks_exact(2).map(|pair| Some((pair[0].to_owned(), pair[1].parse().ok()?)));
    Some(Known { it, idle_ms, users: users.collect::<Option<_>>()? })
}

/// The arguments of `IMPORT MOVE` that let a session write for a run.
pub(crate) fn join(number: u64, after: u64, run: u64, by: &str, source: &str) -> [String; 6] {
    [
        "JOIN".to_owned(),
        number.to_string(),
        after.to_string(),
        run.to_string(),
        by.to_owned(),
        source.to_owned(),
    ]
}

/// The arguments of `IMPORT MOVE` that change the phase of a migration.
pub(crate) fn change<'a>(
    [number, run]: [&'a str; 2],
    from: Phase,
    next: Option<Phase>,
    databases: &'a str,
) -> Vec<&'a str> {
    vec!["CHANGE", number, run, from.name(), next.map_or("end", Phase::name), databases]
}

/// Opens a connection to this database. With `import`, the session of the connection writes for that run of
/// the import. Its commands fail once the cluster has closed the session.
pub(super) async fn join_run(
    target: &Target,
    patience: Duration,
    import: Option<&Membership>,
    database: u64,
) -> anyhow::Result<Cluster> {
    let cluster = Cluster::open(target, patience)?;
    // A later run of the import closes this session. The connection must not open a new session then, because
    // its stale values could overwrite what applications have written since the cutover.
    let cluster = if import.is_some() { cluster.in_one_session() } else { cluster };
    let mut commands = vec![vec!["SELECT".to_owned(), database.to_string()]];
    commands.extend(import.map(|join| [&["IMPORT", "MOVE"].map(str::to_owned)[..], join].concat()));
    let answers = cluster.send(&commands).await?;
    if let Some(text) = error_in(&answers) {
        bail!("{text}");
    }
    if import.is_some_and(|[.., run, _, _]| !has_run(&answers[1], run)) {
        bail!(Overtaken);
    }
    Ok(cluster)
}
