//! The Clerk for programs on tokio. The Clerk in `clerk.rs` makes all decisions and has no I/O. This module
//! gives it a clock, a random seed and sockets.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use crate::clerk::Clerk as Machine;
use crate::clusters::KnownClusters;
use crate::connection::{self, ConnectionRequest, Target};
use crate::event::{Action, Actions, CallId, Config, Event, Login};
use crate::message::{Command, Failure, Operation, Query, Reply, Why};
#[cfg(feature = "redis")]
pub use crate::redis::Redis;
#[cfg(feature = "redis")]
pub use crate::subscription::{Notice, Subscription};
use crate::tls::Tls;

/// An async client. Every write runs exactly once, or ends with an error that says whether it may have run.
///
/// Clones are cheap and share one session and one connection per server. Calls that you await one after the
/// other take effect in that order; overlapping calls take effect in any order. A call continues if its
/// future is dropped.
///
/// A background task on the current runtime does the work. The task ends when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct Clerk {
    calls: UnboundedSender<Call>,
}

struct Call {
    operation: Operation,
    timeout: Duration,
    answer: oneshot::Sender<Result<Reply, Failure>>,
}

impl Clerk {
    /// Creates a client of the cluster with these servers, each as `HOST:PORT`. The client connects at the
    /// first call.
    ///
    /// # Errors
    /// If there is no server address, or one is malformed.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn connect<S: Into<String>>(servers: impl IntoIterator<Item = S>) -> io::Result<Self> {
        Self::with_config(Config::new(servers))
    }

    /// Like [`Self::connect`], with other settings than the defaults.
    ///
    /// # Errors
    /// If there is no server address, or one is malformed.
    ///
    /// # Panics
    /// Outside of a tokio runtime, or if a limit of the configuration is 0.
    pub fn with_config(config: Config) -> io::Result<Self> {
        config.check_servers()?;
        let (calls, inbox) = unbounded_channel();
        tokio::spawn(Driver::new(config, inbox).run());
        Ok(Self { calls })
    }

    /// Sets a value.
    ///
    /// # Errors
    /// The error says whether the operation may have run.
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<(), Failure> {
        let command = Command::Put { key: key.into(), value: value.into() };
        self.call(Operation::Write(command), timeout).await.map(|_| ())
    }

    /// Appends to a value and returns the new length in bytes.
    ///
    /// # Errors
    /// The error says whether the operation may have run.
    pub async fn append(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<u64, Failure> {
        let command = Command::Append { key: key.into(), value: value.into() };
        match self.call(Operation::Write(command), timeout).await? {
            Reply::Length(length) => Ok(length),
            Reply::Ok | Reply::Deleted(_) | Reply::Value(_) => {
                unreachable!("the Clerk matches replies to operations")
            }
        }
    }

    /// Deletes a key and returns whether it existed.
    ///
    /// # Errors
    /// The error says whether the operation may have run.
    pub async fn delete(&self, key: impl Into<Bytes>, timeout: Duration) -> Result<bool, Failure> {
        match self.call(Operation::Write(Command::Delete { key: key.into() }), timeout).await? {
            Reply::Deleted(existed) => Ok(existed),
            Reply::Ok | Reply::Length(_) | Reply::Value(_) => {
                unreachable!("the Clerk matches replies to operations")
            }
        }
    }

    /// Reads a value; `None` if the key does not exist.
    ///
    /// # Errors
    /// If no server answered in time, or the request was refused.
    pub async fn get(&self, key: impl Into<Bytes>, timeout: Duration) -> Result<Option<Bytes>, Failure> {
        match self.call(Operation::Read(Query::Get { key: key.into() }), timeout).await? {
            Reply::Value(value) => Ok(value),
            Reply::Ok | Reply::Length(_) | Reply::Deleted(_) => {
                unreachable!("the Clerk matches replies to operations")
            }
        }
    }

    /// Closes the session, so that the cluster can forget it. Call this before a short-lived program exits.
    /// Does nothing if a write is in flight or in doubt.
    ///
    /// # Errors
    /// If the session could not be closed. It then remains until it expires.
    pub async fn close(&self, timeout: Duration) -> Result<(), Failure> {
        self.call(Operation::Close, timeout).await.map(|_| ())
    }

    /// Runs any operation.
    ///
    /// # Errors
    /// The error says whether the operation may have run.
    pub async fn call(&self, operation: Operation, timeout: Duration) -> Result<Reply, Failure> {
        let (answer, outcome) = oneshot::channel();
        if self.calls.send(Call { operation, timeout, answer }).is_err() {
            return Err(Failure::NotExecuted { why: Why::Closed });
        }
        // The channel closes without an outcome if the runtime was shut down during the call.
        outcome.await.unwrap_or(Err(Failure::InDoubt { why: Why::Closed }))
    }
}

