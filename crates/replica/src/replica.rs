//! One server of the cluster, without network, disk and clock: [`Replica::step`] takes the events that have
//! happened and returns the actions that follow.
//!
//! This file holds the life of a server: it founds or joins a cluster (`joining`), is an active member, and
//! may be excluded again (`exclusion`). Everything that an active member does is in `member.rs` and
//! `group.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_raft::{Index, Membership, NodeId, Position, Restored};
#[cfg(feature = "sabotage")]
use quorate_storage::Boot;
use quorate_storage::{Identity, Incarnation, KnownBoots};

use crate::cluster::checks::Agreement;
use crate::cluster::founding::Founding;
use crate::cluster::versions::Programs;
use crate::group::Group;
use crate::long_read::FinishedRead;
use crate::machine::Machine;
use crate::member::Member;
use crate::status::{LogDamage, Status};
use crate::transfer::LastSnapshot;
use crate::transfer::SnapshotNews;
use crate::transfer::backup::BackupNews;
use joining::Joining;
use leadership::Leadership;
use peer_identity::Removal;
use stale_peers::PeerBoots;

mod exclusion;
mod joining;
mod leadership;
mod members;
mod peer_identity;
mod routes;
pub(crate) mod stale_peers;

pub use crate::config::{Config, LOG_BYTES_MAX, LOG_MEMORY_BYTES, LOG_TAIL_BYTES, WRITE_BYTES_MAX};
pub use crate::event::{
    Actions, Answer, Compaction, ConnectionId, DiskSpace, DiskWrite, Event, Notice, Now, OwnLimit,
    PeerReport, Raise, Request, Shutdown, TICK_MS,
};
pub use crate::group::slow_links::{ARRIVING_EVERY_MS, TRANSIT_TIMEOUT_FACTOR};
pub use exclusion::{Cause, Exclusion};

use crate::EvictionPolicy;
use crate::event::Outbox;
use crate::wire::ServiceMessage;

/// Ticks between two announcements of a server that is not a member.
const ANNOUNCE_TICKS: u64 = 10;
/// Ticks between two `Started` messages, in which a member tells the others that it runs.
const STARTED_TICKS: u64 = 100;

/// The status of this server in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The cluster is not founded yet.
    Founding {
        /// Founding members that have not answered, or do not agree on the list of members.
        missing: Vec<NodeId>,
        /// Why the cluster cannot be founded, and what to do about it.
        conflict: Option<String>,
    },
    /// The server waits until a cluster accepts it.
    Joining {
        /// Why the server has not been accepted yet.
        why: Exclusion,
    },
    /// The server votes and serves clients.
    Member,
    /// The server's state differs from that of a majority, or no majority agrees. It votes and stores the
    /// log, but serves no clients.
    InDoubt {
        /// The states that differ.
        why: Agreement,
    },
    /// The server has stopped at a quarantined write. It votes and stores the log, but serves no clients.
    Holding {
        /// The write, and what happens next.
        why: String,
    },
    /// The other members reject the server: it has no vote and serves no clients.
    Refused {
        /// The reason.
        why: Exclusion,
    },
    /// The cluster has removed the server, according to another member. The server serves no clients.
    Removed {
        /// The cause, with the command that adds the server again.
        why: Exclusion,
    },
}

/// One server of the cluster, as a deterministic state machine that [`Replica::step`] drives.
pub struct Replica {
    config: Config,
    identity: Identity,
    peer_boots: PeerBoots,
    stage: Stage,
    ticks: u64,
    now: Now,
    pub(crate) outbox: Outbox,
    dropped_messages: u64,
    /// [`Event::Leave`] has happened.
    is_leaving: bool,
    /// The senders of the Raft replies that were accepted, for [`Replica::take_counted`].
    #[cfg(feature = "sabotage")]
    counted: Vec<(NodeId, Incarnation, Boot)>,
    /// The cluster was founded since this process started.
    has_founded: bool,
    /// Some membership in this server's log has named its data directory.
    was_named: bool,
    /// Another member says that this server was removed, and its own log does not contradict that.
    removal: Option<Removal>,
    /// The tick at which this server became a member.
    entered_tick: u64,
    /// Index of the latest membership that [`Replica::look_for_removal`] has seen, and whether a change was
    /// pending then.
    seen_membership: Option<(Index, bool)>,
    /// The membership that [`Actions::routes`] was made from.
    routes: Option<Arc<Membership>>,
    programs: Programs,
    leadership: Leadership,
    /// The members that this server's frontend can talk to, with their data directories.
    neighbours: BTreeMap<NodeId, Incarnation>,
}

