//! `HAProxy` with the settings in `deploy/haproxy.cfg`.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use quorate_harness::{Client, Process, Server, free_port, pause, try_for, wait_for};
use tempfile::TempDir;

/// After this time without an address, `HAProxy` gives up a server, unless its settings say otherwise.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(30);

/// A DNS server. All names have the address 127.0.0.N, or do not exist if that is 0.
fn dns(last_byte: Arc<AtomicU8>) -> u16 {
    /// Type, class, TTL in seconds, and length of an address.
    const ADDRESS: [u8; 12] = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4];
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let port = socket.local_addr().unwrap().port();
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((_, client)) = socket.recv_from(&mut query) {
            // The name ends with an empty part, and its type and class follow.
            let end = 12 + query[12..].iter().position(|byte| *byte == 0).unwrap() + 5;
            let last_byte = last_byte.load(Ordering::Relaxed);
            let has_address = last_byte > 0 && query[end - 3] == 1;
            let mut answer = query[..end].to_vec();
            (answer[2], answer[3]) = (0x85, if last_byte > 0 { 0x80 } else { 0x83 });
            answer[6..12].fill(0);
            if has_address {
                answer[7] = 1;
                answer.extend(ADDRESS);
                answer.extend([127, 0, 0, last_byte]);
            }
            let _ = socket.send_to(&answer, client);
        }
    });
    port
}

/// Starts `HAProxy` with one server, as the file says for servers without TLS and passwords. Returns its
/// port, too.
fn start(directory: &Path, server: &str, dns: u16) -> (Process, u16) {
    let port = free_port();
    let settings = include_str!("../../../../../deploy/haproxy.cfg").lines();
    let settings: Vec<String> = settings
        .filter(|line| !line.contains("ssl") && !line.contains("AUTH"))
        .filter(|line| !["user ", "group ", "chroot "].iter().any(|word| line.trim().starts_with(word)))
        .filter(|line| !line.contains("host2:") && !line.contains("host3:"))
        .map(|line| {
            line.replace("parse-resolv-conf", &format!("nameserver here 127.0.0.1:{dns}"))
                .replace("127.0.0.1:6379", &format!("127.0.0.1:{port}"))
                .replace("host1:6379", server)
        })
        .collect();
    let file = directory.join("haproxy.cfg");
    std::fs::write(&file, settings.join("\n") + "\n").unwrap();
    let mut haproxy = Command::new("haproxy");
    haproxy.args(["-db", "-f"]).arg(&file).stdout(Stdio::null()).stderr(Stdio::null());
    (Process::spawn_as(&mut haproxy), port)
}

/// A server at 127.0.0.N that answers health checks, and all else with N.
fn numbered_server(last_byte: u8, port: u16) -> u16 {
    let listener = TcpListener::bind((Ipv4Addr::new(127, 0, 0, last_byte), port)).unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            std::thread::spawn(move || {
                let mut bytes = [0; 512];
                while let Ok(1..) = stream.read(&mut bytes) {
                    let answer = if bytes.starts_with(b"EXISTS") { 0 } else { last_byte };
                    let _ = stream.write_all(format!(":{answer}\r\n").as_bytes());
                }
            });
        }
    });
    port
}

#[test]
fn haproxy_follows_a_server_that_gets_another_address() {
    let directory = TempDir::new().unwrap();
    let server_port = numbered_server(2, 0);
    numbered_server(3, server_port);
    let last_byte = Arc::new(AtomicU8::new(2));
    let dns = dns(last_byte.clone());
    let (_haproxy, port) = start(directory.path(), &format!("moving.test:{server_port}"), dns);
    let reaches = |expected: u8| {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
        stream.write_all(b"PING\r\n").ok()?;
        let mut answer = [0; 4];
        stream.read_exact(&mut answer).ok()?;
        (answer == format!(":{expected}\r\n").as_bytes()).then_some(())
    };
    wait_for("the old address", || reaches(2));
    last_byte.store(3, Ordering::Relaxed);
    let moved = try_for(Duration::from_secs(20), || reaches(3).ok_or("still at the old address"));
    assert_eq!(moved, Ok(()));
}

#[test]
fn haproxy_keeps_servers_whose_names_are_only_in_the_file_of_hosts() {
    let directory = TempDir::new().unwrap();
    let server = Server::alone(&[]);
    let begun = Instant::now();
    let dns = dns(Arc::new(AtomicU8::new(0)));
    let (_haproxy, port) = start(directory.path(), &format!("localhost:{}", server.port), dns);
    let ping = || Client::try_connect(port)?.try_call(&["PING"]);
    wait_for("HAProxy", ping);
    let mut answers = true;
    while answers && begun.elapsed() < FORGOTTEN_AFTER + Duration::from_secs(8) {
        answers = ping().is_some();
        (0..20).for_each(|_| pause());
    }
    assert!(answers, "no server is left after {:?}", begun.elapsed());
}
