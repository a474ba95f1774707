//! A keyspace with the limits of a cluster.

use std::sync::Arc;

use quorate_keyspace::command::{Call, Transaction};
use quorate_keyspace::levels::LEVEL_MAX;
use quorate_keyspace::long_strings::VALUE_BYTES_MAX;
use quorate_keyspace::scripts::Scripts;
use quorate_keyspace::spec::Args;
use quorate_keyspace::{Command, Context, Keyspace, Limits, Patterns, Permissions, Reply, Spec};

use crate::measure::{Cost, measure};

pub(crate) const LIMITS: Limits =
    Limits { key_bytes_max: 64 << 10, value_bytes_max: VALUE_BYTES_MAX, memory_bytes_max: 0, other_bytes: 0 };
/// Characters of a reply that are shown.
const SHOWN: usize = 100;

/// A name, and a function that prepares data and returns the command to measure.
pub(crate) struct Case(pub(crate) &'static str, pub(crate) fn(&mut Store) -> Command);

/// A keyspace, with the permissions under which its commands run.
#[derive(Clone)]
pub(crate) struct Store {
    pub(crate) keyspace: Keyspace,
    /// The keys that scripts may use.
    pub(crate) keys: Option<Arc<KeysLike>>,
    /// The commands are reads outside of the log, which have a larger budget.
    pub(crate) is_outside_log: bool,
}

impl Store {
    pub(crate) fn new() -> Self {
        let mut keyspace = Keyspace::new(7);
        keyspace.set_level(LEVEL_MAX);
        Self { keyspace, keys: None, is_outside_log: false }
    }

    /// With many libraries of one function each, as a snapshot has them. Loading one after the other would
    /// take too long.
    pub(crate) fn load_libraries(&mut self, count: u32) {
        let library = |number: u32| {
            let text = format!("#!lua name=l{number}\nredis.register_function('f{number}', function() end)");
            [&u64::MAX.to_le_bytes()[..], &(text.len() as u32).to_le_bytes(), text.as_bytes()].concat()
        };
        let scripts = Scripts::parse(&(0..count).flat_map(library).collect::<Vec<u8>>()).unwrap();
        self.keyspace = self.keyspace.clone().with_scripts(Arc::new(scripts));
    }

    fn context(&self) -> Context {
        let permissions = self.keys.clone().map(|keys| keys as Arc<dyn Permissions>);
        let context = Context::new(LIMITS, 1_700_000_000_000, 1).permitted(permissions);
        if self.is_outside_log { context.in_group_at(LEVEL_MAX) } else { context.at_level(LEVEL_MAX) }
    }

    /// Runs a command that prepares data.
    pub(crate) fn run(&mut self, words: &[impl AsRef<[u8]>]) -> Reply {
        self.run_command(&command(words))
    }

    pub(crate) fn run_command(&mut self, command: &Command) -> Reply {
        let reply = self.apply(command, &self.context());
        assert!(!matches!(reply, Reply::Error(_) | Reply::OtherError(_)), "{}", shown(&reply));
        reply
    }

    fn apply(&mut self, command: &Command, context: &Context) -> Reply {
        if command.is_write() {
            self.keyspace.write(command, context)
        } else {
            self.keyspace.read(command, context)
        }
    }

    /// Runs a command and measures it, with the check before it and the end of its reply.
    pub(crate) fn cost(&mut self, command: &Command) -> Cost {
        let (before, context) = (self.context(), self.context());
        let ((checked, reply), time, memory) = measure(|| {
            let checked = command.calls().iter().try_for_each(|call| Keyspace::check(call, &before));
            (checked, self.apply(command, &context))
        });
        let text = checked.map_or_else(|error| format!("refused: {error}"), |()| shown(&reply));
        // A connection must hold the reply, too.
        let memory = memory + reply.value_bytes() as u64;
        let ((), freed, _) = measure(|| drop(reply));
        Cost { time: time + freed, memory, work: context.done(), reply: text, end: None }
    }
}

/// A user who may use the keys that match one of these patterns, which are compared as those of real users.
#[derive(Debug)]
pub(crate) struct KeysLike(Patterns);

impl KeysLike {
    pub(crate) fn of(patterns: &[String]) -> Arc<Self> {
        Arc::new(Self(Patterns::of(patterns.iter().map(|it| (it.as_bytes(), 1)))))
    }

    pub(crate) fn one() -> Arc<Self> {
        Self::of(&["*:app".to_owned()])
    }

    /// As many as a user can have. Some of them allow most keys, but only at their end.
    pub(crate) fn many() -> Arc<Self> {
        let patterns = (0..3_800).map(|number| format!("*{number:x}?"));
        Self::of(&patterns.chain(["*".to_owned()]).collect::<Vec<_>>())
    }
}

impl Permissions for KeysLike {
    fn allows_keys(&self, _: &Spec, _: &Args<'_>, _: u8, _: &[(&[u8], quorate_keyspace::Access)]) -> bool {
        false
    }

    fn missing(&self, spec: &Spec, arguments: &Args<'_>, _: u8, _: u16) -> Option<&'static str> {
        let mut may_use = self.0.matcher();
        (!spec.keys_in(arguments).all(|key| may_use(key, 0))).then_some("may not use this key")
    }

    fn cost_ns(&self, spec: &Spec, arguments: &Args<'_>) -> u64 {
        let cost = |key: &&[u8]| Patterns::cost_ns(self.0.characters(), key.len());
        150 + spec.keys_in(arguments).map(|key| 30 + cost(key)).sum::<u64>()
    }
}

fn shown(reply: &Reply) -> String {
    let text = if let Reply::Value(value) = reply {
        format!("{} bytes", value.len())
    } else if let Reply::Array(items) = reply {
        format!("{} items", items.len())
    } else if let Reply::Encoded(list) = reply {
        format!("{} items", list.count())
    } else if let Reply::Error(error) = reply {
        error.to_string()
    } else if let Reply::OtherError(error) = reply {
        String::from_utf8_lossy(error).into_owned()
    } else {
        format!("{reply:?}")
    };
    text.chars().take(SHOWN).map(|letter| if letter.is_control() { ' ' } else { letter }).collect()
}

/// A command from its words.
pub(crate) fn command(words: &[impl AsRef<[u8]>]) -> Command {
    let words: Vec<&[u8]> = words.iter().map(AsRef::as_ref).collect();
    Command::of(&words).unwrap()
}

/// The words of a command with many arguments.
pub(crate) fn words(first: &[&str], rest: impl IntoIterator<Item = String>) -> Vec<String> {
    first.iter().map(|word| (*word).to_owned()).chain(rest).collect()
}

/// A script without keys.
pub(crate) fn script(text: &str) -> Command {
    command(&["eval", text, "0"])
}

/// All commands of a transaction.
pub(crate) fn transaction(commands: impl IntoIterator<Item = Command>) -> Command {
    let commands: Vec<Call> = commands.into_iter().flat_map(|command| command.calls().to_vec()).collect();
    Command::Transaction(Box::new(Transaction { watched: Vec::new(), commands }))
}

/// The commands that the `drain` of `BullMQ` runs for each job.
pub(crate) const DRAIN: &str = "for _, id in ipairs(redis.call('lrange', 'k', 0, -1)) do \
    local job = 'bull:mail:' .. id redis.call('hget', job, 'parentKey') redis.call('hget', job, 'deid') \
    redis.call('del', job, job .. ':logs', job .. ':dependencies', job .. ':processed', job .. ':failed', \
    job .. ':unsuccessful') end";

/// The list `k` with the ids of jobs, and a hash for each job.
pub(crate) fn fill_jobs(store: &mut Store, count: usize) {
    const ADD: &str =
        "redis.call('rpush', 'k', i) redis.call('hset', 'bull:mail:' .. i, 'name', 'send', 'data', '{}')";
    for first in (1..=count).step_by(25_000) {
        store.run_command(&script(&format!("for i = {first}, {} do {ADD} end", count.min(first + 24_999))));
    }
}

/// Copies of 264 bytes that begin at the byte before, in the compressed form of Redis.
const COPY: [u8; 3] = [0xe0, 255, 0];
const COPIED: usize = 264;

fn length(length: usize) -> Vec<u8> {
    [&[0x80][..], &(length as u32).to_be_bytes()].concat()
}

/// A payload for `RESTORE` with a string that takes this many bytes in its compressed form.
pub(crate) fn compressed(bytes: usize) -> Vec<u8> {
    let copies = bytes / COPY.len();
    let text = [&[0, b'a'][..], &COPY.repeat(copies)].concat();
    // Neither a version nor a checksum.
    [&[0, 0xc3][..], &length(text.len()), &length(1 + copies * COPIED), &text, &[0; 10]].concat()
}

/// A payload for `RESTORE` with a list of small numbers that takes this many bytes in its compressed form.
pub(crate) fn compressed_list(bytes: usize) -> Vec<u8> {
    let copies = bytes / COPY.len();
    let whole = 6 + 2 + copies * COPIED + 1;
    let mut pack = vec![7];
    pack.extend_from_slice(&(whole as u32).to_le_bytes());
    pack.extend_from_slice(&[0xff, 0xff, 1, 1]);
    pack.extend(COPY.repeat(copies));
    pack.extend_from_slice(&[0, 0xff]);
    [&[18, 1, 2, 0xc3][..], &length(pack.len()), &length(whole), &pack, &[0; 10]].concat()
}

/// A stream without entries that remembers what producers have sent, as Redis 8.6 writes it.
pub(crate) fn sent_ids(count: usize) -> Vec<u8> {
    // No entries, no groups; ids are remembered for 100 seconds, and 10,000 of each producer.
    let head = [&[26][..], &[0; 10], &length(100), &length(10_000), &[1, 1, b'p'], &length(count)].concat();
    let ids = (0..count as u32).flat_map(|number| {
        let given = number.to_be_bytes();
        // The id that the producer gave, and that of the entry.
        [&[4], &given[..], &[0x80], &given, &[1]].concat()
    });
    // Two counts, the version, and no checksum.
    head.into_iter().chain(ids).chain([0, 0, 13, 0, 0, 0, 0, 0, 0, 0, 0, 0]).collect()
}
