use quorate_keyspace::levels::LEVEL_MAX;
use quorate_raft::{Index, NodeId};
use quorate_storage::ClusterId;

use super::*;
use crate::machine::disk_shortage::DiskShortage;
use crate::machine::entry::{LoggedWrite, UserWrite};
use crate::machine::users::Login;

/// A state machine with one session.
struct Connection {
    machine: Machine,
    session: SessionKey,
    memory_bytes_max: u64,
}

fn command(line: &str) -> Command {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    Command::of(&words).unwrap()
}

fn value(text: &str) -> Reply {
    Reply::Data(Data::bytes(text.as_bytes()))
}

impl Connection {
    fn new(level: u16) -> Self {
        let mut machine = Machine::new(ClusterId::new(7).unwrap());
        machine.level = level;
        let mut new = Self { machine, session: SessionKey { index: 1, ordinal: 0 }, memory_bytes_max: 0 };
        assert!(matches!(new.run(LoggedWrite::OpenSession { ttl_ms: None }), Reply::Session(_)));
        new
    }

    fn run(&mut self, write: LoggedWrite) -> Reply {
        let limits = StateLimits::default().at_level(self.machine.level);
        let write = UserWrite { caller: Caller::default(), write };
        self.machine.execute(&mut Batch::new(Index(1), self.memory_bytes_max), &write, &limits)
    }

    /// Runs a command that follows the number before its own.
    fn send(&mut self, (seq, acknowledged): (u64, u64), line: &str) -> Reply {
        let (session, seq, acknowledged) = (self.session, Seq(seq), Seq(acknowledged));
        let follows = self.machine.orders_retries().into();
        self.run(LoggedWrite::Once {
            session,
            seq,
            acknowledged,
            is_counted: true,
            follows,
            command: command(line),
        })
    }

    fn retry(&self, seq: u64, line: &str) -> Option<Reply> {
        self.machine.answer_retry((self.session, Seq(seq)), &Caller::default(), &command(line))
    }
}

#[test]
fn a_retry_of_a_stored_read_does_not_see_the_write_behind_it() {
    let mut client = Connection::new(LEVEL_MAX);
    assert_eq!(client.send((1, 0), "set k old"), Reply::OK);
    assert_eq!(client.retry(2, "get k"), None);
    assert_eq!(client.send((2, 0), "get k"), value("old"));
    assert_eq!(client.send((3, 0), "set k new"), Reply::OK);
    assert_eq!(client.send((2, 1), "get k"), value("old"));
    assert_eq!(client.retry(2, "get k"), Some(value("old")));
    assert_eq!(client.retry(4, "get k"), None);
}

#[test]
fn a_retry_of_another_read_is_refused_after_a_later_write() {
    let mut client = Connection::new(LEVEL_MAX);
    assert_eq!(client.send((2, 1), "set k new"), Reply::OK);
    assert_eq!(client.retry(1, "get k"), Some(Reply::Error(ReplyError::ReadOvertaken)));
}

#[test]
fn a_command_runs_only_after_the_one_that_it_follows() {
    let mut client = Connection::new(LEVEL_MAX);
    for seq in [2, 3] {
        assert_eq!(client.send((seq, 0), "incr n"), Reply::Error(ReplyError::OutOfOrder));
    }
    for seq in [1, 2, 3, 2] {
        assert_eq!(client.send((seq, 0), "incr n"), Reply::integer(seq as i64));
    }
    // The client has the answer to number 4, which needed no log entry.
    assert_eq!(client.send((5, 4), "incr n"), Reply::integer(4));
}

#[test]
fn no_write_runs_behind_a_read_that_cannot_be_stored() {
    let too_long = "lcs k k";
    for (read, memory_bytes_max) in [(too_long, 0), ("get k", 1)] {
        let mut client = Connection::new(LEVEL_MAX);
        assert_eq!(client.send((1, 0), "setrange k 3000 x"), Reply::integer(3_001));
        client.memory_bytes_max = memory_bytes_max;
        assert_eq!(client.send((2, 0), read), Reply::Error(ReplyError::ReadNotStored), "{read}");
        assert_eq!(client.send((3, 0), "del k"), Reply::Error(ReplyError::OutOfOrder));
        assert_eq!(client.retry(2, read), None);
        assert_eq!(client.send((3, 2), "del k"), Reply::integer(1));
    }
}

/// Otherwise, the third command would run, and the first could never run in its place.
#[test]
fn a_refused_or_discarded_command_waits_for_its_predecessor_too() {
    let mut client = Connection::new(LEVEL_MAX);
    let (session, seq, acknowledged, is_counted, follows) = (client.session, Seq(2), Seq(0), true, 1);
    let shortage =
        DiskShortage { server: NodeId::new(1).unwrap(), free: 0, reserve: 1, directory: "/d".into() };
    let write =
        LoggedWrite::Once { session, seq, acknowledged, is_counted, follows, command: command("set k v") };
    for second in [
        write.refused(shortage),
        LoggedWrite::DiscardOnce { session, seq, acknowledged, is_counted, follows },
    ] {
        assert_eq!(client.run(second), Reply::Error(ReplyError::OutOfOrder));
        assert_eq!(client.send((3, 0), "del k"), Reply::Error(ReplyError::OutOfOrder));
    }
    assert_eq!(client.send((1, 0), "del k"), Reply::integer(0));
}

#[test]
fn a_late_copy_of_xreadgroup_takes_no_entry() {
    for (level, takes) in [(LEVEL_MAX, false), (LEVEL_OF_ORDERED_RETRIES - 1, true)] {
        let mut client = Connection::new(level);
        assert_eq!(client.send((1, 0), "xgroup create s g $ mkstream"), Reply::OK);
        let nothing = client.send((2, 0), "xreadgroup group g c streams s >");
        assert_eq!(client.send((3, 0), "xadd s 1-1 f v"), value("1-1"));
        assert_eq!(client.send((2, 0), "xreadgroup group g c streams s >") != nothing, takes);
    }
}

#[test]
fn a_stored_reply_is_only_for_the_user_of_the_session() {
    let mut client = Connection::new(LEVEL_MAX);
    assert_eq!(client.send((1, 0), "get k"), Reply::NIL);
    let other = Caller::new(Login { user: b"other"[..].into(), checked: 0, password: 0 });
    assert_eq!(client.machine.answer_retry((client.session, Seq(1)), &other, &command("get k")), None);
}
