//! The way back: the old server follows the cluster, and takes its place when it has the last change.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use quorate_basis::address::Address;
use quorate_basis::progress::Progress;
use quorate_resp::Frame;

use super::executor::Sides;
use super::live_migration::Live;
use super::source::{Questions, Source, text};
use crate::{LOGIN, TLS, complain, pause};

/// A key that shows how far the old server has come.
const MARK: &str = "quorate:import:mark";
/// The setting with the password that a replica sends.
const MASTER_PASSWORD: &str = "masterauth";
/// How far behind it may be. Writes wait for so long at most, and the cluster accepts them again after that.
const BEHIND_MAX: Duration = Duration::from_secs(10);

/// The address at which an old server gets the data of the cluster (`export --listen`), and what it must send there.
pub(crate) struct Exporter {
    pub(crate) address: Address,
    pub(crate) password: Option<String>,
}

impl Sides<'_> {
    /// The old server becomes a replica of the cluster, unless it is one. It gets a copy of everything first.
    pub(super) fn obey(&mut self) -> anyhow::Result<()> {
        let Live { source, exporter, .. } = self.live;
        if self.old()?.info("replication")?.text("role") != "slave" {
            let Some(Exporter { address, password }) = exporter else {
                bail!(
                    "{source} does not follow the cluster. Add --listen with an address of this machine that it can reach: it gets a copy of everything then"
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

    /// The old server is no replica any more, but still refuses writes.
    pub(super) fn promote(&mut self) -> anyhow::Result<()> {
        let old = self.old()?;
        old.promote()?;
        // Its own replicas may need the one that it had before.
        let password = self.live.exporter.as_ref().and_then(|exporter| exporter.password.as_ref());
        if let Some(password) = password
            && old.setting(MASTER_PASSWORD)? == *password
        {
            let before = self.master_password.take().filter(|before| before != password).unwrap_or_default();
            self.old()?.ask(&["CONFIG", "SET", MASTER_PASSWORD, &before])?;
        }
        Ok(())
    }

    /// Fails if the old server is far behind: then writes would wait for too long.
    pub(super) fn check_replica(&mut self) -> anyhow::Result<()> {
        self.exchange_marks().context("the old server does not follow the cluster closely enough")
    }

    /// Returns when the old server has everything. Nothing changes in the cluster any more.
    pub(super) fn await_last_change(&mut self) -> anyhow::Result<()> {
        let begun = Instant::now();
        self.paused = Some(begun);
        self.exchange_marks()?;
        let mut old = Questions::open(&self.live.source)?;
        loop {
            let [mut theirs, mut ours] = [old.libraries()?, self.libraries()?];
            theirs.sort_unstable();
            ours.sort_unstable();
            // Redis before 7.0 has none.
            if ours == theirs || theirs.is_empty() && begun.elapsed() > BEHIND_MAX / 2 {
                return Ok(());
            }
            if begun.elapsed() > BEHIND_MAX {
                bail!("the old server does not get the libraries of functions");
            }
            pause();
        }
    }

    /// Their own replicas follow them with the same position.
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

    fn libraries(&self) -> anyhow::Result<Vec<(String, Vec<u8>)>> {
        let target = &self.live.first().access.servers;
        let address = target.first().context("no server was given")?.clone();
        let (login, tls) = (LOGIN.get().cloned(), TLS.get().map(|tls| Arc::clone(tls.config())));
        Questions::open(&Source { address, login, tls, ..self.live.source.clone() })?.libraries()
    }

    /// What changes before a mark reaches the old server before it. Each key that waits is sent as it is at that moment.
    fn exchange_marks(&self) -> anyhow::Result<()> {
        let (mut old, home) = (Questions::open(&self.live.source)?, self.writer.home().to_string());
        let (mark, begun) = (self.run.to_string(), Instant::now());
        old.ask(&["SELECT", &home])?;
        // The copy before this can take longer than a session lasts.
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
