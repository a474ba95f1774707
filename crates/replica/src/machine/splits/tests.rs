use bytes::Bytes;
use quorate_keyspace::levels::LEVEL_MAX;
use quorate_keyspace::{Command, Events, Reply as Data, Sharding, Wanted};
use quorate_raft::{Entry, NodeId, Payload, Term};

use super::*;
use crate::command::{Seq, SessionId, SessionKey};
use crate::machine::ClockAndSeed;
use crate::machine::entry::{self, BundleHead, FoundingEntry, LoggedWrite, StateLimits};
use crate::machine::snapshot::Loader;
use crate::machine::users::Caller;
use crate::machine::{ApplyObserver, NoObserver};

const KEYS: usize = 600;

fn cluster(number: u128) -> ClusterId {
    ClusterId::new(number).unwrap()
}

/// The placements of group 1 of 2, and of its child.
fn placements() -> [Placement; 2] {
    let parent = Sharding::new(2, false).unwrap().placement(1).unwrap();
    [parent, parent.split(3).unwrap()[1]]
}

/// Keys of group 1, each with whether it moves to the child.
fn keys() -> impl Iterator<Item = (String, bool)> {
    let [parent, child] = placements();
    let names =
        (0..).map(|number| format!("key{number}")).filter(move |key| parent.has_key(0, key.as_bytes()));
    names.map(move |key| (key.clone(), child.has_key(0, key.as_bytes()))).take(KEYS)
}

fn key(moves: bool) -> String {
    keys().find(|(_, it)| *it == moves).unwrap().0
}

fn command(line: &str) -> Command {
    Command::of(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()).unwrap()
}

struct LastReply(Option<Reply>);

impl ApplyObserver for LastReply {
    fn after(&mut self, _: SessionKey, _: Seq, reply: &Reply, _: &Machine) {
        self.0 = Some(reply.clone());
    }
}

/// A group with its log. Each write has an entry of its own, 10 ms after the previous one.
#[derive(Clone)]
struct Group {
    machine: Machine,
    log: Vec<Entry>,
}

impl Group {
    fn founded() -> Self {
        let mut group = Self { machine: Machine::new(cluster(1)), log: Vec::new() };
        let founding = FoundingEntry { seed: 7, limits: StateLimits::default(), placement: placements()[0] };
        group.apply(entry::level(LEVEL_MAX));
        group.apply(entry::founding(&founding));
        for (key, _) in keys() {
            group.run(&format!("set {key} 1"));
        }
        group
    }

    fn apply(&mut self, payload: Bytes) -> Option<Reply> {
        let position = Position::new(Term(1), self.machine.applied().next());
        let (entry, mut last) = (Entry { position, payload: Payload::Data(payload) }, LastReply(None));
        self.machine.apply(&entry, &mut last).unwrap();
        self.log.push(entry);
        last.0
    }

    fn write_routed(&mut self, splits: u8, write: &LoggedWrite) -> Reply {
        let session = SessionKey { index: self.machine.applied().next().0, ordinal: 0 };
        let head = BundleHead { session, attempt: 1, acknowledged: Seq(0), first: Seq(1) };
        let write = entry::encode_write_of(&Caller::owner().routed_by(Some(splits)), write);
        let items = [
            entry::open_gateway(NodeId::new(1).unwrap(), session.index, 1),
            entry::bundle(head, [write].iter()),
        ];
        self.apply(entry::batch(self.machine.now_ms() + 10, 0, &items)).unwrap()
    }

    fn write(&mut self, write: &LoggedWrite) -> Reply {
        self.write_routed(self.machine.keyspace.placement().sharding().splits(), write)
    }

    fn run(&mut self, line: &str) -> Reply {
        self.write(&LoggedWrite::Plain(command(line)))
    }

    fn step(&mut self, step: SplitStep) -> Reply {
        self.write(&LoggedWrite::Split(step))
    }

    fn prepare(&mut self) -> Index {
        self.step(preparing(3));
        self.machine.split_attempt().unwrap().index
    }

    fn finish_slices(&mut self) {
        while self.machine.keyspace.has_slices_left() {
            self.write(&LoggedWrite::KeepAlive);
        }
    }

    fn commit(&mut self, attempt: Index, child: &Self) -> Reply {
        self.finish_slices();
        self.step(SplitStep::Commit { attempt, cluster: child.machine.cluster, followed: attempt })
    }

    fn child(&self, number: u128) -> Self {
        Self {
            machine: self.machine.clone().into_cluster_of(cluster(number), placements()[1]),
            log: Vec::new(),
        }
    }

