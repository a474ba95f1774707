//! Answers the `MEMBERS` command at the leader, and measures the health of the followers.
//! [`crate::cluster::members`] decides which changes are possible, and consensus makes them.

use std::collections::{BTreeMap, VecDeque};

use quorate_raft::{Index, Input, NodeId, Progress, ProgressState, Refusal, Term};
use quorate_storage::Incarnation;

use super::Member;
use super::candidates::Candidate;
use crate::cluster::member_info::MemberInfo;
use crate::cluster::members::{
    Change, ChangeStage, Health, MemberRow, MembersAsk, MembersCall, MembersReply, MembersReport, Neighbour,
    Planned, Refused, Roster, View, VoteStatus, Waiting, WaitingRow, failures_tolerated, plan, quorum,
    servers_flag,
};
use crate::command::{Reply, ReplyError};
use crate::event::{ConnectionId, Outbox, TICK_MS};

/// A member is down after this many milliseconds of silence.
const SILENT_MS: u64 = 1_000;
/// A member is behind if it lacks entries that were committed this many milliseconds ago. A leader also
/// counts as new for this long, because it may not have heard from all members yet.
const LAG_MS: u64 = 1_000;
/// Milliseconds between two records of the commit index.
const LOOK_MS: u64 = 100;

/// What a leader remembers to see which followers keep up.
#[derive(Debug, Default)]
pub(super) struct FollowerHealth {
    /// The term of this leader, and when it began to lead.
    led: Option<(Term, u64)>,
    /// The commit index at several times during the last [`LAG_MS`], and at one earlier time.
    commits: VecDeque<(u64, Index)>,
    /// The latest snapshot sent to each follower: the bytes sent so far, and the size. Before the first
    /// piece, the size is an estimate.
    pub(super) sent: BTreeMap<NodeId, (u64, u64)>,
}

impl FollowerHealth {
    /// The commit index about [`LAG_MS`] ago.
    fn committed_before(&self) -> Index {
        self.commits.front().map_or(Index::ZERO, |(_, commit)| *commit)
    }
}

impl Member {
    /// [`LAG_MS`], with the allowance for distant servers.
    fn lag_ms(&self) -> u64 {
        LAG_MS + self.group.distance_ms
    }

    pub(super) fn tick_members(&mut self) {
        let (now_ms, term) = (self.group.uptime_ms, self.group.node().term());
        if !self.group.is_leader() {
            self.followers = FollowerHealth::default();
            return;
        }
        if self.followers.led.is_none_or(|(led, _)| led != term) {
            self.followers = FollowerHealth { led: Some((term, now_ms)), ..FollowerHealth::default() };
        }
        let lag_ms = self.lag_ms();
        let commits = &mut self.followers.commits;
        if commits.back().is_none_or(|(at_ms, _)| now_ms - at_ms >= LOOK_MS) {
            commits.push_back((now_ms, self.group.node().commit()));
        }
        while commits.get(1).is_some_and(|(at_ms, _)| now_ms - at_ms >= lag_ms) {
            commits.pop_front();
        }
    }

    pub(super) fn members(&mut self, to: (ConnectionId, u64), call: &MembersCall, out: &mut Outbox) {
        let reply = match self.members_reply(call, out) {
            Ok(reply) => Reply::Members(Box::new(reply)),
            Err(error) => Reply::Error(error),
        };
        out.answer(to, reply);
    }

    fn members_reply(&mut self, call: &MembersCall, out: &mut Outbox) -> Result<MembersReply, ReplyError> {
        if !self.group.is_leader() {
            return Err(self.not_leader(call));
        }
        let roster = Roster::new(self.group.node().membership(), &call.neighbours);
        match &call.ask {
            MembersAsk::List => {
                Ok(MembersReply::Report(Box::new(self.report(&roster, &call.neighbours, out.id))))
            }
            MembersAsk::FinishUpgrade { level } => {
                let members = self.known(&roster, out.id);
                self.finish_upgrade(*level, &members, &call.neighbours, out)
            }
            MembersAsk::Change { change, is_forced, planned_at } => {
                let index = self.group.node().membership_index().0;
                if let Some(planned_at) = planned_at.filter(|planned_at| *planned_at != index) {
                    return Err(ReplyError::MembersRefused(format!(
                        "the members have changed since index {planned_at}, and the latest membership has index \
                         {index}: list the members, and decide again"
                    )));
                }
                self.change((&roster, &call.neighbours), change, *is_forced, out)
            }
        }
    }

