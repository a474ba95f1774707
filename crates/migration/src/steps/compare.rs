//! Compares the source with the cluster, key by key, while applications write to the source.
//!
//! A key is first read from the source. It is read from the cluster once the cluster has applied all changes
//! up to that read. A key that has changed since is compared again later, and of a large key only the changed
//! items. So only the most recent changes remain to be compared while the cutover pauses writes.
//!
//! A *position* is an offset in the source's stream of changes. In names, `old` is the source, and `new` is
//! the cluster.
//!
//! Each module uses only the modules below it in this table.
//!
//! | module | contents |
//! |---|---|
//! | `shard` | compares keys of one shard, and copies again those that differ |
//! | `large` | compares a large value in parts |
//! | `reader` | reads a part from both sides at the same position |
//! | `rounds` | decides when the writes may be paused |
//! | `difference` | says what differs |

mod difference;
mod large;
mod reader;
mod rounds;
mod shard;

use std::time::{Duration, Instant};

pub(crate) use difference::{Differences, described};
use quorate_basis::progress::Progress;
use quorate_resp::Frame;
use rounds::{PauseLimit, ROUNDS_MAX, SLOW_ROUNDS_MAX};
use shard::ShardComparison;
pub(crate) use shard::different_in_cluster;

use super::changed::Changed;
use super::follower::Follower;
use crate::cluster::writer::Writer;
use crate::complain;
use crate::databases::databases_in;
use crate::keys::{self, Name, Scan};
use crate::source::server::Questions;

const STRAY: &str = "its slot belongs to another master";

/// The state of a comparison between the source and the cluster. Its methods take a follower for each shard,
/// always in the same order.
pub(super) struct Comparison<'a> {
    writer: &'a Writer,
    shards: Vec<ShardComparison>,
    limit: PauseLimit,
}

