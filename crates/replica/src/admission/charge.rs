//! The estimated work of a request, and the sums of these estimates.
//!
//! Work is counted in nanoseconds by the formulas of the keyspace, and never by a clock. So the simulator
//! gets the same decisions in each run, and a pause of the process is not blamed on a client.

use quorate_keyspace::DATABASES;

/// The two kinds of requests, each with a bound of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Everything that goes through the log.
    #[default]
    Write,
    Read,
}

impl Lane {
    pub(crate) const BOTH: [Self; 2] = [Self::Write, Self::Read];
}

/// The work of checking a write against its session, and of storing its reply there.
const SESSION_NS: u32 = 1_000;

/// What a request counts while it is in flight. The server's own requests count nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Charge {
    pub(crate) lane: Lane,
    pub(crate) database: u8,
    /// The keys that the scripts of the request use count for eviction.
    pub(crate) follows_scripts: bool,
    /// The work that follows from the size of the request.
    pub(super) fixed_ns: u32,
    /// The further work that similar requests have needed.
    pub(super) expected_ns: u32,
    /// Identifies those requests. 0 if the work depends only on the sizes of the request and its reply.
    pub(super) kind: u32,
}

impl Charge {
    /// Adds the work for a write in a client's session.
    #[inline]
    pub(crate) fn add_session(&mut self) {
        self.fixed_ns = self.fixed_ns.saturating_add(SESSION_NS);
    }

    #[inline]
    pub(crate) fn ns(self) -> u64 {
        u64::from(self.fixed_ns) + u64::from(self.expected_ns)
    }

    #[inline]
    pub(crate) fn can_be_long(self) -> bool {
        self.kind != 0
    }

    /// The place of the database in an array.
    #[inline]
    pub(super) fn place(self) -> usize {
        usize::from(self.database) % DATABASES
    }
}

/// The sums of the charges of some requests, for each lane.
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    total_ns: [u64; 2],
    database_ns: [[u64; DATABASES]; 2],
}

impl InFlight {
    #[inline]
    pub(crate) fn add(&mut self, charge: Charge) {
        self.total_ns[charge.lane as usize] += charge.ns();
        self.database_ns[charge.lane as usize][charge.place()] += charge.ns();
    }

    #[inline]
    pub(crate) fn remove(&mut self, charge: Charge) {
        self.total_ns[charge.lane as usize] -= charge.ns();
        self.database_ns[charge.lane as usize][charge.place()] -= charge.ns();
    }

    #[inline]
    pub(crate) fn total_ns(&self, lane: Lane) -> u64 {
        self.total_ns[lane as usize]
    }

    /// The sum for the lane and the database of this charge.
    pub(crate) fn beside(&self, charge: Charge) -> u64 {
        self.database_ns[charge.lane as usize][charge.place()]
    }
}
