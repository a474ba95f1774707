use quorate_keyspace::ErrorText;
use quorate_raft::Index;
use quorate_storage::ClusterId;

use super::*;
use crate::command::{Seq, SessionId};
use crate::machine::entry::{self, LoggedWrite, UserWrite};
use quorate_keyspace::levels::{LEVEL_MAX, LEVEL_OF_EXTENDED_SESSIONS, LEVEL_OF_MIGRATIONS};

/// A cluster whose entries come one by one.
struct Cluster {
    machine: Machine,
    index: u64,
}

impl Cluster {
    fn new(level: u16) -> Self {
        let mut machine = Machine::new(ClusterId::new(7).unwrap());
        machine.level = level;
        Self { machine, index: 0 }
    }

    fn run(&mut self, write: LoggedWrite) -> Reply {
        self.index += 1;
        let mut batch = Batch::new(Index(self.index), 0);
        let write = UserWrite { caller: Caller::default(), write };
        self.machine.execute(&mut batch, &write, &StateLimits::default())
    }

    fn step(&mut self, step: MigrationStep) -> Reply {
        self.run(LoggedWrite::Migration(Box::new(step)))
    }

    fn open(&mut self) -> SessionKey {
        let reply = self.run(LoggedWrite::OpenSession { ttl_ms: None });
        let Reply::Session(SessionId { key, .. }) = reply else { panic!("{reply:?}") };
        key
    }

    fn call(database: u8, words: &[&str]) -> Command {
        let spec = commands::by_name(words[0].as_bytes()).unwrap();
        Command::Single(Call::new(database, spec, &words[1..]))
    }

    /// An application writes. Returns whether it may.
    fn set(&mut self, database: u8, key: &str) -> bool {
        let reply = self.run(LoggedWrite::Plain(Self::call(database, &["set", key, "x"])));
        assert!(reply == Reply::OK || reply == Reply::Data(Data::Error(ErrorText::Imported.into())));
        reply == Reply::OK
    }

    /// A run writes.
    fn copy(&mut self, session: SessionKey, seq: u64, key: &str) -> Reply {
        let (seq, acknowledged) = (Seq(seq), Seq(seq - 1));
        let command = Self::call(0, &["set", key, "x"]);
        self.run(LoggedWrite::Once { session, seq, acknowledged, is_counted: true, follows: 0, command })
    }

    fn begin(&mut self, number: u64, databases: u16, replaces: bool) -> Result<SessionKey, String> {
        let session = self.open();
        let run = run(number);
        let reply = self.step(MigrationStep::Begin { session, run, databases, replaces });
        if let Reply::Error(ReplyError::ImportRefused(why)) = reply {
            return Err(why);
        }
        assert!(matches!(reply, Reply::Data(Data::Array(_))), "{reply:?}");
        Ok(session)
    }

    fn join(&mut self, number: u64, after: u64, next: u64) -> SessionKey {
        let session = self.open();
        self.step(MigrationStep::Join { session, number, after, run: run(next) });
        session
    }

    /// Returns the phase then.
    fn change(&mut self, number: u64, run: u64, from: Phase, next: Option<Phase>) -> Option<Phase> {
        self.step(MigrationStep::Change { number, run, from, next, databases: 0, note: None });
        self.phase(number)
    }

    fn phase(&self, number: u64) -> Option<Phase> {
        self.machine.moves().find(|it| it.number == number).map(|it| it.phase)
    }

    fn keys(&self, database: u8) -> usize {
        self.machine.keyspace().iter(database).count()
    }

    /// A run writes a user with this version, or deletes it.
    fn copy_user(
        &mut self,
        (number, run, phase): (u64, u64, Phase),
        name: &str,
        version: Option<u32>,
    ) -> Reply {
        let content = version.map(|version| (version, vec!["on".into()]));
        self.step(MigrationStep::User(UserCopy { number, run, phase, name: name.to_owned(), content }))
    }

    fn has_user(&self, name: &str) -> bool {
        self.machine.users().get(name.as_bytes()).is_some()
    }

