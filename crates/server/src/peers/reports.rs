//! The reports that servers send each other about themselves once a second. With them, every server can show
//! the whole cluster, even without a leader.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_basis::address::Address;
use quorate_basis::clock::now_ms;
use quorate_basis::database_figures::DatabaseFigures;
use quorate_basis::top::Top;
use quorate_raft::{Index, NodeId};
use quorate_replica::Status;
use quorate_replica::replica::{OwnLimit, PeerReport, Raise};
use quorate_replica::wire::{PeerEnvelope, PeerMessage, SERVER_REPORT_BYTES_MAX, ServiceMessage};
use quorate_storage::ClusterId;
use serde::{Deserialize, Serialize};

use super::Peers;
use crate::config::PortKind;
use crate::problem::Kind;

/// The most servers whose reports are kept. There is room for the members and for other servers.
const SERVERS_MAX: usize = 64;
/// A server is silent after this many seconds without a report.
const SILENT_AFTER_S: u32 = 4;
/// Two processes can report under one id: the member, and a process that the cluster does not accept. The
/// member's report takes precedence for this long.
const REPLACED_AFTER: Duration = Duration::from_secs(3);
/// `Heard::since` is reset if the gap between two reports of a server is longer than this.
const GAP_MAX: Duration = Duration::from_secs(3);
/// The number of reports from which the offset of a server's clock is estimated. A single report may have
/// been delayed.
const CLOCK_READINGS: usize = 10;

/// The state of one server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Report {
    pub(crate) version: String,
    pub(crate) uptime_s: u64,
    /// The server's clock, in milliseconds since 1970.
    pub(crate) clock_ms: u64,
    pub(crate) role: String,
    pub(crate) term: u64,
    /// The id of the leader; 0 if the server knows no leader.
    pub(crate) leader: u64,
    pub(crate) commit: u64,
    pub(crate) applied: u64,
    pub(crate) keys: u64,
    pub(crate) databases: Vec<DatabaseFigures>,
    pub(crate) clients: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) memory_bytes_max: u64,
    /// The fields of [`OwnLimit`], from which `memory_bytes_max` follows.
    pub(crate) memory_limit_parts: Option<(u64, u64, u64)>,
    /// `memory_bytes_max` is a share of the machine's memory, which a supervisor adjusts.
    pub(crate) shares_memory: bool,
    /// Bytes by which the server's process can grow, if the server knows that.
    pub(crate) memory_left_bytes: Option<u64>,
    pub(crate) disk_free_bytes: u64,
    pub(crate) disk_reserve_bytes: u64,
    pub(crate) data: String,
    pub(crate) address: String,
    /// Empty without `--http-listen`.
    pub(crate) http_address: String,
    /// Whether the cluster accepts the server as a member with its current data directory.
    pub(crate) is_member: bool,
    pub(crate) problems: Vec<ReportedProblem>,
    /// Snapshots that the server could not write or receive since its start.
    pub(crate) snapshots_failed: u64,
    /// The servers to which this server is connected, and from which it has heard recently.
    pub(crate) reaches: Vec<u64>,
    /// The server is still applying its log after a start.
    pub(crate) is_replaying: bool,
    /// The server has not been up to date since its start.
    pub(crate) is_starting: bool,
    /// No supervisor runs the server.
    pub(crate) lacks_supervisor: bool,
    /// The port for clients on its machine belongs to a proxy.
    pub(crate) is_sharded: bool,
    /// The server was told to stop.
    pub(crate) is_leaving: bool,
    /// Empty without `--cluster-listen`.
    pub(crate) cluster_address: String,
    /// Empty without `--sentinel-listen`.
    pub(crate) sentinel_address: String,
    /// Clients can use the Sentinel port as the port of a replica.
    pub(crate) has_replica_port: bool,
    /// Empty without `--zone`.
    pub(crate) zone: String,
    /// The server is in the zone of its `--leader-zone`.
    pub(crate) is_preferred_leader: bool,
    /// The result of [`Reports::clocks_ahead_ms`].
    pub(crate) clocks_ahead_ms: BTreeMap<u64, i64>,
    /// A client has recently asked the server for `LATENCY TOP`.
    pub(crate) wants_top: bool,
    /// Set only on the way between servers. It names keys, which `SERVERS` must not show.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) top: Option<Top>,
}

