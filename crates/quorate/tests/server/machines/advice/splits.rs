//! The problems around a split.

use quorate_harness::{Fleet, assert_says, wait_long};

use super::{Caused, Operator};

pub(super) const CAUSED: Caused = Caused { repaired: &["split-stuck"], undone: &[] };

#[test]
fn status_leads_out_of_a_split_that_makes_no_progress() {
    let mut operator = Operator::of(Fleet::plan_for_splits(2, 3).founded());
    let fleet = &operator.fleet;
    let obstacle = fleet.data(3).join("group-3");
    std::os::unix::fs::symlink("nowhere", &obstacle).unwrap();
    fleet.says(1, "machines split --to 3 --yes --timeout 1s", "The machines continue");
    wait_long("the problem", || fleet.running[&1].log().contains("problem split-stuck").then_some(()));
    let line = operator.reads("split-stuck", "makes no progress");
    assert_says(&line, &["`quorate machines split --cancel`"]);
    operator.fleet.succeeds(1, "machines split --cancel");
    operator.followed.insert("split-stuck");
    operator.sees_health();
    operator.has_met(&CAUSED);
}