    fn follow(&mut self, parent: &Self) {
        let from = self.machine.following().unwrap().position.index;
        for entry in parent.log.iter().filter(|entry| entry.position.index > from) {
            self.apply(entry::follow(0, entry));
        }
    }

    /// Continues from a snapshot. Loading it compares the digests.
    fn restart(&mut self) {
        let mut loader = Loader::new(self.machine.cluster, self.machine.applied);
        self.machine.snapshot().blocks().for_each(|block| loader.block(&block).unwrap());
        self.machine = loader.finish().unwrap();
    }

    fn read(&self, line: &str) -> Data {
        let reply = self.machine.answer(&Caller::owner(), &command(line), ClockAndSeed::default(), u64::MAX);
        let Some(Reply::Data(data)) = reply else { panic!("{reply:?}") };
        data.expanded()
    }

    /// Checks that `DBSIZE`, `KEYS` and `SCAN` all see this number of keys.
    #[track_caller]
    fn has_keys(&self, count: usize) {
        let (Data::Array(listed), Data::Array(step)) =
            (self.read("keys *"), self.read("scan 0 count 100000"))
        else {
            panic!("no lists")
        };
        assert!(matches!(&step[1], Data::Array(scanned) if scanned.len() == count));
        assert_eq!((self.read("dbsize"), listed.len()), (Data::count(count), count));
    }
}

/// A parent and its child, just after the child has taken over. `meanwhile` runs while the child follows.
fn split(meanwhile: impl FnOnce(&mut Group)) -> (Index, Group, Group) {
    let mut parent = Group::founded();
    let attempt = parent.prepare();
    let mut child = parent.child(2);
    meanwhile(&mut parent);
    assert_eq!(parent.commit(attempt, &child), Reply::OK);
    child.follow(&parent);
    assert_eq!(child.machine.following(), None);
    (attempt, parent, child)
}

#[test]
fn each_group_sees_only_its_own_keys_at_every_stage() {
    let (mut moved, mut kept) =
        (keys().filter(|(_, moves)| *moves).count(), keys().filter(|(_, moves)| !moves).count());
    let (attempt, mut parent, mut child) = split(|parent| {
        // The count must follow changes in key tables that are counted already, and in the others.
        for (number, (key, moves)) in keys().enumerate().take(60) {
            let is_added = number % 3 == 0;
            parent.run(&if is_added { format!("set {{{key}}}.more 1") } else { format!("del {key}") });
            let count = if moves { &mut moved } else { &mut kept };
            *count = if is_added { *count + 1 } else { *count - 1 };
            if number < 3 {
                parent.restart();
            }
        }
    });
    parent.has_keys(kept);
    parent.restart();
    let keyspace = &parent.machine.keyspace;
    assert_eq!((keyspace.keys(), keyspace.iter(0).count()), (kept as u64, kept));
    let stored = (keyspace.keys_with_foreign(), keyspace.iter_with_foreign(0).count());
    assert_eq!(stored, ((kept + moved) as u64, kept + moved), "the child may not have taken over");
    assert_eq!(parent.step(SplitStep::Release { attempt }), Reply::OK);
    for (group, count) in [(&mut parent, kept), (&mut child, moved)] {
        while group.machine.is_splitting() {
            group.has_keys(count);
            group.restart();
            group.write(&LoggedWrite::KeepAlive);
        }
        group.has_keys(count);
        assert_eq!(group.machine.keyspace.keys_with_foreign(), count as u64);
    }
}

#[test]
fn a_flush_during_a_split_leaves_no_key_to_count() {
    let (_, parent, mut child) = split(|parent| {
        parent.finish_slices();
        parent.run("flushall");
        parent.run(&format!("set {} 1", key(true)));
    });
    parent.has_keys(0);
    child.has_keys(1);
    child.run("flushdb");
    child.has_keys(0);
}

#[test]
fn only_the_owner_of_a_key_announces_its_end() {
    let (attempt, mut parent, mut child) = split(|parent| {
        parent.run(&format!("pexpire {} 200", key(true)));
        parent.run(&format!("pexpire {} 200", key(false)));
    });
    parent.step(SplitStep::Release { attempt });
    for (group, moves) in [(&mut parent, false), (&mut child, true)] {
        assert!(group.machine.take_published().has_gap);
        group.machine.want(Wanted { events: Events::parse(b"EA").unwrap(), ..Wanted::default() });
        (0..30).for_each(|_| drop(group.write(&LoggedWrite::KeepAlive)));
        let messages = group.machine.take_published().messages;
        assert_eq!(messages.into_iter().map(|message| message.text).collect::<Vec<_>>(), [key(moves)]);
    }
}

