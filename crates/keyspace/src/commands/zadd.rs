//! `ZADD`, with its options.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::collections::BTreeSet;

use super::is_word;
use super::sorted_sets::{find, number};
use crate::basics::costs::SORTED_KEY_NS;
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::LEVEL_OF_REAL_WORK;
use crate::execution::edit::Edit;
use crate::execution::spec::{Args, CommandResult};
use crate::values::collection::Kind;
use crate::values::reply::Reply;

/// The fewest members for which a new sorted set is built by sorting them all at once, instead of inserting
/// them one by one. **Part of the log format:** the two ways have different costs.
const SORTED_MIN: usize = 1_000;

/// The options of `ZADD`.
#[derive(Clone, Copy, Default)]
struct AddOptions {
    if_new: bool,
    if_present: bool,
    if_greater: bool,
    if_less: bool,
    counts_changes: bool,
    adds: bool,
}

impl AddOptions {
    /// Parses the options. Also returns the scores and members that follow.
    fn parse<'a>(mut rest: &'a Args<'a>) -> Result<(Self, &'a Args<'a>), CommandError> {
        let mut options = Self::default();
        while let [option, after @ ..] = rest {
            let flag = match option {
                _ if is_word(option, "nx") => &mut options.if_new,
                _ if is_word(option, "xx") => &mut options.if_present,
                _ if is_word(option, "gt") => &mut options.if_greater,
                _ if is_word(option, "lt") => &mut options.if_less,
                _ if is_word(option, "ch") => &mut options.counts_changes,
                _ if is_word(option, "incr") => &mut options.adds,
                _ => break,
            };
            *flag = true;
            rest = after;
        }
        let Self { if_new, if_present, if_greater, if_less, adds, .. } = options;
        let error = match () {
            () if rest.is_empty() || !rest.len().is_multiple_of(2) => ErrorText::Syntax,
            () if if_new && if_present => ErrorText::ZaddXxAndNx,
            () if u8::from(if_new) + u8::from(if_greater) + u8::from(if_less) > 1 => ErrorText::ZaddOptions,
            () if adds && rest.len() > 2 => ErrorText::ZaddIncr,
            () => return Ok((options, rest)),
        };
        Err(error.into())
    }

    /// The score that a member gets. `None` if the options forbid the change.
    fn new_score(&self, old: Option<f64>, score: f64) -> Option<f64> {
        let new = if self.adds { old.unwrap_or(0.0) + score } else { score };
        let is_allowed = match old {
            None => !self.if_present,
            Some(old) => !self.if_new && (!self.if_greater || new > old) && (!self.if_less || new < old),
        };
        is_allowed.then_some(new)
    }
}

pub(super) fn zadd(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let key = args[0];
    let (options, rest) = AddOptions::parse(&args[1..])?;
    let scores: Option<Vec<f64>> = rest.iter().step_by(2).map(|score| number(score)).collect();
    let scores = scores.ok_or(ErrorText::NotAFloat)?;
    edit.admit(key, Kind::SortedSet, rest)?;
    let view = edit.view();
    let found = find(&view, key)?;
    let set = found.as_ref();
    let members = || rest.iter().skip(1).step_by(2).copied();
    if let ([score], true) = (&scores[..], options.adds) {
        let new = options.new_score(set.and_then(|set| set.score(rest[1])), *score);
        if new.is_some_and(f64::is_nan) {
            return Err(ErrorText::NotANumber.into());
        }
        if let Some(new) = new {
            let is_equal = set.and_then(|set| set.score(rest[1])) == Some(new);
            edit.event = if is_equal { "" } else { "zincr" };
            if !is_equal || !edit.context.is_corrected() {
                edit.collection(key, Kind::SortedSet, |set| set.set_score(rest[1], new))?;
            }
        }
        return Ok(new.map_or(Reply::Nil, Reply::double));
    }
    let changes = |member: &[u8], score: f64| {
        let old = set.and_then(|set| set.score(member));
        options.new_score(old, score).is_some_and(|new| old != Some(new))
    };
    if !members().zip(&scores).any(|(member, score)| changes(member, *score)) {
        return Ok(Reply::Integer(0));
    }
    let is_new = set.is_none() && edit.context.has_level(LEVEL_OF_REAL_WORK);
    if is_new && scores.len() >= SORTED_MIN {
        let count = scores.len() as u64;
        edit.context.compute(count * SORTED_KEY_NS, 0)?;
        let new: Vec<(Vec<u8>, f64)> = members().map(<[u8]>::to_vec).zip(scores.iter().copied()).collect();
        let names: BTreeSet<&[u8]> = members().collect();
        if names.len() == new.len() {
            edit.collection(key, Kind::SortedSet, |set| set.fill_scored(&new))?;
            return Ok(Reply::count(new.len()));
        }
    }
    let (mut added, mut changed) = (0, 0);
    edit.collection(key, Kind::SortedSet, |set| {
        for (member, score) in members().zip(&scores) {
            let old = set.score(member);
            if let Some(new) = options.new_score(old, *score).filter(|new| old != Some(*new)) {
                set.set_score(member, new);
                added += usize::from(old.is_none());
                changed += 1;
            }
        }
    })?;
    Ok(Reply::count(if options.counts_changes { changed } else { added }))
}
