//! Asks a shard of the source for all its data, or for its changes after a *record*: the key in the cluster
//! that stores how far the import has come. The *spool* buffers what the shard sends.

use std::sync::Arc;

use anyhow::bail;

use super::follower::Follower;
use super::live_migration::LiveMigration;
use crate::cluster::record::Record;
use crate::source::events::{Events, HISTORY};
use crate::source::replication_spool::{Begins, ReplicationSpool};
use crate::source::server::{Questions, Source};

/// The replication stream of a shard whose full copy is not loaded yet. Its changes are already being
/// spooled.
pub(super) struct Stream {
    pub(super) source: Source,
    pub(super) inflow: Arc<ReplicationSpool>,
    pub(super) events: Option<Events>,
    pub(super) history: String,
    pub(super) offset: u64,
}

/// The stream of a shard that an interrupted run has followed. Its changes are spooled until the next run
/// begins, because the shard itself keeps only few changes.
pub(super) struct Spooled {
    source: Source,
    inflow: Arc<ReplicationSpool>,
    history: String,
}

impl Spooled {
    /// `None` for key events, whose positions mean nothing to another run.
    pub(super) fn of(follower: Follower<'_>) -> Option<Self> {
        let Follower { source, inflow, events, record, .. } = follower;
        events.is_none().then_some(Self { source, inflow, history: record.id })
    }

    pub(super) fn continued(&self, shard: &Source, record: &Record) -> Option<Received> {
        let is_same = (&self.source.address, &self.source.share, &self.history)
            == (&shard.address, &shard.share, &record.id);
        (is_same && self.inflow.continues(record.from))
            .then(|| Received::Changes(Arc::clone(&self.inflow), None, record.clone()))
    }
}

/// What a shard sends.
pub(super) enum Received {
    Everything(Stream),
    /// The changes after this record.
    Changes(Arc<ReplicationSpool>, Option<Events>, Record),
}

/// Asks a shard for all its data.
pub(super) fn everything(source: &Source, live: &LiveMigration<'_>) -> anyhow::Result<Stream> {
    match changes(source, live, None)? {
        Received::Everything(stream) => Ok(stream),
        Received::Changes(..) => bail!("{source} goes on with a stream that has not begun"),
    }
}

/// Asks a shard for its changes after `record`. The shard sends everything if it no longer has these changes.
pub(super) fn changes(
    source: &Source,
    live: &LiveMigration<'_>,
    record: Option<&Record>,
) -> anyhow::Result<Received> {
    let everything = |inflow, events, history, offset| {
        Ok(Received::Everything(Stream { source: source.clone(), inflow, events, history, offset }))
    };
    if live.scans {
        let (events, inflow) = Events::begin(source, &live.spool)?;
        let Some(record) = record.filter(|record| record.id == HISTORY) else {
            return everything(inflow, Some(events), HISTORY.to_owned(), 0);
        };
        let record = Record { from: 0, database: 0, to: 0, ahead: 0, ..record.clone() };
        return Ok(Received::Changes(inflow, Some(events), record));
    }
    let after = record.map(|record| (&*record.id, record.from));
    let (inflow, begins) = ReplicationSpool::begin(source, after, &live.spool)?;
    let record = match (begins, record) {
        (Begins::Anew { id, offset }, _) => return everything(inflow, None, id, offset),
        (Begins::GoesOn { id: None }, Some(record)) => Some(record.clone()),
        (Begins::GoesOn { id: Some(id) }, Some(record)) => renamed(source, record, id)?,
        (Begins::GoesOn { .. }, None) => bail!("{source} goes on with a stream that has not begun"),
    };
    match record {
        Some(record) => Ok(Received::Changes(inflow, None, record)),
        None => changes(source, live, None),
    }
}

/// The record for a stream that continues under another replication id, after a failover of the source.
/// `None` if the cluster has changes that the promoted server never received.
fn renamed(source: &Source, record: &Record, id: String) -> anyhow::Result<Option<Record>> {
    let info = Questions::open(source)?.info("replication")?;
    // `second_repl_offset` is the first position that the previous master and the promoted server do not
    // share.
    let shared = info.number("second_repl_offset").checked_sub(1);
    let has_all = id == record.id || shared.is_some_and(|shared| record.progress().survives_failover(shared));
    Ok(has_all.then(|| Record { id, ..record.clone() }))
}
