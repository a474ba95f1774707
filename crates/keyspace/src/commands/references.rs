//! `XDELEX` and `XACKDEL`, and what the removal of an entry does to the consumer groups of its stream.
//!
//! A group has a *reference* to an entry if the entry is pending in the group, or if the group has not
//! received the entry yet.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::collections::BTreeSet;

use super::consumer_groups::{find_group, release};
use super::streams::{find, id, write};
use super::{integer, is_word, syntax};
use crate::basics::costs::{FOUND_NS, charge_for, charged, require};
use crate::basics::data_budget::{charge_bytes, charge_ns, charged_ns};
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::LEVEL_OF_EXTENSIONS;
use crate::execution::edit::{Edit, ITEM_WORK};
use crate::execution::spec::{Args, CommandResult, Spec, WRITES};
use crate::execution::view::Context;
use crate::values::collection::{Collection, Group, Id, Kind};
use crate::values::reply::Reply;

/// The cost of decoding an id and comparing it with another one.
const COMPARED_ID_NS: u64 = 40;
/// The cost of looking for an id among the pending entries of one group, besides [`FOUND_NS`].
const LOOKUP_NS: u64 = 250;
/// The cost of parsing an id of the arguments, of remembering it, and of its reply.
const GIVEN_ID_NS: u64 = 400;
/// The time and the memory for a consumer group that a command looks at, besides its name.
const GROUP_NS: u64 = 300;
const GROUP_BYTES: usize = 256;

/// The replies for one id.
const MISSING: i64 = -1;
const DELETED: i64 = 1;
const REFERENCED: i64 = 2;

pub(super) static COMMANDS: &[Spec] = &[
    write(301, "xdelex", -5, xdelex).fast().since("8.2.0").level(LEVEL_OF_EXTENSIONS).access(WRITES).about(
        "key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]",
        "Removes entries, perhaps only those that all groups have confirmed.",
    ),
    write(302, "xackdel", -6, xackdel).fast().since("8.2.0").level(LEVEL_OF_EXTENSIONS).access(WRITES).about(
        "key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]",
        "Confirms that entries were processed, and removes them.",
    ),
];

/// How a command treats the references to an entry that it wants to remove.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum References {
    /// `KEEPREF`, the default: the entry is removed, and stays pending.
    Keep,
    /// `DELREF`: the entry is removed, and is no longer pending.
    Delete,
    /// `ACKED`: the entry is removed only if there is no reference.
    Respect,
}

impl References {
    pub(super) fn parse(context: &Context, option: &[u8]) -> Option<Self> {
        let all = [("keepref", Self::Keep), ("delref", Self::Delete), ("acked", Self::Respect)];
        all.into_iter().find(|(word, _)| context.is_extension(option, word)).map(|(_, it)| it)
    }
}

/// Consumer groups, and the pending entries that a command is going to remove from them.
#[derive(Default)]
pub(super) struct ConsumerGroups(Vec<NamedGroup>);

struct NamedGroup {
    name: Vec<u8>,
    group: Group,
    forgotten: BTreeSet<Id>,
}

impl NamedGroup {
    fn new((name, group): (&[u8], Group)) -> Result<Self, CommandError> {
        charged(charge_for(GROUP_NS, name.len()) && charge_bytes(GROUP_BYTES + name.len()))?;
        Ok(Self { name: name.to_vec(), group, forgotten: BTreeSet::new() })
    }

    fn is_pending(&self, stream: &Collection, id: Id) -> bool {
        stream.pending_entry(&self.group, id).is_some() && !self.forgotten.contains(&id)
    }

    /// Returns whether the entry was pending.
    fn forget(&mut self, stream: &Collection, id: Id) -> bool {
        self.is_pending(stream, id) && charge_ns(FOUND_NS) && self.forgotten.insert(id)
    }
}

impl ConsumerGroups {
    pub(super) fn all(context: &Context, stream: &Collection) -> Result<Self, CommandError> {
        context.charge(stream.groups().len() as u64)?;
        stream.groups().map(NamedGroup::new).collect::<Result<_, _>>().map(Self)
    }

    fn has_changes(&self) -> bool {
        self.0.iter().any(|it| !it.forgotten.is_empty())
    }

