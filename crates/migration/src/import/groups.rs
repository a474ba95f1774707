//! Takes a step of a migration, such as a change of its phase, in all groups of the cluster. [`GroupStep`]
//! decides the order.
//!
//! A *run* is one execution of `quorate import` or `quorate export`.

use anyhow::anyhow;
use quorate_cutover::{GroupStep, Migration, OutOfStep, Phase};

use super::steps::{Known, Trouble, change, join};
use super::writer::Writer;

/// The most steps that are taken to bring one group to the phase of the first group. No group needs more,
/// unless other runs keep interfering.
const STEPS_MAX: usize = 16;

/// A run, and the options that the user has given it.
pub(super) struct Runner<'a> {
    pub(super) run: u64,
    /// The names that identify the source.
    pub(super) source: &'a str,
    pub(super) replaces: bool,
    pub(super) aborts: bool,
}

impl Runner<'_> {
    fn find<'m>(&self, moves: &'m [Known]) -> Option<&'m Migration> {
        moves.iter().map(|known| &known.it).rfind(|it| it.is_from(self.source))
    }
}

impl Writer {
    /// Takes a step in the first group, and brings the other groups to the same phase. Returns the latest
    /// state of the first group's migrations.
    pub(super) fn step_everywhere(&self, words: &[&str], runner: &Runner<'_>) -> Result<Vec<Known>, Trouble> {
        let mut moves = self.step(0, words)?;
        for group in 1..self.count() {
            let is_concerned = runner
                .find(&moves)
                .map_or(runner.aborts, |first| first.run == runner.run || first.phase == Phase::TakenOver);
            if is_concerned {
                // The step has already run in the first group, so after an error its outcome is unknown.
                moves = self.align(group, runner).map_err(|trouble| Trouble { is_open: true, ..trouble })?;
            }
        }
        Ok(moves)
    }

    fn align(&self, group: usize, runner: &Runner<'_>) -> Result<Vec<Known>, Trouble> {
        let mut own_moves = self.step(group, &["LOOK"])?;
        for _ in 0..STEPS_MAX {
            let moves = self.step(0, &["LOOK"])?;
            let first = runner.find(&moves);
            let same = own_moves
                .iter()
                .map(|known| &known.it)
                .find(|own| Some(own.number) == first.map(|first| first.number));
            let own = same.or(runner.find(&own_moves));
            let step = GroupStep::next(first, own, runner.run, runner.aborts).map_err(|OutOfStep| {
                anyhow!(
                    "group {} is not as far in this import as group 1, perhaps because a group was restored \
                     from a backup. End the import with --abort, and begin again",
                    group + 1
                )
            })?;
            let Some(words) = step.and_then(|step| words_of(step, first, own, runner)) else {
                return Ok(moves);
            };
            let taken = self.step(group, &words.iter().map(String::as_str).collect::<Vec<_>>());
            own_moves = taken.map_err(|Trouble { why, is_open }| Trouble {
                why: why.context(format!("group {}", group + 1)),
                is_open,
            })?;
        }
        Err(anyhow!("other commands keep changing the state of this import").into())
    }
}

fn words_of(
    step: GroupStep,
    first: Option<&Migration>,
    own: Option<&Migration>,
    runner: &Runner<'_>,
) -> Option<Vec<String>> {
    let changed = |next, databases: u16| {
        let (own, databases) = (own?, databases.to_string());
        let (number, run) = (own.number.to_string(), own.run.to_string());
        Some(change([&number, &run], own.phase, next, &databases).into_iter().map(str::to_owned).collect())
    };
    match step {
        GroupStep::Begin => {
            let Migration { number, by, source, databases, .. } = first?;
            let words = ["BEGIN", &number.to_string(), by, source, &databases.to_string(), "REPLACE"]
                .map(str::to_owned);
            Some(words[..5 + usize::from(runner.replaces)].to_vec())
        }
        GroupStep::Join => Some(join(own?.number, own?.run, runner.run, &first?.by, &first?.source).to_vec()),
        GroupStep::AddDatabases => changed(Some(own?.phase), first?.databases),
        GroupStep::Change(next) => changed(next, 0),
    }
}
