//! Adds the versions and addresses of the other servers to a `MEMBERS` command. The log does not contain
//! them.

use super::{Replica, Request};
use crate::cluster::members::{MembersAsk, Neighbour};
use crate::command::Operation;

impl Replica {
    /// Completes the information about the other servers in a `MEMBERS` request. The crate `quorate-server`
    /// has filled in the rest.
    pub(super) fn inform_members(&self, request: &mut Request) {
        let Operation::Members(call) = &mut request.operation else { return };
        if let MembersAsk::FinishUpgrade { level } = &mut call.ask {
            *level = self.routes.as_ref().and_then(|members| self.level_of_all(members));
        }
        for (id, neighbour) in &mut call.neighbours {
            let Some(greeted) = self.program(*id) else { continue };
            let Neighbour { dialled, version, level_max, .. } = neighbour;
            *level_max = greeted.level_max;
            version.clone_from(&greeted.program);
            // The address that the other server announces works for all servers. The address in this server's
            // settings may work only here.
            if !greeted.address.is_empty() {
                dialled.clone_from(&greeted.address);
            }
        }
    }
}

#[cfg(feature = "sabotage")]
impl Replica {
    /// Raises the format level if this server leads and all others support a higher one.
    pub(crate) fn raise_level_unasked(&mut self) {
        let level = self.routes.as_ref().and_then(|members| self.level_of_all(members));
        let Some(level) = level.filter(|level| Some(*level) > self.level()) else { return };
        let payload = crate::machine::entry::level(level);
        self.with_member(|member, out| _ = member.group.step(quorate_raft::Input::Propose { payload }, out));
    }

    /// Gives consensus an input directly, so that the simulator can also try changes of the members that no
    /// command makes. Like a step, this can propose waiting writes, which get the time `now`.
    pub fn ask_consensus(
        &mut self,
        now: crate::event::Now,
        input: quorate_raft::Input,
    ) -> (Option<Result<quorate_raft::Position, quorate_raft::Refusal>>, super::Actions) {
        let mut proposed = None;
        self.with_member(|member, _| member.group.pass_time(now));
        self.with_member(|member, out| proposed = member.group.step(input, out));
        self.flush();
        self.tell_routes();
        (proposed, std::mem::take(&mut self.outbox.actions))
    }
}
