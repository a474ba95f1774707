//! Exhaustive search: a few real `quorate_raft::Node`s, usually three, and **every** order in which timeouts,
//! messages, syncs, crashes and proposals can happen within bounds. A *node* is the Raft state machine of one
//! server.
//!
//! The module `world` draws single random runs; this module tries all runs, but only for elections and
//! replication. In searches that were started by hand, up to 7 million states (three terms) were explored
//! without a violation. Figure 8 of the Raft paper takes four terms, so only the random runs reach it.
//!
//! # Events
//!
//! - The election timer of a node expires, or the heartbeat timer of a leader ticks.
//! - A message in flight arrives. Messages have no order, can be duplicated, and may never arrive.
//! - The oldest write of a node is synced.
//! - A node crashes and restarts from its synced data.
//! - A leader gets a proposal or a read. A follower gets a read, and asks any node for a read index.
//! - A node takes a snapshot of everything it has applied and compacts its log, or receives a snapshot that
//!   it requested.
//!
//! # Why the search is finite
//!
//! - [`Bounds`] limits terms, crashes, proposals, heartbeats, duplicates, reads and compactions.
//! - Equal messages in flight count as one.
//! - The search decides when an election timeout expires. The times at which a leader has heard from its
//!   followers distinguish two states only if they affect a decision ([`quorate_raft::Node::encode_state`]).
//! - States that differ only in the ids of the nodes count as one state. (A `Node` depends on the order of
//!   ids only for the order of the messages of one step, and messages have no order here.)
//! - A message that its receiver will certainly ignore is removed.
//! - With [`Bounds::granted_pre_votes`], a node can get its pre-votes at any time. A pre-vote does not change
//!   the node that grants it, so this shortcut only adds runs, and hides no violation.
//!
//! # Checks after every event
//!
//! The five properties of figure 3 of the Raft paper (`judge`), no stale reads, no message that a correct
//! node drops as a violation of the protocol, and the assertions of the nodes.

mod catalog;
mod judge;
mod local;
mod search;
mod start;

use std::fmt;

pub use start::Start;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bounds {
    pub start: Start,
    /// The highest term in which a node may start an election.
    pub terms: u64,
    /// The most crashes of all nodes together.
    pub crashes: u8,
    pub proposals: u8,
    pub heartbeats: u8,
    /// The most messages that arrive twice.
    pub duplicates: u8,
    pub reads: u8,
    pub follower_reads: u8,
    /// The most reads at a server that has the id of a follower, but has been replaced. Such a server hears
    /// nothing more, so it stays in the term of the leader that it asks.
    pub replaced_reads: u8,
    /// The most snapshots of all nodes together.
    pub compactions: u8,
    /// States with more messages in flight are counted but not searched. With a limit, messages can be lost.
    pub in_flight: usize,
    /// The maximum number of unsynced writes of a node. If there are more, the oldest are synced at once.
    pub writes_waiting: usize,
    /// If set, a node can be granted its pre-votes at any time, without an exchange of messages.
    pub granted_pre_votes: bool,
    /// The search stops after this many states.
    pub states_max: usize,
}

impl Bounds {
    /// Two terms and immediate syncs, without crashes, proposals or other optional events. Each search adds
    /// the events that it examines.
    pub const CALM: Self = Self {
        start: Start::Empty,
        terms: 2,
        crashes: 0,
        proposals: 0,
        heartbeats: 0,
        duplicates: 0,
        reads: 0,
        follower_reads: 0,
        replaced_reads: 0,
        compactions: 0,
        in_flight: usize::MAX,
        writes_waiting: 0,
        granted_pre_votes: true,
        states_max: 1_000_000,
    };
}

/// Bounds that are too large for the tests. Each search takes minutes and up to half a gigabyte.
pub fn by_hand() -> [Bounds; 6] {
    let calm = Bounds { states_max: 40_000_000, ..Bounds::CALM };
    [
        Bounds { heartbeats: 1, ..calm.clone() },
        Bounds { crashes: 1, proposals: 1, ..calm.clone() },
        Bounds { crashes: 1, writes_waiting: 1, ..calm.clone() },
        Bounds { compactions: 1, crashes: 1, ..calm.clone() },
        Bounds { compactions: 1, writes_waiting: 1, ..calm.clone() },
        Bounds { terms: 3, ..calm },
    ]
}

/// Reads at followers together with other events, within bounds that are too large for the tests.
pub fn reads_by_hand() -> [Bounds; 3] {
    let read = Bounds { start: Start::Led, follower_reads: 1, states_max: 40_000_000, ..Bounds::CALM };
    [
        Bounds { reads: 1, proposals: 1, ..read.clone() },
        Bounds { crashes: 1, duplicates: 1, ..read.clone() },
        Bounds { terms: 3, ..read },
    ]
}

