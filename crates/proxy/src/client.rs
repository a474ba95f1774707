//! Serves one client. Its task passes bytes between the client's socket and its group connections. In a
//! sharded cluster, a [`Router`] stands in between. Without sharding, all commands go to the only group.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_client::upstream::Socket;
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_resp::encode_command;
use quorate_routing::{
    Activity, EXTEND_EVERY_MS, Forecast, HELD_BYTES_MAX, Output, Router, ToGroups, Words, groups_in_refusal,
};
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use crate::batching;
use crate::client_socket::ClientSocket;
use crate::connector::ClientOrigin;
use crate::group_connection::{Command, GroupConnection, Room};
use crate::group_waits::Stopwatch;
use crate::groups::{Groups, News};
use crate::memory::Share;
use crate::nodes::NodePort;
use crate::wakeups::Wakeups;

/// The most bytes of commands that may wait for an answer. Above this limit, the proxy stops reading from the
/// client.
const COMMAND_BYTES_MAX: usize = 64 << 20;
/// How long a client of a sharded cluster that has closed its side of the connection is kept without an
/// answer. A healthy group answers within this time.
const CLOSED_WAIT: Duration = Duration::from_secs(10);
/// How often a client reads and writes in one poll, before the other clients of its thread run.
const STEPS_PER_TURN: usize = 4;
/// A client keeps the room for this many orders of its router, so that a single command allocates none.
const KEPT_ORDERS_MAX: usize = 4;
/// The reason for a wakeup by [`News`] or by the timer of the session. The bits below stand for the groups.
const RARE_EVENT: u32 = 1 << GROUPS_MAX;

/// A group connection, with what the client knows about it.
struct Slot {
    connection: GroupConnection,
    waker: Waker,
    /// The memory of the group connection after its last poll, and the part that counts as waiting commands.
    bytes: (usize, usize),
}

struct Client {
    groups: Arc<Groups>,
    socket: ClientSocket,
    origin: ClientOrigin,
    /// `None` without sharding.
    router: Option<Router>,
    /// Set while a sharded cluster has one group.
    forecast: Option<Forecast>,
    /// Set for a client of Redis Cluster.
    port: Option<NodePort>,
    out: Output,
    /// The connection to each group, which is opened for the first command to that group.
    slots: [Option<Box<Slot>>; GROUPS_MAX as usize],
    /// The sums of [`Slot::bytes`].
    slot_bytes: (usize, usize),
    wakeups: Arc<Wakeups>,
    /// The reasons for which something must be polled.
    due: u32,
    /// The groups whose replies were not read in their last poll.
    held: u32,
    share: Share,
    stopwatch: Stopwatch,
    /// The client is disconnected as soon as it has all answers.
    is_stopping: bool,
    /// The client is evicted, or its only group connection has ended.
    is_over: bool,
    /// For a client that has closed its side: its progress, and the timer for further progress.
    patience: Option<(Progress, Pin<Box<Sleep>>)>,
}

/// The number of commands without an answer, and the bytes of answers that the client has taken.
type Progress = (usize, u64);

/// Why the task of a client stops polling.
enum Event {
    News,
    SessionIsDue,
    TurnIsOver,
    End,
}

/// Serves a client until it leaves.
pub(crate) async fn serve(
    groups: Arc<Groups>,
    socket: Box<dyn Socket>,
    origin: ClientOrigin,
    port: Option<NodePort>,
) {
    groups.metrics.clients.inc();
    let mut news = groups.news();
    let mut client = Client::new(groups.clone(), socket, Wakeups::new().await);
    let first = news.borrow_and_update().clone();
    client.router = groups.is_sharded().then(|| groups.router(&first, port.as_ref()));
    (client.port, client.origin) = (port, origin);
    client.hear(&first);
    let (waker, every) = (client.wakeups.waker(RARE_EVENT), Duration::from_millis(EXTEND_EVERY_MS));
    let mut extend_at = Instant::now() + every;
    loop {
        let rare = async {
            tokio::select! {
                biased;
                // The sender lives as long as the proxy.
                _ = news.changed() => Event::News,
                () = sleep_until(extend_at), if groups.is_sharded() => Event::SessionIsDue,
            }
        };
        match client.next_event(rare, &waker).await {
            Event::News => {
                let news = news.borrow_and_update().clone();
                client.hear(&news);
            }
            Event::SessionIsDue => {
                extend_at = Instant::now() + every;
                client.extend_session();
            }
            Event::TurnIsOver => yield_now().await,
            Event::End => break,
        }
    }
    Box::pin(client.leave()).await;
    groups.metrics.clients.dec();
}

