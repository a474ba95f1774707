//! The peer port admits only servers that prove that they belong to the cluster.

use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_harness::{Cluster, Outcome, Plan, Server, eventually, ok, run, succeeds};
use tempfile::TempDir;

use crate::support::greetings::Greeting;
use crate::support::peer_tls::{self, issue_into, read_all, shared_key};

#[track_caller]
fn new_key(directory: &Path, name: &str) -> PathBuf {
    let key = directory.join(name);
    run(&["certs", "init", key.to_str().unwrap()], b"").succeeded_with("--cluster-key");
    assert_eq!(key.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    key
}

/// Connects with the certificate in a directory, greets as node 2 of the cluster, and returns the server's
/// answer.
fn greet_from(plan: &Plan, server: &Server, directory: &Path) -> Vec<u8> {
    let cluster = u128::from_str_radix(&server.info("quorate_cluster"), 16).unwrap();
    let mut peer = peer_tls::connect_from(plan.peer_port, directory);
    // The server may have refused the certificate already.
    let _ = peer.write_all(&Greeting::new(2, 1, cluster).encode());
    read_all(&mut peer)
}

#[test]
fn only_servers_of_the_cluster_are_heard() {
    let directory = TempDir::new().unwrap();
    let plan = Plan::alone(&directory.path().join("data"));
    let server = plan.start_serving();
    let foreign = new_key(directory.path(), "foreign.key");
    let at = |name: &str| directory.path().join(name);
    issue_into(&at("foreign"), 2, &foreign, &[]);
    // Another certificate of the right authority, for example that of a client.
    issue_into(&at("client"), 2, &shared_key(), &["--peer-name", "client.example"]);
    issue_into(&at("three"), 3, &shared_key(), &[]);
    issue_into(&at("two"), 2, &shared_key(), &[]);
    // The stranger would not trust this server either. Here it does, so that only the server can refuse.
    std::fs::copy(at("two").join("ca.crt"), at("foreign").join("ca.crt")).unwrap();
    for (certificate, reason) in [
        ("foreign", "UnknownIssuer"),
        ("client", "client.example"),
        ("three", "it says that it is node 2, but its certificate belongs to another server"),
    ] {
        let refused = || server.number("quorate_peer_connections_refused");
        let before = refused();
        let answer = greet_from(&plan, &server, &at(certificate));
        assert!(certificate == "three" || answer.is_empty(), "{certificate}: {answer:?}");
        assert_eq!(refused(), before + 1, "{certificate}");
        // The server logs at most one refusal a second.
        eventually(reason, || {
            let is_logged = server.log().contains(reason);
            if !is_logged {
                greet_from(&plan, &server, &at(certificate));
            }
            is_logged
        });
    }
    let mut peer = peer_tls::connect_from(plan.peer_port, &at("two"));
    let cluster = u128::from_str_radix(&server.info("quorate_cluster"), 16).unwrap();
    peer.write_all(&Greeting::new(2, 1, cluster).encode()).unwrap();
    eventually("the server that is allowed", || !server.info("quorate_peer_versions").is_empty());
}

/// The certificates come from outside. They are replaced by those of another authority while the cluster
/// runs.
#[test]
fn an_authority_is_replaced_without_a_restart() {
    let directory = TempDir::new().unwrap();
    let keys = [new_key(directory.path(), "old.key"), new_key(directory.path(), "new.key")];
    let of = |at: usize| directory.path().join(format!("certs-{at}"));
    let mut cluster = Cluster::plan(3, &[]);
    for (at, plan) in cluster.plans.iter_mut().enumerate() {
        issue_into(&of(at), plan.id, &keys[0], &[]);
        plan.flags = vec!["--peer-certs".to_owned(), of(at).display().to_string()];
    }
    cluster.start_all();
    cluster.leader();
    // First, all servers trust both authorities. Then they get certificates of the new one.
    let texts = keys.map(|key| std::fs::read_to_string(key).unwrap());
    let both = directory.path().join("both.key");
    for order in [[0, 1], [1, 0]] {
        let renewals =
            |cluster: &Cluster, at: usize| cluster.server(at).log().matches("read the certificates").count();
        let before = [0, 1, 2].map(|at| renewals(&cluster, at));
        std::fs::write(&both, order.map(|at| &*texts[at]).concat()).unwrap();
        for (at, plan) in cluster.plans.iter().enumerate() {
            let draft = directory.path().join("draft");
            issue_into(&draft, plan.id, &both, &[]);
            for file in ["ca.crt", "tls.key", "tls.crt"] {
                std::fs::rename(draft.join(file), of(at).join(file)).unwrap();
            }
            std::fs::remove_dir(draft).unwrap();
        }
        for (at, before) in before.into_iter().enumerate() {
            eventually("the new certificates", || renewals(&cluster, at) > before);
        }
        // A server that comes back gets in.
        let at = cluster.leader();
        cluster.take(at).stop();
        cluster.restart(at);
        cluster.server(at).serving();
        assert_eq!(cluster.server(at).client().call(&["SET", "k", "v"]), ok());
    }
}

#[test]
fn a_certificate_that_expires_soon_is_reported() {
    let directory = TempDir::new().unwrap();
    let key = new_key(directory.path(), "cluster.key");
    let certificates = directory.path().join("certs");
    issue_into(&certificates, 1, &key, &["--days", "5"]);
    let mut plan = Plan::alone(&directory.path().join("data"));
    plan.flags = vec!["--peer-certs".to_owned(), certificates.display().to_string()];
    let server = plan.start_serving();
    server.has_logged("the certificate of --peer-certs expires");
    assert!(server.info("quorate_notice").contains("the certificate of --peer-certs expires"));
}

#[test]
fn certificates_that_others_would_refuse_are_refused_at_the_start() {
    let directory = TempDir::new().unwrap();
    let key = new_key(directory.path(), "cluster.key");
    let at = |name: &str| directory.path().join(name);
    issue_into(&at("named"), 1, &key, &["--peer-name", "other.example"]);
    issue_into(&at("mixed"), 1, &key, &[]);
    issue_into(&at("foreign"), 1, &new_key(directory.path(), "foreign.key"), &[]);
    std::fs::copy(at("foreign").join("ca.crt"), at("mixed").join("ca.crt")).unwrap();
    for (certificates, reason) in [
        ("missing", "tls.crt"),
        ("named", "does not contain the name server.quorate.internal"),
        ("mixed", "the certificate of this server is invalid"),
    ] {
        let mut plan = Plan::alone(&at("data"));
        plan.flags = vec!["--peer-certs".to_owned(), at(certificates).display().to_string()];
        let (status, log) = plan.refused();
        assert!(status == 1 && log.contains(reason), "{certificates}: {log}");
    }
    let (status, _, err) = run(&["certs", "init", key.to_str().unwrap()], b"");
    assert!(status == 1 && err.contains("cannot create"), "an existing key stays as it is: {err}");
}

#[test]
fn the_key_of_this_machine_is_private() {
    let directory = TempDir::new().unwrap();
    let start = |plan: &Plan| plan.spawn_as(plan.command().env("XDG_STATE_HOME", directory.path()));
    let plan = Plan::alone(&directory.path().join("data"));
    let mut server = start(&plan);
    server.ready(1);
    let key = directory.path().join("quorate/loopback.key");
    assert_eq!(key.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    server.stop();
    std::fs::set_permissions(&key, PermissionsExt::from_mode(0o644)).unwrap();
    let (status, log) = start(&plan).ended();
    assert!(status == Some(1) && log.contains(&format!("run `chmod 600 {}`", key.display())), "{log}");
}

/// Python 3.13 and later check certificates as strictly.
#[test]
fn certificates_are_valid_by_the_letter() {
    let directory = TempDir::new().unwrap();
    let at = |name: &str| directory.path().join(name).display().to_string();
    let key = at("key");
    succeeds(&["certs", "init", &key]);
    let (_, ca, _) = run(&["certs", "ca", "--cluster-key", &key], b"");
    std::fs::write(at("ca"), ca).unwrap();
    for issue in [["issue", "1"], ["client", "alice"]] {
        let out = at(issue[0]);
        succeeds(&["certs", issue[0], issue[1], "--cluster-key", &key, "--out", &out]);
        let verified = Command::new("openssl")
            .args(["verify", "-x509_strict", "-CAfile", &at("ca"), &format!("{out}/tls.crt")])
            .output()
            .unwrap();
        assert!(verified.status.success(), "{verified:?}");
    }
}

#[test]
fn unusable_keys_are_named_with_the_remedy() {
    let directory = TempDir::new().unwrap();
    let openssl = |arguments: &str, out: &Path| {
        let status =
            Command::new("openssl").args(arguments.split(' ')).arg("-out").arg(out).output().unwrap();
        assert!(status.status.success(), "{status:?}");
    };
    for (arguments, remedy) in [
        ("genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-521", "the curve P-256 or P-384"),
        ("genpkey -algorithm RSA -aes256 -pass pass:secret", "is encrypted: remove its password"),
    ] {
        let certificates = directory.path().join("certs");
        std::fs::create_dir_all(&certificates).unwrap();
        openssl(arguments, &certificates.join("tls.key"));
        openssl(
            "req -x509 -newkey rsa:2048 -nodes -keyout /dev/null -subj /CN=x",
            &certificates.join("tls.crt"),
        );
        let mut plan = Plan::alone(&directory.path().join("data"));
        plan.flags = vec!["--peer-certs".to_owned(), certificates.display().to_string()];
        let (_, refusal) = plan.refused();
        assert!(refusal.contains(remedy), "{refusal}");
    }
}
