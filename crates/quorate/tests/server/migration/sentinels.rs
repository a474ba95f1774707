//! Applications that ask a Redis Sentinel for their server follow the cutover to the cluster without a
//! change.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use quorate_harness::{
    Client, Cluster, Outcome, Plan, Preload, Redis, Server, bulk, eventually, free_port, ok, pause, run,
    succeeds, text, wait_for,
};
use quorate_resp::Frame;
use tempfile::TempDir;

use crate::migration::live::{start_import, take_over};
use crate::security::client_tls::Certificates;
use crate::support::programs::{self, IOREDIS, REDIS_PY, node, python, script};

/// A Redis Sentinel that watches one master.
struct Sentinel {
    port: u16,
    _redis: Redis,
}

impl Sentinel {
    /// `more` has further lines of its settings.
    fn start(master: u16, more: &str) -> Self {
        let settings = format!(
            "sentinel monitor main 127.0.0.1 {master} 2\n\
             sentinel down-after-milliseconds main 1000\nsentinel failover-timeout main 5000\n{more}"
        );
        let redis = Redis::sentinel(&settings);
        Self { port: redis.port, _redis: redis }
    }

    /// Several that know each other.
    fn start_all(master: u16, more: &str) -> Vec<Self> {
        let all: Vec<_> = (0..3).map(|_| Self::start(master, more)).collect();
        for sentinel in &all {
            let mut client = Client::connect(sentinel.port);
            eventually("the other Sentinels", || {
                let others = client.call(&["SENTINEL", "SENTINELS", "main"]);
                matches!(others, Frame::Array(others) if others.len() == 2)
            });
        }
        all
    }

    /// The flags that the Sentinel reports for its master, such as `master` or `s_down,master`.
    fn flags(&self) -> String {
        flags(&Client::connect(self.port).call(&["SENTINEL", "MASTER", "main"]))
    }

    /// The flags that the Sentinel reports for each replica.
    fn flags_of_replicas(&self) -> Vec<String> {
        let replicas = Client::connect(self.port).call(&["SENTINEL", "REPLICAS", "main"]);
        let Frame::Array(replicas) = replicas else { panic!("{replicas:?}") };
        replicas.iter().map(flags).collect()
    }

    #[track_caller]
    fn finds_its_master(&self) {
        eventually("its master", || self.flags() == "master");
    }
}

fn flags(entry: &Frame) -> String {
    let Frame::Array(fields) = entry else { panic!("{entry:?}") };
    let words: Vec<String> = fields.iter().map(text).collect();
    words.chunks(2).find(|pair| pair[0] == "flags").expect("flags")[1].clone()
}

/// The server that a Sentinel names.
fn named_by(sentinel: u16) -> Option<u16> {
    let answer = Client::try_connect(sentinel)?.try_call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main"])?;
    let Frame::Array(address) = answer else { return None };
    text(&address[1]).parse().ok()
}

/// Counts on the server that the Sentinel names. Returns how often that was confirmed.
fn count(sentinel: u16, stops: &AtomicBool) -> i64 {
    let mut confirmed = 0;
    while !stops.load(Ordering::Relaxed) {
        let Some(mut client) = named_by(sentinel).and_then(Client::try_connect) else { continue };
        while let Some(Frame::Integer(_)) = client.try_call(&["INCR", "n"]) {
            confirmed += 1;
            if stops.load(Ordering::Relaxed) {
                break;
            }
            pause();
        }
    }
    confirmed
}

