//! The commands for which a split has rules of its own.

use std::collections::BTreeSet;

use quorate_resp::Frame;

use super::{Expected, Fate, Request, Sequel, Workload};
use crate::groups::text;
use crate::world::prng::Prng;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum Check {
    /// `KEYS` returns each list with a confirmed write, and none twice.
    Keys,
    /// A complete `SCAN` returns each list that had a confirmed write when the scan began.
    Scan,
    /// The transaction with this write does not run, because a watched key has changed.
    Aborted(u64),
}

impl Workload {
    pub(super) fn next_across_splits(&mut self, list: usize, prng: &mut Prng) -> Vec<Request> {
        let ok = Expected::Status("OK");
        let confirmed = self.writes.iter().filter(|(_, fate)| *fate == Fate::Confirmed);
        self.unlisted = confirmed.map(|(list, _)| self.lists[*list].0.clone()).collect();
        match prng.below(if self.is_parallel { 9 } else { 6 }) {
            6.. => {
                let mut requests = self.store_and_remove(prng);
                self.sequel = requests.pop().map(Sequel::Remove);
                requests
            }
            0 => vec![self.request_for_all("KEYS list*", Expected::AcrossSplits(Check::Keys))],
            1 => vec![self.scan("0")],
            2 | 3 => {
                self.sequel = Some(Sequel::Watched { list, has_failed: false });
                let watch = self.request(list, format!("WATCH {}", self.lists[list].0), ok);
                vec![watch, self.write(list, "", Expected::Written)]
            }
            // If the write is sent again, it must still run in the application's database.
            _ => {
                let selects = [1 - self.database, self.database].map(|number| format!("SELECT {number}"));
                let write = self.write(list, "", Expected::Written);
                [write].into_iter().chain(selects.map(|select| self.request_for_all(&select, ok))).collect()
            }
        }
    }

    pub(super) fn scan(&self, cursor: &str) -> Request {
        self.request_for_all(&format!("SCAN {cursor} COUNT 1000"), Expected::AcrossSplits(Check::Scan))
    }

    pub(super) fn end_watch(&mut self, list: usize, has_failed: bool) -> Vec<Request> {
        if has_failed {
            // Only the end of a transaction unwatches the keys whatever its answer is.
            return ["MULTI", "DISCARD"]
                .map(|it| self.request(list, it.to_owned(), Expected::Status("OK")))
                .into();
        }
        let number = self.writes.len() as u64;
        let mut requests = self.transaction(list, "EXEC".to_owned());
        requests[2].expected = Expected::AcrossSplits(Check::Aborted(number));
        requests
    }

    pub(super) fn check_across_splits(
        &mut self,
        check: Check,
        request: &Request,
        answer: &Frame,
    ) -> Result<(), String> {
        let (cursor, keys) = match (check, answer) {
            (Check::Aborted(number), Frame::Null) => {
                self.settle(number, Fate::Refused);
                return Ok(());
            }
            (Check::Keys, Frame::Array(keys)) => ("0".to_owned(), keys),
            (Check::Scan, Frame::Array(step))
                if let [Frame::Bulk(cursor), Frame::Array(keys)] = &step[..] =>
            {
                (text(cursor), keys)
            }
            _ => return Err(format!("{} is answered with {answer:?}", request.command)),
        };
        let names: BTreeSet<String> = keys.iter().filter_map(Frame::as_text).map(|key| text(key)).collect();
        self.unlisted.retain(|list| !names.contains(list));
        if names.len() < keys.len() {
            Err(format!("{} returns a key twice: {answer:?}", request.command))
        } else if cursor != "0" {
            self.sequel = Some(Sequel::Scan(cursor));
            Ok(())
        } else {
            self.unlisted
                .first()
                .map_or(Ok(()), |list| Err(format!("{} ends without {list}", request.command)))
        }
    }
}
