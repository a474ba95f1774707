//! Comparisons with the value of a string, such as `IFEQ`, with which a client changes a lock only if it
//! still holds the lock. The *digest* of a value is its 64-bit XXH3 hash, as in Redis.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::hash::Hasher as _;

use twox_hash::XxHash3_64;

use super::is_word;
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::LEVEL_OF_EXTENSIONS;
use crate::execution::edit::Edit;
use crate::execution::spec::{Access, Args, CommandResult, Keys, Spec};
use crate::execution::view::{Context, View};
use crate::values::record::Record;
use crate::values::reply::Reply;

const DELEX: u16 = 299;

/// The length of a digest in hexadecimal digits.
const DIGEST_DIGITS: usize = 16;
/// The cost of setting up the hash function, and of writing the digits.
const DIGEST_NS: u64 = 200;

pub(super) static COMMANDS: &[Spec] = &[
    Spec::write(DELEX, "delex", -2, Keys::FIRST, delex)
        .fast()
        .since("8.4.0")
        .level(LEVEL_OF_EXTENSIONS)
        .group("string")
        .access(|args| [if args.len() > 1 { Access::BOTH } else { Access::WRITE }; 2])
        .about(
            "key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]",
            "Deletes a key, perhaps only if its value or the digest of its value is equal or different.",
        ),
    Spec::read(300, "digest", 2, Keys::FIRST, digest)
        .fast()
        .since("8.4.0")
        .level(LEVEL_OF_EXTENSIONS)
        .group("string")
        .about("key", "Returns a hash of a value, for the options IFDEQ and IFDNE."),
];

/// One of the options `IFEQ`, `IFNE`, `IFDEQ` and `IFDNE`, with its argument.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Comparison<'a> {
    given: &'a [u8],
    is_digest: bool,
    must_be_equal: bool,
}

impl<'a> Comparison<'a> {
    /// `None` if `option` is not a comparison.
    pub(super) fn parse(context: &Context, option: &[u8], given: &'a [u8]) -> Option<Self> {
        let (is_digest, must_be_equal) = match option {
            _ if is_word(option, "ifeq") => (false, true),
            _ if context.is_extension(option, "ifne") => (false, false),
            _ if context.is_extension(option, "ifdeq") => (true, true),
            _ if context.is_extension(option, "ifdne") => (true, false),
            _ => return None,
        };
        Some(Self { given, is_digest, must_be_equal })
    }

    /// Whether the comparison holds for this string. A missing key differs from everything.
    pub(super) fn holds(self, context: &Context, value: Option<Record<'_>>) -> Result<bool, CommandError> {
        let is_equal = match value {
            None => false,
            Some(value) if !self.is_digest => value.is(self.given),
            Some(_) if self.given.len() != DIGEST_DIGITS => return Err(ErrorText::DigestLength.into()),
            Some(value) => is_word(self.given, &digest_of(context, value)?),
        };
        Ok(is_equal == self.must_be_equal)
    }
}

fn digest_of(context: &Context, value: Record<'_>) -> Result<String, CommandError> {
    context.charge_ns(DIGEST_NS)?;
    context.charge_scan(value.len())?;
    let mut hasher = XxHash3_64::new();
    value.pieces(0, value.len()).for_each(|piece| hasher.write(piece));
    Ok(format!("{:0DIGEST_DIGITS$x}", hasher.finish()))
}

fn digest(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let Some(value) = view.string(args[0])? else { return Ok(Reply::Nil) };
    Ok(Reply::bytes(digest_of(view.context, value)?.as_bytes()))
}

fn delex(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let (key, option, given) = match *args {
        [key] => return Ok(Reply::Integer(edit.remove(key)?.into())),
        [key, option, given] => (key, option, given),
        _ => return Err(CommandError::ArgumentCount { command: DELEX }),
    };
    let Some(value) = edit.view().get(key)? else { return Ok(Reply::Integer(0)) };
    if value.kind().is_some() {
        return Err(ErrorText::ComparedKeyIsNoString.into());
    }
    let comparison = Comparison::parse(edit.context, option, given).ok_or(ErrorText::InvalidComparison)?;
    let holds = comparison.holds(edit.context, Some(value))?;
    Ok(Reply::Integer((holds && edit.remove(key)?).into()))
}