#[test]
fn only_the_child_that_the_parent_names_takes_over() {
    let mut parent = Group::founded();
    let cancelled = parent.prepare();
    let mut early = parent.child(2);
    assert_eq!(parent.step(SplitStep::Cancel { attempt: cancelled }), Reply::OK);
    let attempt = parent.prepare();
    let [mut chosen, mut rival] = [3, 4].map(|number| parent.child(number));
    assert_ne!(parent.commit(cancelled, &early), Reply::OK);
    assert_ne!(parent.step(SplitStep::Release { attempt }), Reply::OK);
    assert_eq!([parent.commit(attempt, &chosen), parent.commit(attempt, &chosen)], [Reply::OK; 2]);
    assert_ne!(parent.commit(attempt, &rival), Reply::OK);
    assert_ne!(parent.step(SplitStep::Cancel { attempt }), Reply::OK);
    for child in [&mut early, &mut rival, &mut chosen] {
        child.follow(&parent);
        child.restart();
    }
    let states = [early, rival, chosen].map(|child| child.machine.following().map(|it| it.is_abandoned));
    assert_eq!(states, [Some(true), Some(true), None]);
}

#[test]
fn a_child_applies_only_the_next_entry_of_its_parent() {
    let mut parent = Group::founded();
    parent.prepare();
    let mut child = parent.child(2);
    let push = format!("incr {}", key(true));
    (0..2).for_each(|_| drop(parent.run(&push)));
    let [.., first, second] = &parent.log[..] else { panic!("no entries") };
    for entry in [second, first, first, second, first] {
        child.apply(entry::follow(0, entry));
    }
    let own = Entry { position: Position::new(Term(2), child.machine.applied().next()), ..second.clone() };
    child.machine.apply(&own, &mut NoObserver).unwrap();
    assert_eq!(child.machine.keyspace.digest(), parent.machine.keyspace.digest());
    assert_eq!(child.machine.following().unwrap().position, second.position);
}

#[test]
fn a_retry_with_other_parts_never_runs_again() {
    let (mut session, [kept, moved]) = (None, [false, true].map(key));
    let once = |id: Option<SessionId>, seq, line: &str| LoggedWrite::Once {
        session: id.unwrap().key,
        seq: Seq(seq),
        acknowledged: Seq(0),
        is_counted: true,
        follows: 0,
        command: command(line),
    };
    let (_, mut parent, mut child) = split(|parent| {
        let Reply::Session(id) = parent.write(&LoggedWrite::OpenSession { ttl_ms: None }) else { return };
        session = Some(id);
        parent.write(&once(session, 1, &format!("mset {kept} 2 {moved} 2")));
        parent.write(&once(session, 2, &format!("del {kept} {moved}")));
    });
    let refusal = Reply::Error(ReplyError::Split { groups: 3 });
    assert_eq!(parent.write_routed(0, &once(session, 2, &format!("del {kept} {moved}"))), Reply::integer(2));
    assert_eq!(parent.write_routed(0, &once(session, 3, &format!("incr {kept}"))), refusal);
    for (group, key) in [(&mut parent, &kept), (&mut child, &moved)] {
        assert!(group.machine.may_have_session(session.unwrap()));
        assert_eq!(group.write(&once(session, 1, &format!("mset {key} 2"))), Reply::OK);
        assert_eq!(
            group.write(&once(session, 2, &format!("del {key}"))),
            Reply::Error(ReplyError::CountLost)
        );
        assert_eq!(group.write(&once(session, 3, &format!("incr {key}"))), Reply::integer(1));
    }
    let Reply::Session(later) = parent.write(&LoggedWrite::OpenSession { ttl_ms: None }) else {
        panic!("no session")
    };
    assert!(!child.machine.may_have_session(later));
}

#[test]
fn a_restored_group_takes_no_part_in_the_split_of_its_backup() {
    let restored = |group: &Group| {
        let machine = group.machine.clone().into_cluster_of(cluster(9), placements()[0]);
        let mut restored = Group { machine, log: Vec::new() };
        restored.finish_slices();
        assert!(!restored.machine.is_splitting());
        restored.machine.keyspace.keys_with_foreign() as usize
    };
    let (_, parent, _) = split(|parent| assert_eq!(restored(parent), KEYS));
    assert_eq!(restored(&parent), keys().filter(|(_, moves)| !moves).count());
}