impl Report {
    pub(crate) fn memory_limit(&self) -> OwnLimit {
        let (bytes, raise_bytes, bytes_max) =
            self.memory_limit_parts.unwrap_or((self.memory_bytes_max, 0, 0));
        OwnLimit { bytes, raise: Raise { bytes: raise_bytes, bytes_max } }
    }
}

/// A [`Problem`] as text, because a server of a later version may report a kind that this server does not
/// know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct ReportedProblem {
    pub(crate) name: String,
    pub(crate) text: String,
}

/// The latest report of one server.
#[derive(Clone, Debug)]
pub(crate) struct Heard {
    pub(crate) at: Instant,
    /// Since when the server's reports have come without a gap.
    pub(crate) since: Instant,
    /// How far the server's clock was ahead of this machine's clock.
    pub(crate) clock_ahead_ms: i64,
    /// `clock_ahead_ms` of the latest reports, at most [`CLOCK_READINGS`].
    clock_readings: VecDeque<i64>,
    pub(crate) report: Report,
    pub(crate) top: Option<Top>,
}

impl Heard {
    /// Whether the server has just reported that it is a member.
    pub(crate) fn takes_part(&self) -> bool {
        self.report.is_member && self.at.elapsed().as_secs() < u64::from(SILENT_AFTER_S)
    }
}

/// The latest reports of the other servers.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    heard: RefCell<BTreeMap<NodeId, Heard>>,
    /// Seconds without a report from each voter.
    silent_s: RefCell<BTreeMap<NodeId, u32>>,
}

impl Reports {
    /// For each other server: how far its clock seems to be ahead in the quickest of its latest reports.
    pub(crate) fn clocks_ahead_ms(&self) -> BTreeMap<u64, i64> {
        let heard = self.heard.borrow();
        heard.iter().filter_map(|(id, heard)| Some((id.get(), *heard.clock_readings.iter().max()?))).collect()
    }

    /// The shortest recent round trip to another server. Each of the two servers sees the other's clock late
    /// by the time for one way, and a real offset of the clocks cancels out in the sum.
    pub(crate) fn round_trip_ms(&self, own: NodeId, other: NodeId) -> Option<u64> {
        let heard = self.heard.borrow();
        let heard = heard.get(&other).filter(|heard| heard.takes_part())?;
        let sum =
            heard.clock_readings.iter().max()?.saturating_add(*heard.report.clocks_ahead_ms.get(&own.get())?);
        Some(sum.min(0).unsigned_abs())
    }

    /// Whether another server wants the figures for `LATENCY TOP`.
    pub(crate) fn want_top(&self) -> bool {
        self.heard.borrow().values().any(|heard| heard.report.wants_top && heard.takes_part())
    }

    /// Stores the report of a server. If the server is a member, returns the part that the replica needs. An
    /// invalid report is ignored.
    pub(crate) fn note(&self, from: NodeId, json: &[u8]) -> Option<PeerReport> {
        let mut report = serde_json::from_slice::<Report>(json).ok()?;
        let texts = [
            &mut report.version,
            &mut report.role,
            &mut report.data,
            &mut report.address,
            &mut report.http_address,
            &mut report.zone,
        ];
        let problems = report.problems.iter_mut().flat_map(|problem| [&mut problem.name, &mut problem.text]);
        // Control characters are removed, because a terminal would interpret them.
        texts.into_iter().chain(problems).for_each(|text| text.retain(|letter| !letter.is_control()));
        let clock_ahead_ms = report.clock_ms.cast_signed().saturating_sub(now_ms().cast_signed());
        let mut heard = self.heard.borrow_mut();
        // A second process may run on a copy of the member's data directory. The report of the member itself
        // takes precedence.
        let is_member = |heard: &Heard| heard.report.is_member && heard.at.elapsed() < REPLACED_AFTER;
        if !report.is_member && heard.get(&from).is_some_and(is_member) {
            return None;
        }
        let known = report.is_member.then(|| PeerReport {
            node: from,
            memory_limit: report.memory_limit(),
            memory_left_bytes: report.memory_left_bytes,
            has_caught_up: !report.is_replaying,
            is_starting: report.is_starting,
            applied: Index(report.applied),
            has_slow_disk: report.problems.iter().any(|problem| problem.name == Kind::DiskSlow.name()),
            is_preferred_leader: report.is_preferred_leader && !report.is_leaving,
            reaches: report.reaches.iter().copied().filter_map(NodeId::new).collect(),
        });
        self.silent_s.borrow_mut().remove(&from);
        let now = Instant::now();
        let before = heard.remove(&from);
        let since =
            before.as_ref().filter(|heard| heard.at.elapsed() < GAP_MAX).map_or(now, |heard| heard.since);
        let mut clock_readings = before.map(|heard| heard.clock_readings).unwrap_or_default();
        clock_readings.truncate(CLOCK_READINGS - 1);
        clock_readings.push_front(clock_ahead_ms);
        heard.insert(
            from,
            Heard { at: now, since, clock_ahead_ms, clock_readings, top: report.top.take(), report },
        );
        if heard.len() > SERVERS_MAX
            && let Some(oldest) = heard.iter().min_by_key(|(_, heard)| heard.at).map(|(id, _)| *id)
        {
            heard.remove(&oldest);
        }
        known
    }

