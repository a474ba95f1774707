//! Machines in zones.

use std::collections::BTreeMap;

use quorate_harness::{Fleet, wait_long};

#[test]
fn a_machine_in_a_third_zone_gets_a_copy_of_each_group_and_the_leaders_stay_in_their_zone() {
    let mut fleet = Fleet::plan(2);
    fleet.settings = "zone = \"zone-{half}\"\nleader-zone = \"zone-0\"\n".to_owned();
    let mut fleet = fleet.founded();
    fleet.says(1, "machines list", "the loss of zone zone-1 would leave no majority");
    fleet.start([4]);
    fleet.succeeds(1, "machines add #4 --yes");
    assert_eq!(fleet.counts(1, "groups"), BTreeMap::from([(1, 2), (2, 1), (3, 1), (4, 2)]));
    let list = wait_long("the end of the warning", || {
        Some(fleet.says(1, "machines list", "Healthy")).filter(|list| !list.contains("the loss of zone"))
    });
    assert!(list.contains("ZONE") && list.contains("zone-2"), "{list}");
    wait_long("both leaders on the first machine", || (fleet.counts(1, "leads")[&1] == 2).then_some(()));
}
