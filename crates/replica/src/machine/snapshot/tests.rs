//! Encodes the state of machines that have applied random entries, and decodes it again.

use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_keyspace::dump::dump;
use quorate_keyspace::levels::LEVEL_MAX;
use quorate_keyspace::{Call, Command, Transaction, commands};
use quorate_raft::{Entry, Index, Membership, NodeId, Payload, Position, Term};
use quorate_storage::snapshot::BLOCK_BYTES_MAX;
use quorate_storage::{ClusterId, Incarnation, SimDisk, SnapshotWriter};

use super::*;
use crate::cluster::member_info::MemberInfo;
use crate::command::{Reply, Seq};
use crate::machine::entry::{self, BundleHead, FoundingEntry, LoggedWrite};
use crate::machine::users::{Caller, Login, UserChange};
use crate::machine::{ApplyObserver, Machine, NoObserver};

const NOW_MS: u64 = 1_700_000_000_000;
/// The databases that the random commands use.
const DATABASES_USED: u8 = 3;
/// A memory limit so low that some commands are refused.
const MEMORY_BYTES_MAX: u64 = 2_000;

fn cluster() -> ClusterId {
    ClusterId::new(0x0123_4567_89ab_cdef_0011_2233_4455_6677).unwrap()
}

/// Limits so small that the tests reach each of them.
fn limits() -> StateLimits {
    StateLimits {
        key_bytes_max: 3,
        value_bytes_max: 300,
        session_window: 4,
        session_reply_bytes_max: 600,
        sessions_max: 3,
        session_ttl_ms: 400,
        gateway_ttl_ms: 500,
        session_ttl_ms_max: 1_000,
    }
}

