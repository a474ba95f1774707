//! Tests of the linearizability checker: comparison with the definition, damaged histories, and long
//! histories.

use bytes::Bytes;
use quorate_sim::checks::history::{Action, Condition, Operation, Outcome, Stamp};
use quorate_sim::linearizability::{Refused, check, check_ranked};
use quorate_sim::world::prng::Prng;

fn operation(call: u64, returned: Option<u64>, action: Action, outcome: Outcome) -> Operation {
    Operation {
        client: 0,
        connection: 0,
        key: Bytes::from_static(b"k"),
        token: None,
        action,
        call: Stamp(call),
        returned: returned.map(Stamp),
        outcome,
        call_at: call,
        returned_at: returned.unwrap_or(call),
    }
}

fn append(text: &str) -> Action {
    Action::Append { value: Bytes::copy_from_slice(text.as_bytes()) }
}

fn put(text: &str) -> Action {
    Action::Put { value: Bytes::copy_from_slice(text.as_bytes()), condition: Condition::Always, get: false }
}

fn value(text: &str) -> Outcome {
    Outcome::Value(Bytes::copy_from_slice(text.as_bytes()))
}

fn verdict(history: &[Operation]) -> Result<(), Refused> {
    check(&history.iter().collect::<Vec<_>>())
}

/// The state machine of one key, written for simplicity.
fn execute(state: &mut Option<Vec<u8>>, action: &Action) -> Outcome {
    let seen = |state: &Option<Vec<u8>>| state.clone().map_or(Outcome::Nil, |v| Outcome::Value(v.into()));
    match action {
        Action::Put { value, condition, get } => {
            let holds = match condition {
                Condition::Always => true,
                Condition::IfAbsent => state.is_none(),
                Condition::IfPresent => state.is_some(),
            };
            let old = seen(state);
            if holds {
                *state = Some(value.to_vec());
            }
            match (get, holds) {
                (true, _) => old,
                (false, true) => Outcome::Ok,
                (false, false) => Outcome::Nil,
            }
        }
        Action::Append { value } => {
            let all = state.get_or_insert_default();
            all.extend_from_slice(value);
            Outcome::Integer(all.len() as i64)
        }
        Action::Delete { .. } => Outcome::Integer(i64::from(state.take().is_some())),
        Action::Get => seen(state),
        Action::Length => Outcome::Integer(state.as_ref().map_or(0, Vec::len) as i64),
    }
}

/// The definition: some order of all completed and any of the unknown operations explains every reply and
/// respects real time.
fn by_definition(history: &[Operation], state: &Option<Vec<u8>>, left: u32) -> bool {
    let is_left = |at: usize| left & (1 << at) != 0;
    if !(0..history.len()).any(|at| is_left(at) && history[at].is_complete()) {
        return true;
    }
    (0..history.len()).filter(|at| is_left(*at)).any(|at| {
        let next = &history[at];
        let too_late = (0..history.len()).any(|other| {
            is_left(other) && history[other].is_complete() && history[other].returned < Some(next.call)
        });
        if too_late || next.outcome == Outcome::NotExecuted {
            return false;
        }
        let mut state = state.clone();
        let answer = execute(&mut state, &next.action);
        (!next.is_complete() || answer == next.outcome) && by_definition(history, &state, left & !(1 << at))
    })
}

fn random_action(prng: &mut Prng, number: usize) -> Action {
    let value = Bytes::from(["a", "b", "cc", "d"][(number + prng.below(2) as usize) % 4]);
    match prng.below(9) {
        0 | 1 => put(["a", "b", "cc", "d"][number % 4]),
        2 => Action::Put { value, condition: Condition::IfAbsent, get: prng.chance(0.3) },
        3 => Action::Put { value, condition: Condition::IfPresent, get: prng.chance(0.3) },
        4 | 5 => Action::Append { value },
        6 => Action::Delete { token: None },
        7 => Action::Get,
        _ => Action::Length,
    }
}

