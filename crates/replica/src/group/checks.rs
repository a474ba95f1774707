//! Compares the state of a member with the states of the other members, and stops serving clients if the
//! state may be wrong. The rules are in [`crate::cluster::checks`].

use quorate_raft::{Input, NodeId};

use super::Group;
use crate::cluster::checks::{Agreement, Report, Voters};
use crate::command::{Reply, ReplyError};
use crate::event::Outbox;
use crate::machine::entry;
use crate::wire::ServiceMessage;

impl Group {
    /// Whether a majority has another state. Then this server applies no more entries, because applying
    /// entries to a wrong state could violate any invariant. The server still votes, and still stores the
    /// log.
    pub(super) fn has_diverged(&self) -> bool {
        matches!(self.checks.agreement(), Agreement::Diverged { .. })
    }

    /// Whether the state may be wrong. No snapshot of such a state is taken or sent.
    ///
    /// A state that has only stopped at a quarantined write is right. Its snapshot may be needed by the only
    /// server that can run the write.
    pub(super) fn may_be_wrong(&self) -> bool {
        sabotage!(may_be_wrong(self));
        *self.checks.agreement() != Agreement::Sound
    }

    /// Whether the state may be wrong, or has stopped at a quarantined write. Clients must not see such a
    /// state.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.may_be_wrong() || self.is_holding()
    }

    pub(super) fn not_serving(&self) -> ReplyError {
        self.holding_error().unwrap_or_else(|| ReplyError::NotServing(self.checks.agreement().to_string()))
    }

    pub(super) fn receive_report(&mut self, from: NodeId, report: Report, asks: bool, out: &mut Outbox) {
        let council = Voters { own: out.id, membership: self.node.membership() };
        if let Some(Report { position, digest }) = self.checks.heard(from, report, asks, council) {
            out.send(from, ServiceMessage::CheckReport { position, digest, asks: false });
        }
    }

    /// Whether this server leads, and must start a comparison.
    pub(crate) fn is_check_due(&self) -> bool {
        let council = Voters { own: self.node.id(), membership: self.node.membership() };
        self.is_leader()
            && self.machine.limits().is_some()
            && self.checks.is_due(self.uptime_ms, self.machine.applied(), council)
    }

    pub(super) fn propose_check(&mut self, out: &mut Outbox) {
        sabotage!(propose_check(self));
        if !self.is_check_due() {
            return;
        }
        let Some(stamp_ms) = self.next_stamp() else { return };
        let payload = entry::batch(stamp_ms, self.memory_limit.current, &[entry::check()]);
        if let Some(Ok(_)) = self.step(Input::Propose { payload }, out) {
            self.checks.proposed(self.uptime_ms);
            self.proposals.latest_ms = self.uptime_ms;
        }
    }

    /// At the end of each step: sends new digests to the other members, and acts on their reports.
    pub(super) fn compare(&mut self, out: &mut Outbox) {
        sabotage!(compare(&mut self.checks, &self.machine));
        let council = Voters { own: out.id, membership: self.node.membership() };
        for (to, Report { position, digest }, asks) in self.checks.tell_next(self.uptime_ms, council) {
            out.send(to, ServiceMessage::CheckReport { position, digest, asks });
        }
        match self.checks.judge(self.uptime_ms, council) {
            None => {}
            Some(Agreement::Sound) => {
                out.inform("a majority has the same state as this server: it serves again".to_owned());
            }
            Some(agreement @ (Agreement::Undecided { .. } | Agreement::Diverged { .. })) => {
                out.warn(format!("NOT SERVING: {agreement}"));
                self.stop_serving(out);
            }
        }
    }

    /// Refuses all waiting requests. A write that was already sent may still take effect, so its client gets
    /// `INDOUBT`.
    fn stop_serving(&mut self, out: &mut Outbox) {
        let why = self.not_serving();
        self.answer_all(&why, out);
        if self.has_diverged() {
            self.proposals.clear();
            self.step(Input::Withdraw, out);
        }
    }

    pub(super) fn answer_all(&mut self, why: &ReplyError, out: &mut Outbox) {
        self.gateway.stop_serving(why);
        self.refuse_reads(u64::MAX, why, out);
        self.refuse_waiting(u64::MAX, why, out);
    }

    /// Refuses all waiting requests, including backups, because this server leaves the cluster.
    pub(crate) fn refuse_all(&mut self, why: &str, out: &mut Outbox) {
        let why = ReplyError::NotServing(why.to_owned());
        self.answer_all(&why, out);
        for to in self.backups.take_waiting() {
            out.answer(to, Reply::Error(why.clone()));
        }
        out.actions.answers.append(&mut self.gateway.answers);
    }
}
