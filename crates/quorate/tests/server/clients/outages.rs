//! The time limits and health checks of the proxy, the Rust client and the client libraries for Python and
//! JavaScript, while servers are frozen or gone.

use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use quorate_client::upstream::IDLE_AFTER;
use quorate_client::{Config, Login, blocking};
use quorate_harness::{
    Client, Cluster, Dialogue, SOON, Server, bulk, eventually, ok, text, wait_for, wait_until,
};
use quorate_resp::Frame;
use redis::Commands as _;
use rustix::process::Signal;

use crate::support::programs::{IOREDIS, REDIS_PY, node_with_library, python, run};

/// redis-py uses hiredis whenever that is installed.
const HIREDIS: &str = "hiredis==3.5.0";
/// These times must equal those in `outages.py` and `outages.cjs`.
const RETRY_FOR: Duration = Duration::from_secs(3);
const BLOCK_FOR_SECONDS: f64 = 9.0;

/// What each of the three libraries does during an outage.
#[derive(Clone, Debug)]
pub(crate) struct Case {
    /// If true, a `BLPOP` must reach its own time-out. Otherwise, a write must fail at the time limit of the
    /// library.
    pub(crate) is_served: bool,
    pub(crate) key: &'static str,
    pub(crate) servers: String,
    /// The user's password is `secret`.
    pub(crate) user: Option<&'static str>,
}

impl Case {
    fn argument(&self) -> String {
        let login = self.user.map(|user| format!("{user}:secret@")).unwrap_or_default();
        let kind = if self.is_served { "waits" } else { "fails" };
        format!("{kind},{},redis://{login}{}", self.key, self.servers)
    }

    /// Connects the Rust client. The first channel lets it go on, and the second one brings what is wrong.
    fn start_in_rust(self) -> (Sender<()>, Receiver<Result<(), String>>) {
        let login = self.user.map(|user| Login { user: user.to_owned(), password: "secret".to_owned() });
        let config = Config { login, ..Config::new(self.servers.split(',')) };
        let mut db = blocking::Redis::with_config(config).unwrap().retry_for(RETRY_FOR);
        db.incr::<_, _, u64>(self.key, 1).unwrap();
        let ((go, begun), (report, outcome)) = (channel(), channel());
        std::thread::spawn(move || {
            begun.recv().ok()?;
            let answer: redis::RedisResult<redis::Value> = match self.is_served {
                true => db.blpop(format!("{{{}}}jobs", self.key), BLOCK_FOR_SECONDS),
                false => db.incr(self.key, 1),
            };
            let is_right = match &answer {
                Ok(value) => self.is_served && *value == redis::Value::Nil,
                Err(error) => !self.is_served && error.is_timeout(),
            };
            report.send(if is_right { Ok(()) } else { Err(format!("{self:?}: {answer:?}")) }).ok()
        });
        (go, outcome)
    }
}

/// Starts a script that prints "now" when it is ready, and then waits for a line.
pub(super) fn start_waiting(command: &mut Command) -> Dialogue {
    let mut program = Dialogue::start(command);
    assert_eq!(program.line(), "now", "{command:?}");
    program
}

/// Connects the three libraries for each case, begins the outage, and checks what they do. `meanwhile` runs
/// while they wait.
pub(crate) fn run_libraries(cases: &[Case], begin_outage: impl FnOnce(), meanwhile: impl FnOnce()) {
    let mut programs =
        [python(&[REDIS_PY, HIREDIS], "outages.py"), node_with_library(&[IOREDIS], "outages.cjs")]
            .map(|mut program| start_waiting(program.args(cases.iter().map(Case::argument))));
    let clients: Vec<_> = cases.iter().cloned().map(Case::start_in_rust).collect();
    begin_outage();
    programs.iter_mut().for_each(|program| program.say(""));
    clients.iter().for_each(|(go, _)| go.send(()).unwrap());
    meanwhile();
    let deadline = Instant::now() + SOON;
    let rest = || deadline.saturating_duration_since(Instant::now());
    let in_rust: Vec<_> = clients.iter().map(|(_, outcome)| outcome.recv_timeout(rest())).collect();
    let in_packages = programs.each_mut().map(Dialogue::line);
    assert!(
        in_rust.iter().all(|outcome| *outcome == Ok(Ok(()))) && in_packages == ["all outages ok"; 2],
        "{in_rust:#?}\n{in_packages:#?}"
    );
}

/// A client that has read this key into its cache.
pub(crate) fn caching_client(proxy: &Server, key: &str) -> Client {
    let mut client = proxy.client();
    client.call(&["HELLO", "3"]);
    assert_eq!(client.call(&["CLIENT", "TRACKING", "ON"]), ok());
    assert!(!matches!(client.call(&["GET", key]), Frame::Error(_)));
    client
}

