//! The `JSON.*` commands. A key holds the canonical text of its document, on which the crate `quorate_json`
//! does the work.
//!
//! With a `JSONPath` such as `$.a`, a command replies with an array that has one item for each match. With a
//! legacy path such as `.a`, it replies with one item, and fails if there is none.
//!
//! Each command looks for its key before it parses anything, because the check of the arguments
//! ([`Keyspace::check`](crate::databases::keyspace::Keyspace::check)) runs without a budget.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

mod reads;
mod replies;
mod writes;

use std::borrow::Cow;

use quorate_json::{Arithmetic, Edition, JsonError, Meter, Path};

use crate::basics::costs::charged;
use crate::basics::data_budget::{charge_bytes, charge_ns};
use crate::basics::error::{CommandError, ErrorText};
use crate::basics::limits::VALUE_BYTES_MAX;
use crate::cluster::levels::{LEVEL_OF_CHEAPER_WORK, LEVEL_OF_JSON_FILTERS, LEVEL_OF_MODULE_TYPES};
use crate::commands::shown;
use crate::execution::spec::{Args, CommandResult, Keys, Spec};
use crate::execution::view::{Context, View};
use crate::values::collection::Kind;
use crate::values::record::Record;
use crate::values::reply::Reply;
use crate::values::value::large::CHUNK_BYTES;

/// A row of the table for a function that returns a [`JsonResult`]. Redis has these commands in its core
/// since version 8.
macro_rules! row {
    ($kind:ident $number:literal $name:literal $arity:literal, $run:expr) => {
        Spec::$kind($number, $name, $arity, Keys::FIRST, |data, args| finish($number, $run(data, args)))
            .group("json")
            .since("8.0.0")
            .level(LEVEL_OF_MODULE_TYPES)
    };
}

pub(super) static COMMANDS: &[Spec] = &[
    row!(write 320 "json.set" -4, writes::set).grows().about(
        "key path json [NX | XX] [FPHA <FP16 | BF16 | FP32 | FP64>]",
        "Sets a document, replaces values in it, or adds a member.",
    ),
    row!(read 321 "json.get" -2, reads::get).about(
        "key [INDENT indent] [NEWLINE newline] [SPACE space] [FORMAT <STRING | EXPAND1 | EXPAND>] [path [path ...]]",
        "Returns a document, or values in it, as JSON.",
    ),
    row!(write 322 "json.mset" -4, writes::mset)
        .keys(Keys::range(1, -1, 3))
        .grows()
        .about("key path json [key path json ...]", "Sets values in several documents in one step."),
    row!(read 323 "json.mget" -3, reads::mget)
        .keys(Keys::range(1, -2, 1))
        .about("key [key ...] path", "Returns the values at one path in several documents."),
    row!(write 324 "json.merge" -4, writes::merge)
        .grows()
        .about("key path json", "Applies a JSON Merge Patch to values."),
    row!(write 325 "json.del" -2, writes::del).about("key [path]", "Removes values, and returns how many."),
    row!(write 326 "json.forget" -2, writes::del).event("json.del").about("key [path]", "Does what JSON.DEL does."),
    row!(write 327 "json.clear" -2, writes::clear)
        .about("key [path]", "Empties arrays and objects, and sets numbers to 0."),
    row!(write 328 "json.toggle" 3, writes::toggle).grows().about("key path", "Negates booleans."),
    row!(write 329 "json.numincrby" 4, |edit, args| writes::compute(edit, args, Arithmetic::Add))
        .grows()
        .about("key path increment", "Adds to numbers."),
    row!(write 330 "json.nummultby" 4, |edit, args| writes::compute(edit, args, Arithmetic::Multiply))
        .grows()
        .about("key path factor", "Multiplies numbers."),
    row!(write 331 "json.numpowby" 4, |edit, args| writes::compute(edit, args, Arithmetic::Power))
        .grows()
        .about("key path exponent", "Raises numbers to a power."),
    row!(write 332 "json.strappend" -3, writes::strappend)
        .grows()
        .about("key [path] json", "Appends to strings, and returns their lengths."),
    row!(read 333 "json.strlen" -2, reads::strlen).about("key [path]", "Returns the lengths of strings in bytes."),
    row!(write 334 "json.arrappend" -4, writes::arrappend)
        .grows()
        .about("key path json [json ...]", "Appends to arrays, and returns their lengths."),
    row!(write 335 "json.arrinsert" -5, writes::arrinsert)
        .grows()
        .about("key path index json [json ...]", "Inserts into arrays, and returns their lengths."),
    row!(write 336 "json.arrpop" -2, writes::arrpop).about(
        "key [FORMAT <STRINGS | EXPAND1 | EXPAND>] [path [index]]",
        "Removes one element from each array, and returns it.",
    ),
    row!(write 337 "json.arrtrim" 5, writes::arrtrim)
        .about("key path start stop", "Keeps only a range of each array, and returns the lengths."),
    row!(read 338 "json.arrindex" -4, reads::arrindex)
        .about("key path json [start [stop]]", "Returns the first index of a value in arrays."),
    row!(read 339 "json.arrlen" -2, reads::arrlen).about("key [path]", "Returns the lengths of arrays."),
    row!(read 340 "json.objkeys" -2, reads::objkeys).about("key [path]", "Returns the names in objects."),
    row!(read 341 "json.objlen" -2, reads::objlen).about("key [path]", "Returns how many members objects have."),
    row!(read 342 "json.type" -2, reads::json_type).about("key [path]", "Returns the types of values."),
    row!(read 343 "json.resp" -2, reads::resp).about("key [path]", "Returns values as nested arrays of RESP."),
    row!(read 344 "json.debug" -2, reads::debug)
        .keys(Keys::range(2, 2, 1))
        .about("<MEMORY key [path] | HELP>", "Returns the sizes of values in bytes."),
];

