//! The sessions that the clients of one group have left behind. A *spare* session waits for a later client
//! with the same login. Every other session is closed, and so is a spare session that no client takes.
//!
//! Only its owner can close a session. So a *closer* is a task that logs in as that user, on a connection of
//! its own, and closes the user's sessions one after the other. Like a client, a closer follows a failover.
//!
//! The child of a split begins with copies of its parent's sessions. They are closed after the originals,
//! because the proxy may hear of the split only while it closes an original.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_client::failover::{End, Uplink};
use quorate_client::relay::{ReleasedSession, SESSION_TTL_MS};
use quorate_keyspace::Sharding;
use quorate_resp::Frame;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::Group;
use crate::attempt::{self, Outcome};
use crate::connector::{CertifiedUser, ClientOrigin};
use crate::link::Transport;
use crate::questions::call_within;

/// The most spare sessions of one group. A further session replaces the oldest one.
const SPARE_MAX: usize = 1_000;
/// How long a session or a TCP connection stays spare.
const SPARE_FOR: Duration = Duration::from_secs(60);
/// Time between two searches for spare sessions that are too old.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// The most sessions of one group that wait for a closer. Further sessions expire.
const CLOSING_MAX: usize = 10_000;
/// The most closers of one owner. A server closes only one session at a time for each connection.
const CLOSERS_MAX: usize = 128;
/// A session whose login has more bytes is not kept, and expires.
const LOGIN_BYTES_MAX: usize = 8 << 10;
/// A server answers within 4 seconds, if only with an error.
const ANSWER_WAIT: Duration = Duration::from_secs(10);
/// The most bytes of the reply to a login or to `SESSION CLOSE`.
const REPLY_BYTES_MAX: usize = 64 << 10;
/// After these errors, no retry could close the sessions of the owner. Its password or its permission is
/// gone.
const FINAL_ERRORS: [&[u8]; 3] = [b"WRONGPASS", b"NOAUTH", b"NOPERM"];

/// How the user of a session has logged in. Only clients with the same password share sessions.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Owner {
    certified: CertifiedUser,
    /// The words of `AUTH` or `HELLO`. Empty if the client has sent no login.
    login: Vec<Bytes>,
}

struct Spare {
    owner: Owner,
    session: ReleasedSession,
    since: Instant,
}

/// A session that must be closed.
#[derive(Clone)]
struct Unused {
    id: Bytes,
    /// When the session was requested.
    since_ms: u64,
}

impl From<ReleasedSession> for Unused {
    fn from(session: ReleasedSession) -> Self {
        Self { id: session.id, since_ms: session.since_ms }
    }
}

/// The sessions of one owner that must be closed.
#[derive(Default)]
struct Backlog {
    sessions: VecDeque<Unused>,
    closers: usize,
}

#[derive(Default)]
struct State {
    /// The oldest comes first.
    spares: VecDeque<Spare>,
    /// An owner has an entry as long as it has a closer.
    backlogs: HashMap<Owner, Backlog>,
    /// The children of this group's splits, with the time at which the proxy has heard of each.
    children: Vec<(Arc<Group>, u64)>,
}

#[derive(Default)]
pub(crate) struct Sessions {
    state: Mutex<State>,
    /// The number of sessions in the backlogs, and of those that closers are working on.
    closing: watch::Sender<usize>,
}

impl Sessions {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the newest spare session with this login, so that surplus sessions grow old.
    pub(crate) fn take_spare(&self, certified: &CertifiedUser, login: &[Bytes]) -> Option<ReleasedSession> {
        let spares = &mut self.lock().spares;
        let at = spares.iter().rposition(|it| it.owner.certified == *certified && it.owner.login == login)?;
        spares.remove(at).map(|spare| spare.session)
    }

    /// Returns when no session waits for a closer any more.
    pub(crate) async fn all_closed(&self) {
        // The sender is part of `self`.
        let _ = self.closing.subscribe().wait_for(|count| *count == 0).await;
    }

    /// The next session for a closer of this owner. With `None`, the closer must end.
    fn next_to_close(&self, owner: &Owner) -> Option<Unused> {
        let backlogs = &mut self.lock().backlogs;
        let backlog = backlogs.get_mut(owner)?;
        let next = backlog.sessions.pop_front();
        backlog.closers -= usize::from(next.is_none());
        if backlog.closers == 0 {
            backlogs.remove(owner);
        }
        next
    }

    /// Counts another closer of this owner, if more sessions wait than the closers can take at once.
    fn add_closer(&self, owner: &Owner) -> bool {
        let backlogs = &mut self.lock().backlogs;
        let is_behind = |it: &&mut Backlog| it.closers < CLOSERS_MAX && it.sessions.len() > it.closers;
        backlogs.get_mut(owner).filter(is_behind).map(|backlog| backlog.closers += 1).is_some()
    }

    /// Leaves the waiting sessions of this owner to their TTL.
    fn drop_backlog(&self, owner: &Owner) {
        let count =
            self.lock().backlogs.get_mut(owner).map_or(0, |it| std::mem::take(&mut it.sessions).len());
        self.closing.send_modify(|closing| *closing -= count);
    }
}

/// Records that the child of a split may have a copy of each session that its parent has now.
pub(crate) fn inherit(parent: &Group, child: Arc<Group>) {
    parent.sessions.lock().children.push((child, parent.clock.now_ms()));
}

