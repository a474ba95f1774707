//! A cluster serves only from [`Config::level_served_min`] on. If its data has an older format level, it
//! raises itself to that level, and never further, so that the servers can still go back to the previous
//! release.
//!
//! - A leader proposes the level before any write. It does not if the data would exceed the memory limit
//!   afterwards, because keys would be evicted.
//! - A leader of the previous release never raises the level by itself, so a follower takes over from it.
//! - Until the level has risen, a gateway sends only the writes that can make room. All other writes were
//!   checked for a level that the cluster does not have. This is the only place that tells them apart.

use quorate_keyspace::Command;
use quorate_raft::{Input, NodeId, Term};

use super::Group;
use crate::cluster::versions::Programs;
use crate::command::ReplyError;
use crate::config::Config;
use crate::event::Outbox;
use crate::machine::entry::{self, LoggedWrite};
use crate::wire::ServiceMessage;

/// Milliseconds for which writes wait for the level to rise, before they are refused. A takeover needs less.
const RAISE_WAIT_MS: u64 = 2_000;
/// Milliseconds between the first two attempts to take over. The pause doubles with each attempt, because a
/// failed attempt causes an election.
const TAKEOVER_PAUSE_MS: u64 = 1_000;
const TAKEOVER_PAUSE_MS_MAX: u64 = 16_000;

/// What this server has done about an old format level.
#[derive(Debug)]
pub(super) struct OldLevel {
    pub(super) served_min: u16,
    /// When this server was first up to date at an old level.
    seen_ms: Option<u64>,
    /// The term whose leader this server has asked to step down.
    deposed: Option<Term>,
    next_takeover_ms: u64,
    takeover_pause_ms: u64,
}

impl OldLevel {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            served_min: config.level_served_min,
            seen_ms: None,
            deposed: None,
            next_takeover_ms: 0,
            takeover_pause_ms: TAKEOVER_PAUSE_MS,
        }
    }
}

impl Group {
    /// Whether the state is below the served level. A child that follows gets its level from its parent.
    #[inline]
    pub(crate) fn has_old_level(&self) -> bool {
        self.machine.level() < self.old_level.served_min
            && self.machine.is_founded()
            && self.machine.following().is_none()
    }

    fn memory_refuses_raise(&self) -> Option<String> {
        sabotage!(memory_refuses_raise());
        self.memory_refuses_level(self.old_level.served_min)
    }

    /// Whether this leader holds all writes back, because it is about to raise the level. Entries in progress
    /// could add data after the memory was checked.
    pub(super) fn is_raising_level(&self) -> bool {
        self.has_old_level() && !(self.leads_with_whole_state() && self.memory_refuses_raise().is_some())
    }

    /// Takes this server's next step towards the served level. Called at the end of each step.
    pub(crate) fn raise_level(&mut self, programs: &Programs, may_lead: bool, out: &mut Outbox) {
        if self.memory_refuses_raise().is_some() {
            return;
        }
        match self.node.leader() {
            Some(leader) if leader == out.id => self.propose_level(out),
            Some(leader) => {
                let is_old = programs.of(leader).is_some_and(|it| it.level_max <= self.old_level.served_min);
                if is_old && may_lead {
                    self.depose(leader, out);
                }
            }
            // The next term shows that the leader has stepped down.
            None if self.old_level.deposed.and_then(Term::next) == Some(self.node.term()) => {
                self.old_level.deposed = None;
                self.step(Input::Campaign, out);
            }
            None => {}
        }
    }

    fn propose_level(&mut self, out: &mut Outbox) {
        let (old, new) = (self.machine.level(), self.old_level.served_min);
        if self.machine.applied() == self.node.last().index
            && self.knows_limits_for(new)
            && let Some(Ok(_)) = self.step(Input::Propose { payload: entry::level(new) }, out)
        {
            out.inform(format!("the servers change from format level {old} to format level {new}"));
        }
    }

    fn depose(&mut self, leader: NodeId, out: &mut Outbox) {
        sabotage!(depose());
        let is_voter = self.node.voters().contains(&out.id);
        if !is_voter || !self.has_caught_up() || self.uptime_ms < self.old_level.next_takeover_ms {
            return;
        }
        let state = &mut self.old_level;
        state.deposed = Some(self.node.term());
        state.next_takeover_ms = self.uptime_ms + state.takeover_pause_ms;
        state.takeover_pause_ms = (2 * state.takeover_pause_ms).min(TAKEOVER_PAUSE_MS_MAX);
        out.inform(format!("this server takes over from server {}, to raise the format level", leader.get()));
        // A request for a read index makes the leader send the entries that it has held back for a tick.
        // No read has the number 0.
        let term = Some(self.node.term());
        out.send(leader, ServiceMessage::ReadIndex { start: self.start, counter: 0, term });
        self.step(Input::Depose, out);
    }

    /// Refuses the new writes that the format level does not allow. Returns whether the gateway may send.
    #[inline]
    pub(super) fn passes_level(&mut self) -> bool {
        // Without a session, the gateway sends no writes, and the state may be one of the past.
        !self.has_old_level() || !self.is_current() || self.passes_old_level()
    }

    #[cold]
    fn passes_old_level(&mut self) -> bool {
        sabotage!(passes_old_level());
        self.old_level.seen_ms.get_or_insert(self.uptime_ms);
        let Some(why) = self.level_obstacle() else { return false };
        let level = self.machine.level();
        let error = ReplyError::NotServing(format!("{why}; not executed"));
        self.gateway.refuse_unsent_if(|write| !works_at(write, level), &error);
        true
    }

    /// Why the cluster stays at an old format level, and what to do.
    pub(crate) fn level_obstacle(&self) -> Option<String> {
        let seen_ms = self.old_level.seen_ms.filter(|_| self.has_old_level())?;
        let (old, new) = (self.machine.level(), self.old_level.served_min);
        let why = self.memory_refuses_raise().or_else(|| {
            let advice = "the leader has not raised it. Run `quorate upgrade finish` for the previous version, or \
                          upgrade a voter";
            (self.uptime_ms - seen_ms >= RAISE_WAIT_MS).then(|| advice.to_owned())
        })?;
        Some(format!("the data has format level {old}, and this version needs level {new}, but {why}"))
    }
}

/// Whether a write adds no data, and needs nothing that this old format level lacks.
fn works_at(write: &LoggedWrite, level: u16) -> bool {
    let is_simple = |command: &Command| {
        let is_known = command.calls().iter().all(|call| call.level() <= level);
        is_known && !command.grows() && !command.runs_script() && !command.may_wait()
    };
    match write {
        LoggedWrite::Plain(command) | LoggedWrite::Once { command, .. } => is_simple(command),
        // A delete may need a session and a login. A note has no effect at a level that cannot store it.
        LoggedWrite::OpenSession { .. }
        | LoggedWrite::ExtendSession { .. }
        | LoggedWrite::CloseSession { .. }
        | LoggedWrite::DiscardOnce { .. }
        | LoggedWrite::ChangeUsers(_)
        | LoggedWrite::NoteArchive { .. }
        | LoggedWrite::ForgetArchive
        | LoggedWrite::NoteBackup(_)
        | LoggedWrite::KeepAlive => true,
        LoggedWrite::Migration(_)
        | LoggedWrite::JoinImport { .. }
        | LoggedWrite::EndImport { .. }
        | LoggedWrite::AddApplication(_)
        | LoggedWrite::Split(_)
        | LoggedWrite::Refused { .. }
        | LoggedWrite::Skipped { .. } => false,
    }
}
