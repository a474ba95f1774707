//! What a supervisor knows about one group on its machine.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate::{Assignment, ServerReport};
use quorate_layout::map::GroupMap;
use quorate_layout::service::{Progress, Readiness, Seat, ServerCondition};
use tokio::process::{ChildStdin, ChildStdout};
use tokio::time::Instant;

use super::owner::{Answer, Owner};
use crate::process::{Process, Restarts};
use crate::protocol::{GroupServer, LeaderView, ProcessState};
use crate::store::Store;

/// An admission ends after this time, unless a membership names the machine. The command that asked for the
/// admission was probably interrupted.
const ADMISSION_LASTS: Duration = Duration::from_secs(15);
/// An empty server gets this much time to join through the addresses with which it was started. Then it is
/// started again if the group has new members.
const ADDRESSES_WAIT: Duration = Duration::from_secs(3);

/// The directory of a group on this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Found {
    #[default]
    Nothing,
    /// The identity file is damaged. The group's server says more when it fails to start.
    Unreadable,
    Directory {
        cluster: Option<String>,
        incarnation: u64,
        /// The directory comes from a backup.
        is_restored: bool,
    },
}

impl Found {
    pub(crate) fn read(store: &Store, group: u8) -> Self {
        match store.identity(group) {
            Ok(None) => Self::Nothing,
            Ok(Some(identity)) => Self::Directory {
                cluster: identity.cluster().map(|cluster| cluster.to_string()),
                incarnation: identity.incarnation.0,
                is_restored: identity.origin.is_some(),
            },
            Err(_) => Self::Unreadable,
        }
    }

    pub(crate) fn cluster(&self) -> Option<&str> {
        if let Self::Directory { cluster, .. } = self { cluster.as_deref() } else { None }
    }

    pub(crate) fn is_restored(&self) -> bool {
        matches!(self, Self::Directory { is_restored: true, .. })
    }
}

/// A server that was started.
pub(crate) struct Running {
    /// `None` if the server is the supervisor's own process.
    pub(crate) process: Option<Rc<Process>>,
    /// The server stops when its standard input is closed.
    _pipes: Option<(ChildStdin, ChildStdout)>,
    assignment: Assignment,
    started: Instant,
    /// The connection to the server, unless it is in use or has failed.
    pub(crate) owner: Option<Owner>,
    /// The answer to the latest question; `None` if there was no answer.
    heard: Option<(ServerReport, Option<LeaderView>)>,
}

/// One group on this machine.
#[derive(Default)]
pub(crate) struct Slot {
    pub(crate) found: Found,
    pub(crate) running: Option<Running>,
    pub(crate) restarts: Restarts,
    /// The machine holds, founds or has admitted the group.
    pub(crate) is_wanted: bool,
    /// `quorate machines stop` has stopped the server.
    pub(crate) is_paused: bool,
    /// Why the latest try to switch to restored data has failed.
    pub(crate) switch_failure: Option<String>,
    /// When the machine last admitted the group, or first started an empty server for it.
    pub(crate) admitted: Option<Instant>,
    has_caught_up: bool,
    /// Each health check advances it.
    pub(crate) readiness: Cell<Readiness>,
}

impl Slot {
    pub(crate) fn run(
        &mut self,
        assignment: Assignment,
        process: Option<Rc<Process>>,
        pipes: Option<(ChildStdin, ChildStdout)>,
    ) {
        // A server that keeps failing must not extend its admission.
        if self.found.cluster().is_none() {
            self.admitted.get_or_insert_with(Instant::now);
        }
        self.readiness.get_mut().forget();
        self.running = Some(Running {
            process,
            _pipes: pipes,
            assignment,
            started: Instant::now(),
            owner: None,
            heard: None,
        });
    }

    /// Notices that the server has ended.
    pub(crate) fn reap(&mut self) {
        if let Some(process) = self.running.as_ref().and_then(|running| running.process.clone()) {
            self.restarts.note_running(Some(&process));
            if process.has_ended() {
                self.restarts.note_end(Some(&process));
                self.running = None;
            }
        }
        if self.running.is_none() {
            self.readiness.get_mut().forget();
        }
    }

    /// Forgets the server whose directory was set aside.
    pub(crate) fn reset(&mut self, found: Found) {
        self.restarts.forgive();
        (self.found, self.admitted, self.has_caught_up) = (found, None, false);
    }

    /// Records the server's answer, and returns the members of its group.
    pub(super) fn hear(&mut self, answer: Option<Answer>) -> Option<GroupMap> {
        let running = self.running.as_mut()?;
        (running.owner, running.heard) = (None, None);
        let Answer { owner, mut report, members } = answer?;
        let is_restored = self.found.is_restored();
        // A server that was just accepted gets time to receive the membership that names it.
        if self.found.cluster().is_none() && report.cluster.is_some() {
            self.admitted = Some(Instant::now());
        }
        self.found = Found::Directory {
            cluster: report.cluster.clone(),
            incarnation: report.incarnation,
            is_restored,
        };
        self.has_caught_up |= report.has_caught_up;
        let map = report.map.take();
        (running.owner, running.heard) = (Some(owner), Some((report, members)));
        map
    }

