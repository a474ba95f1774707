//! The versions that the binaries of two servers support, and whether the servers can work together.

use std::fmt;

use quorate_keyspace::levels::{LEVEL_MAX, LEVEL_MIN, LEVEL_SERVED_MIN};
use quorate_replica::wire::{PROTOCOL_VERSION, PROTOCOL_VERSION_MIN};

/// The release whose newest format level is [`LEVEL_SERVED_MIN`].
const PREVIOUS_RELEASE: &str = "0.5.0";

/// Versions from the oldest to the newest, inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Range {
    pub(super) oldest: u16,
    pub(super) newest: u16,
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { oldest, newest } = self;
        if oldest == newest { write!(f, "{newest}") } else { write!(f, "{oldest} to {newest}") }
    }
}

impl Range {
    fn holds(self, version: u16) -> bool {
        (self.oldest..=self.newest).contains(&version)
    }

    /// The newest version that both support.
    fn common(self, other: Self) -> Option<u16> {
        let newest = self.newest.min(other.newest);
        (self.holds(newest) && other.holds(newest)).then_some(newest)
    }
}

/// The versions that a binary supports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Versions {
    /// Versions of the peer protocol.
    pub(super) protocol: Range,
    /// Format levels of log and snapshots that the binary can read and write
    /// ([`quorate_replica::cluster::versions`]).
    pub(super) levels: Range,
    /// The format level of the server's cluster, if known.
    pub(super) acts_at: Option<u16>,
    /// The version of the binary.
    pub(super) program: String,
}

/// Which server must be upgraded.
enum TooOld {
    This,
    Other,
}

impl Versions {
    /// The versions that this binary supports, in a cluster with this format level.
    pub(super) fn own(acts_at: Option<u16>) -> Self {
        Self {
            protocol: Range { oldest: PROTOCOL_VERSION_MIN, newest: PROTOCOL_VERSION },
            levels: Range { oldest: LEVEL_MIN, newest: LEVEL_MAX },
            acts_at,
            program: env!("CARGO_PKG_VERSION").to_owned(),
        }
    }

    /// The version of the peer protocol that both servers use.
    ///
    /// # Errors
    /// A message for the operator if the servers cannot work together. `other` names the other server.
    pub(super) fn meet(&self, theirs: &Self, other: &str) -> Result<u16, String> {
        let (own, their) = (&self.program, &theirs.program);
        // Several releases share a version of the protocol, so only the format level tells them apart.
        if theirs.levels.newest < LEVEL_SERVED_MIN {
            return Err(format!("{other} runs quorate {their}, which is {}", too_old_to_meet()));
        }
        let Some(spoken) = self.protocol.common(theirs.protocol) else {
            let who = too_old(self.protocol, theirs.protocol.oldest);
            return Err(format!(
                "{other} runs quorate {their} and speaks version {} of the protocol between servers; this server runs quorate \
                 {own} and speaks {}: {}",
                theirs.protocol,
                self.protocol,
                advice(&who, other)
            ));
        };
        for (acts_at, range, is_ours) in
            [(theirs.acts_at, self.levels, true), (self.acts_at, theirs.levels, false)]
        {
            let Some(level) = acts_at.filter(|level| !range.holds(*level)) else { continue };
            let who = match (range.newest < level, is_ours) {
                (true, true) | (false, false) => TooOld::This,
                (true, false) | (false, true) => TooOld::Other,
            };
            let subject = if is_ours {
                format!("this server, quorate {own},")
            } else {
                format!("{other}, quorate {their},")
            };
            return Err(format!(
                "the cluster uses format level {level}, and {subject} supports {range}: {}",
                advice(&who, other)
            ));
        }
        if self.levels.common(theirs.levels).is_none() {
            let who = too_old(self.levels, theirs.levels.oldest);
            return Err(format!(
                "{other} runs quorate {their} and supports format level {}; this server runs quorate {own} \
                 and supports {}: {}",
                theirs.levels,
                self.levels,
                advice(&who, other)
            ));
        }
        Ok(spoken)
    }
}

/// The reason and the advice with which a server from before the previous release is refused.
pub(super) fn too_old_to_meet() -> String {
    format!(
        "too old for this server: upgrade all servers to {PREVIOUS_RELEASE} first, or stop all servers, and \
         then start them with {}",
        env!("CARGO_PKG_VERSION")
    )
}

fn too_old(own: Range, their_oldest: u16) -> TooOld {
    if own.newest < their_oldest { TooOld::This } else { TooOld::Other }
}

fn advice(who: &TooOld, other: &str) -> String {
    match who {
        TooOld::This => {
            "this server is too old for it: stop it, and start it with the binary that the others run"
                .to_owned()
        }
        TooOld::Other => format!(
            "{other} is too old for this server: stop it, and start it with the binary that the others run. \
             If most servers run the older binary, start this server with that binary instead"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The format levels count from that of the previous release, which is 1.
    fn versions(protocol: (u16, u16), levels: (u16, u16), acts_at: u16) -> Versions {
        let range = |(oldest, newest)| Range { oldest, newest };
        let level = |number| LEVEL_SERVED_MIN + number - 1;
        Versions {
            protocol: range(protocol),
            levels: range((level(levels.0), level(levels.1))),
            acts_at: (acts_at > 0).then(|| level(acts_at)),
            program: format!("0.{}.0", protocol.1),
        }
    }

    #[test]
    fn the_newest_common_version_is_used() {
        let own = versions((3, 5), (1, 2), 0);
        for (theirs, spoken) in [((3, 5), 5), ((1, 4), 4), ((4, 9), 5), ((1, 3), 3), ((5, 7), 5)] {
            assert_eq!(own.meet(&versions(theirs, (1, 1), 0), "node 2"), Ok(spoken));
        }
    }

    /// Asserts that both servers refuse, and agree on which server is too old.
    #[track_caller]
    fn refused(one: &Versions, two: &Versions, reason: &str, old_is_one: bool) {
        for (own, theirs, is_own) in [(one, two, old_is_one), (two, one, !old_is_one)] {
            let sentence = own.meet(theirs, "node 9").unwrap_err();
            assert!(sentence.contains(reason), "{sentence}");
            let who = if is_own { "this server is too old" } else { "node 9 is too old" };
            assert!(sentence.contains(who), "{sentence}");
        }
    }

    #[test]
    fn without_a_common_version_both_agree_which_server_is_too_old() {
        let one = versions((3, 5), (1, 2), 0);
        refused(&one, &versions((6, 8), (1, 2), 0), "protocol between servers", true);
        refused(&one, &versions((1, 2), (1, 2), 0), "protocol between servers", false);
        refused(&one, &versions((3, 6), (3, 4), 0), "and supports format level", true);
    }

    #[test]
    fn a_server_that_does_not_support_the_level_of_the_cluster_is_refused() {
        let older = versions((3, 3), (1, 2), 0);
        assert_eq!(older.meet(&versions((3, 4), (1, 3), 2), "node 9"), Ok(3), "it acts as if it were older");
        refused(&older, &versions((3, 4), (1, 3), 3), "uses format level", true);
        // This binary is so new that it no longer supports the format level of the cluster.
        let cluster = versions((3, 4), (1, 3), 1);
        refused(&cluster, &versions((4, 5), (2, 4), 0), "uses format level", true);
    }
}
