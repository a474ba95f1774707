//! Tells the caller (`quorate-server`) which servers to connect to. The caller manages the connections.

use std::sync::Arc;

use quorate_raft::{Membership, NodeId};
use quorate_storage::Incarnation;

use super::{Replica, Stage};
use crate::cluster::member_info::{MemberInfo, incarnation_of};
use crate::cluster::versions::Greeted;
use crate::machine::Machine;

impl Replica {
    /// Reports the other members to the caller when they change. Before this server is a member, the caller
    /// connects to the servers in its settings.
    pub(super) fn tell_routes(&mut self) {
        let Some(node) = self.raft() else { return };
        // Comparing indexes is not enough: another membership may have replaced this one at the same index.
        if self.routes.as_ref() == Some(node.shared_membership()) {
            return;
        }
        let membership = Arc::clone(node.shared_membership());
        let unknown = || MemberInfo { incarnation: Incarnation(0), address: Box::default() };
        let info = |id| MemberInfo::of(&membership, id).unwrap_or_else(unknown);
        let others = membership.others(self.config.id).into_iter();
        self.outbox.actions.routes = Some(others.map(|id| (id, info(id))).collect());
        self.routes = Some(membership);
    }

    /// Records the greeting (handshake message) of another server that has connected.
    pub(crate) fn greeted(&mut self, greeted: Greeted) {
        sabotage!(greeted(self, &greeted));
        self.programs.note(greeted);
        if let Stage::Member(member) = &mut self.stage {
            member.tell_disk_again();
        }
    }

    /// The greeting of another server, with the version of its binary, if it has connected.
    pub fn program(&self, node: NodeId) -> Option<&Greeted> {
        self.programs.of(node)
    }

    /// The format level at which the cluster works. `None` until this server is a member.
    pub fn level(&self) -> Option<u16> {
        self.machine().map(Machine::level)
    }

    /// The newest format level that all these members support. `None` if the version of a member is unknown.
    pub(super) fn level_of_all(&self, membership: &Membership) -> Option<u16> {
        let others = membership.others(self.config.id).into_iter();
        self.programs.level(others.map(|id| (id, incarnation_of(membership, id))))
    }
}
