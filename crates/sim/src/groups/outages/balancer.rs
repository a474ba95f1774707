//! A client library reaches the cluster through a load balancer, and its server or proxy freezes for good.
//! The load balancer leads all new connections to a healthy peer, but leaves the old connection open.
//!
//! **The command still gets its answer, and a write runs once.**

use bytes::{Bytes, BytesMut};
use quorate_resp::encode_command;

use super::faults::Fault;
use super::group::servers_of;
use super::network::Process;
use super::package::Package;
use super::{APPLICATIONS, Scenario, Setup, proxies};
use crate::world::schedule::{MS, Micros, SECOND, Schedule};

const RETRY_FOR: Micros = 30 * SECOND;
/// The longest wait for an answer: the silence that a client library accepts, and time for an election.
const ANSWER_WITHIN: Micros = 20 * SECOND;
const ANSWER_WITHIN_IF_BLOCKED: Micros = 45 * SECOND;

pub(crate) fn run(seed: u64) -> Result<u64, String> {
    let mut scenario = Scenario::new(seed, Setup::Default, false, false);
    // The other applications send nothing, and no planned fault happens.
    (scenario.end, scenario.network.schedule) = (0, Schedule::default());
    scenario.start();
    // The groups are founded.
    while scenario.network.now() < 3 * SECOND {
        scenario.step()?;
    }
    let mut peers = if scenario.settings.groups == 1 { servers_of(1).into() } else { proxies() };
    scenario.network.prng.shuffle(&mut peers);
    let own = Process::Application(APPLICATIONS);
    let mut package = Package::new(own, vec![peers[0]], RETRY_FOR, &mut scenario.network);
    let count = scenario.network.prng.between(1, 30);
    for number in 1..=count {
        send(&mut scenario, &mut package, "INCR count");
        expect(number, &answer(&mut scenario, &mut package, ANSWER_WITHIN)?)?;
    }

    // The peer freezes before the command arrives, while it runs, or when its reply is on the way.
    let is_blocking = scenario.network.prng.chance(0.3);
    let freezes_at =
        scenario.network.now() + scenario.network.prng.below(4 * scenario.network.latency_max + 1);
    send(&mut scenario, &mut package, if is_blocking { "BLPOP jobs 2" } else { "INCR count" });
    while scenario.network.now() < freezes_at {
        scenario.step()?;
    }
    scenario.strike(Fault::Freeze(peers[0]))?;
    package.prober.peers[0] = peers[1];
    if is_blocking {
        // Sessions expire 20 times as fast as in reality, so the answer may be an error.
        return answer(&mut scenario, &mut package, ANSWER_WITHIN_IF_BLOCKED).map(|_| count);
    }
    expect(count + 1, &answer(&mut scenario, &mut package, ANSWER_WITHIN)?)?;
    send(&mut scenario, &mut package, "INCR count");
    expect(count + 2, &answer(&mut scenario, &mut package, ANSWER_WITHIN)?).map(|()| count + 2)
}

fn send(scenario: &mut Scenario, package: &mut Package, command: &str) {
    let mut bytes = BytesMut::new();
    encode_command(&mut bytes, &Vec::from_iter(command.split(' ')));
    package.commands(vec![bytes.freeze()], &mut scenario.network);
}

fn answer(scenario: &mut Scenario, package: &mut Package, within: Micros) -> Result<Bytes, String> {
    let deadline = scenario.network.now() + within;
    while scenario.network.now() < deadline {
        if let Some(reply) = package.work(&mut scenario.network).pop() {
            return Ok(reply);
        }
        scenario.step()?;
    }
    Err(format!("behind a load balancer, a command has no answer after {} ms", within / MS))
}

fn expect(expected: u64, reply: &[u8]) -> Result<(), String> {
    match reply.trim_ascii_end() {
        reply if reply == format!(":{expected}").as_bytes() => Ok(()),
        reply => Err(format!("INCR gives {}, not {expected}", reply.escape_ascii())),
    }
}
