//! Finds the problems of this server, and those of the cluster as this server sees it. The server's log
//! output, `INFO`, `/readyz`, the metrics and the console show the result, and `docs/reference/problems.md`
//! has the next step for every problem.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorate_basis::open_files;
use quorate_basis::verdict::{Condition, ServingGroup, Verdict};
use quorate_basis::wording::{self, Bytes, utc};
use quorate_cutover::{Migration, Phase};
use quorate_raft::NodeId;
use quorate_replica::cluster::members::quorum;
use quorate_replica::machine::entry::StateLimits;
use quorate_replica::machine::migrations::RUN_IDLE_MS_MAX;
use quorate_replica::replica::Replica;
use quorate_replica::{Agreement, Standing, Status};

use super::memory_problems::{database_full, index_stuck, memory_full};
use crate::clients::session_shares::SESSIONS_PART;
use crate::config::machine::Assignment;
use crate::peers::OneWay;
use crate::peers::reports::Heard;
use crate::problem::{Kind, Problem};
use crate::server::Server;
use crate::watch::archive_age::archive_late;
use crate::watch::backups::export_stopped;
use crate::watch::host_names::{self, with_host_names};
use crate::watch::log_problems::{cannot_catch_up, log_damaged, writes_paced};
use crate::watch::logins::wrong_passwords;
use crate::watch::reach::Reach;
use crate::watch::zones::{learner_missing, zone_indispensable};

/// The memory limits of two servers may differ by at most this fraction (1/n) of the larger limit.
const LIMITS_DIFFERENCE_PART: u64 = 10;
/// The server warns if the file system has room for fewer files than this. The number covers the files until
/// the next snapshot is complete, and some files of other programs.
const FILES_NEEDED: u64 = 100;
/// The server warns when this fraction of `--max-connections` is open.
const CONNECTIONS_PART: (usize, usize) = (9, 10);
/// A disk is slow if a recent sync, or the current sync, has taken at least this long.
const SYNC_SLOW: Duration = Duration::from_millis(500);
/// Clocks may differ by this much, in milliseconds. The limit is generous, because the clocks are compared
/// through reports, and the reports of a busy server arrive late.
const CLOCK_DIFFERENCE_MS_MAX: u64 = 5_000;

/// The health of the group, as far as this server knows.
pub(crate) fn verdict(server: &Server, status: &Status, problems: &[Problem]) -> Verdict {
    if let Some(problem) = problems.first().filter(|problem| problem.kind.stops_service()) {
        return Condition::NotServing.because(&problem.text);
    }
    if let Some(problem) = problems.iter().find(|problem| problem.kind == Kind::DataRefused) {
        return Condition::NotAcceptingData.because(&problem.text);
    }
    let others = server.peers.reports.all();
    let theirs =
        status.members.iter().filter_map(|id| others.get(id)).flat_map(|heard| &heard.report.problems);
    let mut names = problems.iter().map(|own| own.kind.name()).chain(theirs.map(|their| their.name.as_str()));
    Verdict::of_group(ServingGroup {
        voters: status.members.len() as u64,
        up: (status.members.len() - missing(server, status).len()) as u64,
        may_fail: Reach::of(server, status).may_fail() as u64,
        has_problem: names.any(crate::problem::degrades),
    })
}

/// All problems, the most important first.
pub(crate) fn diagnose(server: &Server, status: &Status) -> Vec<Problem> {
    let mut problems = find(server, status);
    if !problems.is_empty() && server.config.assignment.is_some() {
        let names = host_names::of(server);
        problems.iter_mut().for_each(|problem| problem.text = with_host_names(&problem.text, &names));
    }
    problems
}

