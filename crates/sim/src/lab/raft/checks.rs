//! The checks of the MIT course's own test driver: leaders, terms, and agreement on a command within a time
//! limit. They poll more often than the course, so that they measure the cluster and not the polling. Names
//! such as `one()` and `checkOneLeader` are functions of that driver.

use bytes::Bytes;
use quorate_raft::{Role, Term};

use crate::invariants::Violation;
use crate::lab::raft::cluster::{Cluster, Started, roles};
use crate::lab::{Figure, Figures};
use crate::world::schedule::{MS, Micros, SECOND};

/// The election timeout that the course's driver assumes.
pub(crate) const ELECTION: Micros = SECOND;

/// Time limit for an agreement.
const AGREEMENT_MAX: Micros = 10 * SECOND;

/// A command that was accepted but not committed is proposed again after this time.
const PROPOSED_MAX: Micros = 2 * SECOND;

/// How often the result is checked. The course checks every 20 ms.
const POLL: Micros = MS;

/// Our time limit for an election: the longest election timeout of 500 ms, and a second timeout for a split
/// vote.
pub(crate) const LEADER_WITHIN_MS: u64 = 1_000;

pub(crate) fn failed<T>(details: String) -> Result<T, Violation> {
    Err(Violation { invariant: "lab", details })
}

pub(crate) fn demand(holds: bool, details: impl FnOnce() -> String) -> Result<(), Violation> {
    if holds { Ok(()) } else { failed(details()) }
}

/// `one()` of the course, as a state machine, so that several commands can be in progress.
pub(crate) struct Agreement {
    pub(crate) command: Bytes,
    servers: usize,
    retry: bool,
    began: Micros,
    started: Option<(Started, Micros)>,
    try_again_at: Micros,
}

impl Agreement {
    /// Begins an agreement, which is complete when `servers` servers have applied `command`. With `retry`,
    /// the command is proposed again if necessary.
    pub(crate) fn new(cluster: &Cluster, command: Bytes, servers: usize, retry: bool) -> Self {
        let began = cluster.now();
        Self { command, servers, retry, began, started: None, try_again_at: began }
    }

    /// Returns the index once the servers agree.
    pub(crate) fn poll(&mut self, cluster: &mut Cluster) -> Result<Option<usize>, Violation> {
        let now = cluster.now();
        if now - self.began > AGREEMENT_MAX {
            let servers = self.servers;
            return failed(format!("{servers} servers did not agree within 10 s; {}", roles(cluster)));
        }
        let Some((Started { index, .. }, since)) = self.started else {
            if now >= self.try_again_at {
                self.started = self.propose(cluster)?.map(|started| (started, now));
                self.try_again_at = now + 50 * MS;
            }
            return Ok(None);
        };
        let (count, command) = cluster.committed(index);
        if count >= self.servers && command == Some(&self.command) {
            cluster.slowest_agreement = cluster.slowest_agreement.max(now - self.began);
            return Ok(Some(index));
        }
        if now - since >= PROPOSED_MAX {
            demand(self.retry, || format!("no agreement within 2 s of the proposal; {}", roles(cluster)))?;
            self.started = None;
            self.try_again_at = now;
        }
        Ok(None)
    }

    /// Proposes the command to one connected server after the other, until a server accepts it. Each call
    /// begins after the server that was asked last.
    fn propose(&self, cluster: &mut Cluster) -> Result<Option<Started>, Violation> {
        for _ in 0..cluster.count() {
            cluster.next_asked = (cluster.next_asked + 1) % cluster.count();
            let server = cluster.next_asked;
            if !cluster.network.is_connected(server) {
                continue;
            }
            if let Some(started) = cluster.propose(server, &self.command)? {
                return Ok(Some(started));
            }
        }
        Ok(None)
    }
}

impl Cluster {
    /// `one()`: proposes a new command, and waits until `servers` servers have applied it. Returns its index.
    pub(crate) fn one(&mut self, servers: usize, retry: bool) -> Result<usize, Violation> {
        let command = self.command(8);
        self.one_of(command, servers, retry)
    }

    pub(crate) fn one_of(&mut self, command: Bytes, servers: usize, retry: bool) -> Result<usize, Violation> {
        let mut agreement = Agreement::new(self, command, servers, retry);
        loop {
            if let Some(index) = agreement.poll(self)? {
                return Ok(index);
            }
            self.run_for(POLL)?;
        }
    }

