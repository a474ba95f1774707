//! The Raft consensus algorithm as a pure step function: [`Node::step`] takes one [`Input`] and returns the
//! [`Effects`] that the caller must carry out. It reads no clock, no random source, no disk and no network,
//! so the same inputs always produce the same effects.
//!
//! This page explains the protocol once, in the order of the files. Section numbers refer to Ongaro's thesis
//! (*Consensus: Bridging Theory and Practice*, 2014).
//!
//! # What the caller does
//!
//! After each step, the caller works through the fields of [`Effects`] in order:
//!
//! 1. Send `send_now`.
//! 2. Queue `persist` behind all earlier writes. Once it is **synced**, send its `send_after` and step
//!    [`Input::Persisted`] with its number.
//! 3. Replace the state machine by the snapshot of `install`, then apply the entries of `apply`.
//! 4. Answer `reads` once the state machine has applied the index that each one names.
//! 5. Download the snapshot of `fetch`.
//! 6. Read the entries of each `load` from the disk, and step [`Input::Loaded`].
//!
//! Sending and writing may overlap. Messages may be lost, repeated, delayed and reordered. Writes to the disk
//! must complete in the order of their numbers. A process that cannot sync must stop.
//!
//! # Types, messages and effects (`types`, `message`, `effects`)
//!
//! A [`Position`] identifies a log entry: its index, and the term in which a leader created it. Entries from
//! a peer are checked once and become a [`LogSlice`], a slice of a log without gaps. All other code relies on
//! that.
//!
//! A promise is a message that other nodes rely on even if this node crashes: a vote, an acknowledgement of
//! entries, or any message in a new term. It must not leave before the state behind it is durable. Therefore
//! the promise is stored **inside** the write that makes it durable ([`Persist::send_after`]), and the caller
//! cannot send it too early.
//!
//! # One step (`node`, `node_state`, `role`, `verdict`)
//!
//! A node has a role (follower, pre-candidate, candidate or leader) and a state that all roles share: term
//! and vote, log, pending writes, election timer. One function applies the term rule for all roles. A message
//! of a later term makes the node a follower in that term. A message of an earlier term is dropped, and its
//! sender learns the current term. At the end of a step, everything that must be written is combined into one
//! write.
//!
//! A peer may send anything. A message that makes no sense is dropped and counted ([`Node::dropped`]), and
//! never causes a panic. The node's own invariants are different: they are asserted in release builds too,
//! because a node with a corrupt state must stop.
//!
//! # Elections (`election`)
//!
//! A follower that hears nothing from a leader for an election timeout first asks whether it **could** win
//! (pre-vote, §9.6). This changes no terms. If a majority agrees, the node enters the next term, votes for
//! itself and requests votes. It sends the requests, and counts its own vote, only after that vote is
//! durable. A node votes once per term, and only for a candidate whose log is at least as complete as its own
//! (§3.6.1). Timeouts are random, so split votes end.
//!
//! Pre-votes and two more rules keep a node with a bad connection from deposing a working leader. A node that
//! still hears from its leader ignores candidates and their terms (§4.2.3). A leader that has not heard from
//! a majority for the longest election timeout steps down (§6.2).
//!
//! Two hints shorten the timeout, because waiting would not help. One is a closed connection to the leader
//! ([`Input::Unreachable`]): the rest of the timeout is still longer than a heartbeat interval, so a leader
//! that is alive can be heard first. The other is a rejected candidacy in the first term after a leader,
//! which is most likely a split vote.
//!
//! # Following (`follower`, `log`, `writes`)
//!
//! An append names the position that its entries follow. A follower that does not have this position rejects
//! the append, and suggests the highest position in its log that both logs could share. The leader does the
//! same with its own log, so one rejection skips a whole conflicting term on either side (§3.5). A follower
//! removes entries only from the first **real** conflict on. An old append that arrives late removes nothing.
//!
//! A position can be written twice, so an acknowledgement waits for the number of a write, never for a
//! position. If an entry is replaced while its write is pending, only the newer write makes the new entry
//! durable.
//!
//! A follower commits only what an append has proven to be equal to the leader's log. It applies committed
//! entries at once, even if its own sync is still pending, because a majority already has them.
//!
//! # Leading (`leader`, `progress`, `quorum`)
//!
//! A leader starts its term with a no-op entry. It can commit only entries of its own term by counting
//! copies; this also commits everything before them (§3.6.2 and figure 8 of the Raft paper). It sends entries
//! while its own disk still writes them, and counts itself only up to its own durable index.
//!
//! The leader sends one append at a time to a new follower until one is accepted (**probe**). After that,
//! appends follow each other without waiting, up to a limit of messages and bytes (**replicate**). If a
//! follower answers heartbeats but not an append, the leader sends an empty append to find out whether
//! entries were lost. A follower that cannot be reached costs only heartbeats.
//!
//! Most appends and heartbeats go only to as many followers as a majority needs, see `fan_out`.
//!
//! # Linearizable reads (`read`)
//!
//! The leader must prove that no other leader has committed anything newer. It notes its commit index and
//! starts a numbered **round** of heartbeats. When a majority has answered this round, a read may be served
//! at the noted index (§6.4). A read never joins a round whose messages have already left. Rounds overlap, so
//! a read waits for one round trip only. There are no leases, so reads do not depend on clocks.
//!
//! A follower asks the leader for a read index, and names its own term ([`Input::ReadFor`]). If that is the
//! leader's term and the two are a majority, the request takes the place of a round.
//!
//! Heartbeat answers also carry the follower's clocks. [`Node::clocks`] says what a majority of the clocks
//! shows. The caller uses the result for timestamps.
//!
//! # Members (`membership`, `change`)
//!
//! The set of members is a log entry, which counts as soon as it is in the log, committed or not. If the
//! entry is removed, the previous set counts again (§4.1). Snapshots contain the applied set.
//!
//! A change of voters takes two entries (joint consensus, §4.3). During the first, the old and the new voters
//! must both agree. Once it is committed, the leader appends the second, which contains only the new voters.
//! Any leader can do this, so a crash cannot leave a change half done. One change runs at a time. A learner
//! receives the log without a vote; a learner that is joining becomes a voter automatically when it has
//! caught up.
//!
//! Requests are accepted from any server, because a node with an old log may not know its leader yet. Answers
//! count only from members (§4.2.2). A server that a pending change removes may still be needed for an
//! election, so it may campaign (figure 4.6). A leader that is removed stays until the change is committed,
//! without counting itself, then transfers the leadership.
//!
//! Each member has an **info**, a few bytes that belong to the caller. If the info changes, the leader treats
//! the member as a different server that holds nothing yet.
//!
//! # Leadership transfer (`transfer`)
//!
//! The leader stops accepting proposals, waits until the chosen follower has its whole log, and tells it to
//! campaign at once (§3.10). This candidate skips the pre-vote, and marks its vote requests as part of a
//! transfer. Otherwise, the other nodes would reject the requests, because those nodes still hear from the
//! leader. If nothing happens for the longest election timeout, the leader continues. A follower can also
//! take the leadership unasked, with [`Input::Depose`] and [`Input::Campaign`].
//!
//! # Entries that are only on disk (`outline`, `load`)
//!
//! A log can be much larger than the memory. Entries are dropped from memory ([`Input::Forget`]) once they
//! are committed and on disk, and a restart keeps only the end of the log ([`Restored`]). The position before
//! the first entry in memory is the **base** of the log. Of the earlier entries, the node keeps an
//! [`Outline`] with their terms, which is enough for elections and for comparing logs.
//!
//! If a follower or the node's own state machine needs such entries, the node asks its caller to read them
//! ([`Load`]). The answer may be late, so each entry in it is checked against the outline.
//!
//! # Snapshots (`snapshot`, `log`)
//!
//! The log cannot grow without limit. Once the caller has a durable snapshot of its state machine,
//! [`Input::Compact`] removes the entries that the snapshot covers (§5). The position before the first
//! remaining entry is the **start** of the log.
//!
//! If the next entry for a follower is gone, the leader offers its newest snapshot instead. The offer
//! contains only a position. The follower's caller downloads the data ([`Effects::fetch`]), makes it durable
//! and steps [`Input::Install`]. The node then replaces its log by the snapshot, unless its log has caught up
//! in the meantime.
//!
//! A snapshot is a separate file and becomes durable before the log refers to it. After a crash, the snapshot
//! may therefore be ahead of the log; recovery then starts a new log at the snapshot ([`Restored`]).
//!
//! # Other modules
//!
//! | module | content |
//! |---|---|
//! | `input` | everything that the caller can tell a node |
//! | `limits` | the timeouts and limits of a node |
//! | `fan_out` | which followers get new entries at once |
//! | `keepalive` | the messages that another thread sends while the caller applies a long entry |
//! | `clocks` | the voters' clocks, from which the caller computes the replicated time |
//! | `prng` | the random numbers for election timeouts |
//! | `state_encoder` | a node's state as numbers, for the simulator's exhaustive search |
//! | `sabotage` | deliberate bugs, which the simulator must find |
//!
//! # Not included
//!
//! - **Priorities among candidates.** Any up-to-date voter can become leader.
//! - **Byzantine faults.** A wrong message never stops a node, but a peer that lies consistently can corrupt
//!   the cluster.

