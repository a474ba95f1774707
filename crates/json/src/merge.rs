//! JSON Merge Patch (RFC 7396) on canonical texts.

use crate::error::JsonError;
use crate::format::append;
use crate::meter::Meter;
use crate::node::{JsonType, Node};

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
    let (start, patches) = (out.len(), patch.sorted_members(meter)?);
    let mut is_used = vec![false; patches.len()];
    let rounds = u64::from(patches.len().max(1).ilog2()) + 1;
    let target = target.filter(|target| target.json_type() == JsonType::Object);
    for (object, is_patch) in target.map(|target| (target, false)).into_iter().chain([(patch, true)]) {
        let mut children = object.children(meter);
        while let Some((name, value)) = children.next_child()? {
            let name = name.rest;
            meter.charge(rounds * (20 + name.len() as u64 / 8))?;
            let index = patches.binary_search_by_key(&name, |(name, _)| name).ok();
            let was_used = index.is_some_and(|index| std::mem::replace(&mut is_used[index], true));
            let patch = index.map(|index| patches[index].1);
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
