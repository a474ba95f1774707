//! What operators see when something breaks, and whether the advice repairs it. `docs/guides/repair.md` has
//! the same list.
//!
//! For each failure, the console, `/readyz` or the metrics, the log and `quorate status` must name the
//! problem. After the repair, it must be gone everywhere.

use std::io::Write as _;
use std::net::TcpListener;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_harness::{
    Client, Cluster, Plan, Preload, Server, ask, assert_says, eventually, ok, pause, run, run_suggested,
    succeeds, suggested,
};
use rustix::process::Signal;

use crate::cluster::peer_connections::read_greeting;
use crate::failures::data_directories::segment;
use crate::failures::rebuilt;
use crate::support::greetings::Greeting;
use crate::support::peer_tls;

/// Three servers with HTTP ports.
struct Site {
    cluster: Cluster,
    http: Vec<u16>,
}

impl Site {
    fn start(flags: &[&str]) -> Self {
        let mut site = Self::plan(flags);
        site.cluster.start_all();
        site.is_healthy(0);
        site
    }

    fn plan(flags: &[&str]) -> Self {
        let mut cluster = Cluster::plan(3, flags);
        let http = cluster.add_ports("--http-listen");
        Self { cluster, http }
    }

    /// Starts server `at` with a preloaded library.
    fn start_with(&mut self, at: usize, preload: Preload<'_>) {
        self.cluster.servers[at] = Some(self.cluster.plans[at].start_with(preload));
    }

