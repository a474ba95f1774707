//! `quorate import --scan --writes-stopped`: copies a source that offers neither replication nor key events,
//! such as Kvrocks, and then compares both sides. The operator has stopped the applications. Like the import
//! of a file, this is not a live migration: the cluster stores no phase, and the source is not closed.

use anyhow::Context as _;
use quorate_basis::progress::Progress;
use quorate_keyspace::DATABASES;
use quorate_rdb::{Item, Key};

use super::args::ImportArgs;
use super::files;
use crate::cluster::load;
use crate::cluster::writer::Writer;
use crate::keys::Value;
use crate::source::server::{Questions, Source, time_ms};
use crate::source::topology::Topology;
use crate::steps::compare::{Differences, described, different_in_cluster, only_in_cluster};
use crate::steps::definitions::{copy_indexes, indexes_of};
use crate::steps::live_migration::LiveMigration;
use crate::steps::scan::{Reading, all_keys, databases_of};
use crate::{Failed, OUTAGE_MAX, complain, print};

/// The most keys, and bytes of values, that are compared at once.
const KEYS_MAX: usize = 500;
const BYTES_MAX: usize = 1 << 20;

impl LiveMigration<'_> {
    pub(super) fn copy_once(&self, args: &ImportArgs) -> Result<(), Failed> {
        let topology = Topology::find(&self.source, &[], &[])?;
        let shards = topology.settled_shards()?;
        for shard in shards.iter().filter(|_| topology.is_quorate) {
            self.refuse_itself(&Questions::open_to_any(shard)?.info("all")?)?;
        }
        files::make_room(args, self.groups)?;
        let mut is_complete = true;
        for shard in shards {
            let mut progress = Progress::new(format!("copying {shard}"), &complain);
            let items = all_keys(shard, Reading::Apart)?;
            // A scan can return a key twice, so keys are always replaced.
            let (found, ended) = load::load(items, self.groups, None, true, &mut |done| progress.at(done, 0));
            drop(progress);
            ended.context("the copy is incomplete. To continue, run the same command with --replace")?;
            print(format!("{shard}: copied {found}"))?;
            is_complete &= found.left_out.is_empty();
        }
        let writer = Writer::open(self.groups, self.timeout().max(OUTAGE_MAX))?;
        if let Err(why) = indexes_of(shards).and_then(|wanted| copy_indexes(&wanted, &writer, 0)) {
            complain(&format!("not all search indexes are copied: {why:#}"));
        }
        let mut different = Differences::new();
        for shard in shards {
            compare(shard, &writer, &mut different)?;
        }
        match described(&different) {
            Some(differences) => Err(Failed::not_executed(format!(
                "{differences}. Either applications still write to the source, or the cluster had these keys \
                 before, or it cannot hold them. Stop the applications, and run the same command with \
                 --empty-first"
            ))),
            None if is_complete => Ok(print("both sides have the same keys and values\n")?),
            None => Err(Failed::not_executed(
                "all other keys are equal on both sides, but some keys were left out",
            )),
        }
    }
}

/// Adds the keys of this shard that differ between both sides.
fn compare(shard: &Source, writer: &Writer, different: &mut Differences) -> anyhow::Result<()> {
    let mut progress = Progress::new(format!("comparing {shard}"), &complain);
    let (mut old, mut items) = (Questions::open_to_any(shard)?, all_keys(shard, Reading::Apart)?);
    let (mut names, mut values, mut bytes) = (Vec::new(), Vec::new(), 0);
    loop {
        let item = items()?;
        let has_ended = item.is_none();
        if let Some((Item::Key(Key { database, name, deadline_ms, value: Ok(payload) }), done)) = item
            && database < DATABASES as u64
        {
            progress.at(done, 0);
            bytes += payload.len();
            names.push((database as u8, name));
            values.push(Some(Value { payload: payload.into(), due_ms: deadline_ms.unwrap_or(0) }));
        }
        if has_ended || names.len() >= KEYS_MAX || bytes >= BYTES_MAX {
            let now_ms = time_ms(&old.ask(&["TIME"])?).with_context(|| format!("{shard} has no time"))?;
            different.extend(different_in_cluster(writer, &names, &values, now_ms)?);
            (names, values, bytes) = (Vec::new(), Vec::new(), 0);
        }
        if has_ended {
            break;
        }
    }
    for database in databases_of(&mut old)?.into_iter().filter(|database| usize::from(*database) < DATABASES)
    {
        let mut scan = writer.scan(database)?;
        while let Some(names) = writer.names(&mut scan)? {
            // The cluster still has a key if that key has expired on the source since the scan.
            let names = only_in_cluster(&names, &mut old)?;
            let now_ms = time_ms(&old.ask(&["TIME"])?).with_context(|| format!("{shard} has no time"))?;
            let missing: Vec<_> = names.iter().map(|_| None).collect();
            different.extend(different_in_cluster(writer, &names, &missing, now_ms)?);
        }
    }
    Ok(())
}
