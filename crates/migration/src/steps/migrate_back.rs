//! Migrating back: the source replicates the cluster, and takes over when it has the last change.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use quorate_basis::progress::Progress;
use quorate_keyspace::DATABASES;
use quorate_resp::Frame;

use super::executor::Executor;
use super::live_migration::{Exporter, LiveMigration};
use crate::indexes::{self, to_create};
use crate::keys::{Scan, words};
use crate::source::server::{Questions, Source, text};
use crate::{LOGIN, TLS, complain, pause};

/// A marker key that shows how far the source has replicated.
const MARK: &str = "quorate:import:mark";
/// The setting with the password that a replica sends.
const MASTER_PASSWORD: &str = "masterauth";
/// The longest time to wait for the source to catch up. The cluster refuses writes during this wait, and
/// accepts them again if the wait fails.
const BEHIND_MAX: Duration = Duration::from_secs(10);

impl Executor<'_> {
    /// Makes the source a replica of the cluster, unless it already is one. Waits for its full copy.
    pub(super) fn obey(&mut self) -> anyhow::Result<()> {
        let LiveMigration { source, exporter, .. } = self.live;
        self.check_types()?;
        let mut cluster = self.cluster()?;
        let indexes = indexes::read(&mut |commands| cluster.try_all(commands), 0..DATABASES as u8);
        let indexes = indexes
            .inspect_err(|why| {
                complain(&format!("search indexes are not migrated back, and cannot be listed: {why:#}"));
            })
            .unwrap_or_default();
        to_create(&indexes, "the source will lack the search indexes when it has taken over")
            .inspect(|text| complain(text));
        if self.old()?.info("replication")?.text("role") != "slave" {
            let Some(Exporter { address, password }) = exporter else {
                bail!(
                    "{source} does not follow the cluster. Add --listen with an address of this machine that \
                     the source can reach: the source then gets a copy of everything"
                )
            };
            if let Some(password) = password {
                self.master_password = Some(self.old()?.setting(MASTER_PASSWORD)?);
                self.old()?.ask(&["CONFIG", "SET", MASTER_PASSWORD, password])?;
            }
            self.old()?.ask(&["REPLICAOF", &address.host, &address.port.to_string()])?;
        }
        let mut progress = Progress::new(String::new(), &complain);
        while self.old()?.info("replication")?.text("master_link_status") != "up" {
            progress.step(&format!("{source} gets a copy of everything"), None);
            pause();
        }
        Ok(())
    }

    /// Fails if the cluster has a key of a type that the source lacks. The source would drop such a key, or
    /// could not load the copy after it has deleted its own data.
    fn check_types(&self) -> anyhow::Result<()> {
        let mut cluster = self.cluster()?;
        for (kind, description) in Questions::open(&self.live.source)?.missing_types()? {
            for database in 0..DATABASES as u8 {
                let mut scan = Scan::new(database);
                while let Some([select, mut question]) = scan.question() {
                    question.extend(words([b"TYPE", kind.name().as_bytes()]));
                    if let Some((_, key)) = scan.names(cluster.ask_all(&[select, question])?)?.first() {
                        bail!(
                            "the key {} of database {database} is a {description}, and {} has no module for this \
                             type. Load the module there, or delete such keys",
                            key.escape_ascii(),
                            self.live.source
                        );
                    }
                }
            }
        }
        Ok(())
    }

    /// Promotes the source to master. The source still refuses writes afterwards.
    pub(super) fn promote(&mut self) -> anyhow::Result<()> {
        let old = self.old()?;
        old.promote()?;
        // Restore the previous `masterauth`, which the replicas of the source may need.
        let password = self.live.exporter.as_ref().and_then(|exporter| exporter.password.as_ref());
        if let Some(password) = password
            && old.setting(MASTER_PASSWORD)? == *password
        {
            let before = self.master_password.take().filter(|before| before != password).unwrap_or_default();
            self.old()?.ask(&["CONFIG", "SET", MASTER_PASSWORD, &before])?;
        }
        Ok(())
    }

    /// Fails if the source lags so far that writes would be impossible for too long.
    pub(super) fn check_replica(&mut self) -> anyhow::Result<()> {
        self.exchange_marks().context("the source does not follow the cluster closely enough")
    }

    /// Waits until the source has all keys and function libraries. The cluster already refuses writes.
    pub(super) fn await_last_change(&mut self) -> anyhow::Result<()> {
        let begun = Instant::now();
        self.paused = Some(begun);
        self.exchange_marks()?;
        let mut old = Questions::open(&self.live.source)?;
        loop {
            let [mut theirs, mut ours] = [old.libraries()?, self.cluster()?.libraries()?];
            theirs.sort_unstable();
            ours.sort_unstable();
            // Redis before 7.0 has no function libraries.
            if ours == theirs || theirs.is_empty() && begun.elapsed() > BEHIND_MAX / 2 {
                return Ok(());
            }
            if begun.elapsed() > BEHIND_MAX {
                bail!("the source does not get the function libraries");
            }
            pause();
        }
    }

    /// Waits until the replicas of the source have reached its replication offset.
    pub(super) fn await_replicas(&mut self) -> anyhow::Result<()> {
        let end = self.old()?.info("replication")?.number("master_repl_offset");
        let begun = Instant::now();
        loop {
            let info = self.old()?.info("replication")?;
            let position = |text: &str| text.split("offset=").nth(1)?.split(',').next()?.parse::<u64>().ok();
            let mut all = info.fields_after("slave").filter(|(rest, _)| rest.parse::<u32>().is_ok());
            if all.all(|(_, text)| position(text).is_none_or(|position| position >= end)) {
                return Ok(());
            }
            if begun.elapsed() > BEHIND_MAX / 2 {
                bail!(
                    "a replica of {} does not have the last change. Look at INFO replication there",
                    self.live.source
                );
            }
            pause();
        }
    }

    /// A connection for queries to the cluster.
    fn cluster(&self) -> anyhow::Result<Questions> {
        let target = &self.live.first().access.servers;
        let address = target.first().context("no server was given")?.clone();
        let (login, tls) = (LOGIN.get().cloned(), TLS.get().map(|tls| Arc::clone(tls.config())));
        Questions::open(&Source { address, login, tls, ..self.live.source.clone() })
    }

    /// Sets and deletes a marker key, and waits until the source has seen both. Changes reach the source in
    /// order, and the export sends each changed key with its latest value. So the source then has every
    /// change before the marker.
    fn exchange_marks(&self) -> anyhow::Result<()> {
        let (mut old, home) = (Questions::open(&self.live.source)?, self.writer.home().to_string());
        let (mark, begun) = (self.run.to_string(), Instant::now());
        old.ask(&["SELECT", &home])?;
        // Open new sessions, because the preceding full copy can take longer than the TTL of a session.
        self.writer.enrol(&self.membership())?;
        self.writer.ask(&["SET", MARK, &mark])?;
        for (expected, delete) in [(Some(&mark), true), (None, false)] {
            loop {
                let found = old.ask(&["GET", MARK])?;
                if (found != Frame::Null).then(|| text(&found)).as_ref() == expected {
                    break;
                }
                if begun.elapsed() > BEHIND_MAX {
                    bail!(
                        "a change has not reached {} within {} s. Look at INFO replication there, and at what the command with --listen says",
                        self.live.source,
                        BEHIND_MAX.as_secs()
                    );
                }
                pause();
            }
            if delete {
                self.writer.ask(&["DEL", MARK])?;
            }
        }
        Ok(())
    }
}
