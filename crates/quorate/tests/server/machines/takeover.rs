//! Faults and repairs between the commit of a split and the takeover by its child.

use std::collections::BTreeSet;
use std::net::TcpStream;

use quorate_harness::{Client, Fleet, assert_says, eventually, host, text, wait_for};
use quorate_resp::Frame;
use rustix::process::{Pid, Signal, kill_process};

use super::splitting::{fill, has_all_keys, refuses};
use crate::support::lines::answers;
use crate::support::splits::HeldSplit;

/// One group on the first three machines. Two of these founders follow it, and all keys have changed since
/// the backup `early.snap` and since the child's copy.
pub(super) fn following(founders: [usize; 3]) -> (Fleet, HeldSplit) {
    let mut fleet = Fleet::plan_for_splits(1, 2);
    "sharded = true\n".clone_into(&mut fleet.settings);
    let mut fleet = fleet.founded();
    fleet.start(founders.into_iter().filter(|number| *number > 3));
    fill(&mut fleet.client(1), "early");
    fleet.succeeds(1, "backup --out early.snap");
    let split = HeldSplit::begin(&fleet, &founders);
    fill(&mut fleet.client(1), "late");
    let digest = |number, group| info(&fleet, number, group, "quorate_data_digest");
    eventually("the child to catch up", || {
        let of_parent = (1..=3).map(|number| digest(number, 1));
        let all = BTreeSet::from_iter(of_parent.chain(founders[..2].iter().map(|number| digest(*number, 2))));
        all.len() == 1 && !all.contains(&None)
    });
    (fleet, split)
}

/// A field of `INFO` in the server of this group, if that server answers.
fn info(fleet: &Fleet, number: usize, group: u16, name: &str) -> Option<String> {
    let stream = TcpStream::connect((host(number), fleet.ports[0] + 10 * group)).ok()?;
    let all = text(&Client::of(stream).try_call(&["INFO", "everything"])?);
    all.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.to_owned()))
}

/// A frozen server. It is killed at the end, also if the test fails.
struct Frozen(Pid);

impl Frozen {
    fn new(process: Pid) -> Self {
        kill_process(process, Signal::STOP).unwrap();
        Self(process)
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        // Its supervisor may have killed it.
        let _ = kill_process(self.0, Signal::KILL);
    }
}

/// The child is on the parent's machines, and its servers are stopped just before the commit.
fn committed() -> Fleet {
    let (fleet, split) = following([1, 2, 3]);
    let servers = [1, 2].map(|number| (number, Frozen::new(fleet.children(number)[&2])));
    split.commit(&fleet);
    for (number, server) in servers {
        fleet.says(number, "machines stop --group 2 --timeout 1s", "the server of group 2");
        drop(server);
        fleet.says(number, "machines stop --group 2", "is stopped");
    }
    split.remove_obstacle();
    fleet
}

/// Waits until the parent is released, and both groups have removed the other half.
#[track_caller]
pub(super) fn ends_with(fleet: &Fleet, value: &str) {
    fleet.says(1, "machines split --to 2 --timeout 5s", "done: the cluster has 2 groups");
    await_proxy(fleet);
    has_all_keys(fleet, value);
}

/// A proxy restarts when another cluster becomes one of its groups.
fn await_proxy(fleet: &Fleet) {
    eventually("the proxy", || {
        let stream = TcpStream::connect((host(1), fleet.ports[0]));
        stream.is_ok_and(|it| matches!(Client::of(it).try_call(&["DBSIZE"]), Some(Frame::Integer(_))))
    });
}

fn recover_parent(fleet: &Fleet) -> String {
    fleet.succeeds(1, "machines stop --group 1");
    let said = fleet.succeeds(1, "recover --data data-1 --yes-lose-data");
    fleet.succeeds(1, "machines start --group 1");
    fleet.says(1, "machines accept --group 1 --copies 1 --yes", "done");
    said
}

