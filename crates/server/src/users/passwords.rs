//! Hashes passwords on a thread of its own, because each hash takes as long as thousands of commands.
//!
//! A password is stored as the Argon2id hash of its SHA-256. Redis stores only the SHA-256, so its ACL rules
//! can be imported without the passwords. Because of Argon2id, a stolen backup does not give the passwords
//! away.
//!
//! Some applications open a connection for each request. So a password that was right is remembered, and the
//! next login with it takes microseconds. This cache exists only in the memory of this process.
//!
//! If many clients log in with the same password at the same time, it is hashed once. The passwords of a
//! [throttled guesser](super::guessers) wait.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use argon2::password_hash::{PasswordHash, SaltString};
use argon2::{Argon2, Params};

use super::guessers::{Guess, Guesser, Guessers};

/// The memory for one hash in KiB, and the passes over it, as OWASP recommends. A hash takes about 60 ms.
const MEMORY_KIB: u32 = 19 << 10;
const PASSES: u32 = 2;
/// The highest cost that an imported hash may have. A higher cost would block all logins.
const MEMORY_KIB_MAX: u32 = 64 << 10;
const PASSES_MAX: u32 = 4;
/// The bytes of a new salt, and of the shortest salt that Argon2 accepts.
const SALT_BYTES: usize = 16;
const SALT_BYTES_MIN: usize = 8;
/// The most logins of one throttled guesser that may wait. More are refused, so that they do not use up the
/// connections of other clients.
const SLOWED_MAX: usize = 10;
/// The maximum number of correct passwords that are cached.
const KNOWN_MAX: usize = 10_000;

/// A password to hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HashJob {
    /// The SHA-256 of the password.
    pub(crate) secret: [u8; 32],
    /// Cost and salt: the beginning of a hash.
    pub(crate) salt: Arc<str>,
}

impl HashJob {
    /// A job with the cost and the salt of `hash`, which may be a whole hash or only its beginning.
    pub(crate) fn like(hash: &Arc<str>, secret: [u8; 32]) -> Self {
        let is_whole = hash.matches('$').count() == 5;
        let salt = hash.rsplit_once('$').filter(|_| is_whole).map(|(salt, _)| salt.into());
        Self { secret, salt: salt.unwrap_or_else(|| Arc::clone(hash)) }
    }
}

struct Request {
    job: HashJob,
    /// `None` for a new password, and for the owner of the server.
    guesser: Option<Guesser>,
    answer: tokio::sync::oneshot::Sender<Arc<str>>,
}

/// The handle of the thread that hashes passwords, and the cache of correct passwords.
pub(crate) struct PasswordThread {
    // The queue is bounded by `--max-connections`, because each client waits for its answer.
    requests: Sender<Request>,
    guessers: Arc<Mutex<Guessers>>,
    /// The cache: for the hash of each password that was right, an HMAC of the password's SHA-256. Only this
    /// process has the key of the HMAC.
    known: RefCell<HashMap<Arc<str>, [u8; 32]>>,
    key: ring::hmac::Key,
}

