//! Whole clusters: normal operation, and random schedules of lost messages, reordering and crashes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_raft::{Body, Fetch, Index, Input, NodeId, ProgressState, ReadToken, Role};

use crate::harness::{Cluster, elect, node_id, test_limits};

#[test]
fn cluster_elects_a_leader_and_commits() {
    for nodes in [1, 2, 3, 5, 7] {
        let mut cluster = Cluster::new(nodes, 1, test_limits());
        elect(&mut cluster, 1);
        for value in ["a", "b", "c"] {
            cluster.step(node_id(1), Input::Propose { payload: Bytes::from(value) });
        }
        cluster.deliver_all();
        for id in cluster.ids() {
            assert_eq!(cluster.node(id).commit(), Index(4), "{id} of {nodes}");
        }
    }
}

/// The number of requests since the last call. Answers are not counted.
fn requests(cluster: &mut Cluster) -> u64 {
    let sent = std::mem::take(&mut cluster.sent);
    ["prevote", "vote", "append", "heartbeat"].iter().filter_map(|kind| sent.get(kind)).sum()
}

/// The limits of the lab tests `RPCBytes2B` and `Count2B` for three servers: an election takes 1 to 30
/// requests, 12 commands in a row at most 42, and each command is sent to each follower once.
#[test]
fn few_messages_are_needed() {
    let mut limits = test_limits();
    limits.inflight_messages_max = 64;
    limits.inflight_bytes_max = 1 << 20;
    limits.entry_bytes_max = 5_000;
    limits.append_bytes_max = 1 << 16;
    limits.uncommitted_bytes_max = 1 << 20;
    let mut cluster = Cluster::new(3, 1, limits);
    elect(&mut cluster, 1);
    let election = requests(&mut cluster);
    assert!((1..=30).contains(&election), "{election} requests for an election");

    let mut bytes = 0;
    for _ in 0..12 {
        cluster.step(node_id(1), Input::Propose { payload: Bytes::from(vec![0; 5_000]) });
    }
    while let Some(flight) = cluster.network.front() {
        if let Body::Append { run, .. } = &flight.message.body {
            bytes += run.entries().iter().map(|entry| entry.payload.len()).sum::<usize>();
        }
        cluster.deliver_at(0, false);
    }
    assert_eq!(bytes, 2 * 12 * 5_000, "each command once to each peer");
    let commands = requests(&mut cluster);
    assert!(commands <= 2 * 12 + 2, "{commands} requests for 12 commands");

    let heartbeat_ticks = cluster.limits.heartbeat_ticks;
    for _ in 0..10 * heartbeat_ticks {
        for id in cluster.ids() {
            cluster.tick(id);
        }
        cluster.deliver_all();
    }
    assert_eq!(requests(&mut cluster), 2 * 10, "an idle group sends its heartbeats");
}

/// Ticks all nodes and delivers all messages, except that only the first `arrive` appends reach `to`. Returns
/// the ticks between lost appends.
fn gaps_between_lost_appends(cluster: &mut Cluster, to: NodeId, ticks: u64, arrive: usize) -> Vec<u64> {
    let mut arrived = 0;
    let mut lost = Vec::new();
    for tick in 0..ticks {
        for id in cluster.ids() {
            cluster.tick(id);
        }
        while let Some(flight) = cluster.network.front() {
            let is_meant = flight.to == to && matches!(flight.message.body, Body::Append { .. });
            if is_meant && arrived == arrive {
                cluster.network.pop_front();
                lost.push(tick);
            } else {
                arrived += usize::from(is_meant);
                cluster.deliver_at(0, false);
            }
        }
    }
    lost.windows(2).map(|pair| pair[1] - pair[0]).collect()
}

