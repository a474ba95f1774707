//! Rounds of health checks against servers whose answers are fixed in advance.

use super::*;

/// After how many milliseconds a server answers this question, and with what. `None` if it hangs.
type Answer = Option<(u64, Finding)>;

/// Runs a round, and returns its decision with the time that it has taken.
fn round(chooser: &mut Chooser, began_ms: u64, answer: impl Fn(usize, Question) -> Answer) -> (Choice, u64) {
    chooser.begin(began_ms);
    for now_ms in began_ms.. {
        for check in chooser.checks().to_vec() {
            let due = answer(check.server, check.question).filter(|(ms, _)| check.began_ms + ms <= now_ms);
            due.into_iter().for_each(|(_, finding)| chooser.checked(check.id, finding, now_ms));
        }
        if let Some(decision) = chooser.advance(now_ms) {
            return (decision.choice, now_ms - began_ms);
        }
        assert!(chooser.wake_at_ms().is_some(), "the round would never end");
    }
    unreachable!("each check has a deadline")
}

fn well(server: usize) -> Choice {
    Choice { server, condition: Condition::Well }
}

/// A proxy that uses the first of three servers.
fn proxy() -> Chooser {
    let mut chooser = Chooser::watching(3, 0);
    assert_eq!(round(&mut chooser, 0, |_, _| Some((1, Finding::Passed))), (well(0), 1));
    chooser
}

#[test]
fn a_proxy_leaves_a_frozen_server_within_half_a_second_of_the_check() {
    let others = |server, _| (server == 2).then_some((5, Finding::Passed));
    assert_eq!(round(&mut proxy(), 500, others), (well(2), 455));
}

#[test]
fn a_server_that_is_only_behind_gets_two_seconds() {
    let behind = |ms| {
        move |server, question| {
            Some((if server == 0 && question != Question::Verdict { ms } else { 1 }, Finding::Passed))
        }
    };
    assert_eq!(round(&mut proxy(), 500, behind(1_900)), (well(0), 1_900));
    assert_eq!(round(&mut proxy(), 500, behind(2_100)), (well(1), 2_050));
}

#[test]
fn after_an_election_the_server_in_use_stays_and_otherwise_the_leader_is_preferred() {
    let after_election = |own_ms| {
        move |server, question| match (server, question) {
            (_, Question::ReadAgain | Question::Verdict) => None,
            (0, _) => Some((own_ms, Finding::Passed)),
            (1, _) => Some((100, Finding::Farther)),
            _ => Some((120, Finding::Passed)),
        }
    };
    assert_eq!(round(&mut proxy(), 500, after_election(160)).0, well(0));
    assert_eq!(round(&mut proxy(), 500, after_election(900)).0, well(2));
}

#[test]
fn during_an_outage_a_silent_server_does_not_delay_the_check_of_another() {
    let mut chooser = proxy();
    assert_eq!(
        round(&mut chooser, 500, |_, _| None),
        (Choice { condition: Condition::Unwell, ..well(0) }, 1_400)
    );
    assert_eq!((chooser.down_since_ms(), chooser.next_round_at_ms(true)), (Some(1_900), 1_000));
    let other = |server, _| (server == 1).then_some((1, Finding::Passed));
    assert_eq!(round(&mut chooser, 1_900, other), (well(1), 51));
    assert_eq!((chooser.down_since_ms(), chooser.checks()), (None, &[][..]));
}

#[test]
fn slow_servers_get_more_time_after_two_patient_checks() {
    let slow = |_, question| (question != Question::Verdict).then_some((1_500, Finding::Passed));
    let (mut chooser, mut now_ms) = (proxy(), 500);
    let mut conditions = Vec::new();
    for _ in 0..7 {
        let (choice, took_ms) = round(&mut chooser, now_ms, slow);
        conditions.push(choice.is_well());
        now_ms += took_ms;
    }
    // A patient check begins after a failed round, outlasts the next round, and so counts every third round.
    assert_eq!(conditions, [false, false, false, false, false, false, true]);
}

#[test]
fn the_end_of_an_outage_does_not_delay_the_notice_of_the_next_one() {
    let mut chooser = proxy();
    round(&mut chooser, 500, |_, _| None);
    assert_eq!(round(&mut chooser, 1_900, |_, _| Some((900, Finding::Passed))), (well(0), 900));
    assert_eq!(round(&mut chooser, 3_300, |_, _| None).1, 1_400);
}

#[test]
fn a_wished_server_that_fails_changes_nothing() {
    let mut chooser = proxy();
    let refusing =
        |server, _| Some((1, if server == 1 { Finding::Failed(String::new()) } else { Finding::Passed }));
    for (wish, expected) in [(1, 0), (2, 2)] {
        chooser.wish(wish);
        assert_eq!(round(&mut chooser, 500, refusing).0, well(expected));
    }
}

#[test]
fn a_library_leaves_a_proxy_that_lacks_groups_only_for_a_better_one() {
    let lacking = || Some((1, Finding::LacksGroups(String::new())));
    let choice = |own: Answer, other: Answer| {
        let answer = |server, _| if server == 0 { own.clone() } else { other.clone() };
        let Choice { server, condition } = round(&mut Chooser::on_demand(2, 0), 0, answer).0;
        (server, condition)
    };
    assert_eq!(choice(lacking(), lacking()), (0, Condition::LacksGroups));
    assert_eq!(choice(lacking(), None), (0, Condition::LacksGroups));
    assert_eq!(choice(lacking(), Some((1, Finding::Passed))), (1, Condition::Well));
    assert_eq!(choice(None, lacking()), (1, Condition::LacksGroups));
}

#[test]
fn many_failures_of_one_server_turn_the_ring_once() {
    let mut chooser = Chooser::on_demand(3, 2);
    [2, 2, 1].into_iter().for_each(|server| chooser.avoid(server));
    assert_eq!(chooser.choice(), well(0));
}
