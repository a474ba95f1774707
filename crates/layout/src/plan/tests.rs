use super::*;

const UP: Member = Member { vote: Vote::Voter, health: Health::Up };

/// Four groups of 100 bytes on the machines 1 to 3. The machines up to `count` answer.
fn layout(count: u64) -> Layout {
    let host = Host { is_leaving: false, room: Room { bytes: 1_000, is_shared: true }, zone: String::new() };
    let group = Group { index: Some(7), bytes: 100, members: (1..=3).map(|id| (id, UP)).collect() };
    Layout {
        machines: (1..=count).map(|id| (id, host.clone())).collect(),
        groups: (1..=4).map(|number| (number, group.clone())).collect(),
    }
}

fn wish(goal: Goal) -> Wish {
    Wish { goal, copies: None }
}

fn set(layout: &mut Layout, group: u8, id: u64, member: Member) {
    layout.groups.get_mut(&group).unwrap().members.insert(id, member);
}

/// Takes the next step until the goal is reached. Returns the number of steps, and of groups on each machine.
fn carry_out(wish: &Wish, layout: Layout) -> (usize, Vec<usize>) {
    let mut draft = Draft { wish, layout, steps: Vec::new() };
    while let Next::Take(step, _) = wish.next(&draft.layout).unwrap() {
        draft.take(step.group, step.change);
    }
    (draft.steps.len(), draft.layout.machines.keys().map(|id| draft.load(*id)).collect())
}

#[test]
fn growing_moves_no_more_than_it_must_and_only_to_the_named_machines() {
    assert_eq!(carry_out(&wish(Goal::Add([4, 5, 6].into())), layout(7)), (6, vec![2, 2, 2, 2, 2, 2, 0]));
    assert_eq!(carry_out(&wish(Goal::Balance), layout(12)), (9, vec![1; 12]));
}

#[test]
fn a_dead_machine_is_replaced_by_the_named_machine() {
    let mut layout = layout(5);
    layout.machines.remove(&3);
    (1..=4).for_each(|group| set(&mut layout, group, 3, Member { health: Health::Missing, ..UP }));
    assert_eq!(carry_out(&wish(Goal::Replace { old: 3, new: 5 }), layout.clone()), (4, vec![4, 4, 0, 4]));
    assert_eq!(wish(Goal::Balance).next(&layout), Ok(Next::Wait(1, Obstacle::Missing(3))));
}

#[test]
fn a_machine_is_removed_only_if_the_copies_have_another_place() {
    let remove = wish(Goal::Remove([2].into()));
    assert_eq!(remove.steps(&layout(3)), Err(NoMachine { group: 1, too_small: None }));
    let mut small = layout(4);
    small.machines.get_mut(&4).unwrap().room.bytes = 250;
    assert_eq!(remove.steps(&small), Err(NoMachine { group: 3, too_small: Some(4) }));
    assert_eq!(carry_out(&Wish { copies: Some(2), ..remove }, layout(3)), (4, vec![4, 0, 4]));
}

#[test]
fn a_healthy_copy_stays_while_another_copy_is_missing() {
    let mut layout = layout(3);
    layout.groups.retain(|group, _| *group == 1);
    set(&mut layout, 1, 3, Member { health: Health::Missing, ..UP });
    let wish = Wish { goal: Goal::Remove([2].into()), copies: Some(2) };
    assert_eq!(wish.next(&layout), Ok(Next::Wait(1, Obstacle::Missing(3))));
}

#[test]
fn a_join_is_awaited_while_its_machine_lives_and_cancelled_otherwise() {
    let mut layout = layout(4);
    set(&mut layout, 2, 4, Member { vote: Vote::Joining { replaces: Some(1) }, health: Health::Missing });
    assert_eq!(wish(Goal::Balance).next(&layout), Ok(Next::Wait(2, Obstacle::Joining(4))));
    layout.machines.remove(&4);
    assert_eq!(
        wish(Goal::Balance).next(&layout),
        Ok(Next::Take(Step { group: 2, change: Change::Cancel(4) }, 7))
    );
}

#[test]
fn a_recovered_group_gets_its_copies_again() {
    let mut layout = layout(3);
    layout.groups.get_mut(&2).unwrap().members.retain(|id, _| *id == 1);
    assert_eq!(carry_out(&wish(Goal::Refill(2)), layout), (2, vec![4, 4, 4]));
}

#[test]
fn the_goal_is_not_reached_while_a_group_has_no_leader() {
    let mut layout = layout(3);
    layout.groups.get_mut(&3).unwrap().index = None;
    assert_eq!(wish(Goal::Balance).next(&layout), Ok(Next::Wait(3, Obstacle::Unsettled)));
}

/// Like [`layout`], with one machine in each of these zones.
fn in_zones(zones: &str) -> Layout {
    let mut layout = layout(zones.len() as u64);
    layout.machines.values_mut().zip(zones.chars()).for_each(|(host, zone)| host.zone = zone.to_string());
    layout
}

#[test]
fn balancing_spreads_the_copies_over_the_zones_before_it_evens_the_load() {
    assert_eq!(carry_out(&wish(Goal::Balance), in_zones("aabc")), (4, vec![2, 2, 4, 4]));
    assert_eq!(carry_out(&wish(Goal::Balance), in_zones("abca")), (2, vec![2, 4, 4, 2]));
}

#[test]
fn the_copies_of_a_removed_machine_stay_in_its_zone() {
    assert_eq!(carry_out(&wish(Goal::Remove([2].into())), in_zones("abcab")), (4, vec![4, 0, 4, 0, 4]));
}

#[test]
fn surplus_copies_leave_the_zones_that_have_two() {
    let mut layout = in_zones("aabbc");
    layout.groups.retain(|group, _| *group == 1);
    [4, 5].into_iter().for_each(|id| set(&mut layout, 1, id, UP));
    assert_eq!(carry_out(&Wish { goal: Goal::Refill(1), copies: Some(3) }, layout), (2, vec![1, 0, 1, 0, 1]));
}