impl PasswordThread {
    pub(crate) fn start() -> anyhow::Result<Self> {
        let mut key = [0; 32];
        getrandom::fill(&mut key)?;
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &key);
        let (requests, receiver) = channel();
        let guessers = Arc::default();
        let queues = Queues { by_guesser: VecDeque::new(), guessers: Arc::clone(&guessers) };
        std::thread::Builder::new().name("passwords".to_owned()).spawn(move || run(&receiver, queues))?;
        Ok(Self { requests, guessers, known: RefCell::default(), key })
    }

    fn tag(&self, secret: &[u8; 32]) -> [u8; 32] {
        ring::hmac::sign(&self.key, secret).as_ref().try_into().expect("an HMAC-SHA256 has 32 bytes")
    }

    /// Whether this password has this hash, according to the cache. `None` if the correct password is not
    /// cached.
    pub(crate) fn recall(&self, secret: &[u8; 32], hash: &str) -> Option<bool> {
        Some(*self.known.borrow().get(hash)? == self.tag(secret))
    }

    /// The thread that hashes passwords waits while the result exists.
    pub(crate) fn guessers(&self) -> MutexGuard<'_, Guessers> {
        lock(&self.guessers)
    }

    /// Identifies the attempt to find this password among these hashes.
    pub(crate) fn guess(&self, secret: &[u8; 32], hashes: &[Arc<str>]) -> Guess {
        let mut context = ring::hmac::Context::with_key(&self.key);
        context.update(secret);
        hashes.iter().for_each(|hash| context.update(hash.as_bytes()));
        Guess(*context.sign().as_ref().first_chunk().expect("an HMAC-SHA256 has 32 bytes"))
    }

    /// Caches that this password has this hash.
    pub(crate) fn remember(&self, secret: &[u8; 32], hash: &Arc<str>) {
        let mut known = self.known.borrow_mut();
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        known.insert(Arc::clone(hash), self.tag(secret));
    }

    /// Hashes a password. The receiver gets an error if the guesser is throttled and too many of its logins
    /// wait.
    pub(crate) fn hash(
        &self,
        job: HashJob,
        guesser: Option<Guesser>,
    ) -> tokio::sync::oneshot::Receiver<Arc<str>> {
        let (answer, hashed) = tokio::sync::oneshot::channel();
        // If the thread is gone, the receiver returns an error.
        let _ = self.requests.send(Request { job, guesser, answer });
        hashed
    }

    /// The beginning of a hash with which the password of an unknown user is compared. Each name has its own
    /// salt, as if the user existed.
    pub(crate) fn unknown_hash(&self, name: &[u8]) -> Arc<str> {
        let tag = ring::hmac::sign(&self.key, &[b"user ", name].concat());
        beginning(&tag.as_ref()[..SALT_BYTES])
    }
}

/// The SHA-256 of a password.
pub(crate) fn secret(password: &[u8]) -> [u8; 32] {
    let digest = ring::digest::digest(&ring::digest::SHA256, password);
    digest.as_ref().try_into().expect("a SHA-256 has 32 bytes")
}

/// The beginning of a hash with a new salt.
pub(crate) fn new_salt() -> anyhow::Result<Arc<str>> {
    let mut salt = [0; SALT_BYTES];
    getrandom::fill(&mut salt)?;
    Ok(beginning(&salt))
}

/// The beginning of a hash with the salt that this user has in all groups, so that `quorate status` can
/// compare their hashes.
pub(crate) fn shared_salt(installation: &[u8], user: &[u8]) -> Arc<str> {
    let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, installation);
    beginning(&ring::hmac::sign(&key, user).as_ref()[..SALT_BYTES])
}

/// The hash of a password with a new salt, as a rule of `ACL SETUSER`.
///
/// # Errors
/// If the operating system gives no random numbers.
pub fn hash_password(password: &[u8]) -> anyhow::Result<String> {
    let hash = compute(&HashJob { secret: secret(password), salt: new_salt()? });
    anyhow::ensure!(!hash.is_empty(), "this password cannot be hashed");
    Ok(hash.to_string())
}

fn beginning(salt: &[u8]) -> Arc<str> {
    let salt = SaltString::encode_b64(salt).expect("16 bytes are a valid salt");
    format!("$argon2id$v=19$m={MEMORY_KIB},t={PASSES},p=1${salt}").into()
}

/// Whether this is the whole hash of a password, at a cost that this server can afford.
pub(crate) fn is_hash(text: &str) -> bool {
    let Ok(hash) = PasswordHash::new(text) else { return false };
    let Ok(params) = Params::try_from(&hash) else { return false };
    let is_affordable = params.m_cost() <= MEMORY_KIB_MAX && params.t_cost() <= PASSES_MAX;
    let salt_bytes = hash.salt.and_then(|salt| Some(salt.decode_b64(&mut [0; 64]).ok()?.len()));
    let is_salted = salt_bytes.is_some_and(|bytes| bytes >= SALT_BYTES_MIN);
    hash.algorithm == argon2::ARGON2ID_IDENT && hash.hash.is_some() && is_salted && is_affordable
}

/// Computes the hash. An invalid salt gives an empty text, which matches no stored hash.
fn compute(HashJob { secret, salt }: &HashJob) -> Arc<str> {
    let hashed = || {
        let like = PasswordHash::new(salt).ok()?;
        let params = Params::try_from(&like).ok()?;
        let hasher = Argon2::new(argon2::Algorithm::Argon2id, argon2::Version::V0x13, params.clone());
        let mut salt = [0; 64];
        let salt = like.salt?.decode_b64(&mut salt).ok()?;
        let output = argon2::password_hash::Output::init_with(32, |out| {
            hasher.hash_password_into(secret, salt, out).map_err(Into::into)
        });
        let (params, salt, hash) = ((&params).try_into().ok()?, like.salt, Some(output.ok()?));
        let whole = PasswordHash { algorithm: argon2::ARGON2ID_IDENT, version: Some(19), params, salt, hash };
        Some(whole.to_string().into())
    };
    hashed().unwrap_or_default()
}