#[test]
fn a_restored_child_releases_its_parent_and_the_old_child_can_be_rescued() {
    let fleet = committed();
    let plan = fleet.succeeds(1, "machines restore --from early.snap --group 2 --yes");
    fleet.says(1, "machines split --to 2 --timeout 5s", "done: the cluster has 2 groups");
    assert_says(&plan, &["Group 1 has a NEWER copy of these keys, and DELETES it"]);
    await_proxy(&fleet);
    answers(&mut fleet.client(1), &[("get key0", "$5 early"), ("get key2", "$4 late")]);

    fleet.run(1, "machines restore --undo --yes --timeout 5s");
    fleet.says(1, "machines list", "split-stuck: Group 2 has not taken over");
    fleet.succeeds(1, "machines stop --group 2");
    fleet.succeeds(1, "recover --data data-1/group-2 --out child.snap");
    refuses(&fleet, "recover --data data-1/group-2 --out child.snap", &["exists already"]);
    fleet.succeeds(1, "machines restore --from child.snap --group 2 --yes");
    ends_with(&fleet, "late");
}

#[test]
fn one_machine_that_is_left_at_the_takeover_has_all_keys() {
    let mut fleet = committed();
    fleet.wipe(2);
    fleet.wipe(3);
    refuses(
        &fleet,
        "recover --data data-1/group-2 --yes-lose-data",
        &["nothing was changed", "`quorate backup --group 1 --out parent.snap`"],
    );
    let parent = "machines restore --from early.snap --group 1 --copies 1 --old-machines-are-off --yes";
    fleet.says(1, parent, "first recover group 1");
    assert_says(&recover_parent(&fleet), &["keeps the keys of group 2"]);
    refuses(&fleet, parent, &["may have the only copy", "--from parent.snap --group 2`"]);
    fleet.succeeds(1, "backup --group 1 --out parent.snap");
    let child = "machines restore --from parent.snap --group 2 --copies 1 --yes";
    refuses(&fleet, child, &["--old-machines-are-off"]);
    assert_says(&fleet.succeeds(1, &format!("{child} --old-machines-are-off")), &["its writes are LOST"]);
    ends_with(&fleet, "late");
}

#[test]
fn one_server_of_the_parent_is_enough_for_the_takeover() {
    let fleet = committed();
    for number in [2, 3] {
        fleet.succeeds(number, "machines stop --group 1");
    }
    for number in [1, 2] {
        fleet.succeeds(number, "machines start --group 2");
    }
    answers(&mut fleet.client(1), &[("get key0", "$4 late")]);
    recover_parent(&fleet);
    ends_with(&fleet, "late");
}

#[test]
fn a_hung_supervisor_beside_the_leader_of_the_child_does_not_hold_up_the_takeover() {
    let (fleet, split) = following([2, 3, 4]);
    let leads = |number: &usize| info(&fleet, *number, 2, "raft_role").as_deref() == Some("leader");
    let leader = wait_for("the leader of the child", || [2, 3].into_iter().find(leads));
    fleet.running[&leader].signal(Signal::STOP);
    split.commit(&fleet);
    has_all_keys(&fleet, "late");
    fleet.running[&leader].signal(Signal::CONT);
    ends_with(&fleet, "late");
}

#[test]
fn a_child_that_returns_after_its_parent_has_lost_the_split_is_reported_and_set_aside() {
    let (mut fleet, split) = following([4, 5, 6]);
    fleet.kill(1);
    split.remove_obstacle();
    fleet.says(2, "machines split --to 2", "done: the cluster has 2 groups");
    (2..=6).for_each(|number| fleet.kill(number));
    fleet.start([1]);
    recover_parent(&fleet);
    // These machines are not ready while their proxies lack one of their groups.
    for number in 4..=6 {
        fleet.running.insert(number, fleet.spawn(&mut fleet.command(number, "serve")));
    }
    fleet.says(1, "status", "split-stuck: No client uses group 2");
    has_all_keys(&fleet, "late");
    assert_says(&fleet.succeeds(1, "machines accept #1 --group 1 --copies 1 --yes"), &["Group 2 ends"]);
    eventually("the end of the child", || (4..=6).all(|number| !fleet.data(number).join("group-2").exists()));
    fleet.succeeds(1, "machines split --to 2 --database-0 spread --yes #4");
    ends_with(&fleet, "late");
}