/// A write of a client. Sessions are chosen by their number among all that were opened.
#[derive(Clone, Debug)]
enum Write {
    Plain(Command),
    Open(Option<u64>),
    Once(usize, u64, u64, Command),
    Close(usize),
    /// Sets a rule for the user `guest`.
    Permit(&'static str),
}

/// The next log entry.
#[derive(Clone, Debug)]
enum Step {
    Noop,
    Level(u16),
    OpenGateway(u64, u64),
    /// The number of voters, and the address of the first one.
    Members(u64, String),
    /// Milliseconds since the last entry, the server, and the writes of its gateway with their users.
    Run(u64, u64, Vec<(&'static str, Write)>),
}

/// Records all replies.
#[derive(Default)]
struct Replies {
    replies: Vec<(Seq, Reply)>,
    opened: Vec<SessionKey>,
}

impl ApplyObserver for Replies {
    fn after(&mut self, _: SessionKey, seq: Seq, reply: &Reply, _: &Machine) {
        if let Reply::Session(id) = reply {
            self.opened.push(id.key);
        }
        self.replies.push((seq, reply.clone()));
    }
}

/// A machine and the entries for it.
struct History {
    machine: Machine,
    now_ms: u64,
    opened: Vec<SessionKey>,
}

impl History {
    fn new(limits: &StateLimits) -> Self {
        let mut history = Self { machine: Machine::new(cluster()), now_ms: NOW_MS, opened: Vec::new() };
        history.apply(Payload::Data(entry::founding(&FoundingEntry::new(0x5eed, *limits))));
        history
    }

    fn apply(&mut self, payload: Payload) -> (Entry, Replies) {
        let index = self.machine.applied().next();
        let entry = Entry { position: Position::new(Term(1 + index.0 / 8), index), payload };
        let mut replies = Replies::default();
        self.machine.apply(&entry, &mut replies).unwrap();
        self.opened.extend(&replies.opened);
        (entry, replies)
    }

    fn step(&mut self, step: Step) -> (Entry, Replies) {
        let payload = match step {
            Step::Noop => Payload::Noop,
            Step::Level(level) => Payload::Data(entry::level(level)),
            Step::Members(count, address) => {
                let id = |id| NodeId::new(id).unwrap();
                let membership = Membership::simple((1..=count).map(id).collect());
                let info = MemberInfo { incarnation: Incarnation(count), address: address.into() };
                Payload::Membership(Arc::new(membership.with_info(id(1), info.to_bytes())))
            }
            Step::OpenGateway(node, start) => {
                let item = entry::open_gateway(NodeId::new(node).unwrap(), start, 1);
                Payload::Data(entry::batch(self.now_ms, MEMORY_BYTES_MAX, &[item]))
            }
            Step::Run(ms, node, writes) => {
                self.now_ms += ms;
                let checked = self.machine.users().changes();
                let encode = |(user, write): (&str, Write)| {
                    let login = Login { user: user.as_bytes().into(), checked, password: 0 };
                    entry::encode_write_of(&Caller::new(login), &self.logged(write))
                };
                let writes: Vec<Bytes> = writes.into_iter().map(encode).collect();
                let (_, gateways) = self.machine.sessions().parts();
                let gateway = gateways.iter().find(|(_, gateway)| gateway.node.get() == node);
                let items = gateway.map(|(session, gateway)| {
                    let first = Seq(gateway.last.0 + 1);
                    let head = BundleHead { session: *session, attempt: 1, acknowledged: Seq(0), first };
                    entry::bundle(head, writes.iter())
                });
                Payload::Data(entry::batch(self.now_ms, MEMORY_BYTES_MAX, items.as_slice()))
            }
        };
        self.apply(payload)
    }

    /// Writes of the default user.
    fn run<const N: usize>(&mut self, ms: u64, node: u64, writes: [Write; N]) {
        self.step(Step::Run(ms, node, writes.map(|write| ("default", write)).into()));
    }

    fn logged(&self, write: Write) -> LoggedWrite {
        let session = |number: usize| {
            let nowhere = SessionKey { index: 1 << 40, ordinal: 0 };
            self.opened.get(number % self.opened.len().max(1)).copied().unwrap_or(nowhere)
        };
        match write {
            Write::Plain(command) => LoggedWrite::Plain(command),
            Write::Open(ttl_ms) => LoggedWrite::OpenSession { ttl_ms },
            Write::Close(number) => LoggedWrite::CloseSession { session: session(number) },
            Write::Permit(rule) => LoggedWrite::ChangeUsers(UserChange::Set {
                name: Bytes::from_static(b"guest"),
                rules: vec![Bytes::from_static(rule.as_bytes())],
                is_first: false,
            }),
            Write::Once(number, seq, acknowledged, command) => LoggedWrite::Once {
                session: session(number),
                seq: Seq(seq),
                acknowledged: Seq(acknowledged.min(seq - 1)),
                is_counted: seq % 2 == 0,
                follows: 0,
                command,
            },
        }
    }
}

fn encode(machine: &Machine, block_bytes: usize) -> Vec<Bytes> {
    Blocks::new(machine.snapshot(), block_bytes).collect()
}

fn load_at<'a>(position: Position, blocks: impl IntoIterator<Item = &'a [u8]>) -> Result<Machine, LoadError> {
    let blocks: Vec<&[u8]> = blocks.into_iter().collect();
    let mut loader = Loader::new(cluster(), position);
    let alone = blocks.iter().try_for_each(|block| loader.block(block)).and_then(|()| loader.finish());
    for workers in [2, 3] {
        let together = load_in_parallel(position, &blocks, workers);
        assert_eq!(alone.as_ref().map(Machine::digest).ok(), together.as_ref().map(Machine::digest).ok());
        if let (Ok(alone), Ok(together)) = (&alone, &together) {
            check_equal(alone, together);
        }
    }
    alone
}

fn load_in_parallel(position: Position, blocks: &[&[u8]], workers: usize) -> Result<Machine, LoadError> {
    let mut parser = SnapshotParser::new(cluster(), position);
    let mut workers: Vec<_> = (0..workers).map(|_| LoadWorker::default()).collect();
    let count = workers.len();
    for (number, block) in blocks.iter().enumerate() {
        let keys = parser.block(block)?;
        workers[number % count].load(&keys, block);
    }
    parser.finish(workers)
}

fn load(machine: &Machine, blocks: &[Bytes]) -> Result<Machine, LoadError> {
    load_at(machine.applied_position(), blocks.iter().map(|block| &block[..]))
}

fn check_equal(one: &Machine, other: &Machine) {
    assert_eq!(one.digest(), other.digest());
    assert_eq!((one.applied_position(), one.now_ms()), (other.applied_position(), other.now_ms()));
    assert_eq!((one.limits(), one.level()), (other.limits(), other.level()));
    assert_eq!(one.membership(), other.membership());
    let counts = |machine: &Machine| {
        let (sessions, keyspace) = (machine.sessions(), machine.keyspace());
        let deadlines = (sessions.next_deadline_ms(), keyspace.next_deadline_ms());
        (sessions.clients(), deadlines, keyspace.keys_with_foreign(), machine.memory())
    };
    assert_eq!(counts(one), counts(other));
    for database in 0..DATABASES_USED {
        for (key, value) in one.keyspace().iter_with_foreign(database) {
            let content = |machine: &Machine| {
                let found = machine.keyspace().get(database, key)?;
                Some((found.meta(), dump(found, machine.keyspace().seed())))
            };
            assert_eq!(content(other), content(one));
            assert_eq!(value.key(), key);
        }
    }
}

const LIBRARY: &str =
    "#!lua name=lib\nredis.register_function('f', function(keys) return redis.call('incr', keys[1]) end)";
/// Scripts with a key and a value.
const SCRIPTS: [&str; 5] = [
    "return redis.call('append', KEYS[1], ARGV[1])",
    "return {redis.call('get', KEYS[1]), {redis.status_reply('fine'), redis.error_reply('MY error')}, math.random()}",
    "redis.setresp(3) return {true, {double = 0.5}, {set = {a = 1, b = 2}}}",
    "redis.call('set', KEYS[1], ARGV[1]) return ('x'):rep(2 ^ 30)",
    "return nothing",
];

/// Words of the command, without its database. Keys and values can exceed the limits.
fn any_words() -> impl Strategy<Value = Vec<Vec<u8>>> {
    let key = || "[abcd]{0,4}".prop_map(String::into_bytes);
    let value = || {
        prop_oneof![4 => 0usize..8, 1 => 250usize..310]
            .prop_flat_map(|length| proptest::collection::vec(any::<u8>(), length))
    };
    let word = |word: &str| word.as_bytes().to_vec();
    let number = |number: u64| number.to_string().into_bytes();
    let option = proptest::sample::select(vec!["nx", "xx", "get", "keepttl"]);
    prop_oneof![
        3 => (key(), value()).prop_map(move |(key, value)| vec![word("set"), key, value]),
        2 => (key(), value(), option).prop_map(move |(key, value, option)| vec![word("set"), key, value, word(option)]),
        3 => (key(), value(), 1u64..300)
            .prop_map(move |(key, value, ms)| vec![word("set"), key, value, word("px"), number(ms)]),
        2 => (key(), value()).prop_map(move |(key, value)| vec![word("append"), key, value]),
        2 => proptest::collection::vec(key(), 1..4).prop_map(move |keys| [vec![word("del")], keys].concat()),
        1 => key().prop_map(move |key| vec![word("incr"), key]),
        1 => (key(), 0u64..300).prop_map(move |(key, ms)| vec![word("pexpire"), key, number(ms)]),
        1 => proptest::collection::vec(key(), 1..4).prop_map(move |keys| [vec![word("mget")], keys].concat()),
        1 => Just(vec![word("flushdb")]),
        3 => (proptest::sample::select(SCRIPTS.to_vec()), key(), value())
            .prop_map(move |(script, key, value)| vec![word("eval"), word(script), word("1"), key, value]),
        1 => proptest::sample::select(SCRIPTS.to_vec())
            .prop_map(move |script| vec![word("script"), word("load"), word(script)]),
        1 => key().prop_map(move |key| vec![word("fcall"), word("f"), word("1"), key]),
        1 => proptest::sample::select(vec!["function load", "function flush", "script flush"]).prop_map(move |words| {
            let mut words: Vec<Vec<u8>> = words.split(' ').map(word).collect();
            words.extend((words[1] == b"load").then(|| word(LIBRARY)));
            words
        }),
        1 => (0..DATABASES_USED, 0..DATABASES_USED)
            .prop_map(move |(one, other)| vec![word("swapdb"), number(one.into()), number(other.into())]),
    ]
}

fn any_call() -> impl Strategy<Value = Call> {
    (0..DATABASES_USED, any_words()).prop_map(|(database, words)| {
        let spec = commands::find(&words).unwrap();
        Call::new(database, spec, &words[spec.names()..])
    })
}

fn any_command() -> impl Strategy<Value = Command> {
    let transaction = proptest::collection::vec(any_call(), 0..4)
        .prop_map(|commands| Command::Transaction(Box::new(Transaction { watched: Vec::new(), commands })));
    prop_oneof![6 => any_call().prop_map(Command::Single), 1 => transaction]
}

fn any_write() -> impl Strategy<Value = Write> {
    prop_oneof![
        3 => any_command().prop_map(Write::Plain),
        2 => proptest::option::of(1u64..1_100).prop_map(Write::Open),
        6 => (0usize..8, 1u64..9, 0u64..8, any_command())
            .prop_map(|(number, seq, acknowledged, command)| Write::Once(number, seq, acknowledged, command)),
        1 => (0usize..8).prop_map(Write::Close),
        1 => proptest::sample::select(vec!["on", "nopass", "allkeys", "+@all", "-set"]).prop_map(Write::Permit),
    ]
}

/// The empty name stands for the owner of the server.
fn any_user() -> impl Strategy<Value = &'static str> {
    proptest::sample::select(vec!["default", "default", "", "guest"])
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        1 => Just(Step::Noop),
        1 => (0u16..300).prop_map(Step::Level),
        1 => (1u64..5, "[a-z.:]{0,20}").prop_map(|(count, address)| Step::Members(count, address)),
        2 => (1u64..4, any::<u64>()).prop_map(|(node, start)| Step::OpenGateway(node, start)),
        8 => (0u64..150, 1u64..4, proptest::collection::vec((any_user(), any_write()), 0..6))
            .prop_map(|(ms, node, writes)| Step::Run(ms, node, writes)),
    ]
}

