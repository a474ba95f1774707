use proptest::prelude::*;
use quorate_keyspace::Sharding;

use super::*;

const GROUPS_MAX: u8 = 4;

/// A run that takes one step at a time, so that other runs come in between.
#[derive(Debug)]
struct Process {
    name: String,
    extent: Extent,
    keep: usize,
    /// The next group to write, and the last one that the run knows of.
    groups: std::ops::RangeInclusive<u8>,
    has_written: bool,
    /// The subdirectories that are not listed yet.
    unlisted: Vec<Subdirectory>,
    seen: Sets,
    deletions: Option<Vec<(String, Subdirectory)>>,
}

struct World {
    sharding: Sharding,
    sets: Sets,
}

impl World {
    fn new(founding: u8) -> Self {
        Self { sharding: Sharding::new(founding, false).unwrap(), sets: Sets::new() }
    }

    fn subdirectory_of(&self, group: u8) -> Subdirectory {
        Some(group).filter(|group| *group > 1 || self.sharding.founding_groups() > 1)
    }

    fn begin(&self, time: usize, keep: usize, only: Option<u8>) -> Process {
        let only = only.filter(|group| self.sharding.groups() >= 2.max(*group));
        Process {
            name: format!("{time:09}"),
            extent: only.map_or(Extent::Complete, |group| Extent::OneGroup(self.subdirectory_of(group))),
            keep,
            groups: only.map_or(1..=self.sharding.groups(), |group| group..=group),
            has_written: false,
            unlisted: (1..=GROUPS_MAX).rev().map(|group| self.subdirectory_of(group)).collect(),
            seen: Sets::new(),
            deletions: None,
        }
    }

    /// Returns false if the run has ended. The group `down` does not answer.
    fn step(&mut self, run: &mut Process, down: u8) -> bool {
        if let Some(group) = run.groups.next() {
            let is_whole = !matches!(run.extent, Extent::OneGroup(_));
            if group != down {
                let file =
                    (self.subdirectory_of(group), Content::Group(self.sharding.placement(group).unwrap()));
                self.sets.entry(run.name.clone()).or_default().extend([file]);
                run.has_written = true;
                if is_whole {
                    run.groups = group + 1..=self.sharding.groups();
                }
            } else if is_whole {
                run.extent = Extent::Partial;
            }
        } else if let Some(subdirectory) = run.unlisted.pop() {
            for (name, files) in self.sets.iter().filter(|(_, files)| files.contains_key(&subdirectory)) {
                run.seen.entry(name.clone()).or_default().insert(subdirectory, files[&subdirectory]);
            }
            return run.has_written;
        } else {
            let own = Run { name: &run.name, extent: run.extent, keep: run.keep };
            let decide =
                || outdated(&run.seen, &own).into_iter().map(|(name, it)| (name.to_owned(), it)).collect();
            let Some((name, subdirectory)) = run.deletions.get_or_insert_with(decide).pop() else {
                return false;
            };
            self.sets.entry(name).or_default().remove(&subdirectory);
            self.sets.retain(|_, files| !files.is_empty());
        }
        true
    }

    fn run(&mut self, mut run: Process, down: u8) {
        while self.step(&mut run, down) {}
    }

    /// The times of the sets whose files have every slot. This does not use the rule that is tested.
    fn restorable(&self) -> Vec<usize> {
        let has_all = |files: &BTreeMap<Subdirectory, Content>| {
            let has = |slot: u16| {
                files.values().any(|it| placement(Some(it)).is_some_and(|it| it.slots().contains(&slot)))
            };
            (0..16).all(|part| has(part * 1_024))
        };
        self.sets.iter().filter(|(_, files)| has_all(files)).map(|(name, _)| name.parse().unwrap()).collect()
    }
}

#[derive(Clone, Debug)]
enum Event {
    /// A run takes some steps. If it has ended, another one begins, whose clock is `ahead`.
    Steps {
        run: usize,
        count: u8,
        down: u8,
        ahead: usize,
        keep: usize,
        only: Option<u8>,
    },
    Kill(usize),
    Split,
}

