//! A supervisor that starts again: after its own end, or by replacing its process.

use std::fs::File;
use std::io::Write as _;
use std::process::Command;

use quorate_harness::Fleet;
use quorate_resp::Frame;

use super::readiness::answers;

#[test]
fn a_supervisor_kills_the_children_that_have_not_ended_with_its_predecessor() {
    let mut fleet = Fleet::bootstrap(2);
    // While its standard input stays open, a child does not end. A stopped process would not do: Linux lets
    // it continue when its parent is gone.
    let children = fleet.children(1);
    let [proxy, server] = [0, 2].map(|group| children[&group].as_raw_nonzero());
    let _inputs =
        [proxy, server].map(|pid| File::options().write(true).open(format!("/proc/{pid}/fd/0")).unwrap());
    fleet.running.remove(&1).unwrap().kill();
    fleet.start([1]);
    fleet.running[&1].has_logged(&format!("the process {server} of group 2 hangs"));
    fleet.running[&1].has_logged(&format!("the process {proxy} of proxy hangs"));
    answers(&fleet, 1, "/readyz", 200, "ready");
    fleet.says(1, "status", "Healthy: all 2 groups.");
}

#[test]
fn each_group_of_a_machine_replaces_its_long_log_at_a_planned_stop() {
    let mut fleet = Fleet::bootstrap(2);
    fleet.client(1).set_keys(400, &"v".repeat(100_000));
    let have_snapshots = |fleet: &Fleet| {
        ["group-1", "group-2"].map(|group| {
            let mut files = fleet.data(1).join(group).read_dir().unwrap();
            files.any(|file| file.unwrap().path().extension().is_some_and(|it| it == "snap"))
        })
    };
    assert_eq!(have_snapshots(&fleet), [false; 2]);
    assert!(fleet.running.remove(&1).unwrap().stop().success());
    assert_eq!(have_snapshots(&fleet), [true; 2]);
    fleet.start([1]);
    fleet.says(1, "status", "Healthy: all 2 groups.");
    assert_eq!(fleet.client(1).call(&["DBSIZE"]), Frame::Integer(400));
}

/// The test runs itself as a child process, which adds a byte to a file at each of its starts.
#[test]
fn a_restart_just_after_the_ready_line_does_not_print_it_again() {
    const STARTS: u64 = 4;
    let Some(path) = std::env::var_os("FILE_OF_STARTS") else {
        for _ in 0..10 {
            let file = tempfile::NamedTempFile::new().unwrap();
            let mut child = Command::new(std::env::current_exe().unwrap());
            child.arg("restarts::a_restart_just_after").env("FILE_OF_STARTS", file.path());
            let output = String::from_utf8(child.output().unwrap().stdout).unwrap();
            assert_eq!(file.as_file().metadata().unwrap().len(), STARTS);
            assert_eq!(output.matches("ready id=1").count(), 1, "{output}");
        }
        return;
    };
    let mut file = File::options().append(true).open(path).unwrap();
    file.write_all(b".").unwrap();
    if file.metadata().unwrap().len() < STARTS {
        quorate::print_ready_line("ready id=1".to_owned());
        quorate::replace_process("for a test");
    }
}
