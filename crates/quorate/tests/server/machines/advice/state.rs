//! The problems of the replicated state, and of a certificate.

use std::fs;
use std::sync::Arc;

use quorate_basis::file_disk::FileDisk;
use quorate_harness::{Fleet, bulk, eventually, ok, text, wait_closely};
use quorate_raft::{Entry, NodeId, Payload};
use quorate_resp::Frame;
use quorate_storage::{DataDirectory, DirectoryConfig, Incarnation, SEGMENT_BYTES_DEFAULT};

use super::{Caused, Operator};
use crate::failures::quarantine::{ended_twice, write};

pub(super) const CAUSED: Caused =
    Caused { repaired: &["write-held", "wrong-state"], undone: &["certificate-expires", "sessions-full"] };

/// A key of database 2, which is in group 1.
const KEY: &str = "b";
const SESSIONS_AT_ONCE: usize = 250;

#[test]
fn status_leads_out_of_a_wrong_state_and_warns_of_sessions_and_certificates() {
    let mut operator = Operator::of(Fleet::plan(2));
    founds_with_a_certificate_that_expires(&mut operator);
    // Meanwhile, machine 2 reads its new certificate.
    applies_a_wrong_entry(&mut operator);
    crashes_in_a_write(&mut operator);
    leaves_sessions_open(&mut operator);
    operator.has_met(&CAUSED);
}

fn founds_with_a_certificate_that_expires(operator: &mut Operator) {
    let fleet = &mut operator.fleet;
    fleet.start([1, 3]);
    let [short, long] = [1, 100].map(|days| {
        fleet.succeeds(
            1,
            &format!("certs issue 2 --names #2 --cluster-key etc/cluster.key --days {days} --out {days}"),
        );
        fleet.path(&days.to_string())
    });
    fleet.settings = format!("client-certs = \"{}\"\n", short.display());
    fleet.start([2]);
    fleet.settings.clear();
    fleet.succeeds(1, "machines bootstrap");
    operator.reads("certificate-expires", "on 127.0.1.2 (groups 1, 2): the certificate of --client-certs");
    for file in ["tls.crt", "tls.key"] {
        fs::copy(long.join(file), short.join(file)).unwrap();
    }
}

/// Bad memory has changed an entry before machine 3 has stored it, so a restart does not help.
fn applies_a_wrong_entry(operator: &mut Operator) {
    let mut client = operator.fleet.client(1);
    client.call_all(&["SELECT 2", &format!("SET {KEY} original")]);
    eventually("the value on machine 3", || {
        let mut server = operator.server(3, 1);
        server.call(&["SELECT", "2"]) == ok() && server.call(&["GET", KEY]) == bulk("original")
    });
    let node = NodeId::new(operator.server(3, 1).number("raft_id")).unwrap();
    let data = operator.fleet.data(3).join("group-1");
    operator.stops(3);
    let config = DirectoryConfig {
        node,
        fresh_incarnation: Incarnation(1),
        segment_bytes: SEGMENT_BYTES_DEFAULT,
        memory_bytes: u64::MAX,
    };
    let mut directory = DataDirectory::open(Arc::new(FileDisk::open(&data).unwrap()), &config).unwrap();
    let entries: Vec<Entry> = directory.restored.entries.iter().map(with_flipped_bit).collect();
    directory.wal.append(None, &entries).unwrap();
    directory.wal.sync().unwrap();
    drop(directory);
    operator.switches_on(3);

    eventually("the comparison of the digests", || operator.has(3, 1, "wrong-state"));
    let line = operator.reads("wrong-state", &format!("stop the service, move {} away", data.display()));
    operator.stops(3);
    fs::rename(&data, operator.fleet.path("examined")).unwrap();
    operator.fleet.start([3]);
    operator.runs("wrong-state", &line);
    operator.sees_health();
}

fn with_flipped_bit(entry: &Entry) -> Entry {
    let Payload::Data(data) = &entry.payload else { return entry.clone() };
    let mut data = data.to_vec();
    if let Some(at) = memchr::memmem::find(&data, b"original") {
        data[at] ^= 1;
    }
    Entry { position: entry.position, payload: Payload::Data(data.into()) }
}

/// The servers would skip the write by themselves if machine 3 could be asked.
fn crashes_in_a_write(operator: &mut Operator) {
    let mut client = operator.server(1, 1);
    client.call_all(&["SELECT 2"]);
    let place = write(&mut client, KEY);
    eventually("the write on all machines", || {
        [2, 3].into_iter().all(|number| operator.server(number, 1).number("raft_applied") >= place.index.0)
    });
    for number in [1, 2, 3] {
        operator.fleet.kill(number);
    }
    for number in [1, 2, 3] {
        ended_twice(&operator.fleet.data(number).join("group-1"), place);
    }
    [1, 2].into_iter().for_each(|number| operator.switches_on(number));
    eventually("the quarantine", || operator.has(1, 1, "write-held") && operator.has(2, 1, "write-held"));
    operator.follows("write-held", "have promised not to run it: 127.0.1.3.");
    operator.fleet.start([3]);
    operator.sees_health();
}

/// One address may open 25,000 sessions through one server, which warns at nine tenths.
fn leaves_sessions_open(operator: &mut Operator) {
    let (mut client, mut sessions) = (operator.server(1, 2), Vec::new());
    let mut open = || {
        (0..SESSIONS_AT_ONCE).for_each(|_| client.send(&["SESSION", "OPEN"]));
        let replies = (0..SESSIONS_AT_ONCE).map(|_| client.receive().unwrap());
        sessions.extend(replies.filter(|it| !matches!(it, Frame::Error(_))).map(|it| text(&it)));
    };
    wait_closely("the warning", || {
        open();
        operator.has(1, 2, "sessions-full").then_some(())
    });
    operator.reads("sessions-full", "on 127.0.1.1 (group 2): clients at 127.0.0.1 have opened 2");
    wait_closely("fewer sessions", || {
        for session in sessions.split_off(sessions.len() - SESSIONS_AT_ONCE / 5) {
            client.call(&["SESSION", "CLOSE", &session]);
        }
        (!operator.has(1, 2, "sessions-full")).then_some(())
    });
    operator.sees_health();
}
