//! Finds the leader of the cluster, and sends it requests.

use std::time::{Duration, Instant};

use quorate_basis::address::Address;
use quorate_client::failover::Chooser;
use quorate_resp::Frame;

use super::super::{Failed, STATUS_WAIT_MAX, ServerConnection, ask_info, pause};
use super::Report;

/// The most `MOVED` replies to follow without a pause. Two servers may each believe that the other one leads.
const REDIRECTS_MAX: u32 = 3;

/// A connection to whichever server is currently the leader.
pub(crate) struct Leader {
    servers: Vec<Address>,
    chooser: Chooser,
    /// The connection to the server that answered last.
    connection: Option<(Address, ServerConnection)>,
    patience: Duration,
}

impl Leader {
    /// `servers` are some servers of the cluster. The remaining servers are learned from their replies.
    pub(crate) fn new(servers: Vec<Address>, patience: Duration) -> Self {
        Self { chooser: Chooser::on_demand(servers.len(), 0), servers, connection: None, patience }
    }

    fn learn(&mut self, servers: impl IntoIterator<Item = Address>) {
        for server in servers {
            if !self.servers.contains(&server) {
                self.servers.push(server);
            }
        }
        self.chooser.set_servers((0..self.servers.len()).collect());
    }

    /// Asks this server next, because a redirect names it.
    fn follow(&mut self, leader: &Address) {
        self.learn([leader.clone()]);
        self.servers
            .iter()
            .position(|server| server == leader)
            .into_iter()
            .for_each(|at| self.chooser.trust(at));
    }

    /// Learns the members from this server. A server that waits to join cannot answer requests, but it knows
    /// the members.
    fn learn_from(&mut self, server: &Address) {
        if let Ok(info) = ask_info(server, self.patience.min(STATUS_WAIT_MAX)) {
            let addresses = info.text("quorate_client_addresses").split(',');
            self.learn(addresses.filter_map(|address| address.parse().ok()));
        }
    }

    /// What the leader says about the members.
    pub(crate) fn report(&mut self) -> Result<Report, Failed> {
        let reply = self.ask(&["MEMBERS", "LIST"])?;
        let report = Report::parse(&reply).map_err(Failed::not_executed)?;
        self.learn(report.clients());
        Ok(report)
    }

    /// Returns the leader's reply. The request may be sent more than once, so it must be safe to repeat.
    pub(crate) fn ask<A: AsRef<[u8]>>(&mut self, request: &[A]) -> Result<Frame, Failed> {
        let deadline = Instant::now() + self.patience;
        let mut may_be_executed = false;
        let (mut redirects, mut tried) = (0, 0);
        let mut reason = String::new();
        // After redirects that lead nowhere, the search continues behind the server at which they began.
        let mut first = self.chooser.choice().server;
        loop {
            let (server, mut leader) = (self.servers[self.chooser.choice().server].clone(), None);
            let why = match self.call(&server, request) {
                Ok(Frame::Error(text)) => {
                    let text = String::from_utf8_lossy(&text).into_owned();
                    match text.split(' ').collect::<Vec<_>>()[..] {
                        ["MOVED", _, address] => {
                            leader = address.parse().ok().filter(|_| redirects < REDIRECTS_MAX);
                            redirects += 1;
                        }
                        ["TRYAGAIN" | "LOADING" | "CLUSTERDOWN", ..] if tried < self.servers.len() => {
                            self.learn_from(&server);
                        }
                        // After "max number of clients", another server may have a free connection.
                        ["TRYAGAIN" | "LOADING" | "CLUSTERDOWN", ..]
                        | ["ERR", "max", "number", "of", "clients", ..] => {}
                        ["INDOUBT", ..] => may_be_executed = true,
                        _ if may_be_executed => {
                            let text = format!("{server}: {text}; an earlier try may have been executed");
                            return Err(Failed::unknown(text));
                        }
                        _ => return Err(Failed::not_executed(text.strip_prefix("ERR ").unwrap_or(&text))),
                    }
                    text
                }
                Ok(reply) => return Ok(reply),
                Err((error, is_sent)) => {
                    may_be_executed |= is_sent;
                    error.to_string()
                }
            };
            // The leader's reply explains more than a redirect to the leader.
            if reason.is_empty() || !why.starts_with("MOVED ") {
                reason = format!("{server}: {why}");
            }
            if Instant::now() >= deadline {
                return Err(match may_be_executed {
                    true => Failed::unknown(format!("{reason}; it may have been executed: run it again")),
                    false => Failed::not_executed(reason),
                });
            }
            if let Some(leader) = leader {
                self.follow(&leader);
            } else {
                self.chooser.trust(first);
                self.chooser.avoid(first);
                first = self.chooser.choice().server;
                tried += 1;
                redirects = 0;
                if tried % self.servers.len() == 0 {
                    pause();
                }
            }
        }
    }

    /// Runs a write exactly once. Without a session, a copy that a stalled server has received could take
    /// effect much later, and undo a newer write.
    pub(crate) fn write_once(&mut self, write: &[String]) -> Result<Frame, Failed> {
        let opened = self.ask(&["SESSION", "OPEN"]).map_err(|failed| Failed::not_executed(failed.text))?;
        let Frame::Bulk(session) = opened else {
            return Err(Failed::not_executed("the reply to SESSION OPEN is not a session id"));
        };
        let once = [&b"ONCE"[..], &session, b"1", b"0"];
        let reply = self.ask(&Vec::from_iter(once.into_iter().chain(write.iter().map(String::as_bytes))));
        // Without an answer to the write, closing would only double the wait. The session then expires.
        if !reply.as_ref().is_err_and(Failed::is_unknown) {
            let _ = self.ask(&[&b"SESSION"[..], b"CLOSE", &session]);
        }
        reply
    }

    /// Sends the request to one server. An error also says whether the request may have been sent.
    fn call<A: AsRef<[u8]>>(
        &mut self,
        server: &Address,
        request: &[A],
    ) -> Result<Frame, (std::io::Error, bool)> {
        // A server that hangs must leave time for another one.
        let share = if self.servers.len() > 1 { self.patience / 2 } else { self.patience };
        let wait = share.min(STATUS_WAIT_MAX);
        let mut connection = match self.connection.take() {
            Some((connected, connection)) if connected == *server => connection,
            Some(_) | None => ServerConnection::open(server, wait).map_err(|error| (error, false))?,
        };
        let reply = connection.call(request, wait).map_err(|error| (error, true))?;
        if !matches!(reply, Frame::Error(_)) {
            self.connection = Some((server.clone(), connection));
        }
        Ok(reply)
    }
}