/// Keeps or closes a session that a relay has released.
pub(crate) fn release(group: &Arc<Group>, certified: &CertifiedUser, session: ReleasedSession) {
    if session.login.iter().map(Bytes::len).sum::<usize>() > LOGIN_BYTES_MAX {
        return;
    }
    let owner = Owner { certified: certified.clone(), login: session.login.clone() };
    let state = &mut *group.sessions.lock();
    if !session.is_reusable {
        return close(group, state, owner, session.into());
    }
    state.spares.push_back(Spare { owner, session, since: Instant::now() });
    if state.spares.len() > SPARE_MAX
        && let Some(oldest) = state.spares.pop_front()
    {
        close(group, state, oldest.owner, oldest.session.into());
    }
}

/// Closes the sessions that have been spare for this time or longer.
pub(crate) fn close_spares(group: &Arc<Group>, age: Duration) {
    let state = &mut *group.sessions.lock();
    while let Some(spare) = state.spares.pop_front_if(|spare| spare.since.elapsed() >= age) {
        close(group, state, spare.owner, spare.session.into());
    }
}

/// Closes the spare sessions and connections that no client takes, as long as the proxy runs.
pub(crate) async fn watch(group: Arc<Group>) {
    loop {
        sleep(LOOK_EVERY).await;
        close_spares(&group, SPARE_FOR);
        group.spare_sockets.all().for_each(|spares| spares.close(SPARE_FOR));
    }
}

fn close(group: &Arc<Group>, state: &mut State, owner: Owner, session: Unused) {
    if *group.sessions.closing.borrow() >= CLOSING_MAX {
        return;
    }
    group.sessions.closing.send_modify(|closing| *closing += 1);
    let backlog = state.backlogs.entry(owner.clone()).or_default();
    backlog.sessions.push_back(session);
    if backlog.closers == 0 {
        backlog.closers = 1;
        Closer::start(group.clone(), owner);
    }
}

/// Why a session is not closed yet.
enum Failure {
    /// Another connection may succeed.
    Temporary,
    /// The owner cannot log in or close sessions any more.
    Final,
}

struct Closer {
    group: Arc<Group>,
    owner: Owner,
    /// A connection on which the owner has logged in.
    connection: Option<Transport>,
}

impl Closer {
    fn start(group: Arc<Group>, owner: Owner) {
        tokio::spawn(Self { group, owner, connection: None }.run());
    }

    async fn run(mut self) {
        let group = self.group.clone();
        while let Some(session) = group.sessions.next_to_close(&self.owner) {
            let is_closed = timeout(Duration::from_millis(SESSION_TTL_MS), self.close(&session.id)).await;
            self.close_copies(&session).await;
            if is_closed != Ok(true) {
                // Each further session would cost the server another failed login.
                group.sessions.drop_backlog(&self.owner);
                self.connection = None;
            } else if group.sessions.add_closer(&self.owner) {
                Self::start(group.clone(), self.owner.clone());
            }
            group.sessions.closing.send_modify(|closing| *closing -= 1);
        }
    }

    /// Hands the session to the closers of the children that may have a copy. A group refuses to close a
    /// session for a connection that does not know its splits, so the proxy has heard of all these children.
    async fn close_copies(&mut self, session: &Unused) {
        let Some(known) = self.group.servers.group() else { return };
        // Without the children, the copies expire.
        let _ = timeout(ANSWER_WAIT, known.sharding.await_use_of_all()).await;
        let children = self.group.sessions.lock().children.clone();
        for (child, _) in children.iter().filter(|(_, heard_ms)| session.since_ms <= *heard_ms) {
            close(child, &mut child.sessions.lock(), self.owner.clone(), session.clone());
        }
    }

    /// Retries until the session is closed. Returns false if that is impossible.
    async fn close(&mut self, id: &Bytes) -> bool {
        let mut uplink = Uplink::new(u64::MAX, fastrand::u64(..));
        loop {
            match self.try_to_close(id, Duration::from_millis(uplink.pause_ms())).await {
                Ok(()) => return true,
                Err(Failure::Final) => return false,
                Err(Failure::Temporary) => {
                    // The cause may be a split.
                    self.group.health.hurry();
                    uplink.ended(End::Refused, false, self.group.clock.now_ms());
                }
            }
        }
    }

    async fn try_to_close(&mut self, id: &Bytes, pause: Duration) -> Result<(), Failure> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect(pause).await?,
        };
        call(&mut connection, &[Bytes::from("SESSION"), Bytes::from("CLOSE"), id.clone()]).await?;
        self.connection = Some(connection);
        Ok(())
    }

    async fn connect(&mut self, pause: Duration) -> Result<Transport, Failure> {
        let origin = ClientOrigin { user: self.owner.certified.clone(), address: None };
        let attempt = attempt::begin(self.group.clone(), origin, pause, false);
        let Outcome::Connected { mut transport, .. } = attempt.await else { return Err(Failure::Temporary) };
        let heard = self.group.servers.group().and_then(|known| known.sharding.heard());
        if let Some(splits @ 1..) = heard.map(Sharding::splits) {
            call(&mut transport, &["GROUP".into(), "EXPECT".into(), splits.to_string().into()]).await?;
        }
        if !self.owner.login.is_empty() {
            call(&mut transport, &self.owner.login).await?;
        }
        Ok(transport)
    }
}

async fn call(connection: &mut Transport, command: &[Bytes]) -> Result<(), Failure> {
    match timeout(ANSWER_WAIT, call_within(connection.socket(), command, REPLY_BYTES_MAX)).await {
        Ok(Ok(Frame::Error(text))) if FINAL_ERRORS.iter().any(|class| text.starts_with(class)) => {
            Err(Failure::Final)
        }
        Ok(Ok(Frame::Error(_)) | Err(_)) | Err(_) => Err(Failure::Temporary),
        Ok(Ok(_)) => Ok(()),
    }
}
