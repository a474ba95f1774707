//! Waits until a change is done, and shows the progress. The leader may change meanwhile.

use std::time::{Duration, Instant};

use quorate::Kind;
use quorate_basis::progress::Progress;
use quorate_resp::Frame;
use serde_json::Value;

use super::report::{Begun, Member, Report};
use super::{Failed, Goal, Leader, send};
use crate::cli::{complain, pause};

/// Within this time, the leader notices that a server is down or has another data directory.
const NOTICED_WITHIN: Duration = Duration::from_secs(2);

/// The time between two checks whether a joining server can store the snapshot.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// The number of failures after which the command gives up. A single failure can be followed by a success.
const FAILURES_MAX: u64 = 3;

/// No progress is visible while the leader writes or verifies a snapshot, or while the joining server loads
/// it. The command allows for these steps at this speed, in bytes per second.
const SLOW_BYTES_PER_SECOND: u64 = 10_000_000;

/// Notices that a joining server receives the snapshot again and again, because it cannot store it.
#[derive(Debug, Default)]
struct Storage {
    asked: Option<Instant>,
    /// The server's count of failed snapshots when this command first asked.
    failed_before: Option<u64>,
}

impl Storage {
    /// Why this server cannot store the snapshot, once it has failed [`FAILURES_MAX`] times.
    fn failure(&mut self, leader: &mut Leader, joiner: &Member) -> Option<String> {
        if self.asked.is_some_and(|asked| asked.elapsed() < ASK_EVERY) {
            return None;
        }
        self.asked = Some(Instant::now());
        let Ok(Frame::Bulk(json)) = leader.ask(&["SERVERS"]) else { return None };
        let view: Value = serde_json::from_slice(&json).ok()?;
        let report = &view["servers"].as_array()?.iter().find(|server| server["id"] == joiner.id)?["report"];
        let failed = report["snapshots_failed"].as_u64()?;
        let before = *self.failed_before.get_or_insert(failed);
        let problems = report["problems"].as_array()?;
        let problem = problems.iter().find(|problem| problem["name"] == Kind::SnapshotFailed.name())?;
        (failed >= before + FAILURES_MAX).then(|| problem["text"].as_str().unwrap_or_default().to_owned())
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Stage {
    /// The change is committed.
    Done,
    /// The current step as a sentence, and its progress: the amount that is done, and the total amount.
    UnderWay(String, Option<(u64, u64)>),
    /// The leader that accepted the change has failed before a majority had the change.
    Lost,
    /// Another change was made after the request, and the goal is not reached.
    Overtaken,
}

/// Waits until the goal is reached, or until there was no progress for `patience`. `before` is the leader's
/// report from before the change, and `begun` its reply to the request.
pub(super) fn wait(
    leader: &mut Leader,
    request: &[String],
    goal: &Goal,
    (before, mut begun): (&Report, Begun),
    patience: Duration,
) -> Result<Report, Failed> {
    const HINT: &str = "the change continues without this command; run it again to wait for it";
    let mut moved = Instant::now();
    let mut last = None;
    let mut last_step = "the change was accepted".to_owned();
    let mut progress = Progress::new(String::new(), &complain);
    let mut storage = Storage::default();
    loop {
        let report = leader.report().map_err(|failed| Failed::unknown(format!("{}; {HINT}", failed.text)))?;
        let stage = stage(&report, goal, before, begun.index);
        match &stage {
            Stage::Done => return Ok(report),
            Stage::UnderWay(step, how_far) => {
                progress.step(step, *how_far);
                last_step.clone_from(step);
                let now = Some((report.term, report.index, step.clone(), *how_far));
                if now != last {
                    (last, moved) = (now, Instant::now());
                }
            }
            Stage::Lost => begun = send(leader, request, goal, before)?,
            Stage::Overtaken => {
                let text = "the change was not made, because another change came first. Check the members, and run \
                     it again";
                return Err(Failed::not_executed(text));
            }
        }
        if let Some(joiner) = report.members.iter().find(|member| member.vote == "joining")
            && let Some(why) = storage.failure(leader, joiner)
        {
            let text = format!("server {} cannot store the data: {why}. Make room there; {HINT}", joiner.id);
            return Err(Failed::unknown(text));
        }
        let patience = patience + unseen_work(&report);
        if moved.elapsed() >= patience {
            if let (Goal::Leads(_), Stage::Lost) = (goal, &stage) {
                let text = format!("the transfer failed: server {} is still the leader", report.leader);
                return Err(Failed::not_executed(text));
            }
            let seconds = patience.as_secs();
            return Err(Failed::unknown(format!("{last_step}: no progress for {seconds} s; {HINT}")));
        }
        pause();
    }
}

/// Waits until the leader has noticed the new data directory of a server, because the command may be run
/// before the server has started. Stops waiting if the server runs with its old directory. The leader's reply
/// to the request then explains what to do.
pub(super) fn await_new_directory(leader: &mut Leader, id: u64, patience: Duration) -> Result<(), Failed> {
    let begun = Instant::now();
    let mut progress = Progress::new(String::new(), &complain);
    loop {
        let report = leader.report()?;
        let Some(member) = report.member(id) else { return Ok(()) };
        let is_noticed = member.health == "refused" || member.vote == "joining";
        let is_down = member.health == "down";
        let wait = if is_down { patience } else { patience.min(NOTICED_WITHIN) };
        if is_noticed || begun.elapsed() >= wait {
            return Ok(());
        }
        if is_down {
            progress
                .step(&format!("server {id} does not answer: start it with an empty data directory"), None);
        }
        pause();
    }
}

fn stage(report: &Report, goal: &Goal, before: &Report, index: u64) -> Stage {
    let is_settled = report.change.is_empty();
    let member = |id: &u64| report.member(*id);
    let votes_as = |id: &u64, vote: &str| member(id).is_some_and(|member| member.vote == vote);
    let is_reached = match goal {
        Goal::Voter(id) => is_settled && votes_as(id, "voter"),
        Goal::Gone(id) => is_settled && member(id).is_none(),
        Goal::Replaced(old, new) => is_settled && member(old).is_none() && member(new).is_some(),
        Goal::Rebuilt(id) => {
            let is_back = |member: &Member| member.vote != "joining" && member.health != "refused";
            is_settled && report.index >= index && member(id).is_some_and(is_back)
        }
        Goal::Learner(id) => is_settled && votes_as(id, "learner"),
        Goal::Leads(Some(id)) => report.leader == *id,
        Goal::Leads(None) => report.leader != before.leader,
        Goal::Address(id, address) => {
            // If the log has no address, the report shows the address that the leader uses.
            is_settled && report.index >= index && member(id).is_some_and(|member| member.address == *address)
        }
    };
    if is_reached {
        return Stage::Done;
    }
    if matches!(goal, Goal::Leads(_)) {
        return match report.transfer {
            0 => Stage::Lost,
            to => Stage::UnderWay(format!("server {to} takes over leadership"), None),
        };
    }
    if is_settled {
        return if report.index < index { Stage::Lost } else { Stage::Overtaken };
    }
    match report.members.iter().find(|member| member.vote == "joining") {
        Some(joiner) => catching_up(joiner, report.commit),
        None => Stage::UnderWay(report.change.clone(), None),
    }
}

/// The extra time to wait while a snapshot for a joining server is written, verified or loaded, because these
/// steps show no progress. Zero in any other step.
fn unseen_work(report: &Report) -> Duration {
    let is_unseen = |member: &&Member| {
        member.vote == "joining" && [0, member.snapshot_bytes].contains(&member.snapshot_sent)
    };
    let bytes = report.members.iter().find(is_unseen).map_or(0, |joiner| joiner.snapshot_bytes);
    Duration::from_secs(bytes / SLOW_BYTES_PER_SECOND)
}

/// The progress of a joining server, which votes once it has caught up.
fn catching_up(joiner: &Member, commit: u64) -> Stage {
    let id = joiner.id;
    if joiner.health == "down" {
        return Stage::UnderWay(format!("server {id} at {} does not answer", joiner.address), None);
    }
    if joiner.snapshot_bytes > 0 && joiner.snapshot_sent == 0 {
        return Stage::UnderWay(format!("the leader prepares the snapshot for server {id}"), None);
    }
    if joiner.snapshot_bytes > 0 && joiner.snapshot_sent == joiner.snapshot_bytes {
        return Stage::UnderWay(format!("server {id} loads the snapshot"), None);
    }
    if joiner.snapshot_bytes > 0 {
        let how_far = (joiner.snapshot_sent >> 20, joiner.snapshot_bytes >> 20);
        return Stage::UnderWay(format!("server {id} receives the snapshot (MiB)"), Some(how_far));
    }
    let how_far = (joiner.match_index, commit.max(joiner.match_index));
    Stage::UnderWay(format!("server {id} is catching up (log entries)"), Some(how_far))
}

#[cfg(test)]
mod tests {
    use super::*;

    type Row = (u64, &'static str, &'static str, u64);

    /// Each member is a node id, a vote, a health and a match index.
    fn report((leader, index, change): (u64, u64, &str), members: &[Row]) -> Report {
        let member = |(id, vote, health, match_index): &Row| Member {
            id: *id,
            match_index: *match_index,
            address: format!("h{id}:7"),
            vote: (*vote).to_owned(),
            health: (*health).to_owned(),
            ..Member::default()
        };
        let members = members.iter().map(member).collect();
        Report { leader, index, commit: 100, change: change.to_owned(), members, ..Report::default() }
    }

    const VOTERS: [Row; 3] = [(1, "voter", "up", 100), (2, "voter", "up", 100), (3, "voter", "down", 50)];

    #[test]
    fn a_change_is_done_when_its_goal_is_reached_and_committed() {
        let before = report((1, 0, ""), &VOTERS);
        let now = report((2, 9, ""), &VOTERS);
        for goal in [
            Goal::Voter(3),
            Goal::Gone(4),
            Goal::Replaced(4, 3),
            Goal::Rebuilt(3),
            Goal::Leads(Some(2)),
            Goal::Leads(None),
            Goal::Address(3, "h3:7".to_owned()),
        ] {
            assert_eq!(stage(&now, &goal, &before, 9), Stage::Done, "{goal:?}");
        }
        let mut joint = report((2, 9, "the voters 1, 2, 3, 4 become 1, 2, 3"), &VOTERS);
        assert!(matches!(stage(&joint, &Goal::Gone(4), &before, 9), Stage::UnderWay(_, None)));
        joint.transfer = 3;
        assert!(matches!(stage(&joint, &Goal::Leads(Some(3)), &before, 9), Stage::UnderWay(_, None)));
    }

    #[test]
    fn a_change_lost_with_its_leader_differs_from_one_that_another_change_undid() {
        let before = report((1, 5, ""), &VOTERS);
        // The new leader's log has no membership after index 5, so that of index 9 is lost.
        assert_eq!(stage(&report((2, 5, ""), &VOTERS), &Goal::Voter(4), &before, 9), Stage::Lost);
        assert_eq!(stage(&report((2, 12, ""), &VOTERS), &Goal::Voter(4), &before, 9), Stage::Overtaken);
        assert_eq!(stage(&report((1, 5, ""), &VOTERS), &Goal::Leads(None), &before, 5), Stage::Lost);
        let address = Goal::Address(3, "h3:7".to_owned());
        assert_eq!(stage(&report((2, 0, ""), &VOTERS), &address, &before, 9), Stage::Lost);
    }

    #[test]
    fn a_server_that_catches_up_is_shown_with_its_progress() {
        let before = report((1, 0, ""), &VOTERS);
        let joining = |health: &'static str, match_index: u64| {
            let members = [&VOTERS[..], &[(4, "joining", health, match_index)]].concat();
            report((1, 9, "server 4 catches up, and will vote then"), &members)
        };
        let under_way = |step: &str, how_far| Stage::UnderWay(step.to_owned(), how_far);
        let of = |report: &Report| stage(report, &Goal::Voter(4), &before, 9);
        assert_eq!(
            of(&joining("behind", 40)),
            under_way("server 4 is catching up (log entries)", Some((40, 100)))
        );
        assert_eq!(of(&joining("down", 40)), under_way("server 4 at h4:7 does not answer", None));
        let mut receiving = joining("behind", 0);
        let member = receiving.members.last_mut().unwrap();
        (member.snapshot_sent, member.snapshot_bytes) = (3 << 20, 12 << 20);
        assert_eq!(of(&receiving), under_way("server 4 receives the snapshot (MiB)", Some((3, 12))));
        assert_eq!(unseen_work(&receiving), Duration::ZERO);
        for (sent, step) in [
            (0, "the leader prepares the snapshot for server 4"),
            (3_000_000_000, "server 4 loads the snapshot"),
        ] {
            let member = receiving.members.last_mut().unwrap();
            (member.snapshot_sent, member.snapshot_bytes) = (sent, 3_000_000_000);
            assert_eq!(of(&receiving), under_way(step, None));
            assert_eq!(unseen_work(&receiving), Duration::from_secs(300));
        }
    }
}
