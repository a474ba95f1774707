//! The selected keys of the earlier point in time. Their values wait in temporary RDB files, so that only one
//! state is in memory at a time.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::BufWriter;
use std::os::unix::fs::OpenOptionsExt as _;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use quorate_backup::archive::ttls;
use quorate_basis::clock::now_ms;
use quorate_keyspace::dump::{Dialect, Fingerprint};
use quorate_keyspace::{DATABASES, Keyspace, Placement, Record};
use quorate_rdb::Writer;
use quorate_replica::Machine;

use super::selection::{OneDatabase, Selection};
use crate::indexes::{SearchIndex, of_keyspace};

/// The RDB version of the temporary files. It can hold all types.
const VERSION: u16 = 12;

/// What the comparison needs to know about a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeySummary {
    content: u64,
    /// The deadline of the key, and the earliest deadline of its fields; 0 if there is none.
    deadlines_ms: [u64; 2],
    /// The accounted memory, including that in indexes.
    pub(super) bytes: u64,
    pub(super) elements: usize,
}

impl KeySummary {
    pub(super) fn of(state: &Machine, database: u8, value: Record<'_>) -> Self {
        let keyspace = state.keyspace();
        let Fingerprint { content, field_deadline_ms } = Fingerprint::of(value, keyspace.seed());
        Self {
            content,
            deadlines_ms: [value.meta().deadline_ms, field_deadline_ms],
            bytes: value.used_bytes(state.level()) + keyspace.index_bytes_of(database, value.key()),
            elements: value.items(),
        }
    }

    /// Whether the key or one of its fields has expired at this time.
    pub(super) fn expires_by(self, time_ms: u64) -> bool {
        self.deadlines_ms.iter().any(|deadline_ms| (1..=time_ms).contains(deadline_ms))
    }
}

#[derive(Default)]
pub(super) struct Earlier {
    /// By the database that gets them. They have their original deadlines.
    pub(super) keys: [HashMap<Box<[u8]>, KeySummary>; DATABASES],
    /// Empty unless a whole database is restored.
    pub(super) indexes: BTreeMap<Bytes, SearchIndex>,
    /// The values, with extended TTLs.
    pub(super) files: Vec<File>,
    /// Names the states from which the keys are. It is equal when a restore is repeated.
    pub(super) origin: String,
    /// The least and the most by which the TTLs of a group were extended.
    extensions_ms: Option<[u64; 2]>,
}

impl Earlier {
    /// Adds the keys that `group` has today.
    pub(super) fn add(
        &mut self,
        state: Machine,
        group: Placement,
        selection: &Selection<'_>,
    ) -> anyhow::Result<()> {
        let own = state.keyspace().placement();
        ensure!(
            selection.is_covered(own, group),
            "the restored data belongs to {own:#}, and the servers are {group:#}"
        );
        for OneDatabase { from, into } in selection.databases() {
            let keys = selection.keys_in(state.keyspace(), from, group);
            self.keys[usize::from(into)]
                .extend(keys.map(|it| (it.key().into(), KeySummary::of(&state, from, it))));
            self.indexes.extend(of_keyspace(state.keyspace(), from).filter(|_| selection.pattern.is_none()));
        }
        self.origin += &format!("{:x} ", state.digest());
        let now_ms = now_ms();
        let by_ms = now_ms.saturating_sub(state.now_ms());
        let [least_ms, most_ms] = self.extensions_ms.unwrap_or([by_ms; 2]);
        self.extensions_ms = Some([least_ms.min(by_ms), most_ms.max(by_ms)]);
        self.files.push(write(ttls::extend_to(state, now_ms)?.keyspace(), group, selection)?);
        Ok(())
    }

    /// Each restored TTL was extended by at least this time.
    pub(super) fn extension_ms_min(&self) -> u64 {
        self.extensions_ms.unwrap_or_default()[0]
    }

    /// Whether a key is as it was. This run, or an earlier one, may have extended its TTL.
    pub(super) fn is_equal(&self, then: KeySummary, now: KeySummary) -> bool {
        let [_, by_ms] = self.extensions_ms.unwrap_or_default();
        let is_same = |(then_ms, now_ms): (u64, u64)| match then_ms {
            0 => now_ms == 0,
            _ => (then_ms..=then_ms.saturating_add(by_ms)).contains(&now_ms),
        };
        then.content == now.content && then.deadlines_ms.into_iter().zip(now.deadlines_ms).all(is_same)
    }
}

fn write(keyspace: &Keyspace, group: Placement, selection: &Selection<'_>) -> anyhow::Result<File> {
    let path = std::env::temp_dir().join(format!("quorate-{:016x}", getrandom::u64()?));
    let context = || format!("{}; TMPDIR can name another directory", path.display());
    let file = File::options()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)
        .with_context(context)?;
    // The open file can be read until this process ends.
    std::fs::remove_file(&path).with_context(context)?;
    let mut writer = Writer::new(BufWriter::new(file), VERSION).with_context(context)?;
    for OneDatabase { from, into } in selection.databases() {
        for value in selection.keys_in(keyspace, from, group) {
            writer.record(into, value, (Dialect::Redis, keyspace.seed())).with_context(context)?;
        }
    }
    Ok(writer.finish()?.into_inner()?)
}