    /// The error of a server that does not lead. It names the leader, if that is known.
    fn not_leader(&self, call: &MembersCall) -> ReplyError {
        let Some(leader) = self.group.node().leader() else { return ReplyError::ClusterDown };
        match call.neighbours.get(&leader) {
            Some(neighbour) if !neighbour.client.is_empty() => {
                ReplyError::Moved { leader: neighbour.client.clone() }
            }
            Some(_) | None => ReplyError::NotServing(format!(
                "server {} is the leader, but this server does not know its client address yet",
                leader.get()
            )),
        }
    }

    fn change(
        &mut self,
        (roster, neighbours): (&Roster, &BTreeMap<NodeId, Neighbour>),
        change: &Change,
        is_forced: bool,
        out: &mut Outbox,
    ) -> Result<MembersReply, ReplyError> {
        let is_new =
            self.followers.led.is_none_or(|(_, since_ms)| self.group.uptime_ms - since_ms < self.lag_ms());
        let (known, waiting) = (self.known(roster, out.id), self.waiting_servers());
        let servers = own_servers_flag(neighbours, out.id);
        let view = View {
            own: out.id,
            is_new,
            roster,
            unaddressed: &Roster::unaddressed(self.group.node().membership()),
            is_pending: self.group.node().is_change_pending(),
            transfer: self.group.node().transfer(),
            known: &known,
            waiting: &waiting,
            servers: &servers,
        };
        let (stage, says) = match plan(&view, change, is_forced) {
            Ok(Planned::Done(says)) => (ChangeStage::Done, says),
            Ok(Planned::UnderWay(says)) => (ChangeStage::UnderWay, says),
            Ok(Planned::Reconfigure(target, says)) => {
                self.reconfigure(&target, out)?;
                (ChangeStage::Begun, says)
            }
            Ok(Planned::Transfer(to, says)) => {
                let to = to.or_else(|| self.successor(|_| true));
                self.group.step(Input::Transfer { to }, out);
                (ChangeStage::Begun, says)
            }
            Err(Refused::Never(why)) => return Err(ReplyError::MembersRefused(why)),
            Err(Refused::NotNow(why)) => return Err(ReplyError::NotServing(why)),
        };
        Ok(MembersReply::Change { stage, index: self.group.node().membership_index().0, says })
    }

    fn report(
        &self,
        roster: &Roster,
        neighbours: &BTreeMap<NodeId, Neighbour>,
        own: NodeId,
    ) -> MembersReport {
        let members = roster.members().into_iter().map(|id| self.row(id, roster, neighbours, own)).collect();
        let voters = roster.voters.len();
        MembersReport {
            leader: own,
            term: self.group.node().term().0,
            commit: self.group.node().commit().0,
            index: self.group.node().membership_index().0,
            quorum: quorum(voters) as u64,
            voters: voters as u64,
            faults: failures_tolerated(voters) as u64,
            change: self.under_way(roster),
            transfer: self.group.node().transfer(),
            members,
            waiting: self.waiting_rows(roster, &own_servers_flag(neighbours, own)),
            notes: Vec::new(),
        }
    }

    fn under_way(&self, roster: &Roster) -> String {
        let waits = || "a majority has not stored the latest change yet".to_owned();
        roster.under_way().or_else(|| self.group.node().is_change_pending().then(waits)).unwrap_or_default()
    }

    fn row(
        &self,
        id: NodeId,
        roster: &Roster,
        neighbours: &BTreeMap<NodeId, Neighbour>,
        own: NodeId,
    ) -> MemberRow {
        let progress = self.progress_of(id);
        let neighbour = neighbours.get(&id).cloned().unwrap_or_default();
        let matched = if id == own {
            self.group.node().durable()
        } else {
            progress.map_or(Index::ZERO, Progress::match_index)
        };
        let is_sent = progress.is_some_and(|progress| progress.state() == ProgressState::Snapshot);
        let info = roster.infos.get(&id);
        let standing = if roster.voters.contains(&id) {
            VoteStatus::Voter
        } else if roster.outgoing.contains(&id) {
            VoteStatus::Outgoing
        } else if roster.joining.contains_key(&id) {
            VoteStatus::Joining
        } else {
            VoteStatus::Learner
        };
        MemberRow {
            id,
            incarnation: info.map_or(Incarnation(0), |info| info.incarnation),
            is_leader: id == own,
            standing,
            replaces: roster.joining.get(&id).copied().flatten(),
            health: self.health(id, info, own),
            matched: matched.0,
            lag: self.group.node().commit().distance_from(matched),
            seen_ms: if id == own { 0 } else { self.silent_ms(progress) },
            snapshot: self.followers.sent.get(&id).copied().filter(|_| is_sent),
            address: info.map_or_else(|| "".into(), |info| info.address.clone()),
            client: neighbour.client,
            version: neighbour.version,
            level_max: if id == own { self.group.level_max } else { neighbour.level_max },
        }
    }