/// n3 answers heartbeats, but appends to it are lost, as on a network that is too slow for a megabyte. The
/// leader waits twice as long after each lost probe, up to a limit. An answer resets this, and in the end n3
/// has all entries.
#[test]
fn timeout_of_a_lost_probe_doubles_until_an_answer() {
    let mut cluster = Cluster::new(3, 1, test_limits());
    let (old, leader, lagging) = (node_id(1), node_id(2), node_id(3));
    elect(&mut cluster, 1);
    // n3 lacks some entries, so the next leader must find out how much of the logs is equal.
    cluster.cut.insert((old, lagging));
    for value in ["a", "b", "c"] {
        cluster.step(old, Input::Propose { payload: Bytes::from(value) });
        cluster.deliver_all();
    }
    cluster.crash(old, usize::MAX);
    cluster.network.clear();
    while cluster.leader() != Some(leader) {
        gaps_between_lost_appends(&mut cluster, lagging, 1, 0);
    }

    let heartbeat = u64::from(cluster.limits.heartbeat_ticks);
    let bound = heartbeat << 5;
    let doubled = |from: u32| (from..=5).map(move |times| heartbeat << times);
    // The first probe was lost during the election.
    let gaps = gaps_between_lost_appends(&mut cluster, lagging, 7 * bound, 0);
    assert!(gaps[..5].iter().copied().eq(doubled(1)), "{gaps:?}");
    assert!(gaps.len() >= 8 && gaps[5..].iter().all(|gap| *gap == bound), "{gaps:?}");

    // One probe arrives and is rejected. The next one is sent at once, and the timeout starts again.
    let gaps = gaps_between_lost_appends(&mut cluster, lagging, 5 * bound, 1);
    assert!(gaps[..6].iter().copied().eq(doubled(0)), "{gaps:?}");
    assert!(gaps[6..].iter().all(|gap| *gap == bound), "{gaps:?}");

    gaps_between_lost_appends(&mut cluster, lagging, bound + heartbeat, usize::MAX);
    assert_eq!(cluster.node(lagging).last(), cluster.node(leader).last());
    assert_eq!(cluster.node(lagging).commit(), cluster.node(leader).commit());
}

/// Small random numbers. A failing test prints its seed.
struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 33).expect("31 bits") % sides
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.roll(from.len())]
    }
}

/// How often each kind of event happens in a run. The values are random, and some are zero.
struct Weather {
    tick: usize,
    duplicate: usize,
    lose: usize,
    disorder: bool,
    crash: usize,
    cut: usize,
    /// Snapshots, and how many entries remain before each.
    compact: usize,
    keep: u64,
    /// Removal of entries from memory without a snapshot.
    forget: usize,
    /// Changes of members, and transfers of leadership.
    change: usize,
    transfer: usize,
    /// How long links stay cut.
    healing_rarity: usize,
    /// This node's timer almost stands still, as in a paused process. Such a leader does not notice that it
    /// was replaced.
    paused: Option<NodeId>,
}

/// Counts of the events in all runs.
#[derive(Default)]
struct Counts {
    /// Snapshots taken, and snapshots installed from another node.
    snapshots: usize,
    installs: usize,
    /// How often entries were removed from memory, and how many snapshots were taken for followers that
    /// needed them.
    forgotten: usize,
    taken_for_laggards: usize,
    /// Answered loads.
    loads: usize,
    /// Accepted changes of members.
    changes: usize,
}

struct Run {
    cluster: Cluster,
    dice: Dice,
    weather: Weather,
    /// For each read, the highest index applied anywhere when it started. The read must not return an older
    /// state.
    reads: Vec<Index>,
    /// Reads without an outcome on nodes that have not crashed since.
    unsettled: BTreeSet<ReadToken>,
    asked: BTreeMap<ReadToken, NodeId>,
    proposals: u64,
    counts: Counts,
}

impl Run {
    fn new(seed: u64, counts: Counts) -> Self {
        let mut dice = Dice(seed);
        let nodes = dice.pick(&[1, 2, 3, 3, 3, 4, 5, 5]);
        let spares = dice.pick(&[0, 0, 1, 2, 3]);
        let mut cluster = Cluster::with_spares(nodes, spares, seed, test_limits());
        cluster.auto_persist = false;
        let weather = Weather {
            tick: dice.pick(&[20, 60, 120]),
            duplicate: dice.pick(&[0, 2, 10]),
            lose: dice.pick(&[0, 2, 15]),
            disorder: dice.roll(2) == 0,
            crash: dice.pick(&[0, 1, 2]),
            cut: dice.pick(&[0, 1, 2]),
            compact: dice.pick(&[0, 0, 1, 5]),
            keep: dice.pick(&[0, 0, 1, 5, 20]),
            forget: dice.pick(&[0, 0, 1, 10]),
            change: dice.pick(&[0, 2, 10]),
            transfer: dice.pick(&[0, 1, 5]),
            healing_rarity: dice.pick(&[1, 4, 10]),
            paused: None,
        };
        (cluster.auto_load, cluster.in_memory) = (false, dice.pick(&[0, 2, usize::MAX]));
        Self {
            cluster,
            dice,
            weather,
            reads: Vec::new(),
            unsettled: BTreeSet::new(),
            asked: BTreeMap::new(),
            proposals: 0,
            counts,
        }
    }