    /// Counts one second of silence for each voter. Ticks are counted instead of reading a clock, because
    /// this process may have been suspended.
    pub(crate) fn tick<'a>(&self, voters: impl IntoIterator<Item = &'a NodeId>) {
        let mut silent_s = self.silent_s.borrow_mut();
        let more = |id: &NodeId| (*id, silent_s.get(id).map_or(1, |seconds| seconds.saturating_add(1)));
        *silent_s = voters.into_iter().map(more).collect();
    }

    /// Whether a voter has sent no report for some seconds.
    pub(crate) fn is_silent(&self, id: NodeId) -> bool {
        self.silent_s.borrow().get(&id).is_some_and(|seconds| *seconds >= SILENT_AFTER_S)
    }

    /// The problem of a server that runs, but is not a member with its current data directory.
    pub(crate) fn excluded(&self, id: NodeId) -> Option<ReportedProblem> {
        let heard = self.heard.borrow();
        let report = &heard.get(&id)?.report;
        report.problems.first().filter(|_| !report.is_member).cloned()
    }

    /// Whether a connected server accepts commands, according to its reports.
    pub(crate) fn takes_part(&self, id: NodeId) -> bool {
        let is_ready = |Report { is_member, is_replaying, is_leaving, .. }: &Report| {
            *is_member && !is_replaying && !is_leaving
        };
        !self.is_silent(id) && self.heard.borrow().get(&id).is_none_or(|heard| is_ready(&heard.report))
    }

    /// The port of this server for clients, and whether its machine has a proxy. A restart changes both, so
    /// they must come from the same report.
    pub(crate) fn plain_port(&self, id: NodeId) -> Option<(u16, bool)> {
        Some((self.address(id, PortKind::Plain)?.port, self.heard.borrow().get(&id)?.report.is_sharded))
    }

    /// Whether the proxy on the machine of this server does not answer.
    pub(crate) fn is_proxy_down(&self, id: NodeId) -> bool {
        let is_it = |problem: &ReportedProblem| problem.name == Kind::ProxyDown.name();
        self.heard.borrow().get(&id).is_some_and(|heard| heard.report.problems.iter().any(is_it))
    }

    /// The address at which clients reach this port of another server, if that server has such a port.
    pub(crate) fn address(&self, id: NodeId, port: PortKind) -> Option<Address> {
        let heard = self.heard.borrow();
        let report = &heard.get(&id)?.report;
        let text = match port {
            PortKind::Plain => &report.address,
            PortKind::Cluster => &report.cluster_address,
            PortKind::Sentinel => &report.sentinel_address,
        };
        text.parse().ok()
    }

    /// Whether clients can use the Sentinel port of this server as the port of a replica.
    pub(crate) fn has_replica_port(&self, id: NodeId) -> bool {
        self.heard.borrow().get(&id).is_some_and(|heard| heard.report.has_replica_port)
    }

    pub(crate) fn all(&self) -> BTreeMap<NodeId, Heard> {
        self.heard.borrow().clone()
    }
}

