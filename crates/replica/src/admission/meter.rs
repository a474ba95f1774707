//! Estimates the work of requests, and learns from the work that they have really needed.

use std::collections::BTreeMap;

use quorate_keyspace::view::WORK_NS;
use quorate_keyspace::{Command, DATABASES, Reply as Data, mix};

use super::charge::{Charge, Lane};
use crate::command::Reply;
use crate::machine::past_work::kind_of;
use crate::request::ConnectionId;

/// The work of each request besides its bytes: parsing, queues, and the reply.
const WRITE_NS: usize = 3_000;
const READ_NS: usize = 1_000;
/// The work for each byte of a write, which crosses the network and reaches the disk of every server. A byte
/// of a read or of its reply counts one nanosecond.
const WRITTEN_BYTE_NS: usize = 3;
/// The mean work follows about this many of the latest requests.
const REMEMBERED_CALLS: u64 = 64;
/// Only this many cheap failures confirm an estimate. They allow 64 calls in flight.
const FAILED_CALLS_MAX: u64 = 7;
/// The most kinds of requests with an estimate in each database. At this limit, the rare ones are forgotten.
const KINDS_MAX: usize = 1_024;
/// In each tick, this many requests of each database are sampled. Then the probability falls.
const SAMPLES_PER_TICK: u32 = 8;
/// A request with this much work is always sampled.
const ALWAYS_SAMPLED_NS: u64 = 100_000;

/// A request that has been executed, as one of a random sample.
#[derive(Clone, Copy, Debug)]
pub struct WorkSample {
    /// The connection and the tag of the request.
    pub request: (ConnectionId, u64),
    /// Its database.
    pub database: u8,
    /// Its work.
    pub work_ns: u64,
    /// The size of the values in its reply.
    pub reply_bytes: usize,
    /// The number of requests for which this one stands.
    pub weight: u32,
}

#[derive(Clone, Copy, Debug, Default)]
struct Estimate {
    mean_ns: u64,
    calls: u64,
}

impl Estimate {
    fn learn(&mut self, work_ns: u64) {
        self.calls += 1;
        let count = self.calls.min(REMEMBERED_CALLS);
        self.mean_ns = (self.mean_ns * (count - 1) + work_ns) / count;
    }

    /// The mean, with a margin that shrinks as calls confirm it. The first call fills the bound alone.
    fn expected_ns(self, bound_ns: u64) -> u64 {
        self.mean_ns + bound_ns / (self.calls + 1).saturating_pow(2)
    }
}

/// One command can be cheap in one database and costly in another, so each database has its own estimates.
#[derive(Debug, Default)]
struct DatabaseMeter {
    kinds: BTreeMap<u32, Estimate>,
    /// The first calls of all kinds. Some programs put their values into the text of each script.
    first_calls: Estimate,
    /// The mean size of the replies to reads whose kind is 0.
    reply_bytes: u64,
    /// The requests in this tick, while samples are wanted.
    seen: u32,
}

/// The work of the requests of this server's clients.
#[derive(Debug)]
pub(crate) struct Meter {
    bound_ns_min: u64,
    databases: Box<[DatabaseMeter; DATABASES]>,
    /// For each lane: a request has been executed since the caller has reset this.
    pub(crate) has_advanced: [bool; 2],
    /// The work of all reads since the start.
    pub(crate) read_ns: u64,
    /// The work that follows from the sizes of the writes since the caller has reset this.
    pub(crate) fixed_write_ns: u64,
    /// `None` unless an operator is looking. The caller takes the samples after each step.
    pub(crate) samples: Option<Vec<WorkSample>>,
    random: u64,
}

fn saturated(ns: impl TryInto<u32>) -> u32 {
    ns.try_into().unwrap_or(u32::MAX)
}

impl Meter {
    pub(crate) fn new(bound_ns_min: u64) -> Self {
        Self {
            bound_ns_min,
            databases: Box::default(),
            has_advanced: [false; 2],
            read_ns: 0,
            fixed_write_ns: 0,
            samples: None,
            random: 0,
        }
    }

    /// The charge of a new request with this size. A transaction counts in the database of its first command.
    #[inline]
    pub(crate) fn charge(
        &mut self,
        lane: Lane,
        command: Option<&Command>,
        bytes: usize,
        can_be_long: bool,
    ) -> Charge {
        let database = command.and_then(|it| it.calls().first()).map_or(0, |call| call.database);
        let fixed_ns = saturated(match lane {
            Lane::Write => WRITE_NS + WRITTEN_BYTE_NS * bytes,
            Lane::Read => READ_NS + bytes,
        });
        let mut charge = Charge { lane, database, fixed_ns, ..Charge::default() };
        match command.filter(|_| can_be_long) {
            Some(command) => self.classify(&mut charge, command),
            None => self.revise(&mut charge),
        }
        charge
    }

