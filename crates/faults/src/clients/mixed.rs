//! The clients: Clerks of the client library, blocking and async, and plain Redis connections that pipeline.
//! Each records what it asked and what it got.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use quorate_client::{blocking, tcp};
use quorate_faults::connection::{Connection, answered, words};
use quorate_sim::checks::history::{Action, OperationId};
use quorate_sim::clients::clerks::{operation, outcome_of};
use quorate_sim::clients::workload::Vocabulary;
use quorate_sim::world::prng::Prng;

use crate::Violation;
use crate::recorder::Recorder;

/// Blocking Clerks with one call at a time.
pub(crate) const CLERKS: usize = 4;
/// Async Clerks with several calls at a time.
pub(crate) const SHARED_CLERKS: usize = 2;
const CALLERS: usize = 4;
/// Plain connections.
pub(crate) const PLAIN: usize = 3;
pub(crate) const CLIENTS: usize = CLERKS + SHARED_CLERKS + PLAIN;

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

/// Starts all clients. Each has its own ports and continues until the recorder stops it.
pub(crate) fn start(recorder: &Arc<Recorder>, ports: &[Vec<u16>], seed: u64) {
    assert_eq!(ports.len(), CLIENTS, "each has ports of its own");
    let mut seeds = Prng::new(seed);
    for (client, ports) in ports.iter().enumerate() {
        let (prng, ports) = (seeds.fork(), ports.clone());
        let me = Me { client: client as u32, ports, recorder: Arc::clone(recorder), prng };
        recorder.client_begins();
        std::thread::spawn(move || {
            // Dropped even if the client panics. So the panic is reported, not a hanging client.
            let _ends = Ends(Arc::clone(&me.recorder));
            match client {
                0..CLERKS => me.calls(),
                CLERKS..PLAIN_FROM => me.calls_at_once(),
                _ => me.pipelines(),
            }
        });
    }
}

const PLAIN_FROM: usize = CLERKS + SHARED_CLERKS;

struct Ends(Arc<Recorder>);

impl Drop for Ends {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.complain(Violation::new("a client does not panic", "see its panic message".to_owned()));
        }
        self.0.client_ends();
    }
}

struct Me {
    client: u32,
    ports: Vec<u16>,
    recorder: Arc<Recorder>,
    prng: Prng,
}

impl Me {
    fn servers(&self) -> Vec<String> {
        self.ports.iter().map(|port| format!("127.0.0.1:{port}")).collect()
    }

    /// Makes one call after the other. Every second client is impatient.
    fn calls(mut self) {
        let is_patient = self.client.is_multiple_of(2);
        while !self.recorder.is_over() {
            let clerk = blocking::Clerk::connect(self.servers()).expect("files for a runtime");
            let connection = self.recorder.connection();
            let mut calls = 0;
            while !self.recorder.is_over() && (is_patient || calls < CALLS_A_CLERK) {
                let patience = patience(is_patient, &mut self.prng);
                let (key, action) = self.recorder.next(self.client, Vocabulary::Clerk, &mut self.prng);
                let operation = operation(&key, &action);
                let id = self.recorder.calls(self.client, connection, key, action);
                let result = clerk.call(operation, patience);
                self.recorder.returned(id, outcome_of(result));
                std::thread::sleep(Duration::from_micros(self.prng.below(THINKS_US_MAX)));
                calls += 1;
            }
        }
    }

    /// Makes several calls at a time.
    fn calls_at_once(mut self) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("files for a runtime").block_on(async {
            let clerk = tcp::Clerk::connect(self.servers()).expect("addresses of servers");
            let caller = |number: usize| {
                let (clerk, recorder) = (clerk.clone(), Arc::clone(&self.recorder));
                let (client, prng) = (self.client, self.prng.fork());
                tokio::spawn(caller(clerk, recorder, client, prng, number.is_multiple_of(2)))
            };
            let callers: Vec<_> = (0..CALLERS).map(caller).collect();
            for caller in callers {
                caller.await.expect("a caller does not panic");
            }
        });
    }

    /// Uses plain connections, one after the other.
    fn pipelines(mut self) {
        while !self.recorder.is_over() {
            let port = *self.prng.pick(&self.ports).expect("servers");
            let Ok(mut connection) = Connection::open(port, SILENCE_MAX) else { continue };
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
            let (key, action) = self.recorder.next(self.client, Vocabulary::Plain, &mut self.prng);
            commands.push(words(&key, &action));
            asked.push((self.recorder.calls(self.client, number, key, action.clone()), action));
        }
        let mut is_broken = connection.send(&commands).is_err();
        for (id, action) in asked {
            match if is_broken { Ok(None) } else { connection.receive().map(Some) } {
                Ok(None) => self.recorder.never_returned(id),
                Ok(Some(frame)) => match answered(&action, &frame) {
                    Some(outcome) => self.recorder.returned(id, outcome),
                    None => {
                        let details = format!("{action} was answered {frame:?}");
                        self.recorder.complain(Violation::new("replies answer the question", details));
                    }
                },
                Err(error) => {
                    if error.kind() == io::ErrorKind::InvalidData {
                        self.recorder.complain(Violation::new("replies are well-formed", error.to_string()));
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
