//! An orchestrator such as Kubernetes restarts three machines, one after the other. It continues when a
//! machine is ready, and restarts every machine that is not alive. Each machine holds all groups, and the
//! servers of one group may crash whenever they start. A machine may also come back with an empty disk, until
//! an operator rebuilds it. No other group may lose its majority, and no client may get an error.

use quorate_layout::service::{ServerCondition, awaits_rebuild, delays_readiness, is_alive, proxy_may_stop};

use crate::world::prng::Prng;

const MACHINES: usize = 3;
/// The events within which the rollout must end.
const EVENTS: u64 = 5_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Server {
    Serving,
    /// The server hands over its leadership. Commands of the machine's proxy wait for that.
    Stopping,
    Stopped,
    Loading,
    /// The server runs, but its group has no majority.
    Alone,
    Failing,
    /// The machine has lost its disk, so the server is empty, and does not vote.
    Empty,
}

impl Server {
    fn condition(self) -> ServerCondition {
        ServerCondition {
            is_failing: self == Self::Failing,
            is_voter: self != Self::Empty,
            has_caught_up: self == Self::Serving,
            lacks_majority: self == Self::Alone,
            has_lost_data: self == Self::Empty,
        }
    }
}

pub(super) fn run(seed: u64) -> Result<(), String> {
    let mut prng = Prng::new(seed);
    let groups = prng.between(2, 4) as usize;
    // The last group may be broken: its servers on the machines 2 and 3 keep crashing.
    let broken = prng.chance(0.5).then_some(groups - 1);
    let started = |machine: usize, group: usize| match Some(group) == broken {
        true if machine == 0 => Server::Alone,
        true => Server::Failing,
        false => Server::Serving,
    };
    let mut machines: Vec<Vec<Server>> =
        (0..MACHINES).map(|at| (0..groups).map(|group| started(at, group)).collect()).collect();
    let mut restarted = 0;
    machines[0].fill(Server::Stopping);
    for _ in 0..EVENTS {
        let (at, group) = (prng.index(MACHINES), prng.index(groups));
        let servers = &mut machines[at];
        let stopping = servers.iter().filter(|server| **server == Server::Stopping).count();
        if stopping > 0 && proxy_may_stop(stopping) {
            return Err(format!("the proxy of machine {at} ends while its commands wait for a new leader"));
        }
        match servers[group] {
            Server::Stopping => servers[group] = Server::Stopped,
            Server::Stopped if stopping == 0 => {
                servers.fill(if prng.chance(0.2) { Server::Empty } else { Server::Loading });
            }
            Server::Empty if prng.chance(0.1) => servers[group] = Server::Loading,
            Server::Loading if prng.chance(0.2) => servers[group] = started(at, group),
            Server::Serving
            | Server::Stopped
            | Server::Loading
            | Server::Alone
            | Server::Failing
            | Server::Empty => {}
        }
        let conditions: Vec<ServerCondition> = servers.iter().map(|server| server.condition()).collect();
        let is_running = !servers.iter().any(|server| matches!(server, Server::Stopping | Server::Stopped));
        let is_ready = !conditions.iter().any(|server| delays_readiness(server) || awaits_rebuild(server));
        if !is_alive(&conditions) {
            servers.fill(Server::Loading);
        } else if at == restarted && is_running && is_ready {
            restarted += 1;
            machines.get_mut(restarted).into_iter().for_each(|servers| servers.fill(Server::Stopping));
        }
        let lacks_majority =
            |group: &usize| machines.iter().filter(|it| it[*group] == Server::Serving).count() < 2;
        if let Some(group) = (0..groups).filter(|group| Some(*group) != broken).find(lacks_majority) {
            return Err(format!("group {group} loses its majority during a rolling restart: {machines:?}"));
        }
    }
    // A server that keeps crashing holds the rollout up, which is right: the operator must look at it.
    let expected = if broken.is_some() { 1 } else { MACHINES };
    if restarted == expected {
        Ok(())
    } else {
        Err(format!("the rollout has restarted {restarted} machines"))
    }
}
