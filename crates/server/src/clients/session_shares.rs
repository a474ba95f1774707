//! Keeps one address or one user from opening all sessions of the cluster. Sessions expire only after an
//! hour, so all other clients would be locked out for that long.
//!
//! The replicated state does not know through which server or from which address a session was opened, and a
//! session can end through any server. So each server remembers the sessions that it has opened, and *sweeps*
//! that list from time to time: it forgets the sessions that no longer exist.

use std::cell::{Cell, RefCell};
use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use quorate_replica::command::SessionKey;
use quorate_replica::machine::entry::StateLimits;
use quorate_replica::machine::users::DEFAULT_USER;
use quorate_replica::replica::ConnectionId;

use crate::users::guessers::network;

/// Through one server, one address or one user can open at most this fraction (1/n) of all sessions.
const PART: u64 = 4;
/// The server warns when this fraction of the possible sessions is open.
pub(crate) const SESSIONS_PART: (u64, u64) = (9, 10);
/// A sweep is due when the list has grown by a quarter, and by at least this many sessions.
const SWEEP_AFTER: usize = 1_000;
/// While an address or a user is close to its limit, a sweep is due after this time. A sweep of 100,000
/// sessions takes a few milliseconds.
const SWEEP_EVERY: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Opener {
    Address(IpAddr),
    User(Rc<[u8]>),
}

/// The client that has asked for a session.
#[derive(Debug)]
pub(crate) struct Origin {
    address: IpAddr,
    /// The default user is not counted, because in many clusters all clients are that user.
    user: Option<Rc<[u8]>>,
}

impl Origin {
    pub(crate) fn new(address: IpAddr, user: &[u8]) -> Self {
        Self { address: network(address), user: (user != DEFAULT_USER).then(|| user.into()) }
    }

    fn openers(&self) -> impl Iterator<Item = Opener> {
        [Opener::Address(self.address)].into_iter().chain(self.user.clone().map(Opener::User))
    }
}

/// A session that may exist.
#[derive(Clone, Copy, Debug)]
enum Opened {
    Known(SessionKey),
    /// The client has left before the reply, so this server has not learned the key. The session counts until
    /// this time.
    Unknown(Instant),
}

/// The number of sessions of each address and user that has any.
#[derive(Debug, Default)]
struct Counts(HashMap<Opener, u64>);

impl Counts {
    fn of(&self, opener: &Opener) -> u64 {
        self.0.get(opener).copied().unwrap_or(0)
    }

