//! An application with an unchanged Redis library, which gives up after its timeout, and sends the same
//! commands on a new connection. The promises hold unless its proxy is killed:
//!
//! - **Each call takes effect at most once, and once if it succeeds.** So no retry of a pop hides a lost
//!   element.
//! - **A client that sends a write and closes at once keeps that write.**

use bytes::BytesMut;
use quorate_client::relay::Reply as _;
use quorate_resp::encode_command;

use super::faults::Record;
use super::network::{Network, Process, Wire};
use crate::groups::text;
use crate::world::schedule::{MS, Micros, SECOND};

const ATTEMPTS_MAX: u32 = 10;
/// More elements than a run can pop.
const ELEMENTS: u64 = 150;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Fills the list with the numbers from 1 on.
    Fill,
    Increment,
    /// An increment between two commands for any groups.
    Pipeline,
    Transaction,
    Pop,
    BlockingPop,
    /// The increment that all these applications send.
    Shared,
}

/// A counter or a list of this application, whose replies count the calls that have taken effect.
#[derive(Default)]
struct Series {
    /// The latest reply, and the writes that have certainly run since.
    least: u64,
    /// How many further writes may have run.
    in_doubt: u64,
}

/// The calls of [`Kind::Shared`] in all applications.
#[derive(Default)]
pub(super) struct SharedCounter {
    most: u64,
}

struct Call {
    kind: Kind,
    began: Micros,
    /// Above `ATTEMPTS_MAX` for a write whose client has closed at once.
    attempts: u32,
    /// How many replies the attempt awaits. `None` in a pause.
    missing: Option<usize>,
    /// The reply to `SELECT` comes before the commands are sent.
    is_connecting: bool,
    result: Option<u64>,
    /// The end of the attempt or of the pause.
    until: Micros,
}

pub(super) struct Impatient {
    own: Process,
    name: usize,
    proxy: Process,
    timeout: Micros,
    wire: Option<Wire>,
    call: Option<Call>,
    next_at: Micros,
    has_begun: bool,
    counter: Series,
    list: Option<Series>,
}

