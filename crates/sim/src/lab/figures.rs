//! The measured values of a test, each with the limit of the MIT course and Quorate's own limit.

use std::fmt;

use crate::world::schedule::{MS, Micros};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Figure {
    /// A measured quantity, with its unit.
    pub what: &'static str,
    pub measured: u64,
    /// The limit of the course, if it has one.
    pub lab: Option<u64>,
    /// Our limit, if we have one.
    pub ours: Option<u64>,
    pub at_least: u64,
}

impl Figure {
    /// A value with the limit of the course and our own limit, which must not be higher.
    pub fn new(what: &'static str, measured: u64, lab: u64, ours: u64) -> Self {
        assert!(ours <= lab, "our limit of {what} is looser than the course's");
        Self { what, measured, lab: Some(lab), ours: Some(ours), at_least: 0 }
    }

    /// A value that only we limit.
    pub fn of_ours(what: &'static str, measured: u64, ours: u64) -> Self {
        Self { what, measured, lab: None, ours: Some(ours), at_least: 0 }
    }

    /// A value without a limit.
    pub fn seen(what: &'static str, measured: u64) -> Self {
        Self { what, measured, lab: None, ours: None, at_least: 0 }
    }

    /// A time in milliseconds, rounded up.
    pub fn ms(what: &'static str, measured: Micros, lab_ms: u64, ours_ms: u64) -> Self {
        Self::new(what, measured.div_ceil(MS), lab_ms, ours_ms)
    }

    #[must_use]
    pub fn at_least(self, at_least: u64) -> Self {
        Self { at_least, ..self }
    }

    pub fn is_within(&self) -> bool {
        let is_at_most = |limit: Option<u64>| limit.is_none_or(|limit| self.measured <= limit);
        self.measured >= self.at_least && is_at_most(self.lab) && is_at_most(self.ours)
    }
}

/// Prints, for example, `election messages 14 (lab 30, ours 20)`.
impl fmt::Display for Figure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { what, measured, lab, ours, at_least } = self;
        let least = (*at_least > 0).then(|| format!("at least {at_least}"));
        let lab = lab.map(|lab| format!("lab {lab}"));
        let ours = ours.map(|ours| format!("ours {ours}"));
        let limits: Vec<String> = [least, lab, ours].into_iter().flatten().collect();
        write!(f, "{what} {measured}")?;
        if limits.is_empty() { Ok(()) } else { write!(f, " ({})", limits.join(", ")) }
    }
}
