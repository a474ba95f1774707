//! Reads the log from the first server that answers. The reader learns the members of the cluster, so it
//! continues even when all servers that the user has named are replaced.

use std::time::{Duration, Instant};

use quorate_basis::address::Address;
use quorate_keyspace::Placement;
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_raft::{Index, Position, Term};
use quorate_resp::Frame;
use quorate_storage::ClusterId;
use quorate_tool::Access;
use quorate_tool::groups::ask_placement;

use crate::server_connection::{Info, ServerConnection, refusal};

/// The number of bytes to ask for in one request. A server sends no more than this.
const PIECE_BYTES: usize = 1 << 20;

/// How long to wait for servers that do not answer, if the other servers no longer have the entries.
const GONE_AFTER: Duration = Duration::from_secs(20);

/// The time between two updates of the list of members.
const LEARN_EVERY: Duration = Duration::from_secs(1);

/// The answer to `BACKUP LOG`.
pub(super) enum Piece {
    Entries {
        cluster: ClusterId,
        last: Position,
        until_ms: u64,
        /// The digest of the state after `last`. Only set if the server has no later entries.
        digest: Option<u64>,
        entries: Vec<u8>,
    },
    /// No server has the entries any more.
    Gone { cluster: ClusterId, latest: Position },
}

pub(super) struct LogReader<'a> {
    /// The servers that the user has named.
    given: &'a [Address],
    access: &'a Access,
    next: usize,
    connection: Option<(Address, ServerConnection)>,
    wait: Duration,
    /// Since when some servers have lacked the entries while the other servers did not answer.
    gone_since: Option<Instant>,
    members: Option<Members>,
    /// The servers that the machines have named for the group.
    located: Vec<Address>,
    /// When the connected server was last asked about the members.
    learned: Option<Instant>,
}

/// The cluster and its members, as reported by the server that sends the log.
struct Members {
    cluster: String,
    /// The client addresses of that server and of its connected peers. This machine may be unable to reach
    /// these addresses.
    servers: Vec<Address>,
}

impl<'a> LogReader<'a> {
    pub(super) fn new(access: &'a Access, wait: Duration) -> Self {
        Self {
            given: &access.servers,
            access,
            next: 0,
            connection: None,
            wait,
            gone_since: None,
            members: None,
            located: Vec::new(),
            learned: None,
        }
    }

    /// Reads the entries after this position. Tries each given server once, and the other members if no given
    /// server answers.
    pub(super) fn read(&mut self, after: Position, stored_ms: u64) -> anyhow::Result<Piece> {
        let mut gone = None;
        let mut failed = None;
        let mut has_given_answered = false;
        for server in self.order() {
            let is_given = self.given.contains(&server);
            if !is_given && has_given_answered {
                break;
            }
            match self.ask(&server, after, stored_ms) {
                Ok(piece @ Piece::Entries { .. }) => {
                    self.gone_since = None;
                    self.learn_members();
                    return Ok(piece);
                }
                // Another server may have kept more of its log.
                Ok(piece @ Piece::Gone { .. }) => {
                    gone = Some(piece);
                    has_given_answered |= is_given;
                }
                Err(error) if is_given => failed = Some(error.context(server.to_string())),
                Err(_) => {}
            }
            self.move_on();
        }
        // All known servers may have been replaced meanwhile.
        if gone.is_none() {
            self.located = self.locate();
        }
        match (gone, failed) {
            (Some(gone), None) => Ok(gone),
            // A server that is briefly down may still have the entries.
            (Some(gone), Some(failed)) => {
                let since = self.gone_since.get_or_insert_with(Instant::now);
                if after == Position::ZERO || since.elapsed() >= GONE_AFTER { Ok(gone) } else { Err(failed) }
            }
            (None, Some(failed)) => Err(failed),
            (None, None) => anyhow::bail!("no servers are given"),
        }
    }

    fn locate(&self) -> Vec<Address> {
        if self.access.group.is_some() {
            return self.access.located().servers;
        }
        // The only group may have received proxies since, and may have been split.
        let first = self.access.behind_proxies(GROUPS_MAX).map(|access| access.servers);
        first
            .filter(|servers| ask_placement(servers, self.wait).is_some_and(Placement::began_alone))
            .unwrap_or_default()
    }