    fn classify(&mut self, charge: &mut Charge, command: &Command) {
        charge.kind = mix(kind_of(command) ^ charge.lane as u64) as u32 | 1;
        let DatabaseMeter { kinds, first_calls, .. } = &mut self.databases[charge.place()];
        if let Some(estimate) = kinds.get(&charge.kind) {
            charge.expected_ns = saturated(estimate.expected_ns(self.bound_ns_min));
            return;
        }
        if kinds.len() >= KINDS_MAX {
            let mut calls = Vec::from_iter(kinds.values().map(|estimate| estimate.calls));
            let median = *calls.select_nth_unstable(KINDS_MAX / 2).1;
            kinds.retain(|_, estimate| estimate.calls > median);
        }
        kinds.insert(charge.kind, Estimate::default());
        charge.expected_ns = saturated(first_calls.expected_ns(self.bound_ns_min));
    }

    /// Updates a charge with what has been learned while its request waited.
    #[inline]
    pub(super) fn revise(&self, charge: &mut Charge) {
        let meter = &self.databases[charge.place()];
        if charge.can_be_long() {
            if let Some(estimate) = meter.kinds.get(&charge.kind).filter(|estimate| estimate.calls > 0) {
                charge.expected_ns = saturated(estimate.expected_ns(self.bound_ns_min));
            }
        } else if charge.lane == Lane::Read {
            charge.expected_ns = saturated(meter.reply_bytes);
        }
    }

    /// Records a write that has run. `work` is in the units of the keyspace.
    #[inline]
    pub(crate) fn note_write(&mut self, charge: Charge, work: u64, reply: &Reply) {
        self.has_advanced[Lane::Write as usize] = true;
        self.fixed_write_ns += u64::from(charge.fixed_ns);
        if charge.can_be_long() {
            self.learn(charge, work * WORK_NS, Some(reply));
        }
    }

    /// Records what a read has cost the main loop. A long read has no reply yet.
    #[inline]
    pub(crate) fn note_read(&mut self, charge: Charge, work: u64, reply: Option<&Reply>) {
        self.has_advanced[Lane::Read as usize] = true;
        let reply_bytes = reply.map_or(0, Reply::value_bytes) as u64;
        let work_ns = work * WORK_NS + reply_bytes;
        self.read_ns += u64::from(charge.fixed_ns) + work_ns;
        if charge.can_be_long() {
            self.learn(charge, work_ns, reply);
        } else {
            let mean = &mut self.databases[charge.place()].reply_bytes;
            *mean = (*mean * (REMEMBERED_CALLS - 1) + reply_bytes) / REMEMBERED_CALLS;
        }
    }

    fn learn(&mut self, charge: Charge, work_ns: u64, reply: Option<&Reply>) {
        let DatabaseMeter { kinds, first_calls, .. } = &mut self.databases[charge.place()];
        // After `NOSCRIPT`, for example, the same pipeline comes again and does its real work.
        let has_failed = matches!(reply, Some(Reply::Error(_) | Reply::Data(Data::Error(_))));
        let Some(estimate) = kinds.get_mut(&charge.kind) else { return first_calls.learn(work_ns) };
        if estimate.calls == 0 {
            first_calls.learn(work_ns);
        }
        if !has_failed
            || estimate.calls < FAILED_CALLS_MAX
            || work_ns > estimate.expected_ns(self.bound_ns_min)
        {
            estimate.learn(work_ns);
        }
    }

    /// Offers an executed request for the sample.
    #[inline]
    pub(crate) fn sample(&mut self, request: (ConnectionId, u64), charge: Charge, work: u64, reply: &Reply) {
        let Some(samples) = &mut self.samples else { return };
        let reply_bytes = reply.value_bytes();
        let work_ns = u64::from(charge.fixed_ns) + work * WORK_NS + reply_bytes as u64;
        let seen = &mut self.databases[charge.place()].seen;
        let weight = if work_ns >= ALWAYS_SAMPLED_NS { 1 } else { 1 + *seen / SAMPLES_PER_TICK };
        *seen = seen.saturating_add(1);
        self.random = mix(self.random.wrapping_add(1));
        if self.random.is_multiple_of(weight.into()) {
            samples.push(WorkSample { request, database: charge.database, work_ns, reply_bytes, weight });
        }
    }

    pub(crate) fn tick(&mut self) {
        self.databases.iter_mut().for_each(|meter| meter.seen = 0);
    }
}
