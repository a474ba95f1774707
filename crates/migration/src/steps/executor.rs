//! The state that the acts of a run (single actions, such as copying or comparing) share on the two sides of
//! a migration: the source and the cluster.
//!
//! A *run* is one execution of `quorate import` or `quorate export`. To *close* the source is to make it
//! refuse writes, and to *open* it is to make it accept them again.

use std::time::Instant;

use anyhow::Context as _;
use quorate_cutover::{Command, Migration, UserScope};

use super::compare::Comparison;
use super::follower::Follower;
use super::live_migration::LiveMigration;
use super::receiving::{Spooled, Stream};
use crate::cluster::keepalive::Keepalive;
use crate::cluster::migrations::{join, name_of_run};
use crate::cluster::writer::Writer;
use crate::databases::{bit, databases_in, sizes};
use crate::server_connection::Info;
use crate::source::control::{Closing, Settings, SourceControl};
use crate::source::nodes::SourceNodes;
use crate::source::sentinels::Sentinels;

/// The connections to the source and to the cluster, and the state that the acts of one run share.
pub(super) struct Executor<'a> {
    pub(super) live: &'a LiveMigration<'a>,
    pub(super) writer: &'a Writer,
    pub(super) command: Command,
    pub(super) by: String,
    /// The names that identify the source.
    pub(super) source: String,
    pub(super) run: u64,
    /// The run whose work this run continues. No other run may have come between them.
    pub(super) continues: Option<u64>,
    /// The streams that the earlier run has left open.
    pub(super) spooled: Vec<Spooled>,
    pub(super) nodes: Option<SourceNodes>,
    pub(super) connection_name: String,
    /// The addresses of the other sources that have a migration in the cluster.
    pub(super) other_sources: Vec<String>,
    /// The number of keys without a TTL that only the cluster has, because their masters are lost.
    pub(super) abandoned_keys: u64,
    pub(super) settings: Settings,
    /// Each shard of the source has a stream until it is copied, and then a follower. This run has copied the
    /// shards of the followers from the place `copied_from` on.
    pub(super) streams: Vec<Stream>,
    pub(super) followers: Vec<Follower<'a>>,
    pub(super) copied_from: usize,
    pub(super) comparison: Option<Comparison<'a>>,
    pub(super) keepalive: Option<Keepalive>,
    /// The users that the cutover copies once more, if the migration includes users.
    pub(super) users: Option<UserScope>,
    /// The `masterauth` that the source had before it became a replica of the cluster.
    pub(super) master_password: Option<String>,
    /// The cluster had keys of an earlier copy.
    pub(super) had_keys: bool,
    /// The source's count of commands that cause no keyspace notification, at the start of the comparison.
    pub(super) silent: u64,
    /// For each follower, the position in its stream after the last write of the source.
    pub(super) ends: Vec<u64>,
    pub(super) paused: Option<Instant>,
    pub(super) sentinels: Option<Sentinels>,
    /// Why `sentinels` is `None` although the user has named a Sentinel.
    pub(super) unwatched: Option<anyhow::Error>,
    /// The result of redirecting the Sentinels to the cluster.
    pub(super) unled: anyhow::Result<()>,
}

impl<'a> Executor<'a> {
    pub(super) fn new(live: &'a LiveMigration<'a>, writer: &'a Writer, command: Command) -> Self {
        let by = name_of_run(match command {
            Command::Import => "import",
            Command::Switch { .. } => "switch",
            Command::Abort { .. } => "abort",
            Command::GiveBack => "return",
        });
        Self {
            live,
            writer,
            command,
            by,
            source: String::new(),
            run: 0,
            continues: None,
            spooled: Vec::new(),
            nodes: None,
            connection_name: String::new(),
            other_sources: Vec::new(),
            abandoned_keys: 0,
            settings: Settings::default(),
            streams: Vec::new(),
            followers: Vec::new(),
            copied_from: 0,
            comparison: None,
            keepalive: None,
            users: None,
            master_password: None,
            had_keys: false,
            silent: 0,
            ends: Vec::new(),
            paused: None,
            sentinels: None,
            unwatched: None,
            unled: Ok(()),
        }
    }

    /// The arguments of `IMPORT MOVE` that let another session write for this run.
    pub(super) fn membership(&self) -> [String; 6] {
        let number = self.now().map_or(0, |now| now.number);
        join(number, self.run, self.run, &self.by, &self.source)
    }

    pub(super) fn now(&self) -> Option<Migration> {
        self.writer.position().map(|(now, _)| now)
    }

    pub(super) fn databases(&self) -> u16 {
        self.now().map_or(0, |now| now.databases)
    }

    /// Adds to the migration the databases that the source has begun to use.
    pub(super) fn add_used_databases(&mut self) -> anyhow::Result<()> {
        let used = used_databases(&self.nodes()?.infos("keyspace")?);
        if used & !self.databases() == 0 { Ok(()) } else { self.writer.add_databases(used) }
    }

    /// How the source is closed. `None` if this run has not connected to the source.
    pub(super) fn closing(&self) -> Option<Closing> {
        self.nodes.as_ref().map(|nodes| nodes.first().closing)
    }

    pub(super) fn nodes(&self) -> anyhow::Result<&SourceNodes> {
        self.nodes.as_ref().context("the source is not connected")
    }

    /// The connection to a source that is a single server, or to the first shard.
    pub(super) fn old(&self) -> anyhow::Result<&SourceControl> {
        self.nodes().map(SourceNodes::first)
    }
}

/// One bit for each database in which a shard has keys.
pub(super) fn used_databases(infos: &[Info]) -> u16 {
    let is_used = |database: &u8| infos.iter().any(|info| sizes(info, *database).0 > 0);
    databases_in(u16::MAX).filter(is_used).fold(0, |all, database| all | bit(database))
}