    /// Goes on from the first copy until the cluster has taken over.
    fn take_over(&mut self, number: u64) {
        let phases = [Phase::Copying, Phase::Following, Phase::Switching, Phase::TakenOver];
        for pair in phases.windows(2) {
            assert_eq!(self.change(number, number, pair[0], Some(pair[1])), Some(pair[1]));
        }
    }
}

fn run(number: u64) -> RunName {
    RunName { number, by: "import 1 host".into(), source: format!("id{number} old:6379").into() }
}

#[test]
fn a_late_step_changes_nothing() {
    let mut cluster = Cluster::new(LEVEL_OF_MIGRATIONS);
    let first = cluster.begin(1, 1, false).unwrap();
    assert_eq!(cluster.copy(first, 1, "a"), Reply::OK);
    assert!(!cluster.set(0, "intruder") && cluster.set(1, "free"));
    assert_eq!(cluster.change(1, 1, Phase::Copying, Some(Phase::Following)), Some(Phase::Following));
    let second = cluster.join(1, 1, 2);
    // The first run still sends what it has planned.
    assert!(matches!(cluster.copy(first, 2, "b"), Reply::Error(ReplyError::SessionExpired)));
    assert_eq!(cluster.change(1, 1, Phase::Following, None), Some(Phase::Following));
    assert_eq!(cluster.copy(second, 1, "c"), Reply::OK);
    cluster.join(1, 1, 3);
    assert_eq!(cluster.machine.moves().next().unwrap().run, 2);
    // A step to a phase that does not follow.
    assert_eq!(cluster.change(1, 2, Phase::Following, Some(Phase::TakenOver)), Some(Phase::Following));
    assert_eq!(cluster.change(1, 2, Phase::Following, Some(Phase::Switching)), Some(Phase::Switching));
    assert_eq!(cluster.change(1, 2, Phase::Switching, Some(Phase::TakenOver)), Some(Phase::TakenOver));
    // An abort that arrives now would delete live data.
    for from in Phase::ALL {
        assert_eq!(cluster.change(1, 2, from, None), Some(Phase::TakenOver));
    }
    assert!(cluster.set(0, "live"));
    assert_eq!(cluster.keys(0), 3);
}

#[test]
fn keys_in_use_are_never_replaced() {
    let mut cluster = Cluster::new(LEVEL_OF_MIGRATIONS);
    assert!(cluster.set(0, "test"));
    assert!(cluster.begin(1, 0b1, false).unwrap_err().contains("With --replace, they are deleted first"));
    cluster.begin(2, 0b1, true).unwrap();
    assert_eq!(cluster.keys(0), 0);
    // A duplicate of a step has no further effect.
    cluster.begin(2, 0b1, true).unwrap();
    assert!(cluster.begin(3, 0b11, true).unwrap_err().contains("belongs to the import of old:6379"));
    cluster.take_over(2);
    assert!(cluster.set(0, "live"));
    assert!(cluster.begin(4, 0b1, true).unwrap_err().contains("they are not replaced"));
    // Another server with other databases.
    cluster.begin(5, 0b10, true).unwrap();
    assert_eq!(cluster.change(5, 5, Phase::Copying, None), None);
    // After an import that was aborted, applications use the empty database.
    assert!(cluster.set(1, "live"));
    assert!(cluster.begin(6, 0b10, true).unwrap_err().contains("they are not replaced"));
    cluster.run(LoggedWrite::Plain(Cluster::call(1, &["flushdb"])));
    cluster.begin(7, 0b10, true).unwrap();
    assert_eq!(cluster.keys(0), 1);
}

#[test]
fn an_open_import_gets_databases_that_the_old_server_begins_to_use() {
    let mut cluster = Cluster::new(LEVEL_OF_MIGRATIONS);
    cluster.begin(1, 1, false).unwrap();
    assert!(cluster.set(2, "live"));
    let mut add = |databases| {
        let (from, next) = (Phase::Copying, Some(Phase::Copying));
        cluster.step(MigrationStep::Change { number: 1, run: 1, from, next, databases, note: None })
    };
    assert!(matches!(add(0b110), Reply::Error(ReplyError::ImportRefused(_))));
    assert!(matches!(add(0b11), Reply::Data(_)));
    assert!(!cluster.set(1, "intruder") && cluster.set(2, "live"));
}

