//! The commands for scripts. A script runs as one command on every server. If the script exceeds its budget,
//! all of its changes are undone.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::sync::Arc;

use super::collection_commands::copy;
use super::{EVAL_RO, EVALSHA_RO, integer, is_word};
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::{
    LEVEL_OF_EXTENSIONS, LEVEL_OF_RELEASE, LEVEL_OF_REMEMBERED_SCRIPTS, LEVEL_OF_SCRIPT_SCOPES,
};
use crate::commands::scripts::inside::Data;
use crate::commands::scripts::run::{Given, Start, run};
use crate::commands::scripts::scope::WHOLE_GROUP;
use crate::databases::scripts::{SCRIPT_BYTES_MAX, Script, name_of, name_text, parse_name};
use crate::execution::edit::{Edit, edition_of};
use crate::execution::flags::Flags;
use crate::execution::spec::{Args, CommandResult, Keys, Spec};
use crate::execution::view::{Context, View};
use crate::values::reply::Reply;

/// Compiling one byte of a script costs as much as copying this number of bytes.
const COMPILED_COST: usize = 100;

const KEYS: Keys = Keys::NONE.counted_by(2);
const SYNTAX: &str = "script numkeys [key [key ...]] [arg [arg ...]]";
const SYNTAX_SHA: &str = "sha1 numkeys [key [key ...]] [arg [arg ...]]";

/// The flags of a command that runs a script or a function.
pub(super) const RUNS: Flags = Flags::RUNS_SCRIPT.and(Flags::STALE);

impl Spec {
    /// Marks this as a command about scripts or functions, which scripts cannot run themselves.
    pub(super) const fn scripting(self, since: &'static str) -> Self {
        self.group("scripting").since(since).level(LEVEL_OF_RELEASE).with(Flags::NOT_IN_SCRIPTS)
    }
}

pub(super) static COMMANDS: &[Spec] = &[
    Spec::write(230, "eval", -3, KEYS, |edit, args| {
        let given = split(edit.context, args)?;
        let script = edit.view().script_of(args[0])?;
        edit.remember(&script)?;
        run(Start::Script(&script), Data::Edit(edit), given)
    })
    .scripting("2.6.0")
    .with(RUNS.and(Flags::HAS_SCRIPT))
    .reads_as(EVAL_RO, |state, args| {
        args[0].starts_with(b"#!") && state.scripts().has_no_writes(&name_of(args[0]))
    })
    .about(SYNTAX, "Runs a script in Lua."),
    Spec::write(231, "evalsha", -3, KEYS, |edit, args| {
        let given = split(edit.context, args)?;
        let script = edit.view().known_script(args[0])?;
        edit.note_use(&script)?;
        run(Start::Script(&script), Data::Edit(edit), given)
    })
    .scripting("2.6.0")
    .with(RUNS)
    .reads_as(EVALSHA_RO, |state, args| {
        parse_name(args[0]).is_some_and(|name| state.scripts().has_no_writes(&name))
    })
    .about(SYNTAX_SHA, "Runs a script that the servers know."),
    Spec::read(EVAL_RO, "eval_ro", -3, KEYS, |view, args| {
        let given = split(view.context, args)?;
        let script = view.script_of(args[0])?;
        run(Start::Script(&script), Data::View(view), given)
    })
    .scripting("7.0.0")
    .with(RUNS)
    .about(SYNTAX, "Runs a script that changes nothing."),
    Spec::read(EVALSHA_RO, "evalsha_ro", -3, KEYS, |view, args| {
        let given = split(view.context, args)?;
        let script = view.known_script(args[0])?;
        run(Start::Script(&script), Data::View(view), given)
    })
    .scripting("7.0.0")
    .with(RUNS)
    .about(SYNTAX_SHA, "Runs a script that the servers know and that changes nothing."),
    Spec::write(234, "script|load", 3, Keys::NONE, load)
        .scripting("2.6.0")
        .with(Flags::GROWS.and(Flags::STALE).and(Flags::NOT_PAUSED))
        .about("script", "Stores a script on all servers, without running it."),
    Spec::read(235, "script|exists", -3, Keys::NONE, exists)
        .scripting("2.6.0")
        .about("sha1 [sha1 ...]", "Returns which scripts the servers know."),
    Spec::read(305, "script|show", 3, Keys::NONE, show)
        .scripting("valkey 8.0.0")
        .level(LEVEL_OF_EXTENSIONS)
        .with(Flags::STALE)
        .about("sha1", "Returns the text of a script."),
    Spec::write(236, "script|flush", -2, Keys::NONE, flush)
        .scripting("2.6.0")
        .with(Flags::NOT_PAUSED)
        .about("[ASYNC | SYNC]", "Forgets all scripts."),
    Spec::write(298, "script|remember", 3, Keys::NONE, |edit, args| {
        let script = edit.view().script_of(args[0])?;
        edit.check_memory()?;
        edit.remember(&script)?;
        Ok(Reply::Ok)
    })
    .scripting("quorate 0.3.0")
    .level(LEVEL_OF_REMEMBERED_SCRIPTS)
    .with(Flags::GROWS.and(Flags::STALE).and(Flags::UNNUMBERED))
    .about("script", "Keeps a script for as long as EVAL would, without running it."),
];

