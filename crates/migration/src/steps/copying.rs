//! Gets the data of the source: first a full copy, and then the changes. A *run* is one execution of `quorate
//! import`.
//!
//! The *record* is a key in the cluster that stores how far the import has come. The *spool* buffers the data
//! of the source on disk until the cluster has it.

use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};

use anyhow::{Context as _, bail};
use quorate_basis::progress::Progress;
use quorate_basis::wording::plural;
use quorate_cutover::Command;
use quorate_keyspace::DATABASES;
use quorate_rdb::{Foreign, Item, Key, SEARCH_INDEXES};

use super::compare::{Comparison, only_in_cluster};
use super::definitions::{copy_indexes, databases_of, indexes_of};
use super::executor::Executor;
use super::follower::Follower;
use super::receiving::{Received, Stream, changes, everything};
use super::scan::{Reading, all_keys};
use super::transaction::Done;
use super::users::{SourceUsers, copy_users};
use crate::cluster::load::{self, Items};
use crate::cluster::record::{PART, Record, RecordPlace};
use crate::databases::{bit, databases_in};
use crate::error_reply::followed_by;
use crate::keys::Name;
use crate::source::at_once::try_at_once;
use crate::source::events::Events;
use crate::source::replication_spool::{ReplicationSpool, Snapshot};
use crate::source::server::{Questions, Source};
use crate::source::share::Share;
use crate::{complain, print};

impl<'a> Executor<'a> {
    /// Asks the source for all its data before the migration begins. So if the source refuses, no database of
    /// the cluster has been emptied or closed to the writes of applications.
    pub(super) fn ask_for_everything(&self) -> anyhow::Result<Vec<Stream>> {
        let (live, shards) = (self.live, self.nodes()?.topology.settled_shards()?);
        if let Some((master, _)) = self.nodes()?.topology.abandoned().first() {
            bail!("the lost master {master} was never copied, so its keys would be missing");
        }
        if live.copies_users {
            SourceUsers::read(&shards[0])?.check(live)?;
        }
        try_at_once(shards, |shard| everything(shard, live))
    }

    /// Asks each shard for its changes since the copy. Returns whether all shards still have them. Only the
    /// other shards are copied again.
    pub(super) fn receive(&mut self, has_copy: bool) -> anyhow::Result<bool> {
        let (live, shards) = (self.live, self.nodes()?.topology.settled_shards()?.to_vec());
        self.writer.enrol(&self.membership())?;
        self.users = copy_users(live, &shards[0], self.writer)?;
        let mut shares = self.abandoned_copies()?;
        shares.extend(shards.iter().map(|shard| shard.share.clone()));
        self.writer.delete_outdated_records(&shares)?;
        // This run has begun the migration, and has already asked for the data.
        if !self.streams.is_empty() {
            return Ok(false);
        }
        // One of several shards has a record only if its own copy is complete, whatever the phase.
        let is_complete = |shard: &Source, record: &Record| {
            if shard.share.is_all() { has_copy } else { !record.has_leftovers }
        };
        let record = |shard: Source| {
            Ok((self.writer.record(&shard.share)?.filter(|it| is_complete(&shard, it)), shard))
        };
        let known = shards.into_iter().map(record).collect::<anyhow::Result<Vec<_>>>()?;
        let spooled = std::mem::take(&mut self.spooled);
        let received = try_at_once(&known, |(record, shard)| {
            let continued = spooled.iter().find_map(|spooled| spooled.continued(shard, record.as_ref()?));
            continued.map_or_else(|| changes(shard, live, record.as_ref()), Ok)
        })?;
        for ((_, shard), received) in known.into_iter().zip(received) {
            match received {
                Received::Everything(stream) => self.streams.push(stream),
                Received::Changes(inflow, events, record) => {
                    let mut follower = self.follower(shard, (inflow, events), record)?;
                    let is_cutover = matches!(self.command, Command::Switch { .. });
                    match if is_cutover { follower.resume_for_cutover()? } else { follower.resume()? } {
                        true => self.followers.push(follower),
                        false => self.streams.push(everything(&follower.source, live)?),
                    }
                }
            }
        }
        // No notification has reported the keys that have changed during the interruption.
        if live.scans && !self.followers.is_empty() {
            self.check_keys_of(&self.followers.iter().map(|it| it.source.clone()).collect::<Vec<_>>())?;
            Comparison::new(&self.followers, self.writer, None)?.repair(&mut self.followers)?;
        }
        Ok(self.streams.is_empty())
    }

    /// The shares of the masters that are lost without a replica. Fails unless each has a complete copy.
    fn abandoned_copies(&self) -> anyhow::Result<Vec<Share>> {
        let with_copy = |(master, share): (&str, Share)| {
            if self.writer.record(&share)?.is_none() {
                bail!(
                    "the cluster has no complete copy of the lost master {master}. To take over with what there is, \
                     stop all nodes, and use --switch --source-lost"
                );
            }
            complain(&format!("the keys of the lost master {master} stay as they were last copied"));
            Ok(share)
        };
        self.nodes()?.topology.abandoned().into_iter().map(with_copy).collect()
    }

