//! Linux namespaces for a test that mounts a file system, or listens on other addresses than loopback.
//!
//! No other machine can reach such a test, and its mounts end with its processes, also if they are killed.

use std::net::{IpAddr, Ipv4Addr};
use std::process::Command;

/// This variable is set in the process that runs inside the namespaces.
const INSIDE: &str = "QUORATE_TEST_IN_NAMESPACES";

/// `./check --all` skips the tests with this suffix if the machine allows no namespaces.
const SUFFIX: &str = "_needs_namespaces";

/// An address that is reserved for examples.
const OUTER_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

/// Runs the body of a test with its own mounts and its own network, which has no route to anywhere else.
///
/// The test starts again in a second process, because a process with threads cannot enter a user namespace.
/// So the code before this call runs twice. Downloads belong there.
#[track_caller]
pub fn in_namespaces(body: impl FnOnce()) {
    if is_inside() {
        return body();
    }
    let thread = std::thread::current();
    let test = thread.name().expect("the thread of a test has the test's name");
    assert!(test.ends_with(SUFFIX), "the name of {test} must end in {SUFFIX}");
    let mut unshare = Command::new("unshare");
    if !rustix::process::geteuid().is_root() {
        unshare.arg("--map-root-user");
    }
    let script = format!("ip link set lo up && ip address add {OUTER_ADDRESS} dev lo && exec \"$@\"");
    unshare.args(["--mount", "--net", "sh", "-c", &script, "sh"]).env(INSIDE, "1");
    unshare.arg(std::env::current_exe().unwrap()).args(["--exact", test]);
    let output = unshare.output().expect("unshare is installed");
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(
        said.contains("running 1 test"),
        "{said}\nThe test has not begun. It needs `ip`, and root or user namespaces; or use --skip {SUFFIX}"
    );
    assert!(output.status.success(), "{said}");
}

/// Stops a test that would otherwise change the machine.
#[track_caller]
pub fn assert_in_namespaces() {
    assert!(is_inside(), "this test must run its body with `in_namespaces`");
}

/// An address in the test's network. A server takes a connection to it for one from another machine.
#[track_caller]
pub fn outer_address() -> IpAddr {
    assert_in_namespaces();
    OUTER_ADDRESS.into()
}

fn is_inside() -> bool {
    std::env::var_os(INSIDE).is_some()
}
