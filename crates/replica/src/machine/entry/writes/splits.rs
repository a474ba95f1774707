//! Encodes and decodes the steps of a split.
//!
//! | kind | then |
//! |---|---|
//! | 1, prepare | the number of the child (1) |
//! | 2, commit | the attempt (8), the child's cluster id (16), the index that the child has followed (8) |
//! | 3, cancel | the attempt (8) |
//! | 4, release | the attempt (8) |

use bytes::{BufMut, BytesMut};
use quorate_raft::Index;
use quorate_storage::ClusterId;

use crate::bytes_read::{Malformed, Reader};
use crate::machine::splits::SplitStep;

const PREPARE: u8 = 1;
const COMMIT: u8 = 2;
const CANCEL: u8 = 3;
const RELEASE: u8 = 4;

pub(super) fn put(out: &mut BytesMut, step: &SplitStep) {
    let (kind, attempt) = match *step {
        SplitStep::Prepare { child } => return out.put_slice(&[PREPARE, child]),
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

pub(super) fn parse(reader: &mut Reader) -> Result<SplitStep, Malformed> {
    match reader.u8()? {
        PREPARE => Ok(SplitStep::Prepare { child: reader.u8()? }),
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
