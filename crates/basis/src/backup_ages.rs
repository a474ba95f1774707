//! How old the data of the latest complete backup is, and that of the latest verification.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::wording::plural;

/// The age of the data in a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Age {
    /// The age in seconds.
    pub age_s: u64,
    /// The value of `--max-age` in seconds; 0 without a schedule.
    pub age_s_max: u64,
}

impl Age {
    /// The age at `now_ms` of data from `time_ms`. `None` if that is 0, because nothing was recorded.
    pub fn at(now_ms: u64, time_ms: u64, age_ms_max: u64) -> Option<Self> {
        let age_s = now_ms.saturating_sub(time_ms) / 1_000;
        (time_ms > 0).then_some(Self { age_s, age_s_max: age_ms_max.div_ceil(1_000) })
    }
}

/// What a group, or all groups, have recorded. `None` means never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct BackupAges {
    /// The latest backup of all groups.
    pub backup: Option<Age>,
    /// The latest backup or archive that `quorate verify --latest` has replayed.
    pub verification: Option<Age>,
}

impl BackupAges {
    /// The ages for a whole cluster. The oldest group counts, and a group that was restored since has none.
    pub fn of_cluster(groups: impl Iterator<Item = Self>) -> Self {
        let older =
            |one: Option<Age>, other: Option<Age>| Some(std::cmp::max_by_key(one?, other?, |it| it.age_s));
        let all = groups.reduce(|all, next| Self {
            backup: older(all.backup, next.backup),
            verification: older(all.verification, next.verification),
        });
        all.unwrap_or_default()
    }
}

fn in_words(seconds: u64) -> String {
    let units = [(86_400, "day"), (3_600, "hour"), (60, "minute")];
    let (unit, word) = units.into_iter().find(|(unit, _)| seconds >= 2 * unit).unwrap_or((1, "second"));
    plural(seconds / unit, word)
}

impl fmt::Display for BackupAges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [backup, verification] = [self.backup, self.verification].map(|age| match age {
            None => "none".to_owned(),
            Some(Age { age_s, age_s_max }) if (1..age_s).contains(&age_s_max) => {
                format!("{} old, which is LATE (--max-age is {})", in_words(age_s), in_words(age_s_max))
            }
            Some(Age { age_s, .. }) => format!("{} old", in_words(age_s)),
        });
        write!(f, "Last complete backup: {backup}. Last verified data: {verification}.")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_group_counts() {
        let age = |age_s| Some(Age { age_s, age_s_max: 3_600 });
        let groups = [
            BackupAges { backup: age(5), verification: age(5) },
            BackupAges { backup: age(9_000), verification: None },
        ];
        assert_eq!(
            BackupAges::of_cluster(groups.into_iter()).to_string(),
            "Last complete backup: 2 hours old, which is LATE (--max-age is 60 minutes). Last verified data: none."
        );
    }
}
