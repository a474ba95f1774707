//! Checks on each connection that the server belongs to the expected group. A tool finds a group by adding an
//! offset to the ports of `--servers`. If those ports are already the ports of a group, or if the number of
//! groups is wrong, another group answers. That group's data would then be saved or changed under the wrong
//! name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use quorate_basis::address::Address;
use quorate_basis::groups::GROUP_PORT_STEP;

use crate::ServerConnection;

/// The text of the error about a wrong group begins with these words.
pub const WRONG_GROUP: &str = "wrong group";

/// The groups that this process expects at each address. Two groups at one address mean that the ports of two
/// machines overlap, and one expectation is wrong.
static EXPECTED: Mutex<BTreeMap<Address, BTreeSet<Expected>>> = Mutex::new(BTreeMap::new());

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Expected {
    group: u8,
    /// The number of all groups, if the command knows it.
    groups: Option<u8>,
}

/// What a server or a proxy says about itself. A proxy is group 0.
#[derive(Clone, Copy, Debug)]
struct Found {
    group: u64,
    /// The number of groups before any split. Only some groups know of a split.
    groups: u64,
}

#[derive(Debug)]
struct WrongGroup {
    expected: Expected,
    found: Found,
}

impl std::error::Error for WrongGroup {}

impl fmt::Display for WrongGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { expected, found: Found { group, groups } } = self;
        match group {
            0 => write!(f, "{WRONG_GROUP}: this is a proxy")?,
            _ => write!(f, "{WRONG_GROUP}: this server is in group {group} of {groups}")?,
        }
        let of_all = expected.groups.map(|groups| format!(" of {groups}")).unwrap_or_default();
        write!(f, ", but the command expects group {}{of_all}. ", expected.group)?;
        if *group == u64::from(expected.group) {
            return write!(f, "Set --groups or QUORATE_GROUPS to {groups}");
        }
        write!(
            f,
            "With --group, --groups or QUORATE_GROUPS, --servers takes the ports of the settings: the command itself adds \
             {GROUP_PORT_STEP} times the number of the group"
        )
    }
}

/// Records that these servers must belong to this group.
pub(crate) fn note(servers: &[Address], group: u8, groups: Option<u8>) {
    let mut expected = EXPECTED.lock().unwrap_or_else(PoisonError::into_inner);
    for server in servers {
        expected.entry(server.clone()).or_default().insert(Expected { group, groups });
    }
}

/// Fails if the server belongs to another group than expected. Asks nothing if the command does not concern a
/// certain group.
pub(crate) fn check(connection: &mut ServerConnection, server: &Address, wait: Duration) -> io::Result<()> {
    let all = EXPECTED.lock().unwrap_or_else(PoisonError::into_inner).get(server).cloned();
    let Some(all) = all else { return Ok(()) };
    let found = ask_group(connection, wait)?;
    let is_wrong = |Expected { group, groups }: &Expected| {
        u64::from(*group) != found.group || groups.is_some_and(|groups| u64::from(groups) < found.groups)
    };
    all.into_iter()
        .find(is_wrong)
        .map_or(Ok(()), |expected| Err(io::Error::other(WrongGroup { expected, found })))
}

fn ask_group(connection: &mut ServerConnection, wait: Duration) -> io::Result<Found> {
    if let Some(reply) = connection.group(wait)? {
        return Ok(Found { group: reply.group.into(), groups: reply.sharding.founding_groups().into() });
    }
    // A server that has no state yet knows its group from its settings.
    let info = connection.info(wait)?;
    Ok(Found {
        group: info.number("quorate_group").max(1),
        groups: info.number("quorate_founding_groups").max(1),
    })
}

/// Whether a connection has failed because the server belongs to another group. A retry does not help then.
pub fn is_wrong_group(error: &io::Error) -> bool {
    error.get_ref().is_some_and(<dyn std::error::Error + Send + Sync>::is::<WrongGroup>)
}