fn find(server: &Server, status: &Status) -> Vec<Problem> {
    let one_line = |text: &str| text.replace(['\r', '\n'], " ");
    let problem = |kind, text: String| vec![Problem { kind, text }];
    match &status.standing {
        Standing::Founding { .. } if let Some(loading) = server.replica.loading() => {
            problem(Kind::Loading, format!("reading the data directory, {} %", loading.percent()))
        }
        Standing::Founding { conflict: Some(why), .. } => problem(Kind::NotFounded, one_line(why)),
        Standing::Founding { missing, conflict: None } => {
            let advice = match server.config.assignment {
                Some(_) if missing.is_empty() => None,
                Some(_) => Some(format!(
                    ". Start the service there, and open port {} between all machines",
                    server.config.peer_advertise().port
                )),
                None => server.replica.get().as_ref().and_then(Replica::advice_for_founding),
            };
            let advice = advice.unwrap_or_default();
            let missing = wording::servers(missing.iter().map(|node| node.get()));
            problem(
                Kind::NotFounded,
                one_line(&format!("the cluster is not founded yet: waiting for {missing}{advice}")),
            )
        }
        Standing::InDoubt { why } => problem(Kind::WrongState, one_line(&wrong_state(server, why))),
        Standing::Holding { why } => problem(Kind::WriteHeld, one_line(why)),
        Standing::Joining { why } => problem(Kind::WaitsToJoin, one_line(&why.to_string())),
        Standing::Refused { why } | Standing::Removed { why } => {
            problem(Kind::Refused, one_line(&why.to_string()))
        }
        Standing::Member => {
            // Until the server has applied its log, its state is one of the past. A server that is joining
            // may even have the members of the past.
            let is_current = server.replica.has_caught_up();
            let knows_members = is_current || status.members.contains(&status.id);
            let found = [
                replaying(status),
                no_leader(server, status),
                data_refused(status),
                servers_missing(server, status).filter(|_| knows_members),
                Reach::of(server, status).problem().map(|text| Problem { kind: Kind::ServersApart, text }),
                status.shortfall.map(cannot_catch_up),
                status.pace.map(writes_paced),
                log_damaged(server, status),
                disk_full(server, status).or_else(|| disk_low(server, status)),
                disk_slow(server),
                proxy_down(server),
                index_stuck(server, status).filter(|_| is_current),
                memory_full(server, status),
                database_full(status).filter(|_| is_current),
                limits_differ(server, status),
                zone_indispensable(server, status).filter(|_| knows_members),
                learner_missing(server),
                connections_full(server),
                sessions_full(server, status).filter(|_| is_current),
                clock_wrong(server),
                import_open(status).filter(|_| is_current),
                archive_late(server, status).filter(|_| is_current),
                export_stopped(server),
                snapshot_failed(status),
                server.tls.notice().map(|text| Problem { kind: Kind::CertificateExpires, text }),
                wrong_passwords(server),
            ];
            found.into_iter().flatten().collect()
        }
    }
}

/// `quorate machines rebuild` replaces only data that is lost, so the directory must be gone first. That is
/// safe only if a majority agrees on another state.
fn wrong_state(server: &Server, why: &Agreement) -> String {
    match (why, &server.config.assignment) {
        (Agreement::Diverged { .. }, Some(Assignment { name, .. })) => format!(
            "{why}. If the problem returns, stop the service, move {} away, start the service, and run `quorate \
             machines rebuild {name}`",
            server.config.data.display()
        ),
        (Agreement::Sound | Agreement::Undecided { .. } | Agreement::Diverged { .. }, _) => why.to_string(),
    }
}

/// The other voters without a connection.
fn disconnected(server: &Server, status: &Status) -> Vec<NodeId> {
    let others = status.members.iter().filter(|id| **id != status.id);
    others.filter(|id| !server.peers.is_connected(**id)).copied().collect()
}

/// The other voters that do not take part in the cluster's work. A connection is not proof enough: a server
/// that hangs keeps its connections, and a server that has lost its data also connects.
pub(crate) fn missing(server: &Server, status: &Status) -> Vec<NodeId> {
    let reports = &server.peers.reports;
    let is_missing = |id: NodeId| {
        !server.peers.is_connected(id) || reports.is_silent(id) || reports.excluded(id).is_some()
    };
    status.members.iter().copied().filter(|id| *id != status.id && is_missing(*id)).collect()
}

/// The names of these servers and the reasons why they are missing, such as `server 3` and
/// `connection refused`.
fn with_reasons(server: &Server, ids: &[NodeId]) -> (String, String) {
    let reason = |id: &NodeId| match server.peers.is_connected(*id) {
        true => match server.peers.reports.excluded(*id) {
            Some(problem) if !server.peers.reports.is_silent(*id) => problem.name,
            _ => "connected, but without an answer".to_owned(),
        },
        false => server.peers.failure(*id).unwrap_or_else(|| "not connected yet".to_owned()),
    };
    let mut reasons: Vec<String> = ids.iter().map(reason).collect();
    reasons.dedup();
    (wording::servers(ids.iter().map(|id| id.get())), reasons.join("; "))
}

