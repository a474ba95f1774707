//! One row of the command table. Everything that Quorate knows about a command is in its row: how it is
//! found, checked, logged, documented and run.

use quorate_resp::parse_integer;

pub use crate::basics::arguments::Args;
use crate::basics::arguments::is_word;
use crate::basics::error::CommandError;
use crate::cluster::levels::{LEVEL_OF_EXTENSIONS, LEVEL_OF_RELEASE};
use crate::databases::database_set::DatabaseSet;
use crate::databases::keyspace::Keyspace;
use crate::databases::news::Route;
use crate::execution::categories::Categories;
use crate::execution::edit::Edit;
use crate::execution::feed::Feed;
use crate::execution::flags::Flags;
use crate::execution::view::View;
use crate::values::collection::Kind;
use crate::values::reply::Reply;

/// The result of the function of a command.
pub type CommandResult = Result<Reply, CommandError>;

/// The function of a command.
#[derive(Clone, Copy)]
pub enum Function {
    /// Changes nothing, so it needs no log entry.
    Read(fn(&View<'_>, &Args<'_>) -> CommandResult),
    /// Goes through the log. Every server runs it.
    Write(fn(&mut Edit<'_>, &Args<'_>) -> CommandResult),
    /// The server answers the command without this crate. Such a command is never in the log or in a script.
    Server,
}

/// Which arguments are keys, as in Redis: first, last (negative: counted from the end) and step. The name of
/// the command is argument 0, and that of a subcommand argument 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keys {
    /// The first key; 0 = there are no keys.
    pub first: usize,
    /// The last key.
    pub last: isize,
    /// The distance between keys.
    pub step: usize,
    /// The argument that gives the number of further keys, which follow it at the distance `step`; 0 = there
    /// is no such argument.
    pub counted_by: usize,
    /// Further keys follow the word `STREAMS`, which is this argument or a later one; 0 = there is no such
    /// word. The keys are followed by one id each.
    pub after_streams: usize,
}

impl Keys {
    pub(crate) const fn range(first: usize, last: isize, step: usize) -> Self {
        Self { first, last, step, counted_by: 0, after_streams: 0 }
    }

    /// Adds counted keys: the argument at index `argument` gives their number, and the keys follow that
    /// argument.
    pub(crate) const fn counted_by(self, argument: usize) -> Self {
        Self { counted_by: argument, ..self }
    }

    /// The keys of `XREAD` and `XREADGROUP`.
    pub(crate) const fn after_streams(argument: usize) -> Self {
        Self { after_streams: argument, ..Self::NONE }
    }

    /// No keys.
    pub const NONE: Self = Self::range(0, 0, 0);
    /// The first argument.
    pub const FIRST: Self = Self::range(1, 1, 1);
    /// All arguments.
    pub const ALL: Self = Self::range(1, -1, 1);
}

/// The permissions that a command needs for a key. If the command neither reads nor writes the value, as with
/// `EXISTS`, any permission for the key is enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Access {
    /// The reply depends on the value.
    pub reads: bool,
    /// The value can change.
    pub writes: bool,
    /// The key is a prefix, and stands for all keys that begin with it.
    pub begins: bool,
}

impl Access {
    /// The command neither reads nor changes the value.
    pub const NONE: Self = Self { reads: false, writes: false, begins: false };
    /// The command reads the value.
    pub const READ: Self = Self { reads: true, ..Self::NONE };
    /// The command changes the value.
    pub const WRITE: Self = Self { writes: true, ..Self::NONE };
    /// The command reads and changes the value.
    pub const BOTH: Self = Self { reads: true, ..Self::WRITE };
}

/// The access that a command with these arguments needs to its first key, and to all other keys.
type AccessOf = fn(&Args<'_>) -> [Access; 2];

/// The keys that follow options, such as `STORE`, and the access that the command needs to them.
type OtherKeys = for<'a> fn(&'a Args<'a>) -> Vec<(&'a [u8], Access)>;

