//! Users that an import copies into a sharded cluster.

use quorate_harness::Machines;

use crate::migration::fencing::sleep_through_the_switch;

#[test]
fn an_import_that_has_slept_through_the_switch_writes_no_user_into_any_group() {
    let machines = Machines::start(1, 2, &[]);
    let ports: Vec<u16> = machines.groups.iter().map(|servers| servers[0].port).collect();
    sleep_through_the_switch(&["--servers", &machines.addresses(), "--groups", "2"], &ports);
}