/// The advice about servers that run, but that are connected to this server in only one direction, or do not
/// answer.
fn next_step(server: &Server, ids: &[NodeId]) -> Option<String> {
    if let Some((id, one_way)) = ids.iter().find_map(|id| Some((id.get(), server.peers.one_way(*id)?))) {
        let OneWay { looked_for, told: address, is_configured } = one_way;
        let client = server.config.client_address();
        return Some(match (looked_for == address, is_configured) {
            (true, _) => {
                format!(
                    "Server {id} reaches this one: repair the network in the other direction, to {address}"
                )
            }
            (false, _) if server.config.assignment.is_some() => {
                let (old, new) = (&looked_for.host, &address.host);
                let advice = match old == new {
                    true => "give all machines the same --peer-listen port".to_owned(),
                    false => {
                        format!("if the machine has a new name, run `quorate machines replace {old} {new}`")
                    }
                };
                format!(
                    "Its server listens on {address}, but the cluster looks for it at {looked_for}: {advice}"
                )
            }
            (false, true) => format!(
                "Server {id} runs and listens on {address}, but --peers of this server says {looked_for}: if that is another place, \
                 correct it and restart this server; otherwise, repair the network"
            ),
            (false, false) => format!(
                "Server {id} runs and listens on {address}, but the cluster looks for it at {looked_for}: if it has moved, run `quorate members \
                 set-address {id} {address} --servers {client}`"
            ),
        });
    }
    let is_mute =
        |id: &NodeId| server.peers.is_connected(*id) && server.peers.reports.excluded(*id).is_none();
    ids.iter().all(is_mute).then(|| {
        let setting = if server.config.assignment.is_some() { "" } else { ", or this address in its --peers" };
        format!(
            "End the process if it hangs. Otherwise, it cannot connect to this server at {}: repair the network{setting}",
            server.config.peer_advertise()
        )
    })
}

/// Why no leader can serve, as far as this server knows.
fn no_leader(server: &Server, status: &Status) -> Option<Problem> {
    let lost = if status.leader.is_none() { missing(server, status) } else { disconnected(server, status) };
    if status.leader.is_some_and(|leader| leader != status.id && !lost.contains(&leader)) {
        return None;
    }
    if status.members.len() - lost.len() < quorum(status.members.len()) {
        let (servers, reasons) = with_reasons(server, &lost);
        let step = next_step(server, &lost).unwrap_or_else(|| {
            "Start the missing servers; if their data is lost for good, see `quorate recover --help`"
                .to_owned()
        });
        let text = format!("no majority (no connection to {servers}: {reasons}). {step}");
        return Some(Problem { kind: Kind::NoMajority, text });
    }
    let text =
        "no leader (an election is under way). If it lasts, the logs of the servers say why".to_owned();
    status.leader.is_none().then_some(Problem { kind: Kind::NoLeader, text })
}

fn replaying(status: &Status) -> Option<Problem> {
    let text = format!("this server applies its log after a start, {} %", status.replay_percent?);
    Some(Problem { kind: Kind::Replaying, text })
}

fn data_refused(status: &Status) -> Option<Problem> {
    let text = format!("writes that add data are refused: {}", status.refuses_data.as_ref()?);
    Some(Problem { kind: Kind::DataRefused, text })
}

fn proxy_down(server: &Server) -> Option<Problem> {
    let text = "the proxy of this machine does not answer, so applications cannot connect here. The log of the \
                machine says why";
    server.topology.is_proxy_down.get().then(|| Problem { kind: Kind::ProxyDown, text: text.to_owned() })
}

/// Reports a member with a different memory limit. Small differences are tolerated, because the default limit
/// follows the memory, which differs a little even between similar machines. It may also follow the disks.
fn limits_differ(server: &Server, status: &Status) -> Option<Problem> {
    // The share of a group depends on the number of groups on each machine, so different limits are normal.
    if server.config.shares_memory() {
        return None;
    }
    let own = status.memory_bytes_max;
    let others = server.peers.reports.all();
    let own_base = server.settings.memory_limit.get().bytes;
    let differ = |own: u64, theirs: u64| {
        let (low, high) = (own.min(theirs), own.max(theirs));
        (low == 0) != (high == 0) || high - low > high / LIMITS_DIFFERENCE_PART
    };
    // A server that waits to be rebuilt has no limit yet.
    let counts = |id: &NodeId| status.members.contains(id) && server.peers.reports.excluded(*id).is_none();
    let (id, heard) = others.iter().find(|(id, Heard { report, .. })| {
        counts(id)
            && !report.shares_memory
            && differ(own, report.memory_bytes_max)
            && differ(own_base, report.memory_limit().bytes)
    })?;
    let text = format!(
        "--memory-max is {} here and {} on server {}. Give all servers the same limit: the cluster uses that of a majority",
        limit_text(own),
        limit_text(heard.report.memory_bytes_max),
        id.get()
    );
    Some(Problem { kind: Kind::LimitsDiffer, text })
}