fn event() -> impl Strategy<Value = Event> {
    let only = prop::option::weighted(0.2, 1..=GROUPS_MAX);
    let steps = (0..3_usize, 1..8_u8, 1..12_u8, 0..12_usize, 1..=2_usize, only).prop_map(
        |(run, count, down, ahead, keep, only)| Event::Steps { run, count, down, ahead, keep, only },
    );
    prop_oneof![40 => steps, 3 => (0..3_usize).prop_map(Event::Kill), 1 => Just(Event::Split)]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn once_a_complete_set_exists_one_always_does(founding in 1..=2_u8, events in prop::collection::vec(event(), 60)) {
        let mut world = World::new(founding);
        world.run(world.begin(0, 1, None), 0);
        let mut runs: [Option<Process>; 3] = Default::default();
        for (time, event) in (1..).zip(events) {
            match event {
                Event::Steps { run, count, down, ahead, keep, only } => {
                    runs[run].get_or_insert_with(|| world.begin((time + ahead) * 100 + time, keep, only));
                    for _ in 0..count {
                        runs[run].take_if(|run| !world.step(run, down));
                        prop_assert!(!world.restorable().is_empty());
                    }
                }
                Event::Kill(run) => runs[run] = None,
                Event::Split => world.sharding = world.sharding.grown_to(GROUPS_MAX.min(world.sharding.groups() + 1)).unwrap(),
            }
        }
        world.run(world.begin(1_000_000, 1, None), 0);
        prop_assert_eq!(world.restorable(), [1_000_000]);
        prop_assert_eq!(world.sets.len(), 1);
    }
}

#[test]
fn failed_runs_keep_the_complete_sets_and_do_not_fill_the_disk() {
    let mut world = World::new(2);
    for time in 1..=20 {
        world.run(world.begin(time, 2, None), if time > 3 { 2 } else { 0 });
    }
    assert_eq!(world.restorable(), [2, 3]);
    assert_eq!(world.sets.len(), 4);
}

#[test]
fn the_own_set_stays_if_the_clock_was_set_back() {
    let mut world = World::new(1);
    for time in [2, 3, 4, 1] {
        world.run(world.begin(time, 2, None), 0);
    }
    assert_eq!(world.restorable(), [1, 3, 4]);
}

#[test]
fn only_a_complete_set_replaces_an_unknown_file_and_nothing_replaces_an_unreadable_one() {
    let mut world = World::new(1);
    world.sharding = world.sharding.grown_to(2).unwrap();
    for (name, content) in [("000000001", Content::Unknown), ("000000002", Content::Unreadable)] {
        world.sets.insert(name.to_owned(), [(None, content)].into());
    }
    world.run(world.begin(3, 1, Some(1)), 0);
    assert_eq!(world.sets.len(), 3);
    world.run(world.begin(4, 1, None), 0);
    assert_eq!(Vec::from_iter(world.sets.keys()), ["000000002", "000000004"]);
}

#[test]
fn a_slow_run_notices_that_a_failed_run_has_replaced_its_first_file() {
    let mut world = World::new(2);
    let mut slow = world.begin(1, 1, None);
    world.step(&mut slow, 0);
    world.run(world.begin(2, 1, None), 2);
    world.step(&mut slow, 0);
    let run = Run { name: &slow.name, extent: Extent::Complete, keep: 1 };
    assert!(is_overtaken(&world.sets, &run));
    world.run(world.begin(3, 1, None), 0);
    assert!(!is_overtaken(&world.sets, &run));
}

#[test]
fn a_set_that_was_not_read_back_replaces_nothing() {
    let mut world = World::new(2);
    (1..=2).for_each(|time| world.run(world.begin(time, 2, None), 0));
    assert_eq!(outdated(&world.sets, &Run { name: "000000002", extent: Extent::Partial, keep: 1 }), []);
}

#[test]
fn the_only_group_is_complete_in_its_own_subdirectory_too() {
    let [half, _] = Placement::ALONE.split(2).unwrap();
    let set = |name: &str, placement| (name.to_owned(), [(Some(1), Content::Group(placement))].into());
    let sets = [set("1", Placement::ALONE), set("2", half)].into();
    assert_eq!(outdated(&sets, &Run { name: "2", extent: Extent::OneGroup(Some(1)), keep: 1 }), []);
}