    fn applied_anywhere(&self) -> Index {
        self.cluster.last_committed()
    }

    /// The weights of the events, in the order of [`Self::event`].
    fn weights(&self) -> [usize; 18] {
        let Weather { tick, duplicate, lose, crash, cut, compact, forget, change, transfer, .. } =
            self.weather;
        [
            tick,
            250,
            duplicate,
            lose,
            80,
            6,
            4,
            crash,
            crash * 3,
            cut,
            cut * 2,
            compact,
            2,
            20,
            change,
            transfer,
            forget,
            30,
        ]
    }

    fn event(&mut self) {
        let ids = self.cluster.ids();
        let id = self.dice.pick(&ids);
        let weights = self.weights();
        let mut roll = self.dice.roll(weights.iter().sum());
        let kind = weights
            .iter()
            .position(|&weight| {
                let is_it = roll < weight;
                roll = roll.saturating_sub(weight);
                is_it
            })
            .expect("the roll is below the sum");
        match kind {
            0 if self.weather.paused == Some(id) && self.dice.roll(10) > 0 => {}
            0 => self.cluster.tick(id),
            1 => self.deliver(false),
            2 => self.deliver(true),
            3 if !self.cluster.network.is_empty() => {
                let place = self.dice.roll(self.cluster.network.len());
                self.cluster.network.remove(place);
            }
            4 => {
                let count = 1 + self.dice.roll(4);
                self.cluster.persist(id, count);
            }
            5 => {
                let id = self.one_who_leads().unwrap_or(id);
                self.propose(id);
            }
            6 => {
                let id = self.one_who_leads().unwrap_or(id);
                self.read(id);
            }
            7 if self.cluster.is_up(id) => {
                let survivors = self.dice.roll(4);
                self.cluster.crash(id, survivors);
                self.unsettled.retain(|token| self.asked[token] != id);
            }
            8 if !self.cluster.is_up(id) => self.cluster.start(id),
            9 if self.dice.roll(self.weather.healing_rarity) == 0 => self.cut(id),
            10 if self.dice.roll(self.weather.healing_rarity) == 0 => {
                self.cluster.cut.clear();
                self.weather.paused = None;
            }
            11 if self.cluster.is_up(id) => self.compact(id),
            12 => self.install(id),
            13 => self.cluster.step(id, Input::ApplyMore),
            14 => self.change(),
            15 => self.transfer(id),
            16 if self.cluster.is_up(id) => self.forget(id),
            17 => self.counts.loads += usize::from(self.cluster.answer_load(id, self.dice.roll(3))),
            _ => {}
        }
    }

    /// A node that believes to be the leader transfers leadership.
    fn transfer(&mut self, id: NodeId) {
        let ids = self.cluster.ids();
        let id = self.one_who_leads().unwrap_or(id);
        let to = (self.dice.roll(2) == 0).then(|| self.dice.pick(&ids));
        self.cluster.step(id, Input::Transfer { to });
    }

