//! What some tests need from the machine.
//!
//! The name of such a test ends in `_needs_root`, `_needs_mounts` or `_needs_network`, and the test fails if the
//! machine lacks that ability. Outside CI, `./check` probes the machine and skips these tests by their names.

use std::net::IpAddr;
use std::process::Command;

use crate::support::programs::run;

pub(crate) const NEEDS_ROOT: &str =
    "this test becomes another user: run it as root, or use --skip _needs_root";
pub(crate) const NEEDS_MOUNTS: &str =
    "this test mounts file systems: run it as root with CAP_SYS_ADMIN, or use --skip _needs_mounts";
const NEEDS_NETWORK: &str =
    "this test needs an IPv4 address beside loopback: connect a network, or use --skip _needs_network";

/// An address of this machine that other machines could reach.
pub(crate) fn outer_address() -> IpAddr {
    let addresses = run(Command::new("ip").args(["-4", "-o", "address", "show", "up", "scope", "global"]));
    let first = addresses.split_whitespace().skip_while(|word| *word != "inet").nth(1).expect(NEEDS_NETWORK);
    first.split('/').next().unwrap().parse().unwrap()
}
