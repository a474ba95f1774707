//! Builds an index in slices.
//!
//! The same slices *revise* an index from before format level 14: they apply the limits of that level to its
//! entries. The index stays complete meanwhile, and no entry grows.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use super::Source;
use super::extraction::{Cause, Occasion};
use super::index::{CURSOR_END, Index, IndexHead, Update, borrowed};
use crate::basics::costs::{KEY_TABLE_NS, SORTED_KEY_NS, charge_for};
use crate::basics::data_budget::{charge_ns, charged_ns, is_exceeded};
use crate::databases::KEY_TABLES;
use crate::databases::key_table::POSITIONS;
use crate::values::record::Record;

/// One step of a build or a revision.
pub(crate) struct Slice {
    updates: Vec<Update>,
    cursor: u64,
}

/// The limits of a slice.
#[derive(Clone, Copy)]
pub(crate) struct SliceSize {
    pub(crate) work_ns: u64,
    /// The memory that its entries may add.
    pub(crate) bytes: u64,
    /// The index is not in the database's list yet, so each of its keys has one more index.
    pub(crate) is_unlisted: bool,
}

/// All keys of the database from a cursor on, with their positions. Ends early with the budget.
fn keys_from(source: Source<'_>, cursor: u64) -> impl Iterator<Item = (u64, Record<'_>)> {
    // Whether a database without keys has key tables differs from server to server.
    let tables =
        source.database.key_tables.iter().take(if source.database.keys == 0 { 0 } else { KEY_TABLES });
    let passed = cursor / POSITIONS;
    let ahead = (passed * POSITIONS..).step_by(POSITIONS as usize).zip(tables.skip(passed as usize));
    let ahead = ahead.filter(|(_, table)| charge_ns(KEY_TABLE_NS) && !table.is_empty());
    let keys = ahead.flat_map(move |(first, table): (u64, _)| {
        table
            .ordered_from(source.hasher, cursor.saturating_sub(first))
            .map(move |(at, record)| (first + at, record))
    });
    keys.take_while(|(_, record)| charge_for(SORTED_KEY_NS, record.key.len()))
}

impl Index {
    /// The keys of the database that the build has not reached. Ends early with the budget.
    pub(crate) fn keys_ahead<'a>(&self, source: Source<'a>) -> impl Iterator<Item = Record<'a>> + use<'a> {
        keys_from(source, self.cursor).map(|(_, record)| record)
    }

    pub(crate) fn is_revised(&self) -> bool {
        self.revised == CURSOR_END
    }

    /// A path without a dot has missed values below format level 14, so the entries are of no use.
    pub(crate) fn is_rebuilt_by_revision(&self) -> bool {
        self.definition().fields.iter().any(|field| field.source.lacks_dot())
    }

    /// Follows the rise to format level 14.
    pub(crate) fn begin_revision(&mut self) {
        self.revised = 0;
        if self.is_rebuilt_by_revision() {
            let head =
                IndexHead::parse(&borrowed(&self.head.names), &borrowed(&self.definition().words), true);
            *self = Self::new(head.expect("all format levels accept the same definitions"));
        }
    }

    /// The next slice of the revision, or else of the build. `None` if the budget is exhausted.
    pub(crate) fn plan_slice(&self, source: Source<'_>, size: SliceSize) -> Option<Slice> {
        let builds = self.is_revised();
        let positions = if builds { self.cursor..CURSOR_END } else { self.revised..self.cursor };
        let mut slice = Slice { updates: Vec::new(), cursor: CURSOR_END };
        let mut bytes = 0_u64;
        let mut last = None;
        let end_ns = charged_ns() + size.work_ns;
        for (position, record) in keys_from(source, positions.start).take_while(|it| it.0 < positions.end) {
            // A cursor cannot stand between two keys with the same position.
            if last.replace(position).is_some_and(|last| last < position)
                && (charged_ns() > end_ns || bytes > size.bytes)
            {
                slice.cursor = cursor_before(position);
                break;
            }
            if !self.includes(record) {
                continue;
            }
            let listed = source.database.indexes.as_ref().map_or(0, |all| all.places_of(record.key).count());
            let indexes = listed as u64 + u64::from(size.is_unlisted);
            let occasion = Occasion { cause: Cause::Build, indexes, may_grow: builds };
            let hashed = (source.hasher.hash(record.key), record.key);
            if let Some(update) = self.plan(source, hashed, Some(record), occasion) {
                bytes = bytes.saturating_add_signed(update.added_bytes());
                slice.updates.push(update);
            }
        }
        (!is_exceeded()).then_some(slice)
    }

    pub(crate) fn apply_slice(&mut self, slice: Slice) {
        slice.updates.into_iter().for_each(|update| self.apply(update));
        if self.is_revised() {
            self.cursor = slice.cursor;
        } else {
            self.revised = slice.cursor;
        }
    }
}

/// The cursor with which the next slice begins at this position.
fn cursor_before(position: u64) -> u64 {
    sabotage!(cursor_before(position));
    position
}