/// Applications must not wait for a run that has stopped while migrating back.
#[test]
fn a_return_that_was_interrupted_ends() {
    let mut cluster = Cluster::new(LEVEL_OF_MIGRATIONS);
    cluster.machine.advance(1_000, &[]);
    cluster.begin(1, 1, false).unwrap();
    cluster.take_over(1);
    cluster.join(1, 1, 2);
    assert_eq!(cluster.change(1, 2, Phase::TakenOver, Some(Phase::Returning)), Some(Phase::Returning));
    cluster.machine.advance(1_000 + RUN_IDLE_MS_MAX, &[]);
    assert!(!cluster.set(0, "early"));
    cluster.machine.advance(1_002 + RUN_IDLE_MS_MAX, &[]);
    assert!(cluster.set(0, "live"));
    assert_eq!(cluster.change(1, 2, Phase::Returning, Some(Phase::GivenBack)), Some(Phase::TakenOver));
}

/// The import's source still has all data.
#[test]
fn an_import_of_an_older_program_is_given_back() {
    let mut cluster = Cluster::new(LEVEL_OF_EXTENDED_SESSIONS);
    assert!(cluster.set(3, "live"));
    let session = cluster.open();
    cluster.run(LoggedWrite::JoinImport { session, number: 9, databases: 1 });
    assert_eq!(cluster.copy(session, 1, "a"), Reply::OK);
    cluster.machine.level = LEVEL_OF_MIGRATIONS;
    cluster.machine.begin_migrations();
    assert!(matches!(cluster.copy(session, 2, "b"), Reply::Error(ReplyError::SessionExpired)));
    assert!(!cluster.set(0, "intruder"));
    assert_eq!(cluster.phase(0), Some(Phase::GivenBack));
    let session = cluster.open();
    let refused = cluster.run(LoggedWrite::JoinImport { session, number: 10, databases: 8 });
    assert!(matches!(refused, Reply::Error(ReplyError::ImportRefused(_))), "{refused:?}");
    // No one knows whether these keys are needed.
    assert!(cluster.begin(1, 0b1000, true).is_err());
    cluster.join(0, 0, 2);
    assert_eq!(cluster.change(0, 2, Phase::GivenBack, Some(Phase::Copying)), Some(Phase::Copying));
    assert_eq!((cluster.keys(0), cluster.keys(3)), (0, 1));
}

#[test]
fn moves_survive_a_round_trip() {
    let mut cluster = Cluster::new(LEVEL_OF_MIGRATIONS);
    assert_eq!(cluster.machine.moves.digest(), 0);
    cluster.begin(1, 1, false).unwrap();
    cluster.begin(2, 0b110, false).unwrap();
    cluster.take_over(2);
    let moves = cluster.machine.moves.clone();
    assert_eq!(Migrations::parse(&moves.to_bytes()), Ok(moves.clone()));
    assert_ne!(moves.digest(), 0);
}

#[test]
fn a_move_leaves_the_position_of_another_one_alone() {
    let mut cluster = Cluster::new(LEVEL_OF_MIGRATIONS);
    cluster.begin(1, 0b11, false).unwrap();
    cluster.take_over(1);
    let second = cluster.begin(2, 0b01, false).unwrap();
    assert_eq!(cluster.copy(second, 1, RECORD), Reply::OK);
    assert_eq!(cluster.change(1, 1, Phase::TakenOver, Some(Phase::Returning)), Some(Phase::Returning));
    assert_eq!(cluster.change(1, 1, Phase::Returning, Some(Phase::TakenOver)), Some(Phase::TakenOver));
    assert_eq!(cluster.keys(0), 1);
}

#[test]
fn only_the_current_run_writes_users_and_only_before_the_switch() {
    let mut cluster = Cluster::new(LEVEL_MAX);
    cluster.begin(1, 1, false).unwrap();
    assert_eq!(cluster.copy_user((1, 1, Phase::Copying), "bob", Some(7)), Reply::OK);
    assert_eq!(cluster.copy_user((1, 2, Phase::Copying), "eve", Some(7)), Reply::NIL);
    assert_eq!(cluster.copy_user((1, 1, Phase::Following), "eve", Some(7)), Reply::NIL);
    cluster.take_over(1);
    for phase in Phase::ALL {
        assert_eq!(cluster.copy_user((1, 1, phase), "eve", Some(7)), Reply::NIL);
        assert_eq!(cluster.copy_user((1, 1, phase), "bob", None), Reply::NIL);
    }
    assert!(cluster.has_user("bob") && !cluster.has_user("eve"));
}

