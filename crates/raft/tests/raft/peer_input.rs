//! A peer may send anything. A node must neither panic nor lose what it has promised.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;
use quorate_raft::{
    Body, ClockReading, Config, Effects, Entry, Fetch, HardState, Index, Input, Limits, LogSlice, Malformed,
    Membership, Message, Node, NodeId, Payload, Position, ReadOutcome, ReadToken, Restored, Role, Round,
    Term, WriteId,
};

use crate::harness::node_id;

/// Mostly small numbers, so that they are often equal, and sometimes the highest ones.
fn number() -> impl Strategy<Value = u64> {
    prop_oneof![8 => 0..12_u64, 1 => Just(u64::MAX - 1), 1 => Just(u64::MAX)]
}

fn position() -> impl Strategy<Value = Position> {
    (number(), number()).prop_map(|(term, index)| Position::new(Term(term), Index(index)))
}

fn entry(position: Position) -> Entry {
    Entry { position, payload: Payload::Data(Bytes::from_static(b"x")) }
}

/// A run whose terms increase by these steps.
fn run() -> impl Strategy<Value = LogSlice> {
    (position(), proptest::collection::vec(0..3_u64, 0..5)).prop_filter_map("malformed", |(base, steps)| {
        let mut last = base;
        let mut entries = Vec::new();
        for step in steps {
            last = Position::new(Term(last.term.0.checked_add(step)?), Index(last.index.0.checked_add(1)?));
            entries.push(entry(last));
        }
        LogSlice::parse(base, entries).ok()
    })
}

fn body() -> impl Strategy<Value = Body> {
    let index = || number().prop_map(Index);
    let round = || number().prop_map(Round);
    prop_oneof![
        1 => position().prop_map(|last| Body::PreVote { last }),
        1 => any::<bool>().prop_map(|granted| Body::PreVoteReply { granted }),
        1 => (position(), any::<bool>()).prop_map(|(last, is_transfer)| Body::Vote { last, is_transfer }),
        1 => Just(Body::TimeoutNow),
        1 => any::<bool>().prop_map(|granted| Body::VoteReply { granted }),
        4 => (run(), index()).prop_map(|(run, commit)| Body::Append { run, commit }),
        2 => position().prop_map(|last| Body::InstallSnapshot { last }),
        2 => index().prop_map(|matched| Body::Appended { matched }),
        2 => (index(), position()).prop_map(|(base, hint)| Body::Rejected { base, hint }),
        1 => (round(), index()).prop_map(|(round, commit)| Body::Heartbeat { round, commit }),
        1 => (round(), number(), number(), number()).prop_map(|(round, wall, replicated, received)| {
            let clock = ClockReading { wall, replicated };
            Body::HeartbeatReply { round, clock, received: Index(received) }
        }),
    ]
}

/// The next event. Terms are relative to the node's own; random ones would almost never match it.
#[derive(Clone, Debug)]
enum Event {
    Tick,
    Message {
        from: u64,
        term: TermOf,
        body: Body,
    },
    Persisted {
        back: u64,
    },
    Propose,
    Read,
    /// A snapshot from some entries ago, with some entries before it kept.
    Compact {
        back: u64,
        kept: u64,
    },
    /// Removes applied and durable entries from memory, except some.
    Forget {
        kept: u64,
    },
    /// The last requested snapshot is downloaded.
    Install,
    ApplyMore,
    ApplyLater,
    AnnounceCommit,
    TicksMissed,
    Unreachable {
        node: u64,
    },
    Withdraw,
    Depose,
    Campaign,
    /// Lets the state machine apply only `more` further entries; `None` lifts the limit.
    ApplyUntil {
        more: Option<u64>,
    },
    ClientWaiting {
        to: u64,
    },
}

#[derive(Clone, Copy, Debug)]
enum TermOf {
    Own,
    Next,
    Exactly(u64),
}

fn event() -> impl Strategy<Value = Event> {
    let term =
        prop_oneof![6 => Just(TermOf::Own), 2 => Just(TermOf::Next), 1 => number().prop_map(TermOf::Exactly)];
    prop_oneof![
        6 => Just(Event::Tick),
        20 => (1..=5_u64, term, body()).prop_map(|(from, term, body)| Event::Message { from, term, body }),
        4 => (0..4_u64).prop_map(|back| Event::Persisted { back }),
        2 => Just(Event::Propose),
        2 => Just(Event::Read),
        2 => (0..3_u64, 0..3_u64).prop_map(|(back, kept)| Event::Compact { back, kept }),
        2 => (0..4_u64).prop_map(|kept| Event::Forget { kept }),
        2 => Just(Event::Install),
        2 => Just(Event::ApplyMore),
        2 => Just(Event::ApplyLater),
        2 => Just(Event::AnnounceCommit),
        2 => Just(Event::TicksMissed),
        2 => (1..=5_u64).prop_map(|node| Event::Unreachable { node }),
        1 => Just(Event::Withdraw),
        1 => Just(Event::Depose),
        1 => Just(Event::Campaign),
        2 => proptest::option::of(0..3_u64).prop_map(|more| Event::ApplyUntil { more }),
        2 => (1..=4_u64).prop_map(|to| Event::ClientWaiting { to }),
    ]
}

