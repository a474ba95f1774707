//! The relays of a proxy share their sessions. Many applications connect for each request, and opening and
//! closing a session would cost each request two more writes.
//!
//! A relay with a pool asks its caller before it opens a session. The caller gives each session that a relay
//! has released to a later relay with the same login, or closes it.

use super::reply::Reply;
use super::state::ConnectionState;
use super::{Output, Relay, ReleasedSession};

impl ReleasedSession {
    fn latest(&self) -> u64 {
        sabotage!(latest(self.latest));
        self.latest
    }
}

impl Relay {
    /// Makes the relay share sessions with other relays, which must have the same clock and the same
    /// [`Self::retry_for`].
    #[must_use]
    pub fn with_pool(self) -> Self {
        Self { has_pool: true, ..self }
    }

    /// Whether the relay waits for [`Self::offer_session`]. A server has accepted the client's login by then.
    #[must_use]
    pub fn wants_session(&self) -> bool {
        self.state == ConnectionState::AwaitingPool
    }

    /// Continues in a reusable session with the relay's own [login](Self::login). With `None`, the relay
    /// opens a session.
    ///
    /// # Panics
    /// Unless the relay [wants a session](Self::wants_session).
    pub fn offer_session<R: Reply>(&mut self, spare: Option<ReleasedSession>, out: &mut Output<R>) {
        assert!(self.wants_session(), "the relay has not asked for a session");
        let Some(spare) = spare else { return self.open_session(out) };
        self.continue_session_from((spare.id.clone(), spare.latest()), spare.since_ms);
        self.reads.is_refused = false;
        self.state = ConnectionState::AwaitingReplies;
        self.send(out);
    }

    /// Whether the relay waits for the reply to `SESSION OPEN`, so that it could not release that session
    /// yet.
    #[must_use]
    pub fn is_opening_session(&self) -> bool {
        self.state == ConnectionState::AwaitingSessionOpen
    }
}

#[cfg(test)]
mod tests {
    use quorate_resp::Frame;

    use super::super::tests::encoded;
    use super::*;

    struct Client {
        relay: Relay,
        out: Output<Frame>,
    }

    impl Client {
        fn connected() -> Self {
            let mut client = Self { relay: Relay::default().with_pool(), out: Output::default() };
            client.relay.connected(&[], &mut client.out);
            client
        }

        /// Has logged in, and written with sequence number 1 in the session `s1`.
        fn after_a_write() -> Self {
            let mut client = Self::connected();
            client.calls("AUTH ann secret");
            client.sends("SET a 1");
            client.relay.offer_session(None, &mut client.out);
            client.relay.received(Frame::bulk("s1"), &mut client.out).unwrap();
            client.gets_replies();
            client
        }

        fn sends(&mut self, command: &str) {
            self.relay.command(encoded(command), &mut self.out);
        }

        fn gets_replies(&mut self) {
            while !self.relay.is_idle() {
                assert!(!self.relay.wants_session());
                self.relay.received(Frame::simple("OK"), &mut self.out).unwrap();
            }
        }

        fn calls(&mut self, command: &str) {
            self.sends(command);
            self.gets_replies();
        }

        fn released(&mut self) -> ReleasedSession {
            let session = self.relay.take_released_session().unwrap();
            assert_eq!(session.id, "s1");
            assert_eq!(session.login, ["AUTH", "ann", "secret"]);
            assert_eq!(self.relay.take_released_session(), None);
            session
        }

        fn leaves(mut self) -> ReleasedSession {
            self.relay.release_session();
            self.released()
        }
    }

    #[test]
    fn a_session_is_continued_only_after_the_server_has_accepted_the_login() {
        let spare = Client::after_a_write().leaves();
        let mut client = Client::connected();
        client.sends("AUTH ann secret");
        client.sends("SET a 2");
        assert!(!client.relay.wants_session());
        client.relay.received(Frame::simple("OK"), &mut client.out).unwrap();
        assert_eq!(client.relay.login(), spare.login);
        client.out.server.clear();
        client.relay.offer_session(Some(spare), &mut client.out);
        assert!(client.out.server.ends_with(&encoded("SESSION USE s1 2 1")));

        let mut refused = Client::connected();
        refused.sends("AUTH ann wrong");
        refused.sends("SET a 3");
        refused.relay.received(Frame::Error("WRONGPASS no".into()), &mut refused.out).unwrap();
        assert!(refused.relay.wants_session() && refused.relay.login().is_empty());
    }

    #[test]
    fn a_session_is_reusable_only_if_no_command_is_in_doubt() {
        for (answered, unanswered, is_reusable) in [
            ("PING", None, true),
            ("WATCH a", None, true),
            ("MULTI", None, true),
            ("RESET", None, true),
            ("QUIT", None, true),
            ("MONITOR", None, false),
            ("MULTI", Some("EXEC"), false),
            ("PING", Some("BLPOP jobs 0"), false),
        ] {
            let mut client = Client::after_a_write();
            client.calls(answered);
            unanswered.into_iter().for_each(|command| client.sends(command));
            assert_eq!(client.leaves().is_reusable, is_reusable, "{answered}, {unanswered:?}");
        }
    }

    #[test]
    fn a_broken_connection_alone_releases_no_session() {
        let mut client = Client::after_a_write();
        client.sends("INCR n");
        client.relay.lost(false, &mut client.out);
        assert_eq!(client.relay.take_released_session(), None);
        client.relay.give_up(&mut client.out);
        assert!(!client.released().is_reusable);
    }

    #[test]
    fn another_login_releases_the_session_with_the_earlier_login() {
        let mut client = Client::after_a_write();
        client.calls("HELLO 3 AUTH bob secret");
        assert!(!client.released().is_reusable);
    }

    #[test]
    fn an_old_session_is_released_before_the_next_write() {
        let mut client = Client::after_a_write();
        client.relay.set_time(super::super::SESSION_TTL_MS);
        client.sends("INCR n");
        assert!(client.relay.wants_session() && !client.released().is_reusable);
    }
}