/// The stages in the life of a server. `joining.rs` has a diagram.
enum Stage {
    /// The cluster is not founded yet.
    Founding {
        founding: Box<Founding>,
        /// The conflict that was reported last.
        told: Option<String>,
        /// The content of the log.
        restored: Box<Restored>,
        /// The state of the snapshot before the log.
        machine: Option<Box<Machine>>,
        /// The identity that is being stored.
        storing: Option<Box<Identity>>,
    },
    /// The server waits until a cluster accepts it.
    Joining(Box<Joining>),
    /// The server's data directory is obsolete. It can only join again with a new directory.
    Refused {
        why: Exclusion,
        /// The incarnation of the new directory; `None` while the directory is being created, or if the
        /// server cannot join with a new directory.
        fresh: Option<Incarnation>,
    },
    /// The server votes and serves clients.
    Member(Box<Member>),
}

impl Replica {
    /// Starts from the durable content of a data directory: its identity, the known boots (process starts) of
    /// the other servers, the log, and the state of the latest snapshot, if there is one.
    ///
    /// # Panics
    /// If the state is not that of `restored.snapshot`.
    pub fn new(
        config: Config,
        identity: Identity,
        boots: KnownBoots,
        restored: Restored,
        machine: Option<Box<Machine>>,
        now: Now,
    ) -> (Self, Actions) {
        let position = machine.as_ref().map_or(Position::ZERO, |machine| machine.applied_position());
        assert_eq!(position, restored.snapshot, "the state does not belong to the log");
        let outbox = Outbox {
            id: config.id,
            cluster: identity.cluster(),
            incarnation: identity.incarnation,
            boot: identity.boot(),
            actions: Actions::default(),
        };
        let own = (config.id, identity.incarnation);
        let founding = Box::new(Founding::new(own, identity.origin, config.members.clone()));
        let restored = Box::new(restored);
        let stage = Stage::Founding { founding, told: None, restored, machine, storing: None };
        let programs = Programs::new(config.level_max);
        let mut replica = Self {
            config,
            identity,
            peer_boots: PeerBoots::new(boots),
            stage,
            ticks: 0,
            now,
            outbox,
            dropped_messages: 0,
            is_leaving: false,
            #[cfg(feature = "sabotage")]
            counted: Vec::new(),
            has_founded: false,
            was_named: false,
            removal: None,
            entered_tick: 0,
            seen_membership: None,
            routes: None,
            programs,
            leadership: Leadership::default(),
            neighbours: BTreeMap::new(),
        };
        replica.enter();
        replica.tell_routes();
        let actions = std::mem::take(&mut replica.outbox.actions);
        (replica, actions)
    }