#[test]
fn applications_follow_their_sentinels() {
    let (redis, mut cluster) = (Redis::start_as("repl-diskless-sync-delay 0"), Cluster::start(3));
    let (source, servers) = (redis.url(), cluster.addresses());
    let sentinels = Sentinel::start_all(redis.port, "");
    let stops = Arc::new(AtomicBool::new(false));
    let counters: Vec<_> = sentinels
        .iter()
        .map(|Sentinel { port, .. }| {
            let (port, stops) = (*port, Arc::clone(&stops));
            thread::spawn(move || count(port, &stops))
        })
        .collect();
    let import = start_import(&[&source, "--servers", &servers]);
    let sentinel = format!("redis://127.0.0.1:{}", sentinels[1].port);
    take_over(&[&source, "--servers", &servers, "--sentinel", &sentinel]);
    drop(import);

    let first = cluster.plans[0].port;
    let mut ours = Client::connect(first);
    let read = |client: &mut Client| text(&client.call(&["GET", "n"])).parse::<i64>().unwrap();
    let before = read(&mut ours);
    eventually("the applications", || read(&mut ours) > before + 10);
    stops.store(true, Ordering::Relaxed);
    let confirmed: i64 = counters.into_iter().map(|counter| counter.join().unwrap()).sum();
    assert_eq!(read(&mut ours), confirmed);

    // The Sentinels find another server when the named server dies.
    for sentinel in &sentinels {
        assert_eq!(named_by(sentinel.port), Some(first));
        let mut client = Client::connect(sentinel.port);
        eventually("the other servers", || {
            let replicas = client.call(&["SENTINEL", "REPLICAS", "main"]);
            matches!(replicas, Frame::Array(replicas) if replicas.len() == 2)
        });
    }
    cluster.take(0).kill();
    for sentinel in &sentinels {
        let next = wait_for("another server", || named_by(sentinel.port).filter(|port| *port != first));
        assert_eq!(Client::connect(next).call(&["SET", "n", "0"]), ok());
    }
}

/// A Sentinel that comes back later would lead the other Sentinels back to the source.
#[test]
fn a_sentinel_that_is_away_prevents_the_switch() {
    let (redis, cluster) = (Redis::start(), Cluster::start(1));
    let (source, servers) = (redis.url(), cluster.addresses());
    let mut sentinels = Sentinel::start_all(redis.port, "");
    drop(sentinels.pop());
    let sentinel = format!("redis://127.0.0.1:{}", sentinels[0].port);
    let switch = |sentinel: &str| {
        run(&["import", "--switch", &source, "--servers", &servers, "--sentinel", sentinel], b"")
    };
    switch(&sentinel).failed_with("all Sentinels must change together. Start redis://");
    // A Sentinel that watches other servers.
    let other = Sentinel::start(free_port(), "");
    switch(&format!("redis://127.0.0.1:{}", other.port))
        .failed_with("does not watch the source. Its masters: main");
    assert_eq!(redis.client().call(&["SET", "a", "1"]), ok());
    assert_eq!(named_by(sentinels[0].port), Some(redis.port));
}

#[test]
fn only_administrators_say_what_sentinels_see() {
    let cluster = Cluster::start(1);
    let mut admin = cluster.server(0).client();
    assert_eq!(admin.call(&["CLIENT", "SETNAME", "sentinel-1-cmd"]), ok());
    let forged = admin.call(&["REPLICAOF", "a\r\nrole:master", "1"]);
    assert!(text(&forged).contains("Invalid master host"), "{forged:?}");
    let rules = ["ACL", "SETUSER", "bob", "on", "nopass", "~*", "&*", "+@all", "-@dangerous"];
    assert_eq!(admin.call(&rules), ok());
    let mut bob = cluster.server(0).client();
    assert_eq!(bob.call(&["AUTH", "bob", "x"]), ok());
    assert_eq!(bob.call(&["CLIENT", "SETNAME", "sentinel-2-cmd"]), ok());
    let refused = bob.call(&["REPLICAOF", "h", "1"]);
    assert!(text(&refused).starts_with("NOPERM "), "{refused:?}");
}

/// Lets only this user log in.
fn protect(server: &Server) {
    let mut admin = server.client();
    admin.call_all(&["ACL SETUSER admin on >secret ~* &* +@all", "ACL SETUSER default off"]);
}

/// Waits until this number of Sentinels has logged in.
#[track_caller]
fn log_in(server: &Server, sentinels: usize) {
    let mut admin = server.client();
    assert_eq!(admin.call(&["AUTH", "admin", "secret"]), ok());
    eventually("the Sentinels", || {
        let clients = text(&admin.call(&["CLIENT", "LIST"]));
        let is_in = |client: &&str| client.contains("-cmd ") && client.contains(" user=admin ");
        clients.lines().filter(is_in).count() == sentinels
    });
}

