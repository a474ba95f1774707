//! The cursor of `SCAN` in a spread database. The scan goes through the groups in the order of their numbers.
//! So the child of a split comes last, and a key that moves there can appear twice, but is never missed.
//!
//! | bits | content |
//! |---|---|
//! | 0 to 3 | the number of the group, minus 1 |
//! | 4 to 41 | the cursor in that group |
//! | 42 to 45 | the number of splits that the proxy knew. A proxy that knows fewer would end the scan early |
//!
//! In a cluster that began with one group, the cursor in the group comes first, and the group has the bits 38
//! to 41. So a scan that began without a proxy continues.

use bytes::Bytes;
use quorate_keyspace::Sharding;
use quorate_keyspace::slots::GROUPS_MAX;

use crate::replies::{encoded, first_text};
use crate::target::Target;

const SPLITS_SHIFT: u32 = 42;
const GROUP_CURSORS: u64 = 1 << 38;

fn number(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// The target of a `SCAN` with this cursor.
pub(crate) fn target(cursor: &[u8], sharding: Sharding) -> Target {
    let Some(cursor) = number(cursor) else { return Target::Invalid };
    let splits_max = GROUPS_MAX - sharding.at_founding().groups();
    let splits = Some(cursor >> SPLITS_SHIFT).filter(|splits| *splits <= splits_max.into()).unwrap_or(0);
    if splits > sharding.splits().into()
        && let Some(parent) = sharding.parent_of(sharding.groups() + 1)
    {
        return Target::LaterScan(parent);
    }
    let (cursor, groups) = (cursor - (splits << SPLITS_SHIFT), u64::from(GROUPS_MAX));
    let (place, cursor) = match sharding.founding_groups() {
        1 => (cursor / GROUP_CURSORS % groups, cursor % GROUP_CURSORS),
        _ => (cursor % groups, cursor / groups),
    };
    Target::Scan { group: (place as u8 + 1).min(sharding.groups()), cursor }
}

/// The answer of a group to `SCAN`, with the cursor for the client.
pub(crate) fn scanned(reply: Bytes, group: u8, sharding: Sharding) -> Bytes {
    let Some((cursor, keys)) = first_text(&reply).and_then(|(cursor, keys)| Some((number(cursor)?, keys)))
    else {
        return reply;
    };
    let place = u64::from(if cursor == 0 { group % sharding.groups() } else { group - 1 });
    let cursor = match sharding.founding_groups() {
        1 => cursor | (place * GROUP_CURSORS),
        _ => cursor.saturating_mul(GROUPS_MAX.into()) | place,
    };
    let cursor = if cursor == 0 { 0 } else { cursor | u64::from(sharding.splits()) << SPLITS_SHIFT };
    [&b"*2\r\n"[..], &encoded(|encoder| encoder.bulk(cursor.to_string().as_bytes())), keys].concat().into()
}

#[cfg(test)]
mod tests {
    use quorate_resp::phrases::SPLIT_REFUSAL;

    use super::*;
    use crate::replies::command;
    use crate::{Output, Router, ToGroups};

    const END: Bytes = Bytes::from_static(b"*2\r\n$1\r\n0\r\n*0\r\n");

    /// A router that knows two groups, and has been asked to continue a scan that has passed group 1 after
    /// its split.
    fn stale_router() -> (Router, Output, Sharding) {
        let two = Sharding::new(2, false).unwrap();
        let three = two.grown_to(3).unwrap();
        let cursor = Bytes::copy_from_slice(first_text(&scanned(END, 1, three)).unwrap().0);
        let (mut router, mut out) = (Router::new(two, (1..=3).collect(), "", None), Output::default());
        router.command(Ok(vec!["SCAN".into(), cursor]), &mut out);
        assert_eq!(std::mem::take(&mut out.to_groups), [ToGroups::Send(1, command(&["DBSIZE"]))]);
        (router, out, three)
    }

    #[test]
    fn a_router_that_has_not_heard_of_a_split_does_not_end_the_scan() {
        let (mut router, mut out, three) = stale_router();
        router.learn_sharding(three);
        router.received(1, format!("-{SPLIT_REFUSAL}3 since …\r\n").into(), &mut out);
        assert_eq!(out.to_groups, [ToGroups::Close(1), ToGroups::Send(2, command(&["SCAN", "0"]))]);
        router.received(2, END, &mut out);
        let next = first_text(&out.client).unwrap().0;
        assert!(matches!(target(next, three), Target::Scan { group: 3, cursor: 0 }));
    }

    #[test]
    fn a_cursor_that_claims_a_split_in_vain_is_invalid() {
        let (mut router, mut out, _) = stale_router();
        router.received(1, ":0\r\n".into(), &mut out);
        assert_eq!(out.client, "-ERR invalid cursor\r\n");
    }
}
