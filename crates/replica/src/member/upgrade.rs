//! Raises the format level of the cluster ([`crate::cluster::versions`]) when the operator asks.

use std::collections::BTreeMap;

use quorate_raft::{Input, NodeId};

use super::Member;
use crate::cluster::members::{ChangeStage, Health, MembersReply, Neighbour, servers_flag};
use crate::command::ReplyError;
use crate::event::Outbox;
use crate::machine::entry;

impl Member {
    /// Raises the format level to `level`, the newest one that all members support. The version of every
    /// member must be known, because a member with a binary that is too old could not rejoin.
    pub(super) fn finish_upgrade(
        &mut self,
        level: Option<u16>,
        members: &BTreeMap<NodeId, Health>,
        neighbours: &BTreeMap<NodeId, Neighbour>,
        out: &mut Outbox,
    ) -> Result<MembersReply, ReplyError> {
        let version = |id: NodeId| neighbours.get(&id).map_or("", |neighbour| &neighbour.version);
        for (id, health) in members {
            let (id, theirs, own) = (id.get(), version(*id), version(out.id));
            let servers = servers_flag(neighbours.get(&out.id).map_or("", |neighbour| &neighbour.client));
            if *health != Health::Up {
                let is_learner = self.group.node().membership().learners().iter().any(|it| it.get() == id);
                let remove =
                    format!(". A learner can be removed instead: `quorate members remove {id}{servers}`");
                return Err(ReplyError::MembersRefused(format!(
                    "server {id} is {health}: the upgrade can be finished when all servers are up{}",
                    if is_learner { &remove } else { "" }
                )));
            }
            if theirs != own {
                return Err(ReplyError::MembersRefused(format!(
                    "server {id} runs quorate {theirs}, and the leader runs {own}: upgrade all servers first, see `quorate \
                     upgrade next{servers}`"
                )));
            }
        }
        let Some(level) = level else {
            let why = "the leader does not know the versions of all servers yet: try again in a moment";
            return Err(ReplyError::NotServing(why.to_owned()));
        };
        let now = self.group.machine.level();
        let (stage, says) = if level <= now {
            (ChangeStage::Done, format!("the servers use format level {now}"))
        } else if let Some(why) = self.group.memory_refuses_level(level) {
            return Err(ReplyError::MembersRefused(why));
        } else {
            let Some(Ok(_)) = self.group.step(Input::Propose { payload: entry::level(level) }, out) else {
                return Err(ReplyError::ClusterDown);
            };
            (
                ChangeStage::Begun,
                format!("the servers change from format level {now} to format level {level}"),
            )
        };
        Ok(MembersReply::Change { stage, index: self.group.node().membership_index().0, says: vec![says] })
    }
}
