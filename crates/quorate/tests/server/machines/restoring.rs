//! A restore leaves exactly one cluster, whatever else fails.

use std::io::{BufRead as _, BufReader};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;

use quorate_harness::{
    Client, Fleet, Outcome, Preload, SOON, eventually, host, in_namespaces, ok, text, try_for,
};
use rustix::process::Signal;

const RESTORE: &str = "machines restore --from backup.snap --yes";

/// A cluster with a backup in which the key `a` is `saved`. Since then, it was set to `later`.
fn with_backup(groups: u8) -> Fleet {
    let fleet = Fleet::bootstrap(groups);
    fleet.succeeds(1, "put a saved");
    fleet.succeeds(1, "backup --out backup.snap");
    fleet.succeeds(1, "put a later");
    fleet
}

#[track_caller]
fn has(fleet: &Fleet, number: usize, value: &str) {
    let line = format!("get a --servers {}:{}", host(number), fleet.ports[0]);
    assert_eq!(fleet.says(number, &line, value).trim(), value);
}

/// The last command in the line about an unfinished restore, once that line contains `part`.
fn advice(fleet: &Fleet, part: &str) -> String {
    let said = fleet.says(1, "status", part);
    let line = said.lines().find(|line| line.starts_with("restore-unfinished: ")).unwrap();
    line.rsplit('`').find_map(|quoted| quoted.strip_prefix("quorate ")).unwrap().to_owned() + " --yes"
}

/// Runs a restore in which the second group cannot be stored on this machine.
pub(super) fn fail_at_the_second_group(fleet: &Fleet, number: usize) {
    let directory = fleet.data(number).join("machine/restore");
    std::fs::create_dir_all(&directory).unwrap();
    // The supervisor takes this file for the directory of an earlier restore, and fails to delete it.
    std::fs::write(directory.join("group-2-obstacle"), "").unwrap();
    fleet.run(1, RESTORE).failed_with(&format!("{}: the backup of group 2 cannot be stored", host(number)));
    std::fs::remove_file(directory.join("group-2-obstacle")).unwrap();
}

#[test]
fn old_machines_stop_when_they_return_to_machines_that_were_restored_empty() {
    let mut fleet = with_backup(1);
    // After this restore, the backup no longer names the cluster that runs.
    fleet.succeeds(1, RESTORE);
    fleet.succeeds(1, "put a lost");
    [2, 3].into_iter().for_each(|number| fleet.kill(number));
    fleet.wipe(1);
    fleet.start([1, 4, 5]);
    fleet.run(1, RESTORE).failed_with("each group needs 3 machines, and only 1 can get it");
    let restore = format!("{RESTORE} #1 #4 #5");
    fleet.run(1, &restore).failed_with("No answer from 127.0.1.2, 127.0.1.3, where the old cluster could");
    fleet.succeeds(1, &format!("{restore} --old-machines-are-off"));

    fleet.start([2, 3]);
    for number in [2, 3] {
        assert!(TcpStream::connect((host(number), fleet.ports[0])).is_err(), "{}", fleet.logs());
        fleet.says(1, "machines list", &format!("127.0.1.{number} has set data aside"));
    }
    fleet.says(2, "status", "Healthy");
    has(&fleet, 4, "saved");
}

#[test]
fn no_restore_goes_on_beside_servers_whose_supervisors_are_frozen() {
    let fleet = with_backup(2);
    [2, 3].into_iter().for_each(|number| fleet.running[&number].signal(Signal::STOP));
    fleet
        .run(1, &format!("{RESTORE} --copies 1 --old-machines-are-off"))
        .failed_with("The supervisors of 127.0.1.2, 127.0.1.3 do not answer, but servers still run there");
    has(&fleet, 1, "later");
    [2, 3].into_iter().for_each(|number| fleet.running[&number].signal(Signal::CONT));
}