fn started() -> Node {
    let limits = Limits {
        heartbeat_ticks: 1,
        election_ticks_min: 3,
        election_ticks_max: 5,
        election_backoff_max: 2,
        retry_ticks_min: 2,
        retry_ticks_max: 3,
        entry_bytes_max: 100,
        append_bytes_max: 100,
        load_bytes_max: 1_000,
        inflight_bytes_max: 300,
        inflight_messages_max: 3,
        uncommitted_bytes_max: 300,
        apply_bytes_max: 80,
        reads_waiting_max: 3,
        read_rounds_max: 2,
        notice_ticks: 4,
        defers_entries: true,
    };
    let voters: BTreeSet<NodeId> = (1..=3).map(node_id).collect();
    let entries =
        [1, 1, 2, 4].iter().zip(1..).map(|(&term, index)| entry(Position::new(Term(term), Index(index))));
    let restored = Restored {
        hard_state: HardState { term: Term(4), vote: None },
        entries: entries.collect(),
        ..Restored::default()
    };
    let mut node = Node::new(
        Config {
            id: node_id(1),
            membership: Membership::simple(voters),
            own_info: Bytes::new(),
            limits,
            seed: 1,
        },
        restored,
    );
    node.set_clock(ClockReading { wall: 1, replicated: 0 }, 1);
    node
}

fn win_election(node: &mut Node, term: u64) {
    while node.role() == Role::Follower {
        let _ = node.step(Input::Tick);
    }
    assert!(hear(node, 2, term, Body::PreVoteReply { granted: true }).reads.is_empty());
    let _ = node.step(Input::Persisted { write: node.issued() });
    assert!(hear(node, 2, term, Body::VoteReply { granted: true }).reads.is_empty());
}

/// The node under test after it has won an election.
fn leading() -> Node {
    let mut node = started();
    win_election(&mut node, 5);
    assert_eq!(node.role(), Role::Leader);
    node
}

/// The terms on disk. A node must not be the leader in any other.
struct TermsOnDisk {
    writes: Vec<(WriteId, Term)>,
    durable: Term,
}

impl TermsOnDisk {
    fn step(&mut self, input: &Input, effects: &Effects) {
        if let Some(persist) = &effects.persist
            && let Some(hard_state) = persist.hard_state
        {
            self.writes.push((persist.write, hard_state.term));
        }
        if let Input::Persisted { write } = input {
            let done = self.writes.iter().filter(|(of, _)| of <= write).map(|(_, term)| *term);
            self.durable = done.fold(self.durable, Term::max);
        }
    }
}

