//! Migrates another Quorate cluster, the source, into two groups. A *run* is one execution of `quorate
//! import`. A run can crash or sleep between any two of its requests, and several runs can be active at once.
//! Applications write unique numbers to whichever side accepts writes. Even numbers belong to the first
//! group.
//!
//! Checks that the source and a group never both accept writes, that the last cutover opens all groups, and
//! that each acknowledged number is stored in the groups exactly once.

mod actor;

use quorate_cutover::{Command, Phase};
use quorate_keyspace::Reply as Data;
use quorate_replica::command::Reply;
use quorate_replica::machine::migrations::MigrationStep;

use crate::migrations::cluster::{BEGIN_MS, Cluster};
use crate::world::prng::Prng;
use actor::Actor;

const FAULTY_EVENTS: u64 = 1_500;
const LAST_EVENTS_MAX: u64 = 10_000;
const EVENT_MS: u64 = 100;

/// The source (`old`) and the two groups.
struct Clusters {
    now_ms: u64,
    old: Cluster,
    groups: [Cluster; 2],
}

impl Clusters {
    /// Performs [`MigrationStep::Exit`] on the source. Returns the run that controls the source after the
    /// step, and whether the source is closed for writes.
    fn exit(&mut self, (after, run): (u64, u64), closes: Option<bool>) -> (u64, bool) {
        let reply = self.old.step(self.now_ms, MigrationStep::Exit { after, run, closes });
        let Reply::Data(Data::Array(items)) = reply else { unreachable!("the old cluster has no import") };
        let [Data::Integer(run), Data::Integer(is_closed)] = items[..] else {
            unreachable!("it has two numbers")
        };
        (run.cast_unsigned(), is_closed == 1)
    }
}

pub(crate) fn run(seed: u64) -> Result<u64, String> {
    let mut prng = Prng::new(seed);
    let mut clusters = Clusters {
        now_ms: BEGIN_MS,
        old: Cluster::new(BEGIN_MS),
        groups: [(); 2].map(|()| Cluster::new(BEGIN_MS)),
    };
    let (mut actors, mut confirmed) = (Vec::<(Actor, u64)>::new(), Vec::new());
    for event in 1..LAST_EVENTS_MAX {
        clusters.now_ms += EVENT_MS;
        let (is_faulty, at) = (event < FAULTY_EVENTS, prng.index(actors.len().max(1)));
        let is_open = clusters.groups.each_ref().map(Cluster::has_taken_over);
        // Faults are more frequent during the cutover, when the most can go wrong.
        let is_delicate =
            clusters.groups[0].state().is_some_and(|it| it.phase == Phase::Switching) && prng.chance(0.15);
        match if is_delicate { prng.between(16, 20) } else { prng.below(100) } {
            0..=14 => {
                let Clusters { now_ms, old, groups } = &mut clusters;
                let in_old = old.push(*now_ms, event);
                if in_old && is_open.contains(&true) {
                    return Err("both sides accept writes".to_owned());
                }
                let group = (event % 2) as usize;
                confirmed.extend(
                    (in_old || is_open[group] && groups[group].push(*now_ms, event)).then_some(event),
                );
            }
            _ if !is_faulty && actors.is_empty() && is_open == [true; 2] => {
                return judge(&clusters, &confirmed);
            }
            choice if actors.is_empty() || is_faulty && choice == 15 => {
                let command = match prng.below(10) {
                    0..5 if is_faulty => Command::Import,
                    5 | 6 if is_faulty => Command::Abort { source_is_lost: false, discards_writes: false },
                    _ => Command::Switch { source_is_lost: false },
                };
                actors.push((Actor::new(command, prng.draw() >> 2, &mut clusters), 0));
            }
            _ if !is_faulty && actors[at].0.command == Command::Import => drop(actors.remove(at)),
            _ if actors[at].1 > event => {}
            16..19 if is_faulty => drop(actors.remove(at)),
            19 | 20 if is_faulty => actors[at].1 = event + prng.below(600),
            _ => {
                if !actors[at].0.step(&mut clusters) {
                    actors.remove(at);
                }
            }
        }
    }
    Err("no switch opens all groups".to_owned())
}

fn judge(clusters: &Clusters, confirmed: &[u64]) -> Result<u64, String> {
    let mut numbers: Vec<u64> = clusters.groups.iter().flat_map(Cluster::numbers).collect();
    numbers.sort_unstable();
    match confirmed.iter().zip(&numbers).find(|(one, other)| one != other) {
        None if numbers.len() == confirmed.len() => Ok(numbers.len() as u64),
        found => Err(format!(
            "{} numbers were confirmed, and the groups have {}. The first difference: {found:?}",
            confirmed.len(),
            numbers.len()
        )),
    }
}