#[test]
fn a_restore_names_what_is_missing_and_changes_nothing() {
    let mut fleet = with_backup(2);
    fleet.hidden = vec![4];
    fleet.start([4, 5]);
    super::mistakes::open_only_the_supervisors_port(&fleet, 4);
    let _other_program = TcpListener::bind((host(5), fleet.ports[1] + 20)).unwrap();
    let (code, said) = fleet.run(1, &format!("{RESTORE} #1 #4 #5"));
    let peer = fleet.ports[1];
    let closed = format!("127.0.1.1 does not reach 127.0.1.4:{}, 127.0.1.4:{}", peer + 10, peer + 20);
    let taken = format!("127.0.1.5: group 2 cannot listen on 127.0.1.5:{}", peer + 20);
    assert!(code == 1 && said.contains(&closed) && said.contains(&taken), "{said}");
    has(&fleet, 1, "later");

    // Without names, the machines that were never added get nothing.
    fleet.succeeds(1, RESTORE);
    assert_eq!(fleet.counts(1, "groups"), [(1, 2), (2, 2), (3, 2), (4, 0), (5, 0)].into());
    has(&fleet, 2, "saved");

    // One silent machine is no majority. But beside a lost disk, it may be where the groups were recovered.
    fleet.kill(3);
    fleet.wipe(2);
    fleet.start([2]);
    fleet.run(1, &format!("{RESTORE} --copies 2")).failed_with("No answer from 127.0.1.3, where the old");
}

#[test]
fn a_restore_needs_a_right_clock_and_the_memory_to_verify_the_backup_needs_preloading() {
    let fleet = with_backup(1);
    let run_with = |preload: Preload<'_>, line: &str| {
        let mut command = fleet.command(1, line);
        preload.add_to(&mut command);
        let output = command.output().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
    };
    let (clock, meminfo) = (fleet.path("clock"), fleet.path("meminfo"));
    for seconds in ["3600", "-3600"] {
        std::fs::write(&clock, seconds).unwrap();
        run_with(Preload::SkewedClock(&clock), RESTORE).failed_with("127.0.1.2: its clock shows");
    }
    std::fs::write(&meminfo, format!("MemTotal: {} kB\nMemAvailable: {} kB\n", 16 << 20, 100 << 10)).unwrap();
    run_with(Preload::SmallMachine(&meminfo), RESTORE).failed_with("too little free memory");
    has(&fleet, 1, "later");
    let (code, said) = run_with(Preload::SmallMachine(&meminfo), &format!("{RESTORE} --ignore-size"));
    assert_eq!(code, 0, "{said}");
    has(&fleet, 1, "saved");
}

#[test]
fn an_interrupted_restore_leaves_the_old_data_or_the_new() {
    let mut fleet = with_backup(2);
    fail_at_the_second_group(&fleet, 3);
    has(&fleet, 2, "later");
    fleet.succeeds(1, "machines clean --yes");
    fleet.says(1, "status", "Healthy");

    // After the decision, the machines need neither the command nor all founders.
    let mut command = fleet.command(1, RESTORE).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(command.stdout.as_mut().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap() == "group 1 is restored"), "{}", fleet.logs());
    command.kill().unwrap();
    command.wait().unwrap();
    fleet.kill(3);
    has(&fleet, 2, "saved");
    fleet.start([3]);
    fleet.says(1, "status", "Healthy: all 2 groups.");
}

#[test]
fn two_restores_at_once_leave_one_cluster() {
    let mut fleet = with_backup(1);
    fleet.succeeds(1, "backup --out other.snap");
    fleet.start(4..=7);
    let lines = [format!("{RESTORE} #1 #4 #5"), format!("{} #2 #6 #7", RESTORE.replace("backup", "other"))];
    let commands = lines.map(|line| fleet.spawn(&mut fleet.command(3, &line)));
    let codes = commands.map(|command| command.ended().0);
    assert!(codes.contains(&Some(0)), "{codes:?}\n{}", fleet.logs());
    // A command that has failed before its decision leaves its files.
    let cleaned = try_for(SOON, || {
        let [(_, cleaned), (_, list)] = ["machines clean --yes", "machines list"].map(|it| fleet.run(3, it));
        let is_done = list.starts_with("Healthy") && (1..=7).all(|number| list.contains(&host(number)));
        if is_done { Ok(()) } else { Err(cleaned + &list) }
    });
    cleaned.unwrap_or_else(|said| panic!("{said}\n{}", fleet.logs()));
    let holders = fleet.counts(3, "groups").into_iter().filter(|(_, groups)| *groups > 0);
    let holders: Vec<usize> = holders.map(|(number, _)| number).collect();
    assert!(holders == [1, 4, 5] || holders == [2, 6, 7], "{holders:?}");
    for number in (1..=7).filter(|number| !holders.contains(number)) {
        eventually("the end of its server", || {
            let client = TcpStream::connect((host(number), fleet.ports[0])).map(Client::of);
            client.is_err()
        });
    }
    has(&fleet, holders[0], if holders[0] == 1 { "saved" } else { "later" });
}