fn input(node: &Node, event: Event, token: u64, fetch: Option<Fetch>) -> Option<Input> {
    Some(match event {
        Event::Tick => Input::Tick,
        Event::Message { from, term, body } => {
            let own = node.term();
            let term = match term {
                TermOf::Own => own,
                TermOf::Next => own.next().unwrap_or(own),
                TermOf::Exactly(term) => Term(term),
            };
            Input::Message { from: node_id(from), message: Message { term, body } }
        }
        Event::Persisted { back } => {
            Input::Persisted { write: WriteId(node.issued().0.saturating_sub(back)) }
        }
        Event::Propose => Input::Propose { payload: Bytes::from_static(b"mine") },
        Event::Read => Input::Read { token: ReadToken(token) },
        Event::ApplyMore => Input::ApplyMore,
        Event::ApplyLater => Input::ApplyLater,
        Event::AnnounceCommit => Input::AnnounceCommit,
        Event::TicksMissed => Input::TicksMissed,
        Event::Unreachable { node } => Input::Unreachable { node: node_id(node) },
        Event::Withdraw => Input::Withdraw,
        Event::Depose => Input::Depose,
        Event::Campaign => Input::Campaign,
        Event::ApplyUntil { more } => {
            Input::ApplyUntil { index: more.map(|more| Index(node.applied().0 + more)) }
        }
        Event::ClientWaiting { to } => Input::ClientWaiting { to: node_id(to) },
        Event::Compact { back, kept } => {
            let index = Index(node.applied().0.saturating_sub(back));
            let snapshot = Position::new(node.term_at(index)?, index);
            Input::Compact { snapshot, through: Index(index.0.saturating_sub(kept)) }
        }
        Event::Forget { kept } => {
            let through = node.applied().min(node.durable());
            Input::Forget { through: Index(through.0.saturating_sub(kept)) }
        }
        // No node has a snapshot of the highest index.
        Event::Install => Input::Install {
            last: fetch.filter(|fetch| fetch.last.index < Index(1_000))?.last,
            membership: None,
        },
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// No message causes a panic, or takes back a term, a vote or a committed entry.
    #[test]
    fn no_message_causes_a_panic(
        leads in any::<bool>(),
        events in proptest::collection::vec(event(), 1..100),
    ) {
        let mut node = if leads { leading() } else { started() };
        let mut disk = TermsOnDisk { writes: Vec::new(), durable: node.term() };
        let mut applied: BTreeMap<Index, Entry> = BTreeMap::new();
        let mut fetch = None;
        for (token, event) in events.into_iter().enumerate() {
            let (term, vote, commit) = (node.term(), node.vote(), node.commit());
            let (base, snapshot, applied_before) = (node.base(), node.snapshot(), node.applied());
            let Some(input) = input(&node, event, token as u64, fetch) else { continue };
            node.set_clock(ClockReading { wall: token as u64, replicated: 0 }, token as u64);
            let effects = node.step(input.clone());
            disk.step(&input, &effects);
            prop_assert!(node.role() != Role::Leader || node.term() == disk.durable);
            prop_assert!(node.role() == Role::Follower || !node.is_withdrawn());
            prop_assert!(node.term() >= term);
            prop_assert!(node.term() > term || vote.is_none() || node.vote() == vote);
            prop_assert!(node.commit() >= commit && node.commit() <= node.last().index);
            prop_assert!(node.last().term <= node.term());
            fetch = effects.fetch.or(fetch);
            prop_assert!(node.base().index >= base.index);
            prop_assert!(node.start().index <= node.snapshot().index.max(node.applied()));
            for envelope in &effects.send_now {
                if let Body::InstallSnapshot { last } = envelope.message.body {
                    prop_assert!(last.index >= node.start().index, "an offer that leads nowhere");
                }
            }
            prop_assert!(node.snapshot().index >= snapshot.index && node.snapshot().index <= commit.max(node.commit()));
            let mut next = applied_before;
            if let Some(installed) = effects.install {
                prop_assert!(installed.index > applied_before);
                prop_assert!(node.base() == installed || node.term_at(installed.index) == Some(installed.term));
                next = installed.index;
            }
            let cost: usize = effects.apply.iter().map(Entry::cost).sum();
            prop_assert!(cost <= 80 || effects.apply.len() == 1);
            for entry in effects.apply {
                next = next.next();
                prop_assert_eq!(entry.position.index, next);
                applied.insert(next, entry);
            }
            prop_assert_eq!(next, node.applied());
            let may_apply = node.apply_until().unwrap_or(node.commit()).min(node.commit());
            prop_assert!(node.applied() <= may_apply || node.applied() == applied_before || effects.install.is_some());
            prop_assert_eq!(effects.more_to_apply, node.applied() < may_apply);
            let unapplied = node.entries_after(node.applied()).map(Entry::cost);
            prop_assert_eq!(node.unapplied_bytes(), unapplied.sum::<usize>());
            if matches!(input, Input::ApplyMore) {
                prop_assert!(next > applied_before || node.applied() >= may_apply, "nothing was handed over");
            }
            for (index, entry) in applied.range(node.base().index.next()..) {
                prop_assert_eq!(node.entry(*index), Some(entry));
            }
            for progress in node.progress().into_iter().flatten() {
                prop_assert!(progress.1.match_index() < progress.1.next_index());
                prop_assert!(progress.1.next_index() <= node.last().index.next());
            }
        }
    }

    /// A run is accepted if and only if it has no gap, no zero, no decreasing term and no index at the end of
    /// the range.
    #[test]
    fn only_valid_runs_are_accepted(
        base in position(),
        positions in proptest::collection::vec(position(), 0..4),
        follows in any::<bool>(),
    ) {
        let mut positions = positions;
        if follows {
            for (place, position) in positions.iter_mut().enumerate() {
                position.index = Index(base.index.0.wrapping_add(place as u64 + 1));
            }
        }
        let chain: Vec<Position> = std::iter::once(base).chain(positions.iter().copied()).collect();
        let is_base_good = (base.index.0 == 0) == (base.term.0 == 0);
        let is_chain_good = chain.windows(2).all(|pair| {
            pair[0].index.0.checked_add(1) == Some(pair[1].index.0)
                && pair[1].index.0 != u64::MAX
                && pair[1].term.0 != 0
                && pair[0].term <= pair[1].term
        });
        let entries: Vec<Entry> = positions.iter().copied().map(entry).collect();
        match LogSlice::parse(base, entries.clone()) {
            Ok(run) => {
                prop_assert!(is_base_good && is_chain_good);
                prop_assert_eq!(run.last(), *chain.last().expect("it has a base"));
                prop_assert_eq!(run.into_parts(), (base, entries));
            }
            Err(_) => prop_assert!(!is_base_good || !is_chain_good),
        }
    }
}

#[test]
fn errors_name_the_broken_rule() {
    let at = |term, index| Position::new(Term(term), Index(index));
    let parse =
        |base, entries: &[Position]| LogSlice::parse(base, entries.iter().copied().map(entry).collect());
    assert_eq!(parse(at(0, 1), &[]), Err(Malformed::Zero));
    assert_eq!(parse(at(1, 0), &[]), Err(Malformed::Zero));
    assert_eq!(parse(at(1, 1), &[at(1, 3)]), Err(Malformed::Gap));
    assert_eq!(parse(at(2, 1), &[at(1, 2)]), Err(Malformed::TermRegression));
    assert_eq!(parse(at(0, 0), &[at(0, 1)]), Err(Malformed::Zero));
    assert_eq!(parse(at(1, u64::MAX - 1), &[at(1, u64::MAX)]), Err(Malformed::Overflow));
}

fn hear(node: &mut Node, from: u64, term: u64, body: Body) -> Effects {
    node.step(Input::Message { from: node_id(from), message: Message { term: Term(term), body } })
}

/// The other votes arrive while the candidate's own vote is still waiting for an earlier write.
#[test]
fn candidate_wins_only_after_its_own_vote_is_durable() {
    let mut node = started();
    let _ = hear(&mut node, 2, 5, Body::Vote { last: Position::ZERO, is_transfer: false });
    while node.role() == Role::Follower {
        let _ = node.step(Input::Tick);
    }
    let effects = hear(&mut node, 2, 6, Body::PreVoteReply { granted: true });
    assert_eq!((node.role(), node.term()), (Role::Candidate, Term(6)));
    assert!(effects.send_now.is_empty(), "requests for votes before the own one is durable");
    let own = effects.persist.expect("term and vote").write;
    let _ = hear(&mut node, 2, 6, Body::VoteReply { granted: true });
    let _ = hear(&mut node, 3, 6, Body::VoteReply { granted: true });
    assert_eq!(node.role(), Role::Candidate);
    let _ = node.step(Input::Persisted { write: WriteId(own.0 - 1) });
    assert_eq!(node.role(), Role::Candidate);
    let _ = node.step(Input::Persisted { write: own });
    assert_eq!(node.role(), Role::Leader);
}

/// A download may end after the node has become the leader. A leader has all committed entries, so a snapshot
/// that its log does not contain is wrong.
#[test]
fn leader_installs_no_snapshot() {
    let mut node = started();
    let last = Position::new(Term(5), Index(9));
    let effects = hear(&mut node, 2, 5, Body::InstallSnapshot { last });
    assert_eq!(effects.fetch, Some(Fetch { from: node_id(2), last }));
    win_election(&mut node, 6);
    assert_eq!((node.role(), node.last().index), (Role::Leader, Index(5)));
    assert_eq!(node.step(Input::Install { last, membership: None }), Effects::default());
    assert_eq!((node.base(), node.last().index), (Position::ZERO, Index(5)));
}

/// An answer to a round that has not started confirms nothing, now or later.
#[test]
fn answer_to_a_future_round_confirms_nothing() {
    let mut node = leading();
    let last = node.last().index;
    let _ = node.step(Input::Persisted { write: node.issued() });
    let _ = hear(&mut node, 2, 5, Body::Appended { matched: last });
    assert!(node.is_leader_ready());
    let reply = |round| Body::HeartbeatReply { round, clock: ClockReading::default(), received: Index::ZERO };
    let _ = hear(&mut node, 2, 5, reply(Round(9)));
    assert!(node.step(Input::Read { token: ReadToken(1) }).reads.is_empty());
    let effects = hear(&mut node, 2, 5, reply(Round(1)));
    assert_eq!(effects.reads, [ReadOutcome::Confirmed { token: ReadToken(1), index: last }]);
}
