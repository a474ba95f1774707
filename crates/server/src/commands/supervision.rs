//! What a server and the supervisor of its machine tell each other: `GROUP REPORT`, `GROUP METRICS` and
//! `GROUP DIAGNOSIS`. Only the owner's socket accepts these commands. Both ends are the same binary, so the
//! format can change freely.

use std::time::Instant;

use quorate_basis::backup_ages::BackupAges;
use quorate_basis::database_figures::DatabaseFigures;
use quorate_basis::index_figures::IndexReport;
use quorate_layout::map::{GroupMap, Place};
use quorate_layout::service::Progress;
use quorate_layout::splits::SplitState;
use quorate_raft::{NodeId, Role};
use quorate_replica::cluster::member_info::MemberInfo;
use quorate_replica::{ArchiveStatus, Event, Machine, Replica, Standing};
use serde::{Deserialize, Serialize};

use super::identity::check_admin;
use super::servers::answer;
use super::{Call, CommandError, Outcome, integer, is_word};
use crate::config::PortKind;
use crate::problem::Kind;
use crate::server::Server;
use crate::watch::backups;
use crate::watch::diagnosis::{diagnose, missing, verdict};
use crate::watch::indexes;
use crate::watch::{metrics, monitor};

/// The state of one server. Supervisors of different versions exchange it, so no field may change its
/// meaning.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct ServerReport {
    /// The cluster to which the data directory belongs.
    pub cluster: Option<String>,
    /// The incarnation of the data directory.
    pub incarnation: u64,
    /// Whether the server takes part in its group.
    pub standing: ServerStanding,
    /// The latest membership in the server's log names its data directory. It may not be committed.
    pub is_named: bool,
    /// The term in which the server leads, if it does.
    pub leads_in: Option<u64>,
    /// The server has a leader, has applied its log, and can check logins.
    pub has_caught_up: bool,
    /// How much of its log the server has applied, in percent, while it catches up after a start.
    pub replay_percent: Option<u64>,
    /// The other voters that are connected in only one direction, or that the server has not tried yet.
    pub one_way: Vec<u64>,
    /// The accounted memory of the data, in bytes.
    pub memory_bytes: u64,
    /// The limit for `memory_bytes`; 0 means no limit.
    pub memory_bytes_max: u64,
    /// The commands that clients have sent to this server in the last second.
    pub commands_per_s: u64,
    /// The 99th percentile of the latency of commands in the latest sample, in microseconds.
    pub latency_p99_us: Option<u64>,
    /// The free space on the disk of the data directory, in bytes.
    pub disk_free_bytes: Option<u64>,
    /// The age of the archive in seconds, if the group has one.
    pub archive_age_s: Option<u64>,
    /// The ages of the latest backup and verification.
    pub backups: BackupAges,
    /// The health of the group in one sentence, as this server sees it.
    pub verdict: String,
    /// The name and the description of each problem.
    pub problems: Vec<(String, String)>,
    /// The node ids of the other voters and learners that take part, as far as this server sees.
    pub reaches: Vec<u64>,
    /// The node ids of the other servers that say that no supervisor runs them.
    pub unsupervised: Vec<u64>,
    /// The members of the group, if their latest change is committed.
    pub map: Option<GroupMap>,
    /// The databases of the group that are in use.
    pub databases: Vec<DatabaseFigures>,
    /// The search indexes. Only a leader reports them.
    #[serde(default)]
    pub search: IndexReport,
    /// The format level of the log.
    pub level: u16,
    /// The code of the sharding in the server's state; 0 if it is unknown.
    pub sharding: u16,
    /// An import has locked a database.
    pub is_importing: bool,
    /// The part that the group has in a split.
    pub splitting: SplitState,
}

impl ServerReport {
    /// How far the server has come.
    pub fn progress(&self) -> Progress {
        let has = |kind: Kind| self.problems.iter().any(|(name, _)| name == kind.name());
        // A write that has crashed the server is held until the other servers have decided about it.
        if [Kind::NoMajority, Kind::NoLeader, Kind::WriteHeld].into_iter().any(has) && !has(Kind::Replaying) {
            Progress::Waiting
        } else if self.has_caught_up {
            Progress::Current
        } else {
            Progress::Behind
        }
    }
}

/// Whether a server takes part in its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ServerStanding {
    /// The server has been accepted with its data directory.
    Member,
    /// The group has removed the server.
    Removed,
    /// The server is founding its group, waits to join, or is refused.
    #[default]
    #[serde(other)]
    Outside,
}

/// `GROUP METRICS`, `GROUP DIAGNOSIS <JSON>`, and
/// `GROUP REPORT <groups on the machine> <1 if the proxy is down> <retired cluster ids as JSON>`.
pub(super) fn run(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let server = call.server;
    match &call.arguments[1..] {
        [word] if is_word(word, "metrics") => {
            call.reply().bulk(metrics::page(server, "").1.as_bytes());
            Ok(Outcome::Answered)
        }
        [word, json] if is_word(word, "diagnosis") => {
            let json = String::from_utf8_lossy(json).replace(['\r', '\n'], " ");
            server.process.diagnosis.replace(Some((Instant::now(), json)));
            call.reply().ok();
            Ok(Outcome::Answered)
        }
        [word, groups, is_proxy_down, retired] if is_word(word, "report") => {
            let groups = u8::try_from(integer(groups)?).map_err(|_| CommandError::NotAnInteger)?;
            let is_proxy_down = integer(is_proxy_down)? != 0;
            server
                .process
                .retired
                .replace(serde_json::from_slice(retired).map_err(|_| CommandError::Syntax)?);
            share_memory(server, groups.max(1));
            if server.topology.is_proxy_down.replace(is_proxy_down) != is_proxy_down {
                // The Sentinel ports of the other servers must follow at once.
                monitor::report(server);
            }
            answer(call, &report(server))
        }
        _ => Err(CommandError::Syntax),
    }
}

