//! `quorate machines` is killed, runs twice at once, and loses a machine on the way.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};

use quorate_harness::{Client, Fleet, host, text, wait_for};
use rustix::process::Signal;

use super::Shop;

fn begin(fleet: &Fleet, on: usize, line: &str) -> Child {
    fleet.command(on, line).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Waits until a command has begun its next step. Returns false if it has ended instead.
fn has_begun_step(command: &mut Child) -> bool {
    let lines = BufReader::new(command.stdout.as_mut().unwrap()).lines();
    lines.map(Result::unwrap).any(|line| line.starts_with("group "))
}

#[test]
fn a_command_that_is_killed_after_each_step_reaches_its_goal() {
    let mut fleet = Fleet::plan(2);
    fleet.start(1..=6);
    let mut kills = 0;
    for line in ["machines bootstrap", "machines add #4 #5 #6 --yes", "machines remove #1 #2 --yes"] {
        let shop = line.contains("add").then(|| Shop::open(fleet.proxy(1, &[])));
        // `bootstrap` prints its plan again until the groups exist, so it is killed only once.
        for _ in 0..if line.contains("bootstrap") { 1 } else { usize::MAX } {
            let mut command = begin(&fleet, 3, line);
            let has_step = has_begun_step(&mut command);
            command.kill().unwrap();
            command.wait().unwrap();
            if !has_step {
                break;
            }
            kills += 1;
        }
        fleet.succeeds(4, line);
        shop.map(Shop::close);
    }
    assert_eq!(kills, 1 + 3 + 2);
    let groups = fleet.counts(3, "groups");
    assert_eq!((groups[&1], groups[&2], groups.values().sum::<usize>()), (0, 0, 6), "{groups:?}");
    fleet.says(3, "status", "Healthy: all 2 groups.");
}

#[test]
fn two_commands_at_once_take_each_step_once() {
    let mut fleet = Fleet::plan(2);
    fleet.start(1..=6);
    for lines in [
        ["machines bootstrap"; 2],
        ["machines add #4 #5 #6 --yes"; 2],
        ["machines remove #1 --yes", "machines remove #2 --yes"],
    ] {
        for command in [begin(&fleet, 3, lines[0]), begin(&fleet, 4, lines[1])] {
            let output = command.wait_with_output().unwrap();
            assert!(output.status.success(), "{lines:?}: {output:?}\n{}", fleet.logs());
        }
        assert_eq!(fleet.counts(3, "groups").values().sum::<usize>(), 6);
    }
    let groups = fleet.counts(3, "groups");
    assert_eq!((groups[&1], groups[&2]), (0, 0), "{groups:?}");
    let (_, said) = fleet.run(3, "members list --group 1");
    let id = said.split(' ').next().unwrap();
    let mut leader = wait_for("the leader", || {
        let connect = |number| std::net::TcpStream::connect((host(number), fleet.ports[0] + 10)).ok();
        (3..=6)
            .filter_map(connect)
            .map(Client::of)
            .find_map(|mut it| (it.info("raft_role") == "leader").then_some(it))
    });
    let refusal = text(&leader.call(&["MEMBERS", "REMOVE", id, "IF-INDEX", "0"]));
    assert!(refusal.contains("the members have changed since index 0"), "{refusal}");
}

#[test]
fn a_move_to_a_machine_that_dies_is_cancelled() {
    let mut fleet = Fleet::bootstrap(2);
    let shop = Shop::open(fleet.proxy(1, &[]));
    fleet.start([4, 5]);
    let mut command = begin(&fleet, 1, "machines replace #3 #4 --yes");
    assert!(has_begun_step(&mut command));
    // The command is frozen, so that the second group cannot move before the machine dies.
    let pid = rustix::process::Pid::from_child(&command);
    rustix::process::kill_process(pid, Signal::STOP).unwrap();
    fleet.kill(4);
    rustix::process::kill_process(pid, Signal::CONT).unwrap();
    let output = command.wait_with_output().unwrap();
    assert!(
        output.status.code() == Some(3)
            && String::from_utf8_lossy(&output.stderr).contains("127.0.1.4 does not answer"),
        "{output:?}"
    );
    shop.goes_on();

    // Group 1 may have finished its move before the machine died.
    if fleet.counts(1, "groups").contains_key(&4) {
        fleet.succeeds(1, "machines replace #4 #5 --yes");
    }
    let mut command = begin(&fleet, 1, "machines replace #3 #5 --yes");
    assert!(has_begun_step(&mut command));
    fleet.kill(3);
    assert!(command.wait().unwrap().success(), "the machine that is emptied may die");
    assert_eq!(fleet.counts(1, "groups"), [(1, 2), (2, 2), (5, 2)].into());
    shop.close();
}
