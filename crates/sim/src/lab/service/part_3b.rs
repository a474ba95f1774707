//! Part 3B of the tests of MIT 6.5840: the service with snapshots. The MIT course checks the log at the end
//! of each round. We check the log after every event.

use crate::checks::history::Condition;
use bytes::Bytes;
use quorate_raft::{Index, Node};

use crate::checks::history::{Action, Outcome};
use crate::invariants::Violation;
use crate::lab::raft::checks::demand;
use crate::lab::service::cluster::{LOG_BYTES_MAX, LogLimits, Service};
use crate::lab::service::load::Load;
use crate::lab::service::part_3a;
use crate::lab::{Figure, Verdict};
use crate::world::ClientIndex;
use crate::world::schedule::SECOND;

/// The course allows a log of eight times its `maxraftstate`.
const LOG_LAB_MAX: u64 = 8_000;

/// The limits of the log's size. Ours are half of the course's limit at the points at which the course
/// measures, and `ever` bytes at any time.
const fn logs(ever: u64) -> LogLimits {
    LogLimits { log_bytes_max: LOG_BYTES_MAX, lab: LOG_LAB_MAX, ours: LOG_LAB_MAX / 2, ever }
}

/// Writes a unique value and returns it.
fn put(service: &mut Service, clerk: ClientIndex, key: &str) -> Result<Bytes, Violation> {
    let value = service.token(clerk);
    let action = Action::Put { value: value.clone(), condition: Condition::Always, get: false };
    let outcome = service.call(clerk, Bytes::from(key.to_owned()), action)?;
    demand(outcome == Outcome::Ok, || format!("a put of {key} gave {outcome}"))?;
    Ok(value)
}

fn must_read(service: &mut Service, clerk: ClientIndex, key: &str, value: &Bytes) -> Result<(), Violation> {
    let read = service.call(clerk, Bytes::from(key.to_owned()), Action::Get)?;
    demand(read == Outcome::Value(value.clone()), || format!("{key} is {read}, not {}", value.escape_ascii()))
}

/// One server is cut off until the others no longer have the entries that it needs. Then it is needed for the
/// majority.
pub(crate) fn rpc(seed: u64) -> Verdict {
    const LAGS: usize = 2;
    let mut service = Service::of_logs(3, false, Some(logs(4_000)), seed)?;
    let all = service.clerk_of_all();
    let a = put(&mut service, all, "a")?;
    must_read(&mut service, all, "a", &a)?;
    service.partition(&[0, 0, 1]);
    let majority = service.clerk(&[0, 1]);
    let mut numbers = Vec::new();
    for number in 0..50 {
        numbers.push(put(&mut service, majority, &number.to_string())?);
    }
    service.run_for(SECOND)?;
    let b = put(&mut service, majority, "b")?;
    service.look_at_logs();
    let index_of = |service: &Service, host, index: fn(&Node) -> Index| service.raft(host).map(index);
    let last = index_of(&service, LAGS, |node| node.last().index);
    let gone = (0..LAGS).map(|host| index_of(&service, host, |node| node.base().index)).min().flatten();
    demand(gone > last, || {
        format!("{last:?} is the last entry on n3, but the logs of the others begin after {gone:?}")
    })?;
    let received = service.world.counts().received;
    service.partition(&[0, 1, 0]);
    let other = service.clerk(&[0, LAGS]);
    let began = service.now();
    let c = put(&mut service, other, "c")?;
    let served = service.now() - began;
    put(&mut service, other, "d")?;
    for (key, value) in [("a", &a), ("b", &b), ("1", &numbers[1]), ("49", &numbers[49])] {
        must_read(&mut service, other, key, value)?;
    }
    let snapshot = index_of(&service, LAGS, |node| node.snapshot().index);
    let is_installed = snapshot >= gone && service.world.counts().received > received;
    demand(is_installed, || format!("n3 has caught up without a snapshot; its own is at {snapshot:?}"))?;
    service.heal();
    let e = put(&mut service, all, "e")?;
    for (key, value) in [("c", &c), ("e", &e), ("1", &numbers[1])] {
        must_read(&mut service, all, key, value)?;
    }
    // Our limit allows for an election with a split vote, and the transfer of the snapshot.
    service.check(vec![Figure::ms("served by the lagging server after, ms", served, 10_000, 1_500)])
}

/// Runs 200 rounds of two puts and two gets on one key. Neither the log nor the snapshot may grow.
pub(crate) fn size(seed: u64) -> Verdict {
    const SNAPSHOT_BYTES_MAX: u64 = 500;
    let mut service = Service::of_logs(3, false, Some(logs(4_000)), seed)?;
    let clerk = service.clerk_of_all();
    let mut largest = 0;
    for _ in 0..200 {
        for _ in 0..2 {
            let value = put(&mut service, clerk, "x")?;
            must_read(&mut service, clerk, "x", &value)?;
        }
        largest = largest.max(service.largest_snapshot());
    }
    let largest = Figure::new("largest snapshot, bytes", largest, SNAPSHOT_BYTES_MAX, 400).at_least(1);
    service.check(vec![largest])
}

/// A thousand appends must be as fast as without snapshots.
pub(crate) fn speed(seed: u64) -> Verdict {
    part_3a::thousand_appends(Service::of_logs(3, false, Some(logs(4_000)), seed)?)
}

pub(crate) fn recover(seed: u64) -> Verdict {
    Load { restarts: true, log_limits: Some(logs(4_000)), ..Load::calm(1, 5) }.run(seed)
}

pub(crate) fn recover_many_clients(seed: u64) -> Verdict {
    Load { restarts: true, log_limits: Some(logs(10_000)), ..Load::calm(20, 5) }.run(seed)
}

pub(crate) fn unreliable(seed: u64) -> Verdict {
    Load { is_unreliable: true, log_limits: Some(logs(4_000)), ..Load::calm(5, 5) }.run(seed)
}

pub(crate) fn unreliable_recover(seed: u64) -> Verdict {
    let load = Load { restarts: true, is_unreliable: true, ..Load::calm(5, 5) };
    Load { log_limits: Some(logs(4_000)), ..load }.run(seed)
}

pub(crate) fn unreliable_recover_partition(seed: u64) -> Verdict {
    let load = Load { restarts: true, is_unreliable: true, is_partitioned: true, ..Load::calm(5, 5) };
    Load { log_limits: Some(logs(6_000)), ..load }.run(seed)
}

pub(crate) fn unreliable_recover_partition_linearizable(seed: u64) -> Verdict {
    let load = Load { restarts: true, is_unreliable: true, is_partitioned: true, ..Load::calm(15, 7) };
    Load { has_random_keys: true, log_limits: Some(logs(8_000)), ..load }.run(seed)
}

/// This is no test of the course. The servers take no snapshots, so their logs must exceed the limits.
pub fn without_snapshots(seed: u64) -> Verdict {
    let limits = LogLimits { log_bytes_max: u64::MAX, ..logs(LOG_LAB_MAX) };
    let mut service = Service::of_logs(3, false, Some(limits), seed)?;
    let clerk = service.clerk_of_all();
    for _ in 0..100 {
        put(&mut service, clerk, "x")?;
    }
    service.check(Vec::new())
}