/// A history of `count` overlapping operations. Some outcomes are lost.
fn random_history(
    prng: &mut Prng,
    count: usize,
    spread: u64,
    lost: f64,
    actions: &[Action],
) -> Vec<Operation> {
    ranked_history(prng, count, spread, lost, actions).into_iter().map(|(operation, _)| operation).collect()
}

/// A history of overlapping operations, each with its position in the order of effects; `None` if it has no
/// effect.
fn ranked_history(
    prng: &mut Prng,
    count: usize,
    spread: u64,
    lost: f64,
    actions: &[Action],
) -> Vec<(Operation, Option<u64>)> {
    let mut plan: Vec<(u64, u64, u64, usize)> = (0..count)
        .map(|number| {
            let call = number as u64 * 10 + prng.below(10);
            let effect = call + 1 + prng.below(spread);
            (effect, call, effect + 1 + prng.below(spread), number)
        })
        .collect();
    plan.sort_unstable();
    let mut state = None;
    let mut history: Vec<(Operation, Option<u64>)> = plan
        .into_iter()
        .zip(1..)
        .map(|((_, call, returned, number), rank)| {
            let action = actions[number].clone();
            // Stamps are unique: calls are even, returns odd, and the number of the operation breaks ties.
            let (call, returned) =
                ((call * 2) << 20 | number as u64, ((returned * 2 + 1) << 20) | number as u64);
            if prng.chance(lost) {
                let runs = prng.chance(0.5);
                if runs {
                    execute(&mut state, &action);
                }
                return (operation(call, None, action, Outcome::Unknown), runs.then_some(rank));
            }
            let outcome = execute(&mut state, &action);
            (operation(call, Some(returned), action, outcome), Some(rank))
        })
        .collect();
    history.sort_by_key(|(operation, _)| operation.call);
    history
}

/// Checks 12,500 histories in both ways.
fn agrees_with_the_definition(seed: u64) {
    let mut prng = Prng::new(seed);
    let mut refused = 0;
    for round in 0..12_500 {
        let count = prng.between(1, 7) as usize;
        let actions: Vec<Action> = (0..count).map(|number| random_action(&mut prng, number)).collect();
        let spread = [3, 12, 40][prng.below(3) as usize];
        let mut history = random_history(&mut prng, count, spread, 0.1, &actions);
        if prng.chance(0.6) {
            // Give one operation the reply of another run.
            let at = prng.below(count as u64) as usize;
            let actions: Vec<Action> = (0..count).map(|number| random_action(&mut prng, number)).collect();
            let other = random_history(&mut prng, count, 30, 0.0, &actions);
            history[at].outcome = other[at].outcome.clone();
        }
        let expected = by_definition(&history, &None, (1 << count) - 1);
        refused += u32::from(!expected);
        assert_eq!(verdict(&history).is_ok(), expected, "seed {seed}, round {round}: {history:#?}");
    }
    assert!((1_000..11_500).contains(&refused), "{refused} refused: the rounds must try both verdicts");
}

/// Eight tests of 12,500 histories each, so that they can run in parallel.
macro_rules! small_random_histories {
    ($($name:ident: $seed:literal,)*) => {
        $(#[test]
        fn $name() {
            agrees_with_the_definition($seed);
        })*
    };
}

small_random_histories! {
    small_random_histories_agree_with_the_definition_1: 1,
    small_random_histories_agree_with_the_definition_2: 2,
    small_random_histories_agree_with_the_definition_3: 3,
    small_random_histories_agree_with_the_definition_4: 4,
    small_random_histories_agree_with_the_definition_5: 5,
    small_random_histories_agree_with_the_definition_6: 6,
    small_random_histories_agree_with_the_definition_7: 7,
    small_random_histories_agree_with_the_definition_8: 8,
}

