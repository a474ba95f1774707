//! Part 2B of the tests of MIT 6.5840: the number of messages and bytes.

use bytes::Bytes;

use crate::invariants::Violation;
use crate::lab::raft::checks::{ELECTION, demand, failed};
use crate::lab::raft::cluster::Cluster;
use crate::lab::{Figure, Verdict};
use crate::world::schedule::SECOND;

const SERVERS: u64 = 3;

/// Each command is sent to each follower only once.
pub(crate) fn rpc_bytes(seed: u64) -> Verdict {
    const COMMAND_BYTES: usize = 5_000;
    const COMMANDS: u64 = 10;
    let mut cluster = Cluster::new(3, seed)?;
    cluster.one(3, false)?;
    let before = cluster.traffic.bytes;
    let mut sent = 0;
    for index in 2..2 + COMMANDS as usize {
        let command = cluster.command(COMMAND_BYTES);
        sent += command.len() as u64;
        let at = cluster.one_of(command, 3, false)?;
        demand(at == index, || format!("a command came to stand at {at}, not at {index}"))?;
    }
    let bytes = cluster.traffic.bytes - before;
    // The course's limit allows a copy of each command for all three servers; ours only for the two
    // followers. For each command and follower: an append, its reply, the message that announces the commit,
    // and its reply. Without the command, these messages have 110, 77, 85 and 93 bytes. One heartbeat and its
    // reply (85 and 93 bytes) may fall into the 50 ms of the test. Nothing else is sent, so our limit is the
    // exact value.
    let ours = (SERVERS - 1) * (sent + COMMANDS * (110 + 77 + 85 + 93) + (85 + 93));
    let figure = Figure::new("bytes", bytes, SERVERS * sent + 50_000, ours).at_least((SERVERS - 1) * sent);
    Ok(cluster.figures(1_010, vec![figure]))
}

/// The number of messages for an election, for ten commands, and for an idle second.
pub(crate) fn count(seed: u64) -> Verdict {
    let mut cluster = Cluster::new(3, seed)?;
    cluster.one_leader()?;
    let election = cluster.traffic.requests;
    for attempt in 0..5 {
        if attempt > 0 {
            cluster.run_for(3 * SECOND)?;
        }
        let leader = cluster.one_leader()?;
        let Some(commands) = twelve_commands(&mut cluster, leader)? else { continue };
        let before_idle = cluster.traffic.requests;
        cluster.run_for(ELECTION)?;
        let idle = cluster.traffic.requests - before_idle;
        let list = vec![
            // Our limit allows eight messages for two pre-votes, two votes, two appends of the no-op and two
            // messages about its commit. It allows twelve for heartbeats (two every 50 ms, from the election
            // until the MIT course checks, at most 550 ms after the start), and four for a second candidate.
            Figure::new("messages of the first election", election, 30, 24).at_least(1),
            // Twelve appends to two followers, because the commands are proposed one by one. Then one message
            // to each about the commit, and perhaps one heartbeat to each.
            Figure::new("messages for 10 commands", commands, (10 + 1 + 3) * 3, 28),
            // Two heartbeats every 50 ms, and two more if a round falls on each end of the second.
            Figure::new("messages in an idle second", idle, 60, 42),
        ];
        return Ok(cluster.figures(0, list));
    }
    failed("the term changed in each of five tries".to_owned())
}

/// Proposes one command and then eleven at once, as in the course. Returns the number of requests, or `None`
/// if the term has changed.
fn twelve_commands(cluster: &mut Cluster, leader: usize) -> Result<Option<u64>, Violation> {
    let before = cluster.traffic.requests;
    let first = cluster.must_propose(leader)?;
    let commands: Vec<Bytes> = (0..11).map(|_| cluster.command(8)).collect();
    for (offset, command) in commands.iter().enumerate() {
        let Some(started) = cluster.propose(leader, command)?.filter(|started| started.term == first.term)
        else {
            return Ok(None);
        };
        let expected = first.index + offset + 1;
        demand(started.index == expected, || {
            format!("a command got index {}, not {expected}", started.index)
        })?;
    }
    for (offset, command) in commands.iter().enumerate() {
        let found = cluster.wait(first.index + offset + 1, 3, Some(first.term))?;
        match found {
            None => return Ok(None),
            Some(found) => demand(found == command, || "there is a different command".to_owned())?,
        }
    }
    Ok(Some(cluster.traffic.requests - before))
}
