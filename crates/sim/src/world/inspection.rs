//! Checks a server after each of its steps.

use quorate_keyspace::levels::LEVEL_MAX;
use quorate_raft::sabotage::correctly;
use quorate_raft::{Index, Restored, Role};
use quorate_replica::cluster::member_info::MemberInfo;
use quorate_replica::replica::DiskWrite;
use quorate_replica::wire::PeerEnvelope;
use quorate_replica::{Machine, Standing};
use quorate_storage::DataDirectory;

use crate::checks::effects::Effects;
use crate::invariants::format_level::{self, Level};
use crate::invariants::{View, Violation, amnesia, false_alarm};
use crate::world::host::{Host, node_id};
use crate::world::network::HostIndex;
use crate::world::{Phase, World, poison};

impl World {
    /// Whether a server may wait to join: it has lost its data directory, the committed membership does not
    /// name its incarnation, or the server has not yet learned that it is a member.
    fn has_reason_to_wait(&self, host: HostIndex) -> bool {
        let Host { incarnation, amnesia, was_member, process, .. } = &self.hosts[host];
        let (index, membership) = self.invariants.members.committed();
        let info = MemberInfo::of(membership, node_id(host)).map(|info| info.incarnation);
        let joins = process.as_ref().is_some_and(|process| {
            matches!(process.replica.standing(), Standing::Joining { .. }) && index > Index::ZERO
        });
        amnesia.is_some() || !was_member || joins || info != Some(*incarnation)
    }

    /// Applies the committed entries to the simulator's state machine. An entry with a write that crashes
    /// servers (`poison.rs`) waits until a server has applied it, because only that shows whether the servers
    /// skip the write.
    fn take_effect(&mut self, host: HostIndex, applied: Index) -> Result<(), Violation> {
        let Some(process) = &self.hosts[host].process else { return Ok(()) };
        while let Some(entry) = self.undecided.front() {
            let place = poison::place_in(entry.position.index);
            if place.is_some() && entry.position.index > applied {
                break;
            }
            // A follower that does not know the verdict receives the entry without the write.
            let log = &self.invariants.ledger.host(host).log;
            let amended = poison::without_poison(entry).filter(|amended| {
                place.is_some_and(|place| process.replica.skips(place))
                    || log.entries_after(entry.position.index.previous()).next() == Some(amended)
            });
            let effects = match (&mut self.effects, process.replica.machine()) {
                (Some(effects), _) => effects,
                (empty, Some(machine)) => {
                    let origin = self.outside.as_ref().and_then(|outside| outside.origin.clone());
                    let first =
                        origin.map(|it| correctly(|| it.into_first_state_of(machine.cluster(), || true)));
                    empty.insert(Effects::new(first.unwrap_or_else(|| Machine::new(machine.cluster()))))
                }
                (None, None) => return Ok(()),
            };
            let before = Level::of(effects.machine());
            effects
                .apply(amended.as_ref().unwrap_or(entry))
                .map_err(|details| Violation { invariant: "log is applicable", details })?;
            let flags = &self.options.faults.flags;
            let limit = flags.memory_bytes_max.filter(|_| self.phase == Phase::Faulty);
            format_level::check(
                before,
                Level::of(effects.machine()),
                flags.old_level.unwrap_or(LEVEL_MAX),
                limit,
            )?;
            self.invariants.state_machine.committed(effects.machine().digest());
            // The child of a split continues the time of its parent. `groups::outages` checks that time.
            let is_child = self.outside.as_ref().is_some_and(|outside| outside.origin.is_some());
            if let Some(stamp_ms) = effects.stamp_ms().filter(|_| !is_child) {
                self.invariants.stamped(entry.position, stamp_ms)?;
            }
            if self.trace.is_on() {
                let ran = effects.latest().collect::<Vec<_>>().join(", ");
                self.trace.line(self.schedule.now(), format_args!("committed {} {ran}", entry.position));
            }
            self.undecided.pop_front();
        }
        Ok(())
    }

