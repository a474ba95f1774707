//! The proxy and the client libraries check a server before they use it: it must belong to their cluster, and
//! gets no password in clear if it demands TLS.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use quorate_client::{Config, Login, blocking};
use quorate_harness::{
    Client, Dialogue, Fleet, Outcome as _, Plan, Server, assert_says, bulk, eventually, host, run_merged,
    text,
};
use quorate_resp::Frame;
use redis::Commands as _;

use super::javascript_library::{NEWEST, node};
use super::python_library::VERSIONS;
use crate::security::client_tls::Certificates;
use crate::support::programs::python;

/// As in `one_write.py` and `one_write.cjs`.
const RETRY_FOR: Duration = Duration::from_secs(3);
const PASSWORD: &str = "sw0rdfish";

/// The client libraries for Python (blocking and with asyncio), JavaScript and Rust.
struct Libraries {
    python: Dialogue,
    javascript: Dialogue,
    rust: blocking::Redis,
}

impl Libraries {
    fn start(servers: &str, password: Option<&str>) -> Self {
        let [python, javascript] = [python(&[VERSIONS[2]], "one_write.py"), node(NEWEST, "one_write.cjs")]
            .map(|mut program| Dialogue::start(program.arg(servers).args(password)));
        let login = password.map(|password| Login { user: "default".into(), password: password.into() });
        let rust = blocking::Redis::with_config(Config { login, ..Config::new([servers]) }).unwrap();
        Self { python, javascript, rust: rust.retry_for(RETRY_FOR) }
    }

    /// Each library increments a counter of its own. Returns the results or errors.
    ///
    /// The blocking Rust client notices only with a command that its connection has ended. So it reads first,
    /// or its write would be in doubt after a restore.
    fn increment(&mut self) -> [String; 4] {
        self.python.say("");
        self.javascript.say("javascript");
        let in_rust = self
            .rust
            .exists("rust")
            .and_then(|_: bool| self.rust.incr("rust", 1))
            .map_or_else(|error| error.to_string(), |n: u64| n.to_string());
        [self.python.line(), self.python.line(), self.javascript.line(), in_rust]
    }
}

fn cluster_id(server: &Server) -> String {
    let map: serde_json::Value =
        serde_json::from_str(&text(&server.client().call(&["GROUP", "MAP"]))).unwrap();
    map["groups"]["1"]["cluster"].as_str().unwrap().to_owned()
}

/// A server that starts without its disk founds a new, empty cluster.
#[test]
fn no_relay_continues_on_another_cluster() {
    let ((_disk, plan), (_other_disk, other)) = (Plan::temporary(), Plan::temporary());
    let server = plan.start_serving();
    let proxy = Server::proxy(&plan.address(), &["--wait", "3s"]);
    let (mut libraries, mut client) = (Libraries::start(&plan.address(), None), proxy.client());
    assert_eq!(libraries.increment(), ["1"; 4]);
    client.call_all(&["SET balance 100"]);
    let first = cluster_id(&server);

    server.kill();
    let empty = Plan { data: other.data, ..plan.clone() }.start_serving();
    let second = cluster_id(&empty);
    let mut newcomer = proxy.client();
    client.send(&["GET", "balance"]);
    newcomer.send(&["SET", "balance", "0"]);
    let errors = libraries.increment();
    for error in errors.into_iter().chain([&mut client, &mut newcomer].map(|it| text(&it.receive().unwrap())))
    {
        assert_says(&error, &[&first, &second, "restart the program"]);
    }
    assert_eq!(empty.client().call(&["KEYS", "*"]), Frame::Array(Vec::new()));

    empty.kill();
    let _server = plan.start_serving();
    eventually("the first cluster", || client.call(&["GET", "balance"]) == bulk("100"));
    assert_eq!(libraries.increment(), ["2"; 4]);
}

#[test]
fn relays_follow_a_restore_and_its_undo_on_supervised_machines() {
    follow_a_restore(1);
}

#[test]
fn relays_follow_a_restore_and_its_undo_in_a_sharded_cluster() {
    follow_a_restore(2);
}

fn follow_a_restore(groups: u8) {
    let fleet = Fleet::bootstrap(groups);
    fleet.succeeds(1, "put a saved");
    fleet.succeeds(1, "backup --out backup.snap");
    fleet.succeeds(1, "put a later");
    let proxy = fleet.proxy(1, &[]);
    let has = |value| {
        eventually(value, || {
            let client = Client::try_connect(proxy.port);
            client.and_then(|mut client| client.try_call(&["GET", "a"])) == Some(bulk(value))
        });
    };
    let mut libraries = Libraries::start(&format!("{}:{}", host(1), fleet.ports[0]), None);
    assert_eq!(libraries.increment(), ["1"; 4]);
    has("later");
    fleet.succeeds(1, "machines restore --from backup.snap --yes");
    has("saved");
    assert_eq!(libraries.increment(), ["1"; 4]);
    fleet.succeeds(1, "machines restore --undo --yes");
    has("later");
    assert_eq!(libraries.increment(), ["2"; 4]);
}

/// Returns an address that leads to this server, and all bytes that clients send to that address.
fn tapped(server: &Server) -> (String, Arc<Mutex<Vec<u8>>>) {
    let (listener, heard) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(Mutex::new(Vec::new())));
    let (address, target, all) =
        (listener.local_addr().unwrap().to_string(), server.address(), heard.clone());
    thread::spawn(move || {
        for mut near in listener.incoming().flatten() {
            let (Ok(mut far), all) = (TcpStream::connect(&target), all.clone()) else { return };
            let (mut from, mut to) = (far.try_clone().unwrap(), near.try_clone().unwrap());
            thread::spawn(move || (std::io::copy(&mut from, &mut to).is_ok(), to.shutdown(Shutdown::Write)));
            thread::spawn(move || {
                let mut bytes = [0; 4_096];
                while let Ok(count @ 1..) = near.read(&mut bytes) {
                    all.lock().unwrap().extend_from_slice(&bytes[..count]);
                    // The server closes the connection after its refusal.
                    let _ = far.write_all(&bytes[..count]);
                }
            });
        }
    });
    (address, heard)
}

#[test]
fn no_password_leaves_in_clear_for_a_server_that_demands_tls() {
    let (certificates, (_disk, plan)) = (Certificates::create(), Plan::temporary());
    let server =
        plan.with_flags(&["--cluster-key", &certificates.path("cluster.key"), "--require-tls"]).start();
    let (address, heard) = tapped(&server);
    let file = certificates.path("password");
    std::fs::write(&file, PASSWORD).unwrap();
    let (login, backup) = (["--user", "admin", "--password-file", &file], certificates.path("backup"));

    Libraries::start(&address, Some(PASSWORD))
        .increment()
        .iter()
        .for_each(|error| assert_says(error, &["TLS"]));
    for words in [&["status"][..], &["get", "a"], &["members", "list"], &["backup", "--out", &backup]] {
        run_merged(&[words, &["--servers", &address, "--timeout", "1s"], &login].concat(), b"")
            .failed_with("TLS");
    }
    let listen = certificates.path("socket");
    run_merged(&[&["proxy", "--servers", &address, "--listen", &listen][..], &login].concat(), b"")
        .failed_with("TLS");
    // A proxy without a login would pass on the passwords of applications.
    run_merged(&["proxy", "--servers", &address, "--listen", &listen], b"").failed_with("Add --ca");

    let heard = String::from_utf8_lossy(&heard.lock().unwrap()).into_owned();
    assert!(heard.contains("GROUP") && !heard.contains(PASSWORD), "{heard}");
}
