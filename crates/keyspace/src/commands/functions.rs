//! The commands for libraries of functions. The texts of libraries are part of the replicated state, like
//! those of scripts.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::sync::Arc;

use super::scripting::{RUNS, split};
use super::{FCALL_RO, is_word, syntax};
use crate::basics::costs::{FOUND_NS, ITEM_NS};
use crate::basics::data_budget::charge_ns;
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::LEVEL_OF_REAL_WORK;
use crate::commands::scripts::inside::Data;
use crate::commands::scripts::run::{self, Given, Start, left_of, run};
use crate::commands::shown;
use crate::databases::scripts::interpreter::STEPS_PER_WORK;
use crate::databases::scripts::libraries::{Library, flags_of};
use crate::databases::scripts::{SCRIPT_BYTES_MAX, Scripts, dump};
use crate::execution::categories::Categories;
use crate::execution::edit::{Edit, edition_of};
use crate::execution::spec::{Args, CommandResult, Keys, Spec};
use crate::execution::view::{Context, View};
use crate::structures::glob::{matches, steps_per_byte};
use crate::values::reply::Reply;

/// The fixed cost of loading a library, in units of `WORK_NS`. Compiling and running its text cost extra.
const LIBRARY_WORK: u64 = 100;
/// The costs of looking at one library, and of counting all libraries.
const LIBRARY_NS: u64 = 40;
const STATS_NS: u64 = 8 * ITEM_NS;
const SYNTAX: &str = "function numkeys [key [key ...]] [arg [arg ...]]";

const fn row(spec: Spec, syntax: &'static str, summary: &'static str) -> Spec {
    spec.scripting("7.0.0").about(syntax, summary)
}

pub(super) static COMMANDS: &[Spec] = &[
    row(
        Spec::write(237, "fcall", -3, Keys::NONE.counted_by(2), |edit, args| {
            let given = split_arguments(edit.context, args)?;
            let state = edit.view().state()?;
            let scripts = Arc::clone(state.scripts());
            edit.context.charge_ns(FOUND_NS + args[0].len() as u64)?;
            let Some((library, function)) = scripts.function(args[0]) else {
                return other("Function not found");
            };
            run(Start::Function(library, function), Data::Edit(edit), given)
        })
        .with(RUNS)
        .reads_as(FCALL_RO, |state, args| {
            state.scripts().function(args[0]).is_some_and(|(_, function)| flags_of(function).no_writes)
        }),
        SYNTAX,
        "Calls a function of a library.",
    ),
    row(
        Spec::read(FCALL_RO, "fcall_ro", -3, Keys::NONE.counted_by(2), |view, args| {
            let given = split_arguments(view.context, args)?;
            view.context.charge_ns(FOUND_NS + args[0].len() as u64)?;
            let found = view.state()?.scripts().function(args[0]);
            let Some((library, function)) = found else { return other("Function not found") };
            run(Start::Function(library, function), Data::View(view), given)
        })
        .with(RUNS),
        SYNTAX,
        "Calls a function that changes nothing.",
    ),
    row(
        Spec::write(239, "function|load", -3, Keys::NONE, load).grows().also(Categories::WRITE),
        "[REPLACE] function-code",
        "Stores a library of functions on all servers.",
    ),
    row(
        Spec::write(240, "function|delete", 3, Keys::NONE, |edit, args| {
            let name = String::from_utf8_lossy(args[0]);
            let delete = |scripts: &mut Scripts| {
                scripts.take_library(&name).map(|_| ()).ok_or_else(|| "Library not found".to_owned())
            };
            edit.change_libraries(delete)
        })
        .also(Categories::WRITE),
        "library-name",
        "Deletes a library.",
    ),
    row(
        Spec::write(241, "function|flush", -2, Keys::NONE, flush).also(Categories::WRITE),
        "[ASYNC | SYNC]",
        "Deletes all libraries.",
    ),
    row(
        Spec::write(242, "function|restore", -3, Keys::NONE, restore).grows().also(Categories::WRITE),
        "serialized-value [FLUSH | APPEND | REPLACE]",
        "Adds the libraries of FUNCTION DUMP, also those of Redis.",
    ),
    row(
        Spec::read(243, "function|list", -2, Keys::NONE, list),
        "[LIBRARYNAME library-name-pattern] [WITHCODE]",
        "Returns the libraries and their functions.",
    ),
    row(
        Spec::read(244, "function|dump", 2, Keys::NONE, |view, _| {
            let scripts = view.state()?.scripts();
            charge_for_texts(view.context, scripts.libraries().map(|library| library.text.len()).sum())?;
            Ok(Reply::bytes(&dump::pack(scripts.libraries().map(|library| &library.text[..]))))
        }),
        "",
        "Returns all libraries in one piece, for FUNCTION RESTORE.",
    ),
    row(
        Spec::read(245, "function|stats", 2, Keys::NONE, stats),
        "",
        "Returns how many libraries and functions there are.",
    ),
];

