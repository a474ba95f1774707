//! The flags in a command's definition (`Spec`). They say how the servers treat the command.

/// A set of flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flags(u32);

impl Flags {
    /// No flags.
    pub const NONE: Self = Self(0);
    /// The command can make the data larger, so it is refused when memory or disk space is low.
    pub const GROWS: Self = Self(1);
    /// The command takes constant or logarithmic time.
    pub const FAST: Self = Self(1 << 1);
    /// Redis counts the command as slow, but its work depends only on the size of its arguments.
    pub const SHORT: Self = Self(1 << 2);
    /// The reply contains the versions of the command's keys, for the client's next transaction.
    pub const WATCHES: Self = Self(1 << 3);
    /// A key of the command can be the name of a [`Feed`](crate::execution::feed::Feed).
    pub const READS_FEEDS: Self = Self(1 << 4);
    /// The timeout of this blocking command is its first argument instead of the last.
    pub const TIMEOUT_FIRST: Self = Self(1 << 5);
    /// Running the command twice is harmless, so it needs no sequence number in a session. A proxy inserts
    /// such a command between two commands of its client, whose sequence numbers leave no gap.
    pub const UNNUMBERED: Self = Self(1 << 31);
    /// The command runs a script or a function.
    pub const RUNS_SCRIPT: Self = Self(1 << 6);
    /// The first argument is the text of a script, which can declare that it changes nothing.
    pub const HAS_SCRIPT: Self = Self(1 << 7);
    /// Scripts cannot run the command.
    pub const NOT_IN_SCRIPTS: Self = Self(1 << 8);
    /// The server's log output records who has sent the command.
    pub const AUDITED: Self = Self(1 << 9);
    /// Only administrators need the command.
    pub const ADMIN: Self = Self(1 << 10);
    /// The command needs no login.
    pub const NO_LOGIN: Self = Self(1 << 11);
    /// Redis runs the command even while it loads its data.
    pub const LOADING: Self = Self(1 << 12);
    /// Redis runs the command even on a replica whose data is stale.
    pub const STALE: Self = Self(1 << 13);
    /// The command cannot be part of a transaction: it asks the cluster, or would have an effect even if the
    /// transaction is aborted.
    pub const NOT_IN_MULTI: Self = Self(1 << 14);
    /// Between `MULTI` and `EXEC`, the command runs at once instead of being queued.
    pub const IN_MULTI_AT_ONCE: Self = Self(1 << 15);
    /// A subscriber can use the command with RESP2, in which messages look like replies.
    pub const FOR_SUBSCRIBERS: Self = Self(1 << 16);
    /// The arguments are channels from which the client wants to receive messages.
    pub const RECEIVES: Self = Self(1 << 17);
    /// The arguments are patterns for the names of channels.
    pub const HAS_PATTERNS: Self = Self(1 << 18);
    /// The arguments contain another command.
    pub const TAKES_COMMAND: Self = Self(1 << 19);
    /// The leader answers the command.
    pub const BY_LEADER: Self = Self(1 << 20);
    /// The definition stands for the first word of several subcommands, such as `CONFIG`, and not for a
    /// command.
    pub const CONTAINER: Self = Self(1 << 21);
    /// The command needs a log entry but changes no key, and Redis runs it during `CLIENT PAUSE WRITE`.
    pub const NOT_PAUSED: Self = Self(1 << 22);
    /// The command names no key, and reads or deletes all keys of the current database.
    pub const WHOLE_DATABASE: Self = Self(1 << 23);
    /// The command deletes the keys of all databases.
    pub const ALL_DATABASES: Self = Self(1 << 24);
    /// The command treats each of its keys by itself, so a proxy can divide it by group. Outside of
    /// transactions, scripts and `ONCE`, a group accepts the command with keys of several of its slots.
    pub const DIVISIBLE: Self = Self(1 << 25);
    /// The command can add its data to another database than the current one, and checks the memory limit of
    /// that database itself.
    pub const NAMES_TARGET: Self = Self(1 << 26);
    /// The command names no key, and uses the search indexes of the current database. It checks the user's
    /// access to their keys itself.
    pub const USES_INDEXES: Self = Self(1 << 27);
    /// The command only looks at the properties of its keys, which the LRU and LFU policies do not count as a
    /// use.
    pub const INSPECTS: Self = Self(1 << 28);
    /// The command replaces the strings in its keys.
    pub const SETS_STRINGS: Self = Self(1 << 29);
    /// The arguments after the key are fields of a hash, each with its new value.
    pub const SETS_FIELDS: Self = Self(1 << 30);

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