    /// `one()` for a command that must get this index.
    pub(crate) fn one_at(&mut self, index: usize, servers: usize) -> Result<(), Violation> {
        let at = self.one(servers, false)?;
        demand(at == index, || format!("a command got index {at}, not {index}"))
    }

    /// `Start()` on a server that must accept the command.
    pub(crate) fn must_propose(&mut self, server: usize) -> Result<Started, Violation> {
        let command = self.command(8);
        match self.propose(server, &command)? {
            Some(started) => Ok(started),
            None => failed(format!("the leader n{} refused a command; {}", server + 1, roles(self))),
        }
    }

    /// The leader of the latest term among the connected servers.
    fn leader_now(&self) -> Result<Option<usize>, Violation> {
        let mut leaders: Vec<(Term, usize)> = Vec::new();
        for server in (0..self.count()).filter(|server| self.network.is_connected(*server)) {
            if let Some((Role::Leader, term)) = self.state(server) {
                demand(leaders.iter().all(|(other, _)| *other != term), || {
                    format!("two leaders in term {term}")
                })?;
                leaders.push((term, server));
            }
        }
        Ok(leaders.into_iter().max().map(|(_, server)| server))
    }

    /// `checkOneLeader`: waits for about half a second and looks for a leader, up to ten times. Records how
    /// long it took until a leader first existed.
    pub(crate) fn one_leader(&mut self) -> Result<usize, Violation> {
        let began = self.now();
        let mut found_at = None;
        for _ in 0..10 {
            let look_at = self.now() + self.prng.between(450, 550) * MS;
            while self.now() < look_at {
                if found_at.is_none() && self.leader_now()?.is_some() {
                    found_at = Some(self.now());
                }
                self.run_for(POLL)?;
            }
            if let Some(leader) = self.leader_now()? {
                let after = found_at.unwrap_or(self.now()) - began;
                self.slowest_leader = self.slowest_leader.max(after);
                return Ok(leader);
            }
        }
        failed(format!("no leader after ten checks; {}", roles(self)))
    }

    /// `checkNoLeader`, among the connected servers.
    pub(crate) fn no_leader(&self) -> Result<(), Violation> {
        match self.leader_now()? {
            None => Ok(()),
            Some(leader) => failed(format!("n{} leads without a majority", leader + 1)),
        }
    }

    /// `checkTerms`: all connected servers must be in one term.
    pub(crate) fn one_term(&self) -> Result<Term, Violation> {
        let reached = (0..self.count()).filter(|server| self.network.is_connected(*server));
        let mut terms: Vec<Term> =
            reached.filter_map(|server| self.state(server)).map(|(_, term)| term).collect();
        terms.dedup();
        match terms.as_slice() {
            [term] => Ok(*term),
            terms => failed(format!("the servers are in different terms: {terms:?}")),
        }
    }

    /// `wait`: waits until `servers` servers have applied `index`, and returns the command; `None` if the
    /// term has changed.
    pub(crate) fn wait(
        &mut self,
        index: usize,
        servers: usize,
        term: Option<Term>,
    ) -> Result<Option<Bytes>, Violation> {
        let mut pause = 10 * MS;
        for _ in 0..30 {
            if self.committed(index).0 >= servers {
                break;
            }
            self.run_for(pause)?;
            pause = (pause * 2).min(SECOND);
            let is_later =
                |server| self.state(server).is_some_and(|(_, now)| term.is_some_and(|term| now > term));
            if (0..self.count()).any(is_later) {
                return Ok(None);
            }
        }
        let (count, command) = self.committed(index);
        demand(count >= servers, || format!("only {count} servers hold command {index}; wanted {servers}"))?;
        Ok(command.cloned())
    }

    pub(crate) fn nothing_at(&self, index: usize) -> Result<(), Violation> {
        let (count, _) = self.committed(index);
        demand(count == 0, || format!("{count} servers applied command {index} without a majority"))
    }

    /// Adds the slowest election and the slowest agreement to the measured values in `list`. `agreement_ms`
    /// is our limit for an agreement.
    pub(crate) fn figures(&self, agreement_ms: u64, mut list: Vec<Figure>) -> Figures {
        if self.slowest_agreement > 0 {
            list.insert(0, Figure::ms("slowest agreement, ms", self.slowest_agreement, 10_000, agreement_ms));
        }
        if self.slowest_leader > 0 {
            list.insert(0, Figure::ms("slowest leader, ms", self.slowest_leader, 5_000, LEADER_WITHIN_MS));
        }
        Figures { list, took: self.now() }
    }
}
