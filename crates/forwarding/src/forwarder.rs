//! Passes the commands of one client to its group connections, and their answers back. In a sharded cluster,
//! a [`Router`] stands in between. Without sharding, all commands go to the only group.

mod retries;

use bytes::{Bytes, BytesMut};
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_resp::encode_command;
use quorate_routing::{Output, Router, ToGroups, Words, groups_in_refusal};

use crate::group_connection::{Command, GroupConnection, KEPT_ITEMS, Room};
use crate::{Doubts, Process};
use retries::Retries;

/// How long a client of a sharded cluster that has closed its side of the connection is kept without an
/// answer. A healthy group answers within this time.
pub const CLOSED_WAIT_MS: u64 = 10_000;
/// A client keeps the room for this many orders of its router, so that a single command allocates none.
const KEPT_ORDERS_MAX: usize = 4;

/// The memory that a client may use at present.
#[derive(Debug, Clone, Copy)]
pub struct Allowance {
    /// The most bytes of commands that may wait for an answer.
    pub command_bytes: usize,
    /// No further replies are read while the output for the client has this many bytes.
    pub answer_bytes: usize,
    /// The most bytes of replies that wait for a slower group.
    pub held_bytes: usize,
}

impl Allowance {
    /// For a client that reads nothing more.
    pub const UNLIMITED: Self =
        Self { command_bytes: usize::MAX, answer_bytes: usize::MAX, held_bytes: usize::MAX };
}

/// What the process knows about the socket of a client.
#[derive(Debug, Clone, Copy, Default)]
pub struct ClientSide {
    /// The client will send nothing more.
    pub is_leaving: bool,
    /// The client no longer reads. The commands that it has sent still run.
    pub is_deaf: bool,
    /// The bytes of answers that the client has taken.
    pub written_bytes: u64,
}

/// A group connection, with what the client knows about it.
struct Slot<W> {
    connection: GroupConnection<W>,
    /// The memory of the group connection after its last poll, and the part that counts as waiting commands.
    bytes: (usize, usize),
}

/// The number of commands without an answer, and the bytes of answers that the client has taken.
type Progress = (usize, u64);

/// The state of one client of a proxy. `W` is the [`Process::Wiring`].
pub struct Forwarder<W> {
    /// `None` without sharding.
    pub router: Option<Router>,
    /// The caller takes the bytes for the client, and the notes for the operator.
    pub out: Output,
    /// The connection to each group, which is opened for the first command to that group.
    slots: [Option<Box<Slot<W>>>; GROUPS_MAX as usize],
    /// The sums of [`Slot::bytes`].
    slot_bytes: (usize, usize),
    /// One bit for each group connection that must be polled.
    due: u32,
    /// The groups whose replies were not read in their last poll.
    held: u32,
    /// The groups whose connections had unanswered commands after their last poll.
    busy: u32,
    /// The answers of the group connection that is being polled.
    answers: Vec<Bytes>,
    retries: Retries,
    /// The only group connection has ended.
    is_over: bool,
    /// For a client that has closed its side: its progress, and the deadline for further progress.
    patience: Option<(Progress, u64)>,
}

impl<W> Forwarder<W> {
    /// A client without any group connection. The user is empty unless its certificate names one.
    #[must_use]
    pub fn new(router: Option<Router>, doubts: &Doubts, certified_user: &[u8]) -> Self {
        Self {
            router,
            out: Output::default(),
            slots: Default::default(),
            slot_bytes: (0, 0),
            due: 0,
            held: 0,
            busy: 0,
            answers: Vec::with_capacity(KEPT_ITEMS),
            retries: Retries::new(doubts, certified_user),
            is_over: false,
            patience: None,
        }
    }

    /// Makes the next poll look at these group connections. Bit 0 stands for the first group.
    pub fn wake(&mut self, groups: u32) {
        self.due |= groups & ((1 << GROUPS_MAX) - 1);
    }

    /// Whether the caller must poll again without being woken.
    #[must_use]
    pub fn has_work(&self) -> bool {
        self.due != 0
    }

    /// When the caller must call [`Self::tick`] and poll again, at the latest.
    #[must_use]
    pub fn wake_at_ms(&self) -> Option<u64> {
        match (self.patience, self.retries.tick_at_ms) {
            (Some((_, deadline_ms)), tick_ms) => Some(deadline_ms.min(tick_ms.unwrap_or(u64::MAX))),
            (None, tick_ms) => tick_ms,
        }
    }

    /// Follows a change of the groups or their health. Returns the groups whose connections that has closed.
    pub fn hear(&mut self, process: &mut impl Process<Wiring = W>) -> u32 {
        for (at, slot) in self.slots.iter_mut().enumerate() {
            if let Some(slot) = slot {
                slot.connection.has_new_choice = true;
                self.due |= 1 << at;
            }
        }
        let Some(router) = &mut self.router else { return 0 };
        process.tell_router(router, &mut self.out);
        self.follow(process)
    }

