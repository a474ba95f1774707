//! A group with its real state machine, and a *group connection*: a router's connection to that group. After
//! `SESSION USE`, the server counts the commands of the connection to get their sequence numbers.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_client::relay::UNSENT;
use quorate_keyspace::{Command, Reply as Data};
use quorate_replica::command::{Reply, Seq, SessionKey};
use quorate_replica::machine::entry::LoggedWrite;

use crate::clients::transactions::transaction;
use crate::migrations::cluster::{Cluster, push};

const OK: &str = "+OK\r\n";
const ONE: &str = ":1\r\n";

pub(super) struct Group {
    cluster: Cluster,
    pub(super) is_up: bool,
    /// The password of the application is being changed, and this group has only the other password.
    pub(super) refuses_logins: bool,
    /// The id of a session is its index here.
    sessions: Vec<SessionKey>,
    /// How many writes have run.
    length: i64,
}

/// A write that has run, and what its connection has done before.
#[derive(Clone, Copy)]
pub(super) struct Ran {
    pub(super) number: u64,
    pub(super) was_watched: bool,
    pub(super) has_login: bool,
}

#[derive(Default)]
pub(super) struct GroupConnection {
    pub(super) commands: VecDeque<Vec<String>>,
    pub(super) replies: VecDeque<Bytes>,
    /// The session, the highest acknowledged sequence number, and the sequence number of the next command.
    numbering: Option<(SessionKey, u64, u64)>,
    /// After `MULTI`, the queued write.
    transaction: Option<Vec<u64>>,
    watches: bool,
    has_lost_watch: bool,
    has_login: bool,
}

impl GroupConnection {
    pub(super) fn is_numbered(&self) -> bool {
        self.numbering.is_some()
    }

    /// Gives up the waiting commands, as the relay does if the group has been down for too long. Does nothing
    /// if the client numbers its commands itself.
    pub(super) fn give_up(&mut self) {
        if !self.is_numbered() {
            self.replies.extend(self.commands.drain(..).map(|_| format!("-{UNSENT}\r\n").into()));
        }
    }
}

impl Group {
    pub(super) fn new(now_ms: u64) -> Self {
        Self {
            cluster: Cluster::new(now_ms),
            is_up: true,
            refuses_logins: false,
            sessions: Vec::new(),
            length: 0,
        }
    }

    /// Closes the two newest sessions, as if they had expired.
    pub(super) fn close_sessions(&mut self, now_ms: u64) {
        for session in self.sessions.iter().rev().take(2).copied() {
            self.cluster.write(now_ms, &LoggedWrite::CloseSession { session });
        }
    }

