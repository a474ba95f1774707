//! The acts of a run that check, close and open the source. To *close* the source is to make it refuse
//! writes, and to *open* it is to make it accept them again. A *run* is one execution of `quorate import` or
//! `quorate export`.

use std::io;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use quorate_cutover::{Command, Migration, Phase};
use quorate_resp::Frame;

use super::events::silent_changes;
use super::executor::Executor;
use super::follow::{Follower, databases_in, step_all};
use super::live_migration::{servers_in, sizes};
use super::record::{RECORD, settings_of_older};
use super::sentinels::refuse_without;
use super::source::{Questions, Source};
use super::source_control::{Closing, Settings, SourceControl, check_role, counted_as_replica};
use super::source_nodes::SourceNodes;
use super::topology::{Topology, try_at_once};
use crate::server_connection::Info;
use crate::{complain, keys};

/// The advice for a source that does not answer.
const LOST: &str = "If the source does not come back, add --source-lost to --switch or --abort";
/// If the source cannot be closed, it must show no change for this long.
const QUIET: Duration = Duration::from_secs(5);

impl Executor<'_> {
    pub(super) fn nodes(&self) -> anyhow::Result<&SourceNodes> {
        self.nodes.as_ref().context("the source is not connected")
    }

    /// The connection to a source that is a single server, or to the first shard.
    pub(super) fn old(&self) -> anyhow::Result<&SourceControl> {
        self.nodes().map(SourceNodes::first)
    }

    /// The prefix of the connection names of all runs of this cluster, and the name for this run.
    fn connection_names(&self) -> (String, String) {
        let cluster =
            self.live.info().map_or_else(|_| String::new(), |info| info.text("quorate_cluster").to_owned());
        let prefix = format!("quorate-move-{cluster}-");
        (prefix.clone(), format!("{prefix}{}", std::process::id()))
    }

    pub(super) fn end_earlier_runs(&self) -> anyhow::Result<()> {
        let (prefix, name) = self.connection_names();
        self.nodes()?.end_others(&prefix, &name)
    }

    /// Finds the servers of the source. If the given server is down, asks the servers that the migration has
    /// stored.
    pub(super) fn find_topology(&self) -> anyhow::Result<Topology> {
        let (ids, addresses) = servers_in(&self.now().map(|now| now.source).unwrap_or_default());
        Topology::find(&self.live.source, &addresses, &ids).map_err(|why| self.with_advice(why))
    }

    pub(super) fn connect(&mut self) -> anyhow::Result<()> {
        let (live, topology) = (self.live, self.find_topology()?);
        if topology.is_quorate && !live.is_quorate {
            bail!("{} does not answer: give the address of another server of the source", live.source);
        }
        if self.command == Command::GiveBack && !topology.ids.is_empty() {
            bail!(
                "{} is sharded, so it cannot follow the cluster. Stop the applications, and copy the data with \
                 `quorate export --to {0}`",
                live.source
            );
        }
        if servers_in(&self.source).0.is_empty() && !topology.ids.is_empty() {
            self.source = live.names_of(Some(&topology), None);
        }
        let mut questions = Questions::open_to_any(
            topology.servers.first().context("no node of the source has an address")?,
        )?;
        // An abort must work even if the source is not supported.
        if !matches!(self.command, Command::Abort { .. }) {
            questions.check_supported()?;
        }
        let ((_, name), is_quorate) = (self.connection_names(), topology.is_quorate);
        let nodes = SourceNodes::connect(topology, &live.lost, |server| {
            let mut old =
                SourceControl::connect(server, live.timeout(), &name, (live.scans, live.is_stopped))?;
            if is_quorate {
                live.refuse_itself(&old.info("all")?)?;
                old.meet_cluster()?;
            }
            Ok(old)
        });
        let nodes = nodes.map_err(|why| self.with_advice(why))?;
        if !live.scans
            && matches!(self.command, Command::Import | Command::Switch { .. })
            && let Some(warning) = counted_as_replica(&mut questions)
        {
            complain(&warning);
        }
        if let Some(why) = self.unwatched.take() {
            return Err(why);
        }
        if self.sentinels.is_none()
            && matches!(self.command, Command::Switch { .. })
            && let Err(why) = refuse_without(&mut questions)
        {
            // The Sentinels of a managed service cannot be redirected, so only warn.
            match self.live.scans {
                true => complain(&format!("{why:#}")),
                false => return Err(why),
            }
        }
        let has_followed = |now: Migration| now.phase >= Phase::TakenOver && !now.source.is_empty();
        if !self.now().is_some_and(has_followed) && nodes.topology.layout.is_none() {
            check_role(&live.source, &nodes.first().info("replication")?)?;
        }
        self.nodes = Some(nodes);
        Ok(())
    }

    /// Adds the advice for a lost source if the source does not answer, and if there is a copy to take over
    /// or to delete.
    fn with_advice(&self, why: anyhow::Error) -> anyhow::Error {
        // With these errors, the server is there: it refuses the login, or TLS has failed.
        let has_answered = [io::ErrorKind::PermissionDenied, io::ErrorKind::InvalidData];
        let is_silent =
            why.downcast_ref::<io::Error>().is_some_and(|error| !has_answered.contains(&error.kind()));
        let has_copy = self.now().is_some_and(|now| now.phase < Phase::TakenOver);
        if is_silent && has_copy { anyhow!("{why:#}. {LOST}") } else { why }
    }

    /// The number of keys without a TTL: in the source, and in the cluster's databases of the migration.
    pub(super) fn lasting_keys(&self) -> anyhow::Result<(u64, u64)> {
        let (old, new) = (self.nodes()?.infos("keyspace")?, self.live.current_infos()?);
        // Each group has one key in which the import stores its position. That key does not count.
        Ok((
            old.iter().map(|info| lasting(info, u16::MAX)).sum(),
            new.iter().map(|info| lasting(info, self.databases()).saturating_sub(1)).sum(),
        ))
    }

    /// [`Self::check_keys_of`] the shards that this run does not follow.
    pub(super) fn check_keys(&mut self) -> anyhow::Result<()> {
        let is_followed = |shard: &Source| self.followers.iter().any(|it| it.source.address == shard.address);
        let mut shards = self.nodes()?.topology.shards()?.to_vec();
        shards.retain(|shard| !is_followed(shard));
        self.check_keys_of(&shards)
    }

    /// Fails if one of these shards has fewer than half as many keys without a TTL as its copy. The shard has
    /// then probably lost its data, and copying it again would destroy the last copy.
    pub(super) fn check_keys_of(&mut self, shards: &[Source]) -> anyhow::Result<()> {
        let (_, all) = self.lasting_keys()?;
        self.had_keys = all > 0 || self.live.keys()? > self.live.groups.len() as u64;
        let is_whole = all == 0 || shards.iter().all(|shard| shard.share.is_all());
        let copies = if is_whole { vec![all; shards.len()] } else { self.lasting_copies(shards)? };
        for (shard, new) in shards.iter().zip(copies) {
            let old = lasting(&self.nodes()?.of(shard)?.info("keyspace")?, u16::MAX);
            if old < new / 2 {
                bail!(
                    "{shard} has {old} keys, and the copy has {new}. Perhaps the source has lost its data, so the \
                     copy is kept. To go on with the copy, run the same command with --switch --source-lost. To \
                     delete the copy, use --abort --source-lost"
                );
            }
        }
        Ok(())
    }

    /// For each of these shards, the number of its keys without a TTL in the cluster.
    fn lasting_copies(&self, shards: &[Source]) -> anyhow::Result<Vec<u64>> {
        let mut counts = vec![0; shards.len()];
        for database in databases_in(self.databases()) {
            let mut scan = self.writer.scan(database);
            while let Some(mut names) = self.writer.names(&mut scan)? {
                names.retain(|name| !self.writer.is_record(name));
                let questions = keys::about(&names, &["PEXPIRETIME"]);
                let deadlines = keys::answers(&questions, self.writer.send_elsewhere(&questions)?)?;
                for ((_, key), _) in names.iter().zip(deadlines).filter(|(_, due)| *due == Frame::Integer(-1))
                {
                    if let Some(place) = shards.iter().position(|shard| shard.share.has(database, key)) {
                        counts[place] += 1;
                    }
                }
            }
        }
        Ok(counts)
    }

    pub(super) fn check_open(&mut self) -> anyhow::Result<()> {
        self.nodes()?.check_unchanged()?;
        self.settings = self.nodes()?.check_open(self.live.sentinel.is_some())?;
        Ok(())
    }

    /// For each follower, the position after the last change of its shard.
    pub(super) fn read_ends(&self) -> anyhow::Result<Vec<u64>> {
        let nodes = self.nodes()?;
        let shards: Vec<_> = self.followers.iter().map(|it| (&it.source, it.events.as_ref())).collect();
        try_at_once(&shards, |(shard, events)| match events {
            Some(events) => events.arrived(),
            None => Ok(nodes.of(shard)?.info("replication")?.number("master_repl_offset")),
        })
    }

    /// How often the shards have run commands whose effect no stream brings to the cluster. With several
    /// shards, that includes changes of the functions.
    pub(super) fn silent_changes(&self) -> anyhow::Result<u64> {
        if !self.misses_functions() {
            return Ok(0);
        }
        Ok(self.nodes()?.infos("commandstats")?.iter().map(silent_changes).sum())
    }

    /// Whether some changes of the functions are in no stream that the import follows.
    pub(super) fn misses_functions(&self) -> bool {
        self.live.scans || self.followers.len() > 1
    }

    pub(super) fn check_closed(&mut self) -> anyhow::Result<()> {
        self.nodes()?.check_closed()?;
        if self.old()?.closing == Closing::IsStopped {
            self.check_quiet()?;
        }
        if self.silent_changes()? != self.silent {
            bail!(
                "a database was emptied or swapped, or a function library has changed. Run the same command again"
            );
        }
        // This comes last, because the deletions of a slot that has moved away must not have been applied.
        self.nodes()?.check_unchanged()
    }

    /// Fails if the source changes within [`QUIET`]. Such a source cannot be closed, so the operator must
    /// have stopped the applications.
    fn check_quiet(&mut self) -> anyhow::Result<()> {
        let changes = |followers: &[Follower<'_>]| followers.iter().map(|it| it.changes).sum::<u64>();
        let (before, begun) = (changes(&self.followers), Instant::now());
        while begun.elapsed() < QUIET {
            step_all(&mut self.followers)?;
        }
        // The replication stream also grows by pings, so its growth does not prove a write. Notifications
        // report only changes.
        if changes(&self.followers) != before || self.live.scans && self.read_ends()? != self.ends {
            bail!("applications still write to {}. Stop them first", self.live.source);
        }
        Ok(())
    }

    pub(super) fn end_pause(&mut self) -> anyhow::Result<()> {
        if let Some(sentinels) = &self.sentinels {
            self.unled = sentinels.switch(&mut Questions::open(&self.live.source)?);
        }
        self.nodes()?.end_pause()
    }

    pub(super) fn open(&mut self) -> anyhow::Result<()> {
        let now = self.now().context("there is no import")?;
        let old = self.old()?;
        let settings = match serde_json::from_str(&now.note) {
            Ok(settings) => settings,
            // An older version of Quorate has closed the source.
            Err(_) => {
                let record = self.writer.send(&[vec!["GET", RECORD]])?.pop();
                let known = record.and_then(|record| settings_of_older(record.as_text()?));
                known.unwrap_or_else(|| match old.is_left_closed() {
                    true => Settings {
                        min_replicas_to_write: "0".to_owned(),
                        min_replicas_max_lag: "10".to_owned(),
                        ..Settings::default()
                    },
                    false => Settings::default(),
                })
            }
        };
        self.nodes()?.open(&settings)
    }
}

/// The number of keys without a TTL in these databases of a server.
fn lasting(info: &Info, databases: u16) -> u64 {
    let sizes = databases_in(databases).map(|database| sizes(info, database));
    sizes.map(|(keys, expiring)| keys.saturating_sub(expiring)).sum()
}