fn any_steps(count: usize) -> impl Strategy<Value = Vec<Step>> {
    let gateways = (1..4).map(|node| Step::OpenGateway(node, node << 60)).collect::<Vec<_>>();
    proptest::collection::vec(any_step(), 0..count).prop_map(move |steps| {
        let mut all = gateways.clone();
        all.extend(steps);
        all
    })
}

proptest! {
    /// The decoded state is equal, and gives the same replies to all entries that follow.
    #[test]
    fn a_state_is_the_same_after_encoding_and_decoding(
        before in any_steps(40), after in any_steps(12), block_bytes in 1usize..400
    ) {
        let mut history = History::new(&limits());
        for step in before {
            history.step(step);
        }
        let blocks = encode(&history.machine, block_bytes);
        prop_assert!(blocks.iter().all(|block| !block.is_empty() && block.len() <= block_bytes));
        prop_assert_eq!(blocks.concat(), encode(&history.machine, BLOCK_BYTES_MAX).concat());
        let mut decoded = load(&history.machine, &blocks).unwrap();
        check_equal(&history.machine, &decoded);
        for step in after {
            let (entry, replies) = history.step(step);
            let mut replies_again = Replies::default();
            decoded.apply(&entry, &mut replies_again).unwrap();
            prop_assert_eq!(replies.replies, replies_again.replies);
            check_equal(&history.machine, &decoded);
        }
    }

    /// A snapshot does not contain writes that come while it is encoded.
    #[test]
    fn writes_continue_while_an_image_is_encoded(
        before in any_steps(30), after in any_steps(20), block_bytes in 1usize..60
    ) {
        let mut history = History::new(&limits());
        for step in before {
            history.step(step);
        }
        let expected = encode(&history.machine, block_bytes);
        let mut blocks = Blocks::new(history.machine.snapshot(), block_bytes);
        let mut seen = Vec::new();
        for step in after {
            history.step(step);
            seen.extend(blocks.next());
        }
        seen.extend(blocks);
        prop_assert_eq!(seen, expected);
    }

    #[test]
    fn random_bytes_are_refused(blocks in proptest::collection::vec(any::<Vec<u8>>(), 0..4)) {
        let machine = History::new(&limits()).machine;
        let loaded = load(&machine, &blocks.into_iter().map(Bytes::from).collect::<Vec<_>>());
        prop_assert!(loaded.is_err());
    }
}

