//! JSON Merge Patch (RFC 7396) on canonical texts.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use crate::error::JsonError;
use crate::format::append;
use crate::meter::Meter;
use crate::node::{JsonType, Node, string_length};
use crate::parse::fingerprint;
use crate::scan::Scan;
use crate::splices::Splicer;
use crate::strings::next_special;

/// The cost of seeing that a name is not in the patch.
const OTHER_NAME_NS: u64 = 18;

/// The sorted members of a patch, and whether each has been used.
struct Patches<'a> {
    members: Vec<(&'a [u8], Node<'a>)>,
    is_used: Vec<bool>,
    meter: Meter,
}

impl<'a> Patches<'a> {
    fn of(patch: Node<'a>, meter: Meter) -> Result<Self, JsonError> {
        let members = patch.sorted_members(meter)?;
        Ok(Self { is_used: vec![false; members.len()], members, meter })
    }

    /// The patch for the member with this name, and whether it was asked for before.
    fn take(&mut self, name: &[u8]) -> Result<(Option<Node<'a>>, bool), JsonError> {
        let rounds = u64::from(self.members.len().max(1).ilog2()) + 1;
        self.meter.charge(rounds * (20 + name.len() as u64 / 8))?;
        Ok(match self.members.binary_search_by_key(&name, |(name, _)| name) {
            Ok(index) => (Some(self.members[index].1), std::mem::replace(&mut self.is_used[index], true)),
            Err(_) => (None, false),
        })
    }
}

/// Appends the result of patching `target`, which is `None` for a missing member. Members keep their order,
/// and new members follow in the order of the patch.
pub(crate) fn merge(
    target: Option<Node<'_>>,
    patch: Node<'_>,
    out: &mut Vec<u8>,
    meter: Meter,
) -> Result<(), JsonError> {
    if patch.json_type() != JsonType::Object {
        return append(out, &[patch.text(meter)?], meter);
    }
    append(out, &[b"{"], meter)?;
    let (start, mut patches) = (out.len(), Patches::of(patch, meter)?);
    let target = target.filter(|target| target.json_type() == JsonType::Object);
    for (object, is_patch) in target.map(|target| (target, false)).into_iter().chain([(patch, true)]) {
        let mut children = object.children(meter);
        while let Some((name, value)) = children.next_child()? {
            let name = name.rest;
            let (patch, was_used) = patches.take(name)?;
            if was_used || patch.is_some_and(|patch| patch.json_type() == JsonType::Null) {
                continue;
            }
            let comma: &[u8] = if out.len() > start { b"," } else { b"" };
            append(out, &[comma, name, b":"], meter)?;
            match patch {
                Some(patch) => merge((!is_patch).then_some(value), patch, out, meter)?,
                None => append(out, &[value.text(meter)?], meter)?,
            }
        }
    }
    append(out, &[b"}"], meter)
}

/// Has the result of [`merge`], but replaces only the members that the patch names.
pub(crate) fn merge_in_place(
    target: Node<'_>,
    patch: Node<'_>,
    splicer: &mut Splicer<'_>,
) -> Result<(), JsonError> {
    let (meter, mut text) = (splicer.meter, Vec::new());
    if [target, patch].iter().any(|node| node.json_type() != JsonType::Object) {
        merge(None, patch, &mut text, meter)?;
        return splicer.replace(target, 0..target.text(meter)?.len(), &text);
    }
    let mut patches = Patches::of(patch, meter)?;
    let mut is_named = [false; 256];
    patches.members.iter().for_each(|(name, _)| is_named[short_hash(name)] = true);
    let may_follow = |at: usize| is_named[short_hash(&target.rest[at + 1..])];
    let (mut scan, mut unused) = (Scan::new(target.rest, meter), patches.members.len());
    while unused > 0 && !scan.has_ended {
        let rest = &target.rest[scan.at + 1..];
        let name = &rest[..string_length(rest, meter)?];
        if let (Some(patch), false) = patches.take(name)? {
            let value = target.child_at(scan.at + 1, name.len() + 1)?;
            match patch.json_type() == JsonType::Null {
                true => splicer.remove(value)?,
                false => merge_in_place(value, patch, splicer)?,
            }
            unused -= 1;
        }
        if unused > 0 {
            scan.pass_until(OTHER_NAME_NS, may_follow)?;
        }
    }
    if unused == 0 {
        return Ok(());
    }
    let (mut members, is_emptied) = (patch.children(meter), splicer.is_emptied(target, scan.at));
    while let Some((name, value)) = members.next_child()? {
        if value.json_type() != JsonType::Null && !patches.take(name.rest)?.1 {
            let comma: &[u8] = if is_emptied && text.is_empty() { b"" } else { b"," };
            append(&mut text, &[comma, name.rest, b":"], meter)?;
            merge(None, value, &mut text, meter)?;
        }
    }
    splicer.replace(target, scan.at..scan.at, &text)
}

/// One byte of a hash of the name with which `text` begins. Names tend to differ at their end.
fn short_hash(text: &[u8]) -> usize {
    let end = next_special(text, 1);
    (fingerprint(&text[end.saturating_sub(size_of::<u64>())..end]) >> 56) as usize
}