fn lock(guessers: &Mutex<Guessers>) -> MutexGuard<'_, Guessers> {
    guessers.lock().expect("a panic ends the process")
}

type Waiting = (HashJob, tokio::sync::oneshot::Sender<Arc<str>>);

/// The passwords that wait, by guesser. The guessers are served round-robin.
#[derive(Default)]
struct Queues {
    by_guesser: VecDeque<(Option<Guesser>, VecDeque<Waiting>)>,
    guessers: Arc<Mutex<Guessers>>,
}

fn run(requests: &Receiver<Request>, mut queues: Queues) {
    loop {
        requests.try_iter().for_each(|request| queues.take(request));
        let next = queues.next(Instant::now());
        if let Ok(job) = next {
            let hash = compute(&job);
            requests.try_iter().for_each(|request| queues.take(request));
            queues.answer(&job, &hash);
            continue;
        }
        let request = match next {
            Err(Some(end)) => requests.recv_timeout(end.saturating_duration_since(Instant::now())),
            _ => requests.recv().map_err(|_| RecvTimeoutError::Disconnected),
        };
        match request {
            Ok(request) => queues.take(request),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

impl Queues {
    fn take(&mut self, Request { job, guesser, answer }: Request) {
        match self.by_guesser.iter_mut().find(|(known, _)| *known == guesser) {
            Some((_, waiting)) => waiting.push_back((job, answer)),
            None => self.by_guesser.push_back((guesser, VecDeque::from([(job, answer)]))),
        }
    }

    /// Takes the next password to hash, and moves its guesser to the end of the queue. If no password may be
    /// hashed now, returns the time at which the first pause ends.
    fn next(&mut self, now: Instant) -> Result<HashJob, Option<Instant>> {
        // A receiver is gone when its login has reached the time limit.
        self.by_guesser.iter_mut().for_each(|(_, waiting)| waiting.retain(|(_, answer)| !answer.is_closed()));
        self.by_guesser.retain(|(_, waiting)| !waiting.is_empty());
        let mut guessers = lock(&self.guessers);
        let mut first_end = None;
        let mut found = None;
        for (at, (guesser, waiting)) in self.by_guesser.iter_mut().enumerate() {
            let end = guesser.as_ref().and_then(|guesser| guessers.pause_ends(guesser, now));
            if end.is_some() {
                waiting.truncate(SLOWED_MAX);
            }
            match end.filter(|end| *end > now) {
                Some(end) => first_end = Some(first_end.map_or(end, |first: Instant| first.min(end))),
                None => found = found.or(Some(at)),
            }
        }
        let (guesser, waiting) = found.and_then(|at| self.by_guesser.remove(at)).ok_or(first_end)?;
        guesser.iter().for_each(|guesser| guessers.check_begins(guesser, now));
        drop(guessers);
        let job = waiting.front().ok_or(first_end)?.0.clone();
        self.by_guesser.push_back((guesser, waiting));
        Ok(job)
    }

    /// Answers everyone who waits for this hash.
    fn answer(&mut self, job: &HashJob, hash: &Arc<str>) {
        for (_, waiting) in &mut self.by_guesser {
            let (done, others): (VecDeque<Waiting>, _) =
                std::mem::take(waiting).into_iter().partition(|(other, _)| other == job);
            *waiting = others;
            for (_, answer) in done {
                // If the receiver is gone, the client has left.
                let _ = answer.send(Arc::clone(hash));
            }
        }
        self.by_guesser.retain(|(_, waiting)| !waiting.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;
    use crate::users::guessers::{Evidence, FAILURES_FREE, PAUSE};

    fn job(secret: u8) -> HashJob {
        HashJob { secret: [secret; 32], salt: "x".into() }
    }

    #[test]
    fn a_hash_can_be_repeated_and_is_recognised() {
        let like = new_salt().unwrap();
        assert!(!is_hash(&like), "there is no hash yet");
        let hash = compute(&HashJob { secret: secret(b"password"), salt: like });
        assert!(is_hash(&hash), "{hash}");
        assert_eq!(compute(&HashJob::like(&hash, secret(b"password"))), hash);
        assert_ne!(compute(&HashJob::like(&hash, secret(b"passwore"))), hash);
        assert!(!is_hash(&hash.replace("m=19456", "m=4194304")), "it needs 4 GiB");
        let short = "$argon2id$v=19$m=19456,t=2,p=1$AAAAAA$c29tZSBoYXNoIG9mIGEgcGFzc3dvcmQ";
        assert!(!is_hash(short), "Argon2 refuses this salt");
        assert_eq!(&*compute(&HashJob::like(&short.into(), secret(b"password"))), "");
        assert_eq!(&*compute(&job(1)), "");
    }

    #[test]
    fn guessing_slows_down_only_the_address_that_guesses_and_its_user() {
        let guesser = |last: u8, user: &[u8]| Guesser::new([10, 0, 0, last].into(), Some(user));
        let (one, others) = (guesser(1, b"alice"), [guesser(2, b"alice"), guesser(1, b"bob")]);
        let mut queues = Queues::default();
        let ask = |queues: &mut Queues, guesser: &Guesser, secret| {
            let (answer, hashed) = tokio::sync::oneshot::channel();
            queues.take(Request { job: job(secret), guesser: Some(guesser.clone()), answer });
            hashed
        };
        let now = Instant::now();
        let _guess = ask(&mut queues, &one, 1);
        for number in 0..FAILURES_FREE as u8 {
            lock(&queues.guessers).note(&one, Guess([number; 16]), Evidence::Hash, now);
        }
        assert_eq!(queues.next(now), Err(Some(now + PAUSE)));
        for other in others {
            let mut hashed = ask(&mut queues, &other, 2);
            assert_eq!(queues.next(now), Ok(job(2)));
            queues.answer(&job(2), &"hash".into());
            assert_eq!(&*hashed.try_recv().unwrap(), "hash");
        }
        assert_eq!(queues.next(now + PAUSE / 2), Err(Some(now + PAUSE)));
        // The first guess is still waiting.
        let mut guesses: Vec<_> = (3..3 + SLOWED_MAX as u8).map(|it| ask(&mut queues, &one, it)).collect();
        assert!(queues.next(now).is_err());
        assert!(guesses.pop().unwrap().try_recv().is_err_and(|error| error == TryRecvError::Closed));
        assert!(guesses.pop().unwrap().try_recv().is_err_and(|error| error == TryRecvError::Empty));
        // The owner of the server does not wait behind the guessers.
        let (answer, _hashed) = tokio::sync::oneshot::channel();
        queues.take(Request { job: job(99), guesser: None, answer });
        assert_eq!(queues.next(now), Ok(job(99)));
    }

    #[test]
    fn a_password_for_which_no_one_waits_is_not_hashed() {
        let mut queues = Queues::default();
        let (answer, hashed) = tokio::sync::oneshot::channel();
        queues.take(Request { job: job(1), guesser: None, answer });
        drop(hashed);
        assert_eq!(queues.next(Instant::now()), Err(None));
    }

    #[test]
    fn right_passwords_are_remembered() {
        let thread = PasswordThread::start().unwrap();
        let hash = Arc::from("hash");
        assert_eq!(thread.recall(&[1; 32], &hash), None);
        thread.remember(&[1; 32], &hash);
        assert_eq!([1, 2].map(|secret| thread.recall(&[secret; 32], &hash)), [Some(true), Some(false)]);
    }

    #[test]
    fn unknown_users_have_salts_of_their_own() {
        let thread = PasswordThread::start().unwrap();
        assert_eq!(thread.unknown_hash(b"alice"), thread.unknown_hash(b"alice"));
        assert_ne!(thread.unknown_hash(b"alice"), thread.unknown_hash(b"bob"));
    }

    #[test]
    fn equal_passwords_are_hashed_once() {
        let mut queues = Queues::default();
        let mut waiting: Vec<_> = (1..=5_u8)
            .map(|client| {
                let (answer, hashed) = tokio::sync::oneshot::channel();
                let guesser = Some(Guesser::new([10, 0, 0, client].into(), None));
                queues.take(Request { job: job(1), guesser, answer });
                hashed
            })
            .collect();
        let next = queues.next(Instant::now()).unwrap();
        queues.answer(&next, &"hash".into());
        assert!(waiting.iter_mut().all(|hashed| hashed.try_recv().is_ok()));
        assert_eq!(queues.next(Instant::now()), Err(None));
    }
}