    /// Waits until server `at` shows this problem everywhere. Returns the advice.
    #[track_caller]
    fn shows(&self, at: usize, name: &str, cause: &str) -> String {
        let server = self.cluster.server(at);
        let text = server.has_problem(name, cause);
        server.has_logged(&format!("problem {name}: "));
        let (status, console) = ask(self.http[at], "/data?SERVERS");
        assert!(status == 200 && console.contains(&format!(r#"\"name\":\"{name}\""#)), "{console}");
        let metric = format!("quorate_problem{{kind=\"{name}\"}} 1");
        let (_, metrics) = ask(self.http[at], "/metrics");
        assert!(metrics.contains(&metric), "{metrics}");
        let (_, status, _) = run(&["status", "--servers", &self.cluster.addresses()], b"");
        assert!(status.contains(&format!("{name}: ")), "{status}");
        text
    }

    /// Like [`Self::shows`], for a problem that stops the service of server `at`.
    #[track_caller]
    fn stops(&self, at: usize, name: &str, cause: &str) -> String {
        let advice = self.shows(at, name, cause);
        let (status, ready) = ask(self.http[at], "/readyz");
        assert!(status == 503 && ready.contains(name), "{ready}");
        advice
    }

    /// Waits until server `at` sees no problem in the cluster.
    #[track_caller]
    fn is_healthy(&self, at: usize) {
        eventually("a healthy cluster", || {
            let data = ask(self.http[at], "/data?SERVERS").1;
            data.contains("Healthy: 3 of 3 servers are up, 1 may fail.")
        });
        assert_eq!(ask(self.http[at], "/readyz").0, 200);
        assert_eq!(self.cluster.server(at).client().call(&["SET", "k", "v"]), ok());
    }

    /// Waits until server `at` sees no problem after a repair, and its log says that the problem is over.
    #[track_caller]
    fn is_repaired(&self, at: usize, name: &str) {
        self.is_healthy(at);
        self.cluster.server(at).has_logged(&format!("solved: {name}"));
    }

    fn restart_with(&mut self, at: usize, flags: &[&str]) {
        self.cluster.servers[at] = Some(self.cluster.plans[at].clone().with_flags(flags).start());
    }
}

#[test]
fn a_server_dies_then_a_majority() {
    let mut site = Site::start(&[]);
    site.cluster.take(1).kill();
    let advice = site.shows(0, "servers-missing", "no connection to server 2 (");
    assert!(advice.ends_with("). Start it, or repair the network"), "{advice}");
    site.cluster.take(2).kill();
    site.stops(0, "no-majority", "Start the missing servers");
    site.cluster.restart(1);
    site.cluster.restart(2);
    site.is_repaired(0, "no-majority");
}

#[test]
fn a_server_hangs() {
    let site = Site::start(&[]);
    site.cluster.server(2).signal(Signal::STOP);
    site.shows(0, "servers-missing", "connected, but without an answer");
    site.cluster.server(2).signal(Signal::CONT);
    site.is_repaired(0, "servers-missing");
}

#[test]
fn a_new_cluster_lacks_a_server() {
    let mut site = Site::plan(&[]);
    for at in [0, 1] {
        site.cluster.restart(at);
    }
    site.stops(0, "not-founded", "waiting for server 3");
    site.cluster.restart(2);
    site.is_repaired(0, "not-founded");
}

#[test]
fn a_disk_is_full() {
    let mut site = Site::start(&[]);
    site.cluster.take(0).stop();
    site.restart_with(0, &["--log-max", "1000TiB"]);
    site.shows(0, "disk-low", "lower --log-max");
    site.cluster.take(0).stop();
    site.restart_with(0, &["--disk-reserve", "1000TiB"]);
    site.shows(0, "disk-full", "--disk-reserve is");
    site.cluster.take(0).stop();
    site.restart_with(0, &[]);
    site.is_healthy(0);
}

#[test]
fn a_disk_is_slow_needs_preloading() {
    let directory = tempfile::tempdir().unwrap();
    let mut site = Site::start(&[]);
    site.cluster.take(0).stop();
    let switch = directory.path().join("slow");
    site.start_with(0, Preload::SlowDisk(&switch));
    site.is_healthy(0);
    std::fs::write(&switch, "").unwrap();
    let mut client = site.cluster.server(1).client();
    eventually("a slow sync", || {
        assert_eq!(client.call(&["SET", "k", "v"]), ok());
        site.cluster.server(0).info("quorate_problems").contains("disk-slow")
    });
    site.shows(0, "disk-slow", "ms to sync");
    std::fs::remove_file(&switch).unwrap();
    site.is_repaired(0, "disk-slow");
}

#[test]
fn a_clock_jumps_needs_preloading() {
    let directory = tempfile::tempdir().unwrap();
    let mut site = Site::start(&[]);
    site.cluster.take(2).stop();
    let switch = directory.path().join("ahead");
    site.start_with(2, Preload::SkewedClock(&switch));
    site.is_healthy(2);
    std::fs::write(&switch, "").unwrap();
    let advice = site.shows(2, "clock-wrong", "s ahead of that of server");
    assert!(advice.contains("`timedatectl set-ntp true`"), "{advice}");
    std::fs::remove_file(&switch).unwrap();
    site.is_repaired(2, "clock-wrong");
}

#[test]
fn the_memory_or_the_connections_are_nearly_used_up() {
    let site = Site::start(&["--memory-max", "4MiB", "--max-connections", "20"]);
    let mut client = site.cluster.server(0).client();
    let value = "v".repeat(1 << 20);
    for key in ["a", "b", "c"] {
        assert_eq!(client.call(&["SET", key, &value]), ok());
    }
    assert_eq!(client.call(&["SET", "d", &value[..7 << 17]]), ok());
    site.shows(0, "memory-full", "Delete data, or raise the limit");
    client.call(&["DEL", "a", "b", "c", "d"]);
    site.is_repaired(0, "memory-full");

    // The tools that look at the server need some, too.
    let clients: Vec<Client> = (0..17).map(|_| site.cluster.server(0).client()).collect();
    site.shows(0, "connections-full", "CLIENT LIST");
    drop(clients);
    site.is_repaired(0, "connections-full");
}

#[test]
fn a_file_is_damaged_and_a_directory_is_lost() {
    let mut site = Site::start(&[]);
    let mut client = site.cluster.server(0).client();
    client.set_keys(100, "some value");
    site.cluster.take(2).stop();
    let plan = site.cluster.plans[2].clone();
    let log = std::fs::File::options().read(true).write(true).open(segment(&plan.data)).unwrap();
    let mut byte = [0];
    log.read_exact_at(&mut byte, 3_000).unwrap();
    log.write_all_at(&[byte[0] ^ 1], 3_000).unwrap();
    let (_, refusal) = plan.refused();
    assert_says(&refusal, &["damaged", "Keep the directory for examination"]);
    site.shows(0, "servers-missing", "server 3");

    // The advice: an empty directory, and this command.
    std::fs::rename(&plan.data, plan.data.with_extension("damaged")).unwrap();
    let mut server = plan.spawn();
    assert!(server.ready_line().starts_with("ready id=3 "));
    site.cluster.servers[2] = Some(server);
    site.stops(2, "waits-to-join", "members rebuild 3");
    run_suggested(suggested(&refusal));
    site.is_healthy(0);
    site.is_repaired(2, "waits-to-join");
}

#[test]
fn a_server_runs_on_an_old_copy_of_its_directory() {
    let mut site = Site::start(&[]);
    site.cluster.take(2).stop();
    let data = site.cluster.plans[2].data.clone();
    let copy = data.with_extension("copy");
    rebuilt::copy(&data, &copy);
    site.cluster.restart(2);
    site.is_healthy(2);
    site.cluster.take(2).stop();
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&copy, &data).unwrap();
    site.cluster.restart(2);
    let advice = site.stops(2, "refused", "members rebuild 3");
    site.shows(0, "servers-missing", "server 3 takes no part");
    run_suggested(suggested(&advice));
    site.is_repaired(0, "servers-missing");
    site.is_healthy(2);
}

#[test]
fn a_server_runs_a_program_that_is_too_old() {
    let mut site = Site::start(&[]);
    site.cluster.take(2).stop();
    let cluster = u128::from_str_radix(&site.cluster.server(0).info("quorate_cluster"), 16).unwrap();
    let listener = TcpListener::bind(("127.0.0.1", site.cluster.plans[2].peer_port)).unwrap();
    listener.set_nonblocking(true).unwrap();
    let is_over = Arc::new(AtomicBool::new(false));
    let is_over_too = Arc::clone(&is_over);
    let old_server = std::thread::spawn(move || {
        while !is_over_too.load(Ordering::Relaxed) {
            let Ok((stream, _)) = listener.accept() else {
                pause();
                continue;
            };
            let mut stream = peer_tls::encrypt(stream, 3);
            if let Some(Greeting { from, .. }) = read_greeting(&mut stream) {
                let old = Greeting { protocol: (2, 2), ..Greeting::new(3, from, cluster) };
                // The other server may have closed the connection.
                let _ = stream.write_all(&old.encode());
            }
        }
    });
    site.shows(0, "servers-missing", "too old for this server: upgrade all servers to");
    is_over.store(true, Ordering::Relaxed);
    old_server.join().unwrap();
    site.cluster.restart(2);
    site.is_repaired(0, "servers-missing");
}

#[test]
fn a_server_has_another_key() {
    let certificates = crate::security::client_tls::Certificates::create();
    let other = crate::security::client_tls::Certificates::create();
    let mut site = Site::start(&["--cluster-key", &certificates.path("cluster.key")]);
    site.cluster.take(2).stop();
    let right = site.cluster.plans[2].clone();
    let mut wrong = right.clone();
    wrong.flags[1] = other.path("cluster.key");
    let server: Server = Plan::start(&wrong);
    site.shows(0, "servers-missing", "certificate");
    server.stop();
    site.cluster.restart(2);
    site.is_repaired(0, "servers-missing");
}

#[test]
fn a_certificate_expires_soon() {
    let certificates = crate::security::client_tls::Certificates::create();
    let key = certificates.path("cluster.key");
    let issue = |days: &str| {
        let out = certificates.path(&format!("valid{days}"));
        let arguments = ["certs", "issue", "1", "--cluster-key", &key, "--days", days, "--out", &out];
        succeeds(&arguments);
        out
    };
    let (short, long) = (issue("1"), issue("100"));
    let mut site = Site::start(&["--cluster-key", &key]);
    site.cluster.take(0).stop();
    site.cluster.plans[0].flags[..2].clone_from_slice(&["--peer-certs".to_owned(), short.clone()]);
    site.cluster.restart(0);
    let advice = site.shows(0, "certificate-expires", "--peer-certs expires in less than");
    assert!(advice.contains("Replace its files; a restart is not necessary"), "{advice}");
    for file in ["tls.crt", "tls.key"] {
        std::fs::copy(Path::new(&long).join(file), Path::new(&short).join(file)).unwrap();
    }
    site.is_repaired(0, "certificate-expires");
}
