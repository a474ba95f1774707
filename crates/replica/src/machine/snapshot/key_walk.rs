//! Encodes the keys of a snapshot. Can stop anywhere in a long value and continue there, so that no value is
//! in memory twice.

use std::vec;

use bytes::{BufMut, BytesMut};
use quorate_keyspace::load::KeyTableSnapshot;
use quorate_keyspace::{Record, Value};

use super::blocks::put_number;
use super::{HAS_DEADLINE, KIND_SHIFT};

pub(super) struct KeyWalk {
    key_tables: vec::IntoIter<KeyTableSnapshot>,
    /// The current key table, and how many of its keys were begun.
    current: Option<(KeyTableSnapshot, usize)>,
    /// The value of the last key if it is incomplete, and how many of its bytes are encoded.
    value: Option<(Value, usize)>,
}

impl KeyWalk {
    pub(super) fn new(key_tables: Vec<KeyTableSnapshot>) -> Self {
        Self { key_tables: key_tables.into_iter(), current: None, value: None }
    }

    /// Encodes keys until the buffer has `enough` bytes or no keys are left.
    pub(super) fn fill(&mut self, out: &mut BytesMut, enough: usize) {
        while out.len() < enough {
            if let Some((value, done)) = self.value.take() {
                self.continue_value(value, done, (out, enough));
                continue;
            }
            let next = self.current.take().or_else(|| self.key_tables.next().map(|next| (next, 0)));
            let Some((key_table, mut done)) = next else { return };
            for record in key_table.records(done) {
                done += 1;
                put_head(out, key_table.database, record);
                if record.has_pieces() && out.len() + record.len() > enough {
                    self.value = Some((record.value(), 0));
                    break;
                }
                record.write_to(key_table.seed, |piece| out.put_slice(piece));
                if out.len() >= enough {
                    break;
                }
            }
            if self.value.is_some() || out.len() >= enough {
                self.current = Some((key_table, done));
            }
        }
    }

    fn continue_value(&mut self, value: Value, done: usize, (out, enough): (&mut BytesMut, usize)) {
        let end = value.len().min(done + enough - out.len());
        out.reserve(end - done);
        value.pieces(done, end).for_each(|piece| out.put_slice(piece));
        sabotage!(continue_value(&mut self.value, &value, end));
        self.value = (end < value.len()).then_some((value, end));
    }
}

/// Encodes everything of a key but the bytes of its value.
fn put_head(out: &mut BytesMut, database: u8, record: Record<'_>) {
    let meta = record.meta();
    let kind = record.kind().map_or(0, |kind| kind as u8);
    let has_deadline = if meta.deadline_ms == 0 { 0 } else { HAS_DEADLINE };
    out.put_u8(database | has_deadline | kind << KIND_SHIFT);
    put_number(out, meta.version);
    if meta.deadline_ms != 0 {
        put_number(out, meta.deadline_ms);
    }
    put_number(out, record.key().len() as u64);
    out.put_slice(record.key());
    put_number(out, record.len() as u64);
}