/// A Sentinel logs in once for each connection. If the login failed and the connection stayed, each `PING`
/// would fail, too.
#[test]
fn sentinels_find_a_server_that_was_loading_when_they_logged_in_needs_preloading() {
    let directory = TempDir::new().unwrap();
    let plan = Plan::alone(&directory.path().join("data"));
    let server = plan.start();
    protect(&server);
    // With less time, it would soon connect again in any case.
    let settings = "sentinel auth-user main admin\nsentinel auth-pass main secret\nsentinel down-after-milliseconds main 3000\n";
    let sentinel = Sentinel::start(plan.port, settings);
    sentinel.finds_its_master();
    server.stop();
    eventually("the Sentinel to miss it", || sentinel.flags().contains("s_down"));
    // The server loads for some seconds, because each sync takes half a second.
    let slow = directory.path().join("slow");
    fs::write(&slow, "").unwrap();
    let server = plan.start_with(Preload::SlowDisk(&slow));
    fs::remove_file(&slow).unwrap();
    log_in(&server, 1);
    sentinel.finds_its_master();
}

#[test]
fn sentinels_log_in_to_a_cluster_whose_servers_restart() {
    let (redis, mut cluster) =
        (Redis::start_as("requirepass one\nrepl-diskless-sync-delay 0"), Cluster::start(3));
    protect(cluster.server(0));
    let sentinels = Sentinel::start_all(redis.port, "sentinel auth-pass main one\n");
    let directory = TempDir::new().unwrap();
    let password = directory.path().join("password");
    fs::write(&password, "secret").unwrap();
    let (source, servers) = (format!("redis://:one@127.0.0.1:{}", redis.port), cluster.addresses());
    let login = ["--user", "admin", "--password-file", password.to_str().unwrap()];
    let arguments = [&[&*source, "--servers", &servers], &login[..]].concat();
    let import = start_import(&arguments);
    let one = format!("redis://127.0.0.1:{}", sentinels[0].port);
    take_over(&[&["--sentinel", &one], &arguments[..]].concat());
    drop(import);
    let all_see_all = || {
        for sentinel in &sentinels {
            sentinel.finds_its_master();
            eventually("both replicas", || sentinel.flags_of_replicas() == ["slave", "slave"]);
        }
    };
    all_see_all();
    for at in 0..3 {
        cluster.take(at).stop();
        cluster.restart(at);
        log_in(cluster.server(at), 3);
        all_see_all();
    }
}

/// Without the others, a server does not know the users yet.
#[test]
fn a_login_that_cannot_be_checked_yet_ends_the_connection() {
    let mut cluster = Cluster::start(3);
    protect(cluster.server(0));
    cluster.kill_all();
    cluster.restart(0);
    for login in
        [&["AUTH", "admin", "secret"][..], &["AUTH", "secret"], &["HELLO", "2", "AUTH", "admin", "secret"]]
    {
        let mut client = cluster.server(0).client();
        let refusal = text(&client.call(login));
        assert!(refusal.starts_with("CLUSTERDOWN "), "{login:?}: {refusal}");
        assert_eq!(client.receive(), None, "{login:?}");
    }
    cluster.restart(1);
    eventually("the login", || cluster.server(0).client().call(&["AUTH", "admin", "secret"]) == ok());
    let mut client = cluster.server(0).client();
    client.is_refused(&["AUTH", "admin", "wrong"], "WRONGPASS ");
    assert_eq!(client.call(&["AUTH", "admin", "secret"]), ok(), "the connection stays");
}

/// Applications connect to the cluster as to their Sentinels.
#[test]
fn a_cluster_that_applications_cannot_use_does_not_take_over() {
    let (redis, certificates, directory) = (Redis::start(), Certificates::create(), TempDir::new().unwrap());
    let (key, ca) = (certificates.path("cluster.key"), certificates.path("ca.crt"));
    let mut plan = Plan::alone(directory.path());
    plan.flags = ["--cluster-key", &key, "--require-tls"].map(str::to_owned).to_vec();
    let server = plan.start();
    let source = redis.url();
    let sentinel = Sentinel::start(redis.port, "");
    sentinel.finds_its_master();
    let (servers, one) = (plan.address(), format!("redis://127.0.0.1:{}", sentinel.port));
    let switch = |more: &[&str]| {
        let arguments = ["import", "--switch", &source, "--servers", &servers, "--sentinel", &one];
        run(&[&arguments[..], more].concat(), b"")
    };
    switch(&["--ca", &ca]).failed_with("without --require-tls");
    server.stop();
    // The cutover is also refused if applications connect without a login.
    plan.flags.pop();
    let server = plan.start_serving();
    protect(&server);
    switch(&[]).failed_with("NOAUTH ");
    assert_eq!(redis.client().call(&["SET", "a", "1"]), ok());
    assert_eq!(named_by(sentinel.port), Some(redis.port));
}

