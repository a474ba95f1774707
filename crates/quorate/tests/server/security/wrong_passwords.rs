//! Clients with wrong passwords, and the logins of the same user from the same address beside them.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Instant;

use quorate_harness::{Client, Cluster, Server, eventually, ok, pause, succeeds, text};
use quorate_resp::Frame;

const ADD_USER: &str = "ACL SETUSER app on >right ~* +@all";
const CLIENTS: usize = 500;

/// Threads that log in as `app` again and again, each time on a new connection. They end with this value.
struct WrongLogins {
    is_over: Arc<AtomicBool>,
    /// Each answer that these threads get.
    answers: mpsc::Receiver<String>,
}

impl WrongLogins {
    fn start(port: u16, threads: usize, password: fn(u64) -> String) -> Self {
        let (is_over, count) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (sender, answers) = mpsc::channel();
        for _ in 0..threads {
            let (is_over, count, sender) = (is_over.clone(), count.clone(), sender.clone());
            thread::spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    let login = ["AUTH", "app", &password(count.fetch_add(1, Ordering::Relaxed))];
                    if let Some(answer) = Client::try_connect(port).and_then(|mut it| it.try_call(&login)) {
                        // The receiver is gone when the test has ended.
                        let _ = sender.send(text(&answer));
                    }
                    pause();
                }
            });
        }
        Self { is_over, answers }
    }

    fn outdated(port: u16) -> Self {
        Self::start(port, 4, |_| "outdated".to_owned())
    }

    /// Returns when the server has more guesses than may wait.
    fn guesses(port: u16) -> Self {
        let guesses = Self::start(port, 14, |number| format!("guess {number}"));
        guesses.get("TRYAGAIN too many wrong passwords", 1);
        guesses
    }

    #[track_caller]
    fn get(&self, answer: &str, mut count: usize) {
        eventually(answer, || {
            count = count.saturating_sub(self.answers.try_iter().filter(|it| it.starts_with(answer)).count());
            count == 0
        });
    }
}

impl Drop for WrongLogins {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

fn cluster_with_user(servers: usize) -> Cluster {
    let cluster = Cluster::start(servers);
    cluster.server(0).client().call_all(&[ADD_USER]);
    cluster
}

fn logged_in(proxy: &Server) -> Vec<Client> {
    proxy.prepared_clients(CLIENTS, |client| client.call_all(&["AUTH app right"]))
}

#[track_caller]
fn assert_all_write(clients: &mut [Client]) {
    clients.iter_mut().for_each(|client| client.send(&["INCR", "n"]));
    for client in clients {
        let answer = client.receive();
        assert!(matches!(answer, Some(Frame::Integer(_))), "{answer:?}");
    }
}

#[test]
fn an_outdated_password_delays_no_login_and_is_reported() {
    let cluster = cluster_with_user(1);
    let server = cluster.server(0);
    server.client().call_all(&["AUTH app right"]);
    let outdated = WrongLogins::outdated(server.port);
    outdated.get("WRONGPASS", 100);
    // If the user were throttled, only ten of these logins could wait.
    let mut clients = server.prepared_clients(50, |client| client.send(&["AUTH", "app", "right"]));
    clients.iter_mut().for_each(|client| assert_eq!(client.receive(), Some(ok())));

    let problem = server.has_problem("wrong-passwords", "clients at 127.0.0.1 have sent");
    assert!(problem.contains("for the user app. "), "{problem}");
    let status = succeeds(&["status", "--servers", &cluster.addresses()]);
    assert!(status.starts_with("Healthy") && status.contains("wrong-passwords: clients at"), "{status}");

    server.client().call_all(&["ACL SETUSER app >outdated", "AUTH app outdated"]);
}

#[test]
fn the_clients_of_a_proxy_survive_a_restart_beside_an_outdated_password() {
    let mut cluster = cluster_with_user(1);
    let proxy = Server::proxy(&cluster.addresses(), &[]);
    let mut clients = logged_in(&proxy);
    let outdated = WrongLogins::outdated(cluster.plans[0].port);
    outdated.get("WRONGPASS", 20);
    cluster.take(0).stop();
    cluster.restart(0);
    assert_all_write(&mut clients);
}

/// Kills the server of these clients of a proxy, while the other servers get more guesses than they check.
fn fail_over_beside_guesses(cluster: &mut Cluster, clients: &mut [Client]) {
    let used = clients[0].number("raft_id") as usize - 1;
    let others = (0..cluster.plans.len()).filter(|at| *at != used);
    let _guesses: Vec<_> = others.map(|at| WrongLogins::guesses(cluster.plans[at].port)).collect();
    cluster.take(used).kill();
    assert_all_write(clients);
}

#[test]
fn the_clients_of_a_proxy_stay_logged_in_beside_guesses() {
    let mut cluster = cluster_with_user(3);
    let proxy = Server::proxy(&cluster.addresses(), &[]);
    fail_over_beside_guesses(&mut cluster, &mut logged_in(&proxy));
}

#[test]
fn a_proxy_with_its_own_login_stays_logged_in_beside_guesses() {
    let mut cluster = cluster_with_user(3);
    let password = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&password, "right\n").unwrap();
    let flags = ["--user", "app", "--password-file", password.path().to_str().unwrap()];
    let proxy = Server::proxy(&cluster.addresses(), &flags);
    let mut clients = proxy.prepared_clients(CLIENTS, |client| client.call_all(&["SET k v"]));
    fail_over_beside_guesses(&mut cluster, &mut clients);
}

#[test]
fn a_proof_needs_the_password_and_serves_for_one_login_with_it() {
    let cluster = cluster_with_user(1);
    let server = cluster.server(0);
    server.client().is_refused(&["AUTH", "app", "wrong", "PROOF"], "WRONGPASS");
    assert_eq!(server.client().call(&["AUTH", "default", "any", "PROOF"]), Frame::Null);
    let Frame::Bulk(proof) = server.client().call(&["AUTH", "app", "right", "PROOF"]) else {
        panic!("no proof")
    };
    let with_proof = || {
        let mut client = server.client();
        assert_eq!(client.call(&[&b"GROUP"[..], b"PROOF", &proof]), ok());
        client
    };
    with_proof().is_refused(&["AUTH", "app", "wrong"], "WRONGPASS");

    let _guesses = WrongLogins::guesses(server.port);
    let mut clients: Vec<Client> = (0..50).map(|_| with_proof()).collect();
    clients.iter_mut().for_each(|client| client.send(&["AUTH", "app", "right"]));
    clients.iter_mut().for_each(|client| assert_eq!(client.receive(), Some(ok())));
    // Otherwise, a client of a proxy could try passwords on a connection that has the proxy's proof.
    let begun = Instant::now();
    let answer = clients[0].call(&["AUTH", "app", "right"]);
    assert!(answer != ok() || begun.elapsed().as_millis() > 500, "{answer:?} after {:?}", begun.elapsed());
    server.has_problem("wrong-passwords", "wait or fail");

    server.client().call_all(&["ACL SETUSER app resetpass >new"]);
    with_proof().is_refused(&["AUTH", "app", "right"], "WRONGPASS");
}
