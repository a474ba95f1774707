//! Fetches the proofs with which the logins of established clients pass a server's pause after wrong
//! passwords. All clients share the proxy's address, so one guesser among them would otherwise lock the
//! others out at the next failover.
//!
//! A proof is fetched once for each password, on a separate connection. A new client never gets the proof of
//! another client: the quick answer would tell it that it has guessed right.

use std::collections::HashMap;
use std::hash::BuildHasher as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_client::upstream::LoginProof;
use quorate_keyspace::commands::is_word;
use quorate_resp::Frame;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

use crate::Group;
use crate::attempt::{self, Outcome};
use crate::connector::ClientOrigin;
use crate::questions::call_within;

/// The most proofs that a group keeps for later clients. A client keeps its own proof in any case.
const PROOFS_MAX: usize = 10_000;
/// The most proofs that a group fetches at once, each on a connection of its own. A further login gets no
/// proof. Any password is right for a user that needs none, so a client can cause a fetch with each login.
const FETCHES_MAX: usize = 128;
/// The time limit for one attempt. A server answers a login within ten seconds, if only with an error.
const ANSWER_WAIT: Duration = Duration::from_secs(15);
/// Time between two attempts.
const ASK_EVERY: Duration = Duration::from_secs(5);
/// The most bytes of the reply with a proof.
const REPLY_BYTES_MAX: usize = 4 << 10;

/// A user and its password.
type Credentials = [Bytes; 2];

/// The proofs of one group, by a hash of their credentials. If two hashes collide, a server ignores the
/// wrong proof.
pub(crate) struct LoginProofs {
    proofs: Mutex<HashMap<u64, LoginProof>>,
    fetches: Arc<Semaphore>,
}

/// The right to fetch the proof with this hash.
struct Fetch {
    key: u64,
    _permit: OwnedSemaphorePermit,
}

impl Default for LoginProofs {
    fn default() -> Self {
        Self { proofs: Mutex::default(), fetches: Arc::new(Semaphore::new(FETCHES_MAX)) }
    }
}

impl LoginProofs {
    fn lock(&self) -> MutexGuard<'_, HashMap<u64, LoginProof>> {
        self.proofs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The proof for these credentials, and whether the caller must fetch it.
    fn find(&self, credentials: &Credentials) -> Option<(LoginProof, Option<Fetch>)> {
        let mut proofs = self.lock();
        let key = proofs.hasher().hash_one(credentials);
        if let Some(proof) = proofs.get(&key) {
            return Some((proof.clone(), None));
        }
        let fetch = Fetch { key, _permit: Arc::clone(&self.fetches).try_acquire_owned().ok()? };
        if proofs.len() >= PROOFS_MAX {
            proofs.clear();
        }
        Some((proofs.entry(key).or_default().clone(), Some(fetch)))
    }
}

/// The proof for an `AUTH` or `HELLO` that a server has accepted. It may arrive later.
pub(crate) fn of_login(group: &Arc<Group>, login: &[Bytes]) -> Option<LoginProof> {
    let credentials = credentials(login)?;
    let (proof, right) = group.login_proofs.find(&credentials)?;
    if let Some(right) = right {
        tokio::spawn(fetch(group.clone(), credentials, right, proof.clone()));
    }
    Some(proof)
}

/// Asks until the proof has arrived, or no client needs it.
async fn fetch(group: Arc<Group>, credentials: Credentials, right: Fetch, proof: LoginProof) {
    while !ask(&group, &credentials, &proof).await {
        sleep(ASK_EVERY).await;
        let mut proofs = group.login_proofs.lock();
        let is_kept = proofs.get(&right.key).is_some_and(|kept| Arc::ptr_eq(kept, &proof));
        if Arc::strong_count(&proof) == 1 + usize::from(is_kept) {
            if is_kept {
                proofs.remove(&right.key);
            }
            return;
        }
    }
}

/// Keeps a proof for the proxy's own login, as long as the proxy runs.
pub(crate) async fn watch_own(group: Arc<Group>) {
    // The login is replaced when its file changes, but it never appears or disappears.
    while let upstream = group.servers.upstream()
        && let Some(login) = &upstream.login
    {
        if upstream.proof.get().is_none() {
            let credentials = [&login.user, &login.password].map(|text| Bytes::from(text.clone()));
            ask(&group, &credentials, &upstream.proof).await;
        }
        sleep(ASK_EVERY).await;
    }
}

/// Asks a server for the proof. Returns whether the answer is final.
async fn ask(group: &Arc<Group>, [user, password]: &Credentials, proof: &LoginProof) -> bool {
    let answer = timeout(ANSWER_WAIT, async {
        let attempt = attempt::begin(group.clone(), ClientOrigin::default(), Duration::ZERO, false);
        let Outcome::Connected { mut transport, .. } = attempt.await else { return None };
        let words: [&[u8]; 4] = [b"AUTH", user, password, b"PROOF"];
        call_within(transport.socket(), &words, REPLY_BYTES_MAX).await.ok()
    });
    match answer.await {
        Ok(Some(Frame::Bulk(bytes))) => {
            proof.get_or_init(|| Bytes::copy_from_slice(&bytes));
            true
        }
        // The user needs no password.
        Ok(Some(Frame::Null)) => true,
        Ok(Some(_) | None) | Err(_) => false,
    }
}

fn credentials(login: &[Bytes]) -> Option<Credentials> {
    let mut options = match login {
        [name, password] if is_word(name, "auth") => return Some(["default".into(), password.clone()]),
        [name, ..] if is_word(name, "auth") => login,
        _ => login.get(2..)?,
    };
    loop {
        match options {
            [word, user, password, ..] if is_word(word, "auth") => {
                return Some([user.clone(), password.clone()]);
            }
            // `SETNAME` and a name.
            _ => options = options.get(2..)?,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ever_new_passwords_cause_a_limited_number_of_fetches() {
        let proofs = LoginProofs::default();
        let find = |password: usize| proofs.find(&["default".into(), password.to_string().into()]);
        let mut fetches = Vec::from_iter((0..2 * FETCHES_MAX).filter_map(|password| find(password)?.1));
        assert_eq!(fetches.len(), FETCHES_MAX);
        assert!(matches!(find(0), Some((_, None))), "a known password needs no fetch");
        fetches.pop();
        assert!(matches!(find(FETCHES_MAX), Some((_, Some(_)))));
    }

    #[test]
    fn each_form_of_a_login_has_the_same_credentials() {
        let of = |login: &'static str| credentials(&Vec::from_iter(login.split(' ').map(Bytes::from)));
        for login in
            ["AUTH pw", "auth default pw", "HELLO 3 AUTH default pw", "HELLO 2 SETNAME auth AUTH default pw"]
        {
            assert_eq!(of(login), Some(["default".into(), "pw".into()]), "{login}");
        }
        assert_eq!([of("HELLO 3"), of("HELLO 3 SETNAME auth"), credentials(&[])], [None, None, None]);
    }
}