/// For the values in replies, which cost the same at all format levels.
const REPLY_METER: Meter = Meter { work: charge_ns, memory: charge_bytes, edition: Edition::First };
/// The allocator gives a larger block back to the operating system at once, so each copy needs fresh memory.
const REUSED_BYTES_MAX: usize = 7 << 20;
/// Bytes that are copied in one nanosecond, into reused and into fresh memory.
const REUSED_BYTES_PER_NS: usize = 12;
const FRESH_BYTES_PER_NS: usize = 2;
/// The cost of the text of an error.
const ERROR_NS: u64 = 500;
const NO_KEY: &str = "could not perform this operation on a key that doesn't exist";

/// Why a command has changed nothing.
enum Failure {
    Command(CommandError),
    ArgumentCount,
    /// An error with this text, which begins with its class.
    Text(String),
}

type JsonResult<T = Reply> = Result<T, Failure>;

impl Failure {
    fn err(text: impl std::fmt::Display) -> Self {
        Self::Text(format!("ERR {text}"))
    }

    fn no_match(context: &Context, path: &[u8], more: &str) -> Self {
        Self::Text(no_match_text(context, path, more))
    }

    fn wrong_type(expected: &str, found: &str) -> Self {
        Self::Text(format!("WRONGTYPE wrong type of path value - expected {expected} but found {found}"))
    }
}

/// The error for a path without a match, which shows the path as a `JSONPath`. `more` continues the sentence.
fn no_match_text(context: &Context, path: &[u8], more: &str) -> String {
    let (start, path) = match path {
        b"." => ("$", &b""[..]),
        _ if !Path::is_legacy_text(path) => ("", path),
        [b'.', ..] => ("$", path),
        _ => ("$.", path),
    };
    format!("ERR Path '{start}{}' does not exist{more}", shown(context, path))
}

impl From<CommandError> for Failure {
    fn from(error: CommandError) -> Self {
        Self::Command(error)
    }
}

impl From<JsonError> for Failure {
    fn from(error: JsonError) -> Self {
        if error == JsonError::OverBudget {
            Self::Command(ErrorText::TooMuchWork.into())
        } else {
            Self::err(error)
        }
    }
}

fn finish(command: u16, result: JsonResult) -> CommandResult {
    result.or_else(|failure| match failure {
        Failure::Command(error) => Err(error),
        Failure::ArgumentCount => Err(CommandError::ArgumentCount { command }),
        Failure::Text(text) => {
            charge_ns(ERROR_NS);
            Ok(Reply::other_error(text))
        }
    })
}

/// A read has the edition of its group, so that it finds the values that a write with its path would change.
fn meter(context: &Context) -> Meter {
    const _: () = assert!(LEVEL_OF_JSON_FILTERS == LEVEL_OF_CHEAPER_WORK, "one edition has both changes");
    let edition =
        if context.group_has_level(LEVEL_OF_JSON_FILTERS) { Edition::Second } else { Edition::First };
    Meter { edition, ..REPLY_METER }
}

/// Charges for a copy of a document that ends with its command. Its memory is not charged, because the next
/// command of a transaction uses that memory again.
fn charge_copy(bytes: usize) -> JsonResult<()> {
    let bytes_per_ns = if bytes > REUSED_BYTES_MAX { FRESH_BYTES_PER_NS } else { REUSED_BYTES_PER_NS };
    Ok(charged(charge_ns((bytes / bytes_per_ns) as u64))?)
}

/// The text of a document in one piece.
fn whole<'a>(context: &Context, record: Record<'a>) -> JsonResult<Cow<'a, [u8]>> {
    let length = record.len();
    if meter(context).edition == Edition::First || length as u64 > VALUE_BYTES_MAX {
        return Ok(context.whole(record)?);
    }
    charge_copy(length)?;
    Ok(match length {
        ..=CHUNK_BYTES => Cow::Borrowed(record.piece_at(0)),
        _ => Cow::Owned(record.pieces(0, length).collect::<Vec<_>>().concat()),
    })
}

fn document<'a>(view: &View<'a>, key: &[u8]) -> JsonResult<Option<Cow<'a, [u8]>>> {
    view.of_kind(key, Kind::Json)?.map(|record| whole(view.context, record)).transpose()
}

/// The arguments `key [path]`. The default path is the legacy path of the root.
fn key_and_path<'a>(args: &Args<'a>) -> JsonResult<[&'a [u8]; 2]> {
    match *args {
        [key] => Ok([key, b"."]),
        [key, path] => Ok([key, path]),
        _ => Err(Failure::ArgumentCount),
    }
}
