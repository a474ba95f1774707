//! Runs the commands that a script calls with `redis.call`, and charges for them.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use quorate_lua::{Host, Left, Stopped};
use quorate_resp::parse_integer;

use super::replies::{cost_ns, reply_for_script};
use super::run::{self, left_of};
use super::scope::Scope;
use super::trace;
use crate::basics::arguments::is_word;
use crate::basics::costs::{charge_for, charged};
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::DATABASES;
use crate::cluster::levels::{LEVEL_OF_BOUNDED_GROWTH, LEVEL_OF_REAL_WORK, LEVEL_OF_SCRIPT_SCOPES};
use crate::commands;
use crate::databases::database_set::DatabaseSet;
use crate::databases::scripts::interpreter::STEPS_PER_WORK;
use crate::execution::edit::Edit;
use crate::execution::flags::Flags;
use crate::execution::run::check_keys;
use crate::execution::spec::{Args, CommandResult, Function, Keys, Spec};
use crate::execution::view::{Context, View};
use crate::values::reply::Reply;

const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";
/// The bytes of arguments and replies are charged this many times, because they are copied. A reply is copied
/// twice before the script has it. A value in the arguments is stored, and the old value is kept for undoing
/// the script.
const COPIES: usize = 3;
/// The estimated overhead of a command in a script: finding the command, its reply, and its undo records.
const WRITE_WORK: u64 = 30;
const READ_WORK: u64 = 6;

/// The number of bytes of arguments that cost one unit of work (`WORK_NS`). The bytes are charged even if the
/// command is refused.
const BYTES_PER_WORK: usize = 100;
/// From [`LEVEL_OF_REAL_WORK`] on: the costs of finding a command, of each of its words, and of the text of
/// an error.
const CALL_NS: u64 = 250;
const WORD_NS: u64 = 50;
const ERROR_NS: u64 = 500;

/// The access that a script has to the data.
pub(crate) enum Data<'a, 'b> {
    /// The script may change keys.
    Edit(&'a mut Edit<'b>),
    /// The script only reads.
    View(&'a View<'b>),
}

/// Commands without keys that scripts may run. The server defines its own versions for clients.
static WITHOUT_DATA: [Spec; 4] = [
    Spec::read(0, "ping", -1, Keys::NONE, |_, args| match args {
        [] => Ok(Reply::Status("PONG")),
        [text] => Ok(Reply::bytes(text)),
        _ => Err(ErrorText::Syntax.into()),
    })
    .group("connection"),
    Spec::read(0, "echo", 2, Keys::NONE, |_, args| Ok(Reply::bytes(args[0]))).group("connection"),
    Spec::read(0, "time", 1, Keys::NONE, |view, _| {
        let now_ms = view.context.clock_ms;
        let texts = [now_ms / 1_000, now_ms % 1_000 * 1_000].map(|number| number.to_string());
        Ok(Reply::Array(texts.map(|text| Reply::bytes(text.as_bytes())).into()))
    }),
    SELECT,
];
/// Commands about the connection, the server or the cluster, which scripts may not run. The server defines
/// them, so this crate knows only their names.
const NOT_FOR_SCRIPTS: &[&str] = &[
    "acl",
    "auth",
    "backup",
    "bgsave",
    "client",
    "command",
    "config",
    "discard",
    "exec",
    "hello",
    "history",
    "info",
    "lastsave",
    "log",
    "members",
    "multi",
    "once",
    "psubscribe",
    "pubsub",
    "punsubscribe",
    "quit",
    "reset",
    "role",
    "servers",
    "session",
    "slowlog",
    "ssubscribe",
    "subscribe",
    "sunsubscribe",
    "unsubscribe",
    "unwatch",
    "wait",
    "waitaof",
];
/// More commands that scripts may not run. Below format level 10, the error calls them unknown.
const ALSO_NOT_FOR_SCRIPTS: &[&str] = &["import", "latency", "lolwut", "module", "monitor"];
/// More commands that scripts may not run. Below [`LEVEL_OF_REAL_WORK`], the error calls them unknown.
const NEWEST_NOT_FOR_SCRIPTS: &[&str] = &["group"];
/// Blocking commands that scripts may not run below format level 10.
const NOT_FOR_OLD_SCRIPTS: &[&str] = &["blpop", "brpop", "blmove", "brpoplpush", "bzpopmin", "bzpopmax"];
/// `SELECT`, which chooses the database for the rest of the script.
const SELECT: Spec = Spec::read(0, "select", 2, Keys::NONE, |_, args| match database(args[0]) {
    Some(_) => Ok(Reply::Ok),
    None if parse_integer(args[0]).is_none() => Err(ErrorText::NotAnInteger.into()),
    None => Err(ErrorText::DatabaseOutOfRange.into()),
})
.names_databases(DatabaseSet::named)
.group("connection");