    /// Whether this server has been the leader for this many milliseconds.
    pub(super) fn has_led_for(&self, ms: u64) -> bool {
        self.group.is_leader()
            && self.followers.led.is_some_and(|(_, since_ms)| self.group.uptime_ms - since_ms >= ms)
    }

    pub(super) fn progress_of(&self, id: NodeId) -> Option<&Progress> {
        self.group.node().progress().and_then(|progress| progress.get(&id))
    }

    pub(super) fn silent_ms(&self, progress: Option<&Progress>) -> u64 {
        let heard_tick = progress.map_or(0, Progress::heard_tick);
        self.group.node().ticks().saturating_sub(heard_tick).saturating_mul(TICK_MS)
    }

    /// Whether this leader has heard from the server recently.
    pub(crate) fn is_connected(&self, id: NodeId) -> bool {
        self.silent_ms(self.progress_of(id)) <= SILENT_MS
    }

    fn health(&self, id: NodeId, info: Option<&MemberInfo>, own: NodeId) -> Health {
        if id == own {
            return Health::Up;
        }
        let waits = self.waiting_servers().get(&id).map(|waiting| waiting.incarnation);
        if waits.is_some_and(|waits| info.is_none_or(|info| info.incarnation != waits)) {
            return Health::Refused;
        }
        let progress = self.progress_of(id);
        if !self.is_connected(id) {
            return Health::Down;
        }
        let has_caught_up = self.latest_report(id).is_none_or(|report| report.has_caught_up);
        if has_caught_up && progress.is_some_and(|progress| self.keeps_up(progress)) {
            Health::Up
        } else {
            Health::Behind
        }
    }

    /// Whether a follower has all entries that were committed [`LAG_MS`] ago. A follower with index 0 has not
    /// answered this leader yet.
    pub(super) fn keeps_up(&self, progress: &Progress) -> bool {
        progress.match_index() >= self.followers.committed_before() && progress.match_index() > Index::ZERO
    }

    fn waiting_servers(&self) -> BTreeMap<NodeId, Waiting> {
        let waiting = |candidate: &Candidate| Waiting { incarnation: candidate.incarnation };
        self.candidates().map(|(id, candidate)| (id, waiting(candidate))).collect()
    }

    fn waiting_rows(&self, roster: &Roster, servers: &str) -> Vec<WaitingRow> {
        let is_outside = |id: NodeId, candidate: &Candidate| {
            roster.infos.get(&id).is_none_or(|info| info.incarnation != candidate.incarnation)
        };
        let command = |id: u64, address: &str, is_known: bool| match is_known {
            true => format!("quorate members rebuild {id}{servers}"),
            false => format!("quorate members add {id} {address}{servers}"),
        };
        let outside = self.candidates().filter(|(id, candidate)| is_outside(*id, candidate));
        let row = |(id, candidate): (NodeId, &Candidate)| WaitingRow {
            id,
            incarnation: candidate.incarnation,
            address: candidate.address.clone(),
            seen_ms: self.group.uptime_ms.saturating_sub(candidate.heard_ms),
            command: command(id.get(), &candidate.address, roster.infos.contains_key(&id)),
        };
        outside.map(row).collect()
    }

    fn reconfigure(&mut self, target: &Roster, out: &mut Outbox) -> Result<(), ReplyError> {
        let later = |why: &str| Err(ReplyError::NotServing(format!("{why}: try again in a moment")));
        match self.group.step(Input::Reconfigure { target: target.to_membership() }, out) {
            Some(Ok(_)) => Ok(()),
            Some(Err(Refusal::NotReady)) => later("this server has just become the leader"),
            Some(Err(Refusal::ChangePending)) => later("another change is under way"),
            Some(Err(Refusal::Busy | Refusal::TooLarge)) => later("this server is overloaded"),
            Some(Err(Refusal::NotLeader { .. })) | None => Err(ReplyError::ClusterDown),
        }
    }

    fn known(&self, roster: &Roster, own: NodeId) -> BTreeMap<NodeId, Health> {
        let health = |id: NodeId| (id, self.health(id, roster.infos.get(&id), own));
        roster.members().into_iter().map(health).collect()
    }
}

fn own_servers_flag(neighbours: &BTreeMap<NodeId, Neighbour>, own: NodeId) -> String {
    servers_flag(neighbours.get(&own).map_or("", |neighbour| &neighbour.client))
}
