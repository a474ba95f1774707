//! Supervisors and restores act on states of the groups that can be of any age. This module keeps a state
//! from each stage of each split, and checks at the end that no choice of them leads to a wrong conclusion.

use std::collections::BTreeSet;

use quorate_keyspace::{Placement, Sharding};
use quorate_layout::map::Map;
use quorate_layout::splits::{Fate, SplitState};
use quorate_replica::Machine;
use quorate_replica::machine::splits::Attempt;
use quorate_storage::ClusterId;

use crate::world::prng::Prng;

/// The restores of one run.
const RESTORES: usize = 2;

/// What distinguishes the stages: the attempt, whether keys are left to remove, and whether there are keys.
type Stage = (ClusterId, Placement, Option<Attempt>, bool, bool);

#[derive(Default)]
pub(crate) struct SplitStates(Vec<(Stage, Machine)>);

fn keys_of(machine: &Machine) -> impl Iterator<Item = (u8, Vec<u8>)> {
    [0, 1].into_iter().flat_map(|database| {
        machine.keyspace().iter_with_foreign(database).map(move |(key, _)| (database, key.to_vec()))
    })
}

impl SplitStates {
    pub(crate) fn watch(&mut self, machine: &Machine) {
        let keyspace = machine.keyspace();
        let stage = (
            machine.cluster(),
            keyspace.placement(),
            machine.split_attempt(),
            machine.is_splitting(),
            keyspace.keys_with_foreign() > 0,
        );
        if machine.following().is_none()
            && machine.limits().is_some()
            && self.0.iter().rev().all(|(known, _)| *known != stage)
        {
            self.0.push((stage, machine.clone()));
        }
    }

    pub(crate) fn check(&self, prng: &mut Prng) -> Result<(), String> {
        self.check_fates()?;
        (0..RESTORES).try_for_each(|_| self.check_restore(prng))
    }

    /// No report of a parent makes a machine discard the chosen child, or keep another child.
    fn check_fates(&self) -> Result<(), String> {
        let reports: Vec<(String, SplitState)> =
            self.0.iter().map(|(_, it)| (it.cluster().to_string(), it.split_state())).collect();
        for (split, chosen) in
            reports.iter().filter_map(|(_, it)| it.split.as_ref().zip(it.chosen.as_deref()))
        {
            for (_, report) in reports.iter().filter(|(cluster, _)| *cluster == split.cluster) {
                let fates =
                    [chosen, "another"].map(|child| split.fate(Some(child), Some(report), &Map::default()));
                if !matches!(fates, [Fate::Open, Fate::Open] | [Fate::Chosen, Fate::Cancelled]) {
                    return Err(format!(
                        "by {report:?}, the fates of the child of {split:?} and of a rival are {fates:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Restores each group from a state of any age, of its own or of an ancestor. Each key of these states
    /// must end in its group, and in no other.
    fn check_restore(&self, prng: &mut Prng) -> Result<(), String> {
        let latest =
            self.0.iter().map(|((_, placement, ..), _)| placement.sharding()).reduce(Sharding::or_later);
        for placement in latest.into_iter().flat_map(Sharding::placements) {
            let usable: Vec<&Machine> =
                self.0.iter().map(|(_, it)| it).filter(|it| it.has_keys_of(placement)).collect();
            let mut machine =
                (*prng.pick(&usable).ok_or(format!("no state has the keys of {placement}"))?).clone();
            let expected: BTreeSet<_> =
                keys_of(&machine).filter(|(database, key)| placement.has_key(*database, key)).collect();
            machine.narrow_to(placement)?;
            if keys_of(&machine).collect::<BTreeSet<_>>() != expected {
                return Err(format!("{placement} is restored with other keys than its own"));
            }
        }
        Ok(())
    }
}
