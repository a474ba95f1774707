//! Gets the data of the source: first a full copy, and then the changes. A *run* is one execution of `quorate
//! import`.
//!
//! The *record* is a key in the cluster that stores how far the import has come. The *spool* buffers the data
//! of the source on disk until the cluster has it.

use std::sync::Arc;

use anyhow::{Context as _, bail};
use quorate_basis::progress::Progress;
use quorate_keyspace::DATABASES;
use quorate_rdb::Item;

use super::compare::{Comparison, only_in_cluster};
use super::events::{Events, HISTORY};
use super::executor::Executor;
use super::follow::{Follower, bit, databases_in};
use super::load::{self, Items};
use super::record::{PART, Record};
use super::replication_spool::{Begins, ReplicationSpool, Snapshot};
use super::scan::all_keys;
use super::source::Questions;
use super::users::{SourceUsers, copy_users};
use crate::{complain, print};

/// A replication stream whose full copy is not loaded yet. Its changes are already being spooled.
pub(super) struct Stream {
    inflow: Arc<ReplicationSpool>,
    events: Option<Events>,
    history: String,
    offset: u64,
}

impl<'a> Executor<'a> {
    /// Asks the source for all its data before the migration begins. So if the source refuses, no database of
    /// the cluster has been emptied or closed to the writes of applications.
    pub(super) fn ask_for_everything(&self) -> anyhow::Result<Stream> {
        let live = self.live;
        if live.copies_users {
            SourceUsers::read(&live.source)?;
        }
        if live.scans {
            let (events, inflow) = Events::begin(&live.source, &live.spool)?;
            return Ok(Stream { inflow, events: Some(events), history: HISTORY.to_owned(), offset: 0 });
        }
        match ReplicationSpool::begin(&live.source, None, &live.spool)? {
            (inflow, Begins::Anew { id, offset }) => Ok(Stream { inflow, events: None, history: id, offset }),
            (_, Begins::GoesOn { .. }) => bail!("{} goes on with a stream that has not begun", live.source),
        }
    }

    /// Asks the source for its changes since the copy. Returns whether the source still has them.
    pub(super) fn receive(&mut self, has_copy: bool) -> anyhow::Result<bool> {
        let live = self.live;
        self.writer.enrol(&self.membership())?;
        self.users = copy_users(live, self.writer)?;
        // This run has begun the migration, and has already asked for the data.
        if self.stream.is_some() {
            return Ok(false);
        }
        let record = self.writer.record()?.filter(|_| has_copy);
        if live.scans {
            return self.receive_events(record);
        }
        let mut known = record;
        loop {
            let after = known.as_ref().map(|record: &Record| (&*record.id, record.from));
            let (inflow, begins) = ReplicationSpool::begin(&live.source, after, &live.spool)?;
            let record = match (begins, known.take()) {
                (Begins::Anew { id, offset }, _) => {
                    self.stream = Some(Stream { inflow, events: None, history: id, offset });
                    return Ok(false);
                }
                (Begins::GoesOn { id: None }, Some(record)) => Some(record),
                (Begins::GoesOn { id: Some(id) }, Some(record)) => self.renamed(&record, id)?,
                (Begins::GoesOn { .. }, None) => {
                    bail!("{} goes on with a stream that has not begun", live.source)
                }
            };
            if let Some(record) = record {
                self.writer.begin_record(&record)?;
                self.delete_parts(record.databases)?;
                let mut follower = Follower::new(&live.source, self.writer, (inflow, None), record);
                if follower.resume()? {
                    self.follower = Some(follower);
                    return Ok(true);
                }
            }
        }
    }

    /// Subscribes to keyspace notifications. After an interruption, a comparison finds the keys that have
    /// changed meanwhile.
    fn receive_events(&mut self, record: Option<Record>) -> anyhow::Result<bool> {
        let (events, inflow) = Events::begin(&self.live.source, &self.live.spool)?;
        let Some(record) = record.filter(|record| record.id == HISTORY) else {
            let history = HISTORY.to_owned();
            self.stream = Some(Stream { inflow, events: Some(events), history, offset: 0 });
            return Ok(false);
        };
        let record = Record { from: 0, database: 0, to: 0, ahead: 0, ..record };
        self.writer.begin_record(&record)?;
        self.delete_parts(record.databases)?;
        let mut follower = Follower::new(&self.live.source, self.writer, (inflow, Some(events)), record);
        Comparison::new(&self.live.source, self.writer)?.begin(&mut follower)?;
        self.follower = Some(follower);
        Ok(true)
    }