#[test]
fn a_trial_restore_with_the_same_key_never_stops_the_cluster() {
    let mut fleet = with_backup(1);
    fleet.apart = vec![4, 5, 6];
    fleet.start([4, 5, 6]);
    fleet.succeeds(4, RESTORE);
    has(&fleet, 5, "saved");
    // The operator forgets the trial, and gives one of its machines the settings of the cluster.
    fleet.kill(4);
    fleet.apart = vec![5, 6];
    fleet.start([4]);
    fleet.run(1, "machines replace #3 #4 --yes").failed_with("belongs to another cluster");
    fleet.says(1, "machines list", "127.0.1.4 has another cluster");
    let mut client = fleet.client(2);
    assert_eq!(
        (text(&client.call(&["GET", "a"])), client.call(&["SET", "a", "1"])),
        ("later".to_owned(), ok())
    );
    assert!((1..=3).all(|number| !fleet.data(number).join("set-aside").exists()));
}

#[test]
fn a_disk_without_room_for_both_takes_the_backup_only_if_the_old_data_is_given_up_needs_namespaces() {
    in_namespaces(|| {
        let disk = super::mistakes::SmallDisk::new();
        let fleet = Fleet::plan(1);
        disk.attach(&fleet, 3);
        let fleet = fleet.founded();
        fleet.succeeds(1, "put a saved");
        fleet.succeeds(1, "backup --out backup.snap");
        // These values begin the third segment of the log, so the old data is larger than a restored
        // directory.
        let (mut client, value) = (fleet.client(1), "x".repeat(1 << 20));
        (0..13).for_each(|key| assert_eq!(client.call(&["SET", &key.to_string(), &value]), ok()));
        fleet.succeeds(1, "put a later");
        eventually("the third segment", || {
            fleet.data(3).join("log-0000000003").metadata().is_ok_and(|it| it.len() >= 16 << 20)
        });
        has(&fleet, 3, "later");
        // The backup alone would fit, but not the log that its server needs.
        disk.0.fill_but(1 << 20);
        fleet.run(1, RESTORE).failed_with("127.0.1.3: its disk has");
        disk.0.fill_but(0);
        let (code, said) = fleet.run(1, RESTORE);
        assert!(
            code == 1 && said.contains("127.0.1.3: its disk has") && said.contains("--delete-old-data"),
            "{said}"
        );
        has(&fleet, 1, "later");

        // With this obstacle, the supervisor cannot store the decision even when it has made room. That
        // interrupts the restore.
        let (obstacle, notes) =
            (fleet.data(3).join("machine/state.json.new"), fleet.data(2).join("notes.txt"));
        eventually("the obstacle", || std::fs::create_dir(&obstacle).is_ok());
        std::fs::write(notes, "of the operator").unwrap();
        let (code, said) = fleet.run(1, &format!("{RESTORE} --delete-old-data"));
        assert!(said.contains("lose their data before the backup is sent"), "{said}");
        assert!(code == 3 && said.contains("state.json cannot be written"), "{said}");
        assert!(!fleet.data(3).join("identity").exists());
        std::fs::remove_dir(obstacle).unwrap();
        fleet.succeeds(1, &advice(&fleet, "A restore has deleted the old data"));
        has(&fleet, 3, "saved");
        let set_aside = fleet.data(2).join("set-aside").read_dir().unwrap().next().unwrap().unwrap().path();
        assert!(set_aside.join("notes.txt").exists(), "only the files of the server are deleted");
        fleet.run(1, "machines restore --undo --yes").failed_with("needs its earlier data on a majority");
    });
}

#[test]
fn a_restore_waits_for_old_machines_that_cannot_promise_to_stay_stopped() {
    let mut fleet = with_backup(1);
    fleet.start([4, 5]);
    // With a directory in the place of its draft, a supervisor cannot store its state.
    for number in [2, 3] {
        let draft = fleet.data(number).join("machine/state.json.new");
        eventually("the obstacle", || std::fs::create_dir(&draft).is_ok());
    }
    let (code, said) = fleet.run(1, &format!("{RESTORE} #1 #4 #5 --timeout 8s"));
    assert!(code == 3 && said.contains("the replaced servers have not stopped on"), "{said}");
    assert!(TcpStream::connect((host(4), fleet.ports[0])).is_err());

    [2, 3].into_iter().for_each(|number| fleet.kill(number));
    let said = fleet.succeeds(1, &advice(&fleet, "--old-machines-are-off"));
    assert!(said.contains("This run continues it"), "{said}");
    has(&fleet, 4, "saved");
}