    fn refer_to(&self, stream: &Collection, id: Id) -> bool {
        self.0.iter().any(|it| it.group.last < id || it.is_pending(stream, id))
    }

    /// Plans that the first `count` entries of the stream are no longer pending in any group.
    pub(super) fn forget_first(&mut self, stream: &Collection, count: usize) {
        let (Some(first), Some(last)) = (stream.id_at(0), stream.id_at(count - 1)) else { return };
        for NamedGroup { group, forgotten, .. } in &mut self.0 {
            let ids = stream.pending(group, first).map(|(id, _)| id).take_while(|id| *id <= last);
            forgotten.extend(ids.filter(|id| stream.entry_place(*id).is_some()));
        }
    }

    /// Has the effect of [`ConsumerGroups::forget_first`] and [`ConsumerGroups::apply`], but costs less.
    pub(super) fn release_first(self, stream: &mut Collection, count: usize) {
        self.0.iter().for_each(|it| stream.release_first((&it.name, it.group), count));
    }

    /// Finds up to `wanted` entries without references before the place `end`, and gives up when that has
    /// cost `search_ns_max`. Returns how many of them are at the beginning of the stream, and the places of
    /// the others.
    pub(super) fn acknowledged(
        &self,
        stream: &Collection,
        (end, wanted): (usize, usize),
        search_ns_max: u64,
    ) -> (usize, Vec<usize>) {
        let received = self.0.iter().map(|it| it.group.last).min().and_then(Id::next);
        let end = received.map_or(end, |next| end.min(stream.place_from(next)));
        let from = stream.id_at(0).unwrap_or_default();
        let ids_of = |it: &NamedGroup| stream.pending(&it.group, from).map(|(id, _)| id).peekable();
        let mut pending: Vec<_> = self.0.iter().map(ids_of).collect();
        let lowest = pending.iter_mut().filter_map(|ids| ids.peek().copied()).min();
        let first = lowest.map_or(end, |id| end.min(stream.place_from(id))).min(wanted);
        // The entries and the pending ids of each group are sorted, so one pass compares them all.
        let mut is_pending = |id: Id| {
            pending.iter_mut().any(|ids| {
                while charge_ns(COMPARED_ID_NS) && ids.next_if(|other| *other < id).is_some() {}
                ids.peek() == Some(&id)
            })
        };
        let end_ns = charged_ns().saturating_add(search_ns_max);
        let rest = (first..).zip(stream.ids(first..end));
        let rest = rest.take_while(|_| charge_ns(COMPARED_ID_NS) && charged_ns() < end_ns);
        let others = rest.filter(|(_, id)| !is_pending(*id)).map(|(place, _)| place);
        (first, others.take(wanted - first).collect())
    }

    /// Removes the pending entries, as planned.
    pub(super) fn apply(self, stream: &mut Collection) {
        for NamedGroup { name, mut group, forgotten } in self.0 {
            if !forgotten.is_empty() {
                forgotten.into_iter().for_each(|id| release(stream, &mut group, None, id));
                stream.set_group(&name, &group);
            }
        }
    }
}

/// Parses `numids id [id ...]`, and returns the ids and the remaining arguments. The errors are for a number
/// that is not positive, and for missing ids.
pub(super) fn counted_ids<'a>(
    context: &Context,
    (count, rest): (&[u8], &'a Args<'a>),
    [not_positive, too_few]: [ErrorText; 2],
) -> Result<(Vec<Id>, &'a Args<'a>), CommandError> {
    let count = integer(count).ok().and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
    let (ids, rest) = rest.split_at_checked(count.ok_or(not_positive)?).ok_or(too_few)?;
    context.compute(ids.len() as u64 * GIVEN_ID_NS, ids.len() as u64 * 2 * ITEM_WORK)?;
    Ok((ids.iter().map(|argument| id(argument, 0)).collect::<Result<_, _>>()?, rest))
}

