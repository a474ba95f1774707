//! A plain Redis client, which can find its master through Sentinel, follows the redirections of Redis
//! Cluster, and can confirm each write with `WAIT`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use quorate_resp::Frame;
use quorate_sim::checks::history::{Action, Outcome};

use super::Servers;
use crate::connection::{Connection, answered, words};
use crate::recorder::Recorder;
use crate::setup::{ClientKind, ClientSettings};

/// The most servers that one operation is sent to.
const ATTEMPTS_MAX: usize = 4;
/// How long a Sentinel gets to answer. The specification for clients advises a few hundred milliseconds.
const SENTINEL_TIMEOUT: Duration = Duration::from_millis(300);
/// The classes of errors that promise that the command has not run. After any other error, the outcome is
/// unknown.
const REFUSALS: [&str; 6] = ["CLUSTERDOWN", "LOADING", "MASTERDOWN", "NOREPLICAS", "READONLY", "TRYAGAIN"];

pub(super) struct RedisClient {
    /// With Sentinel, these are the Sentinels.
    servers: Servers,
    has_sentinel: bool,
    wait_replicas: u32,
    retries: u8,
    timeout: Duration,
    /// The server that Sentinel has named.
    master: Option<SocketAddr>,
    /// The servers that `MOVED` has named.
    owners: BTreeMap<Bytes, SocketAddr>,
    connections: BTreeMap<SocketAddr, Connection>,
}

impl RedisClient {
    pub(super) fn new(servers: Servers, settings: &ClientSettings) -> Self {
        Self {
            servers,
            has_sentinel: settings.kind == ClientKind::Sentinel,
            wait_replicas: settings.wait_replicas,
            retries: settings.retries,
            timeout: Duration::from_millis(settings.timeout_ms),
            master: None,
            owners: BTreeMap::new(),
            connections: BTreeMap::new(),
        }
    }

    /// A client of Sentinel stays with its master.
    pub(super) fn change_server(&mut self) {
        if !self.has_sentinel {
            self.connections.remove(&self.servers.current());
            self.servers.advance();
        }
    }

    pub(super) fn call(&mut self, key: &Bytes, action: &Action, recorder: &Recorder) -> Outcome {
        let mut outcomes = (0..=self.retries).map(|_| self.attempt(key, action, recorder)).enumerate();
        match outcomes.find_map(|(earlier, outcome)| Some((earlier, outcome?))) {
            None | Some((1.., Outcome::NotExecuted)) => Outcome::Unknown,
            Some((_, outcome)) => outcome,
        }
    }

    /// Returns `None` if the command was sent, and has received no reply.
    fn attempt(&mut self, key: &Bytes, action: &Action, recorder: &Recorder) -> Option<Outcome> {
        for _ in 0..ATTEMPTS_MAX {
            let Some(server) = self.server_of(key) else { break };
            let outcome = match self.connections.remove(&server).or_else(|| self.connect(server)) {
                None => Outcome::NotExecuted,
                Some(mut connection) => {
                    let Ok(reply) = connection.ask(&words(key, action)) else {
                        self.forget(server);
                        return None;
                    };
                    if let Some(owner) = moved_to(&reply) {
                        self.owners.insert(key.clone(), owner);
                        self.connections.insert(server, connection);
                        continue;
                    }
                    let outcome = meaning(action, &reply, recorder);
                    if matches!(outcome, Outcome::NotExecuted | Outcome::Unknown) {
                        outcome
                    } else if *action == Action::Get || self.is_replicated(&mut connection) {
                        self.connections.insert(server, connection);
                        return Some(outcome);
                    } else {
                        Outcome::Unknown
                    }
                }
            };
            self.forget(server);
            return Some(outcome);
        }
        Some(Outcome::NotExecuted)
    }

    fn server_of(&mut self, key: &Bytes) -> Option<SocketAddr> {
        if !self.has_sentinel {
            return Some(self.owners.get(key).copied().unwrap_or(self.servers.current()));
        }
        if self.master.is_none() {
            self.master = ask_sentinel(self.servers.current());
        }
        if self.master.is_none() {
            self.servers.advance();
        }
        self.master
    }

