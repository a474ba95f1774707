//! The properties that must hold after every event, one per file. After an event, only the properties that it
//! can have affected are checked. "Thesis" is Ongaro's dissertation on Raft.
//!
//! | file | property |
//! |---|---|
//! | `election_safety` | one leader per term (thesis, figure 3.2) |
//! | `log_matching` | one position identifies one entry and everything before it (thesis, figure 3.2) |
//! | `leader_completeness` | a leader holds everything that was committed before its term (thesis, figure 3.2) |
//! | `committed` | committed entries never change and are on the disks of a majority (thesis §3.6) |
//! | `state_machine` | equal applied indexes, equal states (thesis, figure 3.2) |
//! | `false_alarm` | no correct server is reported as different |
//! | `members` | majorities of successive memberships overlap (thesis §4, §3.10) |
//! | `monotonic` | commit index, applied index, term and vote never go back (thesis §3.8) |
//! | `promise` | votes, acknowledgements and terms are durable before they are sent (thesis §3.8) |
//! | `mod` (violation `recovery`) | a disk returns everything that was synced (thesis §3.8) |
//! | `replicated_time` | replicated time passes as true time does, so no deadline is early or late |
//! | `time_handover` | a leader does not leave the cluster while it alone knows the replicated time |
//! | `amnesia` | no server counts replies of a server that has lost its data directory |
//! | `steady` | no election without a reason; a slow disk is no reason |
//! | `format_level` | a cluster is founded at the newest level, and a server can return to the previous release |
//! | `answered` | every request gets a reply in time |
//! | `exactly_once` | every acknowledged write takes effect once (thesis §6.3) |
//! | `connection_order` | commands of a connection take effect in the order sent |

pub mod amnesia;
pub mod answered;
pub mod committed;
pub mod connection_order;
pub mod election_safety;
pub mod exactly_once;
pub mod false_alarm;
pub mod format_level;
pub mod leader_completeness;
pub mod log_matching;
pub mod members;
pub mod monotonic;
pub mod promise;
pub mod replicated_time;
pub mod state_machine;
pub mod steady;
pub mod time_handover;

use std::any::Any;
use std::fmt;

use quorate_raft::{Index, Membership, Node, Position, Restored, Role, Term, WriteId};
use quorate_replica::replica::DiskWrite;
use quorate_replica::wire::PeerEnvelope;

use crate::checks::ledger::{Chain, Ledger};
use crate::world::network::HostIndex;

/// A property that does not hold. It ends the run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub invariant: &'static str,
    pub details: String,
}

impl Violation {
    /// A panic of the code under test.
    pub(crate) fn of_panic(payload: &(dyn Any + Send)) -> Self {
        let text = payload.downcast_ref::<String>().cloned();
        let text = text.or_else(|| payload.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        Self { invariant: "panic", details: text.unwrap_or_else(|| "without a message".to_owned()) }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.details)
    }
}

pub(crate) fn violation(invariant: &'static str, details: String) -> Result<(), Violation> {
    Err(Violation { invariant, details })
}

/// A server after a step, as the checks see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct View {
    pub host: HostIndex,
    pub role: Role,
    pub term: Term,
    pub commit: Index,
    pub applied: Index,
    pub last: Index,
    pub digest: u64,
}

impl View {
    pub fn new(host: HostIndex, node: &Node, applied: Index, digest: u64) -> Self {
        Self {
            host,
            role: node.role(),
            term: node.term(),
            commit: node.commit(),
            applied,
            last: node.last().index,
            digest,
        }
    }
}

/// Prints `n2@5 leader commit=9 applied=8`, as in the traces.
impl fmt::Display for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, role, term, commit, applied, last, digest: _ } = self;
        write!(f, "n{}@{term} {role} last={last} commit={commit} applied={applied}", host + 1)
    }
}

/// All properties that are checked during the run.
#[derive(Debug)]
pub struct Invariants {
    pub ledger: Ledger,
    election_safety: election_safety::ElectionSafety,
    log_matching: log_matching::LogMatching,
    /// The end of each log before the current step of its server.
    before: Vec<Position>,
    pub committed: committed::Committed,
    leader_completeness: leader_completeness::LeaderCompleteness,
    pub members: members::Members,
    pub state_machine: state_machine::StateMachineSafety,
    monotonic: monotonic::Monotonic,
    pub replicated_time: replicated_time::ReplicatedTime,
    pub time_handover: time_handover::TimeHandover,
    pub steady: steady::Steady,
}

