//! Exactly-once commands of clients' sessions: each changes the data once, however often it is sent. The
//! table of sessions is in `session.rs`.

use quorate_keyspace::{Command, CommandError, ErrorText, Reply as Data};

use super::disk_shortage::DiskShortage;
use super::entry::{OnceName, StateLimits};
use super::session::Admission;
use super::users::Caller;
use super::{Batch, Machine};
use crate::command::{Reply, ReplyError, SessionKey};
use quorate_keyspace::levels::{LEVEL_OF_EXTENDED_SESSIONS, LEVEL_OF_RELEASE};

impl Machine {
    /// Runs a command of a client's session, unless it has already run, or the user has no permission.
    pub(super) fn run_once(
        &mut self,
        name: &OnceName,
        limits: &StateLimits,
        run: impl FnOnce(&mut Self) -> (Data, bool),
        permission: Result<(), Reply>,
    ) -> Reply {
        if self.overtakes(name) {
            return Reply::Error(ReplyError::OutOfOrder);
        }
        let OnceName { session, seq, acknowledged, checksum, .. } = *name;
        let number = (seq, acknowledged, checksum);
        match (self.sessions.admit_client(session, number, self.now_ms(), limits), permission) {
            (Admission::Fresh | Admission::Refused(ReplyError::RefusedBefore), Err(denied)) => {
                self.refuse_copies(name);
                denied
            }
            (Admission::Fresh, Ok(())) => {
                let (reply, is_recorded) = run(self);
                if is_recorded {
                    self.sessions.record_client(session, number, &reply, self.now_ms(), limits);
                } else if lacks_room(&reply) {
                    self.refuse_copies(name);
                }
                reply.into()
            }
            (Admission::Repeat(reply), _) => {
                self.sessions.touch_client(session, self.now_ms());
                reply.into()
            }
            (Admission::Refused(error), _) => Reply::Error(error),
        }
    }

    /// Runs a command that was admitted, within the memory that is left for its reply.
    pub(super) fn run_in_session(
        &mut self,
        batch: &mut Batch,
        name: &OnceName,
        (caller, command): (&Caller, &Command),
        limits: &StateLimits,
    ) -> Data {
        match self.room_for_reply(name.session, name.acknowledged, batch.memory_bytes_max) {
            Ok(room) => batch.room = room,
            Err(error) => return error,
        }
        batch.is_import = self.is_import(name.session) || self.writes_for_run(name.session);
        (batch.reply_bytes_max, batch.is_wrapped) = (Some(limits.reply_bytes_max()), !name.is_counted);
        let reply = match self.has_user_shares(batch) {
            true => self.run_within_share(batch, name, (caller, command), limits),
            false => self.run(batch, caller, command, limits),
        };
        (batch.room, batch.reply_bytes_max) = (None, None);
        (batch.is_import, batch.is_wrapped) = (false, false);
        reply
    }

    /// Whether the reply is stored for retries of this command. If not, the command has changed nothing, and
    /// may run later.
    pub(super) fn is_recorded(&mut self, session: SessionKey, command: &Command, reply: &Data) -> bool {
        // Older format levels store no nil for `XREADGROUP` without `BLOCK` either.
        let waits = || match command {
            Command::Single(_) if self.orders_retries() => command.may_wait(),
            Command::Single(call) => call.spec.is_blocking(),
            Command::Transaction(_) => false,
        };
        if matches!(reply, Data::Nil | Data::NilArray) && waits() && self.continues_sessions() {
            self.sessions.touch_client(session, self.now_ms());
            return false;
        }
        // A command that lacked memory or disk space has not run.
        !lacks_room(reply)
    }

    /// Makes a refusal final if a server has given the command its sequence number (`SESSION USE`). The
    /// client of such a command may already have sent duplicates through several servers, and takes this
    /// refusal as final, so no duplicate may run. A client that numbers its own commands may retry when there
    /// is room.
    fn refuse_copies(&mut self, name: &OnceName) {
        sabotage!(refuse_copies());
        // Older versions cannot read a final refusal in a snapshot.
        if name.is_counted && self.level >= LEVEL_OF_EXTENDED_SESSIONS {
            self.sessions.refuse_client(name.session, name.seq);
        }
    }

    pub(super) fn continues_sessions(&self) -> bool {
        self.level >= LEVEL_OF_RELEASE
    }