    /// Runs the next command of this group connection, if the group is up.
    pub(super) fn run_next(&mut self, connection: &mut GroupConnection, now_ms: u64) -> Option<Ran> {
        let words = connection.commands.pop_front_if(|_| self.is_up)?;
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let (before, was_watched, mut written) = (self.length, connection.watches, None);
        let number = |word: &str| word.parse::<u64>().expect("a number");
        let mut reply = OK.to_owned();
        match words[..] {
            ["session", "open", _, ttl] => {
                let Reply::Session(opened) =
                    self.cluster.write(now_ms, &LoggedWrite::OpenSession { ttl_ms: Some(number(ttl)) })
                else {
                    unreachable!("there is room for sessions")
                };
                reply = format!("$4\r\n{:04}\r\n", self.sessions.len());
                self.sessions.push(opened.key);
            }
            ["session", "extend", id] => {
                drop(self.cluster.write(
                    now_ms,
                    &LoggedWrite::ExtendSession { session: self.sessions[number(id) as usize] },
                ));
            }
            ["session", "use", id, first, _, ref rest @ ..] => {
                connection.numbering =
                    Some((self.sessions[number(id) as usize], number(first) - 1, number(first) - 1));
                connection.has_lost_watch |= rest.contains(&"WATCHED");
            }
            ["session", "at", next] => {
                connection.numbering.iter_mut().for_each(|(_, _, own)| *own = number(next) - 1);
            }
            ["auth", _] if self.refuses_logins => "-WRONGPASS invalid password\r\n".clone_into(&mut reply),
            ["auth", _] => connection.has_login = true,
            ["watch", _] => connection.watches = true,
            ["multi"] => connection.transaction = Some(Vec::new()),
            ["rpush", _, value] if let Some(queued) = &mut connection.transaction => {
                queued.push(number(value));
                "+QUEUED\r\n".clone_into(&mut reply);
            }
            ["rpush", _, value] => {
                written = Some(number(value));
                reply = self.write(connection, written.map(|value| Command::Single(push(value))), now_ms);
            }
            // The group's part of a divided command. The key is a tag, followed by the number of the write.
            ["del", key] => {
                written = key.split_once('}').map(|(_, value)| number(value));
                reply = self.write(connection, written.map(|value| Command::Single(push(value))), now_ms);
                reply = if reply.starts_with(':') { ONE.to_owned() } else { reply };
            }
            ["once", id, seq, _, ref wrapped @ ..] => {
                reply = self.probe((self.sessions[number(id) as usize], Seq(number(seq))), wrapped, now_ms);
            }
            ["exec"] => {
                written = connection.transaction.take().and_then(|queued| queued.first().copied());
                let command = Some(transaction(written.map(push).into_iter().collect()))
                    .filter(|_| !connection.has_lost_watch);
                reply = self.write(connection, command, now_ms);
                (connection.watches, connection.has_lost_watch) = (false, false);
            }
            ["unwatch"] => (connection.watches, connection.has_lost_watch) = (false, false),
            ["ping" | "dbsize"] | ["exists", _] => {}
            _ => reply = format!("-ERR {words:?}\r\n"),
        }
        connection.numbering.iter_mut().for_each(|(_, _, next)| *next += 1);
        connection.replies.push_back(reply.into());
        written.filter(|_| self.length > before).map(|number| Ran {
            number,
            was_watched,
            has_login: connection.has_login,
        })
    }

    /// Runs the `EXISTS` or `DISCARD` with which a relay finds out whether a command has run.
    fn probe(&mut self, (session, seq): (SessionKey, Seq), wrapped: &[&str], now_ms: u64) -> String {
        let (acknowledged, is_counted) = (Seq(0), false);
        let words: Vec<&[u8]> = wrapped.iter().map(|word| word.as_bytes()).collect();
        let write = match Command::of(&words) {
            Ok(command) => LoggedWrite::Once { session, seq, acknowledged, is_counted, follows: 0, command },
            Err(_) => LoggedWrite::DiscardOnce { session, seq, acknowledged, is_counted, follows: 0 },
        };
        match self.cluster.write(now_ms, &write) {
            Reply::Data(Data::Integer(0)) => ":0\r\n".to_owned(),
            Reply::Data(Data::Integer(_) | Data::Array(_)) => ONE.to_owned(),
            Reply::Error(error) => format!("-{error}\r\n"),
            Reply::Data(_) | Reply::Session(_) | Reply::Members(_) => OK.to_owned(),
        }
    }

    /// Runs a command under its sequence number. Without a command, makes sure that no command with this
    /// number runs. Returns the reply.
    fn write(&mut self, connection: &GroupConnection, command: Option<Command>, now_ms: u64) -> String {
        let Some((session, acknowledged, seq)) = connection.numbering else {
            return "-ERR a write without a number\r\n".to_owned();
        };
        let (seq, acknowledged, is_counted) = (Seq(seq), Seq(acknowledged), true);
        let write = match command {
            Some(command) => {
                LoggedWrite::Once { session, seq, acknowledged, is_counted, follows: 0, command }
            }
            None => LoggedWrite::DiscardOnce { session, seq, acknowledged, is_counted, follows: 0 },
        };
        let length = match self.cluster.write(now_ms, &write) {
            Reply::Data(Data::Integer(length)) => length,
            Reply::Data(Data::Array(replies)) if let [Data::Integer(length)] = replies[..] => length,
            Reply::Error(error) => return format!("-{error}\r\n"),
            Reply::Data(_) | Reply::Session(_) | Reply::Members(_) => return "*-1\r\n".to_owned(),
        };
        self.length = self.length.max(length);
        format!(":{length}\r\n")
    }
}