/// The background task of one Clerk. This task does the I/O and runs the timers for the state machine in
/// `clerk.rs`.
struct Driver {
    machine: Machine,
    inbox: UnboundedReceiver<Call>,
    reports: UnboundedSender<Event>,
    events: UnboundedReceiver<Event>,
    connections: BTreeMap<Arc<str>, UnboundedSender<ConnectionRequest>>,
    answers: BTreeMap<CallId, oneshot::Sender<Result<Reply, Failure>>>,
    last_call: u64,
    tls: Option<Tls>,
    login: Option<Login>,
    connect_timeout: Duration,
    clusters: Arc<KnownClusters>,
    started_at: Instant,
    wake_at_ms: Option<u64>,
}

impl Driver {
    fn new(config: Config, inbox: UnboundedReceiver<Call>) -> Self {
        let (reports, events) = unbounded_channel();
        Self {
            clusters: Arc::default(),
            // The connect timeout is shorter than the timeout of an attempt, so that the Clerk learns in time
            // that the request was not sent.
            connect_timeout: Duration::from_millis(
                (config.try_timeout_ms - config.try_timeout_ms / 10).max(1),
            ),
            tls: config.tls.clone(),
            login: config.login.clone(),
            machine: Machine::new(config, seed()),
            inbox,
            reports,
            events,
            connections: BTreeMap::new(),
            answers: BTreeMap::new(),
            last_call: 0,
            started_at: now(),
            wake_at_ms: None,
        }
    }

    async fn run(mut self) {
        while let Some(event) = self.wait().await {
            let actions = self.machine.step(self.now_ms(), event);
            self.perform(actions);
        }
    }

    /// The next event; `None` once the last clone of the `Clerk` is dropped.
    async fn wait(&mut self) -> Option<Event> {
        let wake_at = self.started_at + Duration::from_millis(self.wake_at_ms.unwrap_or_default());
        let call = tokio::select! {
            biased;
            event = self.events.recv() => return event,
            call = self.inbox.recv() => call?,
            () = sleep_until(wake_at), if self.wake_at_ms.is_some() => return Some(Event::Tick),
        };
        self.last_call += 1;
        let id = CallId(self.last_call);
        self.answers.insert(id, call.answer);
        let timeout_ms = u64::try_from(call.timeout.as_millis()).unwrap_or(u64::MAX);
        let deadline_ms = self.now_ms().saturating_add(timeout_ms);
        Some(Event::Call { call: id, operation: call.operation, deadline_ms })
    }

    fn perform(&mut self, actions: Actions) {
        self.wake_at_ms = actions.wake_at_ms;
        for action in actions.list {
            match action {
                Action::Send { attempt, server, request } => {
                    self.dispatch(server, ConnectionRequest::Send { attempt, request });
                }
                Action::Suspect { attempt, server } => {
                    if let Some(connection) = self.connections.get(&server) {
                        // If this fails, the connection has ended already.
                        drop(connection.send(ConnectionRequest::Suspect { attempt }));
                    }
                }
                Action::Finish { call, outcome } => {
                    let answer = self.answers.remove(&call).expect("a call ends once");
                    // If this fails, the caller no longer waits.
                    drop(answer.send(outcome));
                }
            }
        }
    }

    /// Gives a request to the server's connection; opens a new connection if there is none.
    fn dispatch(&mut self, server: Arc<str>, request: ConnectionRequest) {
        let request = match self.connections.get(&server) {
            None => request,
            Some(connection) => match connection.send(request) {
                Ok(()) => return,
                Err(unsent) => unsent.0,
            },
        };
        let (requests, inbox) = unbounded_channel();
        drop(requests.send(request));
        let (tls, login, clusters) = (self.tls.clone(), self.login.clone(), Some(self.clusters.clone()));
        let to = Target { server: server.clone(), tls, login, proof: None, clusters };
        tokio::spawn(connection::run(to, self.connect_timeout, inbox, self.reports.clone()));
        self.connections.insert(server, requests);
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(now().duration_since(self.started_at).as_millis()).unwrap_or(u64::MAX)
    }
}

#[expect(clippy::disallowed_methods, reason = "the driver is the clock of the pure Clerk")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// The seed only randomizes the pauses between retries and the choice of the first server. So if the system
/// has no entropy, the only harm is that several Clerks may retry at the same time.
#[expect(clippy::disallowed_methods, reason = "the driver seeds the pure Clerk")]
pub(crate) fn seed() -> u64 {
    getrandom::u64().unwrap_or_default()
}
