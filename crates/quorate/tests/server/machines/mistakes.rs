//! Moves to and from machines that are only half there.

use std::io;
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use quorate_harness::{Client, Fleet, Outcome, Server, host, in_namespaces, wait_closely};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use super::{Shop, payments};
use crate::limits::capacity::Mounted;

/// Lets connections through to the supervisor of a hidden machine, and to none of its servers.
pub(super) fn open_only_the_supervisors_port(fleet: &Fleet, number: usize) {
    let port = fleet.ports[1] + 1;
    let listener = TcpListener::bind((host(number), port)).unwrap();
    std::thread::spawn(move || {
        for outer in listener.incoming().flatten() {
            let Ok(inner) = TcpStream::connect((format!("127.0.2.{number}"), port)) else { continue };
            for (from, to) in [(&outer, &inner), (&inner, &outer)] {
                let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                std::thread::spawn(move || {
                    (io::copy(&mut from, &mut to), to.shutdown(std::net::Shutdown::Both))
                });
            }
        }
    });
}

/// A disk of 64 MiB. It must be dropped after the machine that uses it.
pub(super) struct SmallDisk(pub(super) Mounted, TempDir);

impl SmallDisk {
    pub(super) fn new() -> Self {
        let directory = TempDir::new().unwrap();
        Self(Mounted::new(directory.path(), 64 << 20), directory)
    }

    /// Puts the data directory of this machine on the disk.
    pub(super) fn attach(&self, fleet: &Fleet, number: usize) {
        std::fs::create_dir(self.1.path().join("data")).unwrap();
        std::os::unix::fs::symlink(self.1.path().join("data"), fleet.data(number)).unwrap();
    }
}

#[test]
fn no_group_is_created_on_or_moved_to_a_machine_that_cannot_take_it() {
    let mut fleet = Fleet::plan(2);
    (fleet.hidden, fleet.settings) = (vec![4], "zone = \"zone-{half}\"\n".to_owned());
    fleet.start(1..=4);
    open_only_the_supervisors_port(&fleet, 4);
    let closed = format!("does not reach 127.0.1.4:{}", fleet.ports[1] + 10);
    fleet.run(1, "machines bootstrap #4 --copies 4").failed_with(&closed);
    let said = fleet.succeeds(1, "machines bootstrap");
    assert!(said.contains("127.0.1.2, 127.0.1.3 are in the same zone, zone-1"), "{said}");
    fleet.run(1, "machines replace #3 #4 --yes").failed_with(&closed);
    assert!(fleet.children(4).keys().eq([&0]), "only its proxy runs");
    assert!(!fleet.succeeds(1, "machines list").contains("leaving"));

    // No resolver is asked for a label of this length.
    let typo = format!("machines replace #3 {} --timeout 1s", "x".repeat(64));
    fleet.run(1, &typo).failed_with("has no address: check its spelling");

    fleet.start([5]);
    let (code, said) = fleet.run(1, "machines replace #1 #5");
    assert!(code == 1 && said.contains("so its loss stops group 1, 2"), "{said}");
}

#[test]
fn a_machine_with_a_full_disk_is_replaced_and_gets_no_group_needs_namespaces() {
    in_namespaces(|| {
        let disks = [3, 5].map(|number| (number, SmallDisk::new()));
        let mut fleet = Fleet::plan(2);
        disks.iter().for_each(|(number, disk)| disk.attach(&fleet, *number));
        fleet = fleet.founded();
        let shop = Shop::open(fleet.proxy(1, &[]));
        fleet.start([4, 5]);
        disks.iter().for_each(|(_, disk)| disk.0.fill_but(0));
        fleet.run(1, "machines replace #3 #5 --yes").failed_with("127.0.1.5: its disk is full");
        assert!(
            fleet.succeeds(1, "machines replace #3 #4 --yes").contains("127.0.1.3 holds no group any more")
        );
        // When the command ends, the new servers have applied their logs.
        let status: Value = serde_json::from_str(&fleet.succeeds(1, "status --json")).unwrap();
        assert!(!status.to_string().contains("replaying"), "{status}");
        shop.close();
    });
}

#[test]
fn a_move_ends_if_only_the_leader_makes_progress() {
    let mut fleet = Fleet::bootstrap(2);
    let shop = Shop::open(fleet.proxy(1, &[]));
    fleet.start([4]);
    let command = fleet.spawn(&mut fleet.command(1, "machines replace #3 #4 --yes"));
    let (group, frozen) = freeze_a_new_server(&fleet, 4, &command);
    // The time for which that command was stopped would count towards its timeout.
    drop(command);
    let (code, said) = fleet.run(1, "machines replace #3 #4 --yes --timeout 5s");
    kill_process(frozen, Signal::CONT).unwrap();
    let address = format!("no answer from 127.0.1.4:{}", fleet.ports[1] + 10 * u16::from(group));
    assert!(code == 1 && said.contains(&address) && said.contains("no progress for 5 s"), "{said}");
    shop.close();
}

