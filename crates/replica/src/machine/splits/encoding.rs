//! How a snapshot stores the part that its group has in splits. All numbers are little-endian, and a field in
//! brackets follows a byte that says whether it is present (1) or not (0).
//!
//! | field | content |
//! |---|---|
//! | placement | the number of the group (1), the code of the sharding (2) |
//! | \[attempt\] | its index (8), the number of the child (1), its founders (7 × 8), \[the child's cluster id (16), the followed index (8)\] |
//! | \[following\] | the parent's cluster id (16), term (8), index (8), the number of the child (1), 1 if abandoned (1) |
//! | ancestors | their number (1); for each its cluster id (16) and an index (8) |
//! | \[takeover\] | its index (8) |
//! | \[progress\] | the stage (1), trimmed key tables (2), the time of the next slice (8), \[first upper slot (2), counted key tables (2), upper keys (8)\] |

use bytes::{BufMut, Bytes};
use quorate_keyspace::keyspace::{Halves, SplitProgress, SplitStage};
use quorate_keyspace::{Placement, Sharding, mix};
use quorate_raft::{Index, Position, Term};
use quorate_storage::ClusterId;

use super::{Attempt, ChildFounders, Following, SplitHistory};
use crate::bytes_read::{Malformed, Reader};
use crate::machine::Machine;

/// The most bytes of an encoded [`SplitRecord`].
pub(crate) const SPLIT_RECORD_BYTES_MAX: u64 = 512;

/// Everything about splits in the state of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SplitRecord {
    placement: Placement,
    split_history: SplitHistory,
    split_progress: Option<(SplitProgress, Option<Halves>)>,
}

impl Machine {
    /// `None` unless this group has split, is being split, or comes from a split.
    pub(crate) fn split_record(&self) -> Option<SplitRecord> {
        let (placement, split_progress) = (self.keyspace.placement(), self.keyspace.split_progress());
        (placement.sharding().splits() > 0 || self.split_history != SplitHistory::default())
            .then(|| SplitRecord { placement, split_history: self.split_history.clone(), split_progress })
    }

    pub(in crate::machine) fn set_split_record(
        &mut self,
        SplitRecord { split_history, split_progress, .. }: SplitRecord,
    ) {
        self.split_history = split_history;
        self.keyspace.set_split_progress(split_progress);
    }
}

fn put_optional<T>(out: &mut Vec<u8>, value: Option<T>, put: impl FnOnce(&mut Vec<u8>, T)) {
    out.put_u8(value.is_some().into());
    if let Some(value) = value {
        put(out, value);
    }
}

fn put_place(out: &mut Vec<u8>, (cluster, index): (ClusterId, Index)) {
    out.put_u128_le(cluster.get());
    out.put_u64_le(index.0);
}

pub(crate) fn put_founders(out: &mut impl BufMut, founders: ChildFounders) {
    for id in founders {
        out.put_u64_le(id);
    }
}

pub(crate) fn parse_founders(reader: &mut Reader) -> Result<ChildFounders, Malformed> {
    let mut founders = ChildFounders::default();
    for id in &mut founders {
        *id = reader.u64()?;
    }
    Ok(founders)
}

fn flag(reader: &mut Reader) -> Result<bool, Malformed> {
    match reader.u8()? {
        flag @ (0 | 1) => Ok(flag == 1),
        _ => Err(Malformed("a flag of the split is neither 0 nor 1")),
    }
}

fn optional<T>(
    reader: &mut Reader,
    parse: impl FnOnce(&mut Reader) -> Result<T, Malformed>,
) -> Result<Option<T>, Malformed> {
    if flag(reader)? { parse(reader).map(Some) } else { Ok(None) }
}

fn cluster(reader: &mut Reader) -> Result<ClusterId, Malformed> {
    ClusterId::new(reader.u128()?).ok_or(Malformed("a split names cluster 0"))
}

fn place(reader: &mut Reader) -> Result<(ClusterId, Index), Malformed> {
    Ok((cluster(reader)?, Index(reader.u64()?)))
}

impl SplitRecord {
    pub(crate) fn placement(&self) -> Placement {
        self.placement
    }

