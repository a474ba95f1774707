//! A log of format level 14 as version 0.5.0 encodes it, with the replies and the snapshot that this version
//! makes of it. The files in `level_14/` come from commit 491173f4.
//!
//! If one of these tests fails, stored data would be read differently. Keep the files, and let the change
//! begin at a new format level.

use std::fmt::Write as _;

use bytes::Bytes;
use expect_test::expect_file;
use quorate_keyspace::{Command, DatabaseLimits, EvictionPolicy, Transaction};
use quorate_raft::{Entry, Index, Payload, Position, Term};
use quorate_replica::command::{Reply, Seq, SessionKey};
use quorate_replica::machine::applications::Application;
use quorate_replica::machine::backup_records::{BackupEvent, BackupNote};
use quorate_replica::machine::entry::{self, BundleHead, FoundingEntry, LoggedWrite, StateLimits};
use quorate_replica::machine::users::{Caller, Login, UserChange, password_id};
use quorate_replica::machine::{ApplyObserver, NoObserver};
use quorate_replica::{Loader, Machine};
use quorate_storage::ClusterId;

use crate::cluster::{bytes, id};

const BEGIN_MS: u64 = 1_800_000_000_000;
/// The memory limit of the leader. One stored reply of a few KiB uses up a user's share of it.
const MEMORY_BYTES_MAX: u64 = 128 << 10;
const GATEWAY: SessionKey = SessionKey { index: 3, ordinal: 0 };

/// Writes of the default user. `; ` separates the commands of a transaction.
const COMMANDS: [&str; 27] = [
    "set text hello px 86400000",
    "set gone soon px 5",
    "hset hash:1 n 1 g red,blue t running",
    "hset hash:2 n 2 g red t dogs",
    "hpexpire hash:1 86400000 fields 1 t",
    "sadd set 1 2 x",
    "zadd sorted 1.5 one inf two",
    "rpush list 1 2 3",
    "pfadd visitors a b c",
    "bf.reserve filter 0.01 10",
    "bf.madd filter a b",
    r#"json.set document $ {"g":"red","v":[1,2]}"#,
    r#"json.set fraction $ {"g":"red","v":[1,2.5]}"#,
    "xadd stream 1-1 a 1; xadd stream 2-1 b 2; xgroup create stream g 0",
    "xreadgroup group g c streams stream >",
    "xdel stream 1-1",
    "xreadgroup group g c streams stream 0",
    "xpending stream g - + 10; del nothing",
    "ft.create hashes schema n numeric g tag t text",
    "ft.create documents on json schema $g as g tag $.v as v vector flat 6 type int8 dim 2 distance_metric l2",
    "pexpire hash:1 86400000; ft.search hashes * nocontent",
    "del nothing; ft.tagvals hashes g; ft.aggregate hashes * groupby 0 reduce sum 1 @n as sum",
    "eval return(redis.call('incr',KEYS[1])) 1 counter",
    "function load #!lua\tname=library\nredis.register_function('one',function()return(1)end)",
    "database setlimits 0 maxmemory 120kb ifversion 0",
    "database setlimits 0 maxmemory 1 ifversion 0",
    "setrange large 5000 end",
];

fn command(line: &str) -> Command {
    let single = |line: &str| {
        let words = Vec::from_iter(line.split(' ').map(|word| word.replace('\t', " ")));
        Command::of(&Vec::from_iter(words.iter().map(String::as_bytes))).unwrap()
    };
    if !line.contains("; ") {
        return single(line);
    }
    let commands = line.split("; ").map(|line| single(line).calls()[0].clone()).collect();
    Command::Transaction(Box::new(Transaction { watched: Vec::new(), commands }))
}

/// The payloads of a log, each with a title. Each write has an entry of its own.
struct Log(Vec<(String, Bytes)>);

impl Log {
    /// Returns the id that the session gets if the write opens one.
    fn write(&mut self, title: &str, caller: &Caller, write: &LoggedWrite) -> SessionKey {
        let index = self.0.len() as u64 + 1;
        let first = Seq(index - GATEWAY.index);
        let head = BundleHead { session: GATEWAY, attempt: 1, acknowledged: Seq(first.0 - 1), first };
        let bundle = entry::bundle(head, [entry::encode_write_of(caller, write)].iter());
        self.0.push((
            title.replace(['\n', '\t'], " "),
            entry::batch(BEGIN_MS + 10 * index, MEMORY_BYTES_MAX, &[bundle]),
        ));
        SessionKey { index, ordinal: 0 }
    }

    fn add_users(&mut self) {
        let rules = |rules: &str| Vec::from_iter(rules.split(' ').map(bytes));
        let user =
            UserChange::Set { name: bytes("bob"), rules: rules("on $hash ~* +get +incr"), is_first: true };
        self.write("add the user bob", &Caller::owner(), &LoggedWrite::ChangeUsers(user));
        for users_version in [0, 2] {
            let application = Application {
                name: bytes("shop"),
                rules: rules("on $other ~* +@all db=1"),
                database: 1,
                limits: DatabaseLimits { bytes_max: 4_096, policy: Some(EvictionPolicy::NoEviction) },
                users_version,
            };
            let title = format!("add an application, if the users have version {users_version}");
            self.write(&title, &Caller::owner(), &LoggedWrite::AddApplication(Box::new(application)));
        }
    }

