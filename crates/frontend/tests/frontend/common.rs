//! Clients of one server, without a cluster: the keyspace answers at once.

use std::time::Duration;

use bytes::Bytes;
use quorate_frontend::{
    ClientCommand, ClientRequest, Clients, Closed, Exec, Input, Kind, Look, Numbering, Output, Page, Replies,
    bytes_of,
};
use quorate_keyspace::{Context, Keyspace, Limits, Wanted, commands};
use quorate_replica::command::{Operation, Reply, Seq};
use quorate_replica::event::ChangedKey;
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::machine::users::Caller;
use quorate_replica::replica::{Answer, ConnectionId, Request};

pub(crate) struct Server {
    pub(crate) clients: Clients,
    pub(crate) keyspace: Keyspace,
    pub(crate) now: Duration,
    pub(crate) wanted: Wanted,
    /// Connections that must end.
    pub(crate) closed: Vec<(ConnectionId, Closed)>,
}

impl Server {
    pub(crate) fn new(clients: u64) -> Self {
        let mut server = Self {
            clients: Clients::default(),
            keyspace: Keyspace::new(1),
            now: Duration::from_secs(100),
            wanted: Wanted::default(),
            closed: Vec::new(),
        };
        for id in 1..=clients {
            server.clients.step(Input::Connected(ConnectionId(id)), &mut Output::default());
        }
        server
    }

    /// Sends a command, and returns what the replica is asked.
    pub(crate) fn send(&mut self, client: u64, line: &str) -> Vec<Request> {
        let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let order = match &words[0][..] {
            b"multi" => ClientRequest::Multi,
            b"exec" => ClientRequest::Exec(Box::new(Exec {
                once: Ok(None),
                own: vec![Bytes::from_static(b"+own\r\n")],
            })),
            b"select" => ClientRequest::Select,
            b"subscribe" => ClientRequest::Subscribe(Kind::Channel),
            b"psubscribe" => ClientRequest::Subscribe(Kind::Pattern),
            b"unsubscribe" => ClientRequest::Unsubscribe(Kind::Channel),
            b"reply-off" => ClientRequest::Replies(Replies::Off),
            b"client" => ClientRequest::Track,
            b"time" => ClientRequest::Later,
            // All commands that follow may have run on another connection.
            b"session" => {
                let session = "324d66b1e62bcb83c0544e42ed119e56-14-0".parse().unwrap();
                ClientRequest::Continue(Box::new(Numbering::new(session, Seq(1), Seq(u64::MAX))), false)
            }
            _ => ClientRequest::Data(commands::find(&words).unwrap()),
        };
        let mut out = Output::default();
        let caller = &Caller::default();
        let from = ConnectionId(client);
        let (arguments, bytes) = (&words, bytes_of(&words));
        let call = ClientCommand { from, order, name: "", arguments, bytes, caller, arrived: Duration::ZERO };
        self.clients.step(Input::Command(call), &mut out);
        self.wanted = out.wanted.unwrap_or(self.wanted);
        let mut requests = out.requests;
        requests.extend(self.look(Some(&[])));
        requests
    }

    pub(crate) fn look(&mut self, changed: Option<&[ChangedKey]>) -> Vec<Request> {
        self.look_at(true, changed)
    }

    pub(crate) fn look_at(&mut self, has_data: bool, changed: Option<&[ChangedKey]>) -> Vec<Request> {
        let mut out = Output::default();
        let keyspace = has_data.then_some(&self.keyspace);
        let look = Look {
            keyspace,
            sessions: None,
            changed,
            now: self.now,
            is_leaving: false,
            is_connected: &|id| id.0 != 666,
        };
        self.clients.step(Input::Look(look), &mut out);
        self.closed.append(&mut out.closed);
        self.wanted = out.wanted.unwrap_or(self.wanted);
        out.requests
    }

    /// Runs what the replica was asked, and returns what it is asked then.
    pub(crate) fn run(&mut self, requests: Vec<Request>) -> Vec<Request> {
        let mut out = Output::default();
        self.keyspace.want(self.wanted);
        let (mut answers, mut own) = (Vec::new(), Vec::new());
        for Request { connection, tag, operation, .. } in requests {
            let limits =
                Limits { key_bytes_max: 64 << 10, value_bytes_max: 100, memory_bytes_max: 0, other_bytes: 0 };
            let reply = match &operation {
                Operation::Read(command) => self.keyspace.read(command, &Context::new(limits, 0, 0)),
                Operation::Write(LoggedWrite::Plain(command)) => {
                    let reply = self.keyspace.write(command, &Context::new(limits, 0, 1));
                    own.push((self.keyspace.version(), (connection, tag)));
                    reply
                }
                Operation::Write(_)
                | Operation::InSession(..)
                | Operation::Reread(_)
                | Operation::Backup(_)
                | Operation::Members(_)
                | Operation::Follow(_) => panic!("{operation:?}"),
            };
            answers.push(Answer { connection, tag, reply: Reply::Data(reply) });
        }
        self.clients.step(Input::Published(&self.keyspace.take_published()), &mut out);
        let changed = changed(&mut self.keyspace, &own);
        self.clients.step(Input::Changed(changed.as_deref(), &answers), &mut out);
        for answer in answers {
            self.clients.step(Input::Answer(answer), &mut out);
        }
        self.wanted = out.wanted.unwrap_or(self.wanted);
        self.closed.append(&mut out.closed);
        let mut asked = out.requests;
        asked.extend(self.look(changed.as_deref()));
        asked
    }

    /// Runs a command and everything that follows.
    pub(crate) fn do_all(&mut self, client: u64, line: &str) {
        let mut requests = self.send(client, line);
        while !requests.is_empty() {
            requests = self.run(requests);
        }
    }

    pub(crate) fn reads(&mut self, client: u64) -> String {
        let mut page = Page::default();
        let _ = self.clients.send(ConnectionId(client), |part| page.put(part));
        let text = String::from_utf8(page.read()).unwrap();
        text.replace("\r\n", " ").trim().to_owned()
    }
}

/// `own` are the versions of keys that clients of this server have written.
pub(crate) fn changed(
    keyspace: &mut Keyspace,
    own: &[(u64, (ConnectionId, u64))],
) -> Option<Vec<ChangedKey>> {
    let by = |version| own.iter().find(|(own, _)| *own == version).map(|(_, by)| *by);
    let changed = keyspace.take_changed()?;
    Some(
        changed.into_iter().map(|changed| ChangedKey { key: changed.key, by: by(changed.version) }).collect(),
    )
}
