//! Many connections and slow ones must not cost the server or other clients much.

use std::time::{Duration, Instant};

use quorate_harness::{Client, Server, bulk, ok};
use quorate_resp::Frame;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the limit of open files as far as possible, and returns it.
fn raise_file_limit() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum });
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

#[test]
fn ten_thousand_idle_connections() {
    // Fewer if the system does not allow that many files.
    let count = usize::try_from(raise_file_limit().saturating_sub(200).min(10_000)).unwrap();
    let server = Server::alone(&[]);
    let before = server.number("used_memory_rss");
    let mut idle: Vec<Client> = Vec::with_capacity(count);
    for _ in 0..count {
        let mut client = server.client();
        assert_eq!(client.call(&["PING"]), Frame::simple("PONG"));
        idle.push(client);
    }
    let mut client = server.client();
    let after = client.number("used_memory_rss");
    let each = (after.saturating_sub(before)) / count as u64;
    println!("{count} idle connections, {each} bytes each");
    assert!(each < 8_192, "{each} bytes each");
    let begun = Instant::now();
    for number in 0..100 {
        assert_eq!(client.call(&["SET", "k", &number.to_string()]), ok());
    }
    println!("100 writes among them in {} ms", begun.elapsed().as_millis());
    assert!(begun.elapsed() < Duration::from_secs(10));
    // The first and the last connection still work.
    for at in [0, count - 1] {
        assert_eq!(idle[at].call(&["GET", "k"]), bulk("99"));
    }
}

#[test]
fn a_slow_reader_does_not_delay_others() {
    const VALUE_BYTES: usize = 4 << 20;
    const READS: usize = 500;
    let server = Server::alone(&[]);
    let value = "x".repeat(VALUE_BYTES);
    let mut client = server.client();
    assert_eq!(client.call(&["SET", "big", &value]), ok());
    let before = client.number("used_memory_rss");
    let mut slow = server.client();
    for _ in 0..READS {
        slow.send(&["GET", "big"]);
    }
    // The client asks for two gigabytes and reads nothing.
    let begun = Instant::now();
    for number in 0..200 {
        assert_eq!(client.call(&["SET", "k", &number.to_string()]), ok());
    }
    println!("200 writes beside a slow reader in {} ms", begun.elapsed().as_millis());
    let after = client.number("used_memory_rss");
    println!("{before} bytes before, {after} bytes with the slow reader");
    assert!(after < before + (64 << 20), "{before} bytes before, {after} after");
    for _ in 0..READS {
        let Some(Frame::Bulk(bytes)) = slow.receive() else { panic!("no value") };
        assert!(bytes.len() == VALUE_BYTES);
    }
}
