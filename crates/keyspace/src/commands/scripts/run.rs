//! Runs scripts and functions.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::sync::Arc;

use quorate_lua::{Budget, Edition, Function, LIBRARY, Left, Outcome, Program, Stopped};

use super::inside::{Data, Inside};
use super::replies::reply_of;
use super::scope::Scope;
use crate::basics::error::ErrorText;
use crate::cluster::levels::{LEVEL_OF_DATA_BUDGETS, LEVEL_OF_REAL_WORK};
use crate::databases::scripts::interpreter::{BYTES_MAX, MACHINE, STEPS_PER_WORK};
use crate::databases::scripts::libraries::{Library, flags_of};
use crate::databases::scripts::{Flags, Script, name_text};
use crate::execution::edit::edition_of;
use crate::execution::spec::{Args, CommandResult};
use crate::execution::view::Context;
use crate::values::reply::Reply;

/// The script or function to run.
#[derive(Clone, Copy)]
pub(crate) enum Start<'a> {
    Script(&'a Script),
    Function(&'a Library, &'a Function),
}

impl Start<'_> {
    /// The program with its flags, or the error of the compiler.
    fn program(&self, edition: Edition) -> Result<(&Arc<Program>, Option<Flags>), &str> {
        match self {
            Self::Script(script) => {
                script.compiled(edition).map(|compiled| (&compiled.program, compiled.flags))
            }
            Self::Function(library, function) => {
                library.program().map(|program| (program, Some(flags_of(function))))
            }
        }
    }

    /// The end of an error text, which names the script and the line.
    fn place(&self, line: u32) -> String {
        match self {
            Self::Script(script) => {
                format!(" script: {}, on @user_script:{line}.", name_text(&script.name))
            }
            Self::Function(_, function) => {
                format!(" script: {}, on @{LIBRARY}:{line}.", String::from_utf8_lossy(&function.name))
            }
        }
    }
}

/// The keys and arguments that the caller gives to a script.
#[derive(Clone, Copy)]
pub(crate) struct Given<'a> {
    pub(crate) keys: &'a Args<'a>,
    pub(crate) arguments: &'a Args<'a>,
    /// The caller has sent [`WHOLE_GROUP`](super::scope::WHOLE_GROUP) in place of the number of keys.
    pub(crate) is_for_whole_group: bool,
}

impl<'a> Given<'a> {
    /// The scope of the script. `database` is the database in which the script begins.
    fn scope(self, database: u8) -> Scope<'a> {
        match self.keys.first() {
            None if self.is_for_whole_group => Scope::Group,
            Some(key) if database == 0 => Scope::SlotOf(key),
            Some(_) | None => Scope::Unnamed,
        }
    }
}

/// The budget that a script gets: steps for its instructions, and a data budget for access to its strings and
/// tables. Together, the two equal what is left of the command's budget. Below format level 10, the data
/// budget has no limit.
pub(crate) fn left_of(context: &Context) -> Left {
    let steps = context.work_left().saturating_mul(STEPS_PER_WORK);
    if !context.has_level(LEVEL_OF_DATA_BUDGETS) {
        return Left { steps, data_budget: u64::MAX };
    }
    let all = context.data_budget().work_left().saturating_mul(STEPS_PER_WORK);
    // Only below `LEVEL_OF_REAL_WORK` does the command's estimated work limit the steps.
    let steps = if context.has_level(LEVEL_OF_REAL_WORK) { all } else { steps.min(all) };
    Left { steps, data_budget: all - steps }
}

/// Charges the command for what a script has used. Returns whether the budget sufficed.
pub(crate) fn charge_for(context: &Context, before: Left, after: Left) -> bool {
    let used =
        (before.steps - after.steps).saturating_add(before.data_budget.saturating_sub(after.data_budget));
    context.data_budget().charge(used.div_ceil(STEPS_PER_WORK), 0)
}

/// Runs a script or a function. An error means that everything it has changed must be undone.
pub(crate) fn run<'a>(start: Start<'_>, data: Data<'a, '_>, given: Given<'a>) -> CommandResult {
    let context = match &data {
        Data::Edit(edit) => edit.context,
        Data::View(view) => view.context,
    };
    let (program, flags) = match start.program(edition_of(context)) {
        Ok(program) => program,
        Err(error) => return Ok(Reply::other_error(format!("ERR {error}"))),
    };
    let (database, is_read_only) = match &data {
        Data::Edit(edit) => (edit.database, flags.is_some_and(|flags| flags.no_writes)),
        Data::View(_) if flags.is_some_and(|flags| !flags.no_writes) => {
            let text = "ERR Can not execute a script with write flag using *_ro command.";
            return Ok(Reply::other_error(text));
        }
        Data::View(view) => (view.database, true),
    };
    if let (Data::Edit(edit), Some(Flags { no_writes: false, allow_oom: false })) = (&data, flags) {
        edit.check_memory_of(database)?;
    }
    let may_grow = flags.is_some_and(|flags| flags.allow_oom);
    let left = left_of(context);
    let budget = Budget { steps: left.steps, bytes: BYTES_MAX, data_budget: left.data_budget };
    let scope = given.scope(database);
    let mut inside = Inside { data, context, database, scope, is_read_only, may_grow, refusal: None, left };
    context.touched.spans_group.set(given.is_for_whole_group);
    let (outcome, left) = MACHINE.with_borrow_mut(|machine| {
        let seed = context.random();
        let lists = (given.keys, given.arguments);
        let outcome = match start {
            Start::Script(_) => machine.run(program, &mut inside, lists, seed, budget),
            Start::Function(_, function) => {
                machine.run_function((program, &function.name), &mut inside, lists, seed, budget)
            }
        };
        (outcome, machine.left())
    });
    context.touched.spans_group.set(false);
    let counted = inside.count(left);
    context.touched.check()?;
    inside.refusal.map_or(Ok(()), Err)?;
    match outcome {
        // A limit has stopped the script. Unlike after an error of Lua, all its changes are undone.
        Outcome::Stopped(Stopped::Bytes) => Err(ErrorText::ScriptBytes.into()),
        Outcome::Stopped(Stopped::Steps | Stopped::DataBudget | Stopped::Host) => {
            // Marks the budget as exhausted, so that the server repeats a long read on another thread.
            context.exhaust();
            Err(ErrorText::ScriptSteps.into())
        }
        Outcome::Reply(reply) => counted.map(|()| reply_of(reply)),
        Outcome::Error { text, line } => {
            Ok(Reply::other_error([&*text, start.place(line).as_bytes()].concat()))
        }
    }
}
