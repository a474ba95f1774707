//! `GROUP`, `SERVERS`, `HISTORY` and `LOG`: what this server knows, for the console and for scripts. These
//! commands also work without a leader.

use std::collections::BTreeSet;

use quorate_basis::clock::now_ms;
use quorate_basis::database_figures::{DatabaseFigures, of_group};
use quorate_basis::groups::GROUP_PORT_STEP;
use quorate_basis::index_figures::IndexReport;
use quorate_basis::log_output;
use quorate_basis::verdict::Condition;
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_layout::map::Map;
use quorate_raft::NodeId;
use quorate_replica::Replica;
use serde::Serialize;

use super::{Call, CommandError, Outcome, is_word, supervision};
use crate::peers::reports::Report;
use crate::users::login_proof::LoginProof;
use crate::watch::backups;
use crate::watch::diagnosis::{diagnose, verdict};
use crate::watch::indexes;
use crate::watch::own_report;

/// The answer to `SERVERS`.
#[derive(Serialize)]
struct View {
    /// The server that answers.
    id: u64,
    /// The clock of that server, in milliseconds since 1970.
    time_ms: u64,
    cluster: Option<String>,
    /// In a sharded cluster, a text such as `group 2 of 3`.
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    /// The group of this server, in a form that programs can read.
    #[serde(skip_serializing_if = "Option::is_none")]
    placement: Option<PlacementView>,
    sentence: String,
    is_serving: bool,
    /// The colour of the sentence in the console.
    tone: &'static str,
    /// The ages of the latest backup and verification, in words.
    backups: String,
    servers: Vec<ServerView>,
    /// The databases of the group. Their commands are those of all servers that have just reported.
    databases: Vec<DatabaseFigures>,
    search: IndexReport,
}

#[derive(Serialize)]
struct PlacementView {
    group: u8,
    groups: u8,
    /// The number that is added to each port in the settings to get the port of this group.
    port_offset: u16,
}

#[derive(Serialize)]
struct ServerView {
    id: u64,
    is_voter: bool,
    is_connected: bool,
    is_silent: bool,
    /// Why there is no connection.
    failure: Option<String>,
    /// The address that the other servers use for this server.
    address: Option<String>,
    /// The age of the report in milliseconds.
    heard_ms: Option<u64>,
    report: Option<Report>,
}

/// `GROUP [VERDICT | MAP | EXPECT splits | FOR address | PROOF proof]`, and the supervisor's subcommands.
pub(super) fn group(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    match &call.arguments[1..] {
        [] => claim(call),
        // A proxy begins each connection with `GROUP`, so its client cannot name another address afterwards.
        [word, address] if is_word(word, "for") && !has_asked_for_group(call) => {
            let address = str::from_utf8(address).ok().and_then(|text| text.parse().ok());
            call.client.forwarded = Some(address.ok_or(CommandError::Syntax)?);
            claim(call)
        }
        [word, proof] if is_word(word, "proof") => {
            let proof = proof[..].try_into().map_err(|_| CommandError::Syntax)?;
            call.client.proof = Some(Box::new(LoginProof(proof)));
            call.ok()
        }
        [word] if is_word(word, "verdict") => Ok(short_verdict(call)),
        [word] if is_word(word, "map") => {
            let map = Map { retired: call.server.process.retired.borrow().clone(), ..own_map(call.server) };
            answer(call, &map)
        }
        [word, splits] if is_word(word, "expect") => {
            let splits = u8::try_from(super::integer(splits)?).ok().filter(|splits| *splits < GROUPS_MAX);
            route_by(call, splits.ok_or(CommandError::NotAnInteger)?);
            call.ok()
        }
        [word, step, arguments @ ..] if is_word(word, "split") && call.client.identity.is_owner() => {
            super::splits::run(call, step, arguments)
        }
        _ if call.client.identity.is_owner() => supervision::run(call),
        _ => Err(CommandError::Syntax),
    }
}

/// `GROUP MAP`. Clients need the cluster id even while the members change.
fn own_map(server: &crate::server::Server) -> Map {
    let group = server.config.placement().group();
    if let Some(members) = supervision::group_map(server) {
        return Map { groups: [(group, members)].into(), ..Map::default() };
    }
    let replica = server.replica.get();
    let machine =
        replica.as_ref().and_then(Replica::machine).filter(|it| it.is_founded() && it.following().is_none());
    Map {
        unlocated: machine.map(|it| (group, it.cluster().to_string())).into_iter().collect(),
        ..Map::default()
    }
}

