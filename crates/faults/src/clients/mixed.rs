//! The clients of the kind `mixed`: Clerks of the client library, blocking and async, and plain Redis
//! connections that pipeline. They accept only the errors that Quorate documents for faults.

use std::io;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use quorate_client::{blocking, tcp};
use quorate_sim::checks::history::{Action, OperationId};
use quorate_sim::clients::clerks::{operation, outcome_of};
use quorate_sim::clients::workload::Vocabulary;
use quorate_sim::world::prng::Prng;

use crate::connection::{Connection, answered, words};
use crate::recorder::Recorder;

/// Blocking Clerks with one call at a time.
const CLERKS: u32 = 4;
/// Async Clerks with several calls at a time.
const SHARED_CLERKS: u32 = 2;
const CALLERS: usize = 4;
/// Plain connections.
const PLAIN: u32 = 3;
const PLAIN_FROM: u32 = CLERKS + SHARED_CLERKS;
pub(super) const CLIENTS: u32 = PLAIN_FROM + PLAIN;

/// How long a patient caller waits; longer than any fault.
const PATIENT: Duration = Duration::from_secs(60);
/// After this many calls an impatient caller abandons its Clerk and its session with all open calls.
const CALLS_A_CLERK: u64 = 60;
/// The most commands that a plain connection sends at once.
const PIPELINE_MAX: u64 = 8;
/// After this many pipelines a plain client connects to another server.
const BURSTS_A_CONNECTION: u64 = 40;
/// How long a plain client waits for a reply; longer than a server keeps a request open.
const SILENCE_MAX: Duration = Duration::from_secs(12);
/// The longest pause between two calls, in microseconds.
const THINKS_US_MAX: u64 = 8_000;
/// Longer for plain clients, which send more at a time.
const PLAIN_THINKS_US_MAX: u64 = 24_000;
/// The longest pause after a broken connection. Without it, clients would send thousands of requests to dead
/// servers.
const DIALS_US_MAX: u64 = 200_000;

pub(super) struct MixedClient<'a> {
    pub(super) number: u32,
    pub(super) servers: Vec<SocketAddr>,
    pub(super) recorder: &'a Arc<Recorder>,
    pub(super) prng: Prng,
}

impl MixedClient<'_> {
    /// The number of the client decides how it works.
    pub(super) fn work(self) -> Result<()> {
        match self.number {
            0..CLERKS => self.calls()?,
            CLERKS..PLAIN_FROM => self.calls_at_once()?,
            _ => self.pipelines(),
        }
        Ok(())
    }

    /// Makes one call after the other. Every second client is impatient.
    fn calls(mut self) -> Result<()> {
        let is_patient = self.number.is_multiple_of(2);
        while !self.recorder.is_over() {
            let clerk = blocking::Clerk::connect(self.servers.iter().map(ToString::to_string))?;
            let connection = self.recorder.connection();
            let mut calls = 0;
            while !self.recorder.is_over() && (is_patient || calls < CALLS_A_CLERK) {
                let patience = patience(is_patient, &mut self.prng);
                let (key, action) = self.recorder.next(self.number, Vocabulary::Clerk, &mut self.prng);
                let operation = operation(&key, &action);
                let id = self.recorder.calls(self.number, connection, key, action);
                let result = clerk.call(operation, patience);
                self.recorder.returned(id, outcome_of(result));
                std::thread::sleep(Duration::from_micros(self.prng.below(THINKS_US_MAX)));
                calls += 1;
            }
        }
        Ok(())
    }

    /// Makes several calls at a time.
    fn calls_at_once(mut self) -> Result<()> {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let clerk = tcp::Clerk::connect(self.servers.iter().map(ToString::to_string))?;
            let caller = |number: usize| {
                let (clerk, recorder) = (clerk.clone(), Arc::clone(self.recorder));
                tokio::spawn(caller(clerk, recorder, self.number, self.prng.fork(), number.is_multiple_of(2)))
            };
            let callers: Vec<_> = (0..CALLERS).map(caller).collect();
            for caller in callers {
                caller.await?;
            }
            Ok(())
        })
    }

    /// Uses plain connections, one after the other.
    fn pipelines(mut self) {
        while !self.recorder.is_over() {
            let server = *self.prng.pick(&self.servers).expect("a set-up has machines");
            let Ok(mut connection) = Connection::to(server, SILENCE_MAX) else {
                std::thread::sleep(Duration::from_micros(self.prng.below(DIALS_US_MAX)));
                continue;
            };
            let number = self.recorder.connection();
            for _ in 0..BURSTS_A_CONNECTION {
                std::thread::sleep(Duration::from_micros(self.prng.below(PLAIN_THINKS_US_MAX)));
                if self.recorder.is_over() {
                    return;
                }
                if self.burst(&mut connection, number).is_break() {
                    std::thread::sleep(Duration::from_micros(self.prng.below(DIALS_US_MAX)));
                    break;
                }
            }
        }
    }

    /// Sends some commands at once. Breaks if the connection is broken; then the outcome of the other
    /// commands is unknown.
    fn burst(&mut self, connection: &mut Connection, number: u64) -> ControlFlow<()> {
        let mut commands = Vec::new();
        let mut asked: Vec<(OperationId, Action)> = Vec::new();
        for _ in 0..self.prng.between(1, PIPELINE_MAX) {
            let (key, action) = self.recorder.next(self.number, Vocabulary::Plain, &mut self.prng);
            commands.push(words(&key, &action));
            asked.push((self.recorder.calls(self.number, number, key, action.clone()), action));
        }
        let mut is_broken = connection.send(&commands).is_err();
        for (id, action) in asked {
            match if is_broken { Ok(None) } else { connection.receive().map(Some) } {
                Ok(None) => self.recorder.never_returned(id),
                Ok(Some(frame)) => match answered(&action, &frame) {
                    Some(outcome) => self.recorder.returned(id, outcome),
                    None => self.recorder.complain(format!("wrong reply: {action} was answered {frame:?}")),
                },
                Err(error) => {
                    if error.kind() == io::ErrorKind::InvalidData {
                        self.recorder.complain(format!("wrong reply: {error}"));
                    }
                    self.recorder.never_returned(id);
                    is_broken = true;
                }
            }
        }
        if is_broken {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }
}

async fn caller(clerk: tcp::Clerk, recorder: Arc<Recorder>, client: u32, mut prng: Prng, is_patient: bool) {
    while !recorder.is_over() {
        let patience = patience(is_patient, &mut prng);
        let (key, action) = recorder.next(client, Vocabulary::Clerk, &mut prng);
        let operation = operation(&key, &action);
        // Overlapping calls have no order, so they have no common connection number.
        let id = recorder.calls(client, 0, key, action);
        let result = clerk.call(operation, patience).await;
        recorder.returned(id, outcome_of(result));
        tokio::time::sleep(Duration::from_micros(prng.below(THINKS_US_MAX))).await;
    }
}

fn patience(is_patient: bool, prng: &mut Prng) -> Duration {
    if is_patient { PATIENT } else { Duration::from_millis(prng.between(5, 1_500)) }
}
