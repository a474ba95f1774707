//! Gives the group connections of a client their sockets, timers and health checks.

mod kills;
mod pool;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_client::failover::{Aftermath, Choice, Uplink};
use quorate_client::relay::{Leave, Output, RawReply, Relay, Reply as _};
use quorate_client::time_limit::milliseconds;
use quorate_client::upstream::LoginProof;
use quorate_forwarding::{Connected, Doubts, GroupConnection, Process};
use quorate_keyspace::{Sharding, commands};
use quorate_multiplex::Ending;
use quorate_resp::encode_command;
use quorate_routing::Router;

use crate::attempt::{self, Attempt, Outcome};
use crate::connector::{CertifiedUser, ClientOrigin};
use crate::groups::Groups;
use crate::link::Link;
use crate::nodes::NodePort;
use crate::wakeups::{Alarm, Wakeups};
use crate::{Group, login_proofs};
use kills::KnownId;
pub(crate) use kills::KnownIds;

/// The proxy, as one client sees it.
#[derive(Clone)]
pub(crate) struct Surroundings {
    pub(crate) groups: Arc<Groups>,
    pub(crate) origin: ClientOrigin,
    /// Set for a client of Redis Cluster.
    pub(crate) port: Option<NodePort>,
    pub(crate) wakeups: Arc<Wakeups>,
}

/// The sockets and timers of one group connection.
pub(crate) struct Wiring {
    group: Arc<Group>,
    /// The number of splits by which the router routed when it opened this group connection.
    splits: u8,
    user: CertifiedUser,
    waker: Waker,
    link: Option<Link>,
    attempt: Option<Attempt>,
    /// Finds out why the link has ended.
    inquiry: Option<Pin<Box<dyn Future<Output = Aftermath> + Send>>>,
    alarm: Alarm,
    /// The proof for the login of the client.
    proof: Option<LoginProof>,
    /// A server has accepted a login of the client, for which there is no proof yet.
    has_logged_in: bool,
    /// The id that a server has told the client.
    known_id: Option<Box<KnownId>>,
}

impl Wiring {
    /// The command that tells a server by how many splits the commands on this connection are routed. The
    /// server assumes the number in its own answer to `GROUP`, which is right until a server reports a split.
    fn expectation(&self) -> Option<Bytes> {
        self.group.servers.group()?.sharding.heard().filter(|heard| heard.splits() > 0)?;
        let mut bytes = BytesMut::new();
        encode_command(&mut bytes, &["GROUP", "EXPECT", &self.splits.to_string()]);
        Some(bytes.freeze())
    }

    /// The command that must precede the client's login on a further connection.
    fn presentation_of_proof(&self, relay: &Relay) -> Option<Bytes> {
        let proof = self.proof.as_ref().filter(|_| relay.has_login())?.get()?;
        let mut bytes = BytesMut::new();
        encode_command(&mut bytes, &[&b"GROUP"[..], b"PROOF", proof]);
        Some(bytes.freeze())
    }
}

/// Whether this reply proves that the group serves. A server without a majority still sends errors, messages,
/// and the replies to commands such as `PING`.
#[cold]
fn needed_majority(relay: &Relay, reply: &RawReply) -> bool {
    let is_on_data = relay.awaited_access().is_some_and(|name| commands::by_name(name).is_some());
    is_on_data && reply.error().is_none() && !reply.is_push()
}

impl Process for Surroundings {
    type Wiring = Wiring;

    fn now_ms(&self) -> u64 {
        self.groups.clock.now_ms()
    }

    fn doubts(&self) -> &Doubts {
        &self.groups.doubts
    }

    fn tell_router(&self, router: &mut Router, out: &mut quorate_routing::Output) {
        let news = self.groups.latest_news();
        news.sharding.into_iter().for_each(|sharding| router.learn_sharding(sharding));
        self.port.iter().for_each(|port| router.update_node(port.node(&self.groups, &news)));
        router.set_parallel_groups(self.groups.at(0).settings.parallel_groups);
        router.check_killed();
        router.serving(news.serving, out);
    }

    fn founding_sharding(&self) -> Option<Sharding> {
        self.groups.sharding.heard().map(Sharding::at_founding)
    }

    fn open(&mut self, at: usize, splits: u8) -> GroupConnection<Wiring> {
        let group = self.groups.at(at).clone();
        let wait_ms = milliseconds(group.settings.wait);
        let mut relay = Relay::default().with_pool().behind_router(group.servers.is_of_group());
        relay.retry_for(wait_ms);
        let wiring = Wiring {
            group,
            splits,
            user: self.origin.user.clone(),
            waker: self.wakeups.waker(1 << at),
            link: None,
            attempt: None,
            inquiry: None,
            alarm: Alarm::default(),
            proof: None,
            has_logged_in: false,
            known_id: None,
        };
        GroupConnection::new(wiring, relay, wait_ms, self.now_ms(), fastrand::u64(..))
    }

    fn close(&mut self, connection: GroupConnection<Wiring>, finishes: bool) {
        pool::close(self, connection, finishes);
    }

    fn choice(&self, wiring: &Wiring) -> Choice {
        wiring.group.health.chosen()
    }

    fn down_since_ms(&self, wiring: &Wiring) -> Option<u64> {
        wiring.group.health.down_since_ms().filter(|_| wiring.group.servers.is_of_group())
    }

    fn trouble(&self, wiring: &Wiring) -> String {
        wiring.group.health.trouble()
    }

    fn is_known_split(&mut self, wiring: &Wiring, groups: u8) -> bool {
        let Some(known) = wiring.group.servers.group() else { return false };
        let is_known = groups <= known.sharding.groups_in_use();
        if !is_known {
            wiring.group.health.hurry();
        }
        is_known && groups > known.numbers[1] + wiring.splits
    }