/// Applications that encrypt their connections to Sentinels do the same with the server.
#[test]
fn a_cluster_that_needs_tls_takes_over_from_one_with_tls() {
    let (certificates, directory) = (Certificates::create(), TempDir::new().unwrap());
    let [key, ca, server] = ["cluster.key", "ca.crt", "server"].map(|name| certificates.path(name));
    let issue = ["certs", "issue", "1", "--cluster-key", &key, "--out", &server, "--names", "127.0.0.1"];
    succeeds(&issue);
    let [redis_port, sentinel_port] = [free_port(), free_port()];
    let encrypted = |port: u16| {
        format!(
            "tls-port {port}\ntls-cert-file {server}/tls.crt\ntls-key-file {server}/tls.key\ntls-ca-cert-file {ca}\n\
             tls-auth-clients no\n"
        )
    };
    let redis = Redis::start_as(&(encrypted(redis_port) + "repl-diskless-sync-delay 0"));
    let sentinel = Sentinel::start(redis.port, &encrypted(sentinel_port));
    sentinel.finds_its_master();
    let plan = Plan::alone(directory.path()).with_flags(&["--cluster-key", &key, "--require-tls"]);
    let _server = plan.start();
    let (source, servers) = (format!("rediss://127.0.0.1:{redis_port}"), plan.address());
    let arguments = [&*source, "--servers", &servers, "--ca", &ca, "--source-ca", &ca];
    let import = start_import(&arguments);
    let one = format!("rediss://127.0.0.1:{sentinel_port}");
    take_over(&[&["--sentinel", &one], &arguments[..]].concat());
    drop(import);
    assert_eq!(named_by(sentinel.port), Some(plan.port));
}

fn role(port: u16) -> (String, String) {
    let mut client = Client::connect(port);
    let Frame::Array(role) = client.call(&["ROLE"]) else { panic!("no list") };
    (text(&role[0]), client.info("role"))
}

/// Clients that come from a Sentinel accept only a server with the role for which they have asked.
#[test]
fn clients_see_the_role_that_sentinels_give_to_a_server() {
    let cluster = Cluster::start(3);
    let roles = || cluster.plans.iter().map(|plan| role(plan.port)).collect::<Vec<_>>();
    let [master, slave] = ["master", "slave"].map(|role| (role.to_owned(), role.to_owned()));
    assert_eq!(roles(), vec![master.clone(); 3]);
    let named = cluster.other(cluster.leader());
    let sentinel = Sentinel::start(cluster.plans[named].port, "");
    eventually("the roles", || {
        let expected = (0..3).map(|at| if at == named { master.clone() } else { slave.clone() });
        roles() == expected.collect::<Vec<_>>()
    });
    assert_eq!(replica_readers("main", &[sentinel.port]), ["all replicas ok\n"; 4]);
    let mut replica = Client::connect(cluster.plans[cluster.other(named)].port);
    assert_eq!(replica.call(&["SET", "a", "b"]), ok());
    let Frame::Array(role) = replica.call(&["ROLE"]) else { panic!("no list") };
    assert_eq!(role[1..3], [bulk("127.0.0.1"), Frame::Integer(i64::from(cluster.plans[named].port))]);
}

/// What programs print that write to the master and read from replicas, with all libraries.
pub(crate) fn replica_readers(name: &str, sentinels: &[u16]) -> [String; 4] {
    let [mut ruby, mut php] = ["ruby", "php"].map(Command::new);
    ruby.arg(script("replicas.rb"));
    php.arg(script("replicas.php"));
    [python(&[REDIS_PY], "replicas.py"), node(&[IOREDIS], "replicas.cjs"), ruby, php]
        .map(|mut program| programs::run(program.arg(name).args(sentinels.iter().map(u16::to_string))))
}