/// `GROUP VERDICT`: the address of the console, and the beginning of the sentence on the cluster's health,
/// such as `Not serving`. The whole sentence needs a login.
fn short_verdict(call: &mut Call<'_>) -> Outcome {
    let (server, status) = (call.server, call.server.replica.status());
    let verdict = verdict(server, &status, &diagnose(server, &status));
    let console = server.config.http_address().map(|address| address.to_string());
    let mut reply = call.reply();
    reply.array(2);
    reply.bulk(verdict.condition.words().as_bytes());
    reply.bulk(console.unwrap_or_default().as_bytes());
    Outcome::Answered
}

/// `GROUP`. Proxies trust this answer, so the group comes from the replicated state and not from the
/// settings.
fn claim(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let server = call.server;
    let replica = server.replica.get();
    let Some(machine) = replica.as_ref().and_then(Replica::machine).filter(|it| it.limits().is_some()) else {
        return Err(CommandError::Text("TRYAGAIN this server does not know its group yet".to_owned()));
    };
    if machine.following().is_some() {
        // The split may still be cancelled, so no proxy may take this cluster for the group.
        return Err(CommandError::Text("LOADING this new group has not taken over its keys yet".to_owned()));
    }
    let (placement, status) = (machine.keyspace().placement(), server.replica.status());
    route_by(call, placement.sharding().splits());
    let mut reply = call.reply();
    reply.array(5 + usize::from(server.config.zone.is_some()));
    reply.integer(placement.group().into());
    reply.integer(placement.sharding().code().into());
    reply.bulk(status.cluster.unwrap_or_default().as_bytes());
    reply.integer((status.leader == Some(status.id)).into());
    reply.integer(status.level.unwrap_or_default().into());
    server.config.zone.iter().for_each(|zone| reply.bulk(zone.as_bytes()));
    Ok(Outcome::Answered)
}

fn has_asked_for_group(call: &Call<'_>) -> bool {
    call.server.clients.states().get(call.client.id).is_some_and(|client| client.splits.is_some())
}

/// Makes this group refuse the client's commands once there are more than this number of splits.
fn route_by(call: &Call<'_>, splits: u8) {
    if let Some(client) = call.server.clients.states().get_mut(call.client.id) {
        client.splits = Some(splits);
    }
}

/// `SERVERS`.
pub(super) fn servers(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let server = call.server;
    let status = server.replica.status();
    let problems = diagnose(server, &status);
    let verdict = verdict(server, &status, &problems);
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
    let placement = server.config.is_sharded().then(|| server.placement());
    let servers: Vec<ServerView> = all.into_iter().map(describe).collect();
    let view = View {
        databases: databases(&servers),
        id: status.id.get(),
        time_ms: now_ms(),
        cluster: status.cluster.clone(),
        group: placement.map(|it| it.to_string()),
        placement: placement.map(|it| PlacementView {
            group: it.group(),
            groups: it.groups(),
            port_offset: GROUP_PORT_STEP * u16::from(it.group()),
        }),
        sentence: verdict.to_string(),
        is_serving: verdict.condition != Condition::NotServing,
        tone: verdict.condition.tone(),
        search: indexes::report(server),
        backups: backups::ages(&status).to_string(),
        servers,
    };
    answer(call, &view)
}

/// `HISTORY [last]`: the recent samples and events. With the number `last` from an earlier answer, only the
/// samples and events that are newer.
pub(super) fn history(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let after = match &call.arguments[1..] {
        [] => 0,
        [last] => u64::try_from(super::integer(last)?).map_err(|_| CommandError::NotAnInteger)?,
        _ => return Err(CommandError::Syntax),
    };
    let page = call.server.figures.history.after(after);
    answer(call, &page)
}

/// `LOG [count]`: the latest lines of the log output, the oldest first.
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

pub(super) fn answer(call: &mut Call<'_>, value: &impl Serialize) -> Result<Outcome, CommandError> {
    let json = serde_json::to_vec(value).expect("these types are valid JSON");
    call.reply().bulk(&json);
    Ok(Outcome::Answered)
}

fn databases(servers: &[ServerView]) -> Vec<DatabaseFigures> {
    let current = servers.iter().filter(|server| server.is_connected && !server.is_silent);
    let mut reports: Vec<&Report> = current.filter_map(|server| server.report.as_ref()).collect();
    reports.sort_by_key(|report| std::cmp::Reverse(report.applied));
    of_group(reports.into_iter().flat_map(|report| report.databases.clone()))
}
