//! The kinds of problems that a server finds.

/// Something that an operator should know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) kind: Kind,
    /// The cause, and the next step.
    pub(crate) text: String,
}

/// Declares each kind in one row.
macro_rules! kinds {
    ($($kind:ident = $name:literal, $endangers:literal;)*) => {
        /// The kinds of problems, the most important first.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[allow(missing_docs, reason = "docs/reference/problems.md explains them by their names")]
        pub enum Kind {
            $($kind,)*
        }

        impl Kind {
            /// In the order of their importance.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// The name of the problem in metrics, in the log output and in the documentation. It never
            /// changes.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }

            /// Whether this problem makes it dangerous to restart another server, because the cluster could
            /// stop.
            pub fn endangers_restarts(self) -> bool {
                match self {
                    $(Self::$kind => $endangers,)*
                }
            }
        }
    };
}

// Each row has the name of the problem, and whether the problem endangers restarts.
kinds! {
    Loading = "loading", true;
    NotFounded = "not-founded", true;
    WrongState = "wrong-state", true;
    WriteHeld = "write-held", true;
    WaitsToJoin = "waits-to-join", true;
    Refused = "refused", true;
    Replaying = "replaying", true;
    NoMajority = "no-majority", true;
    NoLeader = "no-leader", true;
    DataRefused = "data-refused", true;
    ServersMissing = "servers-missing", true;
    ServersApart = "servers-apart", true;
    CannotCatchUp = "cannot-catch-up", true;
    WritesPaced = "writes-paced", true;
    LogDamaged = "log-damaged", true;
    DiskFull = "disk-full", true;
    DiskLow = "disk-low", false;
    DiskSlow = "disk-slow", true;
    ProxyDown = "proxy-down", false;
    IndexStuck = "index-stuck", false;
    MemoryFull = "memory-full", false;
    DatabaseFull = "database-full", false;
    LimitsDiffer = "limits-differ", false;
    ZoneIndispensable = "zone-indispensable", false;
    LearnerMissing = "learner-missing", false;
    ConnectionsFull = "connections-full", true;
    SessionsFull = "sessions-full", false;
    ClockWrong = "clock-wrong", false;
    ImportOpen = "import-open", false;
    ArchiveLate = "archive-late", false;
    ExportStopped = "export-stopped", false;
    SnapshotFailed = "snapshot-failed", true;
    CertificateExpires = "certificate-expires", true;
    WrongPasswords = "wrong-passwords", false;
}

/// Whether the problem of this name makes a cluster degraded. A zone that must not fail is only a warning:
/// some regions have no third zone, and scripts that wait for `Healthy` must work there, too. So are
/// wrong passwords, because any stranger can send them.
pub fn degrades(name: &str) -> bool {
    name != Kind::ZoneIndispensable.name() && name != Kind::WrongPasswords.name()
}

impl Kind {
    /// Whether this problem keeps this server from answering clients.
    pub(crate) fn stops_service(self) -> bool {
        self <= Self::NoLeader
    }
}