pub(crate) fn forget_all_keys() -> Frame {
    Frame::Push(vec![bulk("invalidate"), Frame::Null])
}

/// Receives the error of a proxy at the end of `--wait`.
#[track_caller]
pub(crate) fn is_given_up(client: &mut Client) {
    let answer = std::iter::from_fn(|| client.receive()).find(|frame| *frame != forget_all_keys());
    let error = text(&answer.expect("an answer"));
    assert!(error.contains("no server has answered within"), "{error}");
}

#[test]
fn the_proxy_gives_up_when_the_majority_is_frozen() {
    let cluster = Cluster::start(3);
    let proxy = Server::proxy(&cluster.addresses(), &["--wait", "2s"]);
    let [mut writer, mut worker, mut subscriber] = [(); 3].map(|()| proxy.client());
    assert_eq!(writer.call(&["INCR", "n"]), Frame::Integer(1));
    let mut caching = caching_client(&proxy, "n");
    subscriber.call(&["SUBSCRIBE", "news"]);
    worker.send(&["BLPOP", "jobs", "0"]);
    let used =
        wait_for("the worker", || (0..3).find(|at| cluster.server(*at).info("blocked_clients") == "1"));
    let frozen = [used, cluster.other(used)].map(|at| cluster.server(at));
    frozen.iter().for_each(|server| server.signal(Signal::STOP));

    writer.send(&["INCR", "n"]);
    assert_eq!(caching.receive(), Some(forget_all_keys()));
    caching.send(&["GET", "n"]);
    let doubt = text(&writer.receive().unwrap());
    assert!(doubt.starts_with("INDOUBT "), "{doubt}");
    is_given_up(&mut worker);
    is_given_up(&mut caching);
    assert_eq!(subscriber.receive(), None);

    frozen.iter().for_each(|server| server.signal(Signal::CONT));
    for mut client in [writer, worker, caching] {
        eventually("an answer", || client.call(&["EXISTS", "n"]) == Frame::Integer(1));
    }
}

#[test]
fn a_client_that_caches_gets_its_errors_while_all_servers_are_gone() {
    let mut cluster = Cluster::start(1);
    let proxy = Server::proxy(&cluster.addresses(), &["--wait", "500ms"]);
    let [mut caching, mut leaving] = [(); 2].map(|()| caching_client(&proxy, "n"));
    cluster.take(0).kill();
    assert_eq!(caching.receive(), Some(forget_all_keys()));
    assert_eq!(leaving.receive(), Some(forget_all_keys()));
    leaving.sender().shutdown(std::net::Shutdown::Write).unwrap();
    // Each connection that ends repeats the message, and the proxy can connect once more while the server
    // dies.
    let next = std::iter::from_fn(|| leaving.receive()).find(|frame| *frame != forget_all_keys());
    assert_eq!(next, None, "the proxy notices that a client has left");
    for _ in 0..2 {
        caching.send(&["GET", "n"]);
        is_given_up(&mut caching);
    }

    cluster.restart(0);
    proxy.has_logged("answers again");
    eventually("an answer", || caching.call(&["GET", "n"]) == Frame::Null);
    assert_eq!(cluster.server(0).client().call(&["SET", "n", "1"]), ok());
    assert_eq!(caching.receive(), Some(Frame::Push(vec![bulk("invalidate"), Frame::Array(vec![bulk("n")])])));
}

#[test]
fn the_libraries_give_up_when_the_majority_is_frozen() {
    let cluster = Cluster::start(3);
    let user =
        ["ACL", "SETUSER", "narrow", "on", ">secret", "~n", "+incr", "+incrby", "+@connection", "+session"];
    assert_eq!(cluster.server(0).client().call(&user), ok());
    let patient = Server::proxy(&cluster.addresses(), &["--wait", "1h"]);

    let case = |servers, user| Case { is_served: false, key: "n", servers, user };
    let cases = [
        case(cluster.addresses(), None),
        case(cluster.server(0).address(), None),
        case(patient.address(), None),
        // The server that still runs refuses this user's reads at once, as it does with a majority.
        case(cluster.server(2).address(), Some("narrow")),
    ];
    run_libraries(&cases, || (0..2).for_each(|at| cluster.server(at).signal(Signal::STOP)), || {});
}

