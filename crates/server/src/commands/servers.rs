//! `SERVERS`, `HISTORY` and `LOG`: what this server knows, for the console and for scripts. They also work without a leader.

use std::collections::BTreeSet;

use quorate_basis::clock::now_ms;
use quorate_basis::log_output;
use quorate_raft::NodeId;
use serde::Serialize;

use super::{Call, CommandError, Outcome};
use crate::peers::reports::Report;
use crate::watch::diagnosis::{diagnose, verdict};
use crate::watch::own_report;

/// The answer to `SERVERS`.
#[derive(Serialize)]
struct View {
    /// The server that answers.
    id: u64,
    /// Its clock, in milliseconds since 1970.
    time_ms: u64,
    cluster: Option<String>,
    sentence: String,
    is_serving: bool,
    servers: Vec<ServerView>,
}

#[derive(Serialize)]
struct ServerView {
    id: u64,
    is_voter: bool,
    is_connected: bool,
    is_silent: bool,
    /// Why there is no connection.
    failure: Option<String>,
    /// Its address for the other servers.
    address: Option<String>,
    /// The age of the report in milliseconds.
    heard_ms: Option<u64>,
    report: Option<Report>,
}

/// `SERVERS`.
pub(super) fn servers(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let server = call.server;
    let status = server.replica.status();
    let problems = diagnose(server, &status);
    let (sentence, is_serving) = verdict(server, &status, &problems);
    let (heard, addresses) = (server.peers.reports.all(), server.peers.addresses());
    let all: BTreeSet<NodeId> = [status.id]
        .into_iter()
        .chain(status.members.iter().copied())
        .chain(addresses.keys().copied())
        .chain(heard.keys().copied().filter(|id| !server.peers.reports.is_silent(*id)))
        .collect();
    let describe = |id: NodeId| {
        let is_own = id == status.id;
        let heard = heard.get(&id);
        let own = is_own.then(|| own_report::of(server, &status, &problems));
        ServerView {
            id: id.get(),
            is_voter: status.members.contains(&id),
            is_connected: is_own || server.peers.is_connected(id),
            is_silent: !is_own && server.peers.reports.is_silent(id),
            failure: server.peers.failure(id),
            address: if is_own {
                Some(server.config.peer_advertise().to_string())
            } else {
                addresses.get(&id).map(ToString::to_string)
            },
            heard_ms: if is_own {
                Some(0)
            } else {
                heard.map(|heard| u64::try_from(heard.at.elapsed().as_millis()).unwrap_or(u64::MAX))
            },
            report: own.or_else(|| heard.map(|heard| heard.report.clone())),
        }
    };
    let view = View {
        id: status.id.get(),
        time_ms: now_ms(),
        cluster: status.cluster.clone(),
        sentence,
        is_serving,
        servers: all.into_iter().map(describe).collect(),
    };
    answer(call, &view)
}

/// `HISTORY [last]`: everything after the number `last` of an earlier answer.
pub(super) fn history(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let after = match &call.arguments[1..] {
        [] => 0,
        [last] => u64::try_from(super::integer(last)?).map_err(|_| CommandError::NotAnInteger)?,
        _ => return Err(CommandError::Syntax),
    };
    let page = call.server.figures.history.after(after);
    answer(call, &page)
}

/// `LOG [count]`: the latest lines of the log, the oldest first.
pub(super) fn log(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let count = match &call.arguments[1..] {
        [] => usize::MAX,
        [count] => usize::try_from(super::integer(count)?).map_err(|_| CommandError::NotAnInteger)?,
        _ => return Err(CommandError::Syntax),
    };
    let lines = log_output::latest(count);
    let mut reply = call.reply();
    reply.array(lines.len());
    lines.iter().for_each(|line| reply.bulk(line.as_bytes()));
    Ok(Outcome::Answered)
}

fn answer(call: &mut Call<'_>, value: &impl Serialize) -> Result<Outcome, CommandError> {
    let json = serde_json::to_vec(value).expect("these types are valid JSON");
    call.reply().bulk(&json);
    Ok(Outcome::Answered)
}
