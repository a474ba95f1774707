//! Values of 8 MiB at full load do not delay other clients. These tests count elections and
//! commands instead of time, because other tests run on the same machine.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use quorate_harness::{Client, Cluster, ok};
use quorate_resp::{Frame, encode_command};

const VALUE_BYTES: usize = 8 << 20;
/// Values on each connection, all sent at once.
const VALUES: usize = 10;
/// Terms that may begin during the test, because a busy machine pauses servers now and then. When heartbeats
/// shared one queue with up to 64 MiB of values, and loop iterations had no limit, eleven terms began.
const ELECTIONS_MAX: u64 = 3;

/// Large values that may finish while one small command waits. Three connections have two values in progress
/// each, and every server sends what it has accepted. Without a limit for each connection, 22 and more were
/// seen.
const WAITED_MAX: usize = 15;

/// Sends all values at once, then reads the answers.
fn write_large(port: u16, number: usize, done: &AtomicUsize) {
    let mut client = Client::connect(port);
    let mut sender = client.sender();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let value = vec![b'x'; VALUE_BYTES];
            let mut bytes = bytes::BytesMut::new();
            for round in 0..VALUES {
                bytes.clear();
                let key = format!("large{number}-{}", round % 2);
                encode_command(&mut bytes, &[&b"SET"[..], key.as_bytes(), &value]);
                std::io::Write::write_all(&mut sender, &bytes).unwrap();
            }
        });
        for _ in 0..VALUES {
            assert_eq!(client.receive(), Some(ok()));
            done.fetch_add(1, Ordering::Relaxed);
        }
    });
}

/// Sends small writes and reads one after the other until all large values are written. Returns the most
/// large values that finished during one of them.
fn write_small(port: u16, number: usize, done: &AtomicUsize) -> usize {
    let mut client = Client::connect(port);
    let key = format!("small{number}");
    let mut waited_max = 0;
    let mut length = 0;
    loop {
        let before = done.load(Ordering::Relaxed);
        if before == 3 * VALUES {
            return waited_max;
        }
        length += 1;
        assert_eq!(client.call(&["APPEND", &key, "x"]), Frame::Integer(length));
        let between = done.load(Ordering::Relaxed);
        assert_eq!(client.call(&["STRLEN", &key]), Frame::Integer(length));
        let after = done.load(Ordering::Relaxed);
        waited_max = waited_max.max(between - before).max(after - between);
    }
}

#[test]
fn large_values_at_full_load_delay_no_other_client() {
    // On a busy machine this may take long, which is no error.
    let cluster = Cluster::start_with(3, &["--request-timeout", "60s", "--election-hold", "60s"]);
    let before = cluster.term();
    let done = AtomicUsize::new(0);
    let begun = Instant::now();
    let ports: Vec<u16> = cluster.plans.iter().map(|plan| plan.port).collect();
    let waited: Vec<usize> = std::thread::scope(|scope| {
        let done = &done;
        let large = ports
            .iter()
            .enumerate()
            .map(|(number, port)| scope.spawn(move || write_large(*port, number, done)));
        let large: Vec<_> = large.collect();
        let small = ports.iter().enumerate();
        let small = small.map(|(number, port)| scope.spawn(move || write_small(*port, number, done)));
        let small: Vec<_> = small.collect();
        let large: Vec<_> = large.into_iter().map(std::thread::ScopedJoinHandle::join).collect();
        if large.iter().any(Result::is_err) {
            done.store(3 * VALUES, Ordering::Relaxed);
        }
        assert!(large.iter().all(Result::is_ok), "a large write failed");
        small.into_iter().map(|small| small.join().unwrap()).collect()
    });
    let elections = cluster.term() - before;
    let total = 3 * VALUES;
    println!(
        "{total} values of {VALUE_BYTES} bytes in {} ms, {waited:?} of them during one small command, {elections} elections",
        begun.elapsed().as_millis()
    );
    assert!(elections <= ELECTIONS_MAX, "{elections} elections");
    assert!(waited.iter().all(|waited| *waited <= WAITED_MAX), "{waited:?}");
}