/// A server whose machine has restarted as often as `restarts` says. It has forgotten the earlier connections
/// without closing them, and the earlier sessions have expired.
fn serve_forgetfully(stream: TcpStream, restarts: &AtomicU64) {
    let (mut client, began) = (Client::of(stream), restarts.load(Ordering::SeqCst));
    let session = format!("s{began}");
    while let Some(Frame::Array(words)) =
        client.receive().filter(|_| restarts.load(Ordering::SeqCst) == began)
    {
        let words: Vec<String> = words.iter().map(text).collect();
        let reply = match &words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["SESSION", "OPEN", ..] => format!("$2\r\n{session}\r\n"),
            ["SESSION", "USE", id, ..] if *id != session => {
                "-SESSIONEXPIRED the session has ended\r\n".to_owned()
            }
            ["SESSION", ..] => "+OK\r\n".to_owned(),
            ["GROUP", "MAP"] => "$23\r\n{\"unlocated\":{\"1\":\"c\"}}\r\n".to_owned(),
            _ => format!(":{began}\r\n"),
        };
        if !client.try_send_raw(reply.as_bytes()) {
            return;
        }
    }
}

#[test]
fn the_first_write_after_a_pause_survives_a_lost_connection_and_an_expired_session() {
    let (listener, restarts) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(AtomicU64::new(0)));
    let (address, seen) = (listener.local_addr().unwrap().to_string(), restarts.clone());
    std::thread::spawn(move || {
        for (stream, seen) in listener.incoming().map_while(Result::ok).zip(std::iter::repeat(seen)) {
            std::thread::spawn(move || serve_forgetfully(stream, &seen));
        }
    });
    let proxy = Server::proxy(&address, &[]);
    let (mut client, mut db) = (proxy.client(), blocking::Redis::connect([address]).unwrap());
    let mut write =
        || (client.call(&["INCR", "n"]), db.incr::<_, _, u64>("n", 1).map_err(|error| error.to_string()));
    assert_eq!(write(), (Frame::Integer(0), Ok(0)));
    wait_until(Instant::now() + IDLE_AFTER + Duration::from_millis(100));
    restarts.store(1, Ordering::SeqCst);
    assert_eq!(write(), (Frame::Integer(1), Ok(1)));
}

#[test]
fn idle_connections_of_the_python_package_notice_what_has_happened_to_their_servers() {
    std::thread::scope(|scope| {
        for mut python in
            [&[REDIS_PY][..], &[REDIS_PY, HIREDIS]].map(|packages| python(packages, "pauses.py"))
        {
            scope.spawn(move || assert_eq!(run(&mut python), "all pauses ok\n"));
        }
    });
}

#[test]
fn idle_connections_of_the_javascript_package_notice_what_has_happened_to_their_servers() {
    assert_eq!(run(&mut node_with_library(&[IOREDIS], "pauses.cjs")), "all pauses ok\n");
}

/// `python_library` runs the same scenarios without hiredis, for each major version of redis-py.
#[test]
fn faults_stay_hidden_from_python_with_hiredis() {
    assert_eq!(run(&mut python(&[REDIS_PY, HIREDIS], "faults.py")), "all faults ok\n");
}

/// By default, Linux sends its first probe after two hours. Until then, a client that has lost power during
/// `BLPOP` could take a job.
#[test]
fn the_proxy_probes_idle_clients_as_soon_as_a_server_does() {
    const KEEPALIVE_TIMER: &str = "02";
    const TICKS_PER_SECOND: u64 = 100;
    let cluster = Cluster::start(1);
    let proxy = Server::proxy(&cluster.addresses(), &[]);
    let mut client = proxy.client();
    assert_eq!(client.call(&["EXISTS", "n"]), Frame::Integer(0));
    let ends = [proxy.port, client.sender().local_addr().unwrap().port()].map(|port| format!(":{port:04X}"));
    let ticks = wait_for("the keepalive timer", || {
        let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
        let mut rows = table.lines().map(|row| row.split_whitespace().collect::<Vec<_>>());
        let row = rows.find(|row| row[1].ends_with(&ends[0]) && row[2].ends_with(&ends[1]))?;
        let (timer, ticks) = row[5].split_once(':')?;
        (timer == KEEPALIVE_TIMER).then(|| u64::from_str_radix(ticks, 16).unwrap())
    });
    assert!(ticks <= 300 * TICKS_PER_SECOND, "the first probe comes after {} s", ticks / TICKS_PER_SECOND);
}

#[test]
fn a_server_that_is_cut_off_tells_plain_clients_to_forget_their_keys() {
    let cluster = Cluster::start(3);
    let mut caching = caching_client(cluster.server(0), "n");
    [1, 2].into_iter().for_each(|at| cluster.server(at).signal(Signal::STOP));
    assert_eq!(caching.receive(), Some(forget_all_keys()));
}
