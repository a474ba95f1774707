//! How a command behaves, whatever its function does.

/// A set of flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flags(u32);

impl Flags {
    /// No flags.
    pub const NONE: Self = Self(0);
    /// It can make the data larger, so it is refused when memory or disk space is low.
    pub const GROWS: Self = Self(1);
    /// It takes constant or logarithmic time.
    pub const FAST: Self = Self(1 << 1);
    /// Its work depends only on its arguments, although Redis calls it slow.
    pub const SHORT: Self = Self(1 << 2);
    /// Its reply contains the versions of its keys, for the client's next transaction.
    pub const WATCHES: Self = Self(1 << 3);
    /// One of its keys can be the name of a [`Feed`](crate::feed::Feed).
    pub const READS_FEEDS: Self = Self(1 << 4);
    /// The time for which its client waits is the first argument instead of the last one.
    pub const TIMEOUT_FIRST: Self = Self(1 << 5);
    /// It may run twice, so it needs no number of a session. A proxy sends it between the commands of its client, which own all numbers.
    pub const UNNUMBERED: Self = Self(1 << 31);
    /// It runs a script or a function.
    pub const RUNS_SCRIPT: Self = Self(1 << 6);
    /// Its first argument is the text of a script, which can say that it changes nothing.
    pub const HAS_SCRIPT: Self = Self(1 << 7);
    /// Scripts cannot run it.
    pub const NOT_IN_SCRIPTS: Self = Self(1 << 8);
    /// The log of the server says who has sent it.
    pub const AUDITED: Self = Self(1 << 9);
    /// Only administrators need it.
    pub const ADMIN: Self = Self(1 << 10);
    /// It needs no login.
    pub const NO_LOGIN: Self = Self(1 << 11);
    /// Redis runs it while it loads its data, …
    pub const LOADING: Self = Self(1 << 12);
    /// … or while its data is old.
    pub const STALE: Self = Self(1 << 13);
    /// It cannot be part of a transaction: it asks the cluster, or would have an effect even if the rest is aborted.
    pub const NOT_IN_MULTI: Self = Self(1 << 14);
    /// Between `MULTI` and `EXEC`, it runs at once.
    pub const IN_MULTI_AT_ONCE: Self = Self(1 << 15);
    /// A subscriber can use it with RESP2, where messages look like answers.
    pub const FOR_SUBSCRIBERS: Self = Self(1 << 16);
    /// Its arguments are channels from which the client wants to receive, …
    pub const RECEIVES: Self = Self(1 << 17);
    /// … or patterns of their names.
    pub const HAS_PATTERNS: Self = Self(1 << 18);
    /// Its arguments contain another command.
    pub const TAKES_COMMAND: Self = Self(1 << 19);
    /// The leader answers it.
    pub const BY_LEADER: Self = Self(1 << 20);
    /// It is no command, but the first word of several.
    pub const CONTAINER: Self = Self(1 << 21);
    /// It needs a log entry but changes no key, and Redis runs it during `CLIENT PAUSE WRITE`.
    pub const NOT_PAUSED: Self = Self(1 << 22);
    /// It names no key, and reads or deletes all keys of the current database.
    pub const WHOLE_DATABASE: Self = Self(1 << 23);
    /// It deletes the keys of all databases.
    pub const ALL_DATABASES: Self = Self(1 << 24);

    /// The flags of both sets.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether the sets have a flag in common.
    pub const fn overlaps(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}