/// Charges for texts that become part of a reply, including their checksum.
fn charge_for_texts(context: &Context, bytes: usize) -> Result<(), CommandError> {
    const BYTES_PER_WORK: usize = 25;
    let work = 1 + (bytes / BYTES_PER_WORK) as u64;
    if context.data_budget().charge(work, 2 * bytes as u64) {
        Ok(())
    } else {
        Err(ErrorText::TooMuchWork.into())
    }
}

fn other(text: &str) -> CommandResult {
    Ok(Reply::other_error(format!("ERR {text}")))
}

/// Splits the keys from the other arguments. If `numkeys` is not a number, the error text differs from that
/// of `EVAL`, as in Redis.
fn split_arguments<'a>(context: &Context, args: &'a Args<'a>) -> Result<Given<'a>, CommandError> {
    let is_no_number = |error| error == ErrorText::NotAnInteger.into();
    split(context, args).map_err(|error| if is_no_number(error) { ErrorText::KeyCount.into() } else { error })
}

/// Compiles and runs the text of a library, and charges for that work.
fn library(context: &Context, text: &[u8]) -> Result<Result<Library, String>, CommandError> {
    let (bytes, limit) = (text.len() as u64, SCRIPT_BYTES_MAX);
    if bytes > limit {
        return Err(CommandError::ScriptTooLarge { bytes, limit });
    }
    context.charge(bytes + 1)?;
    if !context.data_budget().charge(LIBRARY_WORK + bytes, 0) {
        return Err(ErrorText::TooMuchWork.into());
    }
    let before = left_of(context);
    match Library::new(text, edition_of(context), before) {
        Ok((library, left)) => {
            context.charge((before.steps - left.steps) / STEPS_PER_WORK)?;
            if run::charge_for(context, before, left) {
                Ok(Ok(library))
            } else {
                Err(ErrorText::TooMuchWork.into())
            }
        }
        Err(Ok(text)) => Ok(Err(text)),
        Err(Err(error)) => Err(error),
    }
}

fn load(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let Some((text, options)) = args.split_last() else { return syntax() };
    if let Some(unknown) = options.iter().find(|option| !is_word(option, "replace")) {
        return other(&format!("Unknown option given: {}", shown(edit.context, unknown)));
    }
    edit.view().state()?;
    match library(edit.context, text)? {
        Ok(library) => {
            let (name, context) = (library.name.clone(), edit.context);
            let reply = edit.change_libraries(|scripts| {
                scripts.add_library(library, !options.is_empty(), context.script_owner, context.level())
            })?;
            Ok(if reply == Reply::Ok { Reply::bytes(name.as_bytes()) } else { reply })
        }
        Err(text) => other(&text),
    }
}

fn flush(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    match args {
        [] => {}
        [mode] if is_word(mode, "async") || is_word(mode, "sync") => {}
        _ => return other("FUNCTION FLUSH only supports SYNC|ASYNC option"),
    }
    edit.change_libraries(|scripts| {
        scripts.forget_libraries();
        Ok(())
    })
}