impl Client {
    fn new(groups: Arc<Groups>, socket: Box<dyn Socket>, wakeups: Arc<Wakeups>) -> Self {
        Self {
            socket: ClientSocket::new(socket),
            origin: ClientOrigin::default(),
            router: None,
            forecast: groups.is_sharded().then(Forecast::default),
            port: None,
            out: Output::default(),
            slots: Default::default(),
            slot_bytes: (0, 0),
            wakeups,
            due: 0,
            held: 0,
            share: groups.memory.share(),
            stopwatch: None,
            is_stopping: false,
            is_over: false,
            patience: None,
            groups,
        }
    }

    /// Serves the client until something needs the caller. `rare` is polled only when it has woken `waker`,
    /// because polling it takes a lock that all threads share.
    async fn next_event(&mut self, rare: impl Future<Output = Event>, waker: &Waker) -> Event {
        let mut rare = pin!(rare);
        self.due |= RARE_EVENT;
        poll_fn(|context| {
            self.due |= self.wakeups.take();
            if self.due & RARE_EVENT != 0 {
                self.due &= !RARE_EVENT;
                if let Poll::Ready(event) = rare.as_mut().poll(&mut Context::from_waker(waker)) {
                    return Poll::Ready(event);
                }
            }
            let polled = self.poll(context);
            if let Some(router) = &self.router {
                self.groups.waits.count(&mut self.stopwatch, router.activity());
            }
            polled
        })
        .await
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Event> {
        batching::count_turn();
        for _ in 0..STEPS_PER_TURN {
            let had_room = self.has_room();
            // The second read usually finds nothing, and registers the task.
            let mut has_more = had_room && self.read_commands(context) && self.read_commands(context);
            self.poll_connections();
            has_more |= self.socket.write(&mut self.out.client, context);
            let has_room = self.has_room();
            self.socket.prevent_deadlock(self.out.client.len(), has_room, context);
            if self.is_evicted() || self.is_done() || self.is_out_of_patience(context) {
                return Poll::Ready(Event::End);
            }
            self.release_held();
            self.tell_of_leaving();
            if !has_more && self.due == 0 && (had_room || !has_room) {
                return Poll::Pending;
            }
        }
        Poll::Ready(Event::TurnIsOver)
    }

    /// Follows a change of the groups' health, or of the proxy. Returns the groups whose connections that has
    /// closed.
    fn hear(&mut self, news: &News) -> u32 {
        self.is_over |= self.share.is_evicted();
        self.is_stopping = news.is_stopping || self.port.is_some() && news.is_removed;
        for (at, slot) in self.slots.iter_mut().enumerate() {
            if let Some(slot) = slot {
                slot.connection.has_new_choice = true;
                self.due |= 1 << at;
            }
        }
        self.forecast.take_if(|_| self.groups.count() > 1);
        let Some(router) = &mut self.router else { return 0 };
        news.sharding.into_iter().for_each(|sharding| router.learn_sharding(sharding));
        self.port.iter().for_each(|port| router.update_node(port.node(&self.groups, news)));
        router.set_parallel_groups(self.groups.at(0).settings.parallel_groups);
        router.check_killed();
        router.serving(news.serving, &mut self.out);
        self.follow()
    }

    /// Tells the router what it must know to understand this reply, which can overtake the news. Returns the
    /// groups whose connections that has closed.
    fn catch_up_with(&mut self, reply: &[u8]) -> u32 {
        let Some(router) = &mut self.router else { return 0 };
        if router.awaits_sharding()
            && let Some(sharding) = self.groups.sharding.heard()
        {
            router.learn_sharding(sharding.at_founding());
        }
        if groups_in_refusal(reply).is_none_or(|groups| groups <= router.known_sharding().groups()) {
            return 0;
        }
        let news = self.groups.news().borrow().clone();
        self.hear(&news)
    }

    fn extend_session(&mut self) {
        if let Some(router) = self.router.as_mut().filter(|router| router.has_session()) {
            router.extend_session(&mut self.out);
            self.follow();
        }
    }

    // ---- commands ----

    /// The most bytes of commands that may wait for an answer at present.
    fn command_bytes_max(&self) -> usize {
        if self.groups.memory.is_scarce() { 1 } else { COMMAND_BYTES_MAX }
    }

    /// Whether further commands may be read.
    fn has_room(&self) -> bool {
        let waiting_bytes = self.router.as_ref().map_or(0, Router::waiting_bytes) + self.slot_bytes.1;
        !self.socket.is_leaving && waiting_bytes < self.command_bytes_max()
    }

    /// Reads once, and passes on the complete commands. Returns whether more may have arrived.
    fn read_commands(&mut self, context: &mut Context<'_>) -> bool {
        if !self.socket.read(context) {
            return false;
        }
        let mut count = 0;
        while let Some(words) = self.socket.next_command() {
            count += 1;
            if let (Some(forecast), Ok(words)) = (&mut self.forecast, &words)
                && let Some(broken) = forecast.see(words, self.groups.at(0).settings.parallel_groups)
            {
                self.groups.forecast.note(broken);
            }
            match &mut self.router {
                Some(router) => router.command(words, &mut self.out),
                None => self.push(0, encoded(words)),
            }
        }
        self.groups.metrics.count_commands(count);
        self.follow();
        !self.socket.is_leaving
    }

    /// Performs the router's output, apart from writing to the client. Returns the groups whose connections
    /// it has closed.
    fn follow(&mut self) -> u32 {
        if !self.out.cross_slots.is_empty() {
            self.out.cross_slots.drain(..).for_each(|name| self.groups.cross_slots.note(&name));
        }
        if std::mem::take(&mut self.out.has_killed) {
            self.groups.wake_clients();
        }
        if self.out.to_groups.is_empty() {
            return 0;
        }
        let (mut closed, mut orders) = (0, std::mem::take(&mut self.out.to_groups));
        for order in orders.drain(..) {
            match order {
                ToGroups::Send(group, command) => self.push(usize::from(group - 1), Ok(command)),
                ToGroups::Close(group) => {
                    self.close(usize::from(group - 1));
                    closed |= 1 << (group - 1);
                }
            }
        }
        if orders.capacity() <= KEPT_ORDERS_MAX {
            self.out.to_groups = orders;
        }
        closed
    }

    fn push(&mut self, at: usize, command: Command) {
        let slot = self.slots[at].get_or_insert_with(|| {
            let connection = GroupConnection::new(
                self.groups.at(at).clone(),
                self.router.as_ref().map_or(0, Router::splits),
                self.origin.clone(),
            );
            Box::new(Slot { connection, waker: self.wakeups.waker(1 << at), bytes: (0, 0) })
        });
        slot.connection.push(command);
        self.due |= 1 << at;
    }

    fn close(&mut self, at: usize) {
        if let Some(slot) = self.slots[at].take() {
            self.slot_bytes = (self.slot_bytes.0 - slot.bytes.0, self.slot_bytes.1 - slot.bytes.1);
            slot.connection.close();
        }
    }

    // ---- replies ----

    /// Whether the replies of this group may be read. If not, its server holds back the client's later
    /// commands.
    fn takes_replies(&self, at: usize) -> bool {
        self.socket.takes_answers(self.out.client.len())
            && self.router.as_ref().is_none_or(|router| router.takes_replies(at as u8 + 1, HELD_BYTES_MAX))
    }

    fn release_held(&mut self) {
        self.due |= bits(self.held).filter(|at| self.takes_replies(*at)).fold(0, |all, at| all | 1 << at);
    }

    fn poll_connections(&mut self) {
        for at in bits(self.due & !RARE_EVENT) {
            (self.due, self.held) = (self.due & !(1 << at), self.held & !(1 << at));
            let room =
                Room { command_bytes: self.command_bytes_max(), takes_replies: self.takes_replies(at) };
            let Some(slot) = &mut self.slots[at] else { continue };
            let Slot { connection, waker, bytes } = &mut **slot;
            let mut answers = Vec::new();
            let has_more = connection.poll(room, &mut answers, &mut Context::from_waker(waker));
            self.due |= u32::from(has_more) << at;
            self.held |= u32::from(!room.takes_replies) << at;
            // A router has its own limit for the commands that wait before it.
            let pending_bytes = if self.router.is_some() { 0 } else { connection.pending_bytes };
            let now = (connection.memory_bytes(room), connection.inbox_bytes + pending_bytes);
            let before = std::mem::replace(bytes, now);
            self.slot_bytes = (self.slot_bytes.0 + now.0 - before.0, self.slot_bytes.1 + now.1 - before.1);
            let is_over = connection.is_over();
            if self.pass_answers(at, answers) && is_over {
                self.close(at);
                match &mut self.router {
                    Some(router) => router.lost(at as u8 + 1),
                    None => self.is_over = true,
                }
            }
        }
    }

    /// Passes on the answers of this group. Returns false if the router has closed the group connection
    /// meanwhile.
    fn pass_answers(&mut self, at: usize, answers: Vec<Bytes>) -> bool {
        answers.into_iter().all(|answer| {
            if self.catch_up_with(&answer) & 1 << at != 0 {
                return false;
            }
            match &mut self.router {
                Some(router) => router.received(at as u8 + 1, answer, &mut self.out),
                None => self.out.client.extend_from_slice(&answer),
            }
            self.follow() & 1 << at == 0
        })
    }

    // ---- the end ----

    /// Accounts for the memory that the proxy uses for this client. Returns whether that has evicted the
    /// client. If another client causes the eviction, [`News`] follows.
    fn is_evicted(&mut self) -> bool {
        let routed = self.router.as_ref().map_or(0, Router::memory_bytes);
        let bytes = routed + self.slot_bytes.0 + self.socket.memory_bytes() + self.out.client.len();
        self.groups.memory.count(&mut self.share, bytes) && self.share.is_evicted()
    }

    fn is_done(&self) -> bool {
        let is_idle = || match &self.router {
            Some(router) => router.is_idle(),
            None => self.slots.iter().flatten().all(|slot| slot.connection.is_idle()),
        };
        let is_over = self.is_over || self.router.as_ref().is_some_and(Router::is_over);
        is_over || (self.socket.is_leaving || self.is_stopping) && is_idle()
    }

    fn has_closed(&self) -> bool {
        self.socket.is_leaving || self.socket.is_deaf
    }

    /// Whether a client that has closed its side has made no progress for [`CLOSED_WAIT`].
    fn is_out_of_patience(&mut self, context: &mut Context<'_>) -> bool {
        let Some(router) = self.router.as_ref().filter(|_| self.has_closed()) else { return false };
        let progress = (router.unanswered(), self.socket.written_bytes);
        self.patience.take_if(|(before, _)| *before != progress);
        let (_, timer) = self.patience.get_or_insert_with(|| (progress, Box::pin(sleep(CLOSED_WAIT))));
        timer.as_mut().poll(context).is_ready()
    }

    /// Lets the servers know that the client has left, so that no blocking command takes an element for it. A
    /// router may still need the group connections for other commands.
    fn tell_of_leaving(&mut self) {
        if !self.has_closed() || self.router.as_ref().is_some_and(|router| !router.is_blocked()) {
            return;
        }
        for (at, slot) in self.slots.iter_mut().enumerate() {
            if let Some(slot) = slot.as_mut().filter(|slot| !slot.connection.has_client_left) {
                slot.connection.has_client_left = true;
                self.due |= 1 << at;
            }
        }
    }

    async fn leave(mut self) {
        self.groups.waits.count(&mut self.stopwatch, Activity::Idle);
        let is_evicted = self.share.is_evicted();
        // If the client has all its answers, only the router's own commands can be left, such as those that
        // tell the other groups about a script. A router that is over may have abandoned a blocking command.
        let has_answers = !is_evicted && self.router.as_ref().is_some_and(|it| it.is_idle() && !it.is_over());
        // Close the group connections first, so that no blocking command takes an element for this client.
        for Slot { connection, .. } in self.slots.into_iter().flatten().map(|slot| *slot) {
            if has_answers && !connection.is_idle() {
                tokio::spawn(finish(connection));
            } else {
                connection.close();
            }
        }
        if is_evicted {
            self.groups.metrics.evicted_clients.inc();
        } else {
            self.socket.close(self.out.client).await;
        }
        self.groups.memory.count(&mut self.share, 0);
    }
}

/// Runs the last commands of a group connection whose client is gone, for at most [`CLOSED_WAIT`].
async fn finish(mut connection: GroupConnection) {
    let room = Room { command_bytes: usize::MAX, takes_replies: true };
    let finished = poll_fn(|context| {
        connection.follow_task(context);
        while connection.poll(room, &mut Vec::new(), context) {}
        if connection.is_idle() || connection.is_over() { Poll::Ready(()) } else { Poll::Pending }
    });
    let _ = tokio::time::timeout(CLOSED_WAIT, finished).await;
    connection.close();
}

/// The indexes of the bits that are set.
fn bits(mut set: u32) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let lowest = (set != 0).then(|| set.trailing_zeros() as usize);
        set &= set.wrapping_sub(1);
        lowest
    })
}

fn encoded(words: Result<Words, String>) -> Command {
    let mut bytes = BytesMut::new();
    encode_command(&mut bytes, &words?);
    Ok(bytes.freeze())
}
