//! The blocking and the async Clerk against small servers on real sockets that lose replies, stop answering,
//! and redirect.

use std::collections::{BTreeMap, VecDeque};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_client::{Config, Failure, Why, blocking, tcp};
use quorate_harness::free_port;
use quorate_resp::{CommandDecoder, CommandLimits, Encoder, Frame, Incoming, Protocol};

const LONG: Duration = Duration::from_secs(30);

/// What happens to a write.
#[derive(Debug, Clone)]
enum Fault {
    /// It runs, and the connection ends before the reply.
    LoseReply,
    /// It does not run, and the connection ends.
    LoseRequest,
    /// It runs, and the server sends no reply.
    FallSilent,
    /// It does not run, and the server replies with this error.
    Refuse(String),
    /// It runs, and the reply is invalid.
    Garble,
}

/// The shared state of a cluster's servers.
#[derive(Default)]
struct Store {
    values: BTreeMap<Bytes, BytesMut>,
    replies: BTreeMap<(Bytes, Bytes), Frame>,
    sessions: u64,
    closed: u64,
    /// The faults of the next writes, on any server.
    faults: VecDeque<Fault>,
}

#[derive(Clone, Default)]
struct Cluster(Arc<Mutex<Store>>);

impl Cluster {
    fn with_faults(faults: impl IntoIterator<Item = Fault>) -> Self {
        let cluster = Self::default();
        cluster.0.lock().unwrap().faults.extend(faults);
        cluster
    }

    /// Starts another server and returns its address. It runs until the process ends.
    fn server(&self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let cluster = self.clone();
        thread::spawn(move || {
            for stream in listener.incoming() {
                let cluster = cluster.clone();
                thread::spawn(move || cluster.serve(stream.unwrap()));
            }
        });
        address
    }

    fn serve(&self, mut stream: TcpStream) {
        let mut decoder = CommandDecoder::new(CommandLimits::default());
        let (mut input, mut chunk) = (BytesMut::new(), vec![0; 1 << 16]);
        loop {
            while let Some(Incoming::Command(command)) = decoder.decode(&mut input).unwrap() {
                let mut output = BytesMut::new();
                match self.0.lock().unwrap().answer(command.arguments()) {
                    Answer::Reply(reply) => Encoder::new(&mut output, Protocol::Resp2).frame(&reply),
                    Answer::Garbage => output.extend_from_slice(b"what?\r\n"),
                    Answer::Nothing => {}
                    Answer::End => return,
                }
                if stream.write_all(&output).is_err() {
                    return;
                }
            }
            match stream.read(&mut chunk) {
                Ok(bytes) if bytes > 0 => input.extend_from_slice(&chunk[..bytes]),
                Ok(_) | Err(_) => return,
            }
        }
    }

    fn value(&self, key: &'static str) -> Option<String> {
        let store = self.0.lock().unwrap();
        store.values.get(&Bytes::from(key)).map(|value| String::from_utf8_lossy(value).into_owned())
    }
}

enum Answer {
    Reply(Frame),
    Garbage,
    Nothing,
    End,
}

