//! The problems around a split.

use quorate_harness::{Fleet, assert_says, eventually, wait_long};
use rustix::process::{Resource, Rlimit, getrlimit, prlimit};

use super::super::splitting::refuses;
use super::super::takeover::{ends_with, following};
use super::{Caused, Operator};

pub(super) const BEFORE_COMMIT: Caused = Caused { repaired: &["split-stuck"], undone: &["proxy-cut-off"] };
pub(super) const AFTER_COMMIT: Caused = Caused { repaired: &["split-unreleased"], undone: &[] };

#[test]
fn status_leads_out_of_a_split_that_makes_no_progress() {
    let mut operator = Operator::of(Fleet::plan_for_splits(2, 3).founded());
    let fleet = &operator.fleet;
    let obstacle = fleet.data(3).join("group-3");
    std::os::unix::fs::symlink("nowhere", &obstacle).unwrap();
    fleet.says(1, "machines split --to 3 --yes --timeout 1s", "The machines continue");
    // This proxy can open no further connection.
    let proxy = Some(fleet.children(2)[&0]);
    let no_files = Rlimit { current: Some(0), ..getrlimit(Resource::Nofile) };
    let usual = prlimit(proxy, Resource::Nofile, no_files).unwrap();
    for (number, group) in (1..=3).flat_map(|number| [(number, 1), (number, 2)]) {
        operator.server(number, group).call(&["CLIENT", "KILL", "TYPE", "normal"]);
    }
    wait_long("the problem", || fleet.running[&1].log().contains("problem split-stuck").then_some(()));
    operator.reads("proxy-cut-off", "127.0.1.2");
    prlimit(proxy, Resource::Nofile, usual).unwrap();
    let line = operator.reads("split-stuck", "makes no progress");
    assert_says(&line, &["`quorate machines split --cancel`"]);
    operator.fleet.succeeds(1, "machines split --cancel");
    operator.followed.insert("split-stuck");
    operator.sees_health();
    operator.has_met(&BEFORE_COMMIT);
}

#[test]
fn status_leads_out_of_a_takeover_whose_machines_are_off() {
    let (mut fleet, split) = following([4, 5, 6]);
    (4..=6).for_each(|number| fleet.kill(number));
    split.commit(&fleet);
    fleet.says(1, "machines list", "the new group takes over");
    for line in ["restore --from early.snap --group 1", "restore --from early.snap", "rebuild #2"] {
        refuses(
            &fleet,
            &format!("machines {line} --yes"),
            &["group 1 may have the only copy of the keys of group 2"],
        );
    }
    wait_long("the problem", || fleet.running[&1].log().contains("problem split-unreleased").then_some(()));
    let mut operator = Operator::of(fleet);
    let line = operator.reads("split-unreleased", "found group 2 again");
    let commands = Vec::from_iter(line.split('`').filter_map(|quoted| quoted.strip_prefix("quorate ")));
    let fleet = &mut operator.fleet;
    fleet.succeeds(1, commands[0]);
    refuses(fleet, &format!("{} --yes", commands[1]), &["--old-machines-are-off"]);
    fleet.succeeds(1, &format!("{} --yes --old-machines-are-off", commands[1]));
    ends_with(fleet, "late");
    fleet.start([4, 5]);
    eventually("the end of the old child", || {
        [4, 5].iter().all(|it| fleet.data(*it).join("set-aside").exists())
    });
    operator.followed.insert("split-unreleased");
    operator.sees_health();
    operator.has_met(&AFTER_COMMIT);
}
