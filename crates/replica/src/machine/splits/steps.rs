//! Encodes and decodes the steps of a split.
//!
//! | kind | then |
//! |---|---|
//! | 1, prepare | the code of the sharding after the split (2), the founders (7 × 8) |
//! | 2, commit | the attempt (8), the child's cluster id (16), the index that the child has followed (8) |
//! | 3, cancel | the attempt (8) |
//! | 4, release | the attempt (8) |
//! | 5, choose | the code of the sharding (2) |

use bytes::{BufMut, BytesMut};
use quorate_keyspace::Sharding;
use quorate_raft::Index;
use quorate_storage::ClusterId;

use super::{SplitStep, parse_founders, put_founders};
use crate::bytes_read::{Malformed, Reader};

const PREPARE: u8 = 1;
const COMMIT: u8 = 2;
const CANCEL: u8 = 3;
const RELEASE: u8 = 4;
const CHOOSE: u8 = 5;

pub(crate) fn put(out: &mut BytesMut, step: &SplitStep) {
    let (kind, attempt) = match *step {
        SplitStep::Choose(sharding) => {
            out.put_u8(CHOOSE);
            return out.put_u16_le(sharding.code());
        }
        SplitStep::Prepare { after, founders } => {
            out.put_u8(PREPARE);
            out.put_u16_le(after.code());
            return put_founders(out, founders);
        }
        SplitStep::Commit { attempt, .. } => (COMMIT, attempt),
        SplitStep::Cancel { attempt } => (CANCEL, attempt),
        SplitStep::Release { attempt } => (RELEASE, attempt),
    };
    out.put_u8(kind);
    out.put_u64_le(attempt.0);
    if let SplitStep::Commit { cluster, followed, .. } = step {
        out.put_u128_le(cluster.get());
        out.put_u64_le(followed.0);
    }
}

pub(crate) fn parse(reader: &mut Reader) -> Result<SplitStep, Malformed> {
    match reader.u8()? {
        CHOOSE => Ok(SplitStep::Choose(sharding(reader)?)),
        PREPARE => Ok(SplitStep::Prepare { after: sharding(reader)?, founders: parse_founders(reader)? }),
        COMMIT => Ok(SplitStep::Commit {
            attempt: Index(reader.u64()?),
            cluster: ClusterId::new(reader.u128()?).ok_or(Malformed("a split into cluster 0"))?,
            followed: Index(reader.u64()?),
        }),
        CANCEL => Ok(SplitStep::Cancel { attempt: Index(reader.u64()?) }),
        RELEASE => Ok(SplitStep::Release { attempt: Index(reader.u64()?) }),
        _ => Err(Malformed("an unknown step of a split")),
    }
}

fn sharding(reader: &mut Reader) -> Result<Sharding, Malformed> {
    Sharding::of_code(reader.u16()?.into()).ok_or(Malformed("there is no such sharding"))
}
