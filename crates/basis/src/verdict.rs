//! Whether a group or a cluster is healthy. Servers, supervisors, proxies and `quorate status` collect
//! different reports, and all decide with the functions here.

use std::fmt;

use crate::wording::list;

/// How well a group or a cluster works, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// Commands get no answer.
    NotServing,
    /// The observer cannot find out, for example because it may not log in.
    Unknown,
    /// Reads succeed, but writes that add data are refused.
    NotAcceptingData,
    /// Commands succeed, but an operator must do something.
    Degraded,
    /// There is no problem.
    Healthy,
}

impl Condition {
    const ALL: [Self; 5] =
        [Self::NotServing, Self::Unknown, Self::NotAcceptingData, Self::Degraded, Self::Healthy];

    /// The words with which a verdict begins. They never change, because scripts and client libraries read
    /// them.
    pub fn words(self) -> &'static str {
        match self {
            Self::NotServing => quorate_resp::phrases::NOT_SERVING,
            Self::Unknown => "Unknown",
            Self::NotAcceptingData => "Not accepting data",
            Self::Degraded => "Degraded",
            Self::Healthy => "Healthy",
        }
    }

    /// The CSS class with which web pages show this condition.
    pub fn tone(self) -> &'static str {
        match self {
            Self::NotServing | Self::NotAcceptingData => "bad",
            Self::Unknown | Self::Degraded => "warn",
            Self::Healthy => "good",
        }
    }

    /// The verdict with this condition and this explanation.
    pub fn because(self, reason: impl Into<String>) -> Verdict {
        Verdict { condition: self, reason: reason.into() }
    }
}

/// A condition with its explanation. It is shown as one sentence, such as `Degraded: group 2 of 3.`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// What programs act on.
    pub condition: Condition,
    /// What people read after the colon.
    pub reason: String,
}

/// What an observer knows about a group that answers reads.
#[derive(Clone, Copy, Debug)]
pub struct ServingGroup {
    /// The number of all voters.
    pub voters: u64,
    /// The number of voters that are up.
    pub up: u64,
    /// How many more servers may fail.
    pub may_fail: u64,
    /// A server has a problem that is more than a warning.
    pub has_problem: bool,
}

impl Verdict {
    /// Reads the verdict of another process, or only its first words.
    pub fn parse(text: &str) -> Self {
        let (words, reason) = text.split_once(": ").unwrap_or((text, ""));
        let condition = Condition::ALL.into_iter().find(|condition| condition.words() == words);
        condition.map_or_else(|| Condition::Unknown.because(text), |condition| condition.because(reason))
    }

    /// The verdict on one group, such as `Healthy: 3 of 3 servers are up, 1 may fail.`
    pub fn of_group(ServingGroup { voters, up, may_fail, has_problem }: ServingGroup) -> Self {
        let may_fail = if may_fail == 0 { "none".to_owned() } else { may_fail.to_string() };
        let verb = if voters == 1 { "is" } else { "are" };
        let condition = if up < voters || has_problem { Condition::Degraded } else { Condition::Healthy };
        condition.because(format!("{up} of {voters} servers {verb} up, {may_fail} may fail."))
    }

    /// The verdict on all groups together, which names those in the worst condition.
    pub fn of_groups(groups: impl Iterator<Item = Condition>) -> Self {
        let groups = Vec::from_iter(groups);
        let worst = groups.iter().copied().min().unwrap_or(Condition::Healthy);
        let numbers = Vec::from_iter((1..=groups.len()).filter(|number| groups[number - 1] == worst));
        let plural = if numbers.len() == 1 { "" } else { "s" };
        worst.because(match worst == Condition::Healthy {
            true => format!("all {} groups.", groups.len()),
            false => format!("group{plural} {} of {}.", list(numbers), groups.len()),
        })
    }

    /// Adds a problem that no server sees, such as that of a proxy. It never hides a problem of the groups,
    /// and never says that they do not serve.
    #[must_use]
    pub fn with_problem(self, problem: Option<&str>) -> Self {
        problem.filter(|_| self.is_healthy()).map_or(self, |problem| Condition::Degraded.because(problem))
    }

    /// Whether there is no problem.
    pub fn is_healthy(&self) -> bool {
        self.condition == Condition::Healthy
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.condition.words(), self.reason)
    }
}

#[cfg(test)]
mod tests {
    use super::Condition::{Degraded, Healthy, NotServing, Unknown};
    use super::*;

    #[test]
    fn a_verdict_survives_its_way_to_another_process() {
        for condition in Condition::ALL {
            let verdict = condition.because("disk full: make room");
            assert_eq!(Verdict::parse(&verdict.to_string()), verdict);
            assert_eq!(Verdict::parse(condition.words()).condition, condition);
        }
        assert_eq!(Verdict::parse("Healthy<script>").condition, Unknown);
    }

    #[test]
    fn the_worst_groups_decide_and_other_problems_only_degrade() {
        let of = |groups: [Condition; 3], problem| {
            Verdict::of_groups(groups.into_iter()).with_problem(problem).to_string()
        };
        assert_eq!(of([Healthy; 3], None), "Healthy: all 3 groups.");
        assert_eq!(of([Healthy; 3], Some("a proxy")), "Degraded: a proxy");
        assert_eq!(of([NotServing, Degraded, NotServing], Some("a proxy")), "Not serving: groups 1, 3 of 3.");
    }
}