    /// Tells the router what it must know to understand this reply, which can overtake the news. Returns the
    /// groups whose connections that has closed.
    fn catch_up_with(&mut self, reply: &[u8], process: &mut impl Process<Wiring = W>) -> u32 {
        let Some(router) = &mut self.router else { return 0 };
        if router.awaits_sharding()
            && let Some(sharding) = process.founding_sharding()
        {
            router.learn_sharding(sharding);
        }
        if groups_in_refusal(reply).is_none_or(|groups| groups <= router.known_sharding().groups()) {
            return 0;
        }
        self.hear(process)
    }

    /// Keeps the session of a client library from expiring in the groups that it does not use.
    pub fn extend_session(&mut self, process: &mut impl Process<Wiring = W>) {
        if let Some(router) = self.router.as_mut().filter(|router| router.has_session()) {
            router.extend_session(&mut self.out);
            self.follow(process);
        }
    }

    // ---- commands ----

    /// The memory of the commands that have no answer.
    #[must_use]
    pub fn waiting_bytes(&self) -> usize {
        self.router.as_ref().map_or(0, Router::waiting_bytes) + self.slot_bytes.1 + self.retries.held_bytes
    }

    /// All memory that is used for this client.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let own = self.retries.held_bytes + self.retries.call.memory_bytes() + self.out.client.len();
        self.router.as_ref().map_or(0, Router::memory_bytes) + self.slot_bytes.0 + own
    }

    /// Performs the router's orders. Returns the groups whose connections it has closed.
    fn follow(&mut self, process: &mut impl Process<Wiring = W>) -> u32 {
        if self.out.to_groups.is_empty() {
            return 0;
        }
        let (mut closed, mut orders) = (0, std::mem::take(&mut self.out.to_groups));
        for order in orders.drain(..) {
            match order {
                ToGroups::Send(group, command) => {
                    self.push(usize::from(group - 1), Command::Send(command), process);
                }
                ToGroups::Close(group) => {
                    self.close(usize::from(group - 1), process);
                    closed |= 1 << (group - 1);
                }
            }
        }
        if orders.capacity() <= KEPT_ORDERS_MAX {
            self.out.to_groups = orders;
        }
        closed
    }

    fn push(&mut self, at: usize, command: Command, process: &mut impl Process<Wiring = W>) {
        let slot = self.slots[at].get_or_insert_with(|| {
            let connection = process.open(at, self.router.as_ref().map_or(0, Router::splits));
            Box::new(Slot { connection, bytes: (0, 0) })
        });
        slot.connection.push(command);
        self.due |= 1 << at;
    }

    fn close(&mut self, at: usize, process: &mut impl Process<Wiring = W>) {
        if let Some(slot) = self.slots[at].take() {
            self.slot_bytes = (self.slot_bytes.0 - slot.bytes.0, self.slot_bytes.1 - slot.bytes.1);
            self.busy &= !(1 << at);
            process.close(slot.connection, false);
        }
    }

    // ---- replies ----

    /// Whether the replies of this group may be read. If not, its server holds back the client's later
    /// commands.
    fn takes_replies(&self, at: usize, allowance: Allowance) -> bool {
        self.out.client.len() < allowance.answer_bytes
            && self.router.as_ref().is_none_or(|it| it.takes_replies(at as u8 + 1, allowance.held_bytes))
    }

    /// Polls the group connections that are due. The caller then writes the output for the client, and calls
    /// [`Self::conclude`].
    pub fn poll(&mut self, allowance: Allowance, process: &mut impl Process<Wiring = W>) {
        for at in bits(self.due) {
            (self.due, self.held) = (self.due & !(1 << at), self.held & !(1 << at));
            let takes_replies = self.takes_replies(at, allowance);
            let room = Room { command_bytes: allowance.command_bytes, takes_replies };
            let Some(slot) = &mut self.slots[at] else { continue };
            let Slot { connection, bytes } = &mut **slot;
            let has_more = connection.poll(room, &mut self.answers, process);
            self.due |= u32::from(has_more) << at;
            self.held |= u32::from(!takes_replies) << at;
            self.busy = self.busy & !(1 << at) | u32::from(!connection.is_idle()) << at;
            self.retries.writes += connection.relay.take_writes();
            // A router has its own limit for the commands that wait before it.
            let pending_bytes = if self.router.is_some() { 0 } else { connection.pending_bytes };
            let now = (connection.memory_bytes(room, process), connection.inbox_bytes + pending_bytes);
            let before = std::mem::replace(bytes, now);
            self.slot_bytes = (self.slot_bytes.0 + now.0 - before.0, self.slot_bytes.1 + now.1 - before.1);
            let is_over = connection.is_over(process);
            if (self.answers.is_empty() || self.pass_answers(at, process)) && is_over {
                self.close(at, process);
                match &mut self.router {
                    Some(router) => router.lost(at as u8 + 1),
                    None => self.is_over = true,
                }
            }
        }
    }

    /// Passes on the answers of this group. Returns false if the router has closed the group connection
    /// meanwhile.
    fn pass_answers(&mut self, at: usize, process: &mut impl Process<Wiring = W>) -> bool {
        let mut answers = std::mem::take(&mut self.answers);
        let is_open = answers.drain(..).all(|answer| {
            if self.catch_up_with(&answer, process) & 1 << at != 0 {
                return false;
            }
            match &mut self.router {
                Some(router) => router.received(at as u8 + 1, answer, &mut self.out),
                None => self.out.client.extend_from_slice(&answer),
            }
            self.follow(process) & 1 << at == 0
        });
        answers.shrink_to(KEPT_ITEMS);
        self.answers = answers;
        is_open
    }

    // ---- the end ----

    /// Whether the client has all its answers.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.retries.held() == 0
            && match &self.router {
                Some(router) => router.is_idle(),
                None => self.slots[0].as_ref().is_none_or(|slot| slot.connection.is_idle()),
            }
    }

    /// The number of commands without an answer, or a few more.
    #[inline]
    fn unanswered(&self) -> usize {
        if self.is_idle() {
            return 0;
        }
        let own = || self.slots[0].as_ref().map_or(0, |slot| slot.connection.unanswered());
        (self.router.as_ref().map_or_else(own, Router::unanswered) + self.retries.held()).max(1)
    }

    /// Whether the proxy itself must end the connection.
    fn is_cut_off(&self) -> bool {
        self.is_over || self.router.as_ref().is_some_and(Router::is_over)
    }

    /// Takes the state of the client's socket after a poll. Returns whether the client must be disconnected.
    pub fn conclude(
        &mut self,
        side: ClientSide,
        allowance: Allowance,
        process: &mut impl Process<Wiring = W>,
    ) -> bool {
        let has_closed = side.is_leaving || side.is_deaf;
        if has_closed && self.retries.closed_ms.is_none() && self.has_given_up(process) {
            return true;
        }
        if self.is_cut_off() || side.is_leaving && self.is_idle() {
            return true;
        }
        self.due |=
            bits(self.held).filter(|at| self.takes_replies(*at, allowance)).fold(0, |all, at| all | 1 << at);
        if !has_closed {
            return false;
        }
        self.tell_of_leaving();
        let Some(router) = self.router.as_ref().filter(|_| self.retries.held() == 0) else { return false };
        let (progress, now_ms) = ((router.unanswered(), side.written_bytes), process.now_ms());
        self.patience.take_if(|(before, _)| *before != progress);
        now_ms >= self.patience.get_or_insert((progress, now_ms + CLOSED_WAIT_MS)).1
    }

    /// Lets the servers know that the client has left, so that no blocking command takes an element for it. A
    /// router may still need the group connections for other commands.
    fn tell_of_leaving(&mut self) {
        if self.retries.held() > 0 || self.router.as_ref().is_some_and(|router| !router.is_blocked()) {
            return;
        }
        for (at, slot) in self.slots.iter_mut().enumerate() {
            if let Some(slot) = slot.as_mut().filter(|slot| !slot.connection.has_client_left) {
                slot.connection.has_client_left = true;
                self.due |= 1 << at;
            }
        }
    }

    /// Closes the group connections. The caller does that before it closes the client's socket, so that no
    /// blocking command takes an element for this client. If this returns true, the caller calls
    /// [`Self::settle`] whenever it is woken. [`Self::finish`] comes last in any case.
    pub fn leave(&mut self, is_evicted: bool, process: &mut impl Process<Wiring = W>) -> bool {
        if self.abandon(process) {
            return true;
        }
        // If the client has all its answers, only the router's own commands can be left, such as those that
        // tell the other groups about a script. A router that is over may have abandoned a blocking command.
        let has_answers = !is_evicted && self.router.as_ref().is_some_and(|it| it.is_idle() && !it.is_over());
        for slot in self.slots.iter_mut().filter_map(Option::take) {
            let finishes = has_answers && !slot.connection.is_idle();
            process.close(slot.connection, finishes);
        }
        false
    }
}

/// The indexes of the bits that are set.
fn bits(mut set: u32) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let lowest = (set != 0).then(|| set.trailing_zeros() as usize);
        set &= set.wrapping_sub(1);
        lowest
    })
}

fn encoded(words: &Words) -> Bytes {
    let mut bytes = BytesMut::new();
    encode_command(&mut bytes, words);
    bytes.freeze()
}
