//! Clients that encrypt their connections, on the same port as others.

use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_harness::{
    Client, Cluster, Outcome, Plan, Server, bulk, eventually, ok, run, run_merged, succeeds, text,
};
use quorate_resp::Frame;
use redis::Commands;
use tempfile::TempDir;

use crate::support::programs::{self, IOREDIS, NODE_REDIS, REDIS_PY, node_packages, python, script};

/// The key of a cluster, and what its clients need.
pub(crate) struct Certificates {
    directory: TempDir,
}

impl Certificates {
    pub(crate) fn create() -> Self {
        let certificates = Self { directory: TempDir::new().unwrap() };
        let key = certificates.path("cluster.key");
        succeeds(&["certs", "init", &key]);
        let (status, ca, _) = run(&["certs", "ca", "--cluster-key", &key], b"");
        assert!(status == 0 && !ca.contains("PRIVATE"), "{ca}");
        std::fs::write(certificates.path("ca.crt"), ca).unwrap();
        let client = certificates.path("client");
        succeeds(&["certs", "client", "alice", "--cluster-key", &key, "--out", &client]);
        certificates
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    /// The flags with which `quorate` connects as a client.
    fn flags(&self) -> [String; 4] {
        ["--ca".to_owned(), self.path("ca.crt"), "--cert".to_owned(), self.path("client")]
    }
}

/// Runs `quorate` as a client of the cluster. Returns its exit code and all output.
fn quorate(cluster: &Cluster, words: &[&str], flags: &[String]) -> (i32, String) {
    let servers = ["--servers".to_owned(), cluster.addresses()];
    let all: Vec<&str> =
        words.iter().copied().chain(servers.iter().chain(flags).map(String::as_str)).collect();
    run_merged(&all, b"")
}

/// Runs `redis-cli` with TLS.
fn redis_cli(port: u16, certificates: &Certificates, with_identity: bool, words: &[&str]) -> String {
    let mut command = Command::new("redis-cli");
    command.args(["-p", &port.to_string(), "--tls", "--cacert", &certificates.path("ca.crt")]);
    if with_identity {
        command.args(["--cert", &certificates.path("client/tls.crt")]);
        command.args(["--key", &certificates.path("client/tls.key")]);
    }
    let output = command.args(words).output().unwrap();
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
fn one_port_serves_both_kinds_of_clients() {
    let certificates = Certificates::create();
    let cluster = Cluster::start_with(3, &["--cluster-key", &certificates.path("cluster.key")]);
    let port = cluster.plans[1].port;
    assert_eq!(redis_cli(port, &certificates, false, &["SET", "k", "v"]), "OK\n");
    assert_eq!(cluster.server(2).client().call(&["GET", "k"]), bulk("v"));
    let info = redis_cli(port, &certificates, false, &["INFO", "clients"]);
    assert!(info.contains("quorate_encrypted_clients:1\r"), "{info}");
    eventually("the end of that client", || cluster.server(1).info("quorate_encrypted_clients") == "0");
    let ca = &certificates.flags()[..2];
    assert_eq!(quorate(&cluster, &["append", "k", "w"], ca), (0, "2\n".to_owned()));
    quorate(&cluster, &["status"], ca).succeeded_with("servers are up");
    // Another authority, and a name that is not in the certificate.
    let stranger = Certificates::create();
    let refused = redis_cli(port, &stranger, false, &["PING"]);
    assert!(refused.contains("certificate verify failed"), "{refused}");
    quorate(&cluster, &["get", "k", "--timeout", "1s"], &["--ca".to_owned(), stranger.path("ca.crt")])
        .failed_with("no valid certificate from");
    cluster.server(1).has_logged("no connection to client");
}

#[test]
fn clients_must_encrypt_and_identify_themselves_if_the_server_asks_for_it() {
    let certificates = Certificates::create();
    let (key, ca) = (certificates.path("cluster.key"), certificates.path("ca.crt"));
    let cluster = Cluster::plan(3, &["--cluster-key", &key, "--client-ca", &ca]);
    let _servers: Vec<_> = cluster.plans.iter().map(Plan::start).collect();
    let port = cluster.plans[0].port;
    let mut plain = Client::connect(port);
    plain.send(&["SET", "k", "stolen"]);
    assert!(text(&plain.receive().unwrap()).contains("use TLS (rediss://)"));
    assert_eq!(plain.receive(), None);
    // With TLS 1.3, the client learns only at its first read that its certificate is missing.
    let refused = redis_cli(port, &certificates, false, &["SET", "k", "stolen"]);
    assert!(!refused.contains("OK"), "{refused}");
    let (status, log) = quorate(&cluster, &["get", "k", "--timeout", "1s"], &certificates.flags()[..2]);
    assert_eq!(status, 1, "{log}");
    let answers = [("put k v", "OK"), ("get k", "v"), ("members list", "leader"), ("status", "are up")];
    for (words, answer) in answers {
        let words: Vec<&str> = words.split(' ').collect();
        let (status, out) = quorate(&cluster, &words, &certificates.flags());
        assert!(status == 0 && out.contains(answer), "{words:?}: {out}");
    }
    assert_eq!(redis_cli(port, &certificates, true, &["GET", "k"]), "v\n");

    let (port, client) = (port.to_string(), certificates.path("client"));
    let arguments = [&port, &ca, &client];
    assert_eq!(programs::run(python(&[REDIS_PY], "tls.py").args(arguments)), "redis-py ok\n");
    // Other tests install each of these packages alone.
    let both = std::env::join_paths([IOREDIS, NODE_REDIS].map(|package| node_packages(&[package]))).unwrap();
    let mut node = Command::new("node");
    assert_eq!(
        programs::run(node.env("NODE_PATH", both).arg(script("tls.cjs")).args(arguments)),
        "node ok\n"
    );
    redis_rs(&port, Path::new(&ca), &PathBuf::from(client));
}

fn redis_rs(port: &str, ca: &Path, identity: &Path) {
    let read = |path: PathBuf| std::fs::read(path).unwrap();
    let client_tls = redis::ClientTlsConfig {
        client_cert: read(identity.join("tls.crt")),
        client_key: read(identity.join("tls.key")),
    };
    let certificates =
        redis::TlsCertificates { client_tls: Some(client_tls), root_cert: Some(read(ca.to_owned())) };
    let client = redis::Client::build_with_tls(format!("rediss://127.0.0.1:{port}"), certificates).unwrap();
    let mut connection = client.get_connection().unwrap();
    let () = connection.set("redis-rs", "v").unwrap();
    assert_eq!(connection.get::<_, String>("redis-rs").unwrap(), "v");
}

/// A client that starts the handshake and then says nothing delays no one.
#[test]
fn unfinished_handshakes_delay_no_one() {
    let server = Server::alone(&[]);
    let mut halves: Vec<_> = (0..200).map(|_| server.client()).collect();
    for half in &mut halves {
        half.send_raw(&[0x16, 3, 1, 2, 0, 1]);
    }
    let mut client = server.client();
    assert_eq!(client.call(&["SET", "k", "v"]), ok());
    assert_eq!(client.call(&["PING"]), Frame::simple("PONG"));
    // Not a handshake at all.
    let mut broken = server.client();
    broken.send_raw(&[0x16; 100]);
    broken.receive_raw_bytes();
    assert_eq!(client.call(&["GET", "k"]), bulk("v"));
}