fn limit_text(limit: u64) -> String {
    if limit == 0 { "not set".to_owned() } else { Bytes(limit).to_string() }
}

fn servers_missing(server: &Server, status: &Status) -> Option<Problem> {
    let missing = missing(server, status);
    let is_majority = status.members.len() - missing.len() >= quorum(status.members.len());
    let (servers, reasons) = with_reasons(server, &missing);
    let excluded = |id: &NodeId| {
        let problem = server.peers.reports.excluded(*id).filter(|_| server.peers.is_connected(*id))?;
        Some(format!("server {} takes no part: {}", id.get(), problem.text))
    };
    let text = missing.iter().find_map(excluded);
    let text = text.unwrap_or_else(|| {
        let step = next_step(server, &missing);
        let step = step.unwrap_or_else(|| "Start it, or repair the network".to_owned());
        format!("no connection to {servers} ({reasons}). {step}")
    });
    (!missing.is_empty() && is_majority).then_some(Problem { kind: Kind::ServersMissing, text })
}

fn disk_full(server: &Server, status: &Status) -> Option<Problem> {
    let disk = status.disk.as_ref().filter(|disk| disk.is_short)?;
    let (free, directory, reserve) = (Bytes(disk.free_bytes), &disk.directory, Bytes(disk.reserve_bytes));
    let text = match disk.free_bytes < disk.reserve_bytes {
        true => format!("disk full: {free} are free for {directory}, and --disk-reserve is {reserve}"),
        false if server.figures.disk.files_left() == Some(0) => format!(
            "disk full: {free} are free for {directory}, but its file system cannot have more files (`df -i`). Delete unneeded files"
        ),
        false => format!(
            "disk full: {free} are free for {directory}, but writing fails for lack of space. Look for a quota"
        ),
    };
    Some(Problem { kind: Kind::DiskFull, text })
}

/// Reports a disk that still has room for writes, but not for the next snapshot and the log until then.
fn disk_low(server: &Server, status: &Status) -> Option<Problem> {
    let disk = status.disk.as_ref()?;
    if let Some(files) = server.figures.disk.files_left().filter(|files| *files < FILES_NEEDED) {
        let text = format!(
            "the disk will soon be full: the file system of {} can have only {files} more files (`df -i`). Delete unneeded files",
            disk.directory
        );
        return Some(Problem { kind: Kind::DiskLow, text });
    }
    // Two kinds of used space reduce what is needed. The log can delete the entries that it keeps only for
    // other readers, or beyond `--log-max`. And a snapshot that is being written already occupies a part of
    // the space that it needs.
    let required_log_bytes = status.snapshots.log_bytes.min(server.config.log_max());
    let spare_bytes = status.log_disk_bytes.saturating_sub(required_log_bytes)
        + server.replica.snapshot_written.load(Ordering::Relaxed);
    let needed_bytes = server.config.disk_needed(status.memory.total()).saturating_sub(spare_bytes);
    let text = format!(
        "the disk will soon be full: {} are free for {}, and the next snapshot and the log need up to {}. Make room, or lower \
         --log-max",
        Bytes(disk.free_bytes),
        disk.directory,
        Bytes(needed_bytes)
    );
    (disk.free_bytes < needed_bytes).then_some(Problem { kind: Kind::DiskLow, text })
}

fn disk_slow(server: &Server) -> Option<Problem> {
    let took = server.figures.disk.slowest_recently();
    let text = format!(
        "the disk of {} needs {} ms to sync. Look for other programs that use it, or move the data to a faster one",
        server.config.data.display(),
        took.as_millis()
    );
    (took >= SYNC_SLOW).then_some(Problem { kind: Kind::DiskSlow, text })
}

fn connections_full(server: &Server) -> Option<Problem> {
    let (open, most) = (server.clients.places.taken(), server.config.max_connections);
    let (part, whole) = CONNECTIONS_PART;
    let is_full = open * whole >= most * part;
    let text = match open_files::shortage(most, open, is_full) {
        Some(limit) => format!(
            "{open} clients are connected, and the limit of open files of this process, {limit}, allows hardly any more. Raise it, for \
             example with LimitNOFILE in systemd, and restart this server; or look at CLIENT LIST for clients that do not close \
             their connections"
        ),
        None if is_full => format!(
            "{open} of --max-connections {most} are open. Look at CLIENT LIST for clients that do not close theirs, or raise the \
             limit"
        ),
        None => return None,
    };
    Some(Problem { kind: Kind::ConnectionsFull, text })
}