impl Peers {
    /// Sends the report of this server to all connected servers.
    pub(crate) fn report(&self, mut report: Report, status: &Status) {
        let encode = |report: &Report| serde_json::to_vec(report).expect("a report is valid JSON");
        let mut json = encode(&report);
        for rows_max in [8, 4, 1, 0] {
            if json.len() > SERVER_REPORT_BYTES_MAX {
                report.top = report.top.filter(|_| rows_max > 0);
                report.top.iter_mut().for_each(|top| top.truncate(rows_max));
                json = encode(&report);
            }
        }
        if json.len() > SERVER_REPORT_BYTES_MAX {
            return;
        }
        self.announce(PeerEnvelope {
            cluster: status.cluster.as_deref().and_then(ClusterId::parse),
            from: status.id,
            to: status.id,
            incarnation: status.incarnation,
            boot: status.boot,
            message: PeerMessage::Service(ServiceMessage::ServerReport { json: Bytes::from(json) }),
        });
        self.flush();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_round_trip_depends_neither_on_wrong_clocks_nor_on_a_late_report() {
        let reports = Reports::default();
        for way_ms in [60_000, 900_000] {
            let clock_ms = now_ms() + 3_600_000 - way_ms;
            let clocks_ahead_ms = [(1, -3_600_000 - 60_000)].into();
            let report = Report { clock_ms, clocks_ahead_ms, is_member: true, ..Report::default() };
            reports.note(id(2), &serde_json::to_vec(&report).unwrap());
        }
        assert_eq!(reports.round_trip_ms(id(1), id(2)).map(|ms| ms / 60_000), Some(2));
    }

    fn id(number: u64) -> NodeId {
        NodeId::new(number).unwrap()
    }

    #[test]
    fn reports_of_later_versions_are_understood_and_garbage_is_ignored() {
        let reports = Reports::default();
        reports.note(id(2), br#"{"version":"9.0","new":[1],"problems":[{"name":"x","text":"a\u001b[2Jb"}]}"#);
        reports.note(id(3), b"{");
        reports.note(id(3), br#"{"term":-1}"#);
        let all = reports.all();
        assert_eq!(all.keys().copied().collect::<Vec<_>>(), [id(2)]);
        let Report { version, problems, .. } = &all[&id(2)].report;
        assert_eq!((&**version, &*problems[0].text), ("9.0", "a[2Jb"));
    }

    #[test]
    fn a_server_is_silent_after_some_seconds_without_a_report() {
        let reports = Reports::default();
        for _ in 1..SILENT_AFTER_S {
            reports.tick(&[id(2), id(3)]);
        }
        reports.note(id(3), b"{}");
        assert!(!reports.is_silent(id(2)));
        reports.tick(&[id(2), id(3)]);
        assert!(reports.is_silent(id(2)) && !reports.is_silent(id(3)));
        reports.note(id(2), b"{}");
        assert!(!reports.is_silent(id(2)));
    }

    #[test]
    fn a_copy_of_a_data_directory_does_not_speak_for_the_member() {
        let reports = Reports::default();
        reports.note(id(2), br#"{"is_member":true,"term":7}"#);
        reports.note(id(2), br#"{"is_member":false}"#);
        assert_eq!(reports.all()[&id(2)].report.term, 7);
        reports.note(id(2), br#"{"is_member":true,"term":8}"#);
        assert_eq!(reports.all()[&id(2)].report.term, 8);
    }

    #[test]
    fn the_fastest_report_tells_the_difference_of_the_clocks() {
        let reports = Reports::default();
        for late_ms in [700, 2, 50, 300, 0, 60, 900, 80, 10, 400] {
            reports.note(id(2), format!(r#"{{"clock_ms":{}}}"#, now_ms() - 3_000 - late_ms).as_bytes());
        }
        let ahead_ms = reports.clocks_ahead_ms()[&2];
        assert!((-3_050..=-3_000).contains(&ahead_ms), "{ahead_ms}");
    }

    #[test]
    fn the_number_of_reports_is_limited() {
        let reports = Reports::default();
        (1..=SERVERS_MAX as u64 + 1).for_each(|number| {
            reports.note(id(number), b"{}");
        });
        assert_eq!(reports.all().len(), SERVERS_MAX);
        assert!(!reports.all().contains_key(&id(1)), "the oldest");
    }
}
