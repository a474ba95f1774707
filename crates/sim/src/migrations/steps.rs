//! What all models of the importer share: how an act of a run becomes a step for the cluster, and how the
//! state of the migration becomes the answer. The models differ in their source, and in where a run can be
//! interrupted.

use quorate_cutover::{Act, Answer, Migration, Phase, Run};
use quorate_replica::command::SessionKey;
use quorate_replica::machine::migrations::{MigrationStep, RUN_IDLE_MS_MAX, RunName};

/// What a run tells the cluster about itself.
pub(crate) struct Sender {
    pub(crate) session: SessionKey,
    pub(crate) name: RunName,
    /// The databases that the migration needs, one bit for each.
    pub(crate) databases: u16,
    /// The migration may replace the data that the cluster already has.
    pub(crate) replaces: bool,
}

impl Sender {
    /// A run that migrates database 0, and replaces nothing.
    pub(crate) fn new(session: SessionKey, name: RunName) -> Self {
        Self { session, name, databases: 1, replaces: false }
    }

    /// What the cluster gets for this act of the run. `None` if the act is no step for the cluster.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others concern the source or the data")]
    pub(crate) fn step(self, run: &Run, act: Act) -> Option<MigrationStep> {
        let Self { session, name, databases, replaces } = self;
        let (number, from) = run.state().map_or((0, Phase::Copying), |now| (now.number, now.phase));
        Some(match act {
            Act::Look => MigrationStep::Look,
            Act::Begin => MigrationStep::Begin { session, run: name, databases, replaces },
            Act::Join { after } | Act::Rejoin { after } => {
                MigrationStep::Join { session, number, after, run: name }
            }
            Act::Change(next) => {
                MigrationStep::Change { number, run: name.number, from, next, databases: 0, note: None }
            }
            _ => return None,
        })
    }
}

/// The answer to an act whose step has left the migration in this state.
pub(crate) fn answer(act: Act, state: Option<Migration>, now_ms: u64) -> Answer {
    let lives = state.as_ref().is_some_and(|it| now_ms < it.heard_ms + RUN_IDLE_MS_MAX);
    if act == Act::Look { Answer::Found(state, lives) } else { Answer::Changed(state) }
}
