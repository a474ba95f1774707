//! Clients must not notice on which thread their socket is. `./check --all` also runs the tests of order,
//! limits, TLS and shutdown with socket threads.

use std::io::Write;
use std::net::Shutdown;
use std::thread::scope;

use bytes::BytesMut;
use quorate_harness::{Client, Plan, Server, eventually, ok};
use quorate_keyspace::mix;
use quorate_resp::encode_command;
use tempfile::TempDir;

/// More than the first thread takes.
const CLIENTS: u64 = 80;
const COMMANDS: usize = 150;
/// `K` is a key of the client, `V` a value. No command blocks: that would end a client which has closed its
/// sending side.
const LINES: [&str; 16] = [
    "set K V",
    "set K V get",
    "append K V",
    "get K",
    "mget K K K",
    "incr K",
    "del K",
    "rpush K V",
    "lrange K -2 -1",
    "echo V",
    "unknown",
    "multi",
    "exec",
    "select 1",
    "client reply skip",
    "ping",
];
/// Around the sizes at which values are copied, and at which a client pauses.
const LENGTHS: [u64; 8] = [0, 0, 0, 0, 0, 200, 16_380, 66_000];

struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 += 1;
        (mix(self.0) % end as u64) as usize
    }
}

fn server_with(threads: &str, directory: &TempDir) -> Server {
    let plan = Plan::alone(&directory.path().join(threads)).with_flags(&["--socket-threads", threads]);
    let server = plan.start_serving();
    assert_eq!(server.info("quorate_socket_threads"), threads);
    server
}

/// Some pipelines end within a command, and some with an error of the protocol.
fn pipeline(client: u64) -> Vec<u8> {
    let (mut random, mut bytes) = (Random(client << 32), BytesMut::new());
    for _ in 0..COMMANDS {
        let line = LINES[random.below(LINES.len())];
        let word = |word| match word {
            "K" => format!("{client}:{}", random.below(4)),
            "V" => "1".repeat(LENGTHS[random.below(LENGTHS.len())] as usize + random.below(9)),
            word => word.to_owned(),
        };
        encode_command(&mut bytes, &line.split(' ').map(word).collect::<Vec<_>>());
    }
    let ends: [&[u8]; 4] = [b"", b"ping\r\n", b"*2\r\n$4\r\necho\r\n$9\r\nhalf", b"*1\r\nwrong\r\n"];
    [&bytes, ends[random.below(ends.len())]].concat()
}

/// Everything that each client gets. `seed` decides where the pipelines are cut.
fn answers(server: &Server, seed: u64) -> Vec<Vec<u8>> {
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| server.client()).collect();
    // A client gets its thread with its first byte.
    clients.iter_mut().for_each(|client| assert_eq!(client.call(&["SELECT", "0"]), ok()));
    scope(|scope| {
        let talk = |(number, mut client): (u64, Client)| {
            let mut sender = client.sender();
            scope.spawn(move || {
                let (mut random, all) = (Random(seed + (number << 32)), pipeline(number));
                let mut rest = &all[..];
                while !rest.is_empty() {
                    let most = [3, 100, 100_000][random.below(3)];
                    let piece = rest.split_off(..rest.len().min(1 + random.below(most))).unwrap();
                    sender.write_all(piece).unwrap();
                }
                // After an error of the protocol, the server may have closed the connection.
                let _ = sender.shutdown(Shutdown::Write);
            });
            scope.spawn(move || client.receive_raw_bytes())
        };
        let readers: Vec<_> = (0..).zip(clients).map(talk).collect();
        readers.into_iter().map(|reader| reader.join().unwrap()).collect()
    })
}

#[test]
fn random_pipelines_give_the_same_bytes_with_and_without_threads() {
    let directory = TempDir::new().unwrap();
    let without = answers(&server_with("0", &directory), 1_000);
    let with = answers(&server_with("2", &directory), 2_000_000);
    for (number, (without, with)) in without.iter().zip(with).enumerate() {
        assert!(without.len() > COMMANDS, "client {number} has received only {} bytes", without.len());
        let first = without.iter().zip(&with).position(|(one, other)| one != other);
        assert!(
            *without == with,
            "client {number}: {} and {} bytes, differing at {first:?}",
            without.len(),
            with.len()
        );
    }
}

/// Clients that have sent the beginning of a command, and leave many answers unread.
fn burdens(server: &Server) -> Vec<Client> {
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| server.client()).collect();
    assert_eq!(clients[0].call(&["SET", "large", &"x".repeat(1 << 20)]), ok());
    for client in &mut clients {
        client.send_raw("get large\r\n".repeat(12).as_bytes());
        client.send_raw(format!("*2\r\n$4\r\necho\r\n$200000\r\n{}", "x".repeat(100_000)).as_bytes());
    }
    let mut observer = server.client();
    let mut used = || observer.number("mem_clients_normal");
    eventually("the memory of all clients", || used() > CLIENTS * 100_000);
    clients
}

#[test]
fn clients_that_were_killed_use_no_memory() {
    let directory = TempDir::new().unwrap();
    let server = server_with("2", &directory);
    let mut last = server.client();
    let mut used_alone = |command: &[&str]| {
        last.call(command);
        eventually("the end of the other clients", || last.info("connected_clients") == "1");
        last.info("mem_clients_normal")
    };
    let before = used_alone(&["PING"]);
    let mut clients = burdens(&server);
    // Some go by themselves, while answers are on the way to their thread.
    clients.truncate(clients.len() / 2);
    assert_eq!(used_alone(&["CLIENT", "KILL", "TYPE", "normal"]), before);
}

#[test]
fn a_server_stops_although_the_clients_of_its_threads_do_not_read() {
    let directory = TempDir::new().unwrap();
    let server = server_with("2", &directory);
    let _clients = burdens(&server);
    assert!(server.stop().success());
}