/// Any client can send `GROUP EXPECT`, also while older servers must still read the log.
#[test]
fn a_lower_level_records_no_splits() {
    let (mut machine, write) = (Group::founded().machine, LoggedWrite::Plain(command("set k 1")));
    machine.level = LEVEL_OF_GROUP_SPLITS - 1;
    let logged = |caller| entry::encode_write_of(&machine.for_log(caller), &write);
    assert_eq!(logged(Caller::owner().routed_by(Some(1))), logged(Caller::owner()));
}

#[test]
fn a_group_that_cannot_be_split_says_why() {
    let mut group = Group::founded();
    let why = |reply: Reply| if let Reply::Error(error) = reply { error.to_string() } else { String::new() };
    let digest = group.machine.split_record();
    assert!(why(group.step(preparing(4))).contains("does not create group 4"));
    group.machine.level = LEVEL_OF_GROUP_SPLITS - 1;
    assert!(why(group.step(preparing(3))).contains("upgrade finish"));
    assert_eq!((digest, group.machine.split_record()), (None, None));
    let (attempt, mut parent, _) = split(|_| {});
    parent.step(SplitStep::Release { attempt });
    assert!(why(parent.step(preparing(5))).contains("has not ended"));
    parent.finish_slices();
    assert_eq!(why(parent.step(preparing(5))), "");
}

fn preparing(child: u8) -> SplitStep {
    let after = placements()[0].sharding().grown_to(child).unwrap();
    SplitStep::Prepare { after, founders: [7, 8, 9, 0, 0, 0, 0] }
}

#[test]
fn the_share_of_a_limit_is_halved_only_when_the_foreign_keys_are_gone() {
    let (attempt, mut parent, mut child) = split(|parent| {
        assert_eq!(parent.run("database setlimits 0 maxmemory 16384000 policy allkeys-lfu"), Reply::OK);
    });
    let shares = |groups: [&Group; 2]| groups.map(|group| group.machine.keyspace.share_of_limit(0));
    assert_eq!(shares([&parent, &child]), [8_193_000; 2]);
    parent.step(SplitStep::Release { attempt });
    for group in [&mut parent, &mut child] {
        group.restart();
        group.finish_slices();
    }
    assert_eq!(shares([&parent, &child]), [4_096_000; 2]);
    let restored = child.machine.into_new_cluster(cluster(9));
    assert_eq!(restored.keyspace.limit_table(), parent.machine.keyspace.limit_table());
}

#[test]
fn the_child_continues_the_build_of_an_index() {
    let [_, own] = placements();
    let database = (1..16).find(|database| own.has_database(*database)).unwrap();
    let in_database = |line: &str| {
        let mut call = command(line).calls()[0].clone();
        call.database = database;
        LoggedWrite::Plain(Command::Single(call))
    };
    let mut parent = Group::founded();
    parent.write(&in_database("eval for\tn=1,20000\tdo\tredis.call('hset',n,'n',n)end 0"));
    assert_eq!(parent.write(&in_database("ft.create i schema n numeric")), Reply::OK);
    let attempt = parent.prepare();
    let mut child = parent.child(2);
    parent.write(&in_database("del 1 2 3"));
    child.restart();
    child.follow(&parent);
    assert_eq!(child.machine.inherited_digest(), parent.machine.inherited_digest());
    assert_eq!(parent.commit(attempt, &child), Reply::OK);
    child.follow(&parent);
    parent.step(SplitStep::Release { attempt });
    assert!(child.machine.keyspace.is_building(database) && !parent.machine.keyspace.has_indexes());
    while child.machine.keyspace.is_building(database) {
        child.write(&LoggedWrite::KeepAlive);
    }
    child.restart();
    let (restored, search) =
        (child.machine.into_new_cluster(cluster(9)), in_database("ft.search i @n<=10 limit 0 0"));
    let found =
        restored.answer(&Caller::owner(), search.command().unwrap(), ClockAndSeed::default(), u64::MAX);
    assert!(
        matches!(&found, Some(Reply::Data(quorate_keyspace::Reply::Hits(hits))) if hits.total == 7),
        "{found:?}"
    );
}

#[test]
fn a_database_with_an_index_is_not_spread() {
    let mut group = Group::founded();
    group.machine.keyspace.set_placement(Placement::ALONE);
    let [spread, whole] = [false, true].map(|is_whole| SplitStep::Choose(Sharding::chosen(is_whole)));
    assert_eq!(group.run("ft.create i schema n numeric"), Reply::OK);
    assert!(format!("{:?}", group.step(spread)).contains("has search indexes"));
    assert_eq!(
        [group.step(whole), group.step(SplitStep::Choose(Placement::ALONE.sharding()))],
        [Reply::OK; 2]
    );
    assert_eq!([group.run("ft.dropindex i"), group.step(spread)], [Reply::OK; 2]);
}
