//! The data budget ends commands that fail to estimate their own work, and such commands change nothing.

use quorate_keyspace::levels::{LEVEL_OF_DATA_BUDGETS, LEVEL_OF_LARGE_COLLECTIONS};
use quorate_keyspace::view::WORK_MAX;
use quorate_keyspace::{Call, Command, Context, ErrorText, Keyspace, Limits, Reply, commands};

use crate::checked::transaction;

const LIMITS: Limits =
    Limits { key_bytes_max: 64 << 10, value_bytes_max: 8 << 20, memory_bytes_max: 0, other_bytes: 0 };

type Words = Vec<Vec<u8>>;

fn words(line: &str) -> Words {
    line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

fn number(number: usize) -> Vec<u8> {
    number.to_string().into_bytes()
}

fn script(text: &str) -> Words {
    vec![b"eval".to_vec(), text.into(), b"0".to_vec()]
}

fn call(words: &Words) -> Call {
    let spec = commands::find(words).unwrap();
    Call::new(0, spec, &words[spec.names()..])
}

struct Data {
    keyspace: Keyspace,
    level: u16,
}

impl Data {
    fn new(level: u16) -> Self {
        Self { keyspace: Keyspace::new(7), level }
    }

    /// The reply, and the work that was charged.
    fn run(&mut self, command: &Command) -> (Reply, u64) {
        let context = Context::new(LIMITS, 0, 1).at_level(self.level);
        let reply = self.keyspace.write(command, &context);
        (reply, context.charged().0)
    }

    fn must(&mut self, words: &Words) {
        let (reply, _) = self.run(&Command::Single(call(words)));
        assert!(!matches!(reply, Reply::Error(_) | Reply::OtherError(_)), "{reply:?}");
    }

    /// Calls a command with this number of items, which `item` returns.
    fn fill(&mut self, line: &str, items: usize, item: impl Fn(usize) -> Words) {
        let all: Vec<usize> = (0..items).collect();
        for part in all.chunks(2_000) {
            let mut command = words(line);
            command.extend(part.iter().flat_map(|number| item(*number)));
            self.must(&command);
        }
    }

    fn content(&self) -> Vec<(Vec<u8>, u64, Vec<u8>)> {
        let all = self.keyspace.iter(0);
        let mut all: Vec<_> = all
            .map(|(key, value)| (key.to_vec(), value.meta().version, value.piece_at(0).to_vec()))
            .collect();
        all.sort_unstable();
        all
    }

    /// The command is refused, and has changed nothing.
    fn refuses(&mut self, command: &Command, what: &str) {
        let before = self.content();
        let (reply, _) = self.run(command);
        let is_too_much = |error: ErrorText| reply == Reply::Error(error.into());
        assert!(
            is_too_much(ErrorText::TooMuchWork) || is_too_much(ErrorText::ScriptSteps),
            "{what}: {reply:?}"
        );
        assert!(self.content() == before, "{what} has changed something");
    }
}

#[test]
fn expensive_commands_end_and_change_nothing() {
    let mut data = Data::new(LEVEL_OF_DATA_BUDGETS);
    data.fill("rpush l", 2_000, |item| vec![number(item)]);
    data.must(&vec![b"sadd".to_vec(), b"k".to_vec(), vec![b'x'; 4 << 20]]);
    data.must(&words("pfadd m a b c"));
    let single = |words: &Words| Command::Single(call(words));
    let mut sort = words("sort l store d by");
    sort.push([&[b'x'; 1 << 20][..], b"*"].concat());
    data.refuses(&single(&sort), "a long pattern");
    let mut intersection = words("sinterstore d");
    intersection.extend(vec![b"k".to_vec(); 1_000]);
    data.refuses(&single(&intersection), "a long member that is compared often");
    let mut many = words("mset");
    many.extend((0..480_000).flat_map(|key| [number(key), b"value".to_vec()]));
    data.refuses(&single(&many), "many keys");
    for text in [
        "for i=1,30000 do redis.call('set','a',1) redis.call('flushdb') end",
        "for i=1,150000 do redis.call('pfcount','m') end",
        "local k = ('x'):rep(1000000) for i=1,60000 do redis.pcall('nosuch', k) end",
    ] {
        data.refuses(&single(&script(text)), text);
    }
    let commands = vec![call(&words("pfmerge m m m m m")); 10_000];
    data.refuses(&transaction(commands), "EXEC");
}

/// A list of `count` numbers as `RESTORE` takes it: a listpack in which 5 follows itself, compressed to a
/// hundredth.
fn packed_numbers(count: usize) -> Vec<u8> {
    let length = 4 + 2 + 2 * count + 1;
    let mut compressed = vec![7];
    compressed.extend((length as u32).to_le_bytes());
    compressed.extend([0xff, 0xff, 5, 1]);
    let mut rest = 2 * count - 2;
    while rest > 0 {
        // The copies have even lengths from 10 to 264 bytes.
        let part = if (265..300).contains(&rest) { rest / 4 * 2 } else { rest.min(264) };
        compressed.extend([7 << 5, (part - 9) as u8, 1]);
        rest -= part;
    }
    compressed.extend([0, 0xff]);
    let mut payload = vec![18, 1, 2, 0xc3, 0x80];
    payload.extend((compressed.len() as u32).to_be_bytes());
    payload.push(0x80);
    payload.extend((length as u32).to_be_bytes());
    payload.extend(compressed);
    payload.extend([9, 0]);
    payload.extend([0; 8]);
    payload
}

#[test]
fn a_packed_value_counts_as_what_it_becomes() {
    let mut data = Data::new(LEVEL_OF_DATA_BUDGETS);
    let restore = |count: usize| {
        let mut command = words("restore l 0");
        command.push(packed_numbers(count));
        command
    };
    data.must(&restore(50_000));
    assert_eq!(data.keyspace.get(0, b"l").unwrap().collection(0).unwrap().len(), 50_000);
    data.must(&words("del l"));
    let large = restore(20_000_000);
    assert!(large[3].len() < 500_000);
    data.refuses(&Command::Single(call(&large)), "a list of small numbers");
}

#[test]
fn zeros_that_fill_a_gap_count() {
    let mut data = Data::new(LEVEL_OF_DATA_BUDGETS);
    data.must(&words("setrange k 8000000 x"));
    let commands = (0..1_000).map(|key| call(&words(&format!("setrange {key} 8000000 x")))).collect();
    data.refuses(&transaction(commands), "many gaps");
}

/// After its first change, the budget cannot end a command that has no undo records. So its remaining work
/// must be small.
#[test]
fn no_command_does_much_more_than_its_budget_allows() {
    let mut data = Data::new(LEVEL_OF_DATA_BUDGETS);
    let pair = |item: usize| vec![number(item), number(item)];
    let commands = [
        ("lpop c 9000", "rpush c"),
        ("lpop c 190000", "rpush c"),
        ("ltrim c 8000 -1", "rpush c"),
        ("ltrim c 100 -100", "rpush c"),
        ("ltrim c 100000 -1", "rpush c"),
        ("lrem c 0 7", "rpush c"),
        ("linsert c before 100000 x", "rpush c"),
        ("spop c 90000", "sadd c"),
        ("spop c 400", "sadd c"),
        ("zpopmin c 90000", "zadd c"),
        ("zremrangebyrank c 0 90000", "zadd c"),
        ("zremrangebyscore c 5 400", "zadd c"),
        ("hdel c 1", "hset c"),
        ("del c", "hset c"),
        ("copy c d", "hset c"),
        ("rename c d", "hset c"),
    ];
    for (line, fill) in commands {
        data.must(&words("flushall"));
        data.fill(
            fill,
            100_000,
            |item| if fill.starts_with(['z', 'h']) { pair(item) } else { vec![number(item)] },
        );
        let (reply, charged) = data.run(&Command::Single(call(&words(line))));
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
        assert!(charged < WORK_MAX, "{line}: {charged}");
    }
}

/// A server of an older version, which may run in the same cluster, has no data budget.
#[test]
fn in_an_older_log_every_command_runs_to_its_end() {
    let mut data = Data::new(LEVEL_OF_DATA_BUDGETS - 1);
    let mut many = words("mset");
    many.extend((0..200_000).flat_map(|key| [number(key), b"value".to_vec()]));
    let (reply, charged) = data.run(&Command::Single(call(&many)));
    assert_eq!((reply, data.keyspace.keys()), (Reply::Ok, 200_000));
    assert!(charged > WORK_MAX / 2, "it is counted, too");
}

/// The reply would need as much memory as all values together.
#[test]
fn long_replies_count_although_they_share_their_values() {
    let mut data = Data::new(LEVEL_OF_DATA_BUDGETS);
    data.must(&vec![b"set".to_vec(), b"k".to_vec(), vec![b'x'; 8 << 20]]);
    let mut all = words("mget");
    all.extend(vec![b"k".to_vec(); 200]);
    let context = Context::new(LIMITS, 0, 1);
    let reply = data.keyspace.read(&Command::Single(call(&all)), &context);
    assert_eq!(reply, Reply::Error(ErrorText::TooMuchWork.into()));
}

/// A script keeps each collection that it replaces, so that it can be undone.
#[test]
fn a_command_that_stores_a_collection_is_charged_for_its_memory() {
    const MEMBERS: usize = 50;
    const MEMBER_BYTES: usize = 100_000;
    /// The memory that a script may use for each unit of work.
    const BYTES_FOR_WORK: u64 = 128;
    let member = |at: usize| [number(at), vec![b'-'; MEMBER_BYTES]].concat();
    let mut data = Data::new(LEVEL_OF_LARGE_COLLECTIONS);
    data.fill("sadd set", MEMBERS, |at| vec![member(at)]);
    data.fill("rpush list", MEMBERS, |at| vec![member(at)]);
    data.fill("geoadd places", MEMBERS, |at| vec![number(1), number(1), member(at)]);
    let lines = [
        "sunionstore d set",
        "sinterstore d set",
        "zunionstore d 1 set",
        "zdiffstore d 1 places",
        "zrangestore d places 0 -1",
        "sort list by nosort store d",
        "geosearchstore d places fromlonlat 1 1 byradius 1 km",
    ];
    let is_too_cheap = |line: &&str| {
        let (reply, work) = data.run(&Command::Single(call(&words(line))));
        assert_eq!(reply, Reply::count(MEMBERS), "{line}");
        work * BYTES_FOR_WORK < (MEMBERS * MEMBER_BYTES) as u64
    };
    assert_eq!(lines.into_iter().filter(is_too_cheap).collect::<Vec<_>>(), [""; 0]);
}
