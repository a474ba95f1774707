//! The queue of each client's commands that have arrived but have not run yet.
//!
//! A command waits for the earlier answers that change the connection state, such as the answer to `WATCH`.
//! Clients with queued commands run round-robin: each runs its fair share, which the identifiers here call a
//! `turn`.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quorate_keyspace::DatabaseSet;
use quorate_replica::replica::ConnectionId;

use crate::client::Client;
use crate::clients::{Clients, bytes_of};
use crate::page::Part;

/// More commands behind a refused `WATCH` count as a transaction, because searching them would take long.
const SEARCHED_COMMANDS_MAX: usize = 1_000;
/// The most bytes of one client's commands that may be queued. From this size on, the client's connection is
/// not read.
const WAITING_BYTES_MAX: usize = 64 << 10;
/// A paused connection is read again when at most this number of bytes is queued.
const WAITING_BYTES_FEW: usize = WAITING_BYTES_MAX / 2;
/// Commands up to this size are copied if they stay queued after the client's fair share, because they would
/// otherwise keep a large shared read buffer in memory.
const COPIED_BYTES_MAX: usize = 32 << 10;

/// A command as a client has sent it.
#[derive(Debug)]
pub struct SentCommand {
    /// The name and the arguments, or the error if the command cannot run.
    pub words: Result<Vec<Bytes>, Box<str>>,
    /// When the command arrived, since the start of the server.
    pub arrived: Duration,
}

/// The size of a client's queue of commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backlog {
    /// The queue is empty.
    None,
    /// The client may send more.
    Small,
    /// Between the two thresholds: a paused connection stays paused, and any other connection is still read.
    Medium,
    /// The connection must not be read for now.
    Large,
}

impl SentCommand {
    /// The memory of the command, in bytes.
    pub fn bytes(&self) -> usize {
        self.words.as_ref().map_or_else(|why| why.len(), |words| bytes_of(words))
    }
}

/// The commands of one client.
#[derive(Debug, Default)]
pub(crate) struct Arrived {
    pub(crate) commands: VecDeque<SentCommand>,
    bytes: usize,
    /// The number of commands at the front of the queue that `end_turn` has already handled. These are not
    /// copied out of their read buffer again.
    kept: usize,
    /// The client is in [`FairShare::ready`].
    has_turn: bool,
    /// The number of holds that must be released before the next command can run, see [`Clients::hold`].
    holds: usize,
    /// The client must read its answers before its next command runs.
    leaves_answers: bool,
    /// The client sends no more commands.
    has_ended: bool,
}

/// The clients whose queued commands can run, in the order in which they get their fair share.
#[derive(Debug, Default)]
pub(crate) struct FairShare {
    ready: VecDeque<ConnectionId>,
    crowded: DatabaseSet,
}

impl Arrived {
    #[cold]
    fn may_have_multi(&self) -> bool {
        let mut names = self.commands.iter().filter_map(|command| command.words.as_ref().ok()?.first());
        self.commands.len() > SEARCHED_COMMANDS_MAX || names.any(|name| name.eq_ignore_ascii_case(b"multi"))
    }

    fn next(&mut self) -> Option<SentCommand> {
        sabotage!(next(self));
        self.commands.pop_front()
    }
}

impl Client {
    fn can_run(&self, crowded: DatabaseSet) -> bool {
        let is_crowded =
            crowded != DatabaseSet::NONE && crowded.contains(self.asked_in) && self.outbox.waiting() > 0;
        self.arrived.holds == 0 && !self.arrived.leaves_answers && !self.must_wait() && !is_crowded
    }

    /// Memory of the commands that did not run yet.
    pub(crate) fn arrived_bytes(&self) -> usize {
        self.arrived.bytes
    }

    /// Whether the client sends nothing more, and has all its answers.
    fn is_over(&self) -> bool {
        let Arrived { commands, holds, has_ended, .. } = &self.arrived;
        *has_ended && commands.is_empty() && *holds == 0 && self.outbox.is_empty()
    }
}

impl Clients {
    /// Passes on [`Actions::crowded`](quorate_replica::Actions::crowded). A client without unanswered
    /// requests is never stopped, so `INFO` and health checks get through.
    pub fn set_crowded(&mut self, databases: DatabaseSet) {
        self.turns.crowded = databases;
    }

    /// Takes a command of a client, and returns it if it can run at once. Otherwise, the command is queued
    /// for [`Clients::next_command`].
    #[must_use]
    pub fn arrive(&mut self, id: ConnectionId, command: SentCommand) -> Option<SentCommand> {
        let client = self.by_id.get_mut(&id).filter(|client| !client.arrived.has_ended)?;
        if client.arrived.commands.is_empty() && client.can_run(self.turns.crowded) {
            return Some(command);
        }
        self.keep(id, command);
        None
    }

    /// Queues a command for [`Clients::next_command`] even if it could run, so that other clients get their
    /// fair share first.
    pub fn keep(&mut self, id: ConnectionId, command: SentCommand) {
        let client = self.by_id.get_mut(&id).filter(|client| !client.arrived.has_ended);
        let Some(Client { arrived, .. }) = client else { return };
        arrived.bytes += command.bytes();
        arrived.commands.push_back(command);
        self.give_turn(id);
    }