    /// The login of bob is older than his rules, so each server checks his permissions again. He has no rule
    /// for sessions, and his second large reply exceeds his share.
    fn use_session(&mut self) {
        let bob = Caller::new(Login { user: b"bob"[..].into(), checked: 0, password: password_id("$hash") });
        let session = self.write("bob opens a session", &bob, &LoggedWrite::OpenSession { ttl_ms: None });
        let calls =
            [(1, "incr counter"), (1, "incr counter"), (2, "del text"), (3, "get large"), (4, "get large")];
        for (seq, line) in calls {
            let write = LoggedWrite::Once {
                session,
                seq: Seq(seq),
                acknowledged: Seq(0),
                is_counted: true,
                follows: u32::from(seq > 1),
                command: command(line),
            };
            self.write(&format!("bob sends number {seq}: {line}"), &bob, &write);
        }
    }

    fn of_level_14() -> Self {
        let mut log = Self(vec![
            (
                "found the cluster".to_owned(),
                entry::founding(&FoundingEntry::new(0x5eed, StateLimits::default())),
            ),
            ("raise the format level".to_owned(), entry::level(14)),
            (
                "open a gateway".to_owned(),
                entry::batch(BEGIN_MS, 0, &[entry::open_gateway(id(1), 0xabcd, 1)]),
            ),
        ]);
        for line in COMMANDS {
            log.write(line, &Caller::default(), &LoggedWrite::Plain(command(line)));
        }
        log.add_users();
        log.use_session();
        log.write("note an archive", &Caller::owner(), &LoggedWrite::NoteArchive { stored_ms: BEGIN_MS });
        for event in BackupEvent::ALL {
            let note = BackupNote { event, time_ms: BEGIN_MS, age_ms_max: Some(86_400_000) };
            log.write(&format!("note a {}", event.name()), &Caller::owner(), &LoggedWrite::NoteBackup(note));
        }
        log
    }
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |text, byte| text + &format!("{byte:02x}"))
}

fn from_hexadecimal(text: &str) -> Bytes {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

/// The stored log: a title, and the payload in the next line.
fn stored_log() -> Vec<(String, Entry)> {
    let stored = expect_file!["level_14/log.txt"].data();
    let lines = Vec::from_iter(stored.lines());
    let entries = (1..).zip(lines.chunks(2)).map(|(index, pair)| {
        let payload = Payload::Data(from_hexadecimal(pair[1].trim()));
        (pair[0].to_owned(), Entry { position: Position::new(Term(2), Index(index)), payload })
    });
    entries.collect()
}

fn cluster() -> ClusterId {
    ClusterId::new(0x0123_4567_89ab_cdef_0011_2233_4455_6677).unwrap()
}

fn replayed() -> Machine {
    let mut machine = Machine::new(cluster());
    for (_, entry) in stored_log() {
        machine.apply(&entry, &mut NoObserver).unwrap();
    }
    machine
}

/// The replies in one entry, without the wording of errors, which may change.
#[derive(Default)]
struct Replies(String);

impl ApplyObserver for Replies {
    fn after(&mut self, _: SessionKey, _: Seq, reply: &Reply, _: &Machine) {
        let shown = match reply {
            Reply::Data(data) => format!("{:016x}", data.digest()),
            Reply::Session(session) => session.to_string(),
            Reply::Error(error) => error.to_string().split(' ').next().unwrap().to_owned(),
            Reply::Members(_) => unreachable!("the log does not answer questions about members"),
        };
        write!(self.0, ", reply {shown}").unwrap();
    }
}

#[test]
fn the_writes_are_encoded_as_in_the_stored_log() {
    let entries = Log::of_level_14()
        .0
        .into_iter()
        .map(|(title, payload)| format!("{title}\n    {}\n", hexadecimal(&payload)));
    expect_file!["level_14/log.txt"].assert_eq(&String::from_iter(entries));
}

#[test]
fn each_stored_entry_has_the_same_reply_memory_and_digest() {
    let mut machine = Machine::new(cluster());
    let mut states = String::new();
    for (title, entry) in stored_log() {
        let mut replies = Replies::default();
        machine.apply(&entry, &mut replies).unwrap();
        let bytes = machine.memory().total();
        writeln!(states, "{title}\n    {bytes} bytes, digest {:016x}{}", machine.digest(), replies.0)
            .unwrap();
    }
    assert_eq!(machine.level(), 14);
    expect_file!["level_14/states.txt"].assert_eq(&states);
}

/// Until an upgrade is finished, version 0.5.0 must be able to read the snapshots of a later version.
#[test]
fn the_snapshot_after_the_stored_log_has_the_same_blocks() {
    let blocks = replayed().snapshot().blocks().map(|block| hexadecimal(&block) + "\n");
    expect_file!["level_14/snapshot.txt"].assert_eq(&String::from_iter(blocks));
}

#[test]
fn the_stored_snapshot_has_the_state_after_the_stored_log() {
    let replayed = replayed();
    let mut loader = Loader::new(cluster(), replayed.applied_position());
    for block in expect_file!["level_14/snapshot.txt"].data().lines() {
        loader.block(&from_hexadecimal(block)).unwrap();
    }
    let loaded = loader.finish().unwrap();
    assert_eq!(loaded.level(), 14);
    assert_eq!(loaded.digest(), replayed.digest());
    assert_eq!(loaded.memory(), replayed.memory());
}
