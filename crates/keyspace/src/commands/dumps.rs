//! `DUMP` and `RESTORE`: single values in the format of Redis, so that tools can copy them.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use super::{integer, is_word, syntax};
use crate::basics::data_budget::charge_ns;
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::{LEVEL_OF_MODULE_TYPES, LEVEL_OF_RELEASE, LEVEL_OF_WHOLE_STREAMS};
use crate::execution::categories::Categories;
use crate::execution::edit::Edit;
use crate::execution::spec::{Args, CommandResult, Keys, Spec, WRITES};
use crate::execution::view::View;
use crate::values::collection::Kind;
use crate::values::dump::{self, Content, Fault, ModuleValue};
use crate::values::reply::Reply;
use crate::values::value::Value;

pub(super) static COMMANDS: &[Spec] = &[
    Spec::read(268, "dump", 2, Keys::FIRST, dump)
        .since("2.6.0")
        .level(LEVEL_OF_RELEASE)
        .about("key", "Returns a value in the form of Redis, for RESTORE."),
    Spec::write(269, "restore", -4, Keys::FIRST, restore)
        .grows()
        .since("2.6.0")
        .level(LEVEL_OF_RELEASE)
        .access(WRITES)
        .also(Categories::DANGEROUS)
        .about(
            "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
            "Creates a key from what DUMP has returned, here or in Redis.",
        ),
];

/// Restoring this number of bytes of a collection counts as one unit of estimated work (`Context::charge`).
const BYTES_PER_WORK: usize = 6;

fn dump(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let Some(value) = view.get(args[0])? else { return Ok(Reply::Nil) };
    view.context.charge(value.items() as u64)?;
    view.context.charge_bytes(value.len())?;
    // Charges for the copy and the checksum of the payload. The reply charges for its own copy.
    charge_ns(value.len() as u64 / 4);
    Ok(Reply::bytes(&dump::dump(value, view.state()?.seed())))
}

fn restore(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let [key, ttl, payload, options @ ..] = args else { return syntax() };
    if matches!(options, [option] if is_word(option, "merge"))
        && *ttl == b"0"
        && edit.context.has_level(LEVEL_OF_WHOLE_STREAMS)
    {
        return merge(edit, key, payload);
    }
    let (mut replaces, mut is_absolute, mut rest) = (false, false, options);
    while let [option, more @ ..] = rest {
        rest = more;
        if is_word(option, "replace") {
            replaces = true;
        } else if is_word(option, "absttl") {
            is_absolute = true;
        } else if let [seconds, more @ ..] = more
            && is_word(option, "idletime")
        {
            if integer(seconds)? < 0 {
                return Err(ErrorText::InvalidIdletime.into());
            }
            rest = more;
        } else if let [frequency, more @ ..] = more
            && is_word(option, "freq")
        {
            if !(0..=255).contains(&integer(frequency)?) {
                return Err(ErrorText::InvalidFrequency.into());
            }
            rest = more;
        } else {
            return syntax();
        }
    }
    let exists = edit.view().get(key).is_ok_and(|value| value.is_some());
    if exists && !replaces {
        return Err(ErrorText::BusyKey.into());
    }
    let ttl = u64::try_from(integer(ttl)?).map_err(|_| ErrorText::InvalidTtl)?;
    let now_ms = edit.now_ms();
    let deadline_ms = match ttl {
        0 => 0,
        ttl if is_absolute => ttl,
        ttl => ttl.saturating_add(now_ms),
    };
    let value = load(edit, payload)?;
    if deadline_ms != 0 && edit.is_past(deadline_ms) {
        edit.remove(key)?;
        return Ok(Reply::Ok);
    }
    edit.put(key, (key, &value), deadline_ms)?;
    Ok(Reply::Ok)
}

/// `RESTORE key 0 payload MERGE`, with which tools restore a large stream, see [`dump::pieces()`].
fn merge(edit: &mut Edit<'_>, key: &[u8], payload: &[u8]) -> CommandResult {
    let value = load(edit, payload)?;
    let piece =
        value.record().unpacked().filter(|piece| piece.kind() == Kind::Stream && piece.id_at(0).is_none());
    let piece = piece.ok_or(ErrorText::DumpContent)?;
    // Other settings make the stream forget all ids of its producers, however small the payload is.
    edit.keep_undo_records()?;
    edit.collection(key, Kind::Stream, |stream| stream.merge_state(piece))?;
    Ok(Reply::Ok)
}

fn load(edit: &Edit<'_>, payload: &[u8]) -> Result<Value, CommandError> {
    // The decoded payload can be much longer than the command. So it is decoded only when the command runs on
    // the data, and not while the arguments are checked: `state()` fails during that check.
    let seed = edit.view().state()?.seed();
    edit.context.charge_bytes(payload.len())?;
    if payload.first() != Some(&0) {
        edit.context.charge((payload.len() / BYTES_PER_WORK) as u64)?;
    }
    if edit.context.has_level(LEVEL_OF_MODULE_TYPES)
        && let Some(value) = dump::load_module(payload)
    {
        return of_module(edit, value.map_err(error_of)?);
    }
    Ok(match dump::load(payload, seed, edit.context.level()).map_err(error_of)? {
        Content::String(bytes) => {
            edit.check_restored(bytes.len())?;
            Value::copy_from(&bytes)
        }
        Content::Collection(mut collection) => {
            if collection.kind() == Kind::Stream && edit.context.has_extensions() {
                collection.release_placeholders();
            }
            edit.check_collection(collection.bytes())?;
            Value::of_collection(*collection)
        }
    })
}

fn of_module(edit: &Edit<'_>, value: ModuleValue) -> Result<Value, CommandError> {
    Ok(match value {
        ModuleValue::Document(text) => {
            edit.check_value(text.len())?;
            Value::of_bytes(Some(Kind::Json), &text)
        }
        ModuleValue::Filter(filter, bits) => {
            edit.check_restored(filter.value_bytes())?;
            Value::of_bytes(Some(Kind::Bloom), &filter.value(bits))
        }
    })
}

fn error_of(fault: Fault) -> CommandError {
    match fault {
        Fault::Footer => ErrorText::DumpFooter.into(),
        Fault::Content => ErrorText::DumpContent.into(),
        Fault::Version(version) => CommandError::DumpVersion { version: version.into() },
    }
}