/// Whether this word, in lower case, begins a command that the server answers itself.
pub fn is_for_server(name: &[u8]) -> bool {
    // Commands with subcommands, of which only some are commands on keys.
    const CONTAINERS: &[&str] = &["function", "memory", "object", "script", "xgroup", "xinfo"];
    let lists = [NOT_FOR_SCRIPTS, ALSO_NOT_FOR_SCRIPTS, NEWEST_NOT_FOR_SCRIPTS, CONTAINERS];
    let mut names = lists.into_iter().flatten().copied().chain(WITHOUT_DATA.iter().map(|spec| spec.name));
    names.any(|known| known.as_bytes() == name)
}

fn database(argument: &[u8]) -> Option<u8> {
    parse_integer(argument)
        .and_then(|number| u8::try_from(number).ok())
        .filter(|number| usize::from(*number) < DATABASES)
}

/// The host of a running script: its data, its database and its permissions.
pub(super) struct Inside<'a, 'b> {
    pub(super) data: Data<'a, 'b>,
    pub(super) context: &'b Context,
    pub(super) database: u8,
    pub(super) scope: Scope<'a>,
    pub(super) is_read_only: bool,
    /// Commands run although the memory is full: the script has the flag `allow-oom`, or has already changed
    /// something.
    pub(super) may_grow: bool,
    /// The `OOM` error that has stopped the script.
    pub(super) refusal: Option<CommandError>,
    /// The budget that the script had left when its work was last charged.
    pub(super) left: Left,
}

impl Inside<'_, '_> {
    /// Charges the command that runs the script, such as `EVAL`, for the steps of the script since the last
    /// charge.
    pub(super) fn count(&mut self, left: Left) -> Result<(), CommandError> {
        let before = std::mem::replace(&mut self.left, left);
        self.context.charge((before.steps - left.steps).div_ceil(STEPS_PER_WORK))?;
        charged(run::charge_for(self.context, before, left))
    }

    /// Charges for the words of a command by their length, because permissions are patterns that are compared
    /// with whole keys.
    fn charge_for_words(&self, words: &Args<'_>) -> Result<(), CommandError> {
        let bytes: usize = words.iter().map(|word| word.len()).sum();
        charged(if self.context.has_level(LEVEL_OF_REAL_WORK) {
            charge_for(CALL_NS + words.len() as u64 * WORD_NS, bytes)
        } else {
            self.context.data_budget().charge(1 + (bytes / BYTES_PER_WORK) as u64, 0)
        })
    }

    /// Converts an error into a reply that the script can catch. Fails instead if the error undoes the
    /// script.
    fn error(&mut self, error: CommandError) -> Result<quorate_lua::Reply, CommandError> {
        // `OOM` tells a client that nothing has changed, so the earlier writes of the script must not stay.
        if error.lacks_room() && self.may_grow && self.context.has_level(LEVEL_OF_BOUNDED_GROWTH) {
            self.refusal = Some(error);
        }
        if error.undoes() || self.refusal.is_some() {
            return Err(error);
        }
        self.context.charge_ns(ERROR_NS)?;
        Ok(quorate_lua::Reply::Error(error.to_string().into_bytes()))
    }

    fn run(&mut self, words: &Args<'_>, protocol: u8) -> Result<quorate_lua::Reply, CommandError> {
        let error = |text: &str| Ok(quorate_lua::Reply::Error(text.as_bytes().to_vec()));
        // Even a command that is refused is charged, because checking its permissions takes work.
        self.charge_for_words(words)?;
        let Some(spec) = find(words).filter(|spec| self.context.knows(spec)) else {
            let also = if self.context.is_corrected() { ALSO_NOT_FOR_SCRIPTS } else { &[] };
            let newest =
                if self.context.has_level(LEVEL_OF_REAL_WORK) { NEWEST_NOT_FOR_SCRIPTS } else { &[] };
            let is_known =
                NOT_FOR_SCRIPTS.iter().chain(also).chain(newest).any(|name| is_word(words[0], name));
            return error(if is_known {
                NOT_ALLOWED
            } else {
                "ERR Unknown Redis command called from script"
            });
        };
        let arguments = &words[spec.names()..];
        if !self.context.takes(spec, arguments.len()) {
            return error("ERR Wrong number of args calling Redis command from script");
        }
        let is_too_new = || !self.context.is_corrected() && NOT_FOR_OLD_SCRIPTS.contains(&spec.name);
        if spec.has(Flags::NOT_IN_SCRIPTS) || is_too_new() {
            return error(NOT_ALLOWED);
        }
        if self.is_read_only && spec.is_write() {
            return error("ERR Write commands are not allowed from read-only scripts.");
        }
        if let Some(missing) = self.context.missing_permission(spec, arguments, self.database)? {
            return error(&format!("ERR The user executing the script {missing}"));
        }
        // A client has to send each argument, but a script can repeat a long argument for free, so the bytes
        // are charged.
        let bytes: usize = arguments.iter().map(|argument| argument.len()).sum();
        self.context.charge(if spec.is_write() { WRITE_WORK } else { READ_WORK })?;
        self.context.charge_bytes(COPIES * bytes)?;
        let reply = self.run_command(spec, arguments)?;
        self.context.charge_bytes(COPIES * reply.value_bytes())?;
        self.context.charge_ns(cost_ns(&reply))?;
        Ok(reply_for_script(reply, protocol))
    }