    /// What the server has said about itself, if it runs and answers.
    pub(crate) fn report(&self) -> Option<&ServerReport> {
        self.running.as_ref()?.heard.as_ref().map(|(report, _)| report)
    }

    pub(super) fn may_start(&self) -> bool {
        self.running.is_none() && self.restarts.may_start()
    }

    /// Whether the running server must stop, so that it can start with the `wanted` assignment. Only an empty
    /// server depends on its assignment: a member follows its group by itself.
    pub(super) fn is_outdated(&self, wanted: Option<&Assignment>) -> bool {
        let Some(Running { assignment, started, .. }) = &self.running else { return false };
        let Some(wanted) = wanted else { return true };
        let lacks_addresses = started.elapsed() >= ADDRESSES_WAIT
            && wanted.join.iter().any(|address| !assignment.join.contains(address));
        let is_empty = self.report().is_some_and(|report| report.cluster.is_none());
        is_empty && (wanted.founders != assignment.founders || lacks_addresses)
    }

    /// Whether the server has waited long enough for a membership to name it. A machine that is leaving does
    /// not wait. A directory that already had data when the supervisor started is never overdue.
    pub(super) fn is_overdue(&self, is_leaving: bool) -> bool {
        let is_empty = self.found.cluster().is_none();
        let is_unnamed = is_empty || self.report().is_some_and(|report| !report.is_named);
        let is_late = |admitted: Instant| is_leaving && is_empty || admitted.elapsed() >= ADMISSION_LASTS;
        is_unnamed && self.admitted.map_or(is_empty, is_late)
    }

    /// Whether the size that this group will have here is not known yet.
    pub(crate) fn is_incoming(&self, id: u64, map: Option<&GroupMap>, is_admitted: bool) -> bool {
        let place = self.place(id, map);
        let is_expected = is_admitted || self.found.cluster().is_some();
        let is_awaited = is_expected && place.is_none() && self.admitted.is_some() && !self.is_overdue(false);
        self.is_wanted && (is_awaited || place == Some(false) && !self.has_caught_up)
    }

    /// The place of this machine in the membership of this map.
    pub(crate) fn seat(&self, id: u64, map: &GroupMap, is_leaving: bool) -> Seat {
        Seat {
            is_expected: map.members.get(&id).is_some_and(|place| place.is_voter),
            is_filled: self.place(id, Some(map)) == Some(true),
            voters: count_voters(map),
            has_server: self.is_wanted,
            is_leaving,
        }
    }

    /// Whether the directory here votes; `None` if the map does not name it.
    fn place(&self, id: u64, map: Option<&GroupMap>) -> Option<bool> {
        let Found::Directory { incarnation, .. } = self.found else { return None };
        map?.place_of(id, incarnation).map(|place| place.is_voter)
    }

    /// `None` if the machine does not hold the group.
    pub(crate) fn describe(&self) -> Option<GroupServer> {
        if let Some((report, members)) = self.running.as_ref().and_then(|running| running.heard.clone()) {
            return Some(GroupServer { state: ProcessState::Running, report, members });
        }
        let state = match self.is_paused && self.running.is_none() {
            true => ProcessState::Stopped,
            false if self.restarts.is_failing() => ProcessState::Failing,
            false => ProcessState::Silent,
        };
        let report =
            ServerReport { cluster: self.found.cluster().map(str::to_owned), ..ServerReport::default() };
        (self.is_wanted || self.found.cluster().is_some()).then_some(GroupServer {
            state,
            report,
            members: None,
        })
    }

    /// `None` if the machine does not hold the group.
    pub(crate) fn condition(
        &self,
        id: u64,
        map: Option<&GroupMap>,
        is_served_elsewhere: bool,
    ) -> Option<ServerCondition> {
        let is_voter = match (&self.found, map) {
            (Found::Unreadable, _) => true,
            (found, None) => found.cluster().is_some(),
            (_, Some(_)) => self.place(id, map) == Some(true),
        };
        self.is_wanted.then(|| ServerCondition {
            is_failing: self.restarts.is_failing(),
            is_voter,
            progress: self.report().map_or(Progress::Silent, ServerReport::progress),
            is_served_elsewhere,
            voters: map.map_or(0, count_voters),
            one_way: self.report().map_or(0, |report| report.one_way.len()),
        })
    }
}

fn count_voters(map: &GroupMap) -> usize {
    map.members.values().filter(|place| place.is_voter).count()
}
