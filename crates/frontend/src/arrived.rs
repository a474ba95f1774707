//! Commands that have arrived and did not run yet. Each waits for the answers of its client that change what it does, and the
//! clients take turns.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quorate_replica::replica::ConnectionId;

use crate::client::Client;
use crate::clients::{Clients, bytes_of};
use crate::page::Part;

/// Bytes of one client's commands that may wait for their turn. Above this, its connection is not read, …
const WAITING_BYTES_MAX: usize = 64 << 10;
/// … until only this many are left.
const WAITING_BYTES_FEW: usize = WAITING_BYTES_MAX / 2;
/// Commands up to this size are copied if they wait for longer than a turn of the server, because they share a buffer with others.
const COPIED_BYTES_MAX: usize = 32 << 10;

/// What a client has sent.
#[derive(Debug)]
pub struct SentCommand {
    /// The name and the arguments; or why this cannot run.
    pub words: Result<Vec<Bytes>, Box<str>>,
    /// When it came, since the start of the server.
    pub arrived: Duration,
}

/// What a client has sent that did not run yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backlog {
    /// Nothing.
    None,
    /// It may send more.
    Small,
    /// Whether it may send more does not change.
    Medium,
    /// It must not send more for now.
    Large,
}

impl SentCommand {
    /// Its memory.
    pub fn bytes(&self) -> usize {
        self.words.as_ref().map_or_else(|why| why.len(), |words| bytes_of(words))
    }
}

/// The commands of one client.
#[derive(Debug, Default)]
pub(crate) struct Arrived {
    pub(crate) commands: VecDeque<SentCommand>,
    bytes: usize,
    /// This many of them share no buffer.
    kept: usize,
    /// The client is in [`FairShare::ready`].
    has_turn: bool,
    /// What must happen before the next command can run, see [`Clients::hold`].
    holds: usize,
    /// The client has to read first.
    leaves_answers: bool,
    /// No more commands come.
    has_ended: bool,
}

/// The clients whose commands wait.
#[derive(Debug, Default)]
pub(crate) struct FairShare {
    ready: VecDeque<ConnectionId>,
}

impl Arrived {
    fn next(&mut self) -> Option<SentCommand> {
        sabotage!(next(self));
        self.commands.pop_front()
    }
}

impl Client {
    fn can_run(&self) -> bool {
        self.arrived.holds == 0 && !self.arrived.leaves_answers && !self.must_wait()
    }

    /// Memory of the commands that did not run yet.
    pub(crate) fn arrived_bytes(&self) -> usize {
        self.arrived.bytes
    }

    /// Whether it sends nothing more, and has got all answers.
    fn is_over(&self) -> bool {
        let Arrived { commands, holds, has_ended, .. } = &self.arrived;
        *has_ended && commands.is_empty() && *holds == 0 && self.outbox.is_empty()
    }
}

impl Clients {
    /// A client has sent this. Returns it if it can run at once. Otherwise, it waits for [`Clients::next_command`].
    #[must_use]
    pub fn arrive(&mut self, id: ConnectionId, command: SentCommand) -> Option<SentCommand> {
        let client = self.by_id.get_mut(&id).filter(|client| !client.arrived.has_ended)?;
        if client.arrived.commands.is_empty() && client.can_run() {
            return Some(command);
        }
        self.keep(id, command);
        None
    }

    /// The same, but others have their turn first.
    pub fn keep(&mut self, id: ConnectionId, command: SentCommand) {
        let client = self.by_id.get_mut(&id).filter(|client| !client.arrived.has_ended);
        let Some(Client { arrived, .. }) = client else { return };
        arrived.bytes += command.bytes();
        arrived.commands.push_back(command);
        self.give_turn(id);
    }

    /// The next client whose commands can run. [`Clients::end_turn`] must follow.
    pub fn begin_turn(&mut self) -> Option<ConnectionId> {
        loop {
            let id = self.turns.ready.pop_front()?;
            let Some(client) = self.by_id.get_mut(&id) else { continue };
            client.arrived.has_turn = false;
            if client.can_run() {
                return Some(id);
            }
        }
    }

    /// The next command of this client, if it can run now.
    pub fn next_command(&mut self, id: ConnectionId) -> Option<SentCommand> {
        let client = self.by_id.get_mut(&id).filter(|client| client.can_run())?;
        let command = client.arrived.next()?;
        client.arrived.bytes -= command.bytes();
        client.arrived.kept = client.arrived.kept.saturating_sub(1);
        Some(command)
    }

    /// Other clients have their turn. The commands that are left have to wait, and must not keep the buffer in memory that they share with others.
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
        if !client.arrived.commands.is_empty() && !client.arrived.has_turn && client.can_run() {
            client.arrived.has_turn = true;
            self.turns.ready.push_back(id);
        }
    }

    /// Whether commands wait only for their turn.
    pub fn has_turns(&self) -> bool {
        !self.turns.ready.is_empty()
    }

    /// This client's next command has to wait for [`Clients::release`]. `command` is one that could not finish, and runs again then.
    pub fn hold(&mut self, id: ConnectionId, command: Option<SentCommand>) {
        let Some(client) = self.by_id.get_mut(&id) else { return };
        client.arrived.holds += 1;
        if let Some(command) = command {
            client.arrived.bytes += command.bytes();
            client.arrived.commands.push_front(command);
            client.arrived.kept = 0;
        }
    }

    /// Must come once after each [`Clients::hold`].
    pub fn release(&mut self, id: ConnectionId) {
        if let Some(client) = self.by_id.get_mut(&id) {
            client.arrived.holds -= 1;
            self.give_turn(id);
        }
    }

    /// The client leaves many answers unread, or has read them. Until then, it gets no more.
    pub fn leaves_answers(&mut self, id: ConnectionId, leaves: bool) {
        if let Some(client) = self.by_id.get_mut(&id) {
            client.arrived.leaves_answers = leaves;
            self.give_turn(id);
        }
    }

    /// The client sends no more. Returns whether it has all answers.
    #[must_use]
    pub fn end(&mut self, id: ConnectionId) -> bool {
        self.by_id.get_mut(&id).is_some_and(|client| {
            client.arrived.has_ended = true;
            client.is_over()
        })
    }

    /// Nothing else of what this client has sent runs.
    pub fn ignore(&mut self, id: ConnectionId) {
        if let Some(client) = self.by_id.get_mut(&id) {
            let Arrived { has_turn, holds, .. } = client.arrived;
            client.arrived = Arrived { has_turn, holds, has_ended: true, ..Arrived::default() };
        }
    }

    /// Hands out what this client can get now. Then, its next command may run. Returns whether it sends nothing more, and has all answers.
    #[must_use]
    pub fn send(&mut self, id: ConnectionId, give: impl FnMut(Part)) -> bool {
        let Some(client) = self.by_id.get_mut(&id) else { return false };
        client.outbox.send(give);
        let is_over = client.is_over();
        self.give_turn(id);
        is_over
    }
}