    /// Copies all keys of the shards that need it. The keys of an earlier copy stay until they are replaced,
    /// because that copy may be all that is left of the data.
    pub(super) fn copy(&mut self) -> anyhow::Result<()> {
        self.copied_from = self.followers.len();
        for Stream { source, inflow, events, history, offset } in std::mem::take(&mut self.streams) {
            let is_alone = source.share.is_all();
            if !is_alone {
                self.writer.ask(&RecordPlace::of(&source.share).delete())?;
            }
            let items: Items = match events {
                Some(_) => all_keys(&source, Reading::Together)?,
                None => load::items_of(Snapshot { inflow: Arc::clone(&inflow), position: 0 }),
            };
            self.add_used_databases()?;
            let items = only_in(self.databases(), only_of(source.share.clone(), items));
            let (sender, documents) = channel();
            let items = without_binary_json(items, sender);
            let mut progress = Progress::new(format!("copying {source}"), &complain);
            let (mut found, ended) =
                load::load(items, self.live.groups, Some(self.membership()), true, &mut |done| {
                    progress.at(done, 0);
                });
            drop(progress);
            ended.context("the copy is incomplete; run the same command again")?;
            // The definitions come from `FT.INFO`.
            found.module_data.remove(SEARCH_INDEXES);
            print(if is_alone { format!("copied {found}") } else { format!("{source}: copied {found}") })?;
            // Opens new sessions. The earlier sessions may have expired during the copy, or the cluster may
            // have closed them: the copy opens many sessions, and a migration keeps only its latest sessions.
            self.writer.enrol(&self.membership())?;
            let databases = self.databases();
            let documents: Vec<Name> = documents.try_iter().collect();
            // Until `delete_rest`, the record also marks a copy that may still lack its documents.
            let has_leftovers = (self.had_keys || !documents.is_empty()) && !is_alone;
            let record = Record {
                id: history,
                from: offset,
                database: 0,
                to: offset,
                ahead: 0,
                databases,
                has_leftovers,
            };
            let mut follower = self.follower(source, (inflow, events), record)?;
            if !documents.is_empty() {
                let count = plural(documents.len() as u64, "JSON document");
                follower.has_binary_json = Some(true);
                follower.read_again(documents, (follower.record.to, follower.selected))?;
                print(format!("{}: also copied {count}, with JSON.GET\n", follower.source))?;
            }
            self.followers.push(follower);
        }
        // The operator has until the cutover to replace an index that the cluster refuses.
        self.update_indexes(false)
    }

    /// Gives the cluster the search indexes that the source has now. A failure is only a warning, unless the
    /// indexes `are_required`.
    pub(super) fn update_indexes(&self, are_required: bool) -> anyhow::Result<()> {
        let shards = Vec::from_iter(self.followers.iter().map(|follower| follower.source.clone()));
        let copied = indexes_of(&shards).and_then(|wanted| {
            if databases_of(&wanted) & !self.databases() != 0 {
                self.writer.add_databases(databases_of(&wanted))?;
            }
            copy_indexes(&wanted, self.writer, self.databases())
        });
        match copied {
            Err(why) if are_required => bail!(followed_by(
                &why,
                ". Run the same command again when that is solved. To take over without all search indexes, add --accept-differences"
            )),
            Err(why) => complain(&format!("not all search indexes are copied: {why:#}")),
            Ok(()) => {}
        }
        Ok(())
    }

    /// Deletes the keys of an earlier copy that the shards which were just copied no longer have.
    pub(super) fn delete_rest(&mut self) -> anyhow::Result<()> {
        let (writer, databases) = (self.writer, if self.had_keys { self.databases() } else { 0 });
        let open = |follower: &mut Follower<'_>| Questions::open(&follower.source);
        let followers = &mut self.followers[self.copied_from..];
        let mut shards = followers.iter_mut().map(open).collect::<anyhow::Result<Vec<_>>>()?;
        for database in databases_in(databases) {
            let mut scan = writer.scan(database)?;
            while let Some(names) = writer.names(&mut scan)? {
                for (follower, old) in followers.iter_mut().zip(&mut shards) {
                    let names = only_in_cluster(&names, old)?;
                    if !names.is_empty() {
                        follower.read_again(names, (follower.record.to, follower.selected))?;
                    }
                }
            }
        }
        for follower in followers.iter_mut().filter(|follower| follower.record.has_leftovers) {
            if let Done::Refused(why) =
                follower.transaction(&[], Record { has_leftovers: false, ..follower.record.clone() })?
            {
                bail!("{why}");
            }
        }
        Ok(())
    }

    /// Stores the record from which a shard is followed.
    fn follower(
        &self,
        shard: Source,
        changes: (Arc<ReplicationSpool>, Option<Events>),
        record: Record,
    ) -> anyhow::Result<Follower<'a>> {
        self.writer.begin_record(&shard.share, &record)?;
        self.delete_parts(record.databases)?;
        Ok(Follower::new(shard, self.writer, changes, record))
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

/// Leaves out the JSON documents that cannot be decoded, and sends their names to `names`.
fn without_binary_json(mut items: Items, names: Sender<Name>) -> Items {
    Box::new(move || {
        loop {
            match items()? {
                Some((Item::Key(Key { database, name, value: Err(Foreign::BinaryJson), .. }), _))
                    if database < DATABASES as u64 =>
                {
                    names.send((database as u8, name))?;
                }
                next => return Ok(next),
            }
        }
    })
}

/// Leaves out the keys that belong to other shards.
fn only_of(share: Share, mut items: Items) -> Items {
    Box::new(move || {
        loop {
            match items()? {
                Some((Item::Key(key) | Item::Part { key, .. }, _))
                    if !share.has(key.database as u8, &key.name) => {}
                next => return Ok(next),
            }
        }
    })
}
