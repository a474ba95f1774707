//! Counts the keys on both sides. A source that has far fewer keys than the copy has probably lost its data,
//! and copying it again would destroy the last copy. Only keys without a TTL count, because nothing expires
//! in the copy.

use std::collections::BTreeSet;

use anyhow::bail;
use quorate_cutover::Command;
use quorate_keyspace::slots::slot_of;
use quorate_resp::Frame;

use super::executor::Executor;
use crate::databases::{databases_in, sizes};
use crate::keys;
use crate::server_connection::Info;
use crate::source::server::{Questions, Source};
use crate::source::share::Share;

/// A master counts as having lost data if this many of its slots in a row have keys only in the copy. That
/// happens if it was given the slots of a lost master, and hardly ever by chance.
const EMPTIED_SLOTS_MAX: usize = 32;
const DELETE: &str = "To delete the copy, use --abort --source-lost";

/// The keys of one shard in the cluster.
#[derive(Clone, Default)]
pub(super) struct CopyCount {
    pub(super) keys: u64,
    /// The slots of database 0 that have keys.
    slots: BTreeSet<u16>,
}

impl Executor<'_> {
    /// The number of keys in the source, and in the cluster's databases of the migration.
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

    /// Fails if one of these shards has fewer than half as many keys as its copy, or many emptied slots.
    pub(super) fn check_keys_of(&mut self, shards: &[Source]) -> anyhow::Result<()> {
        let (in_source, all) = self.lasting_keys()?;
        // While slots move, the keys of a master can be on another master.
        if let Err(why) = self.nodes()?.check_unchanged() {
            let may_abort = matches!(self.command, Command::Abort { .. }) && in_source >= all / 2;
            return if may_abort { Ok(()) } else { Err(why) };
        }
        self.had_keys = all > 0 || self.live.keys()? > self.live.groups.len() as u64;
        let shares: Vec<Share> = shards.iter().map(|shard| shard.share.clone()).collect();
        let copies = match all == 0 || shards.iter().all(|shard| shard.share.is_all() && !shard.is_node) {
            true => vec![CopyCount { keys: all, ..CopyCount::default() }; shards.len()],
            false => self.count_copies(&shares)?,
        };
        for (shard, CopyCount { keys: new, slots }) in shards.iter().zip(copies) {
            let old = lasting(&self.nodes()?.of(shard)?.info("keyspace")?, u16::MAX);
            if old < new / 2 {
                let keep = match shard.share {
                    Share::Slots(_) => "stop that master and its replicas, and name them with --node-lost",
                    Share::Group(_) => {
                        "stop the source, and run the same command with --switch --source-lost"
                    }
                    Share::All => "run the same command with --switch --source-lost",
                };
                bail!(
                    "{shard} has {old} keys, and the copy has {new}. Perhaps the source has lost its data, so the \
                     copy is kept. To go on with the copy, {keep}. {DELETE}"
                );
            }
            if shard.is_node
                && let Some(slot) = first_emptied(shard, &slots)?
            {
                bail!(
                    "{shard} has no keys in {EMPTIED_SLOTS_MAX} slots from {slot} on, and the copy has keys in each \
                     of them. Perhaps the source has lost a master, so the copy is kept. To go on with the copy, \
                     stop all nodes, and run the same command with --switch --source-lost. {DELETE}"
                );
            }
        }
        Ok(())
    }

    /// Counts the keys of each of these shares in the cluster.
    pub(super) fn count_copies(&self, shares: &[Share]) -> anyhow::Result<Vec<CopyCount>> {
        let mut counts = vec![CopyCount::default(); shares.len()];
        for database in databases_in(self.databases()).filter(|_| !shares.is_empty()) {
            let mut scan = self.writer.scan(database)?;
            while let Some(mut names) = self.writer.names(&mut scan)? {
                names.retain(|name| {
                    !self.writer.is_record(name) && shares.iter().any(|it| it.has(name.0, &name.1))
                });
                let questions = keys::about(&names, &["PEXPIRETIME"]);
                let deadlines = keys::answers(&questions, self.writer.send_elsewhere(&questions)?)?;
                for ((_, key), _) in names.iter().zip(deadlines).filter(|(_, due)| *due == Frame::Integer(-1))
                {
                    for (_, count) in
                        shares.iter().zip(&mut counts).filter(|(share, _)| share.has(database, key))
                    {
                        count.keys += 1;
                        if database == 0 {
                            count.slots.insert(slot_of(key));
                        }
                    }
                }
            }
        }
        Ok(counts)
    }
}

/// The first of [`EMPTIED_SLOTS_MAX`] slots in a row that are empty on the master, among those that have keys
/// in the copy.
fn first_emptied(master: &Source, copy: &BTreeSet<u16>) -> anyhow::Result<Option<u16>> {
    if copy.len() < EMPTIED_SLOTS_MAX {
        return Ok(None);
    }
    let question = |slot: &u16| ["CLUSTER", "COUNTKEYSINSLOT", &slot.to_string()].map(str::to_owned).to_vec();
    let answers = Questions::open(master)?.try_all(&copy.iter().map(question).collect::<Vec<_>>())?;
    let is_emptied = |answers: &[Frame]| answers.iter().all(|answer| *answer == Frame::Integer(0));
    Ok(answers
        .windows(EMPTIED_SLOTS_MAX)
        .position(is_emptied)
        .and_then(|place| copy.iter().nth(place).copied()))
}

/// The number of keys without a TTL in these databases of a server.
fn lasting(info: &Info, databases: u16) -> u64 {
    let sizes = databases_in(databases).map(|database| sizes(info, database));
    sizes.map(|(keys, expiring)| keys.saturating_sub(expiring)).sum()
}
