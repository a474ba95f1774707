//! The task of one client: passes bytes between the client's socket and its [`Forwarder`].

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quorate_forwarding::{Allowance, Forwarder};
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_routing::{Activity, EXTEND_EVERY_MS, Forecast, HELD_BYTES_MAX};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

use crate::batching;
use crate::client_socket::{ClientSocket, ClientStream};
use crate::connector::ClientOrigin;
use crate::group_waits::Stopwatch;
use crate::groups::{Groups, News};
use crate::memory::Share;
use crate::nodes::NodePort;
use crate::wakeups::{Alarm, Wakeups};
use crate::wiring::{Surroundings, Wiring};

/// The most bytes of commands that may wait for an answer. Above this limit, the proxy stops reading from the
/// client.
const COMMAND_BYTES_MAX: usize = 64 << 20;
/// How often a client reads and writes in one poll, before the other clients of its thread run.
const STEPS_PER_TURN: usize = 4;
/// The reason for a wakeup by [`News`] or by the timer of the session. The bits below stand for the groups.
const RARE_EVENT: u32 = 1 << GROUPS_MAX;

struct Client {
    surroundings: Surroundings,
    socket: ClientSocket,
    forwarder: Forwarder<Wiring>,
    /// Set while a sharded cluster has one group.
    forecast: Option<Forecast>,
    alarm: Alarm,
    share: Share,
    stopwatch: Stopwatch,
    /// The client is disconnected as soon as it has all answers.
    is_stopping: bool,
    is_evicted: bool,
    /// The client is disconnected, and the proxy finds out whether its writes have run.
    is_settling: bool,
}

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
    socket: Box<dyn ClientStream>,
    origin: ClientOrigin,
    port: Option<NodePort>,
) {
    groups.metrics.clients.inc();
    let mut news = groups.news();
    let first = news.borrow_and_update().clone();
    let surroundings = Surroundings { groups: groups.clone(), origin, port, wakeups: Wakeups::new().await };
    let mut client = Client::new(surroundings, socket, &first);
    client.hear(&first);
    let waker = client.surroundings.wakeups.waker(RARE_EVENT);
    let every = Duration::from_millis(EXTEND_EVERY_MS);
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
                client.forwarder.extend_session(&mut client.surroundings);
            }
            Event::TurnIsOver => yield_now().await,
            Event::End if Box::pin(client.leave()).await => break,
            Event::End => {}
        }
    }
}

impl Client {
    fn new(surroundings: Surroundings, socket: Box<dyn ClientStream>, news: &News) -> Self {
        let groups = &surroundings.groups;
        let router = groups.is_sharded().then(|| groups.router(news, surroundings.port.as_ref()));
        Self {
            socket: ClientSocket::new(socket),
            forwarder: Forwarder::new(
                router,
                &groups.doubts,
                surroundings.origin.user.as_deref().unwrap_or_default(),
            ),
            forecast: groups.is_sharded().then(Forecast::default),
            alarm: Alarm::default(),
            share: groups.memory.share(),
            stopwatch: None,
            is_stopping: false,
            is_evicted: false,
            is_settling: false,
            surroundings,
        }
    }