    /// Handles all events that wait, in order, and returns what to do. The requests among them share log
    /// entries, as far as their size allows. Timeouts count ticks.
    pub fn step(&mut self, now: Now, events: &mut Vec<Event>) -> Actions {
        self.now = now;
        self.with_member(|member, out| member.group.pass(now, out));
        for event in events.drain(..) {
            match event {
                Event::Tick => self.tick(),
                Event::TicksMissed => self.with_member(|member, out| member.group.ticks_missed(out)),
                Event::Peer(envelope) => self.receive(envelope),
                Event::Arriving { from, message_ms } => {
                    self.with_member(|member, out| member.group.bytes_arrive(from, message_ms, out));
                }
                Event::IdentityStored => self.identity_stored(),
                Event::BootsStored => {
                    self.peer_boots.stored_now().into_iter().for_each(|envelope| self.receive(envelope));
                }
                Event::HeldStored => self.with_member(|member, out| member.group.held_stored(out)),
                Event::SkipWrite(place) => {
                    self.with_member(|member, out| member.group.skip_write(place, out));
                }
                Event::Request(request) => self.request(request),
                Event::Disconnected(connection) => {
                    self.with_member(|member, _| member.group.disconnected(connection));
                }
                Event::InputEnded(connection) => {
                    self.with_member(|member, _| member.group.input_ended(connection));
                }
                Event::Greeted(greeted) => self.greeted(greeted),
                Event::LinkUp(node) => self.link_up(node),
                Event::LinkDown(node) => self.link_down(node),
                Event::Leave => self.is_leaving = true,
                Event::LimitMemory { limit, policy } => self.limit_memory(limit, policy),
                Event::MemoryLeft(bytes) => {
                    self.with_member(|Member { group, .. }, out| {
                        group.note_memory_left(out.id, bytes);
                        group.gateway.long_reads.note_memory_left(bytes);
                    });
                }
                Event::PauseApplying(is_paused) => {
                    self.with_member(|member, out| member.group.pause_applying(is_paused, out));
                }
                Event::SpareSpeed(speed) => {
                    self.with_member(|member, _| member.group.transfers.set_spare_speed(speed));
                }
                Event::TakeSnapshot => self.with_member(|member, _| member.group.transfers.ask()),
                Event::Snapshot(
                    SnapshotNews::Backup(BackupNews::Read { to, .. })
                    | SnapshotNews::LogRead { archiver: Some(to), .. },
                ) if self.member().is_none() => {
                    self.refuse(to);
                }
                Event::Snapshot(news) => self.with_member(|member, out| member.snapshot_news(news, out)),
                Event::Read(read) => self.finish_long_read(read),
                Event::CommitTime(us) => self.with_member(|member, _| member.group.set_commit_time(us)),
                Event::ProcessorTime(ns) => {
                    self.with_member(|member, _| member.group.note_processor_time(ns));
                }
                Event::SampleWork(is_on) => {
                    self.with_member(|member, _| member.group.gateway.meter.samples = is_on.then(Vec::new));
                }
                Event::Tell(to, message) => self.outbox.send(to, ServiceMessage::Clients { message }),
                Event::Want(wanted) => self.with_member(|member, _| member.group.machine.want(wanted)),
                Event::Reported(report) => self.with_member(|member, _| member.reported(report)),
                Event::ChildFollowed { attempt, applied } => {
                    self.with_member(|member, _| member.group.pace_for_child(attempt, applied));
                }
                Event::DiskSpace(space) => self.with_member(|member, out| member.disk_space(space, out)),
                Event::Persisted(write) => self.with_member(|member, out| member.group.persisted(write, out)),
            }
        }
        self.finish_step()
    }

    #[inline]
    fn request(&mut self, mut request: Request) {
        self.inform_members(&mut request);
        let is_removed = self.is_removed();
        match &mut self.stage {
            Stage::Member(member) if !is_removed => member.request(request, &mut self.outbox),
            Stage::Member(_) | Stage::Founding { .. } | Stage::Joining(_) | Stage::Refused { .. } => {
                self.refuse((request.connection, request.tag));
            }
        }
    }

    fn finish_long_read(&mut self, mut read: FinishedRead) {
        self.with_member(|Member { group, .. }, _| {
            group.gateway.finish_long_read(&mut read, group.machine.keyspace());
        });
        self.outbox.actions.answers.push(read.answer);
    }