#![forbid(unsafe_code)]

/// Lets a deliberate bug change the function that starts with this line, see `sabotage.rs`. Without the
/// feature `sabotage` the line compiles to nothing, so a reader can skip it.
#[macro_export]
#[doc(hidden)]
#[allow(clippy::crate_in_macro_def, reason = "each crate has its own `sabotage.rs`")]
macro_rules! sabotage {
    ($wrong:ident($($argument:expr),*)) => {
        #[cfg(feature = "sabotage")]
        if let Some(wrong) = crate::sabotage::$wrong($($argument),*) {
            return wrong;
        }
    };
}

mod change;
mod clocks;
mod effects;
mod election;
mod fan_out;
mod follower;
mod input;
mod keepalive;
mod leader;
mod limits;
mod load;
mod log;
mod membership;
mod message;
mod node;
mod node_state;
mod outline;
mod prng;
mod progress;
mod quorum;
mod read;
mod role;
#[cfg(feature = "sabotage")]
pub mod sabotage;
mod snapshot;
#[cfg(feature = "sabotage")]
mod state_encoder;
mod transfer;
mod types;
mod verdict;
mod writes;

pub use clocks::{ClockReading, Clocks};
pub use effects::*;
pub use input::*;
pub use keepalive::Keepalive;
pub use limits::*;
pub use membership::{MEMBER_INFO_BYTES_MAX, MEMBERS_MAX, MalformedMembership, Membership};
pub use message::*;
pub use node::*;
pub use outline::Outline;
pub use progress::{Progress, ProgressState};
pub use quorum::{joint_majority, majority};
pub use role::Role;
pub use types::*;
pub use verdict::{DropReason, Dropped};