    /// Begins the fair share of the next client whose commands can run. [`Clients::end_turn`] must follow.
    pub fn begin_turn(&mut self) -> Option<ConnectionId> {
        loop {
            let id = self.turns.ready.pop_front()?;
            let Some(client) = self.by_id.get_mut(&id) else { continue };
            client.arrived.has_turn = false;
            if client.can_run(self.turns.crowded) {
                return Some(id);
            }
        }
    }

    /// The next command of this client, if it can run now.
    pub fn next_command(&mut self, id: ConnectionId) -> Option<SentCommand> {
        let client = self.by_id.get_mut(&id).filter(|client| client.can_run(self.turns.crowded))?;
        let command = client.arrived.next()?;
        client.arrived.bytes -= command.bytes();
        client.arrived.kept = client.arrived.kept.saturating_sub(1);
        Some(command)
    }

    /// Ends the fair share of this client. The commands that stay queued are copied, so that they do not keep
    /// the shared read buffer in memory.
    pub fn end_turn(&mut self, id: ConnectionId) -> Backlog {
        self.give_turn(id);
        let Some(Client { arrived, .. }) = self.by_id.get_mut(&id) else { return Backlog::None };
        for command in arrived.commands.iter_mut().skip(arrived.kept) {
            if let Ok(words) = &mut command.words
                && bytes_of(words) <= COPIED_BYTES_MAX
            {
                words.iter_mut().for_each(|word| *word = Bytes::copy_from_slice(word));
            }
        }
        arrived.kept = arrived.commands.len();
        match arrived.bytes {
            _ if arrived.commands.is_empty() => Backlog::None,
            WAITING_BYTES_MAX.. => Backlog::Large,
            bytes if bytes > WAITING_BYTES_FEW => Backlog::Medium,
            _ => Backlog::Small,
        }
    }

    fn give_turn(&mut self, id: ConnectionId) {
        let Some(client) = self.by_id.get_mut(&id) else { return };
        if !client.arrived.commands.is_empty()
            && !client.arrived.has_turn
            && client.can_run(self.turns.crowded)
        {
            client.arrived.has_turn = true;
            self.turns.ready.push_back(id);
        }
    }

    /// Whether any client has commands that only wait for its fair share.
    pub fn has_turns(&self) -> bool {
        !self.turns.ready.is_empty()
    }

    /// Makes this client's next command wait for [`Clients::release`]. `command` is a command that could not
    /// finish, and runs again after the release.
    pub fn hold(&mut self, id: ConnectionId, command: SentCommand) {
        let Some(client) = self.by_id.get_mut(&id) else { return };
        client.arrived.holds += 1;
        client.arrived.bytes += command.bytes();
        client.arrived.commands.push_front(command);
        client.arrived.kept = 0;
    }

    /// Releases one hold. Must be called once after each [`Clients::hold`].
    pub fn release(&mut self, id: ConnectionId) {
        if let Some(client) = self.by_id.get_mut(&id) {
            client.arrived.holds -= 1;
            self.give_turn(id);
        }
    }

    /// Notes whether the client leaves many answers unread. While it does, none of its commands runs.
    pub fn leaves_answers(&mut self, id: ConnectionId, leaves: bool) {
        if let Some(client) = self.by_id.get_mut(&id) {
            client.arrived.leaves_answers = leaves;
            self.give_turn(id);
        }
    }

    /// Records that the client sends no more commands. Returns whether the client has all its answers.
    #[must_use]
    pub fn end(&mut self, id: ConnectionId) -> bool {
        self.by_id.get_mut(&id).is_some_and(|client| {
            client.arrived.has_ended = true;
            client.is_over()
        })
    }

    /// Reports that the server refuses this command. If that is `WATCH`, a transaction is aborted whose
    /// `MULTI` arrives before the refusal is sent. A client that has seen the refusal expects its transaction
    /// to run.
    pub fn note_refusal(&mut self, id: ConnectionId, name: &[u8]) {
        if let Some(client) = self.by_id.get_mut(&id).filter(|client| client.multi.is_none()) {
            client.has_unseen_refusal |= name.eq_ignore_ascii_case(b"watch");
        }
    }

    /// Drops the queued commands of this client, and all commands that it sends later.
    pub fn ignore(&mut self, id: ConnectionId) {
        if let Some(client) = self.by_id.get_mut(&id) {
            let Arrived { has_turn, holds, .. } = client.arrived;
            client.arrived = Arrived { has_turn, holds, has_ended: true, ..Arrived::default() };
        }
    }

    /// Passes the answers that are ready to `give`, which may let the client's next command run. Returns
    /// whether the client sends nothing more and has all its answers.
    #[must_use]
    pub fn send(&mut self, id: ConnectionId, give: impl FnMut(Part)) -> bool {
        let Some(client) = self.by_id.get_mut(&id) else { return false };
        client.outbox.send(give);
        if client.has_unseen_refusal && client.outbox.is_empty() {
            client.has_unseen_refusal = client.arrived.may_have_multi();
        }
        let is_over = client.is_over();
        self.give_turn(id);
        is_over
    }
}