    /// Does what the events of a step have made necessary, and returns the actions of that step.
    fn finish_step(&mut self) -> Actions {
        if self.is_leaving {
            // Unless this is a member, there is nothing to finish.
            self.outbox.actions.left = Some(Shutdown::Clean);
            self.with_member(|member, _| member.leave());
        }
        self.flush();
        self.look_for_removal();
        self.report_leader();
        self.doubt_caches();
        self.tell_routes();
        std::mem::take(&mut self.outbox.actions)
    }

    fn flush(&mut self) {
        if let Stage::Member(member) = &mut self.stage {
            member.flush(&self.programs, &mut self.outbox);
        }
    }

    /// Whether more requests may be sent. While this is false, the server reads nothing from its clients.
    pub fn has_room(&self) -> bool {
        self.group().is_none_or(Group::has_room)
    }

    /// A fault in the count of the work in flight, after a step.
    #[cfg(feature = "sabotage")]
    pub fn admission_fault(&self) -> Option<&'static str> {
        self.group().and_then(crate::sabotage::admission_fault)
    }

    /// Whether this request, or an earlier one of its connection, waits for its turn.
    #[cfg(feature = "sabotage")]
    pub fn waits_for_turn(&self, connection: ConnectionId, tag: u64) -> bool {
        self.group().is_some_and(|group| group.admission.has_earlier((connection, tag + 1)))
    }

    /// [`Status::pace`], without the cost of the whole status.
    #[cfg(feature = "sabotage")]
    pub fn pace(&self) -> Option<crate::Pace> {
        self.group()?.pace()
    }

    /// Whether this leader must propose a check of the states at its next tick.
    #[cfg(feature = "sabotage")]
    pub fn is_check_due(&self) -> bool {
        self.group().is_some_and(Group::is_check_due)
    }

    /// The consensus node, if this server is a member.
    pub fn raft(&self) -> Option<&quorate_raft::Node> {
        self.group().map(Group::node)
    }

    /// The state machine, if this server is a member.
    pub fn machine(&self) -> Option<&Machine> {
        self.group().map(|group| &group.machine)
    }

    /// Whether this server is sending a snapshot to another server.
    pub fn is_sending_snapshot(&self) -> bool {
        self.group().is_some_and(|group| group.transfers.is_sending(group.uptime_ms))
    }

    /// The snapshot that a stopped server should write, because it makes the next start faster. The replica
    /// must not be stepped afterwards.
    pub fn last_snapshot(&self) -> Option<LastSnapshot> {
        self.group()?.last_snapshot()
    }

    /// Whether this server's state has all changes to users that were acknowledged before the server started.
    /// Until then, the users may be outdated.
    pub fn knows_users(&self) -> bool {
        match &self.stage {
            Stage::Founding { machine, .. } => machine.is_none() && self.identity.cluster().is_none(),
            Stage::Member(member) => self.has_founded || member.group.has_earlier_writes(),
            Stage::Joining(_) | Stage::Refused { .. } => false,
        }
    }

    /// Whether this server is a member that has applied an entry which was made after its start.
    pub fn is_current(&self) -> bool {
        self.group().is_some_and(Group::is_current)
    }

    /// Whether this server is a member that has replayed its log since its start, including the entries that
    /// arrived meanwhile. Before that, its clients would wait, and the next server of a rolling restart must
    /// not stop.
    pub fn has_caught_up(&self) -> bool {
        sabotage!(has_caught_up(self));
        self.group().is_some_and(Group::has_caught_up)
    }

    /// Whether this member has nothing to catch up with, because its leader has not founded the cluster yet.
    pub fn awaits_founding(&self) -> bool {
        self.group().is_some_and(Group::awaits_founding)
    }

    /// Whether this server's state agrees with that of the others, if it is a member.
    pub fn agreement(&self) -> Option<&Agreement> {
        self.group().map(|group| group.checks.agreement())
    }

    /// The latest damage that this process has found in its log.
    pub fn log_damage(&self) -> Option<&LogDamage> {
        self.group()?.log_damage()
    }

    /// Whether this server knows how much time has passed since the latest entry.
    #[cfg(feature = "sabotage")]
    pub fn has_fresh_entry(&self) -> bool {
        self.group().is_some_and(|group| group.gateway.has_fresh_entry())
    }

    /// Whether this server reports the replicated time to a leader. It can know that time from a fresh entry,
    /// or from its own term as leader.
    #[cfg(feature = "sabotage")]
    pub fn knows_time(&self) -> bool {
        self.group().is_some_and(Group::knows_time)
    }

    /// Whether this server knows that all servers skip this write.
    #[cfg(feature = "sabotage")]
    pub fn skips(&self, place: quorate_storage::WritePlace) -> bool {
        self.group().is_some_and(|group| group.skips(place))
    }

    /// The first quarantined write, if this server has stopped.
    #[cfg(feature = "sabotage")]
    pub fn held_write(&self) -> Option<quorate_storage::WritePlace> {
        self.group().and_then(Group::held_write)
    }

    /// The state machine, for tests that corrupt it.
    #[cfg(feature = "sabotage")]
    pub fn machine_mut(&mut self) -> Option<&mut Machine> {
        let Stage::Member(member) = &mut self.stage else { return None };
        Some(&mut member.group.machine)
    }

    /// The status of this server in the cluster.
    pub fn standing(&self) -> Standing {
        match &self.stage {
            Stage::Founding { founding, .. } => {
                Standing::Founding { missing: founding.missing(), conflict: founding.conflict() }
            }
            Stage::Joining(joining) => Standing::Joining { why: joining.why.clone() },
            Stage::Refused { why, .. } => Standing::Refused { why: why.clone() },
            Stage::Member(_) if self.is_removed() => {
                Standing::Removed { why: self.exclusion(Cause::Removed) }
            }
            Stage::Member(member) if let Some(why) = member.group.held_text() => Standing::Holding { why },
            Stage::Member(member) => match member.group.checks.agreement() {
                Agreement::Sound => Standing::Member,
                doubt @ (Agreement::Undecided { .. } | Agreement::Diverged { .. }) => {
                    Standing::InDoubt { why: doubt.clone() }
                }
            },
        }
    }

    /// A summary for `INFO` and `quorate status`.
    pub fn status(&self) -> Status {
        let dropped = self.dropped_messages + self.raft().map_or(0, |node| node.dropped().values().sum());
        let status = Status::new(&self.identity, self.standing(), self.member(), dropped);
        Status { programs: self.programs.all(), level: self.level(), ..status }
    }

    fn member(&self) -> Option<&Member> {
        let Stage::Member(member) = &self.stage else { return None };
        Some(member)
    }

    fn group(&self) -> Option<&Group> {
        self.member().map(|member| &member.group)
    }

    fn with_member(&mut self, act: impl FnOnce(&mut Member, &mut Outbox)) {
        if let Stage::Member(member) = &mut self.stage {
            act(member, &mut self.outbox);
        }
    }

    fn limit_memory(&mut self, limit: OwnLimit, policy: EvictionPolicy) {
        self.config.memory_bytes_max = limit.bytes;
        self.config.memory_raise = limit.raise;
        self.config.eviction = policy;
        self.with_member(|member, _| member.group.limit_memory(limit, policy));
    }

    fn tick(&mut self) {
        self.ticks += 1;
        match &mut self.stage {
            Stage::Member(member) => {
                member.tick(&mut self.outbox);
                let age_ticks = self.ticks - self.entered_tick;
                // A new member sends `Started` more often, because the other servers ignore this process
                // until they have stored its boot.
                let interval = if age_ticks < STARTED_TICKS { ANNOUNCE_TICKS } else { STARTED_TICKS };
                if age_ticks % interval == 1 {
                    self.tell_started();
                }
                self.tick_removal();
            }
            Stage::Founding { .. } | Stage::Joining(_) | Stage::Refused { .. } => {}
        }
        self.look_for_neighbours();
        if self.ticks % ANNOUNCE_TICKS == 1 {
            self.announce();
        }
    }
}