    /// A leader makes a few changes of members at once.
    fn change(&mut self) {
        let Some(leader) = self.one_who_leads() else { return };
        let ids = self.cluster.ids();
        let mut target = self.cluster.node(leader).membership().settled();
        for _ in 0..=self.dice.roll(3) {
            let id = self.dice.pick(&ids);
            let (is_voter, is_learner) = (target.voters().contains(&id), target.learners().contains(&id));
            let is_last_voter = is_voter && target.voters().len() == 1;
            target = match self.dice.roll(5) {
                0 | 1 if !is_voter => {
                    let replaced = Some(self.dice.pick(&ids)).filter(|replaced| *replaced != id);
                    target.with_joining(id, replaced.filter(|_| self.dice.roll(2) == 0))
                }
                2 if (is_voter || is_learner) && !is_last_voter => target.without(id),
                3 if is_voter && !is_last_voter => target.with_demoted(id),
                4 if is_voter || is_learner => {
                    let info = [u8::try_from(self.dice.roll(3)).expect("below 256")];
                    target.with_info(id, Bytes::copy_from_slice(&info))
                }
                _ => target,
            };
        }
        let last = self.cluster.node(leader).last();
        self.cluster.step(leader, Input::Reconfigure { target });
        self.counts.changes += usize::from(self.cluster.node(leader).last() != last);
    }

    fn compact(&mut self, id: NodeId) {
        let applied = self.cluster.node(id).applied().0;
        let through = applied.saturating_sub(self.dice.roll(3) as u64 * self.weather.keep);
        self.counts.snapshots += usize::from(applied > 0);
        self.cluster.compact(id, Index(through));
    }

    fn forget(&mut self, id: NodeId) {
        let kept = self.dice.roll(3) as u64 * self.weather.keep;
        let before = self.cluster.node(id).base();
        self.cluster.forget(id, kept);
        self.counts.forgotten += usize::from(self.cluster.node(id).base() != before);
        let node = self.cluster.node(id);
        if self.dice.roll(4) == 0 {
            self.cluster.step(id, Input::Unreadable { through: node.base().index.min(node.applied()) });
        }
    }

    /// A follower needs entries that were unreadable and are in no snapshot, so the leader takes a new one.
    fn take_for_laggards(&mut self, id: NodeId) {
        let node = self.cluster.node(id);
        let mut followers = node.progress().into_iter().flatten();
        let waits = followers.any(|(_, progress)| progress.state() == ProgressState::Snapshot);
        if waits && node.snapshot().index < node.start().index {
            self.compact(id);
            self.counts.taken_for_laggards += 1;
        }
    }

    /// The download of a snapshot is complete.
    fn install(&mut self, id: NodeId) {
        let Some(Fetch { last, .. }) = self.cluster.servers[&id].fetch else { return };
        if self.cluster.is_up(id) {
            let applied = self.cluster.node(id).applied();
            self.cluster.install(id, last);
            self.counts.installs +=
                usize::from(self.cluster.node(id).snapshot() == last && applied < last.index);
        }
    }

    /// Cuts one link, or all links of a node, preferably of a leader.
    fn cut(&mut self, id: NodeId) {
        let ids = self.cluster.ids();
        if self.dice.roll(2) == 0 {
            let other = self.dice.pick(&ids);
            self.cluster.cut.extend([(id, other), (other, id)].iter().take(1 + self.dice.roll(2)));
            return;
        }
        let id = self.one_who_leads().unwrap_or(id);
        self.weather.paused = Some(id);
        self.cluster.cut.extend(ids.iter().flat_map(|&peer| [(id, peer), (peer, id)]));
    }

    /// A node that believes to be the leader. After an election there may be two.
    fn one_who_leads(&mut self) -> Option<NodeId> {
        let ids = self.cluster.ids().into_iter();
        let leads = |id: &NodeId| self.cluster.is_up(*id) && self.cluster.node(*id).role() == Role::Leader;
        let leaders: Vec<NodeId> = ids.filter(leads).collect();
        (!leaders.is_empty()).then(|| self.dice.pick(&leaders))
    }

    fn deliver(&mut self, keeps: bool) {
        let flights = self.cluster.network.len();
        if flights == 0 {
            return;
        }
        let place =
            if self.weather.disorder { self.dice.roll(flights) } else { self.dice.roll(flights.min(2)) };
        self.cluster.deliver_at(place, keeps && flights < 500);
    }

    fn propose(&mut self, id: NodeId) {
        self.proposals += 1;
        let length = self.dice.pick(&[1, 1, 100, 600, 1_000]);
        let mut payload = self.proposals.to_be_bytes().to_vec();
        payload.resize(length.max(8), b'.');
        self.cluster.step(id, Input::Propose { payload: Bytes::from(payload) });
    }