    fn inquire(&mut self, wiring: &mut Wiring, ending: Ending) -> Poll<Aftermath> {
        let Some(link) = &wiring.link else { return Poll::Ready(Aftermath::Unwell) };
        let inquiry = wiring.inquiry.get_or_insert_with(|| {
            let (group, server) = (wiring.group.clone(), link.server);
            let shared = link.shared().filter(|_| ending == Ending::Lost).cloned();
            Box::pin(async move {
                let has_ended = || {
                    Box::pin(async { group.servers.upstream().has_ended(&group.servers.name(server)).await })
                };
                let has_crashed = match shared {
                    Some(shared) => *shared.has_crashed.get_or_init(has_ended).await,
                    None => has_ended().await,
                };
                Aftermath::of(has_crashed, group.health.is_well(server).await, ending == Ending::Closed)
            })
        });
        inquiry.as_mut().poll(&mut Context::from_waker(&wiring.waker))
    }

    fn connect(
        &mut self,
        wiring: &mut Wiring,
        relay: &Relay,
        uplink: &mut Uplink,
    ) -> Poll<Result<Connected, String>> {
        let attempt = wiring.attempt.get_or_insert_with(|| {
            let pause = Duration::from_millis(uplink.pause_ms());
            attempt::begin(wiring.group.clone(), self.origin.clone(), pause, relay.is_new())
        });
        let outcome = ready!(attempt.as_mut().poll(&mut Context::from_waker(&wiring.waker)));
        wiring.attempt = None;
        Poll::Ready(match outcome {
            Outcome::Connected { transport, server, clean_up: mut first } => {
                wiring.link = Some(Link::new(transport, server, &wiring.waker));
                first.extend(
                    [wiring.expectation(), wiring.presentation_of_proof(relay)].into_iter().flatten(),
                );
                Ok(Connected { server, first })
            }
            Outcome::Failed(reason) => Err(reason),
        })
    }

    fn disconnect(&mut self, wiring: &mut Wiring) {
        (wiring.link, wiring.attempt, wiring.inquiry) = (None, None, None);
    }

    fn server_name(&self, wiring: &Wiring) -> String {
        wiring
            .link
            .as_ref()
            .map(|link| wiring.group.servers.name(link.server).to_string())
            .unwrap_or_default()
    }

    fn is_virtual(&self, wiring: &Wiring) -> bool {
        wiring.link.as_ref().is_some_and(|link| link.shared().is_some())
    }

    fn read(&mut self, wiring: &mut Wiring) -> Result<bool, Ending> {
        wiring.link.as_mut().map_or(Ok(false), |link| link.read(&mut Context::from_waker(&wiring.waker)))
    }

    fn next_reply(&mut self, wiring: &mut Wiring) -> Result<Option<RawReply>, Ending> {
        wiring.link.as_mut().map_or(Ok(None), |link| link.next_reply().map_err(|_| Ending::Closed))
    }

    fn inspect(&mut self, wiring: &mut Wiring, relay: &Relay, reply: &RawReply) -> Result<(), Leave> {
        if wiring.group.health.wants_proof() && needed_majority(relay, reply) {
            wiring.group.health.has_served();
        }
        if !relay.awaits_access() {
            wiring.has_logged_in |= relay.awaits_login() && reply.error().is_none();
            wiring.note_ids(relay, reply);
        }
        // The proxy's previous password was removed. The next connection uses the current password.
        let is_outdated = reply.0.starts_with(b"-NOAUTH")
            && !relay.has_login()
            && wiring.group.servers.upstream().login.is_some();
        if is_outdated { Err(Leave(reply.0.slice(1..))) } else { Ok(()) }
    }

    fn write(&mut self, wiring: &mut Wiring, bytes: &mut BytesMut) -> Result<(), Ending> {
        wiring.link.as_mut().map_or(Ok(()), |link| link.write(bytes, &mut Context::from_waker(&wiring.waker)))
    }

    fn say_farewell(&mut self, wiring: &mut Wiring, has_sent_all: bool) {
        if let Some(link) = &mut wiring.link {
            link.say_farewell(has_sent_all, &mut Context::from_waker(&wiring.waker));
        }
    }

    fn exchange_sessions(&mut self, wiring: &mut Wiring, relay: &mut Relay, out: &mut Output<RawReply>) {
        if std::mem::take(&mut wiring.has_logged_in) {
            wiring.proof = login_proofs::of_login(&wiring.group, &relay.login());
        }
        // The relay releases a spare session that is too old, and asks again.
        while relay.wants_session() {
            relay.offer_session(wiring.group.sessions.take_spare(&wiring.user, &relay.login()), out);
        }
        wiring.take_released_sessions(relay);
    }

    fn wake_at(&mut self, wiring: &mut Wiring, time_ms: Option<u64>) -> bool {
        wiring.alarm.has_rung();
        wiring.alarm.set(time_ms, wiring.group.clock, &mut Context::from_waker(&wiring.waker))
    }

    fn is_killed(&self, wiring: &Wiring) -> bool {
        wiring.is_killed()
    }

    fn memory_bytes(&self, wiring: &Wiring, with_unread: bool) -> usize {
        wiring.link.as_ref().map_or(0, |link| link.memory_bytes(with_unread))
    }

    fn count_failure(&mut self) {
        self.groups.metrics.lost_connections.inc();
    }

    fn count_refused_retry(&mut self) {
        self.groups.metrics.refused_retries.inc();
    }

    fn count_unanswered(&mut self) {
        self.groups.metrics.unanswered.inc();
    }
}