    /// Serves the client until something needs the caller. `rare` is polled only when it has woken `waker`,
    /// because polling it takes a lock that all threads share.
    async fn next_event(&mut self, rare: impl Future<Output = Event>, waker: &Waker) -> Event {
        let (mut rare, mut is_first) = (pin!(rare), true);
        poll_fn(|context| {
            let due = self.surroundings.wakeups.take();
            self.forwarder.wake(due);
            if (std::mem::take(&mut is_first) || due & RARE_EVENT != 0)
                && let Poll::Ready(event) = rare.as_mut().poll(&mut Context::from_waker(waker))
            {
                return Poll::Ready(event);
            }
            let polled = self.poll(context);
            if let Some(router) = &self.forwarder.router {
                self.surroundings.groups.waits.count(&mut self.stopwatch, router.activity());
            }
            polled
        })
        .await
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Event> {
        batching::count_turn();
        for _ in 0..STEPS_PER_TURN {
            if self.alarm.has_rung() {
                self.forwarder.tick(&mut self.surroundings);
            }
            if self.is_settling {
                return self.poll_settling(context);
            }
            let had_room = self.has_room();
            // The second read usually finds nothing, and registers the task.
            let mut has_more = had_room && self.read_commands(context) && self.read_commands(context);
            self.forwarder.poll(self.allowance(), &mut self.surroundings);
            self.pass_on_notes();
            has_more |= self.socket.write(&mut self.forwarder.out.client, context);
            let has_room = self.has_room();
            self.socket.prevent_deadlock(self.forwarder.out.client.len(), has_room, context);
            if self.is_evicted()
                || self.is_stopping && self.forwarder.is_idle()
                || self.forwarder.conclude(self.socket.side, self.allowance(), &mut self.surroundings)
            {
                return Poll::Ready(Event::End);
            }
            let clock = self.surroundings.groups.clock;
            has_more |= self.alarm.set(self.forwarder.wake_at_ms(), clock, context);
            if !has_more && !self.forwarder.has_work() && (had_room || !has_room) {
                return Poll::Pending;
            }
        }
        Poll::Ready(Event::TurnIsOver)
    }

    #[cold]
    fn poll_settling(&mut self, context: &mut Context<'_>) -> Poll<Event> {
        if self.is_stopping || self.is_evicted() || self.forwarder.settle(&mut self.surroundings) {
            return Poll::Ready(Event::End);
        }
        let is_due = self.alarm.set(self.forwarder.wake_at_ms(), self.surroundings.groups.clock, context);
        if is_due { Poll::Ready(Event::TurnIsOver) } else { Poll::Pending }
    }

    /// Follows a change of the groups' health, or of the proxy.
    fn hear(&mut self, news: &News) {
        self.is_evicted |= self.share.is_evicted();
        self.is_stopping = news.is_stopping || self.surroundings.port.is_some() && news.is_removed;
        self.forecast.take_if(|_| self.surroundings.groups.count() > 1);
        self.forwarder.hear(&mut self.surroundings);
    }

    fn command_bytes_max(&self) -> usize {
        if self.surroundings.groups.memory.is_scarce() { 1 } else { COMMAND_BYTES_MAX }
    }

    fn allowance(&self) -> Allowance {
        let (command_bytes, answer_bytes) = (self.command_bytes_max(), self.socket.room_for_answers());
        Allowance { command_bytes, answer_bytes, held_bytes: HELD_BYTES_MAX }
    }

    /// Whether further commands may be read.
    fn has_room(&self) -> bool {
        !self.socket.side.is_leaving && self.forwarder.waiting_bytes() < self.command_bytes_max()
    }

    /// Reads once, and passes on the complete commands. Returns whether more may have arrived.
    fn read_commands(&mut self, context: &mut Context<'_>) -> bool {
        if !self.socket.read(context) {
            return false;
        }
        let (bytes, mut broken) = (self.socket.read_bytes(), Vec::new());
        let is_parallel = self.surroundings.groups.at(0).settings.parallel_groups;
        let commands = std::iter::from_fn(|| self.socket.next_command()).inspect(|words| {
            if let (Some(forecast), Ok(words)) = (&mut self.forecast, words) {
                broken.extend(forecast.see(words, is_parallel));
            }
        });
        let count = self.forwarder.commands(commands, &mut self.surroundings);
        self.forwarder.end_commands(count, bytes, self.socket.has_part());
        let groups = &self.surroundings.groups;
        broken.into_iter().for_each(|broken| groups.forecast.note(broken));
        groups.metrics.count_commands(count);
        !self.socket.side.is_leaving
    }

    /// Performs the part of the router's output that concerns the whole proxy.
    fn pass_on_notes(&mut self) {
        let (out, groups) = (&mut self.forwarder.out, &self.surroundings.groups);
        if !out.cross_slots.is_empty() {
            out.cross_slots.drain(..).for_each(|name| groups.cross_slots.note(&name));
        }
        if std::mem::take(&mut out.has_killed) {
            groups.wake_clients();
        }
    }

    /// Accounts for the memory that the proxy uses for this client. Returns whether that has evicted the
    /// client. If another client causes the eviction, [`News`] follows.
    fn is_evicted(&mut self) -> bool {
        let bytes = self.forwarder.memory_bytes() + self.socket.memory_bytes();
        self.surroundings.groups.memory.count(&mut self.share, bytes) && self.share.is_evicted()
            || self.is_evicted
    }

    /// Disconnects the client. Returns false if the task must continue, to settle the client's writes.
    async fn leave(&mut self) -> bool {
        let (groups, is_evicted) = (self.surroundings.groups.clone(), self.share.is_evicted());
        let mut has_read_answers = false;
        if !self.is_settling {
            groups.waits.count(&mut self.stopwatch, Activity::Idle);
            self.is_settling = self.forwarder.leave(is_evicted, &mut self.surroundings);
            if is_evicted {
                groups.metrics.evicted_clients.inc();
            } else {
                let (answers, asks) =
                    (std::mem::take(&mut self.forwarder.out.client), self.forwarder.wants_receipt());
                has_read_answers = self.socket.close(answers, asks).await;
            }
            groups.metrics.clients.dec();
            if self.is_settling && !is_evicted {
                return false;
            }
        }
        self.forwarder.finish(has_read_answers, &mut self.surroundings);
        groups.memory.count(&mut self.share, 0);
        true
    }
}
