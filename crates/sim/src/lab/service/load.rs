//! The general test of the MIT course: rounds of load with changing partitions, after which all servers may
//! restart.

use crate::checks::history::Condition;
use bytes::Bytes;

use crate::checks::history::Action;
use crate::invariants::Violation;
use crate::lab::service::cluster::{LogLimits, Service};
use crate::lab::{Figure, Verdict};
use crate::world::ClientIndex;
use crate::world::schedule::{MS, Micros, SECOND};

const ROUNDS: usize = 3;
const ROUND: Micros = 5 * SECOND;

/// The election timeout that the course's driver assumes.
const ELECTION: Micros = SECOND;

/// The number of calls that a Clerk gets in advance, which is more than the Clerk can make in a round.
const CALLS_AHEAD: usize = 4_000;

/// Our limit for the time from the end of the faults until all open calls have ended. A Clerk without a reply
/// asks the next server after 1 s, then after 2 s; an election with a split vote takes another second.
const ENDS_WITHIN_MS: u64 = 4_000;

/// Our limit if a fifth of all calls and a tenth of all messages are still lost. Then a Clerk may wait a
/// third time, for 4 s.
const ENDS_UNRELIABLY_WITHIN_MS: u64 = 8_000;

/// Our limit for a call without faults: five messages of 1 ms, the syncs, and the calls before it. The first
/// call also needs a connection and a session.
const CALM_CALL_MS: u64 = 25;

/// Our limit for a call with faults: three partitions of 1.2 s and the growing pauses after them.
const CALL_MS: u64 = 10_000;

/// The parameters of a general test.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) clients: usize,
    pub(crate) servers: usize,
    pub(crate) is_unreliable: bool,
    pub(crate) is_partitioned: bool,
    pub(crate) restarts: bool,
    /// All clients use all keys, and also replace values.
    pub(crate) has_random_keys: bool,
    /// Servers take snapshots.
    pub(crate) log_limits: Option<LogLimits>,
}

impl Load {
    /// No faults.
    pub(crate) const fn calm(clients: usize, servers: usize) -> Self {
        Self {
            clients,
            servers,
            is_unreliable: false,
            is_partitioned: false,
            restarts: false,
            has_random_keys: false,
            log_limits: None,
        }
    }

    pub(crate) fn run(self, seed: u64) -> Verdict {
        let mut service = Service::of_logs(self.servers, self.is_unreliable, self.log_limits, seed)?;
        let clerks: Vec<ClientIndex> = (0..self.clients).map(|_| service.clerk_of_all()).collect();
        let mut slowest_end = 0;
        let mut fewest = u64::MAX;
        for round in 0..ROUNDS {
            let before = service.operations().len();
            self.round(&mut service, &clerks, round)?;
            let took = service.finish(&clerks, 30 * SECOND)?;
            slowest_end = slowest_end.max(took);
            service.look_at_logs();
            let calls = &service.operations()[before..];
            let of =
                |clerk: &ClientIndex| calls.iter().filter(|call| call.client == *clerk as u32).count() as u64;
            fewest = fewest.min(clerks.iter().map(of).min().unwrap_or_default());
            self.check_own_keys(&mut service, &clerks)?;
        }
        let is_calm = !self.is_unreliable && !self.is_partitioned && !self.restarts;
        let slowest_ms = if is_calm { CALM_CALL_MS } else { CALL_MS };
        let ends_within_ms = if self.is_unreliable { ENDS_UNRELIABLY_WITHIN_MS } else { ENDS_WITHIN_MS };
        let slowest = service.operations().iter().map(|call| call.returned_at - call.call_at).max();
        let list = vec![
            // The course expects ten calls per client and round.
            Figure::seen("calls", service.operations().len() as u64)
                .at_least((self.clients * ROUNDS * 10) as u64),
            Figure::seen("fewest calls of a Clerk in a round", fewest),
            Figure::of_ours("slowest call, ms", slowest.unwrap_or_default().div_ceil(MS), slowest_ms),
            Figure::of_ours("slowest end after the repair, ms", slowest_end.div_ceil(MS), ends_within_ms),
        ];
        service.check(list)
    }

    fn round(self, service: &mut Service, clerks: &[ClientIndex], round: usize) -> Result<(), Violation> {
        for (place, clerk) in clerks.iter().enumerate() {
            let calls: Vec<_> = (0..CALLS_AHEAD).map(|_| self.call(service, place, *clerk)).collect();
            service.queue_calls(*clerk, calls);
        }
        let end = service.now() + ROUND;
        if self.is_partitioned {
            service.run_for(SECOND)?;
            while service.now() < end {
                let groups: Vec<usize> = (0..self.servers).map(|_| service.prng.below(2) as usize).collect();
                service.partition(&groups);
                let lasts = ELECTION + service.prng.below(200) * MS;
                service.run_for(lasts)?;
            }
        } else {
            service.run_for(ROUND)?;
        }
        clerks.iter().for_each(|clerk| service.stop_calls(*clerk));
        if self.is_partitioned {
            service.heal();
            service.run_for(ELECTION)?;
        }
        if self.restarts {
            // In the course nothing that was saved is lost. Here every second restart is a power loss.
            (0..self.servers).for_each(|host| service.stop(host, round.is_multiple_of(2)));
            service.run_for(ELECTION)?;
            (0..self.servers).for_each(|host| service.start(host));
        }
        Ok(())
    }

    /// Draws a call: half are appends, half are reads. With random keys, every tenth read becomes a put.
    fn call(self, service: &mut Service, place: usize, clerk: ClientIndex) -> (Bytes, Action) {
        let number =
            if self.has_random_keys { service.prng.below(self.clients as u64) } else { place as u64 };
        let key = key_of(number);
        let action = if service.prng.chance(0.5) {
            service.append(clerk)
        } else if self.has_random_keys && service.prng.chance(0.1) {
            Action::Put { value: service.token(clerk), condition: Condition::Always, get: false }
        } else {
            Action::Get
        };
        (key, action)
    }

    /// Each client reads its own key. The result is checked with everything else.
    fn check_own_keys(self, service: &mut Service, clerks: &[ClientIndex]) -> Result<(), Violation> {
        for (place, clerk) in clerks.iter().enumerate() {
            service.call(*clerk, key_of(place as u64), Action::Get)?;
        }
        Ok(())
    }
}

fn key_of(number: u64) -> Bytes {
    Bytes::from(format!("k{number}"))
}