    fn subtract(&mut self, origin: &Origin) {
        for opener in origin.openers() {
            if let Entry::Occupied(mut count) = self.0.entry(opener) {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
    }
}

#[derive(Debug, Default)]
struct Shares {
    /// The requests that have no reply yet, in the order of each connection.
    awaited: HashMap<ConnectionId, VecDeque<Origin>>,
    opened: Vec<(Opened, Origin)>,
    /// Counts `awaited` and `opened`.
    counts: Counts,
    /// The time of the last sweep, and the number of sessions that it has left.
    swept_at: Option<Instant>,
    left_by_sweep: usize,
    /// The latest address or user that was close to its limit.
    crowd: Option<Opener>,
}

impl Shares {
    fn sweep_if_due(&mut self, is_close_to_limit: bool, now: Instant, exists: &dyn Fn(SessionKey) -> bool) {
        let has_grown = self.opened.len() >= self.left_by_sweep + SWEEP_AFTER.max(self.left_by_sweep / 4);
        let is_outdated = is_close_to_limit && self.swept_at.is_none_or(|at| now >= at + SWEEP_EVERY);
        if !has_grown && !is_outdated {
            return;
        }
        self.opened.retain(|(opened, origin)| {
            let counts = match opened {
                Opened::Known(key) => exists(*key),
                Opened::Unknown(until) => now < *until,
            };
            if !counts {
                self.counts.subtract(origin);
            }
            counts
        });
        self.swept_at = Some(now);
        self.left_by_sweep = self.opened.len();
    }
}

/// Counts the sessions that each address and each user has opened through this server, and that still exist.
#[derive(Debug, Default)]
pub(crate) struct SessionShares {
    shares: RefCell<Shares>,
    /// Sessions that were refused since the start.
    pub(crate) refused: Cell<u64>,
}

/// The most sessions of one address or one user.
fn share() -> u64 {
    StateLimits::default().sessions_max / PART
}

fn is_crowd(count: u64) -> bool {
    let (part, whole) = SESSIONS_PART;
    count * whole >= share() * part
}

impl SessionShares {
    /// Counts a session that is about to be opened. Fails with the limit if there are too many.
    pub(crate) fn request(
        &self,
        connection: ConnectionId,
        origin: Origin,
        now: Instant,
        exists: &dyn Fn(SessionKey) -> bool,
    ) -> Result<(), u64> {
        let shares = &mut *self.shares.borrow_mut();
        let is_full = |shares: &Shares| origin.openers().any(|opener| shares.counts.of(&opener) >= share());
        shares.sweep_if_due(is_full(shares), now, exists);
        if is_full(shares) {
            self.refused.set(self.refused.get() + 1);
            return Err(share());
        }
        for opener in origin.openers() {
            let count = shares.counts.0.entry(opener.clone()).or_default();
            *count += 1;
            if is_crowd(*count) {
                shares.crowd = Some(opener);
            }
        }
        shares.awaited.entry(connection).or_default().push_back(origin);
        Ok(())
    }

    /// Records the reply to the oldest request of this connection. `None` says that no session was opened.
    pub(crate) fn answered(&self, connection: ConnectionId, session: Option<SessionKey>) {
        let shares = &mut *self.shares.borrow_mut();
        let Some(origin) = shares.awaited.get_mut(&connection).and_then(VecDeque::pop_front) else { return };
        match session {
            Some(key) => shares.opened.push((Opened::Known(key), origin)),
            None => shares.counts.subtract(&origin),
        }
    }

    /// Records that a connection has ended. Without a leader, its unanswered requests open no sessions.
    pub(crate) fn disconnected(&self, connection: ConnectionId, has_leader: bool, now: Instant) {
        let shares = &mut *self.shares.borrow_mut();
        let until = now + Duration::from_millis(StateLimits::default().session_ttl_ms);
        for origin in shares.awaited.remove(&connection).unwrap_or_default() {
            match has_leader {
                true => shares.opened.push((Opened::Unknown(until), origin)),
                false => shares.counts.subtract(&origin),
            }
        }
    }

    /// The address or user that is close to its limit, if any: its name, its number of sessions, and the
    /// limit.
    pub(crate) fn crowd(
        &self,
        now: Instant,
        exists: &dyn Fn(SessionKey) -> bool,
    ) -> Option<(String, u64, u64)> {
        let shares = &mut *self.shares.borrow_mut();
        let opener = shares.crowd.clone()?;
        shares.sweep_if_due(is_crowd(shares.counts.of(&opener)), now, exists);
        let count = shares.counts.of(&opener);
        let name = match opener {
            Opener::Address(address) => format!("clients at {address}"),
            Opener::User(name) => {
                format!("clients of user {}", String::from_utf8_lossy(&name).escape_debug())
            }
        };
        is_crowd(count).then_some((name, count, share()))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const CONNECTION: ConnectionId = ConnectionId(1);

    /// The shares of a server, and the sessions of its cluster.
    struct Server {
        shares: SessionShares,
        sessions: BTreeSet<SessionKey>,
        index: u64,
        now: Instant,
    }

    impl Server {
        fn new() -> Self {
            Self {
                shares: SessionShares::default(),
                sessions: BTreeSet::new(),
                index: 0,
                now: Instant::now(),
            }
        }

        fn request(&self, host: u32, user: &str) -> Result<(), u64> {
            let origin = Origin::new(host.to_be_bytes().into(), user.as_bytes());
            self.shares.request(CONNECTION, origin, self.now, &|key| self.sessions.contains(&key))
        }

        fn open(&mut self, host: u32, user: &str) -> Result<(), u64> {
            self.request(host, user)?;
            self.index += 1;
            let key = SessionKey { index: self.index, ordinal: 0 };
            self.sessions.insert(key);
            self.shares.answered(CONNECTION, Some(key));
            Ok(())
        }

        fn has_crowd(&self) -> bool {
            self.shares.crowd(self.now, &|key| self.sessions.contains(&key)).is_some()
        }
    }

    #[test]
    fn one_address_cannot_take_the_sessions_of_others() {
        let mut server = Server::new();
        (0..share()).for_each(|_| server.open(1, "default").unwrap());
        server.now += Duration::from_secs(30 * 60);
        assert_eq!(server.open(1, "default"), Err(share()));
        server.open(2, "default").unwrap();
        assert!(server.has_crowd());

        server.sessions.pop_first();
        server.now += SWEEP_EVERY;
        server.open(1, "default").unwrap();
        assert_eq!(server.open(1, "default"), Err(share()));
        server.sessions.clear();
        server.now += SWEEP_EVERY;
        assert!(!server.has_crowd());
    }

    #[test]
    fn one_user_cannot_take_the_sessions_of_others() {
        let mut server = Server::new();
        (0..share() as u32).for_each(|host| server.open(host, "greedy").unwrap());
        assert!(server.open(1, "greedy").is_err() && server.open(1, "other").is_ok());
    }

    #[test]
    fn sessions_that_have_ended_take_no_share_and_no_memory() {
        let mut server = Server::new();
        for host in 0..4 * share() as u32 {
            server.open(host, "shop").unwrap();
            server.sessions.clear();
        }
        let shares = server.shares.shares.borrow();
        assert!(shares.opened.len() <= SWEEP_AFTER && shares.counts.0.len() <= SWEEP_AFTER + 1);
    }

    #[test]
    fn a_client_cannot_escape_the_limit_by_leaving_before_the_replies() {
        for has_leader in [false, true] {
            let mut server = Server::new();
            (0..share()).for_each(|_| server.request(1, "shop").unwrap());
            server.shares.disconnected(CONNECTION, has_leader, server.now);
            assert_eq!(server.open(1, "shop").is_err(), has_leader);
            server.now += Duration::from_millis(StateLimits::default().session_ttl_ms);
            server.open(1, "shop").unwrap();
        }
    }
}
