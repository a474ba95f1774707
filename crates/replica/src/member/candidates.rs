//! The servers that wait to become members, as the leader knows them. They are called *candidates* here,
//! which has nothing to do with elections.

use std::collections::BTreeMap;

use quorate_raft::NodeId;
use quorate_storage::Incarnation;

use super::Member;

/// The most servers that are remembered.
const CANDIDATES_MAX: usize = 64;
/// Milliseconds after which a silent server is forgotten.
const CANDIDATE_MS: u64 = 5_000;

/// A server that waits to be added or rebuilt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    /// The incarnation of the server's data directory.
    pub(crate) incarnation: Incarnation,
    /// The server's address for other servers, according to itself.
    pub(crate) address: Box<str>,
    /// When the server last sent a message, in milliseconds of this leader's uptime.
    pub(crate) heard_ms: u64,
}

/// The servers that have recently announced that they want to become members.
#[derive(Debug, Default)]
pub(super) struct Candidates {
    by_id: BTreeMap<NodeId, Candidate>,
}

impl Candidates {
    /// Remembers a server. If there are too many, new ones are ignored.
    pub(super) fn hear(&mut self, id: NodeId, candidate: Candidate) {
        let now_ms = candidate.heard_ms;
        self.by_id.retain(|_, known| now_ms.saturating_sub(known.heard_ms) < CANDIDATE_MS);
        if self.by_id.len() < CANDIDATES_MAX || self.by_id.contains_key(&id) {
            self.by_id.insert(id, candidate);
        }
    }
}

impl Member {
    pub(crate) fn hear_candidate(&mut self, id: NodeId, incarnation: Incarnation, address: Box<str>) {
        let heard_ms = self.group.uptime_ms;
        self.candidates.hear(id, Candidate { incarnation, address, heard_ms });
    }

    /// The servers that are currently waiting.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = (NodeId, &Candidate)> {
        let now_ms = self.group.uptime_ms;
        let is_new = move |candidate: &Candidate| now_ms.saturating_sub(candidate.heard_ms) < CANDIDATE_MS;
        let by_id = self.candidates.by_id.iter().map(|(id, candidate)| (*id, candidate));
        by_id.filter(move |(_, candidate)| is_new(candidate))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_servers_make_room_for_others() {
        let mut candidates = Candidates::default();
        let mut hear = |id: u64, heard_ms: u64| {
            let candidate = Candidate { incarnation: Incarnation(id), address: "".into(), heard_ms };
            candidates.hear(NodeId::new(id).unwrap(), candidate);
            candidates.by_id.len()
        };
        for id in 1..=CANDIDATES_MAX as u64 + 1 {
            assert_eq!(hear(id, 10), CANDIDATES_MAX.min(id as usize));
        }
        assert_eq!(hear(1, 11), CANDIDATES_MAX, "a known server is updated");
        assert_eq!(hear(1_000, 10 + CANDIDATE_MS), 2);
    }
}
