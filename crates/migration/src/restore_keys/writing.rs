//! Makes the changes of a restore in one group.

use std::fs::File;
use std::io::Seek as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::bail;
use bytes::Bytes;
use quorate_rdb::Item;
use quorate_tool::{STATUS_WAIT_MAX, ServerConnection};

use super::differences::Differences;
use super::earlier::Earlier;
use super::guards::{check_room, connect};
use super::selection::{RunningGroup, Selection};
use crate::cluster::load::{self, Items};
use crate::cluster::writer::Writer;
use crate::keys::{Name, Words, error_in, select, words};
use crate::{OUTAGE_MAX, Target};

/// The most keys that are deleted at once.
const DELETED_MAX: usize = 1_000;
/// The time between two tests of the memory.
const ROOM_ASK_EVERY: Duration = Duration::from_millis(100);

pub(super) fn apply(
    selection: &Selection<'_>,
    earlier: &Earlier,
    found: &Differences,
    group: &RunningGroup,
) -> anyhow::Result<()> {
    let target = &group.target;
    let mut writer = Writer::open(std::slice::from_ref(target), target.timeout.max(OUTAGE_MAX))?;
    let database = selection.database.map_or(0, |it| it.into);
    for name in &found.dropped_indexes {
        send(&writer, database, &[words([b"FT.DROPINDEX", name])])?;
    }
    // Deleting first frees memory for the rest. Without a saved backup, keys go only after all writes have
    // succeeded.
    let deleted = found.to_delete(selection);
    let (first, last) = deleted.split_at(if selection.database.is_some() { deleted.len() } else { 0 });
    for names in [&found.leftovers, first] {
        delete(&writer, names, group.placement.is_alone())?;
    }
    if !found.to_write.is_empty() {
        let room = selection.database.map(|_| RoomWatch {
            group: target.clone(),
            connection: None,
            asked: Instant::now(),
        });
        load::put_back(items(&earlier.files, found, room)?, target, selection.replaces)?;
    }
    delete(&writer, last, group.placement.is_alone())?;
    for name in &found.created_indexes {
        send(&writer, database, &earlier.indexes[name].commands(name))?;
    }
    writer.close();
    Ok(())
}

fn send(writer: &Writer, database: u8, commands: &[Words]) -> anyhow::Result<()> {
    // If `SELECT` were refused within one pipeline, the commands would change another database.
    for commands in [&[select(database)], commands] {
        if let Some(text) = error_in(&writer.send(commands)?) {
            bail!("{text}");
        }
    }
    Ok(())
}

/// `is_alone` means that the cluster is not sharded, so one command can name any keys.
fn delete(writer: &Writer, names: &[Name], is_alone: bool) -> anyhow::Result<()> {
    let unlink = |names: &[Name]| {
        let keys = names.iter().map(|(_, key)| Bytes::copy_from_slice(key));
        [Bytes::from_static(b"UNLINK")].into_iter().chain(keys).collect()
    };
    let of_one_database = names.chunk_by(|(one, _), (other, _)| one == other);
    of_one_database.flat_map(|names| names.chunks(DELETED_MAX)).try_for_each(|names| {
        send(
            writer,
            names[0].0,
            &Vec::from_iter(names.chunks(if is_alone { DELETED_MAX } else { 1 }).map(unlink)),
        )
    })
}

/// The keys in these files that the restore writes.
fn items(files: &[File], found: &Differences, mut room: Option<RoomWatch>) -> anyhow::Result<Items> {
    let mut sources = Vec::new();
    for mut file in files {
        file.rewind()?;
        sources.push(load::items_of(file.try_clone()?));
    }
    let wanted = Arc::clone(&found.to_write);
    let mut needed: u64 = wanted.values().sum();
    Ok(Box::new(move || {
        while let Some(source) = sources.last_mut() {
            let Some((item, position)) = source()? else {
                sources.pop();
                continue;
            };
            let (Item::Key(key) | Item::Part { key, .. }) = &item else { continue };
            let Some(growth) = wanted.get(&(key.database as u8, key.name.clone())) else { continue };
            if !matches!(item, Item::Part { is_first: false, .. }) {
                room.iter_mut().try_for_each(|room| room.check(needed))?;
                needed -= growth;
            }
            return Ok(Some((item, position)));
        }
        Ok(None)
    }))
}

/// Ends a restore before it fills the group, whose other databases may grow meanwhile.
struct RoomWatch {
    group: Target,
    connection: Option<ServerConnection>,
    asked: Instant,
}

impl RoomWatch {
    fn check(&mut self, needed: u64) -> anyhow::Result<()> {
        if self.asked.elapsed() < ROOM_ASK_EVERY {
            return Ok(());
        }
        let answered =
            self.connection.take().and_then(|mut it| it.info(STATUS_WAIT_MAX).ok().map(|info| (it, info)));
        let (connection, info) = answered.or_else(|| connect(&self.group).ok()).unzip();
        self.connection = connection;
        self.asked = Instant::now();
        // If no server answers, the writes wait too.
        info.map_or(Ok(()), |info| check_room(&info, needed))
    }
}