/// The number of the read-only form of a command, and a test whether these arguments change nothing.
type ReadForm = (u16, fn(&Keyspace, &Args<'_>) -> bool);

/// The command changes its keys, and its reply does not depend on their values.
pub(crate) const WRITES: AccessOf = |_| [Access::WRITE; 2];
/// The reply of the command does not depend on values.
pub(crate) const TOUCHES: AccessOf = |_| [Access::NONE; 2];

/// The number of names in `name` or `container|name`.
const fn count_names(name: &str) -> u8 {
    let mut rest = name.as_bytes();
    while let [first, more @ ..] = rest {
        if *first == b'|' {
            return 2;
        }
        rest = more;
    }
    1
}

/// A row of the command table.
#[derive(Clone, Copy)]
pub struct Spec {
    /// Identifies the command in the log. The number never changes, and is never reused. 0 = the command is
    /// never in the log.
    pub number: u16,
    /// The name in lower case; for a subcommand `container|name`.
    pub name: &'static str,
    /// The number of arguments, including the names of the command and its subcommand. A negative number is a
    /// minimum.
    pub arity: i32,
    /// Which arguments are keys.
    pub keys: Keys,
    /// The group in the documentation: `string`, `hash`, `generic`.
    pub group: &'static str,
    /// The first version of Redis, or of Quorate, with this command.
    pub since: &'static str,
    /// One sentence that says what the command does.
    pub summary: &'static str,
    /// The arguments in the notation of the Redis documentation.
    pub syntax: &'static str,
    /// How the servers treat the command.
    flags: Flags,
    /// The lowest format level whose log can contain the command.
    pub level: u16,
    /// If the command publishes a message: which subscribers get it. The first argument is then the channel.
    pub sends: Option<Route>,
    /// The name of the keyspace notification for the keys that the command changes.
    pub(crate) event: &'static str,
    /// For a blocking command: the type of collection for whose elements the client waits. The timeout is the
    /// last argument, or for streams the option `BLOCK`.
    pub waits_for: Option<Kind>,
    /// The access that the command needs to its keys.
    access: AccessOf,
    /// The access to the first key below [`LEVEL_OF_EXTENSIONS`], if an extension needs more.
    old_access: Option<AccessOf>,
    /// Further keys that the command accesses.
    pub other_keys: OtherKeys,
    /// The databases that the arguments name.
    pub(crate) named_databases: fn(&Args<'_>) -> DatabaseSet,
    /// The read-only form of the command, see [`Keyspace::as_read`].
    pub(crate) read_form: Option<ReadForm>,
    /// With more arguments than this, the command needs the format level [`LEVEL_OF_RELEASE`].
    first_arguments_max: usize,
    /// See [`Spec::names`].
    names: u8,
    /// The ACL categories besides those that follow from the other fields.
    also: Categories,
    /// The function that runs the command.
    pub run: Function,
}

impl Spec {
    pub(crate) const fn read(
        number: u16,
        name: &'static str,
        arity: i32,
        keys: Keys,
        run: fn(&View<'_>, &Args<'_>) -> CommandResult,
    ) -> Self {
        Self::new(number, name, arity, keys, Function::Read(run)).access(|_| [Access::READ; 2])
    }

    pub(crate) const fn write(
        number: u16,
        name: &'static str,
        arity: i32,
        keys: Keys,
        run: fn(&mut Edit<'_>, &Args<'_>) -> CommandResult,
    ) -> Self {
        Self::new(number, name, arity, keys, Function::Write(run))
    }

    /// A command that the server answers itself.
    pub const fn server(name: &'static str, arity: i32) -> Self {
        Self::new(0, name, arity, Keys::NONE, Function::Server)
    }

    const fn new(number: u16, name: &'static str, arity: i32, keys: Keys, run: Function) -> Self {
        Self {
            number,
            name,
            arity,
            keys,
            group: "generic",
            since: "1.0.0",
            summary: "",
            syntax: "",
            flags: Flags::NONE,
            level: 1,
            sends: None,
            event: name,
            waits_for: None,
            access: |_| [Access::BOTH; 2],
            old_access: None,
            other_keys: |_| Vec::new(),
            named_databases: |_| DatabaseSet::NONE,
            read_form: None,
            first_arguments_max: usize::MAX,
            names: count_names(name),
            also: Categories::NONE,
            run,
        }
    }

    /// Sets the group in the documentation.
    pub const fn group(self, group: &'static str) -> Self {
        Self { group, ..self }
    }

    pub(crate) const fn keys(self, keys: Keys) -> Self {
        Self { keys, ..self }
    }

    /// Sets the first version with this command.
    pub const fn since(self, since: &'static str) -> Self {
        Self { since, ..self }
    }

    /// Sets the syntax of the arguments, and one sentence for the documentation.
    pub const fn about(self, syntax: &'static str, summary: &'static str) -> Self {
        Self { syntax, summary, ..self }
    }

    /// Adds flags.
    pub const fn with(self, flags: Flags) -> Self {
        Self { flags: self.flags.and(flags), ..self }
    }

    /// Adds [`Flags::GROWS`].
    pub(crate) const fn grows(self) -> Self {
        self.with(Flags::GROWS)
    }

    pub(crate) const fn level(self, level: u16) -> Self {
        Self { level, ..self }
    }

    /// Adds [`Flags::FAST`].
    pub(crate) const fn fast(self) -> Self {
        self.with(Flags::FAST)
    }

    pub(crate) const fn sends(self, route: Route) -> Self {
        Self { sends: Some(route), ..self }
    }

    pub(crate) const fn event(self, event: &'static str) -> Self {
        Self { event, ..self }
    }

    /// Makes this a blocking command that waits for an element of this type of collection.
    pub(crate) const fn waits(self, kind: Kind) -> Self {
        Self { waits_for: Some(kind), ..self }
    }

    /// Sets the access to the keys. By default, a read only reads, and a write both reads and writes.
    pub(crate) const fn access(self, access: AccessOf) -> Self {
        Self { access, ..self }
    }

    pub(crate) const fn old_access(self, access: AccessOf) -> Self {
        Self { old_access: Some(access), ..self }
    }

    pub(crate) const fn other_keys(self, other_keys: OtherKeys) -> Self {
        Self { other_keys, ..self }
    }

    /// Sets which databases the arguments name, as those of `SELECT` and `MOVE` do.
    pub const fn names_databases(self, named_databases: fn(&Args<'_>) -> DatabaseSet) -> Self {
        Self { named_databases, ..self }
    }

    /// Names the read-only form of the command, which runs without the log if `changes_nothing` holds.
    pub(crate) const fn reads_as(
        self,
        number: u16,
        changes_nothing: fn(&Keyspace, &Args<'_>) -> bool,
    ) -> Self {
        Self { read_form: Some((number, changes_nothing)), ..self }
    }

    /// Sets the most arguments that the command can have below the format level [`LEVEL_OF_RELEASE`].
    pub(crate) const fn first_arguments(self, first_arguments_max: usize) -> Self {
        Self { first_arguments_max, ..self }
    }

    /// Adds categories.
    pub const fn also(self, also: Categories) -> Self {
        Self { also, ..self }
    }

    /// Whether the command has one of these flags.
    pub fn has(&self, flags: Flags) -> bool {
        self.flags.overlaps(flags)
    }

    /// The categories by which users get the permission to run the command.
    pub fn categories(&self) -> Categories {
        if self.has(Flags::CONTAINER) {
            return Categories::SLOW;
        }
        let kind = match self.run {
            Function::Read(_) => Categories::READ,
            Function::Write(_) => Categories::WRITE,
            Function::Server => Categories::NONE,
        };
        let group = match self.group {
            "string" => Categories::STRING.and(kind),
            "bitmap" => Categories::BITMAP.and(kind),
            "hash" => Categories::HASH.and(kind),
            "set" => Categories::SET.and(kind),
            "sorted set" => Categories::SORTED_SET.and(kind),
            "list" => Categories::LIST.and(kind),
            "stream" => Categories::STREAM.and(kind),
            "json" => Categories::JSON.and(kind),
            "bloom" => Categories::BLOOM.and(kind),
            "search" => Categories::SEARCH.and(kind),
            // `SORT` works on elements, not on keys, so it is not in the keyspace category.
            "generic" if !self.also.overlaps(Categories::LIST) => Categories::KEYSPACE.and(kind),
            "transactions" => Categories::TRANSACTION,
            "pubsub" => Categories::PUBSUB,
            "scripting" => Categories::SCRIPTING,
            "connection" => Categories::CONNECTION,
            _ => kind,
        };
        let speed = if self.has(Flags::FAST) { Categories::FAST } else { Categories::SLOW };
        let admins = if self.has(Flags::ADMIN) { Categories::FOR_ADMINS } else { Categories::NONE };
        let waits = if self.is_blocking() { Categories::BLOCKING } else { Categories::NONE };
        group.and(speed).and(admins).and(waits).and(self.also)
    }

    /// The flags in the reply to `COMMAND`.
    pub fn flag_names(&self) -> Vec<&'static str> {
        let writes = self.categories().overlaps(Categories::WRITE);
        let reads = matches!(self.run, Function::Read(_));
        let (has_keys, is_refused) = (self.keys != Keys::NONE, self.has(Flags::NOT_IN_SCRIPTS));
        let all = [
            (writes, "write"),
            (self.sends.is_some(), "pubsub"),
            (reads && (has_keys || !is_refused), "readonly"),
            (writes && self.has(Flags::GROWS), "denyoom"),
            (self.has(Flags::ADMIN), "admin"),
            (is_refused && (!has_keys || self.runs_script()), "noscript"),
            (self.has(Flags::LOADING), "loading"),
            (self.has(Flags::STALE), "stale"),
            (self.runs_script(), "skip_monitor"),
            (self.runs_script(), "no_mandatory_keys"),
            (self.has(Flags::FAST), "fast"),
            (self.has(Flags::NO_LOGIN), "no_auth"),
            (self.keys.counted_by + self.keys.after_streams > 0, "movablekeys"),
            (self.is_blocking(), "blocking"),
        ];
        all.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| name).collect()
    }

    /// The keys among these arguments (which exclude the command's name), and what the command does with
    /// each.
    pub fn accesses<'a>(&self, arguments: &'a Args<'a>) -> impl Iterator<Item = (&'a [u8], Access)> {
        let [first, others] = (self.access)(arguments);
        let accesses = std::iter::once(first).chain(std::iter::repeat(others));
        self.keys_in(arguments).copied().zip(accesses)
    }

    /// All keys that the command accesses, including those of change feeds and options. This decides which
    /// permissions it needs.
    pub fn needs<'a>(&self, arguments: &'a Args<'a>) -> Vec<(&'a [u8], Access)> {
        let mut needs: Vec<(&[u8], Access)> = self.accesses(arguments).collect();
        if self.has(Flags::READS_FEEDS) {
            needs.iter_mut().for_each(|need| *need = Feed::of(need.0).map_or(*need, Feed::access));
        }
        needs.extend((self.other_keys)(arguments));
        needs
    }

    /// Like [`Spec::needs`], for a command in a log of this format level. An option that the level does not
    /// have must need no permission, because servers of an older version would decide differently.
    pub fn needs_at<'a>(&self, arguments: &'a Args<'a>, level: u16) -> Vec<(&'a [u8], Access)> {
        let mut needs = self.needs(arguments);
        if let (Some(old_access), Some((_, access))) = (self.old_access, needs.first_mut())
            && level < LEVEL_OF_EXTENSIONS
        {
            [*access, _] = old_access(arguments);
        }
        needs
    }

    /// The databases that the command uses with these arguments, if the client has selected `current`.
    pub fn databases(&self, current: u8, arguments: &Args<'_>) -> DatabaseSet {
        let of_key = |key: &&[u8]| DatabaseSet::of(Feed::of(key).map_or(current, |feed| feed.parts().0));
        let own = if self.has(Flags::ALL_DATABASES) {
            DatabaseSet::ALL
        } else if self.has(Flags::READS_FEEDS) {
            self.keys_in(arguments).map(of_key).fold(DatabaseSet::NONE, DatabaseSet::and)
        } else if self.keys != Keys::NONE || self.has(Flags::WHOLE_DATABASE.and(Flags::USES_INDEXES)) {
            DatabaseSet::of(current)
        } else {
            DatabaseSet::NONE
        };
        own.and((self.named_databases)(arguments))
    }

    /// The most access that the command needs to its first key and to all other keys, with any options.
    pub fn access_max(&self) -> [Access; 2] {
        // These dummy arguments need the most access: with them, `SET` also reads, and `BITFIELD` writes.
        (self.access)(&[b"", b"", b"get"])
    }

    /// Whether the command can make its client wait.
    pub fn is_blocking(&self) -> bool {
        self.waits_for.is_some()
    }

    /// Whether the command goes through the log.
    pub fn is_write(&self) -> bool {
        matches!(self.run, Function::Write(_))
    }

    /// Whether the command runs a script, which can call other commands.
    pub fn runs_script(&self) -> bool {
        self.has(Flags::RUNS_SCRIPT)
    }

    /// Whether the command can take much longer than other commands with arguments of the same size.
    pub fn can_be_long(&self) -> bool {
        !self.has(Flags::FAST.and(Flags::SHORT))
    }

    /// For a command that a proxy can divide by group: how many arguments belong to each key, including the
    /// key itself.
    pub fn words_per_key(&self) -> Option<usize> {
        self.has(Flags::DIVISIBLE).then_some(self.keys.step)
    }

    /// Whether the command can fail after it has changed something, and so always needs undo records.
    pub(crate) fn is_undone(&self) -> bool {
        // `XREADGROUP` reads one stream after the other, so it can fail after it has changed an earlier
        // stream.
        self.has(Flags::RUNS_SCRIPT.and(Flags::USES_INDEXES)) || self.keys.after_streams > 0
    }

    /// Whether the command goes through the log only with some arguments, see
    /// [`Keyspace::as_read`](crate::databases::keyspace::Keyspace::as_read).
    pub fn may_read(&self) -> bool {
        self.read_form.is_some()
    }

    /// The lowest format level whose log can contain the command with this number of arguments.
    pub(crate) fn level_of(&self, arguments: impl FnOnce() -> usize) -> u16 {
        let is_limited = self.first_arguments_max < usize::MAX;
        if is_limited && arguments() > self.first_arguments_max { LEVEL_OF_RELEASE } else { self.level }
    }

    /// How many arguments of [`Spec::arity`] are names: 2 for a subcommand.
    pub fn names(&self) -> usize {
        usize::from(self.names)
    }

    /// Whether this number of arguments is allowed, not counting the names of command and subcommand.
    pub fn takes(&self, arguments: usize) -> bool {
        self.takes_words(arguments + self.names())
    }

    /// Whether this number of arguments, including all names, is allowed.
    pub fn takes_words(&self, words: usize) -> bool {
        let words = i32::try_from(words).unwrap_or(i32::MAX);
        if self.arity >= 0 { words == self.arity } else { words >= -self.arity }
    }

    /// The keys among these arguments (which exclude the command's name).
    pub fn keys_in<'a, T: AsRef<[u8]>>(
        &self,
        arguments: &'a [T],
    ) -> impl Iterator<Item = &'a T> + use<'a, T> {
        let Keys { first, last, step, counted_by, after_streams } = self.keys;
        let step = step.max(1);
        let names = self.names();
        let count = arguments.len();
        let end = match usize::try_from(last) {
            Ok(last) => (last + 1).saturating_sub(names),
            Err(_) => (count + 1).saturating_sub(last.unsigned_abs()),
        };
        let range = if first == 0 { 0..0 } else { (first - names).min(count)..end.min(count) };
        let counted = match counted_by.checked_sub(names).and_then(|at| arguments.get(at..)) {
            Some([number, keys @ ..]) => {
                let number = parse_integer(number.as_ref()).and_then(|number| usize::try_from(number).ok());
                &keys[..number.unwrap_or(0).saturating_mul(step).min(keys.len())]
            }
            _ => &[],
        };
        let streams =
            after_streams.checked_sub(names).and_then(|from| arguments.get(from..)).and_then(|rest| {
                let word = rest.iter().position(|argument| is_word(argument.as_ref(), "streams"))?;
                let (_, streams) = rest.split_at(word + 1);
                Some(&streams[..streams.len() / 2])
            });
        let listed = arguments.get(range).unwrap_or_default().iter().step_by(step);
        listed.chain(counted.iter().step_by(step)).chain(streams.unwrap_or_default())
    }
}

impl std::fmt::Debug for Spec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

impl PartialEq for Spec {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl Eq for Spec {}