/// Adjusts the default memory limit if the machine has gained or lost a group. A limit from `CONFIG SET`
/// stays, because the data may have grown to that limit.
fn share_memory(server: &Server, groups: u8) {
    let before = server.process.groups_here.replace(groups);
    let among = |groups| server.config.memory_limit_among(groups, server.settings.memory_raise_of_machine);
    let is_default = server.settings.memory_limit.get() == among(before);
    if before != groups && is_default && server.config.shares_memory() {
        let limit = among(groups);
        server.settings.memory_limit.set(limit);
        server.inbox.event(Event::LimitMemory { limit, policy: server.settings.policy.get() });
    }
}

fn report(server: &Server) -> ServerReport {
    let status = server.replica.status();
    let problems = diagnose(server, &status);
    let standing = match status.standing {
        Standing::Member | Standing::InDoubt { .. } | Standing::Holding { .. } => ServerStanding::Member,
        Standing::Removed { .. } => ServerStanding::Removed,
        Standing::Founding { .. } | Standing::Joining { .. } | Standing::Refused { .. } => {
            ServerStanding::Outside
        }
    };
    let replica = server.replica.get();
    let own = replica
        .as_ref()
        .and_then(Replica::raft)
        .and_then(|node| MemberInfo::of(node.membership(), node.id()));
    // A voter that has lost its data could not help, even with both connections.
    let is_one_way =
        |id: &&NodeId| server.peers.is_one_way(**id) && server.peers.reports.excluded(**id).is_none();
    let (missing, heard) = (missing(server, &status), server.peers.reports.all());
    let voters = status.members.iter().filter(|id| **id != status.id && !missing.contains(id));
    let learners = heard.iter().filter(|(id, heard)| !status.members.contains(id) && heard.takes_part());
    let reached = voters.chain(learners.map(|(id, _)| id));
    let unsupervised = heard.iter().filter(|(_, heard)| heard.report.lacks_supervisor);
    let has_archive = status.archive.is_some_and(|archive| !matches!(archive, ArchiveStatus::Inherited));
    let machine = replica.as_ref().and_then(Replica::machine);
    ServerReport {
        databases: server.figures.databases.figures(&status),
        search: if status.leader == Some(status.id) {
            indexes::report(server)
        } else {
            IndexReport::default()
        },
        level: machine.map_or(0, Machine::level),
        sharding: machine.map_or(0, |it| it.keyspace().placement().sharding().code()),
        is_importing: machine.is_some_and(Machine::is_importing),
        splitting: machine.map(Machine::split_state).unwrap_or_default(),
        one_way: status.members.iter().filter(is_one_way).map(|id| id.get()).collect(),
        reaches: reached.map(|id| id.get()).collect(),
        unsupervised: unsupervised.map(|(id, _)| id.get()).collect(),
        incarnation: status.incarnation.0,
        standing,
        is_named: own.is_some_and(|own| own.incarnation == status.incarnation),
        leads_in: (status.role == Role::Leader).then_some(status.term.0),
        replay_percent: status.replay_percent,
        has_caught_up: status.leader.is_some()
            && server.replica.has_caught_up()
            && check_admin(server).is_ok(),
        memory_bytes: status.memory.total(),
        memory_bytes_max: server.memory_bytes_max(),
        commands_per_s: server.figures.counters.commands_per_s.get(),
        latency_p99_us: server.figures.history.latest_p99_us(),
        disk_free_bytes: status.disk.as_ref().map(|disk| disk.free_bytes),
        archive_age_s: has_archive.then(|| status.archive_age_ms() / 1_000),
        verdict: verdict(server, &status, &problems).to_string(),
        backups: backups::ages(&status),
        problems: problems
            .into_iter()
            .map(|problem| (problem.kind.name().to_owned(), problem.text))
            .collect(),
        map: group_map(server),
        cluster: status.cluster,
    }
}

/// The members of this server's group and their addresses. `None` while a change is not committed, because
/// that change could be lost, and a map with its index would hide later memberships.
pub(super) fn group_map(server: &Server) -> Option<GroupMap> {
    let replica = server.replica.get();
    let node = replica.as_ref().and_then(Replica::raft).filter(|node| !node.is_change_pending())?;
    // A child is not a group until its parent has chosen it.
    let machine = replica.as_ref().and_then(Replica::machine).filter(|it| it.following().is_none())?;
    let (cluster, sharding) = (machine.cluster().to_string(), machine.keyspace().placement().sharding());
    let groups = (sharding.splits() > 0).then(|| sharding.groups());
    let (membership, dialled) = (node.membership(), server.peers.addresses());
    let place = |id: NodeId| {
        let info = MemberInfo::of(membership, id)?;
        let (peer, client) = match id == node.id() {
            true => (Some(server.config.peer_advertise()), Some(server.config.client_address())),
            false => {
                // The report has the address that is in the server's certificate.
                let reported =
                    server.peers.reports.address(id, PortKind::Plain).filter(|it| !it.is_unspecified());
                (dialled.get(&id), reported.or_else(|| server.peers.client_address(id)))
            }
        };
        let peer = match &*info.address {
            "" => peer.map(ToString::to_string).unwrap_or_default(),
            logged => logged.to_owned(),
        };
        let client = client.map(|client| client.to_string()).unwrap_or_default();
        Some((
            id.get(),
            Place { incarnation: info.incarnation.0, is_voter: membership.is_voter(id), peer, client },
        ))
    };
    let members = membership.members().into_iter().filter_map(place).collect();
    Some(GroupMap { cluster, index: node.membership_index().0, members, groups })
}
