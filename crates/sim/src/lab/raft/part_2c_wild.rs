//! Part 2C of the tests of MIT 6.5840: crashes, disconnections and an unreliable network together, with
//! impatient clients.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::invariants::Violation;
use crate::lab::raft::checks::{ELECTION, demand};
use crate::lab::raft::cluster::Cluster;
use crate::lab::{Figure, Verdict};
use crate::world::schedule::{MS, Micros};

const SERVERS: usize = 5;

/// Figure 8 of the paper on a network that delays replies by seconds, with leaders that are disconnected.
pub(crate) fn figure_8_unreliable(seed: u64) -> Verdict {
    let mut cluster = Cluster::new(SERVERS, seed)?;
    cluster.network.is_unreliable = true;
    cluster.one(1, true)?;
    let mut reached = SERVERS;
    for iteration in 0..1_000 {
        if iteration == 200 {
            cluster.network.is_reordering = true;
        }
        let mut leader = None;
        for server in 0..SERVERS {
            let command = cluster.command(8);
            let is_taken = cluster.propose(server, &command)?.is_some();
            if is_taken && cluster.network.is_connected(server) {
                leader = Some(server);
            }
        }
        let is_long = cluster.prng.chance(0.1);
        let pause = if is_long { cluster.prng.below(ELECTION / MS / 2) } else { cluster.prng.below(13) };
        cluster.run_for(pause * MS)?;
        if let Some(leader) = leader.filter(|_| cluster.prng.chance(0.5)) {
            cluster.disconnect(leader);
            reached -= 1;
        }
        if reached < 3 {
            let server = cluster.prng.index(SERVERS);
            if !cluster.network.is_connected(server) {
                cluster.connect(server);
                reached += 1;
            }
        }
    }
    (0..SERVERS).for_each(|server| cluster.connect(server));
    cluster.one(SERVERS, true)?;
    // Two thirds of the replies are 0.2 to 2.2 s late, including votes, so an election takes several
    // attempts. In 300 seeds, half of the runs agree within 1.7 s, 99 % within 5.3 s, and the slowest took
    // 8.6 s. So our limit is close to that of the MIT course.
    Ok(cluster.figures(9_500, Vec::new()))
}

/// Crashes and disconnections with three clients.
pub(crate) fn reliable_churn(seed: u64) -> Verdict {
    churn(seed, false)
}

/// Crashes and disconnections with three clients, over an unreliable network.
pub(crate) fn unreliable_churn(seed: u64) -> Verdict {
    churn(seed, true)
}

/// A client that proposes a command to all servers and checks for it a few times.
struct Client {
    number: u64,
    command: Option<(Bytes, usize)>,
    looks: usize,
    wakes_at: Micros,
    /// Commands that the client has seen committed.
    believed: Vec<Bytes>,
}

/// The milliseconds that a client waits between two checks for its command.
const LOOKS_MS: [u64; 5] = [10, 20, 50, 100, 200];

impl Client {
    fn wake(&mut self, cluster: &mut Cluster, is_over: bool) -> Result<(), Violation> {
        if cluster.now() < self.wakes_at {
            return Ok(());
        }
        let Some((command, index)) = &self.command else {
            return if is_over { Ok(()) } else { self.propose(cluster) };
        };
        let (count, found) = cluster.committed(*index);
        if count > 0 && found == Some(command) {
            self.believed.push(command.clone());
        }
        if count > 0 || self.looks == LOOKS_MS.len() {
            self.command = None;
            return Ok(());
        }
        self.wakes_at = cluster.now() + LOOKS_MS[self.looks] * MS;
        self.looks += 1;
        Ok(())
    }

    fn propose(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        let command = cluster.command(8);
        for server in 0..SERVERS {
            if let Some(started) = cluster.propose(server, &command)? {
                self.command = Some((command.clone(), started.index));
            }
        }
        self.looks = 0;
        if self.command.is_none() {
            self.wakes_at = cluster.now() + (79 + self.number * 17) * MS;
        }
        Ok(())
    }
}

fn work(cluster: &mut Cluster, clients: &mut [Client], time: Micros, is_over: bool) -> Result<(), Violation> {
    let until = cluster.now() + time;
    while cluster.now() < until {
        clients.iter_mut().try_for_each(|client| client.wake(cluster, is_over))?;
        cluster.run_for(MS)?;
    }
    Ok(())
}

fn disturb(cluster: &mut Cluster) -> Result<(), Violation> {
    let any = |cluster: &mut Cluster| cluster.prng.index(SERVERS);
    if cluster.prng.chance(0.2) {
        let server = any(cluster);
        cluster.disconnect(server);
    }
    if cluster.prng.chance(0.5) {
        let server = any(cluster);
        cluster.restore(server)?;
    }
    if cluster.prng.chance(0.2) {
        let server = any(cluster);
        cluster.crash(server);
    }
    Ok(())
}

fn churn(seed: u64, is_unreliable: bool) -> Verdict {
    let mut cluster = Cluster::new(SERVERS, seed)?;
    cluster.network.is_unreliable = is_unreliable;
    let client = |number| Client { number, command: None, looks: 0, wakes_at: 0, believed: Vec::new() };
    let mut clients: Vec<Client> = (0..3).map(client).collect();
    for _ in 0..20 {
        disturb(&mut cluster)?;
        work(&mut cluster, &mut clients, ELECTION * 7 / 10, false)?;
    }
    work(&mut cluster, &mut clients, ELECTION, false)?;
    cluster.network.is_unreliable = false;
    cluster.restore_all()?;
    work(&mut cluster, &mut clients, ELECTION, true)?;
    let last = cluster.one(SERVERS, true)?;
    let mut log = BTreeSet::new();
    for index in 1..=last {
        log.extend(cluster.wait(index, SERVERS, None)?);
    }
    let believed: Vec<&Bytes> = clients.iter().flat_map(|client| &client.believed).collect();
    let lost = believed.iter().filter(|command| !log.contains(**command)).count();
    demand(lost == 0, || format!("{lost} commands that were seen committed are not in the log"))?;
    let seen = Figure::seen("commands seen committed", believed.len() as u64);
    Ok(cluster.figures(1_100, vec![seen]))
}
