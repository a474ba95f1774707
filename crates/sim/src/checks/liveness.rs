//! The end of a run. After the faults the cluster must elect one leader, serve clients, finish every
//! operation and reach equal states, and do so again after a power loss of all servers. Then the clients'
//! history is checked.

use bytes::Bytes;
use quorate_raft::{Index, Node, NodeId, Role};
use quorate_replica::Standing;

use crate::checks::history::{Action, Operation, Outcome};
use crate::checks::verdict;
use crate::clients::Client;
use crate::clients::transactions;
use crate::invariants::{Violation, connection_order, exactly_once, violation};
use crate::report::timeline::Kind;
use crate::world::host::{Host, host_of, node_id};
use crate::world::network::HostIndex;
use crate::world::schedule::{MS, Micros, SECOND};
use crate::world::{Phase, SimEvent, World};

/// The longest election timeout with default settings.
pub const ELECTION_TIMEOUT: Micros = 500 * MS;

/// Time limit for the cluster to serve again.
const SERVES_WITHIN: Micros = 10 * ELECTION_TIMEOUT;

/// How long a server that is not a member can delay a client, while that server waits for a leader.
const LOOKS_ELSEWHERE: Micros = 3 * SECOND;

/// How long clients continue without faults.
const CLIENTS_GO_ON: Micros = 3 * SECOND;

/// Time limit for every operation to end; longer than a Clerk's caller waits.
const DRAINS_WITHIN: Micros = 25 * SECOND;

/// Time limit for all servers to reach the same state.
const CONVERGES_WITHIN: Micros = 10 * SECOND;
/// The time that is added to [`CONVERGES_WITHIN`] for each entry that a server replays after a start.
const CONVERGES_WITHIN_PER_ENTRY: Micros = MS / 4;

impl World {
    /// Runs from the end of the faults to the last check. Returns how long it took until the cluster served.
    pub fn recover(&mut self) -> Result<Micros, Violation> {
        self.heal();
        self.await_raise()?;
        let healed = self.now();
        let operations = self.history.operations().len();
        self.healed_at = operations;
        self.is_short_of_memory = false;
        if self.options.workload.operations_max.is_some() {
            self.wake_idle_clerks();
        }
        let committed = self.invariants.committed.index();
        // If memory is full, all Clerks may be retrying a refused write until their deadline, although the
        // cluster has a leader. So a refusal counts as proof that the cluster serves. But a new entry must
        // also be committed, because the refusal may have been sent before the faults ended.
        let is_served = move |world: &Self| {
            let is_led = world.invariants.committed.index() > committed;
            world.has_served_since(operations) || world.is_short_of_memory && is_led
        };
        let serves_within = SERVES_WITHIN + self.non_members() * LOOKS_ELSEWHERE;
        if !self.run_until(healed + serves_within, is_served)? {
            return self.is_not_live("no operation was served within 10 election timeouts");
        }
        let served = self.now() - healed;
        self.run_until(self.now() + CLIENTS_GO_ON, |_| false)?;
        self.endure()?;
        self.phase = Phase::Draining;
        let drains_within = DRAINS_WITHIN + self.non_members() * LOOKS_ELSEWHERE;
        if !self.run_until(self.now() + drains_within, |world| world.clients.iter().all(Client::is_idle))? {
            return self.is_not_live("an operation never ended");
        }
        self.converge()?;
        if !self.run_until(self.now() + CONVERGES_WITHIN, Self::agree_on_subscribers)? {
            let counts = self.counted_subscribers();
            return self
                .is_not_live(&format!("the servers do not know each other's subscribers: {counts:?}"));
        }
        let committed = self.invariants.committed.index();
        let living: Vec<_> = self.living().map(|(host, _)| host).collect();
        for host in living {
            self.crash(host, true);
            self.schedule.after(100 * MS, SimEvent::Start { host });
        }
        self.converge()?;
        if self.invariants.committed.index() < committed {
            return self.is_not_live("the log is shorter after a loss of power");
        }
        self.judge()?;
        Ok(served)
    }

    fn heal(&mut self) {
        self.phase = Phase::Healed;
        self.mark(None, "all faults end".to_owned());
        self.end_partition_bands();
        self.options.host = self.options.host.without_faults();
        self.options.workload = self.options.workload.without_faults();
        let opened = self.network.heal();
        self.announce_links(&opened);
        self.lose_for_good();
        for host in 0..self.hosts.len() {
            self.make_room(host);
            let Host { slow_until, slow_steps_until, process, disk, is_lost, .. } = &mut self.hosts[host];
            (*slow_until, *slow_steps_until) = (0, 0);
            self.timeline.end(Kind::SlowDisk, Some(host), self.schedule.now());
            // Cancel crashes that were planned for a later disk operation.
            disk.crash_at(u64::MAX, 0);
            if process.is_none() && !*is_lost {
                self.schedule.after(10 * MS, SimEvent::Start { host });
            }
        }
    }

    pub(crate) fn has_served_since(&self, operations: usize) -> bool {
        self.history.operations()[operations..].iter().any(Operation::is_complete)
    }

