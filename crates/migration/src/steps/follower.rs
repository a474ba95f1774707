//! What an import knows while it follows one shard of the source. The *record* is a key in the cluster that
//! stores how far the import has come.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::bail;
use quorate_resp::Frame;

use super::changed::Changed;
use crate::cluster::record::{Record, RecordPlace};
use crate::cluster::writer::Writer;
use crate::error_reply::Overtaken;
use crate::keys::Name;
use crate::source::events::Events;
use crate::source::replication_spool::ReplicationSpool;
use crate::source::server::{Found, Questions, Source};
use crate::source::stream::Stream;

/// A transaction takes no further changes once it has this many bytes.
pub(super) const BYTES_MAX: usize = 256 << 10;
/// The longest time that one read of the stream waits for changes.
pub(super) const PATIENCE: Duration = Duration::from_millis(50);

/// Applies the replication stream, and tracks how far the cluster has come.
pub(super) struct Follower<'a> {
    /// The shard whose stream this is, and where the cluster stores its record.
    pub(super) source: Source,
    pub(super) place: RecordPlace,
    /// The connection of the last query to the shard, for [`Questions::reuse`].
    pub(super) kept: Option<Questions>,
    pub(super) writer: &'a Writer,
    pub(super) inflow: Arc<ReplicationSpool>,
    /// With `--scan`: the stream only names the keys that have changed.
    pub(super) events: Option<Events>,
    pub(super) stream: Stream,
    /// The record as the cluster has stored it. `selected` is the database that the stream has selected at
    /// [`Record::to`].
    pub(super) record: Record,
    pub(super) selected: u8,
    /// The record as each group has stored it.
    pub(super) stored: Vec<Stored>,
    /// Keys that were copied again, each with the position up to which it already contains all changes.
    pub(super) ahead: BTreeMap<Name, u64>,
    /// Collects the changed keys during a comparison.
    pub(super) changed: Option<Changed>,
    /// Whether the source has binary JSON documents, which are copied after each change. `None` until the
    /// first JSON command.
    pub(super) has_binary_json: Option<bool>,
    /// The number of commands that were applied.
    pub(super) changes: u64,
    /// When the last transaction ran.
    pub(super) written: Instant,
}

/// The record that one group has stored.
#[derive(Clone)]
pub(super) struct Stored {
    pub(super) text: String,
    /// The record is under `WATCH`, so the next transaction fails if the record changes.
    pub(super) is_watched: bool,
}

impl Stored {
    pub(super) fn new(record: &Record) -> Self {
        Self { text: record.to_text(), is_watched: false }
    }

    pub(super) fn check(&self, found: Option<&Frame>) -> anyhow::Result<()> {
        let is_ours = found.and_then(Frame::as_text).is_some_and(|text| **text == *self.text.as_bytes());
        if is_ours { Ok(()) } else { bail!(Overtaken) }
    }
}

impl<'a> Follower<'a> {
    pub(super) fn new(
        source: Source,
        writer: &'a Writer,
        (inflow, events): (Arc<ReplicationSpool>, Option<Events>),
        record: Record,
    ) -> Self {
        let (stream, selected) = (Stream::new(record.from, record.database), record.database);
        let (ahead, stored) = (BTreeMap::new(), vec![Stored::new(&record); writer.count()]);
        Self {
            place: RecordPlace::of(&source.share),
            kept: None,
            source,
            writer,
            inflow,
            events,
            stream,
            record,
            selected,
            stored,
            ahead,
            changed: None,
            has_binary_json: None,
            changes: 0,
            written: Instant::now(),
        }
    }

    /// The position up to which everything is in the cluster.
    pub(super) fn position(&self) -> u64 {
        self.record.to
    }

    /// The number of bytes of the stream that are not in the cluster yet.
    pub(super) fn behind(&self) -> u64 {
        self.inflow.end().saturating_sub(self.record.to)
    }

    /// Reads keys of the source at one instant. Also returns the position that the cluster must reach before
    /// the keys can be compared.
    pub(super) fn read(&self, old: &mut Questions, names: &[Name]) -> anyhow::Result<(Found, u64)> {
        let found = self.read_values(old, names)?;
        let end = self.events.as_ref().map_or(Ok(found.offset), Events::arrived)?;
        Ok((found, end))
    }

    /// Like [`Self::read`], but does not wait for the notifications of the latest changes.
    pub(super) fn read_values(&self, old: &mut Questions, names: &[Name]) -> anyhow::Result<Found> {
        if self.events.is_none() {
            return old.read(names);
        }
        // A key may have changed while it was read. With the position from before the read, that change still
        // counts as new, so the key is copied again.
        let before = self.inflow.end();
        Ok(Found { offset: before, ..old.read_without_position(names)? })
    }
}