impl Invariants {
    /// Creates the checks for a new cluster in which all servers are founders.
    pub fn new(hosts: usize) -> Self {
        Self::founded_by(hosts, hosts)
    }

    /// The first `founders` servers found the cluster; the others may join later.
    pub fn founded_by(founders: usize, hosts: usize) -> Self {
        Self {
            members: members::Members::new(founders),
            time_handover: time_handover::TimeHandover::new(hosts),
            before: vec![Position::ZERO; hosts],
            ledger: Ledger::new(hosts),
            election_safety: election_safety::ElectionSafety::default(),
            log_matching: log_matching::LogMatching::default(),
            committed: committed::Committed::default(),
            leader_completeness: leader_completeness::LeaderCompleteness::new(hosts),
            state_machine: state_machine::StateMachineSafety::default(),
            monotonic: monotonic::Monotonic::new(hosts),
            replicated_time: replicated_time::ReplicatedTime::new(hosts),
            steady: steady::Steady::default(),
        }
    }

    /// The logs begin behind this position, because the cluster is restored from a backup.
    pub fn begin_behind(&mut self, position: Position) {
        self.ledger.begin_behind(position);
        self.committed.begin_behind(position.index);
        self.state_machine.begin_behind(position.index);
    }

    /// Called before a server takes a step. Its writes and messages are reported next.
    pub fn steps(&mut self, host: HostIndex) {
        self.before[host] = self.ledger.host(host).log.last();
    }

    /// Checks a write that a server hands to its disk.
    pub fn wrote(&mut self, host: HostIndex, write: &DiskWrite) -> Result<(), Violation> {
        let before = self.ledger.host(host).hard_state;
        let base = match write.reset_to.map(|position| (position, self.committed.chain_at(position.index))) {
            None => Chain::default(),
            Some((_, Some(chain))) => chain,
            Some((position, None)) => {
                let details =
                    format!("n{} begins its log after {position}, which is not committed", host + 1);
                return violation("log", details);
            }
        };
        if !self.ledger.wrote(host, write, base) {
            return violation("log", format!("n{} wrote entries with a gap", host + 1));
        }
        monotonic::check_hard_state(host, before, self.ledger.host(host).hard_state)?;
        self.log_matching.wrote(host, &write.entries, &self.ledger.host(host).log)?;
        self.members.wrote(host, write, &self.ledger.host(host).log)
    }

    pub fn synced(&mut self, host: HostIndex, through: WriteId) {
        self.ledger.synced(host, through);
    }

    /// Checks the state that a server's disk has returned at a start.
    pub fn restarted(&mut self, host: HostIndex, restored: &Restored) -> Result<(), Violation> {
        self.monotonic.restarted(host);
        self.leader_completeness.restarted(host);
        match self.ledger.restarted(host, restored, |index| self.committed.chain_at(index)) {
            Ok(()) => Ok(()),
            Err(details) => violation("recovery", format!("n{}: {details}", host + 1)),
        }
    }

    pub fn sends(&self, host: HostIndex, envelope: &PeerEnvelope) -> Result<(), Violation> {
        members::hands_over(host, envelope, &self.ledger, self.before[host])?;
        promise::check(host, self.ledger.host(host), envelope)
    }

    /// Called after each step and its writes. The state is checked separately, after the new entries are
    /// applied.
    pub fn stepped(&mut self, view: View) -> Result<(), Violation> {
        let log = &self.ledger.host(view.host).log;
        if log.last().index != view.last {
            return violation("log", format!("{view}: its writes end at {}", log.last()));
        }
        self.monotonic.stepped(view)?;
        self.election_safety.stepped(view)?;
        self.committed.stepped(view, &self.ledger, &self.members)?;
        let committed = self.committed.index();
        self.members.commit(log, view.commit);
        self.members.stepped(view, log, committed)?;
        self.leader_completeness.stepped(view, log, &self.committed)
    }

    /// Checks the membership that a server uses, which is the entry at `index`.
    pub fn acts_by(&self, host: HostIndex, index: Index, membership: &Membership) -> Result<(), Violation> {
        self.members.acts_by(host, (index, membership), &self.ledger.host(host).log)
    }

    /// Checks the timestamp of a committed entry.
    pub fn stamped(&mut self, position: Position, stamp_ms: u64) -> Result<(), Violation> {
        self.replicated_time.stamped(position, stamp_ms, &self.members)
    }
}