    /// The order in which servers are tried: the connected server, then the given servers, then the other
    /// members.
    fn order(&self) -> Vec<Address> {
        let connected = self.connection.iter().map(|(server, _)| server);
        let given = self.given.iter().cycle().skip(self.next).take(self.given.len());
        let members = self.members.iter().flat_map(|members| &members.servers);
        let mut order = Vec::new();
        for server in connected.chain(given).chain(members).chain(&self.located) {
            if !order.contains(server) {
                order.push(server.clone());
            }
        }
        order
    }

    fn move_on(&mut self) {
        (self.connection, self.learned) = (None, None);
        self.next = (self.next + 1) % self.given.len().max(1);
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// The server that has sent the latest piece, if the user has not named that server.
    pub(super) fn substitute(&self) -> Option<&Address> {
        self.connection.as_ref().map(|(server, _)| server).filter(|server| !self.given.contains(server))
    }

    /// Asks the connected server for the current members.
    fn learn_members(&mut self) {
        let is_due = self.learned.is_none_or(|learned| learned.elapsed() >= LEARN_EVERY);
        let Some((server, connection)) = self.connection.as_mut().filter(|_| is_due) else { return };
        self.learned = Some(Instant::now());
        let Ok(answer) = connection.call(&["INFO"], self.wait) else { return self.move_on() };
        // A user without the permission for INFO can still archive the log of the given servers.
        let Ok(info) = Info::parse(&answer) else { return };
        let others =
            info.text("quorate_client_addresses").split(',').filter_map(|address| address.parse().ok());
        self.members = Some(Members {
            cluster: info.text("quorate_cluster").to_owned(),
            servers: others.chain([server.clone()]).collect(),
        });
    }

    fn connect(&self, server: &Address) -> anyhow::Result<ServerConnection> {
        let mut connection = ServerConnection::open(server, self.wait)?;
        // On this machine, a member's address such as 127.0.0.1 can lead to a different server.
        if let Some(members) = self.members.as_ref().filter(|_| !self.given.contains(server)) {
            let is_member = connection.info(self.wait)?.text("quorate_cluster") == members.cluster;
            anyhow::ensure!(is_member, "it belongs to another cluster");
        }
        Ok(connection)
    }

    fn ask(&mut self, server: &Address, after: Position, stored_ms: u64) -> anyhow::Result<Piece> {
        let (_, connection) = match self.connection.take() {
            Some(connected) => self.connection.insert(connected),
            None => self.connection.insert((server.clone(), self.connect(server)?)),
        };
        let numbers =
            [after.index.0, after.term.0, PIECE_BYTES as u64, stored_ms].map(|number| number.to_string());
        let command: Vec<&str> =
            ["BACKUP", "LOG"].into_iter().chain(numbers.iter().map(String::as_str)).collect();
        let answer = connection.call(&command, self.wait)?;
        if let Frame::Error(error) = &answer {
            return Err(refusal(error).into());
        }
        parse(&answer).ok_or_else(|| anyhow::anyhow!("malformed answer to BACKUP LOG"))
    }
}

fn parse(answer: &Frame) -> Option<Piece> {
    let Frame::Array(values) = answer else { return None };
    let text = |at: usize| std::str::from_utf8(values.get(at)?.as_text()?).ok();
    let number = |at: usize| text(at)?.parse::<u64>().ok();
    let last = Position::new(Term(number(2)?), Index(number(1)?));
    let cluster = ClusterId::new(u128::from_str_radix(text(3)?, 16).ok()?)?;
    match text(0)? {
        "gone" => Some(Piece::Gone { cluster, latest: last }),
        "log" => {
            let digest = text(5).filter(|text| !text.is_empty()).map(|text| u64::from_str_radix(text, 16));
            let Frame::Bulk(entries) = values.get(6)? else { return None };
            let entries = entries.to_vec();
            Some(Piece::Entries {
                cluster,
                last,
                until_ms: number(4)?,
                digest: digest.transpose().ok()?,
                entries,
            })
        }
        _ => None,
    }
}
