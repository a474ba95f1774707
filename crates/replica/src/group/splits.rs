//! How the leader of a child proposes the entries of its parent ([`crate::machine::splits`]).

use quorate_keyspace::Reply as Data;
use quorate_raft::{Input, Position, Term};

use super::Group;
use crate::command::{Operation, ParentEntries, Reply, ReplyError};
use crate::event::Outbox;
use crate::machine::entry;

/// The last entry of the parent that this server has proposed, and the term in which it did.
pub(super) type Proposed = Option<(Term, Position)>;

impl Group {
    /// Why this server does not take this request at present.
    pub(crate) fn not_ready_for(&self, operation: &Operation) -> Option<ReplyError> {
        match (self.machine.following(), operation) {
            (None, _) | (Some(_), Operation::Follow(_) | Operation::Members(_)) => self.not_ready(),
            (Some(_), _) => still_following(),
        }
    }

    /// Proposes those of these entries that come next. With `is_stuck`, it only reports the progress.
    pub(crate) fn follow(&mut self, piece: &ParentEntries, is_stuck: bool, out: &mut Outbox) -> Reply {
        let Some(following) = self.machine.following() else { return Reply::NIL };
        let refused = |why: &str| Reply::Error(ReplyError::SplitRefused(why.to_owned()));
        if following.parent != piece.parent {
            return refused("this group follows another cluster");
        } else if following.is_abandoned {
            return refused("the split that was to create this group is cancelled");
        } else if !self.is_leader() {
            return Reply::Error(ReplyError::NotServing("this server does not lead its group".to_owned()));
        }
        let term = self.node.term();
        let own = self.followed.filter(|(proposed_in, _)| *proposed_in == term).map(|(_, position)| position);
        let mut last = own.filter(|own| own.index > following.position.index).unwrap_or(following.position);
        let known = piece.entries.partition_point(|entry| entry.position.index <= last.index);
        for entry in &piece.entries[known..] {
            if is_stuck || entry.position.index != last.index.next() {
                break;
            }
            let payload = entry::follow(piece.clock_ms, entry);
            // An entry that no server can apply would stop the whole group.
            if let Err(malformed) = entry::parse(&payload) {
                return refused(&format!(
                    "entry {} of the parent is invalid: {}",
                    entry.position, malformed.0
                ));
            }
            let Some(Ok(_)) = self.step(Input::Propose { payload }, out) else { break };
            last = entry.position;
            self.followed = Some((term, last));
            self.take_parents_time(piece.clock_ms);
        }
        let numbers = [last, following.position].into_iter().flat_map(|it| [it.index.0, it.term.0]);
        let numbers = numbers.chain([self.machine.inherited_digest()]);
        Data::Array(numbers.map(|number| Data::Integer(number.cast_signed())).collect()).into()
    }
}

fn still_following() -> Option<ReplyError> {
    sabotage!(still_following());
    Some(ReplyError::Loading("this new group is copying the group from which it is split".to_owned()))
}