    /// A client of Sentinel must make sure that the server is a master.
    fn connect(&self, server: SocketAddr) -> Option<Connection> {
        let mut connection = Connection::to(server, self.timeout).ok()?;
        if self.has_sentinel {
            let Frame::Array(role) = connection.ask(&["ROLE"]).ok()? else { return None };
            role.first()?.as_text().filter(|role| *role == "master")?;
        }
        Some(connection)
    }

    /// After a failure, the client looks for its server again, and asks the next machine.
    fn forget(&mut self, server: SocketAddr) {
        self.master = None;
        self.owners.retain(|_, owner| *owner != server);
        self.servers.advance();
    }

    /// Whether enough replicas have the last write of this connection.
    fn is_replicated(&self, connection: &mut Connection) -> bool {
        if self.wait_replicas == 0 {
            return true;
        }
        // A timeout of 0 would mean no limit.
        let timeout_ms = (self.timeout.as_millis() / 2).max(1);
        let reply =
            connection.ask(&["WAIT".to_owned(), self.wait_replicas.to_string(), timeout_ms.to_string()]);
        matches!(reply, Ok(Frame::Integer(replicas)) if replicas >= i64::from(self.wait_replicas))
    }
}

fn ask_sentinel(sentinel: SocketAddr) -> Option<SocketAddr> {
    let mut connection = Connection::to(sentinel, SENTINEL_TIMEOUT).ok()?;
    let reply = connection.ask(&["SENTINEL", "get-master-addr-by-name", "mymaster"]).ok()?;
    let Frame::Array(address) = reply else { return None };
    let text = |at: usize| std::str::from_utf8(address.get(at)?.as_text()?).ok();
    format!("{}:{}", text(0)?, text(1)?).parse().ok()
}

fn moved_to(reply: &Frame) -> Option<SocketAddr> {
    let Frame::Error(text) = reply else { return None };
    std::str::from_utf8(text).ok()?.strip_prefix("MOVED ")?.split(' ').nth(1)?.parse().ok()
}

fn meaning(action: &Action, reply: &Frame, recorder: &Recorder) -> Outcome {
    if let Frame::Error(text) = reply {
        let class = text.split(|byte| *byte == b' ').next().unwrap_or_default();
        let is_refusal = REFUSALS.iter().any(|refusal| refusal.as_bytes() == class);
        return if is_refusal { Outcome::NotExecuted } else { Outcome::Unknown };
    }
    answered(action, reply).unwrap_or_else(|| {
        recorder.complain(format!("wrong reply: {action} was answered {reply:?}"));
        Outcome::Unknown
    })
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;

    use super::*;

    /// The outcome of an append with `WAIT 1`, if the server gives these replies and then disconnects.
    fn outcome_after(replies: &'static [&'static str]) -> Outcome {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let servers = Servers { addresses: vec![listener.local_addr().unwrap()], at: 0 };
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            for reply in replies {
                assert!(stream.read(&mut [0; 1_000]).unwrap() > 0);
                write!(stream, "{reply}\r\n").unwrap();
            }
        });
        let settings = ClientSettings {
            kind: ClientKind::Redis,
            port: 0,
            wait_replicas: 1,
            retries: 0,
            timeout_ms: 30_000,
        };
        let append = Action::Append { value: "1.1;".into() };
        let outcome = RedisClient::new(servers, &settings).call(&"a".into(), &append, &Recorder::default());
        server.join().unwrap();
        outcome
    }

    #[test]
    fn a_write_is_acknowledged_only_if_wait_confirms_it() {
        assert_eq!(outcome_after(&[":4", ":1"]), Outcome::Integer(4));
        assert_eq!(outcome_after(&[":4", ":0"]), Outcome::Unknown);
        assert_eq!(outcome_after(&[":4", "-READONLY replica"]), Outcome::Unknown);
        assert_eq!(outcome_after(&[":4"]), Outcome::Unknown);
    }

    #[test]
    fn only_a_refusal_means_that_a_write_has_not_run() {
        assert_eq!(outcome_after(&["-NOREPLICAS too few"]), Outcome::NotExecuted);
        assert_eq!(outcome_after(&["-ERR something else"]), Outcome::Unknown);
        assert_eq!(outcome_after(&[]), Outcome::Unknown);
    }
}