    /// Fails if the command would silently miss the keys of other groups. An import is exempt, because it
    /// sends its commands to each group itself.
    fn check_scope(&self, spec: &Spec, arguments: &Args<'_>) -> Result<(), CommandError> {
        if self.scope.allows(spec, self.database, arguments) {
            return Ok(());
        }
        let placement = match &self.data {
            Data::Edit(edit) => edit.view().state()?.placement(),
            Data::View(view) => view.state()?.placement(),
        };
        let is_whole = !placement.sharding().spreads(self.database) && !spec.has(Flags::ALL_DATABASES);
        sabotage!(check_scope());
        let is_exempt = self.context.is_import() || !self.context.has_level(LEVEL_OF_SCRIPT_SCOPES);
        if placement.is_alone() || is_whole || is_exempt {
            return Ok(());
        }
        self.context.touched.refuse(ErrorText::ScriptSeesOneGroup.into())
    }

    fn run_command(&mut self, spec: &'static Spec, arguments: &Args<'_>) -> CommandResult {
        check_keys(spec, arguments, self.context)?;
        self.check_scope(spec, arguments)?;
        trace::note(self.database, spec, arguments);
        let result = match (&mut self.data, spec.run) {
            (Data::Edit(edit), Function::Write(run)) => {
                if !self.may_grow {
                    edit.check_memory_for(spec, self.database)?;
                }
                self.may_grow = true;
                edit.check_import(spec, self.database)?;
                edit.begin(spec, self.database);
                run(edit, arguments)
            }
            (Data::Edit(edit), Function::Read(run)) => {
                edit.database = self.database;
                run(&edit.view(), arguments)
            }
            (Data::View(view), Function::Read(run)) => run(&view.of_database(self.database), arguments),
            (Data::View(_), Function::Write(_)) | (_, Function::Server) => unreachable!("refused before"),
        };
        let result = self.context.checked(result);
        if spec.name == "select" && result.is_ok() {
            self.database = database(arguments[0]).unwrap_or(self.database);
        }
        result
    }
}

impl Host for Inside<'_, '_> {
    fn call(
        &mut self,
        words: &[&[u8]],
        protocol: u8,
        left: &mut Left,
    ) -> Result<quorate_lua::Reply, Stopped> {
        let result = self.count(*left).and_then(|()| self.run(words, protocol));
        let result = result.or_else(|error| self.error(error));
        let now = left_of(self.context);
        self.left = Left { steps: self.left.steps.min(now.steps), ..now };
        *left = self.left;
        result.map_err(|_| Stopped::Host)
    }

    fn is_allowed(&mut self, words: &[&[u8]]) -> Option<bool> {
        if self.charge_for_words(words).is_err() {
            // The budget is exhausted, so the script ends when its work is next charged.
            return Some(false);
        }
        let spec = find(words).filter(|spec| self.context.knows(spec))?;
        let arguments = &words[spec.names()..];
        // With too few arguments, the keys of the command are unknown.
        let may_run = || {
            self.context.takes(spec, arguments.len())
                && self.context.missing_permission(spec, arguments, self.database) == Ok(None)
        };
        Some(!self.context.is_restricted() || may_run())
    }
}

fn find(words: &Args<'_>) -> Option<&'static Spec> {
    let name = words[0];
    let own = || WITHOUT_DATA.iter().find(|spec| is_word(name, spec.name));
    commands::find(words).or_else(own).filter(|spec| spec.names() == 1 || !name.contains(&b'|'))
}