#[test]
fn a_move_deletes_only_the_users_that_it_has_copied_last() {
    let mut cluster = Cluster::new(LEVEL_MAX);
    let [first, second] = [1, 2].map(|number| {
        let (session, run) =
            (cluster.open(), RunName { source: format!("old:{number}").into(), ..run(number) });
        cluster.step(MigrationStep::Begin { session, run, databases: 1 << number, replaces: false });
        (number, number, Phase::Copying)
    });
    for (run, name) in [(first, "ann"), (first, "bob"), (second, "bob")] {
        assert_eq!(cluster.copy_user(run, name, Some(7)), Reply::OK);
    }
    let moves = cluster.machine.moves.clone();
    assert_eq!(Migrations::parse(&moves.to_bytes()), Ok(moves));
    for name in ["ann", "bob"] {
        assert_eq!(cluster.copy_user(first, name, None), Reply::OK);
    }
    assert!(!cluster.has_user("ann") && cluster.has_user("bob"));
}

#[test]
fn the_step_for_a_user_survives_its_way_through_the_log() {
    for content in [None, Some((u32::MAX, vec!["on".into(), "$hash".into()]))] {
        let copy = UserCopy { number: 1, run: 2, phase: Phase::Switching, name: "bob".to_owned(), content };
        let write = LoggedWrite::Migration(Box::new(MigrationStep::User(copy)));
        let session = SessionKey { index: 1, ordinal: 0 };
        let head = entry::BundleHead { session, attempt: 1, acknowledged: Seq(0), first: Seq(1) };
        let bundle = entry::bundle(head, [&entry::encode_write(&write)].into_iter());
        assert_eq!(entry::writes_of(&entry::batch(1, 0, &[bundle]))[0].write, write);
    }
}

/// Entries of the previous format level must keep their effect.
#[test]
fn an_old_server_keeps_its_one_move_from_level_12_on() {
    for (level, is_kept) in [(LEVEL_OF_MIGRATIONS, false), (LEVEL_OF_UNIQUE_MIGRATIONS, true)] {
        let mut cluster = Cluster::new(level);
        cluster.begin(1, 1, false).unwrap();
        cluster.take_over(1);
        // The first step of another run for the same source comes late.
        let (session, run) = (cluster.open(), RunName { number: 2, ..run(1) });
        cluster.step(MigrationStep::Begin { session, run, databases: 1, replaces: false });
        assert_eq!(cluster.set(0, "live"), is_kept);
        assert_eq!(cluster.phase(1).is_some(), is_kept);
    }
}

#[test]
fn the_number_of_moves_without_databases_is_limited() {
    let mut cluster = Cluster::new(LEVEL_OF_UNIQUE_MIGRATIONS);
    let last = MOVES_WITHOUT_DATABASES_MAX as u64 + 2;
    for number in 1..=last {
        let (session, run) =
            (cluster.open(), RunName { source: format!("old:{number}").into(), ..run(number) });
        cluster.step(MigrationStep::Begin { session, run, databases: 1, replaces: false });
        cluster.take_over(number);
    }
    assert_eq!((cluster.phase(1), cluster.phase(2)), (None, Some(Phase::TakenOver)));
    // Such a migration can be undone, and leaves the database of the other migration alone.
    assert!(cluster.set(0, RECORD));
    let phases = [Phase::TakenOver, Phase::Returning, Phase::TakenOver, Phase::Returning, Phase::GivenBack];
    for pair in phases.windows(2) {
        assert_eq!(cluster.change(2, 2, pair[0], Some(pair[1])), Some(pair[1]));
    }
    assert_eq!(cluster.change(2, 2, Phase::GivenBack, Some(Phase::Copying)), Some(Phase::GivenBack));
    assert_eq!(cluster.change(2, 2, Phase::GivenBack, None), None);
    assert_eq!(cluster.keys(0), 1);
}
