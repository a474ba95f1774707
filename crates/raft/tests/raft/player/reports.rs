//! Commands of the scripts that show a state and change nothing.

use std::fmt::Write as _;

use goldenscript::ArgumentConsumer;
use quorate_raft::{Index, NodeId, Position, ProgressState};

use super::{Outcome, Player, last_node, nodes};
use crate::harness::show;

impl Player {
    pub(super) fn state(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let ids = nodes(&self.cluster, args)?;
        self.show_state(&ids);
        Ok(())
    }

    pub(super) fn show_state(&mut self, ids: &[NodeId]) {
        for &id in ids {
            if !self.cluster.is_up(id) {
                self.cluster.say(&format!("{id} is down"));
                continue;
            }
            let node = self.cluster.node(id);
            let mut line = format!("{id}@{} {}", node.term(), node.role());
            if let Some(leader) = node.leader().filter(|&leader| leader != id) {
                let _ = write!(line, " of {leader}");
            }
            if let Some(vote) = node.vote() {
                let _ = write!(line, " vote={vote}");
            }
            let _ = write!(line, " last={} commit={}", node.last(), node.commit());
            if (node.snapshot(), node.base()) != (Position::ZERO, Position::ZERO) {
                let _ = write!(line, " snapshot={} base={}", node.snapshot(), node.base());
            }
            if node.applied() != node.commit() {
                let _ = write!(line, " applied={}", node.applied());
            }
            if node.durable() != node.last().index {
                let _ = write!(line, " durable={}", node.durable());
            }
            self.cluster.say(&line);
        }
    }

    /// `progress n1`: what the leader knows about its followers.
    pub(super) fn progress(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        let id = last_node(args)?;
        let node = self.cluster.node(id);
        let followers = node.progress().ok_or("it does not lead")?.iter().map(|(follower, progress)| {
            let state = match progress.state() {
                ProgressState::Probe => "probe",
                ProgressState::Replicate => "replicate",
                ProgressState::Snapshot => "snapshot",
            };
            let (matched, next) = (progress.match_index(), progress.next_index());
            let inflight = progress.inflight_messages();
            format!("{id} sees {follower}: {state} match={matched} next={next} inflight={inflight}")
        });
        for line in followers.collect::<Vec<_>>() {
            self.cluster.say(&line);
        }
        Ok(())
    }

    pub(super) fn log(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome {
        for id in nodes(&self.cluster, args)? {
            let node = self.cluster.node(id);
            let entries: Vec<String> = node.entries_after(Index::ZERO).map(show::entry).collect();
            self.cluster.say(&format!("{id} holds {}", entries.join(", ")));
        }
        Ok(())
    }

    pub(super) fn network(&mut self) {
        let lines: Vec<String> = self.cluster.network.iter().map(show::flight).collect();
        for line in lines {
            self.cluster.say(&line);
        }
    }

    /// `sent`: the number of messages of each kind since the last call.
    pub(super) fn sent(&mut self) {
        for (kind, count) in std::mem::take(&mut self.cluster.sent) {
            self.cluster.say(&format!("{count} {kind}"));
        }
    }
}