/// The blocks can be decoded, but one bit of a value has changed.
#[test]
fn a_state_with_a_wrong_digest_is_refused() {
    let mut history = History::new(&limits());
    history.step(Step::OpenGateway(1, 7));
    history.run(1, 1, [Write::Plain(put(b"k", b"value", false))]);
    let mut bytes = encode(&history.machine, BLOCK_BYTES_MAX).concat();
    let number = bytes.windows(5).position(|window| window == b"value").unwrap();
    bytes[number] ^= 1;
    let Err(LoadError::OtherDigest { recorded, computed }) = load(&history.machine, &[Bytes::from(bytes)])
    else {
        panic!("the damaged state was accepted");
    };
    assert_eq!(recorded, history.machine.digest());
    assert_ne!(computed, recorded);
}

fn put(key: &'static [u8], value: &'static [u8], get: bool) -> Command {
    let words = [b"set", key, value, b"get"];
    Command::of(if get { &words } else { &words[..3] }).unwrap()
}

/// A state with gateways, sessions, keys, and a reply of each kind.
fn small_history() -> History {
    let mut history = History::new(&limits());
    history.step(Step::OpenGateway(1, 7));
    history.step(Step::OpenGateway(2, u64::MAX));
    history.run(1, 1, [Write::Open(None), Write::Open(Some(900)), Write::Plain(put(b"k", b"v", false))]);
    history.run(
        1,
        2,
        [
            Write::Once(0, 1, 0, put(b"a", b"1", true)),
            Write::Once(0, 2, 0, Command::of(&[b"append", b"a", &[b'x'; 301]]).unwrap()),
            Write::Once(0, 3, 0, put(b"toolong", b"", false)),
            Write::Once(0, 4, 0, Command::of(&[b"del", b"k"]).unwrap()),
            Write::Once(1, 2, 1, put(b"a", b"22", true)),
            Write::Once(1, 4, 1, put(b"", b"", false)),
            Write::Once(1, 5, 1, Command::of(&[b"eval", SCRIPTS[1].as_bytes(), b"1", b"a"]).unwrap()),
            Write::Plain(Command::of(&[b"script", b"load", b"return 1"]).unwrap()),
            Write::Plain(Command::of(&[b"function", b"load", LIBRARY.as_bytes()]).unwrap()),
        ],
    );
    history
}