impl Impatient {
    pub(super) fn new(own: Process, name: usize, network: &mut Network) -> Self {
        let (timeout, proxy) = (network.prng.between(700 * MS, 5 * SECOND), Process::Proxy(0));
        let counter = Series::default();
        Self {
            own,
            name,
            proxy,
            timeout,
            wire: None,
            call: None,
            next_at: 3 * SECOND,
            has_begun: false,
            counter,
            list: None,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.call.is_none()
    }

    pub(super) fn hurry(&mut self) {
        self.next_at = 0;
    }

    fn commands(&self, kind: Kind) -> Vec<String> {
        let (name, increment) = (self.name, format!("INCR counter{}", self.name));
        match kind {
            Kind::Fill => {
                vec![(1..=ELEMENTS).fold(format!("RPUSH queue{name}"), |all, it| format!("{all} {it}"))]
            }
            Kind::Increment => vec![increment],
            Kind::Pipeline => vec![format!("SET first{name} x"), increment, format!("SET last{name} x")],
            Kind::Transaction => vec!["MULTI".to_owned(), increment, "EXEC".to_owned()],
            Kind::Pop => vec![format!("LPOP queue{name}")],
            Kind::BlockingPop => vec![format!("BLPOP queue{name} 0")],
            Kind::Shared => vec!["INCR shared".to_owned()],
        }
    }

    fn send(&self, commands: &[String], network: &mut Network) {
        let mut bytes = BytesMut::new();
        commands.iter().for_each(|command| encode_command(&mut bytes, &Vec::from_iter(command.split(' '))));
        self.wire.iter().for_each(|wire| network.send(wire.socket, &mut bytes));
    }

    pub(super) fn disconnect(&mut self, network: &mut Network) {
        self.wire.take().into_iter().for_each(|wire| network.close(wire.socket));
    }

    pub(super) fn work(
        &mut self,
        may_send: bool,
        (shared, record): (&mut SharedCounter, &Record),
        network: &mut Network,
    ) -> Result<(), String> {
        let now = network.now();
        if self.call.is_none() && may_send && now >= self.next_at {
            self.begin(shared, record, network);
        }
        let Some(mut call) = self.call.take() else { return Ok(()) };
        // The timeout can come although the answer has just arrived.
        let is_over = now >= call.until || self.wire.as_mut().is_some_and(|wire| wire.read(network).is_err());
        if is_over && call.missing.take().is_some() {
            self.disconnect(network);
            call.until = now + network.prng.below(1 << (17 + call.attempts.min(6)));
        } else if is_over && call.attempts >= ATTEMPTS_MAX {
            return self.end(&call, shared, record, network);
        } else if is_over {
            call.is_connecting = self.wire.is_none();
            self.wire =
                self.wire.take().or_else(|| network.connect(self.own, self.proxy, true).map(Wire::new));
            let commands =
                if call.is_connecting { vec!["SELECT 0".to_owned()] } else { self.commands(call.kind) };
            self.send(&commands, network);
            (call.attempts, call.missing, call.result) = (call.attempts + 1, Some(commands.len()), None);
            call.until = now + self.timeout;
        }
        while let Some(reply) = self.wire.as_mut().and_then(Wire::next_reply) {
            let last =
                text(&reply.0).lines().last().and_then(|line| line.trim_start_matches(':').parse().ok());
            call.result = call.result.or(last);
            call.missing = call.missing.map(|missing| missing - 1);
            if std::mem::take(&mut call.is_connecting) && reply.error().is_none() {
                let commands = self.commands(call.kind);
                self.send(&commands, network);
                (call.missing, call.until) = (Some(commands.len()), now + self.timeout);
            } else if call.missing == Some(0) {
                return self.end(&call, shared, record, network);
            }
        }
        self.call = Some(call);
        Ok(())
    }

    fn begin(&mut self, shared: &mut SharedCounter, record: &Record, network: &mut Network) {
        let (now, has_elements) =
            (network.now(), self.list.as_ref().is_some_and(|it| it.least + it.in_doubt < ELEMENTS));
        // The same write may still be refused to clients that wait for the answer.
        if self.has_begun && network.prng.chance(0.1) && record.is_calm_since(now) {
            self.disconnect(network);
            self.wire = network.connect(self.own, self.proxy, true).map(Wire::new);
            self.send(&self.commands(Kind::Increment), network);
            self.disconnect(network);
            self.call = Some(Call {
                kind: Kind::Increment,
                began: now,
                attempts: ATTEMPTS_MAX + 1,
                missing: None,
                is_connecting: false,
                result: None,
                until: now + SECOND,
            });
            return;
        }
        let kinds =
            [Kind::Increment, Kind::Pipeline, Kind::Transaction, Kind::Shared, Kind::Pop, Kind::BlockingPop];
        let kind = if !std::mem::replace(&mut self.has_begun, true) {
            Kind::Fill
        } else {
            kinds[network.prng.index(if has_elements { 6 } else { 4 })]
        };
        shared.most += u64::from(kind == Kind::Shared);
        self.call = Some(Call {
            kind,
            began: now,
            attempts: 0,
            missing: None,
            is_connecting: false,
            result: None,
            until: now,
        });
    }

    fn end(
        &mut self,
        call: &Call,
        shared: &mut SharedCounter,
        record: &Record,
        network: &mut Network,
    ) -> Result<(), String> {
        self.next_at = network.now() + network.prng.below(2 * SECOND);
        // A retry through a restarted proxy can run again.
        let runs_max = if record.was_killed_since(call.began, self.proxy) { call.attempts.into() } else { 1 };
        let series = match call.kind {
            Kind::Fill => {
                self.list = (call.result == Some(ELEMENTS)).then(Series::default);
                return Ok(());
            }
            Kind::Shared => {
                shared.most += runs_max - 1;
                let is_repeated = call.result.is_some_and(|result| result > shared.most);
                return if is_repeated {
                    Err(format!("{} calls count to {:?}", shared.most, call.result))
                } else {
                    Ok(())
                };
            }
            Kind::Pop | Kind::BlockingPop => self.list.as_mut().expect("only a filled list is popped"),
            Kind::Increment | Kind::Pipeline | Kind::Transaction => &mut self.counter,
        };
        let Some(result) = call.result else {
            let is_kept = call.attempts > ATTEMPTS_MAX && record.is_calm_since(call.began);
            *(if is_kept { &mut series.least } else { &mut series.in_doubt }) += runs_max;
            return Ok(());
        };
        let allowed = series.least + 1..=series.least + series.in_doubt + runs_max;
        if !allowed.contains(&result) {
            return Err(format!(
                "{:?} gives {result} in attempt {}, instead of {allowed:?}",
                call.kind, call.attempts
            ));
        }
        // A write in doubt may still run.
        *series = Series { least: result, in_doubt: allowed.end() - result };
        Ok(())
    }
}