impl Store {
    fn answer(&mut self, arguments: &[Bytes]) -> Answer {
        match arguments {
            [name, _] if name == "GROUP" => Answer::Reply(Frame::bulk(r#"{"unlocated":{"1":"c"}}"#)),
            [name, verb, _] if name == "SESSION" && verb == "CLOSE" => {
                self.closed += 1;
                Answer::Reply(Frame::simple("OK"))
            }
            [name, ..] if name == "SESSION" => {
                self.sessions += 1;
                Answer::Reply(Frame::bulk(format!("s{}", self.sessions)))
            }
            [name, session, sequence, _, command @ ..] if name == "ONCE" => {
                self.once(session, sequence, command)
            }
            [name, key] if name == "GET" => Answer::Reply(match self.values.get(key) {
                Some(value) => Frame::bulk(value.clone().freeze()),
                None => Frame::Null,
            }),
            other => panic!("unexpected {other:?}"),
        }
    }

    fn once(&mut self, session: &Bytes, sequence: &Bytes, command: &[Bytes]) -> Answer {
        let fault = self.faults.pop_front();
        match fault {
            Some(Fault::LoseRequest) => return Answer::End,
            Some(Fault::Refuse(text)) => return Answer::Reply(Frame::Error(text.into())),
            Some(Fault::LoseReply | Fault::FallSilent | Fault::Garble) | None => {}
        }
        let place = (session.clone(), sequence.clone());
        let reply = match self.replies.get(&place) {
            Some(recorded) => recorded.clone(),
            None => self.execute(command),
        };
        self.replies.insert(place, reply.clone());
        match fault {
            Some(Fault::LoseReply) => Answer::End,
            Some(Fault::FallSilent) => Answer::Nothing,
            Some(Fault::Garble) => Answer::Garbage,
            Some(Fault::LoseRequest | Fault::Refuse(_)) | None => Answer::Reply(reply),
        }
    }

    fn execute(&mut self, command: &[Bytes]) -> Frame {
        match command {
            [name, key, value] if name == "SET" => {
                self.values.insert(key.clone(), BytesMut::from(&value[..]));
                Frame::simple("OK")
            }
            [name, key, value] if name == "APPEND" => {
                let whole = self.values.entry(key.clone()).or_default();
                whole.extend_from_slice(value);
                Frame::Integer(i64::try_from(whole.len()).unwrap())
            }
            [name, key] if name == "DEL" => Frame::Integer(i64::from(self.values.remove(key).is_some())),
            other => panic!("unexpected {other:?}"),
        }
    }
}

/// An address that refuses connections.
fn dead_server() -> String {
    format!("127.0.0.1:{}", free_port())
}

/// A short timeout, for servers that do not answer.
fn with_short_timeout(servers: impl IntoIterator<Item = String>) -> Config {
    Config { try_timeout_ms: 100, ..Config::new(servers) }
}

#[test]
fn the_blocking_clerk_runs_every_operation() {
    let clerk = blocking::Clerk::connect([Cluster::default().server()]).unwrap();
    assert_eq!(clerk.get("k", LONG), Ok(None));
    assert_eq!(clerk.put("k", "v", LONG), Ok(()));
    assert_eq!(clerk.append("k", "w", LONG), Ok(2));
    assert_eq!(clerk.get("k", LONG), Ok(Some(Bytes::from("vw"))));
    assert_eq!(clerk.delete("k", LONG), Ok(true));
    assert_eq!(clerk.delete("k", LONG), Ok(false));
    assert_eq!(clerk.get("k", LONG), Ok(None));
}

#[tokio::test]
async fn the_async_clerk_runs_every_operation() {
    let clerk = tcp::Clerk::connect([Cluster::default().server()]).unwrap();
    assert_eq!(clerk.get("k", LONG).await, Ok(None));
    assert_eq!(clerk.put("k", "v", LONG).await, Ok(()));
    assert_eq!(clerk.append("k", "w", LONG).await, Ok(2));
    assert_eq!(clerk.get("k", LONG).await, Ok(Some(Bytes::from("vw"))));
    assert_eq!(clerk.delete("k", LONG).await, Ok(true));
}

#[test]
fn keys_and_values_may_contain_any_bytes() {
    let clerk = blocking::Clerk::connect([Cluster::default().server()]).unwrap();
    let key = Bytes::from_static(b"\0\r\n\xff");
    let big = Bytes::from(vec![b'\n'; 8 << 20]);
    assert_eq!(clerk.put(key.clone(), big.clone(), LONG), Ok(()));
    assert_eq!(clerk.append(key.clone(), "", LONG), Ok(8 << 20));
    assert_eq!(clerk.get(key, LONG), Ok(Some(big)));
    assert_eq!(clerk.put("", "", LONG), Ok(()));
    assert_eq!(clerk.get("", LONG), Ok(Some(Bytes::new())));
}

#[test]
fn an_append_runs_once_after_any_fault() {
    for fault in [Fault::LoseReply, Fault::LoseRequest, Fault::FallSilent, Fault::Garble] {
        for servers in 1..=2 {
            let cluster = Cluster::with_faults([fault.clone(), fault.clone(), fault.clone()]);
            let servers: Vec<String> = (0..servers).map(|_| cluster.server()).collect();
            let clerk = blocking::Clerk::with_config(with_short_timeout(servers)).unwrap();
            assert_eq!(clerk.append("k", "x", LONG), Ok(1), "{fault:?}");
            assert_eq!(clerk.append("k", "y", LONG), Ok(2), "{fault:?}");
            assert_eq!(cluster.value("k").as_deref(), Some("xy"), "{fault:?}");
        }
    }
}

#[test]
fn connecting_to_no_server_or_to_a_malformed_address_is_an_error() {
    for (servers, error) in [
        (vec![], "no server address was given"),
        (vec!["127.0.0.1:6379", ""], "\"\" is not a server address: expected HOST:PORT"),
        (vec!["localhost"], "\"localhost\" is not a server address: expected HOST:PORT"),
    ] {
        assert_eq!(blocking::Clerk::connect(servers).unwrap_err().to_string(), error);
    }
}

#[test]
fn the_clerk_follows_a_redirect_to_an_unknown_server() {
    let cluster = Cluster::default();
    let refusal = format!("MOVED 0 {}", cluster.server());
    cluster.0.lock().unwrap().faults.push_back(Fault::Refuse(refusal));
    let clerk = blocking::Clerk::connect([cluster.server()]).unwrap();
    assert_eq!(clerk.put("k", "v", LONG), Ok(()));
    assert_eq!(cluster.value("k").as_deref(), Some("v"));
}

#[test]
fn the_clerk_skips_dead_and_unknown_servers() {
    let cluster = Cluster::default();
    let clerk = blocking::Clerk::connect([dead_server(), cluster.server()]).unwrap();
    assert_eq!(clerk.put("k", "v", LONG), Ok(()));
    let servers = ["no-such-host.invalid:1".to_owned(), cluster.server()];
    let clerk = blocking::Clerk::connect(servers).unwrap();
    assert_eq!(clerk.get("k", LONG), Ok(Some(Bytes::from("v"))));
}

#[test]
fn a_call_can_fail_at_once_if_the_only_server_refuses_connections() {
    let server = dead_server();
    let config = Config { waits_for_lone_server: false, ..Config::new([server.clone()]) };
    let clerk = blocking::Clerk::with_config(config).unwrap();
    let why = Why::ConnectionRefused { server: server.into() };
    assert_eq!(clerk.get("k", LONG), Err(Failure::NotExecuted { why: why.clone() }));
    assert_eq!(clerk.put("k", "v", LONG), Err(Failure::NotExecuted { why }));
}

#[test]
fn a_timeout_says_whether_the_write_may_have_run() {
    let soon = Duration::from_millis(300);
    let clerk = blocking::Clerk::connect([dead_server()]).unwrap();
    let outcome = clerk.put("k", "v", soon);
    assert!(matches!(outcome, Err(Failure::NotExecuted { why: Why::Timeout { .. } })), "{outcome:?}");

    let cluster = Cluster::with_faults(vec![Fault::FallSilent; 100]);
    let clerk = blocking::Clerk::with_config(with_short_timeout([cluster.server()])).unwrap();
    let outcome = clerk.put("k", "v", soon);
    assert!(matches!(outcome, Err(Failure::InDoubt { why: Why::Timeout { .. } })), "{outcome:?}");
}

#[test]
fn an_error_reply_is_passed_on() {
    let cluster = Cluster::with_faults([Fault::Refuse("OOM memory limit".into())]);
    let server = cluster.server();
    let clerk = blocking::Clerk::connect([server.clone()]).unwrap();
    let failure = clerk.put("k", "v", LONG).unwrap_err();
    assert_eq!(failure.to_string(), format!("not executed: {server} answered: OOM memory limit"));
}

#[tokio::test]
async fn overlapping_calls_on_one_connection_run_once_each() {
    let mut faults = vec![Fault::LoseReply; 3];
    faults.extend(vec![Fault::LoseRequest; 3]);
    let cluster = Cluster::with_faults(faults);
    let clerk = tcp::Clerk::connect([cluster.server(), cluster.server()]).unwrap();
    let calls: Vec<_> = (0..500)
        .map(|_| {
            let clerk = clerk.clone();
            tokio::spawn(async move { clerk.append("k", "x", LONG).await })
        })
        .collect();
    let mut lengths = Vec::new();
    for call in calls {
        lengths.push(call.await.unwrap().unwrap());
    }
    lengths.sort_unstable();
    assert_eq!(lengths, (1..=500).collect::<Vec<u64>>());
}

#[test]
fn the_clerk_opens_a_new_session_after_a_close() {
    let cluster = Cluster::default();
    let clerk = blocking::Clerk::connect([cluster.server()]).unwrap();
    for round in 1..=2 {
        clerk.put("k", "v", LONG).unwrap();
        clerk.close(LONG).unwrap();
        let store = cluster.0.lock().unwrap();
        assert_eq!((store.sessions, store.closed), (round, round));
    }
}

#[test]
fn threads_can_share_a_blocking_clerk() {
    let cluster = Cluster::default();
    let clerk = blocking::Clerk::connect([cluster.server()]).unwrap();
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..25 {
                    clerk.append("k", "x", LONG).unwrap();
                }
            });
        }
    });
    assert_eq!(cluster.value("k").map(|value| value.len()), Some(100));
}