#[test]
fn a_truncated_or_damaged_state_is_refused() {
    let machine = small_history().machine;
    let whole = encode(&machine, BLOCK_BYTES_MAX).concat();
    check_equal(&machine, &load(&machine, &[whole.clone().into()]).unwrap());
    for length in 0..whole.len() {
        let (head, tail) = whole.split_at(length);
        assert!(load_at(machine.applied_position(), [head]).is_err(), "cut to {length}");
        check_equal(&machine, &load_at(machine.applied_position(), [head, tail]).unwrap());
    }
    for at in 0..whole.len() {
        for bit in 0..8 {
            let mut damaged = whole.clone();
            damaged[at] ^= 1 << bit;
            if let Ok(decoded) = load_at(machine.applied_position(), [&damaged[..]]) {
                check_equal(&machine, &decoded);
            }
        }
    }
    let longer = [&whole[..], b"x"].concat();
    let left_over = LoadError::Malformed { block: 1, what: "bytes are left over" };
    assert_eq!(load_at(machine.applied_position(), [&longer[..]]).err(), Some(left_over));
}

#[test]
fn an_error_names_the_block_and_the_problem() {
    let machine = small_history().machine;
    let mut blocks = encode(&machine, 50);
    let position = machine.applied_position();
    assert!(blocks.len() > 2);
    let last = blocks.pop().unwrap();
    let text = load(&machine, &blocks).err().unwrap().to_string();
    let number = blocks.len();
    assert!(
        text.starts_with(&format!("block {number} of the snapshot cannot be read: the snapshot ends")),
        "{text}"
    );

    blocks.push(last);
    let elsewhere = Position::new(position.term, Index(position.index.0 + 1));
    let text = load_at(elsewhere, blocks.iter().map(|block| &block[..])).err().unwrap().to_string();
    assert!(text.contains("at 5@1") && text.contains("at 6@1"), "{text}");

    let newer = load_at(position, [&[3][..]]).err().unwrap();
    assert_eq!(newer, LoadError::NewerFormat { found: 3 });
}

fn put_number_to(bytes: &mut Vec<u8>, number: u64) {
    let mut out = bytes::BytesMut::new();
    blocks::put_number(&mut out, number);
    bytes.extend_from_slice(&out);
}

/// A length or a count that is much too high must not allocate memory for data that never comes.
#[test]
fn wrong_lengths_and_counts_allocate_no_memory() {
    let machine = History::new(&StateLimits { value_bytes_max: u64::MAX, ..limits() }).machine;
    let mut bytes = encode(&machine, BLOCK_BYTES_MAX).concat();
    bytes.truncate(bytes.len() - 4);
    for count in [0, 0, 0, u64::MAX] {
        put_number_to(&mut bytes, count);
    }
    // Database, version, key.
    bytes.extend([0, 1, 1, b'k']);
    put_number_to(&mut bytes, u64::MAX >> 1);
    let mut loader = Loader::new(cluster(), machine.applied_position());
    loader.block(&bytes).unwrap();
    loader.block(b"x").unwrap();
    assert!(loader.carried() < 200);
    assert!(loader.finish().is_err());
}