/// Splits the arguments after the script into keys and other arguments.
pub(super) fn split<'a>(context: &Context, args: &'a Args<'a>) -> Result<Given<'a>, CommandError> {
    let is_for_whole_group = is_word(args[1], WHOLE_GROUP) && context.has_level(LEVEL_OF_SCRIPT_SCOPES);
    let count = if is_for_whole_group { 0 } else { integer(args[1])? };
    let count = usize::try_from(count).map_err(|_| CommandError::from(ErrorText::NegativeKeyCount))?;
    let (keys, arguments) = args[2..].split_at_checked(count).ok_or(ErrorText::TooManyKeys)?;
    Ok(Given { keys, arguments, is_for_whole_group })
}

fn load(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let script = edit.view().script_of(args[0])?;
    if let Err(error) = script.compiled(edition_of(edit.context)) {
        return Ok(Reply::other_error(format!("ERR {error}")));
    }
    let name = name_text(&script.name);
    edit.load_script(script)?;
    Ok(Reply::bytes(name.as_bytes()))
}

fn exists(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let scripts = view.state()?.scripts();
    let is_known = |name: &&[u8]| parse_name(name).is_some_and(|name| scripts.get(&name).is_some());
    Ok(Reply::Array(args.iter().map(|name| Reply::Integer(is_known(name).into())).collect()))
}

fn show(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    copy(view.context, view.known_script(args[0])?.text())
}

fn flush(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    match args {
        [] => {}
        [mode] if is_word(mode, "async") || is_word(mode, "sync") => {}
        _ => return Err(ErrorText::ScriptFlush.into()),
    }
    edit.forget_scripts()?;
    Ok(Reply::Ok)
}

impl View<'_> {
    /// The script with this text.
    fn script_of(&self, text: &[u8]) -> Result<Arc<Script>, CommandError> {
        let (bytes, limit) = (text.len() as u64, SCRIPT_BYTES_MAX);
        if bytes > limit {
            return Err(CommandError::ScriptTooLarge { bytes, limit });
        }
        // Every server charges for compiling, even if it has compiled the script already.
        self.context.charge_bytes(COMPILED_COST * text.len())?;
        if !self.context.data_budget().charge(bytes, 0) {
            return Err(ErrorText::TooMuchWork.into());
        }
        let (scripts, name) = (self.state()?.scripts(), name_of(text));
        Ok(scripts.get(&name).cloned().unwrap_or_else(|| Arc::new(Script::new(name, text))))
    }

    fn known_script(&self, name: &[u8]) -> Result<Arc<Script>, CommandError> {
        let scripts = self.state()?.scripts();
        let script = parse_name(name).and_then(|name| scripts.get(&name).cloned());
        script.ok_or(ErrorText::NoScript.into())
    }
}
