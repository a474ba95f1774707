//! Keeps one address or one user from opening all sessions of the cluster. Sessions expire only after an
//! hour, so all other clients would be locked out for that long.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use quorate_replica::machine::entry::StateLimits;
use quorate_replica::machine::users::DEFAULT_USER;

use crate::users::passwords::network;

/// Through one server, one address or one user can open at most this fraction (1/n) of all sessions.
const PART: u64 = 4;
/// The server warns when this fraction of the possible sessions is open.
pub(crate) const SESSIONS_PART: (u64, u64) = (9, 10);
/// When this many addresses and users are remembered, those with fewer than two open sessions are forgotten.
const REMEMBERED_MAX: usize = 20_000;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Opener {
    Address(IpAddr),
    /// The default user is not counted, because in many clusters all clients are that user.
    User(Vec<u8>),
}

/// The number of sessions that were opened and not closed. The count decays with time, so that it reaches
/// zero within the TTL of a session.
#[derive(Clone, Copy, Debug)]
struct Opened {
    count: f64,
    at: Instant,
}

/// Counts the sessions that each address and each user has opened through this server.
#[derive(Debug, Default)]
pub(crate) struct SessionShares {
    opened: RefCell<HashMap<Opener, Opened>>,
    /// The latest address or user that was close to its limit.
    crowd: RefCell<Option<Opener>>,
    /// Sessions that were refused since the start.
    pub(crate) refused: Cell<u64>,
}

/// The most sessions of one address or one user.
fn share() -> u64 {
    StateLimits::default().sessions_max / PART
}

fn is_crowd(count: f64) -> bool {
    let (part, whole) = SESSIONS_PART;
    count * whole as f64 >= (share() * part) as f64
}

impl Opened {
    fn count(self, now: Instant) -> f64 {
        let ttl = Duration::from_millis(StateLimits::default().session_ttl_ms);
        let forgotten = share() as f64 * (now - self.at).as_secs_f64() / ttl.as_secs_f64();
        (self.count - forgotten).max(0.0)
    }
}

fn openers(address: IpAddr, user: &[u8]) -> impl Iterator<Item = Opener> {
    let user = (user != DEFAULT_USER).then(|| Opener::User(user.to_vec()));
    [Opener::Address(network(address))].into_iter().chain(user)
}

impl SessionShares {
    /// Counts a session that is about to be opened. Fails with the limit if there are too many.
    pub(crate) fn open(&self, address: IpAddr, user: &[u8], now: Instant) -> Result<(), u64> {
        let mut opened = self.opened.borrow_mut();
        let count = |opener: &Opener| opened.get(opener).map_or(0.0, |opened| opened.count(now));
        if openers(address, user).any(|opener| count(&opener) + 1.0 > share() as f64) {
            self.refused.set(self.refused.get() + 1);
            return Err(share());
        }
        if opened.len() >= REMEMBERED_MAX {
            opened.retain(|_, opened| opened.count(now) >= 2.0);
        }
        for opener in openers(address, user) {
            let count = opened.get(&opener).map_or(0.0, |opened| opened.count(now));
            if is_crowd(count + 1.0) {
                self.crowd.replace(Some(opener.clone()));
            }
            opened.insert(opener, Opened { count: count + 1.0, at: now });
        }
        Ok(())
    }

    /// The address or user that is close to its limit, if any: its name, its number of sessions, and the
    /// limit.
    pub(crate) fn crowd(&self, now: Instant) -> Option<(String, u64, u64)> {
        let crowd = self.crowd.borrow();
        let opener = crowd.as_ref()?;
        let count = self.opened.borrow().get(opener).map_or(0.0, |opened| opened.count(now));
        let name = match opener {
            Opener::Address(address) => format!("clients at {address}"),
            Opener::User(name) => format!("clients of user {}", String::from_utf8_lossy(name).escape_debug()),
        };
        is_crowd(count).then_some((name, count as u64, share()))
    }

    /// Takes one session off the counts, because the session was closed or could not be opened.
    pub(crate) fn close(&self, address: IpAddr, user: &[u8], now: Instant) {
        let mut all = self.opened.borrow_mut();
        for opener in openers(address, user) {
            if let Some(opened) = all.get_mut(&opener) {
                *opened = Opened { count: (opened.count(now) - 1.0).max(0.0), at: now };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_cannot_take_the_sessions_of_others() {
        let (shares, now) = (SessionShares::default(), Instant::now());
        let [greedy, other]: [IpAddr; 2] = [[10, 0, 0, 1].into(), [10, 0, 0, 2].into()];
        let open = |address, user: &[u8], now| shares.open(address, user, now);
        (0..share()).for_each(|_| open(greedy, b"default", now).unwrap());
        assert_eq!(open(greedy, b"default", now), Err(share()));
        open(other, b"default", now).unwrap();
        shares.close(greedy, b"default", now);
        open(greedy, b"default", now).unwrap();
        let half_an_hour = now + Duration::from_secs(30 * 60);
        (0..share() / 2).for_each(|_| open(greedy, b"default", half_an_hour).unwrap());
        assert!(open(greedy, b"default", half_an_hour).is_err());
    }

    #[test]
    fn one_user_cannot_take_the_sessions_of_others() {
        let (shares, now) = (SessionShares::default(), Instant::now());
        for number in 0..share() {
            let address = IpAddr::from((number as u32).to_be_bytes());
            shares.open(address, b"greedy", now).unwrap();
        }
        let address = [10, 0, 0, 1].into();
        assert!(shares.open(address, b"greedy", now).is_err() && shares.open(address, b"other", now).is_ok());
    }
}