#[test]
fn a_state_without_a_founding_entry_can_be_decoded() {
    let mut machine = Machine::new(cluster());
    let entry = Entry { position: Position::new(Term(1), Index(1)), payload: Payload::Noop };
    machine.apply(&entry, &mut NoObserver).unwrap();
    check_equal(&machine, &load(&machine, &encode(&machine, BLOCK_BYTES_MAX)).unwrap());
}

#[test]
fn a_large_value_spans_several_blocks() {
    let mut history = History::new(&StateLimits::default());
    history.step(Step::OpenGateway(1, 1));
    let value = Bytes::from((0..3_500_000u32).map(|at| (at % 251) as u8).collect::<Vec<_>>());
    let command = Command::of(&[b"set", b"k", &value]).unwrap();
    history.run(0, 1, [Write::Plain(command)]);
    let blocks: Vec<_> = history.machine.snapshot().blocks().collect();
    assert_eq!(
        blocks.iter().map(|block| block.len() == BLOCK_BYTES_MAX).collect::<Vec<_>>(),
        [true, true, true, false]
    );
    check_equal(&history.machine, &load(&history.machine, &blocks).unwrap());
}

#[test]
fn long_values_are_written_and_loaded_in_pieces() {
    let mut history = History::new(&StateLimits::default());
    history.step(Step::Level(LEVEL_MAX));
    history.step(Step::OpenGateway(1, 1));
    let script = "for i = 1, 3000 do
        local text = ('x'):rep(i % 200) .. i
        redis.call('rpush', 'list', text) redis.call('sadd', 'set', text) redis.call('zadd', 'sorted', i, text)
        redis.call('hset', 'hash', i, text) redis.call('hexpire', 'hash', 1000 + i, 'fields', 1, i)
        redis.call('xadd', 'stream', '*', 'job', text) redis.call('set', i % 50, text)
    end
    for i, bytes in ipairs({4096, 4097, 32768, 65537, 300000}) do
        redis.call('setrange', 'string' .. i, bytes - 1, 'x') redis.call('setbit', 'string' .. i, bytes, 1)
    end
    redis.call('bf.reserve', 'filter', 0.01, 250000) redis.call('bf.add', 'filter', 'item')
    redis.call('json.set', 'document', '$', '[' .. ('1234,'):rep(60000) .. '0]')";
    let write = LoggedWrite::Plain(Command::of(&[b"eval", script.as_bytes(), b"0"]).unwrap());
    let session = *history.machine.sessions().parts().1.keys().next().unwrap();
    let head = BundleHead { session, attempt: 1, acknowledged: Seq(0), first: Seq(1) };
    let item = entry::bundle(head, [entry::encode_write_of(&Caller::default(), &write)].iter());
    history.apply(Payload::Data(entry::batch(NOW_MS, 0, &[item])));
    let machine = history.machine;
    assert_eq!(machine.keyspace().keys_with_foreign(), 62);
    for block_bytes in [7, 1_000, 30_000] {
        let blocks = encode(&machine, block_bytes);
        check_equal(&machine, &load(&machine, &blocks).unwrap());
        // A server without room for the state still checks the digest.
        let mut worker = LoadWorker::without_keys();
        let mut parser = SnapshotParser::new(cluster(), machine.applied_position()).for_worker(&worker);
        for block in &blocks {
            worker.load(&parser.block(block).unwrap(), block);
            assert!(parser.carried() < 150_000, "a value of 300 kB is copied");
        }
        assert_eq!(parser.finish(vec![worker]).unwrap().digest(), machine.digest());
    }
}

/// Three servers, and one client that has written 800 times to one key.
#[test]
fn a_small_state_makes_a_small_file() {
    let mut history = History::new(&StateLimits::default());
    for node in 1..=3 {
        history.step(Step::OpenGateway(node, u64::MAX / 3 * node));
    }
    history.run(1, 1, [Write::Open(None)]);
    for seq in 1..=800 {
        history.run(1, 1 + seq % 3, [Write::Once(0, seq, seq - 1, put(b"x", b"800", false))]);
    }
    let snapshot = history.machine.snapshot();
    let (position, digest) = (snapshot.position(), snapshot.digest());
    let mut writer = SnapshotWriter::create(Arc::new(SimDisk::new()), cluster(), position).unwrap();
    for block in snapshot.blocks() {
        writer.block(&block).unwrap();
    }
    let bytes = writer.finish(digest).unwrap().bytes();
    assert!(bytes <= 320, "{bytes} bytes");
}