/// The deliberate bugs that make a read stale, each with bounds within which it shows.
pub fn read_bugs() -> [(&'static str, Bounds); 7] {
    let led = Bounds { start: Start::Led, states_max: 5_000_000, ..Bounds::CALM };
    let at_follower = Bounds { follower_reads: 1, ..led.clone() };
    [
        ("request-of-other-term", at_follower.clone()),
        ("request-confirms-round", Bounds { reads: 1, ..at_follower.clone() }),
        ("request-before-own-commit", Bounds { start: Start::Empty, ..at_follower.clone() }),
        ("request-without-majority", Bounds { start: Start::InMinority, ..at_follower.clone() }),
        ("request-by-incoming", Bounds { start: Start::InJointMinority, ..at_follower }),
        ("request-of-replaced-server", Bounds { replaced_reads: 1, ..led.clone() }),
        ("answer-confirms-next-round", Bounds { reads: 2, ..led }),
    ]
}

/// A deliberate bug in the node or in the code around it, to show that the search can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sabotage {
    /// A crash loses the vote but not the term.
    ForgetsVote,
    /// A crash loses the synced log.
    ForgetsLog,
    /// A crash loses the snapshot and the log.
    ForgetsSnapshot,
    /// Messages that must wait for a sync are sent before it.
    AnswersBeforeSync,
    /// The node is told that a write is synced when it is only queued.
    ReportsBeforeSync,
    /// A bug of `quorate_raft::sabotage`.
    Named(&'static str),
}

/// A violated property and the shortest sequence of events that leads to it.
#[derive(Clone, Debug)]
pub struct Violation {
    pub claim: String,
    /// One line per event, from the start. No shorter sequence shows the violation.
    pub trace: Vec<String>,
}

#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The number of distinct states of the whole cluster. States that differ only in node ids count once.
    pub states: usize,
    /// Events tried.
    pub transitions: u64,
    /// The largest number of events from the start to a state.
    pub depth: usize,
    /// The number of distinct states of a single node, including its disk and queued writes.
    pub node_states: usize,
    /// The number of distinct messages.
    pub messages: usize,
    /// States that were not searched because of [`Bounds::in_flight`] or because a node was beyond
    /// [`Bounds::terms`].
    pub cut: usize,
    /// The highest term that had a leader.
    pub terms_led: u64,
    /// The length of the longest committed log.
    pub committed: usize,
    pub reads_confirmed: u64,
    /// Snapshots received and installed.
    pub installed: u64,
    /// Whether all states within the bounds were searched.
    pub is_complete: bool,
    /// The first violation. It ends the search.
    pub violation: Option<Violation>,
}

pub fn run(bounds: &Bounds) -> Report {
    search::search(bounds, None)
}

/// Searches all states within the bounds, with a deliberate bug switched on.
pub fn run_sabotaged(bounds: &Bounds, sabotage: Sabotage) -> Report {
    quorate_raft::sabotage::turn_on(if let Sabotage::Named(bug) = sabotage { Some(bug) } else { None });
    let report = search::search(bounds, Some(sabotage));
    quorate_raft::sabotage::turn_on(None);
    report
}

impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { terms, crashes, proposals, heartbeats, duplicates, reads, compactions, in_flight, .. } =
            self;
        write!(
            f,
            "{}, terms ≤ {terms}, {crashes} crashes, {proposals} proposals, {heartbeats} heartbeats, ",
            self.start
        )?;
        write!(f, "{duplicates} duplicates, {reads} reads, {compactions} compactions, ")?;
        if self.follower_reads + self.replaced_reads > 0 {
            write!(
                f,
                "{} reads at followers, {} at replaced servers, ",
                self.follower_reads, self.replaced_reads
            )?;
        }
        if *in_flight < usize::MAX {
            write!(f, "{in_flight} messages in flight, ")?;
        }
        if self.writes_waiting < usize::MAX {
            write!(f, "{} writes waiting, ", self.writes_waiting)?;
        }
        f.write_str(if self.granted_pre_votes { "pre-votes granted" } else { "real pre-votes" })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { states, transitions, depth, node_states, messages, terms_led, committed, .. } = self;
        let extent = if self.is_complete { "all" } else { "not all" };
        writeln!(
            f,
            "{states} states ({extent} within the bounds), {transitions} events tried, depth {depth}"
        )?;
        write!(f, "{node_states} states of one node, {messages} messages, terms led up to {terms_led}, ")?;
        write!(f, "up to {committed} entries committed, {} reads confirmed, ", self.reads_confirmed)?;
        write!(f, "{} snapshots installed", self.installed)?;
        if self.cut > 0 {
            write!(f, ", {} states beyond the bounds", self.cut)?;
        }
        if let Some(Violation { claim, trace }) = &self.violation {
            write!(f, "\nVIOLATION after {} events: {claim}", trace.len())?;
            for line in trace {
                write!(f, "\n  {line}")?;
            }
        }
        Ok(())
    }
}