    pub(crate) fn converge(&mut self) -> Result<(), Violation> {
        if self.run_until(self.now() + CONVERGES_WITHIN, Self::has_converged)? {
            return Ok(());
        }
        let replayed = (0..self.hosts.len()).map(|host| self.log_length(host)).max().unwrap_or_default();
        if self.run_until(self.now() + replayed * CONVERGES_WITHIN_PER_ENTRY, Self::has_converged)? {
            return Ok(());
        }
        self.is_not_live("the servers do not reach the same state under one leader")
    }

    /// The only leader, if it votes and no membership change is in progress.
    fn settled_leader(&self) -> Option<&Node> {
        let nodes = self.living().filter_map(|(_, host)| host.raft());
        let mut leaders = nodes.filter(|node| node.role() == Role::Leader);
        let leader = leaders.next().filter(|_| leaders.next().is_none())?;
        let membership = leader.membership();
        let waits = |id: &NodeId| !self.hosts[host_of(*id)].is_lost && self.has_seat_in(membership, *id);
        let is_settled = !leader.is_change_pending()
            && membership.voters().contains(&leader.id())
            && !membership.joining().keys().any(waits);
        is_settled.then_some(leader)
    }

    pub(crate) fn living_members(&self) -> impl Iterator<Item = (HostIndex, &Host)> {
        let (_, membership) = self.invariants.members.committed();
        self.living().filter(|(host, _)| {
            let id = node_id(*host);
            membership.contains(id) && self.has_seat_in(membership, id)
        })
    }

    /// The number of running servers that are not members. Such a server knows no leader, and keeps its
    /// clients waiting.
    fn non_members(&self) -> u64 {
        let (_, membership) = self.invariants.members.committed();
        self.living().filter(|(host, _)| !membership.contains(node_id(*host))).count() as u64
    }

    /// Whether there is one leader, and all members have the same log and state. (Former members may have any
    /// state.)
    fn has_converged(&self) -> bool {
        if self.settled_leader().is_none() {
            return false;
        }
        let mut state = None;
        for (_, host) in self.living_members() {
            let Some(process) = &host.process else { return false };
            let (Some(node), Some(machine)) = (process.replica.raft(), process.replica.machine()) else {
                return false;
            };
            let applied = machine.applied();
            // The simulator learns what a step has committed only when its long write has finished.
            let is_busy = process.lives.finished.is_some();
            if is_busy || matches!(process.replica.standing(), Standing::Removed { .. }) {
                return false;
            }
            let own = (node.last(), node.commit(), applied, machine.digest());
            if node.last().index != applied || applied == Index::ZERO || *state.get_or_insert(own) != own {
                return false;
            }
        }
        true
    }

    fn is_not_live<T>(&self, what: &str) -> Result<T, Violation> {
        let mut details = what.to_owned();
        for (host, shown) in self.shown.iter().enumerate() {
            let standing = self.hosts[host].process.as_ref().map(|process| process.replica.standing());
            match shown {
                Some(view) => details.push_str(&format!("; {view}")),
                None => details.push_str(&format!("; n{} {standing:?}", host + 1)),
            }
        }
        for (client, busy) in self.clients.iter().enumerate().filter(|(_, client)| !client.is_idle()) {
            details.push_str(&format!("; c{client} waits: {busy:?}"));
            details.truncate(2_000);
        }
        Err(Violation { invariant: "liveness", details })
    }

    /// Checks everything that the clients saw.
    pub(crate) fn judge(&mut self) -> Result<(), Violation> {
        let Some(effects) = &self.effects else {
            return violation("liveness", "nothing was ever committed".to_owned());
        };
        let first = self.living_members().next().map_or(0, |(host, _)| host);
        let Some(machine) = self.hosts[first].process.as_ref().and_then(|process| process.replica.machine())
        else {
            return violation("liveness", format!("n{} is not a member", first + 1));
        };
        if machine.digest() != effects.machine().digest() {
            let details =
                "the state of the servers differs from the state that the committed log produces".to_owned();
            return Err(Violation { invariant: "state machine safety", details });
        }
        transactions::check(machine.keyspace())?;
        self.jobs.check(machine.keyspace())?;
        self.extensions.check(machine.keyspace())?;
        self.events.check(machine.keyspace())?;
        exactly_once::check(self.history.operations(), effects)?;
        connection_order::check(self.history.operations(), effects)?;
        let now = self.now();
        for key in self.history.keys() {
            let outcome = machine
                .keyspace()
                .get(0, &key)
                .map_or(Outcome::Nil, |value| Outcome::Value(Bytes::copy_from_slice(&value.to_bytes())));
            let id = self.history.call(now, u32::MAX, 0, key, Action::Get);
            self.history.returned(now, id, outcome);
        }
        let operations = self.history.operations();
        verdict::check_keys(operations, &verdict::ranks(operations, effects)).map_err(|bad| {
            self.explanation = bad.explanation;
            bad.violation
        })
    }
}