    fn read(&mut self, id: NodeId) {
        let token = ReadToken(self.reads.len() as u64);
        self.reads.push(self.applied_anywhere());
        if self.cluster.is_up(id) {
            self.unsettled.insert(token);
            self.asked.insert(token, id);
        }
        self.cluster.step(id, Input::Read { token });
    }

    fn check_reads(&mut self) {
        for (_, token, _) in std::mem::take(&mut self.cluster.refused) {
            assert!(self.unsettled.remove(&token), "a read was settled twice");
        }
        for (id, token, index) in std::mem::take(&mut self.cluster.confirmed) {
            let floor = self.reads[usize::try_from(token.0).expect("counted from 0")];
            assert!(self.unsettled.remove(&token), "a read was settled twice");
            assert!(
                index >= floor,
                "{id} confirmed a read at {index}, but {floor} was applied before it came"
            );
        }
    }

    /// Ends all faults. The cluster must then agree soon.
    fn calm(&mut self) {
        self.cluster.cut.clear();
        (self.cluster.auto_persist, self.cluster.auto_load) = (true, true);
        for id in self.cluster.ids() {
            if self.cluster.is_up(id) {
                self.cluster.persist(id, usize::MAX);
            } else {
                self.cluster.start(id);
            }
        }
        let rounds = 10 * self.cluster.limits.election_ticks_max;
        for _ in 0..rounds {
            for id in self.cluster.ids() {
                self.cluster.tick(id);
            }
            self.cluster.deliver_all();
            for id in self.cluster.ids() {
                self.take_for_laggards(id);
                self.install(id);
            }
        }
        let leader = self.cluster.leader().expect("a calm group has a leader");
        assert!(self.cluster.node(leader).is_leader_ready());
        self.read(leader);
        self.propose(leader);
        self.cluster.deliver_all();
        let last = self.cluster.node(leader).last();
        let membership = self.cluster.node(leader).membership().clone();
        assert!(!self.cluster.node(leader).is_change_pending(), "a change that is never done");
        assert!(membership.is_voter(leader), "a leader without a vote");
        assert!(membership.joining().is_empty(), "a learner that never becomes a voter");
        for id in membership.members() {
            let node = self.cluster.node(id);
            assert_eq!(node.membership(), &membership, "{id}");
            assert_eq!((node.last(), node.commit(), node.leader()), (last, last.index, Some(leader)), "{id}");
            assert_eq!((node.uncommitted_bytes(), node.applied()), (0, last.index));
        }
        assert!(self.cluster.confirmed.iter().any(|read| read.1.0 + 1 == self.reads.len() as u64));
        self.check_reads();
        assert!(self.unsettled.is_empty(), "reads without an outcome: {:?}", self.unsettled);
    }
}

#[test]
fn random_schedules_keep_the_invariants() {
    let (mut commits, mut confirmed, mut terms) = (0, 0, 0);
    let mut counts = Counts::default();
    for seed in 0..600 {
        let mut run = Run::new(seed, counts);
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for event in 0..10_000 {
                run.event();
                confirmed += run.cluster.confirmed.len();
                run.check_reads();
                if event % 100 == 0 {
                    run.cluster.check_log_matching();
                }
            }
            commits += run.applied_anywhere().0;
            run.calm();
            run.check_reads();
            run.cluster.check_log_matching();
            terms += run.cluster.node(node_id(1)).term().0;
        }));
        assert!(outcome.is_ok(), "seed {seed}");
        counts = run.counts;
    }
    let Counts { snapshots, installs, forgotten, taken_for_laggards, loads, changes } = counts;
    // Without enough events, the test would prove nothing.
    println!(
        "{commits} commits, {confirmed} reads, {terms} terms, {snapshots} snapshots, {installs} installed, \
         {changes} changes, {forgotten} times forgotten, {taken_for_laggards} taken for laggards"
    );
    assert!(commits > 4_000 && confirmed > 1_000 && terms > 800, "{commits} {confirmed} {terms}");
    assert!(snapshots > 1_000 && installs > 100, "{snapshots} {installs}");
    assert!(changes > 500 && loads > 1_000, "{changes} {loads}");
    assert!(forgotten > 1_000 && taken_for_laggards > 10, "{forgotten} {taken_for_laggards}");
}
