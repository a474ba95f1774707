//! The problems that a broken disk or a wrong clock causes. A disk that hangs also holds the states that
//! otherwise end before `status` sees them.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_harness::{Fleet, Over, Preload, eventually, host, ok, wait_long, wait_until};
use rustix::process::{Signal, kill_process};

use super::{Caused, Operator};

pub(super) const CAUSED: Caused = Caused {
    repaired: &[],
    undone: &[
        "clock-wrong",
        "cannot-catch-up",
        "replaying",
        "loading",
        "log-damaged",
        "snapshot-failed",
        "disk-slow",
        "no-leader",
    ],
};
pub(super) const BY_FAST_WRITERS: Caused = Caused { repaired: &[], undone: &["writes-paced"] };

/// Values of this size and number exceed the 32 MiB of the log that stay in memory, even if a crash loses the
/// 8 MiB that a follower may not have written yet.
const VALUE_BYTES: usize = 500_000;
const VALUES: usize = 90;
/// The client then writes twice as fast as a slow disk reads.
const WRITE_EVERY: Duration = Duration::from_millis(500);

/// Three machines whose disks can get faults. The clock of machine 3 is wrong while the file `clock` exists.
fn with_fragile_disks(paces_writes: bool) -> Operator {
    let mut fleet = Fleet::plan(2);
    let clock = fleet.path("clock");
    for number in [1, 2, 3] {
        // No snapshot shortens the log. Machine 2 wins no election, because writes would wait for its replay.
        let timeout = if number == 2 { "2s" } else { "250ms" };
        fleet.settings = format!(
            "log-max = \"512MiB\"\nspread-leaders = false\nelection-timeout = \"{timeout}\"\n\
             pace-writes = {paces_writes}\n"
        );
        fleet.write_settings(number);
        let mut command = fleet.command(number, "serve");
        let disk = Preload::BrokenDisk(&fleet.path(&format!("disk-{number}"))).add_to(&mut command);
        if number == 3 {
            let clock = Preload::SkewedClock(&clock).add_to(&mut command);
            command.env("LD_PRELOAD", format!("{disk}:{clock}"));
        }
        let machine = fleet.spawn(&mut command);
        fleet.running.insert(number, machine);
    }
    fleet.succeeds(1, "machines bootstrap");
    Operator::of(fleet)
}

#[test]
fn status_names_each_fault_of_a_disk_or_a_clock_until_it_is_over_needs_preloading() {
    // Pacing would let the slow server catch up.
    let mut operator = with_fragile_disks(false);
    let clock = operator.fleet.path("clock");
    fs::write(&clock, "").unwrap();
    operator.reads("clock-wrong", "on 127.0.1.3 (groups 1, 2): the clock of this machine is");
    fs::remove_file(&clock).unwrap();
    operator.sees_health();

    stops_an_election(&mut operator);
    // Meanwhile, the servers forget their slow syncs, which takes ten seconds.
    falls_behind(&mut operator, WRITE_EVERY, |operator| {
        // The server compares two periods of five seconds.
        wait_long("a backlog that grows", || operator.has(2, 1, "cannot-catch-up").then_some(()));
        operator.reads_all(&[
            ("cannot-catch-up", "(group 1): 127.0.1.2 is too slow to catch up"),
            ("replaying", "on 127.0.1.2 (group 1): this server applies its log"),
        ]);
    });
    reads_a_damaged_log(&mut operator);
    operator.has_met(&CAUSED);
}

#[test]
fn status_names_the_pace_of_writers_until_a_server_has_caught_up_needs_preloading() {
    let mut operator = with_fragile_disks(true);
    falls_behind(&mut operator, WRITE_EVERY / 5, |operator| {
        operator.reads("writes-paced", "(group 1): clients may write only");
    });
    operator.has_met(&BY_FAST_WRITERS);
}

/// Replaces the faults of the disks of these machines, without a moment in which the file is empty.
fn set_faults(fleet: &Fleet, numbers: &[usize], faults: &str) {
    for number in numbers {
        fs::write(fleet.path("faults"), faults).unwrap();
        fs::rename(fleet.path("faults"), fleet.path(&format!("disk-{number}"))).unwrap();
    }
}

/// Kills a server of group 1, which its supervisor starts again.
fn crash(fleet: &Fleet, number: usize) {
    kill_process(fleet.children(number)[&1], Signal::KILL).unwrap();
}

fn leads(operator: &Operator, number: usize) -> bool {
    operator.server(number, 1).info("raft_role") == "leader"
}

/// A server must store its vote before it sends the vote, and syncs its data directory when it starts.
fn stops_an_election(operator: &mut Operator) {
    set_faults(&operator.fleet, &[1, 2, 3], "syncs-hang");
    let leader = [1, 2].into_iter().find(|number| leads(operator, *number)).unwrap_or(3);
    crash(&operator.fleet, leader);
    let loading = format!("on {} (group 1): reading the data directory", host(leader));
    operator.reads_all(&[("no-leader", "(group 1): no leader"), ("loading", &loading)]);
    // Each machine with a slow disk has a line of its own.
    operator.fleet.says(1, "status", "\ndisk-slow on 127.0.1.");
    operator.seen.insert("disk-slow");
    set_faults(&operator.fleet, &[1, 2, 3], "");
    eventually("a group that serves", || operator.fleet.run(1, "status").0 == 0);
}

/// Machine 2 restarts, and reads its log more slowly than a client writes, until `meanwhile` returns.
fn falls_behind(operator: &mut Operator, write_every: Duration, meanwhile: impl FnOnce(&mut Operator)) {
    // The proxy repeats a write if the leader changes. Database 2 is in group 1.
    let (mut client, value) = (operator.fleet.client(1), "v".repeat(VALUE_BYTES));
    assert_eq!(client.call(&["SELECT", "2"]), ok());
    (0..VALUES).for_each(|_| assert_eq!(client.call(&["SET", "k", &value]), ok()));
    // Only the leader is sure to know that all writes are committed.
    let commits = [1, 2, 3].map(|number| operator.server(number, 1).number("raft_commit"));
    let written = commits.into_iter().max().unwrap();
    eventually("the log on machine 2", || operator.server(2, 1).number("raft_applied") >= written);
    set_faults(&operator.fleet, &[2], "reads-are-slow");
    crash(&operator.fleet, 2);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _over = Over(&is_over);
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                let next = Instant::now() + write_every;
                client.call(&["SET", "k", &value]);
                wait_until(next);
            }
        });
        meanwhile(operator);
    });
    set_faults(&operator.fleet, &[2], "");
    operator.sees_health();
}

/// An archiver asks for the beginning of the log. The damage lasts until a snapshot succeeds.
fn reads_a_damaged_log(operator: &mut Operator) {
    set_faults(&operator.fleet, &[1], "reads-are-wrong snapshots-fail");
    eventually("a read of the log", || {
        operator.server(1, 1).call(&["BACKUP", "LOG", "0", "0", "1000", "0"]);
        operator.has(1, 1, "log-damaged")
    });
    operator.reads_all(&[
        ("log-damaged", "on 127.0.1.1 (group 1): the log in"),
        ("snapshot-failed", "(group 1): the last snapshot failed"),
    ]);
    set_faults(&operator.fleet, &[1], "");
    operator.sees_health();
}
