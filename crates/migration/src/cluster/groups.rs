//! Takes a step of a migration, such as a change of its phase, in all groups of the cluster. [`GroupStep`]
//! decides the order.
//!
//! A *run* is one execution of `quorate import` or `quorate export`.

use anyhow::{Context as _, anyhow};
use quorate_cutover::{GroupStep, Migration, OutOfStep, Phase};

use super::migrations::{Known, Trouble, change, join, migrations_in};
use super::writer::Writer;

/// The most steps that are taken to bring one group to the phase of the first group. No group needs more,
/// unless other runs keep interfering.
const STEPS_MAX: usize = 16;

/// A run, and the options that the user has given it.
pub(crate) struct Runner<'a> {
    pub(crate) run: u64,
    /// The names that identify the source.
    pub(crate) source: &'a str,
    pub(crate) replaces: bool,
    pub(crate) aborts: bool,
}

impl Runner<'_> {
    fn find<'m>(&self, moves: &'m [Known]) -> Option<&'m Migration> {
        moves.iter().map(|known| &known.it).rfind(|it| it.is_from(self.source))
    }
}

impl Writer {
    /// Takes a step in one group, and returns all migrations of that group after the step.
    pub(crate) fn step(&self, group: usize, words: &[&str]) -> Result<Vec<Known>, Trouble> {
        migrations_in(self.send_step(group, words))
    }

    /// Extends the migration to databases that the source has begun to use.
    pub(crate) fn add_databases(&self, databases: u16) -> anyhow::Result<()> {
        let (now, run) = self.position().context("there is no import")?;
        let runner = Runner { run, source: &now.source, replaces: false, aborts: false };
        let (number, run, databases) = (now.number.to_string(), run.to_string(), databases.to_string());
        let moves =
            self.step_everywhere(&change([&number, &run], now.phase, Some(now.phase), &databases), &runner);
        let found =
            moves.map_err(|trouble| trouble.why)?.into_iter().find(|known| known.it.number == now.number);
        self.note(found.map(|known| known.it), run.parse()?);
        Ok(())
    }

    /// Takes a step in the first group, and brings the other groups to the same phase. Returns the latest
    /// state of the first group's migrations.
    pub(crate) fn step_everywhere(&self, words: &[&str], runner: &Runner<'_>) -> Result<Vec<Known>, Trouble> {
        let moves = self.step(0, words)?;
        let is_concerned = runner
            .find(&moves)
            .map_or(runner.aborts, |first| first.run == runner.run || first.phase == Phase::TakenOver);
        if self.count() == 1 || !is_concerned {
            return Ok(moves);
        }
        // The step has already run in the first group, so after an error its outcome is unknown.
        self.align(runner).map_err(|why| Trouble { why, is_open: true })
    }

    /// Brings all other groups to the phase of the first group, at the same time. A group that fails does not
    /// keep the others from following.
    fn align(&self, runner: &Runner<'_>) -> anyhow::Result<Vec<Known>> {
        let mut steps: Vec<_> = (1..self.count()).map(|group| (group, vec!["LOOK".to_owned()])).collect();
        let mut failure = None;
        for _ in 0..STEPS_MAX {
            let answers = self.send_steps(&steps);
            let moves = self.step(0, &["LOOK"]).map_err(|trouble| trouble.why)?;
            for ((group, _), answer) in std::mem::take(&mut steps).into_iter().zip(answers) {
                let own = migrations_in(answer).map_err(|Trouble { why, is_open }| {
                    // The error of a connection already names its group.
                    if is_open { why } else { why.context(format!("group {}", group + 1)) }
                });
                match own.and_then(|own| next_step(group, &moves, &own, runner)) {
                    Ok(step) => steps.extend(step.map(|words| (group, words))),
                    Err(why) => failure = failure.or(Some(why)),
                }
            }
            if steps.is_empty() {
                return failure.map_or(Ok(moves), Err);
            }
        }
        Err(anyhow!("other commands keep changing the state of this import"))
    }
}

/// The next step for a group with the migrations `own_moves`, if the first group has the migrations `moves`.
fn next_step(
    group: usize,
    moves: &[Known],
    own_moves: &[Known],
    runner: &Runner<'_>,
) -> anyhow::Result<Option<Vec<String>>> {
    let first = runner.find(moves);
    let same = own_moves
        .iter()
        .map(|known| &known.it)
        .find(|own| Some(own.number) == first.map(|first| first.number));
    let own = same.or(runner.find(own_moves));
    let step = GroupStep::next(first, own, runner.run, runner.aborts).map_err(|OutOfStep| {
        anyhow!(
            "group {} is not as far in this import as group 1, perhaps because a group was restored from a \
             backup. End the import with --abort, and begin again",
            group + 1
        )
    })?;
    Ok(step.and_then(|step| words_of(step, first, own, runner)))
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