    /// Skips a write that has crashed servers. A command of a client's session stores the error as its reply,
    /// so that a retry does not crash the servers again.
    pub(super) fn skip(&mut self, once: Option<&OnceName>, limits: &StateLimits) -> Reply {
        let skipped = Data::Error(CommandError::Plain(ErrorText::Skipped));
        let Some(name) = once else { return skipped.into() };
        self.run_once(name, limits, |_| (skipped, true), Ok(()))
    }

    /// Answers a write that the leader has refused because a disk is full. The write does not run. If its
    /// sequence number has already run, the client gets the stored reply.
    pub(super) fn refuse(
        &mut self,
        shortage: &DiskShortage,
        once: Option<&OnceName>,
        limits: &StateLimits,
    ) -> Reply {
        let refused = Reply::Error(ReplyError::DiskFull(Box::new(shortage.clone())));
        let Some(name) = once else { return refused };
        self.run_once(name, limits, |_| (Data::Nil, false), Err(refused))
    }
}

pub(super) fn lacks_room(reply: &Data) -> bool {
    matches!(reply, Data::Error(error) if error.lacks_room())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Seq, SessionId};
    use crate::machine::entry::{LoggedWrite, UserWrite};
    use quorate_keyspace::levels::{LEVEL_OF_DATA_BUDGETS, LEVEL_OF_LARGE_VALUES};
    use quorate_keyspace::long_strings::VALUE_BYTES_MAX;
    use quorate_keyspace::{Call, Transaction, commands};
    use quorate_raft::Index;
    use quorate_storage::ClusterId;

    const MEMORY_BYTES_MAX: u64 = 50 << 20;
    const BIG_BYTES: usize = 7_000_000;
    /// What one command may exceed the limit by: a value of the maximum size.
    const ONE_VALUE_BYTES: u64 = (8 << 20) + 1_000;

    /// A state machine whose next entries come one by one.
    struct Log {
        machine: Machine,
        index: u64,
        limits: StateLimits,
    }

    impl Log {
        fn new(level: u16) -> Self {
            let mut machine = Machine::new(ClusterId::new(7).unwrap());
            machine.level = level;
            let limits = StateLimits { session_window: u64::MAX, ..StateLimits::default().at_level(level) };
            let mut log = Self { machine, index: 0, limits };
            log.plain(&[b"set", b"big", &vec![b'x'; BIG_BYTES]]);
            log
        }

        fn run(&mut self, write: LoggedWrite) -> Reply {
            self.index += 1;
            let mut batch = Batch::new(Index(self.index), MEMORY_BYTES_MAX);
            let write = UserWrite { caller: Caller::default(), write };
            self.machine.execute(&mut batch, &write, &self.limits)
        }

        fn plain(&mut self, words: &[&[u8]]) -> Reply {
            self.run(LoggedWrite::Plain(Command::of(words).unwrap()))
        }

        fn open(&mut self) -> SessionKey {
            let reply = self.run(LoggedWrite::OpenSession { ttl_ms: None });
            let Reply::Session(SessionId { key, .. }) = reply else { panic!("{reply:?}") };
            key
        }

        fn once(&mut self, session: SessionKey, seq: u64, command: &Command) -> Reply {
            self.acknowledging(session, (seq, 0), command)
        }

        fn acknowledging(
            &mut self,
            session: SessionKey,
            (seq, upto): (u64, u64),
            command: &Command,
        ) -> Reply {
            let (seq, acknowledged, command) = (Seq(seq), Seq(upto), command.clone());
            self.run(LoggedWrite::Once { session, seq, acknowledged, is_counted: false, follows: 0, command })
        }

        /// Fills the memory with replies. Returns the sessions that have them.
        fn fill(&mut self) -> Vec<SessionKey> {
            let read = command("getrange big 0 -1");
            let mut sessions = Vec::new();
            while self.machine.memory().total() <= MEMORY_BYTES_MAX {
                sessions.push(self.open());
                assert!(!lacks_memory(&self.once(sessions[sessions.len() - 1], 1, &read)));
            }
            sessions
        }
    }

    /// Runs a command of a session that a server has numbered.
    fn counted(log: &mut Log, session: SessionKey, seq: u64, command: &Command) -> Reply {
        let (seq, acknowledged, command) = (Seq(seq), Seq(0), command.clone());
        log.run(LoggedWrite::Once { session, seq, acknowledged, is_counted: true, follows: 0, command })
    }

    fn command(line: &str) -> Command {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        Command::of(&words).unwrap()
    }

    fn script(text: &str) -> Command {
        Command::of(&[&b"eval"[..], text.as_bytes(), b"0"]).unwrap()
    }

    fn lacks_memory(reply: &Reply) -> bool {
        matches!(reply, Reply::Data(Data::Error(error)) if error.lacks_room())
    }

    #[test]
    fn stored_replies_are_part_of_the_limited_memory() {
        let read = command("getrange big 0 7000000");
        let mut log = Log::new(LEVEL_OF_DATA_BUDGETS);
        let sessions: Vec<SessionKey> = (0..100).map(|_| log.open()).collect();
        let mut refused = Vec::new();
        for (session, seq) in sessions.iter().flat_map(|session| [(*session, 1), (*session, 2)]) {
            if lacks_memory(&log.once(session, seq, &read)) {
                refused.push((session, seq));
            }
            assert!(log.machine.memory().total() <= MEMORY_BYTES_MAX + ONE_VALUE_BYTES);
        }
        assert!((190..200).contains(&refused.len()), "{}", refused.len());
        // A refused command leaves no trace, so it can be retried, even if its client acknowledges other
        // commands.
        let (session, seq) = refused[0];
        assert!(lacks_memory(&log.once(session, seq, &read)));
        log.run(LoggedWrite::CloseSession { session: sessions[0] });
        log.run(LoggedWrite::CloseSession { session: sessions[1] });
        assert!(!lacks_memory(&log.once(session, seq, &read)));
        // At the previous format level, all replies are stored.
        let mut log = Log::new(LEVEL_OF_DATA_BUDGETS - 1);
        let sessions: Vec<SessionKey> = (0..20).map(|_| log.open()).collect();
        assert!(!sessions.iter().any(|session| lacks_memory(&log.once(*session, 1, &read))));
    }

    /// If a refused command changed anything, a retry would make that change twice.
    #[test]
    fn a_command_without_room_for_its_reply_changes_nothing() {
        let watched = Vec::new();
        let calls = [("lpop", &[&b"queue"[..]][..]), ("get", &[b"big"])];
        let calls = calls
            .map(|(name, arguments)| Call::new(0, commands::by_name(name.as_bytes()).unwrap(), arguments));
        let transaction = Transaction { watched, commands: calls.to_vec() };
        let list = vec![b'y'; BIG_BYTES];
        for command in [
            script("redis.call('lpop','queue') return redis.call('get','big')"),
            Command::Transaction(Box::new(transaction)),
            command("getex big px 100000"),
            command("lmove list other left right"),
        ] {
            let mut log = Log::new(LEVEL_OF_DATA_BUDGETS);
            log.plain(&[b"rpush", b"list", &list, &list[1..]]);
            log.plain(&[b"rpush", b"queue", b"1", b"2", b"3"]);
            let sessions = log.fill();
            let session = log.open();
            let before = log.machine.keyspace().used_bytes(u16::MAX);
            let name = command.calls()[0].spec.name;
            for _ in 0..3 {
                assert!(lacks_memory(&log.once(session, 1, &command)), "{name}");
            }
            let after = log.machine.keyspace().used_bytes(u16::MAX);
            assert_eq!(before, after, "{name}");
            sessions
                .iter()
                .for_each(|session| drop(log.run(LoggedWrite::CloseSession { session: *session })));
            let first = log.once(session, 1, &command);
            assert!(!lacks_memory(&first), "{name}");
            log.fill();
            assert_eq!(log.once(session, 1, &command), first, "{name}");
            let lengths = ["queue", "list"].map(|key| log.plain(&[b"llen", key.as_bytes()]));
            let expected = if name == "lmove" {
                [3, 1]
            } else if name == "getex" {
                [3, 2]
            } else {
                [2, 2]
            };
            assert_eq!(lengths, expected.map(Reply::integer), "{name} ran once");
        }
    }

    /// The client may have sent the command through two servers, and takes the first answer as final.
    #[test]
    fn a_refusal_is_final_if_a_server_has_counted_the_command() {
        let mut log = Log::new(LEVEL_OF_EXTENDED_SESSIONS);
        let (read, add) = (command("getrange big 0 -1"), command("incr n"));
        let session = log.open();
        assert_eq!(counted(&mut log, session, 1, &add), Reply::integer(1));
        let others = log.fill();
        assert!(lacks_memory(&counted(&mut log, session, 3, &read)));
        others.iter().for_each(|other| drop(log.run(LoggedWrite::CloseSession { session: *other })));
        for seq in [2, 3] {
            assert_eq!(counted(&mut log, session, seq, &read), Reply::Error(ReplyError::RefusedBefore));
        }
        assert_eq!(counted(&mut log, session, 1, &add), Reply::integer(1));
        assert_eq!(counted(&mut log, session, 4, &add), Reply::integer(2));
        let directory = "/data".into();
        let shortage =
            DiskShortage { server: quorate_raft::NodeId::new(1).unwrap(), free: 0, reserve: 1, directory };
        let next = LoggedWrite::Once {
            session,
            seq: Seq(5),
            acknowledged: Seq(0),
            is_counted: true,
            follows: 0,
            command: add.clone(),
        };
        let refused = Reply::Error(ReplyError::DiskFull(Box::new(shortage.clone())));
        assert_eq!(log.run(next.refused(shortage)), refused);
        assert_eq!(log.run(next), Reply::Error(ReplyError::RefusedBefore));
        assert_eq!(counted(&mut log, session, 6, &add), Reply::integer(3));
    }

    /// Otherwise, a retry of the `BLPOP` would lose its element.
    #[test]
    fn the_largest_element_is_stored_with_its_key() {
        let mut log = Log::new(LEVEL_OF_LARGE_VALUES);
        log.plain(&[b"rpush", b"queue", &vec![b'y'; VALUE_BYTES_MAX as usize]]);
        let session = log.open();
        let first = log.once(session, 1, &command("blpop queue 0"));
        assert!(first.value_bytes() as u64 > VALUE_BYTES_MAX);
        assert!(log.once(session, 1, &command("blpop queue 0")) == first);
        log.plain(&[b"setrange", b"big", b"32505856", b"x"]);
        let refused = Reply::Data(Data::Error(ErrorText::ReplyTooLarge.into()));
        assert!(log.acknowledging(session, (2, 1), &command("getdel big")) == refused);
        assert_eq!(log.plain(&[b"strlen", b"big"]), Reply::integer(32_505_857));
    }

    #[test]
    fn clients_can_free_memory_when_it_is_full() {
        let mut log = Log::new(LEVEL_OF_DATA_BUDGETS);
        log.plain(&[b"rpush", b"queue", &[b'y'; 50_000], b"2"]);
        log.plain(&[b"set", b"lock", b"me"]);
        log.fill();
        let session = log.open();
        let unlock = script("if redis.call('get','lock') == 'me' then return redis.call('del','lock') end");
        let commands = [command("lpop queue"), unlock, command("expire queue 10"), command("del queue big")];
        for (command, seq) in commands.iter().zip(1..) {
            let reply = log.once(session, seq, command);
            assert!(!lacks_memory(&reply), "{reply:?}");
            assert_eq!(log.once(session, seq, command), reply);
        }
    }

    #[test]
    fn a_client_that_acknowledges_its_replies_goes_on_when_memory_is_full() {
        let mut log = Log::new(LEVEL_OF_DATA_BUDGETS);
        let session = log.fill()[0];
        let read = command("getrange big 0 -1");
        assert!(lacks_memory(&log.once(session, 2, &read)));
        for seq in 2..10 {
            assert!(!lacks_memory(&log.acknowledging(session, (seq, seq - 1), &read)));
        }
    }

    /// Small replies need memory too.
    #[test]
    fn small_replies_have_a_limit_when_memory_is_full() {
        let mut log = Log::new(LEVEL_OF_DATA_BUDGETS);
        log.plain(&[b"set", b"small", &[b'x'; 900]]);
        log.fill();
        let full = log.machine.memory().total();
        let read = command("get small");
        let mut session = log.open();
        let mut seq = 0;
        loop {
            seq += 1;
            let reply = log.once(session, seq, &read);
            if lacks_memory(&reply) {
                break;
            }
            if matches!(reply, Reply::Error(ReplyError::RepliesFull { .. })) {
                (session, seq) = (log.open(), 0);
            }
        }
        let small = log.machine.memory().total() - full;
        assert!((MEMORY_BYTES_MAX / 5..MEMORY_BYTES_MAX / 3).contains(&small), "{small}");
        let discard = LoggedWrite::DiscardOnce {
            session,
            seq: Seq(seq),
            acknowledged: Seq(0),
            is_counted: false,
            follows: 0,
        };
        assert!(lacks_memory(&log.run(discard)));
    }
}