#[test]
fn an_unknown_write_may_come_late_or_never() {
    let history = [
        operation(1, None, put("a"), Outcome::Unknown),
        operation(2, Some(3), Action::Get, Outcome::Nil),
        operation(4, Some(5), Action::Get, value("a")),
    ];
    assert_eq!(verdict(&history), Ok(()));
    assert_eq!(verdict(&history[..2]), Ok(()));
    let back = operation(6, Some(7), Action::Get, Outcome::Nil);
    assert!(verdict(&[history.as_slice(), &[back]].concat()).is_err(), "once seen, it stays");
}

#[test]
fn a_write_answered_not_executed_must_have_no_effect() {
    let history = [
        operation(1, Some(2), put("a"), Outcome::NotExecuted),
        operation(3, Some(4), Action::Get, value("a")),
    ];
    assert!(verdict(&history).is_err());
}

#[test]
fn the_impossible_operation_is_reported() {
    let history = [
        operation(1, Some(2), put("a"), Outcome::Ok),
        operation(3, Some(4), put("b"), Outcome::Ok),
        operation(5, Some(6), Action::Get, value("a")),
    ];
    assert_eq!(verdict(&history), Err(Refused::NoOrder { placed: 2, stuck: vec![2] }), "a stale read");
}

/// Appends of unique tokens with reads among them, like the workload.
fn tokens(count: usize, reads: f64, prng: &mut Prng) -> Vec<Action> {
    (0..count)
        .map(|number| match (prng.chance(reads), number % 400) {
            (_, 399) => put(&format!("{number};")),
            (true, _) => Action::Get,
            (false, _) => append(&format!("{number};")),
        })
        .collect()
}

#[test]
fn every_damaged_history_is_refused() {
    let mut prng = Prng::new(5);
    for round in 0..100 {
        let actions = tokens(300, 0.3, &mut prng);
        let history = random_history(&mut prng, 300, 60, 0.02, &actions);
        assert_eq!(verdict(&history), Ok(()), "round {round}");
        let values: Vec<(usize, Vec<u8>)> = history
            .iter()
            .enumerate()
            .filter_map(|(at, o)| Some((at, o.outcome.value()?.to_vec())))
            .filter(|(_, bytes)| bytes.len() > 30)
            .collect();
        let (at, bytes) = prng.pick(&values).unwrap().clone();
        let text = String::from_utf8(bytes).unwrap();
        let parts: Vec<&str> = text.split_terminator(';').collect();
        let which = prng.below(parts.len() as u64 - 2) as usize;
        let join = |parts: Vec<&str>| parts.iter().map(|part| format!("{part};")).collect::<String>();
        let mut dropped = parts.clone();
        dropped.remove(which);
        let mut doubled = parts.clone();
        doubled.insert(which, parts[which]);
        let mut swapped = parts.clone();
        swapped.swap(which, which + 1);
        for (name, corrupted) in [("dropped", dropped), ("doubled", doubled), ("swapped", swapped)] {
            let mut history = history.clone();
            history[at].outcome = value(&join(corrupted));
            assert!(verdict(&history).is_err(), "round {round}: a value with a {name} append was accepted");
        }
        // A stale read: it returns the value of a much earlier read.
        let (early, late) = (&values[0], values.last().unwrap());
        if late.0 > early.0 + 20 {
            let mut history = history.clone();
            history[late.0].outcome = history[early.0].outcome.clone();
            assert!(verdict(&history).is_err(), "round {round}: a stale read was accepted");
        }
    }
}