    /// Checks the log that a server has found at startup, including the entries that stay on disk.
    pub(super) fn check_recovery(
        &mut self,
        host: HostIndex,
        directory: &DataDirectory,
    ) -> Result<(), Violation> {
        if let Some(file) = directory.wal.dropped() {
            if !self.hosts[host].is_rotten {
                let details = format!("n{}: {file} is damaged, although no bit has flipped", host + 1);
                return Err(Violation { invariant: "recovery", details });
            }
            self.counts.dropped_segments += 1;
        }
        let (restored, reader) = (&directory.restored, directory.wal.reader());
        let on_disk = reader.entries(restored.start().index, restored.base.index);
        let read =
            correctly(|| on_disk.chain(restored.entries.iter().cloned().map(Ok)).collect::<Result<_, _>>());
        let entries = read.map_err(|error| Violation {
            invariant: "recovery",
            details: format!("n{}: {error}", host + 1),
        })?;
        let Restored { hard_state, snapshot, .. } = *restored;
        let whole = Restored { hard_state, base: restored.start(), entries, snapshot, ..Restored::default() };
        self.invariants.restarted(host, &whole)
    }

    /// Checks the messages of a step against the server's format level.
    pub(super) fn check_sent(&self, host: HostIndex, sent: &[PeerEnvelope]) -> Result<(), Violation> {
        let Host { process, level_max, .. } = &self.hosts[host];
        let level = process.as_ref().and_then(|it| it.replica.level()).filter(|_| *level_max >= LEVEL_MAX);
        level.map_or(Ok(()), |level| sent.iter().try_for_each(|it| format_level::check_sent(level, it)))
    }

    /// Checks everything that this step can have affected.
    pub(super) fn check(&mut self, host: HostIndex, written: &[DiskWrite]) -> Result<(), Violation> {
        let has_reason = self.has_reason_to_wait(host);
        let known = amnesia::look(&mut self.hosts, host, has_reason, written)?;
        amnesia::check(&self.hosts, host, &known)?;
        let Some(process) = &self.hosts[host].process else { return Ok(()) };
        let (Some(node), Some(machine)) = (process.replica.raft(), process.replica.machine()) else {
            return Ok(());
        };
        let is_corrupted = self.hosts[host].is_corrupted;
        let any_corrupted = self.hosts.iter().any(|host| host.is_corrupted);
        false_alarm::check(host, process.replica.agreement(), is_corrupted, any_corrupted)?;
        if let Some(damage) = process.replica.log_damage().filter(|_| !self.hosts[host].is_rotten) {
            let details = format!("n{} reports damage of an intact disk: {}", host + 1, damage.why);
            return Err(Violation { invariant: "no false alarm", details });
        }
        let view = View::new(host, node, machine.applied(), machine.digest());
        if self.shown[host] == Some(view) {
            return Ok(());
        }
        let acts_by = (self.hosts[host].life, node.membership_index());
        if self.hosts[host].acted_by != Some(acts_by) {
            // Without the log, a joining server knows only the founders.
            let is_founder = node.membership().contains(node.id());
            if acts_by.1 == Index::ZERO && is_founder {
                self.invariants.members.founded(node.membership());
            }
            if acts_by.1 > Index::ZERO || is_founder {
                self.invariants.acts_by(host, acts_by.1, node.membership())?;
            }
        }
        let committed = self.invariants.committed.index();
        self.invariants.stepped(view)?;
        self.invariants.replicated_time.entered(view.term, self.schedule.now());
        self.invariants.time_handover.entered(view.term, self.schedule.now());
        self.invariants.steady.stepped(view, self.schedule.now())?;
        if view.commit > committed {
            let log = &self.invariants.ledger.host(host).log;
            let fresh = log.entries_after(committed).take_while(|entry| entry.position.index <= view.commit);
            self.undecided.extend(fresh.cloned());
        }
        self.take_effect(host, view.applied)?;
        let Some(process) = &self.hosts[host].process else { return Ok(()) };
        if !is_corrupted {
            self.invariants.state_machine.stepped(view)?;
        }
        // The server is a member now, so it no longer asks to join.
        if !matches!(process.replica.standing(), Standing::Removed { .. }) {
            self.hosts[host].announced = None;
        }
        self.hosts[host].acted_by = Some(acts_by);
        self.hosts[host].was_member = true;
        let shown = self.shown[host].replace(view);
        let role_is_new = shown.is_none_or(|shown| shown.role != view.role || shown.term != view.term);
        if role_is_new {
            self.note_role(view);
        }
        if role_is_new || self.trace.has_all() {
            let sign = if role_is_new && view.role == Role::Leader { "  ⇨ leader" } else { "" };
            self.line(format_args!("{view}{sign}"));
        }
        Ok(())
    }

    /// The highest term of any running server.
    pub fn highest_term(&self) -> u64 {
        let nodes = self.hosts.iter().filter_map(Host::raft);
        nodes.map(|node| node.term().0).max().unwrap_or_default()
    }
}