    /// The record for a stream that continues under another replication id, after a failover of the source.
    /// `None` if the cluster has changes that the promoted server never received.
    fn renamed(&self, record: &Record, id: String) -> anyhow::Result<Option<Record>> {
        let info = Questions::open(&self.live.source)?.info("replication")?;
        // `second_repl_offset` is the first position that the previous master and the promoted server do not
        // share.
        let has_all = id == record.id || record.to.max(record.ahead) < info.number("second_repl_offset");
        Ok(has_all.then(|| Record { id, ..record.clone() }))
    }

    /// Copies all keys. The keys of an earlier copy stay until they are replaced, because that copy may be
    /// all that is left of the data.
    pub(super) fn copy(&mut self) -> anyhow::Result<()> {
        let Stream { inflow, events, history, offset } = self.stream.take().context("no stream has begun")?;
        let items: Items = match events {
            Some(_) => all_keys(&self.live.source)?,
            None => load::items_of(Snapshot { inflow: Arc::clone(&inflow), position: 0 }),
        };
        self.add_used_databases()?;
        let items = only_in(self.databases(), items);
        let mut progress = Progress::new(format!("copying {}", self.live.source), &complain);
        let (found, ended) =
            load::load(items, self.live.groups, Some(self.membership()), true, &mut |done| {
                progress.at(done, 0);
            });
        drop(progress);
        ended.context("the copy is incomplete; run the same command again")?;
        print(format!("copied {found}"))?;
        // Opens new sessions. The earlier sessions may have expired during the copy, or the cluster may have
        // closed them: the copy opens many sessions, and a migration keeps only its latest sessions.
        self.writer.enrol(&self.membership())?;
        let databases = self.databases();
        let record = Record { id: history, from: offset, database: 0, to: offset, ahead: 0, databases };
        self.writer.begin_record(&record)?;
        self.delete_parts(databases)?;
        self.follower = Some(Follower::new(&self.live.source, self.writer, (inflow, events), record));
        Ok(())
    }

    /// Deletes the keys of an earlier copy that the source no longer has.
    pub(super) fn delete_rest(&mut self) -> anyhow::Result<()> {
        let (writer, had_keys) = (self.writer, self.had_keys);
        let follower = self.follower.as_mut().context("nothing was copied")?;
        let databases = if had_keys { follower.record.databases } else { 0 };
        let mut old = Questions::open(&self.live.source)?;
        for database in databases_in(databases) {
            let mut scan = writer.scan(database);
            while let Some(names) = only_in_cluster(&mut scan, writer, &mut old)? {
                if !names.is_empty() {
                    follower.read_again(names, (follower.record.to, follower.selected))?;
                }
            }
        }
        Ok(())
    }

    /// Deletes the temporary key that remains if an earlier run has ended while it was building a large
    /// value.
    fn delete_parts(&self, databases: u16) -> anyhow::Result<()> {
        for database in databases_in(databases) {
            self.writer.select(database)?;
            self.writer.ask(&["DEL", PART])?;
        }
        self.writer.select(self.writer.home())
    }
}

/// Passes the items on, but fails at the first key outside `databases`. Such a key occurs if the source has
/// emptied its database just after the snapshot, so that the migration has not claimed that database. The key
/// could overwrite a key of an application or of another migration.
fn only_in(databases: u16, mut items: Items) -> Items {
    Box::new(move || {
        let next = items()?;
        if let Some((Item::Key(key) | Item::Part { key, .. }, _)) = &next
            && key.database < DATABASES as u64
            && databases & bit(key.database as u8) == 0
        {
            bail!("database {} of the source was emptied or filled just as the copy began", key.database);
        }
        Ok(next)
    })
}