/// As in the simulator's first runs: pipelines on one key, tokens of the same length, conditional writes, and
/// a tenth of the outcomes unknown. Without the order of effects as ranks the search gives up. It also gave
/// up while deletions had no rank, while a write without effect was suggested again and again, and while an
/// early read hid the ranks before it.
#[test]
fn ranks_explain_a_busy_key_with_many_unknown_outcomes() {
    let mut prng = Prng::new(17);
    for round in 0..20 {
        let count = 2_000;
        let actions: Vec<Action> = (0..count)
            .map(|number| {
                let value = Bytes::from(format!("{number:05};"));
                let condition = [Condition::Always, Condition::IfAbsent, Condition::IfPresent][number % 3];
                match prng.below(12) {
                    0..=3 => Action::Append { value },
                    4..=6 => Action::Put { value, condition, get: number % 5 == 0 },
                    7 => Action::Delete { token: None },
                    8 => Action::Length,
                    _ => Action::Get,
                }
            })
            .collect();
        let (history, ranks): (Vec<_>, Vec<_>) =
            ranked_history(&mut prng, count, 200, 0.1, &actions).into_iter().unzip();
        assert_eq!(check_ranked(&history.iter().collect::<Vec<_>>(), &ranks), Ok(()), "round {round}");
    }
}

#[test]
fn wrong_ranks_do_not_change_the_result() {
    let good = [
        operation(1, Some(2), put("a"), Outcome::Ok),
        operation(3, Some(4), put("b"), Outcome::Ok),
        operation(5, Some(6), Action::Get, value("b")),
    ];
    let backwards = [Some(3), Some(2), Some(1)];
    assert_eq!(check_ranked(&good.iter().collect::<Vec<_>>(), &backwards), Ok(()));
    let stale = [good[0].clone(), good[1].clone(), operation(5, Some(6), Action::Get, value("a"))];
    assert!(check_ranked(&stale.iter().collect::<Vec<_>>(), &backwards).is_err());
}

/// Ten keys with five thousand operations each, about `overlap` at a time, without ranks. Returns how many
/// had an unknown outcome.
fn fifty_thousand(seed: u64, overlap: u64, lost: f64, action: impl Fn(&mut Prng, usize) -> Action) -> usize {
    let mut prng = Prng::new(seed);
    let mut unknown = 0;
    for _ in 0..10 {
        let actions: Vec<Action> = (0..5_000).map(|number| action(&mut prng, number)).collect();
        let history = random_history(&mut prng, 5_000, overlap * 10, lost, &actions);
        unknown += history.iter().filter(|operation| operation.outcome == Outcome::Unknown).count();
        assert_eq!(verdict(&history), Ok(()));
    }
    unknown
}

/// The replies to appends of the same length show how many came before, but not which. And because values are
/// sometimes replaced, a later value need not begin with the present one. The search once gave up on such a
/// history after choosing the wrong append.
#[test]
fn unknown_appends_of_equal_length_are_explained_without_ranks() {
    let action = |prng: &mut Prng, number: usize| match prng.below(10) {
        0..=2 => Action::Get,
        3 => put(&format!("{number:05};")),
        _ => append(&format!("{number:05};")),
    };
    let unknown = fifty_thousand(23, 8, 0.02, action);
    assert!(unknown > 800, "{unknown} unknown outcomes");
}

#[test]
fn unknown_conditional_writes_and_deletions_are_explained_without_ranks() {
    let action = |prng: &mut Prng, number: usize| {
        let value = Bytes::from(format!("{number:05};"));
        let condition =
            [Condition::Always, Condition::IfAbsent, Condition::IfPresent][prng.below(3) as usize];
        match prng.below(20) {
            0..=5 => Action::Get,
            6 | 7 => Action::Put { value, condition, get: prng.chance(0.3) },
            8 => Action::Delete { token: None },
            9 => Action::Length,
            _ => Action::Append { value },
        }
    };
    let unknown = fifty_thousand(29, 8, 0.02, action);
    assert!(unknown > 800, "{unknown} unknown outcomes");
}

#[test]
fn fifty_thousand_operations_with_unknown_outcomes_are_checked() {
    let mut prng = Prng::new(9);
    for _ in 0..10 {
        let actions = tokens(5_000, 0.3, &mut prng);
        let history = random_history(&mut prng, 5_000, 80, 0.02, &actions);
        assert_eq!(verdict(&history), Ok(()));
    }
}
