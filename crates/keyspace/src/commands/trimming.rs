//! The options of `XADD` and `XTRIM`, and how these commands remove the oldest entries of a stream.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use super::references::{ConsumerGroups, References};
use super::streams::{find, id};
use super::{integer, is_word};
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::LEVEL_OF_CHEAPER_WORK;
use crate::execution::edit::{Edit, ITEM_WORK};
use crate::execution::spec::Args;
use crate::execution::view::Context;
use crate::values::collection::{Collection, Id, Kind};

/// Removing this many entries is one unit of estimated work. Rebuilding the stream is estimated separately.
const REMOVED_PER_WORK: u64 = 5;
/// The `LIMIT` that `~` implies, as in Redis. With it, a backlog of any size shrinks call by call.
const APPROXIMATE_LIMIT: usize = 10_000;
/// With `~` and `ACKED`, the search for confirmed entries among pending ones ends after this much work.
const APPROXIMATE_SEARCH_NS_MAX: u64 = 100_000_000;

/// Which entries stay.
#[derive(Clone, Copy)]
pub(super) enum Kept {
    Length(usize),
    From(Id),
}

/// The options of `XADD` and `XTRIM`. Approximate trimming (`~`) is exact here, up to its `LIMIT`.
#[derive(Default)]
pub(super) struct TrimOptions<'a> {
    pub(super) kept: Option<Kept>,
    is_approximate: bool,
    limit: Option<usize>,
    references: Option<References>,
    pub(super) creates_nothing: bool,
    pub(super) sent: Option<Sent<'a>>,
}

/// For an idempotent `XADD`: the entry's producer, and the id that the producer has given with `IDMP`. The id
/// is `None` for `IDMPAUTO`.
type Sent<'a> = (&'a [u8], Option<&'a [u8]>);

impl<'a> TrimOptions<'a> {
    /// Parses the options. Also returns the remaining arguments.
    pub(super) fn parse(
        context: &Context,
        mut rest: &'a Args<'a>,
        is_xadd: bool,
    ) -> Result<(Self, &'a Args<'a>), CommandError> {
        let mut options = Self::default();
        while let [option, more @ ..] = rest {
            let is_length = is_word(option, "maxlen");
            if (is_length || is_word(option, "minid")) && !more.is_empty() {
                let (is_marked, is_approximate) = (matches!(more[0], b"~" | b"="), more[0] == b"~");
                let more = if is_marked && more.len() > 1 { &more[1..] } else { more };
                let kept = if is_length {
                    let length = usize::try_from(integer(more[0])?).map_err(|_| ErrorText::MaxLenArgument)?;
                    Kept::Length(length)
                } else {
                    Kept::From(id(more[0], 0)?)
                };
                if options.kept.is_some_and(|old| matches!(old, Kept::Length(_)) != is_length) {
                    return Err(ErrorText::TrimOptions.into());
                }
                (options.kept, options.is_approximate, rest) = (Some(kept), is_approximate, &more[1..]);
            } else if is_word(option, "limit") && !more.is_empty() {
                let limit = usize::try_from(integer(more[0])?).map_err(|_| ErrorText::LimitArgument)?;
                (options.limit, rest) = (Some(limit), &more[1..]);
            } else if let (None, Some(references)) = (options.references, References::parse(context, option))
            {
                (options.references, rest) = (Some(references), more);
            } else if is_xadd && is_word(option, "nomkstream") {
                (options.creates_nothing, rest) = (true, more);
            } else if let ([producer, more @ ..], true) = (more, is_xadd && is_word(option, "idmpauto")) {
                options.send(producer, None)?;
                rest = more;
            } else if let ([producer, given, more @ ..], true) = (more, is_xadd && is_word(option, "idmp")) {
                options.send(producer, Some(given))?;
                rest = more;
            } else {
                break;
            }
        }
        if options.limit.is_some() && options.kept.is_none() {
            return Err(ErrorText::LimitWithoutTrim.into());
        }
        if options.limit.is_some() && !options.is_approximate {
            return Err(ErrorText::LimitWithoutTilde.into());
        }
        if options.is_approximate && context.has_level(LEVEL_OF_CHEAPER_WORK) {
            options.limit.get_or_insert(APPROXIMATE_LIMIT);
        }
        Ok((options, rest))
    }

    fn send(&mut self, producer: &'a [u8], given: Option<&'a [u8]>) -> Result<(), CommandError> {
        if self.sent.replace((producer, given)).is_some() {
            return Err(ErrorText::SentTwice.into());
        }
        if producer.is_empty() || given.is_some_and(<[u8]>::is_empty) {
            return Err(ErrorText::SentWithoutId.into());
        }
        Ok(())
    }

