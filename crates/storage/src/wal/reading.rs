//! Chooses the segments that recovery reads.
//!
//! Segments that the snapshot covers are kept only for other servers. This server needs nothing of them,
//! because the header of the next segment repeats the vote. So if such a segment is damaged, the log is read
//! as if all covered segments had been deleted.

use quorate_raft::{HardState, Position};

use super::{IfMissing, OpenError, WalConfig};
use crate::disk::Disk;
use crate::record::{self, Body, HEADER_RECORD_BYTES, LogOffset, Record};
use crate::recovery::{Buffer, Damage, LogError, Recovered, Scan, Window};
use crate::segment::{last_run, segments};

/// Reads and checks the log without changing it; `None` if there is none. Calls `progress` with the size of
/// each segment it has read.
pub(crate) fn read_log(
    disk: &dyn Disk,
    config: &WalConfig,
    progress: &mut dyn FnMut(u64),
) -> Result<Option<Recovered>, OpenError> {
    let segments = segments(disk)?;
    let judged = read_run(disk, Scan::new(config), segments.split_at(last_run(&segments)), progress)
        .or_else(|error| read_after_damage(disk, config, &segments, &error).map(Some).ok_or(error))?;
    match (judged, config.if_missing) {
        (None, IfMissing::Refuse) => Err(missing(segments.is_empty()).into()),
        (judged, _) => Ok(judged),
    }
}

/// Reads the segments of `run`. The segments of `left_over` are to be deleted.
fn read_run(
    disk: &dyn Disk,
    mut scan: Scan,
    (left_over, run): (&[u64], &[u64]),
    progress: &mut dyn FnMut(u64),
) -> Result<Option<Recovered>, OpenError> {
    left_over.iter().for_each(|number| scan.left_over(*number));
    let mut buffer = Buffer::default();
    for number in run {
        let file = disk.open_to_read(&LogOffset::new(*number, 0).file())?;
        let mut window = Window::new(&*file, &mut buffer)?;
        scan.segment(*number, &mut window)?;
        progress(window.bytes());
    }
    Ok(scan.judge()?)
}

/// The log without the segments that the snapshot covers, if `error` concerns one of them and the rest of the
/// log is usable.
fn read_after_damage(
    disk: &dyn Disk,
    config: &WalConfig,
    segments: &[u64],
    error: &OpenError,
) -> Option<Recovered> {
    let file = damaged_file(error).filter(|_| config.snapshot != Position::ZERO)?;
    let damaged = LogOffset::segment_of(&file)?;
    let first = segments.iter().rposition(|number| *number > damaged && may_begin(disk, config, *number))?;
    let scan = Scan::new(config).after_damage();
    let recovered = read_run(disk, scan, segments.split_at(first), &mut |_| {}).ok()??;
    Some(Recovered { dropped: Some(file), hard_state: repeated_in(&recovered), ..recovered })
}

/// The term and the vote, which the header of the first remaining segment has repeated.
fn repeated_in(recovered: &Recovered) -> HardState {
    sabotage!(repeated_in());
    recovered.hard_state
}

/// The file that the disk has damaged. `None` for the other errors, which point to a mistake of the operator
/// or to a bug, so that the later segments cannot be trusted either.
fn damaged_file(error: &OpenError) -> Option<String> {
    match error {
        OpenError::Disk(error) => Some(error.file.clone()),
        OpenError::Log(LogError::Damaged(damage)) => Some(damage.at.file()),
        OpenError::Log(LogError::WrongLength { file, .. } | LogError::MissingSegment { file, .. }) => {
            Some(file.clone())
        }
        OpenError::Log(
            LogError::MissingSnapshot { .. }
            | LogError::NewerFormat { .. }
            | LogError::Foreign { .. }
            | LogError::Senseless { .. },
        )
        | OpenError::Write(_) => None,
    }
}

/// Whether this segment has a valid header, and the snapshot covers all entries before it.
fn may_begin(disk: &dyn Disk, config: &WalConfig, number: u64) -> bool {
    let mut bytes = [0; HEADER_RECORD_BYTES];
    let read =
        disk.open_to_read(&LogOffset::new(number, 0).file()).and_then(|file| file.read_at(0, &mut bytes));
    read.is_ok()
        && matches!(
            record::decode(&bytes, config.owner, number),
            Ok(Record { body: Body::Header(header), .. }) if header.last.index <= config.snapshot.index
        )
}

fn missing(is_empty: bool) -> LogError {
    let first = LogOffset::new(1, 0);
    let index = Position::ZERO.index.next();
    if is_empty {
        return LogError::MissingSegment { file: first.file(), index };
    }
    LogError::Damaged(Damage { at: first, synced: LogOffset::new(1, HEADER_RECORD_BYTES as u64), index })
}