fn restore(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let (flushes, replaces) = match args[1..] {
        [] => (false, false),
        [policy] if is_word(policy, "append") => (false, false),
        [policy] if is_word(policy, "flush") => (true, false),
        [policy] if is_word(policy, "replace") => (false, true),
        _ => return other("Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE."),
    };
    edit.view().state()?;
    edit.context.charge_bytes(args[0].len())?;
    let Some(texts) = dump::unpack(args[0]) else {
        return other("DUMP payload version or checksum are wrong");
    };
    let mut libraries = Vec::with_capacity(texts.len());
    for text in texts {
        match library(edit.context, &text)? {
            Ok(library) => libraries.push(library),
            Err(text) => return other(&text),
        }
    }
    let context = edit.context;
    edit.change_libraries(|scripts| {
        if flushes {
            scripts.forget_libraries();
        }
        libraries.into_iter().try_for_each(|library| {
            scripts.add_library(library, replaces, context.script_owner, context.level())
        })
    })
}

fn list(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let (mut pattern, mut has_code, mut rest) = (None, false, args);
    while let [option, more @ ..] = rest {
        rest = more;
        match more {
            _ if is_word(option, "withcode") && !has_code => has_code = true,
            [name, more @ ..] if is_word(option, "libraryname") && pattern.is_none() => {
                pattern = Some(*name);
                rest = more;
            }
            [] if is_word(option, "libraryname") => return other("library name argument was not given"),
            _ => return other(&format!("Unknown argument {}", shown(view.context, option))),
        }
    }
    let text = |text: &str| Reply::bytes(text.as_bytes());
    let scripts = view.state()?.scripts();
    let has_prices = view.context.has_level(LEVEL_OF_REAL_WORK);
    view.context.charge_ns(scripts.library_counts()[0] as u64 * LIBRARY_NS)?;
    let steps = pattern.filter(|_| has_prices).map_or(0, |pattern| steps_per_byte(pattern) + 1);
    let found = scripts.libraries().filter(|library| {
        let name = library.name.as_bytes();
        charge_ns((name.len() * steps) as u64) && pattern.is_none_or(|pattern| matches(pattern, name))
    });
    let found: Vec<&Arc<Library>> = found.collect();
    let code = |library: &&Arc<Library>| if has_code { library.text.len() } else { 0 };
    // The description of each function has about ten reply items.
    let functions = |library: &&Arc<Library>| 2_000 + 1_000 * library.functions.len();
    charge_for_texts(view.context, found.iter().map(|library| code(library) + functions(library)).sum())?;
    let describe = |library: &Arc<Library>| {
        let functions = library.functions.iter().map(|function| {
            let flags = function.flags.iter().map(|flag| Reply::other_status(*flag)).collect();
            let description = function.description.as_ref().map_or(Reply::Nil, |text| Reply::bytes(text));
            let name = Reply::bytes(&function.name);
            Reply::Pairs(vec![
                text("name"),
                name,
                text("description"),
                description,
                text("flags"),
                Reply::Set(flags),
            ])
        });
        let mut fields = vec![text("library_name"), text(&library.name), text("engine"), text("LUA")];
        fields.extend([text("functions"), Reply::Array(functions.collect())]);
        if has_code {
            fields.extend([text("library_code"), Reply::bytes(&library.text)]);
        }
        Reply::Pairs(fields)
    };
    Ok(Reply::Array(found.into_iter().map(describe).collect()))
}

fn stats(view: &View<'_>, _: &Args<'_>) -> CommandResult {
    let [libraries, functions] = view.state()?.scripts().library_counts();
    view.context.charge_ns(STATS_NS)?;
    let text = |text: &str| Reply::bytes(text.as_bytes());
    let counts = vec![
        text("libraries_count"),
        Reply::count(libraries),
        text("functions_count"),
        Reply::count(functions),
    ];
    let engines = Reply::Pairs(vec![text("LUA"), Reply::Pairs(counts)]);
    Ok(Reply::Pairs(vec![text("running_script"), Reply::Nil, text("engines"), engines]))
}