impl<'a> Comparison<'a> {
    /// `pause_max` is the pause that the operator has accepted for [`Self::finish`].
    pub(super) fn new(
        followers: &[Follower<'_>],
        writer: &'a Writer,
        pause_max: Option<Duration>,
    ) -> anyhow::Result<Self> {
        let shards = followers.iter().map(ShardComparison::new).collect::<anyhow::Result<_>>()?;
        Ok(Self { writer, shards, limit: PauseLimit { accepted: pause_max, shards: followers.len() } })
    }

    /// Copies again all keys that differ. No pause follows, so keys may change as often as they like.
    pub(super) fn repair(mut self, followers: &mut [Follower<'_>]) -> anyhow::Result<()> {
        let mut progress = Progress::new(String::new(), &complain);
        self.compare_all(followers, &mut progress)?;
        // The round copies the keys that were postponed, and the followers copy them after later changes.
        followers.iter_mut().flat_map(|it| &mut it.changed).for_each(|changed| changed.postpones = false);
        self.round(followers, &mut progress)?;
        followers.iter_mut().for_each(|follower| follower.changed = None);
        Ok(())
    }

    /// Compares everything, and returns when little is left for [`Self::finish`].
    pub(super) fn begin(&mut self, followers: &mut [Follower<'_>]) -> anyhow::Result<()> {
        let mut progress = Progress::new(String::new(), &complain);
        self.compare_all(followers, &mut progress)?;
        let (mut before, mut rounds, mut slow_rounds) = (Duration::MAX, 0, 0);
        progress.step("comparing the keys that have changed meanwhile", None);
        loop {
            let begun = Instant::now();
            self.round(followers, &mut progress)?;
            let took = begun.elapsed();
            if self.limit.is_last_round(took, before) {
                break;
            }
            let slowest = self.shards.iter().filter_map(|shard| shard.slowest.as_ref()).max();
            slow_rounds =
                if slowest.is_some_and(|it| it.0 > self.limit.time()) { slow_rounds + 1 } else { 0 };
            (before, rounds) = (took, rounds + 1);
            if rounds == ROUNDS_MAX || slow_rounds == SLOW_ROUNDS_MAX {
                return Err(self.limit.exceeded(took, slowest.map(|(_, name)| name)));
            }
        }
        // Such a key may have changed right after its copy. Only the pause can tell.
        for ShardComparison { different, silent, .. } in &mut self.shards {
            different.retain(|name, _| !silent.contains(name));
        }
        Ok(())
    }

    /// The last round, while the writes are paused.
    pub(super) fn finish(&mut self, followers: &mut [Follower<'_>]) -> anyhow::Result<()> {
        self.shards.iter_mut().for_each(|shard| shard.pause = Some(self.limit));
        self.round(followers, &mut Progress::new(String::new(), &complain))
    }

    /// Describes the keys that differ. `None` if there are none.
    pub(super) fn differences(&self) -> Option<String> {
        described(self.shards.iter().flat_map(|shard| &shard.different))
    }

    /// Describes the large keys that have differed while they were changing, and were copied again.
    pub(super) fn doubts(&self) -> Option<String> {
        described(self.shards.iter().flat_map(|shard| &shard.doubtful))
    }

    fn compare_all(
        &mut self,
        followers: &mut [Follower<'_>],
        progress: &mut Progress<'_>,
    ) -> anyhow::Result<()> {
        followers.iter_mut().for_each(|it| it.changed = Some(Changed::new(it.events.is_some())));
        loop {
            let mut keys = 0;
            for shard in &mut self.shards {
                shard.compared = 0;
                keys += shard.old.info("keyspace")?.keys();
            }
            progress.step("comparing all keys", Some((0, keys)));
            for database in databases_in(followers.iter().fold(0, |all, it| all | it.record.databases)) {
                self.compare_database(database, followers, (progress, keys))?;
            }
            // After `SWAPDB`, keys may have moved into a database that was already compared, so start again.
            let mut changed = followers.iter_mut().filter_map(|follower| follower.changed.as_mut());
            if !changed.any(|changed| std::mem::take(&mut changed.is_swapped)) {
                return Ok(());
            }
        }
    }

    /// Compares the keys that have changed since their last comparison.
    fn round(&mut self, followers: &mut [Follower<'_>], progress: &mut Progress<'_>) -> anyhow::Result<()> {
        for (shard, follower) in self.shards.iter_mut().zip(followers) {
            // Otherwise the stream of a shard without changed keys would never be read.
            follower.step_within(Duration::ZERO)?;
            let mut changed = follower.changed.as_mut().map(Changed::take).unwrap_or_default();
            changed.append(&mut shard.silent);
            shard.slowest = None;
            let (changed, mut done) = (Vec::from_iter(changed), 0);
            for names in changed.chunks(shard::KEYS_MAX) {
                shard.compare(names, follower, progress)?;
                done += names.len() as u64;
                show(
                    progress,
                    "comparing the keys that have changed meanwhile",
                    (done, changed.len() as u64),
                );
            }
        }
        Ok(())
    }

    fn compare_database(
        &mut self,
        database: u8,
        followers: &mut [Follower<'_>],
        (progress, keys): (&mut Progress<'_>, u64),
    ) -> anyhow::Result<()> {
        let mut holders = Vec::new();
        for place in 0..self.shards.len() {
            if !self.shards[place].old.has_database(database)? {
                continue;
            }
            holders.push(place);
            let mut scan = Scan::new(database);
            while let Some(question) = scan.question() {
                let shard = &mut self.shards[place];
                let (own, strays): (Vec<Name>, Vec<Name>) = scan
                    .names(shard.old.ask_all(&question)?)?
                    .into_iter()
                    .partition(|(database, key)| shard.old.source.share.has(*database, key));
                // No client can read a key in a slot of another master, but it is not dropped in silence.
                shard.different.extend(strays.into_iter().map(|name| (name, STRAY.to_owned())));
                shard.compare(&own, &mut followers[place], progress)?;
                keep_up(followers)?;
                let compared: u64 = self.shards.iter().map(|shard| shard.compared).sum();
                show(progress, "comparing all keys", (compared, keys));
            }
        }
        // Find the keys that only the cluster has. All other keys were compared above, or have changed since.
        let (mut scan, mut seen) = (self.writer.scan(database)?, 0);
        while !holders.is_empty()
            && let Some(names) = self.writer.names(&mut scan)?
        {
            for place in &holders {
                let shard = &mut self.shards[*place];
                let names = only_in_cluster(&names, &mut shard.old)?;
                shard.compare(&names, &mut followers[*place], progress)?;
            }
            keep_up(followers)?;
            seen += names.len() as u64;
            show(progress, "looking for keys that only the cluster has", (seen, keys));
        }
        Ok(())
    }
}

/// Shows how far a step is, unless other progress was shown just before.
fn show(progress: &mut Progress<'_>, step: &str, how_far: (u64, u64)) {
    progress.rename(step.to_owned());
    progress.step(step, Some(how_far));
}

/// Lets the other shards follow their streams while one shard is compared.
fn keep_up(followers: &mut [Follower<'_>]) -> anyhow::Result<()> {
    if followers.len() > 1 {
        for follower in followers {
            follower.step_within(Duration::ZERO)?;
        }
    }
    Ok(())
}

/// The keys of the cluster among `names` that belong to this shard, but that the shard does not have.
pub(crate) fn only_in_cluster(names: &[Name], old: &mut Questions) -> anyhow::Result<Vec<Name>> {
    let mut names = old.source.share.own(names);
    if names.is_empty() {
        return Ok(names);
    }
    let questions = keys::about(&names, &["EXISTS"]);
    let mut answers = keys::answers(&questions, old.ask_all(&questions)?)?.into_iter();
    names.retain(|_| answers.next() == Some(Frame::Integer(0)));
    Ok(names)
}
