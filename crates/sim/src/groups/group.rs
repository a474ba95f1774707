//! A model of one group with a real keyspace, and of a router's connection to that group.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_frontend::{Page, Part};
use quorate_keyspace::levels::LEVEL_MAX;
use quorate_keyspace::{Call, Command, Context, Keyspace, Limits, Placement, Reply, commands};
use quorate_raft::sabotage::is_on;
use quorate_resp::Protocol;

use crate::clients::transactions::transaction;

const LIMITS: Limits =
    Limits { key_bytes_max: 100, value_bytes_max: 1_000, memory_bytes_max: 0, other_bytes: 0 };
const OK: &str = "+OK\r\n";
const QUEUED: &str = "+QUEUED\r\n";

pub(super) struct Group {
    pub(super) keyspace: Keyspace,
    pub(super) is_up: bool,
    /// The numbers of the changes to users that this group has made.
    pub(super) users: BTreeSet<String>,
}

/// The router's connection to one group, together with a model of its relay.
#[derive(Default)]
pub(super) struct GroupConnection {
    pub(super) commands: VecDeque<Vec<String>>,
    /// The replies on their way to the router. `None` marks the end of the connection.
    pub(super) replies: VecDeque<Option<Bytes>>,
    pub(super) database: u8,
    pub(super) user: String,
    pub(super) listens: bool,
    pub(super) transaction: Option<Vec<Call>>,
    /// The relay has given up a command of the transaction.
    is_aborted: bool,
}

fn confirmation(kind: &str, count: u8) -> Bytes {
    format!("*3\r\n${}\r\n{kind}\r\n$4\r\nnews\r\n:{count}\r\n", kind.len()).into()
}

impl GroupConnection {
    /// Gives up a command, as the relay does if the group is down. Like the real relay, the model then
    /// answers the rest of a transaction itself.
    pub(super) fn give_up(&mut self, name: &str) -> Bytes {
        self.is_aborted =
            name == "multi" || self.transaction.is_some() && !["exec", "discard"].contains(&name);
        self.transaction = None;
        "-ERR the command was not sent\r\n".into()
    }

    /// The answer that the relay itself gives to this command, if any.
    pub(super) fn own_answer(&mut self, name: &str) -> Option<Bytes> {
        let answer = match name {
            _ if !self.is_aborted => return None,
            "exec" => "-EXECABORT it was given up\r\n",
            "discard" => OK,
            _ => return Some(QUEUED.into()),
        };
        self.is_aborted = false;
        Some(answer.into())
    }
}

impl Group {
    pub(super) fn new(placement: Placement) -> Self {
        let mut keyspace = Keyspace::new(1);
        keyspace.set_placement(placement);
        Self { keyspace, is_up: true, users: BTreeSet::new() }
    }

    /// Runs a command. Returns the answer, and the calls that have run. If `refuses` is set, `AUTH`,
    /// `SELECT`, `MULTI` and `MSET` get an error.
    pub(super) fn run(
        &mut self,
        connection: &mut GroupConnection,
        words: &[String],
        refuses: bool,
    ) -> (Bytes, Vec<Call>) {
        let answer = |text: &'static str| (text.into(), Vec::new());
        match words[0].as_str() {
            "auth" | "select" | "multi" | "mset" if refuses => return answer("-NOPERM not now\r\n"),
            "auth" => connection.user.clone_from(&words[1]),
            "select" => connection.database = words[1].parse().expect("a number"),
            "acl" => drop(self.users.insert(words[2].clone())),
            "script" | "ping" => {}
            "multi" => connection.transaction = Some(Vec::new()),
            "exec" | "discard" if connection.transaction.is_none() => {
                return answer("-ERR without MULTI\r\n");
            }
            "discard" => connection.transaction = None,
            "exec" => {
                let commands = connection.transaction.take().unwrap_or_default();
                return self.write(&transaction(commands));
            }
            kind @ ("subscribe" | "unsubscribe") => {
                connection.listens = kind == "subscribe";
                return (confirmation(kind, connection.listens.into()), Vec::new());
            }
            _ => {
                let call =
                    Call::new(connection.database, commands::find(words).expect("a command"), &words[1..]);
                let Some(calls) = &mut connection.transaction else {
                    return self.write(&Command::Single(call));
                };
                calls.push(call);
                return answer(QUEUED);
            }
        }
        answer(OK)
    }

    fn write(&mut self, command: &Command) -> (Bytes, Vec<Call>) {
        let placement = self.keyspace.placement();
        if is_on("declared-keys-only") && command.runs_script() {
            self.keyspace.set_placement(Placement::ALONE);
        }
        let reply = self.keyspace.write(command, &Context::new(LIMITS, 0, 0).at_level(LEVEL_MAX));
        self.keyspace.set_placement(placement);
        let calls = if matches!(reply, Reply::Error(_)) { Vec::new() } else { command.calls().to_vec() };
        let mut page = Page::default();
        page.put(Part::Data(Protocol::Resp2, reply));
        (page.read().into(), calls)
    }
}
