//! Simulated applications, which write unique numbers to the side that accepts writes, and remember the
//! confirmed numbers.

use std::collections::BTreeSet;

use super::cluster::Cluster;
use super::source::Pair;

#[derive(Debug, Default)]
pub(super) struct Applications {
    last: u64,
    /// The numbers that the source has but no replica has yet, each with its position in the source's log.
    open: Vec<(u64, usize)>,
    pub(super) confirmed: BTreeSet<u64>,
}

impl Applications {
    pub(super) fn write(&mut self, cluster: &mut Cluster, old: &mut Pair, (now_ms, is_served): (u64, bool)) {
        self.last += 1;
        let number = self.last;
        let master = old.master();
        if master.accepts(now_ms) {
            master.log.push(number);
            self.open.push((number, master.log.len()));
        } else if master.is_paused(now_ms) && number.is_multiple_of(10) {
            // This write waits for the end of the pause. Other applications give up, and ask which side
            // serves.
            master.waiting.push(number);
        } else if cluster.has_taken_over() && is_served && cluster.push(now_ms, number) {
            self.confirmed.insert(number);
        }
    }

    /// Runs the writes that have waited for the end of a pause. Returns whether any write ran.
    pub(super) fn resume(&mut self, old: &mut Pair, now_ms: u64) -> bool {
        let master = old.master();
        let done = master.resume(now_ms);
        let length = master.log.len();
        self.open.extend(done.iter().map(|number| (*number, length)));
        !done.is_empty()
    }

    /// Confirms the numbers that a replica has, as `WAIT 1` does. `imported` is the position up to which an
    /// import has received the source's log.
    pub(super) fn confirm(&mut self, old: &Pair, imported: usize) {
        let end = old.confirmed(imported);
        let confirmed = &mut self.confirmed;
        self.open.retain(|(number, position)| {
            let is_open = *position > end;
            if !is_open {
                confirmed.insert(*number);
            }
            is_open
        });
    }

    /// Forgets the unconfirmed writes, because the applications' connections to the source have ended.
    pub(super) fn disconnect(&mut self) {
        self.open.clear();
    }
}