/// Reports that the sessions are nearly used up. A client that exits without closing its session leaves the
/// session behind.
fn sessions_full(server: &Server, status: &Status) -> Option<Problem> {
    let (part, whole) = SESSIONS_PART;
    let (open, most) = (status.sessions, StateLimits::default().sessions_max);
    let is_full = open * whole >= most * part;
    let exists = |key| server.replica.has_session(key);
    let (who, count, limit) = match server.clients.session_shares.crowd(Instant::now(), &exists) {
        _ if is_full => ("all clients together".to_owned(), open, most),
        Some(crowd) => crowd,
        None => return None,
    };
    let text = format!(
        "{who} have opened {count} of {limit} possible sessions, and then new clients fail. Let applications \
         close their clients before they exit, or use fewer clients that live longer: a session that was not \
         closed expires after an hour"
    );
    Some(Problem { kind: Kind::SessionsFull, text })
}

/// Reports a migration that keeps applications from changing databases.
fn import_open(status: &Status) -> Option<Problem> {
    let closed = status.moves.iter().filter(|it| it.phase.is_closed());
    let mut texts: Vec<String> = closed.map(|it| closed_by(it, status.time_ms)).collect();
    if status.is_replaced {
        texts.push(
            "another cluster has taken the place of this one, which refuses all writes. To undo that, run `quorate import SOURCE --abort --discard-writes` \
             for the other cluster"
                .to_owned(),
        );
    }
    if texts.is_empty() && !status.imported.is_empty() {
        texts.push(
            "an import copies data, and applications cannot change its databases. End it with `quorate import SOURCE --switch` or `--abort`"
                .to_owned(),
        );
    }
    (!texts.is_empty()).then(|| Problem { kind: Kind::ImportOpen, text: texts.join("; ") })
}

fn closed_by(it: &Migration, now_ms: u64) -> String {
    let databases = (0..16).filter(|database| it.databases >> database & 1 == 1);
    let databases = databases.map(|database: u8| database.to_string()).collect::<Vec<_>>().join(", ");
    let source = it.address();
    let has_ended = now_ms > it.heard_ms + RUN_IDLE_MS_MAX;
    match it.phase {
        Phase::Copying | Phase::Following if has_ended => format!(
            "nothing has followed {source} since {}, and applications cannot change its databases here ({databases}). Run `quorate import SOURCE` again, or end it \
             with --abort",
            utc(it.heard_ms)
        ),
        Phase::Copying | Phase::Following => format!(
            "an import copies data of {source} into database {databases}, which applications cannot change. End it with `quorate import SOURCE --switch` \
             or `--abort`"
        ),
        Phase::Switching => format!(
            "the cutover from {source} is not complete, and perhaps neither side accepts writes for database \
             {databases}. Repeat the last command"
        ),
        Phase::Returning | Phase::GivenBack | Phase::TakenOver => format!(
            "{source} has taken over again, and applications cannot change its databases here ({databases}). To delete them, run `quorate import SOURCE \
             --abort`"
        ),
    }
}

/// Reports a clock that differs from the clocks of most other servers. With only two servers, both report the
/// problem, because neither can know which clock is right.
fn clock_wrong(server: &Server) -> Option<Problem> {
    let heard = server.peers.reports.all();
    let current: Vec<_> = heard.iter().filter(|(id, _)| !server.peers.reports.is_silent(**id)).collect();
    let is_off =
        |(_, heard): &&(&NodeId, &Heard)| heard.clock_ahead_ms.unsigned_abs() > CLOCK_DIFFERENCE_MS_MAX;
    let off: Vec<_> = current.iter().filter(is_off).collect();
    let (id, other) = off.first().filter(|_| 2 * off.len() > current.len())?;
    let text = format!(
        "the clock of this machine is {} s {} that of server {}. Set it, for example with `timedatectl set-ntp true`",
        other.clock_ahead_ms.unsigned_abs() / 1_000,
        if other.clock_ahead_ms > 0 { "behind" } else { "ahead of" },
        id.get()
    );
    Some(Problem { kind: Kind::ClockWrong, text })
}

fn snapshot_failed(status: &Status) -> Option<Problem> {
    let why = &status.snapshots.failure;
    let text =
        format!("the last snapshot failed, so the log keeps growing: {}", why.replace(['\r', '\n'], " "));
    (!why.is_empty()).then_some(Problem { kind: Kind::SnapshotFailed, text })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_documentation_explains_every_problem() {
        let text = include_str!("../../../../docs/reference/problems.md");
        for kind in Kind::ALL {
            assert!(
                text.contains(&format!("| `{}` |", kind.name())),
                "docs/reference/problems.md lacks {}",
                kind.name()
            );
        }
    }
}