fn options<'a>(context: &Context, mut rest: &'a Args<'a>) -> Result<(References, Vec<Id>), CommandError> {
    let (mut references, mut ids) = (None, None);
    while let [option, after @ ..] = rest {
        if let (None, Some(given)) = (references, References::parse(context, option)) {
            (references, rest) = (Some(given), after);
        } else if let ([count, after @ ..], true) = (after, is_word(option, "ids")) {
            let errors = [ErrorText::IdCountNotPositive, ErrorText::IdCountWrong];
            let (given, after) = counted_ids(context, (count, after), errors)?;
            (ids, rest) = (Some(given), after);
        } else {
            return syntax();
        }
    }
    Ok((references.unwrap_or(References::Keep), ids.ok_or(ErrorText::IdsMissing)?))
}

/// What `XDELEX` or `XACKDEL` is going to change.
struct Deletion {
    references: References,
    groups: ConsumerGroups,
    entries: BTreeSet<Id>,
}

impl Deletion {
    /// Fails at once if the budget does not suffice to look for `count` ids in all groups that matter.
    fn new(
        context: &Context,
        stream: &Collection,
        references: References,
        count: usize,
    ) -> Result<Self, CommandError> {
        let groups = match references {
            References::Keep => ConsumerGroups::default(),
            References::Delete | References::Respect => ConsumerGroups::all(context, stream)?,
        };
        let lookups = (count as u64).saturating_mul(groups.0.len() as u64);
        context.charge_ns(lookups.saturating_mul(LOOKUP_NS))?;
        require(lookups.saturating_mul(FOUND_NS))?;
        context.charge(lookups.saturating_mul(ITEM_WORK))?;
        Ok(Self { references, groups, entries: BTreeSet::new() })
    }

    /// Plans the removal of an entry, and returns the reply for it.
    fn add(&mut self, stream: &Collection, id: Id) -> i64 {
        match self.references {
            References::Respect if self.groups.refer_to(stream, id) => return REFERENCED,
            References::Respect | References::Keep => {}
            References::Delete => {
                for group in &mut self.groups.0 {
                    group.forget(stream, id);
                }
            }
        }
        if stream.entry_place(id).is_some() && self.entries.insert(id) { DELETED } else { MISSING }
    }

    fn apply(self, edit: &mut Edit<'_>, key: &[u8]) -> Result<(), CommandError> {
        let highest = self.entries.last().copied();
        if highest.is_none() && !self.groups.has_changes() {
            return Ok(());
        }
        edit.event = if highest.is_some() { "xdel" } else { "" };
        edit.collection(key, Kind::Stream, |stream| {
            self.groups.apply(stream);
            for id in self.entries {
                stream.entry_place(id).into_iter().for_each(|place| stream.remove_entry(place));
            }
            if let Some(highest) = highest {
                let mut state = stream.state();
                state.deleted = state.deleted.max(highest);
                stream.set_state(state);
            }
        })
    }
}

fn all_missing(ids: &[Id]) -> Reply {
    Reply::Array(vec![Reply::Integer(MISSING); ids.len()])
}

fn xdelex(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let (references, ids) = options(edit.context, &args[1..])?;
    let Some(stream) = find(&edit.view(), args[0])? else { return Ok(all_missing(&ids)) };
    let mut deletion = Deletion::new(edit.context, stream, references, ids.len())?;
    let replies = ids.iter().map(|id| Reply::Integer(deletion.add(stream, *id))).collect();
    deletion.apply(edit, args[0])?;
    Ok(Reply::Array(replies))
}

fn xackdel(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let (references, ids) = options(edit.context, &args[2..])?;
    let Some((stream, group)) = find_group(&edit.view(), args[0], args[1])? else {
        return Ok(all_missing(&ids));
    };
    let mut deletion = Deletion::new(edit.context, stream, references, ids.len())?;
    let groups = &mut deletion.groups.0;
    let own = groups.iter().position(|it| it.name == args[1]).unwrap_or(groups.len());
    if own == groups.len() {
        groups.push(NamedGroup::new((args[1], group))?);
    }
    let reply = |id: &Id| {
        if !deletion.groups.0[own].forget(stream, *id) {
            return MISSING;
        }
        // As in Redis, an entry that was pending counts as deleted even if it was deleted before.
        if deletion.add(stream, *id) == REFERENCED { REFERENCED } else { DELETED }
    };
    let replies = ids.iter().map(reply).map(Reply::Integer).collect();
    deletion.apply(edit, args[0])?;
    Ok(Reply::Array(replies))
}