    /// Whether the trimming must look at the consumer groups.
    fn concerns_groups(&self, stream: &Collection) -> bool {
        self.kept.is_some()
            && self.references.is_some_and(|it| it != References::Keep)
            && stream.groups().len() > 0
    }

    /// How many entries the trimming removes, unless consumer groups keep some.
    fn removed(&self, stream: &Collection) -> usize {
        let removed = match self.kept {
            None => 0,
            Some(Kept::Length(length)) => stream.len().saturating_sub(length),
            Some(Kept::From(id)) => stream.place_from(id),
        };
        match self.limit {
            Some(limit) if limit > 0 => removed.min(limit),
            _ => removed,
        }
    }

    /// Estimates the work of trimming. The estimate ignores the entry that `XADD` adds afterwards.
    pub(super) fn charge(&self, edit: &Edit<'_>, stream: &Collection) -> Result<(), CommandError> {
        if self.concerns_groups(stream) {
            // The work is known only after the entry of `XADD` is added.
            return edit.keep_undo_records();
        }
        let removed = self.removed(stream);
        if removed > 0 && edit.trims_as_large(stream) {
            return edit.admit_trim(stream, &(removed..stream.len()));
        }
        let work = stream.work_to_keep(&(removed..stream.len())) + removed as u64 / REMOVED_PER_WORK;
        if removed > 0 { edit.context.charge(work) } else { Ok(()) }
    }

    fn removal(&self, edit: &Edit<'_>, stream: &Collection) -> Result<Removal, CommandError> {
        let wanted = self.removed(stream);
        if wanted == 0 || !self.concerns_groups(stream) {
            return Ok(Removal { first: wanted, ..Removal::default() });
        }
        let is_sifted = edit.context.has_level(LEVEL_OF_CHEAPER_WORK);
        if is_sifted {
            edit.context.note_refusal(ErrorText::TrimTooLong.into());
        }
        let mut groups = ConsumerGroups::all(edit.context, stream)?;
        if self.references == Some(References::Delete) {
            if !is_sifted {
                groups.forget_first(stream, wanted);
            }
            return Ok(Removal { first: wanted, others: Vec::new(), groups, is_sifted });
        }
        // An entry that is kept does not count, so `MAXLEN` removes a later entry in its place.
        let end = match self.kept {
            Some(Kept::From(id)) => stream.place_from(id),
            Some(Kept::Length(_)) | None => stream.len(),
        };
        // `LIMIT 0` asks for all entries.
        let is_limited = is_sifted && self.limit.is_some_and(|limit| limit > 0);
        let search_ns_max = if is_limited { APPROXIMATE_SEARCH_NS_MAX } else { u64::MAX };
        let (first, others) = groups.acknowledged(stream, (end, wanted), search_ns_max);
        edit.context.charge(others.len() as u64 * ITEM_WORK)?;
        Ok(Removal { first, others, is_sifted, ..Removal::default() })
    }
}

/// Removes the entries that the options trim off, and returns their number.
pub(super) fn trim(
    edit: &mut Edit<'_>,
    key: &[u8],
    options: &TrimOptions<'_>,
) -> Result<usize, CommandError> {
    if options.kept.is_none() {
        return Ok(0);
    }
    let Some(stream) = find(&edit.view(), key)? else { return Ok(0) };
    let (removal, is_large) = (options.removal(edit, stream)?, edit.trims_as_large(stream));
    let removed = removal.first + removal.others.len();
    edit.event = "xtrim";
    if removed > 0 {
        let old = edit.collection(key, Kind::Stream, |stream| removal.apply(stream, is_large))?;
        edit.discard(old)?;
    }
    Ok(removed)
}

/// What a trimming removes.
#[derive(Default)]
struct Removal {
    /// This many entries at the beginning of the stream.
    first: usize,
    /// The ascending places of further entries, which follow an entry that `ACKED` keeps.
    others: Vec<usize>,
    /// The pending entries that `DELREF` removes.
    groups: ConsumerGroups,
    /// Many items are removed in one pass, as from [`LEVEL_OF_CHEAPER_WORK`] on.
    is_sifted: bool,
}

impl Removal {
    /// Returns the result of [`Collection::trim_large`].
    fn apply(mut self, stream: &mut Collection, is_large: bool) -> Option<Collection> {
        if self.is_sifted {
            // Both steps need the places from before the trimming.
            std::mem::take(&mut self.groups).release_first(stream, self.first);
            stream.remove_entries(&std::mem::take(&mut self.others));
        }
        let mut old = None;
        if self.first > 0 && is_large {
            old = stream.trim_large(self.first..stream.len());
        } else if self.first > 0 {
            stream.trim(self.first);
        }
        self.others.iter().rev().for_each(|place| stream.remove_entry(place - self.first));
        self.groups.apply(stream);
        old
    }
}