/// Freezes a new server of this machine before it replaces machine 3, so that its move stays under way.
/// Returns the server's group and process.
pub(super) fn freeze_a_new_server(fleet: &Fleet, number: usize, command: &Server) -> (u8, Pid) {
    let mut last = 0;
    loop {
        let (group, server) = wait_closely("a new server", || {
            fleet.children(number).pop_last().filter(|(group, _)| *group > last)
        });
        command.signal(Signal::STOP);
        let is_in_time = join_frozen(fleet, number, group, server);
        command.signal(Signal::CONT);
        if is_in_time {
            return (group, server);
        }
        last = group;
    }
}

/// Freezes the server when its leader has heard it, and makes it a member. The command would be too slow for
/// that: a leader forgets a silent server after five seconds, and a new leader has never heard it. Returns
/// false if a request of the command was still on its way, and has let the server join before.
fn join_frozen(fleet: &Fleet, number: usize, group: u8, server: Pid) -> bool {
    let list = || -> Value {
        wait_closely("a leader", || {
            serde_json::from_str(&fleet.run(1, &format!("members list --group {group} --json")).1).ok()
        })
    };
    let row = |list: &Value, kind: &str, number: usize| {
        let is_there = |row: &&Value| {
            row["address"].as_str().is_some_and(|it| it.starts_with(&format!("{}:", host(number))))
        };
        list[kind].as_array().unwrap().iter().find(is_there).cloned()
    };
    loop {
        wait_closely("a server that its leader has heard", || {
            let list = list();
            row(&list, "waiting", number).or_else(|| row(&list, "members", number))
        });
        kill_process(server, Signal::STOP).unwrap();
        let mut now = list();
        let is_late = row(&now, "members", number).is_some();
        while let (false, Some(new)) = (is_late, row(&now, "waiting", number)) {
            let [old, id] = [&row(&now, "members", 3).unwrap(), &new].map(|row| row["id"].to_string());
            let replace = ["MEMBERS", "REPLACE", &old, &id, new["address"].as_str().unwrap()];
            let port = fleet.ports[0] + 10 * u16::from(group);
            // Only the leader accepts it.
            for stream in (1..=3).filter_map(|number| TcpStream::connect((host(number), port)).ok()) {
                Client::of(stream).try_call(&replace);
            }
            now = list();
            if row(&now, "members", number).is_some() {
                return true;
            }
        }
        kill_process(server, Signal::CONT).unwrap();
        if is_late {
            return false;
        }
    }
}

fn copy_disk(fleet: &Fleet, from: usize, to: usize) {
    assert!(
        Command::new("cp").arg("-a").args([fleet.data(from), fleet.data(to)]).status().unwrap().success()
    );
}

#[test]
fn the_disk_of_a_machine_under_another_name_never_takes_its_place() {
    let mut fleet = Fleet::bootstrap(2);
    let shop = Shop::open(fleet.proxy(1, &[]));
    fleet.kill(3);
    copy_disk(&fleet, 3, 4);
    fleet.start([3, 4]);
    fleet.says(1, "machines list", "127.0.1.4 has a copy of the disk of 127.0.1.3");
    assert_eq!(fleet.counts(1, "groups"), [(1, 2), (2, 2), (3, 2), (4, 0)].into());
    assert!(fleet.children(4).keys().eq([&0]), "only its proxy runs");

    // Without the original, this is a machine whose address has changed.
    fleet.kill(3);
    fleet.says(1, "machines list", "`quorate machines replace 127.0.1.3 127.0.1.4`");
    fleet.succeeds(1, "machines replace #3 #4 --yes");
    fleet.says(1, "status", "Healthy: all 2 groups.");
    let paid = shop.close().to_string();
    assert_eq!(payments(&mut fleet.client(4)), [paid.clone(), paid]);
}

/// Regression: the operator opened only the ports for servers, and the proxies then reached no group.
#[test]
fn a_refusal_names_the_closed_ports_for_clients_too() {
    let mut fleet = Fleet::plan(2);
    fleet.hidden = vec![4];
    fleet.start(1..=3);
    fleet.settings = format!("advertise = \"127.0.2.4:{}\"\n", fleet.ports[0]);
    fleet.start([4]);
    open_only_the_supervisors_port(&fleet, 4);
    let (code, said) = fleet.run(1, "machines bootstrap #4 --copies 4");
    assert!(code == 1 && said.contains("ports for servers") && said.contains("ports for clients"), "{said}");
}