    pub(crate) fn digest(&self) -> u64 {
        self.to_bytes().iter().fold(0, |sum, byte| mix(sum ^ u64::from(*byte)))
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let SplitHistory { attempt, following, ancestors, takeover } = &self.split_history;
        let mut out = vec![self.placement.group()];
        out.put_u16_le(self.placement.sharding().code());
        put_optional(&mut out, *attempt, |out, Attempt { index, child, founders, commit }| {
            out.put_u64_le(index.0);
            out.put_u8(child);
            put_founders(out, founders);
            put_optional(out, commit, put_place);
        });
        put_optional(&mut out, *following, |out, Following { parent, position, child, is_abandoned }| {
            out.put_u128_le(parent.get());
            out.put_u64_le(position.term.0);
            out.put_u64_le(position.index.0);
            out.put_slice(&[child, is_abandoned.into()]);
        });
        out.put_u8(ancestors.len() as u8);
        for ancestor in ancestors {
            put_place(&mut out, *ancestor);
        }
        put_optional(&mut out, *takeover, |out, index| out.put_u64_le(index.0));
        put_optional(
            &mut out,
            self.split_progress,
            |out, (SplitProgress { stage, next_slice_ms }, halves)| {
                let (stage, tables) = match stage {
                    SplitStage::Counting => (0, 0),
                    SplitStage::Keeping => (1, 0),
                    SplitStage::Trimming(tables) => (2, tables),
                };
                out.put_u8(stage);
                out.put_u16_le(tables);
                out.put_u64_le(next_slice_ms);
                put_optional(out, halves, |out, Halves { first_upper_slot, counted_tables, upper_keys }| {
                    out.put_u16_le(first_upper_slot);
                    out.put_u16_le(counted_tables);
                    out.put_u64_le(upper_keys);
                });
            },
        );
        out
    }

    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(Bytes::copy_from_slice(bytes));
        let (group, code) = (reader.u8()?, reader.u16()?);
        let placement = Sharding::of_code(code.into()).and_then(|sharding| sharding.placement(group));
        let placement = placement.ok_or(Malformed("there is no such group"))?;
        let attempt = optional(&mut reader, |reader| {
            Ok(Attempt {
                index: Index(reader.u64()?),
                child: reader.u8()?,
                founders: parse_founders(reader)?,
                commit: optional(reader, place)?,
            })
        })?;
        let following = optional(&mut reader, |reader| {
            let (parent, position) =
                (cluster(reader)?, Position::new(Term(reader.u64()?), Index(reader.u64()?)));
            Ok(Following { parent, position, child: reader.u8()?, is_abandoned: flag(reader)? })
        })?;
        let ancestors = (0..reader.u8()?).map(|_| place(&mut reader)).collect::<Result<_, _>>()?;
        let takeover = optional(&mut reader, |reader| reader.u64().map(Index))?;
        let split_progress = optional(&mut reader, parse_progress)?;
        reader.end()?;
        let is_possible = |following: Following| {
            following.is_abandoned
                || attempt.is_some_and(|attempt| attempt.child == following.child && attempt.commit.is_none())
        };
        if !following.is_none_or(is_possible) {
            return Err(Malformed("a group follows a parent that prepares no such split"));
        }
        Ok(Self {
            placement,
            split_history: SplitHistory { attempt, following, ancestors, takeover },
            split_progress,
        })
    }
}

fn parse_progress(reader: &mut Reader) -> Result<(SplitProgress, Option<Halves>), Malformed> {
    let stage = match (reader.u8()?, reader.u16()?) {
        (0, 0) => SplitStage::Counting,
        (1, 0) => SplitStage::Keeping,
        (2, tables) => SplitStage::Trimming(tables),
        _ => return Err(Malformed("a split has an unknown stage")),
    };
    let split_progress = SplitProgress { stage, next_slice_ms: reader.u64()? };
    let halves = optional(reader, |reader| {
        Ok(Halves {
            first_upper_slot: reader.u16()?,
            counted_tables: reader.u16()?,
            upper_keys: reader.u64()?,
        })
    })?;
    Ok((split_progress, halves))
}
