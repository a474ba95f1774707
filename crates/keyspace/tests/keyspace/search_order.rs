//! Hits have the order of their last writes.

use crate::checked::LIMITS;
use crate::search::Store;
use crate::search_model::Dice;

#[test]
fn only_writes_move_a_hit_also_in_transactions_and_after_a_restart() {
    let mut store = Store::with(&["ft.create i schema n numeric"]);
    let mut dice = Dice(0);
    let mut order: Vec<String> = Vec::new();
    for round in 0..2_000 {
        let count = 1 + dice.below(4);
        let command = |_| {
            let key = format!("k{}", dice.below(12));
            let kind = dice.below(10);
            if kind < 4 {
                order.retain(|other| *other != key);
                order.extend((kind > 0).then(|| key.clone()));
            }
            match kind {
                0 => format!("del {key}"),
                1..4 => format!("hset {key} n {kind} other 1"),
                4 => format!("expire {key} 1000"),
                5 => format!("persist {key}"),
                6 => format!("hexpire {key} 1000 fields 1 n"),
                7 => format!("hgetex {key} ex 1000 fields 1 n"),
                8 => format!("hpersist {key} fields 1 n"),
                _ => format!("hpexpire {key} 3 fields 1 other"),
            }
        };
        let line = Vec::from_iter((0..count).map(command)).join("; ");
        store.run(&line);
        store.pass(1, dice.below(2), &LIMITS);
        if round % 10 == 0 {
            store = store.restarted();
        }
        let expected = format!("[{}]", [&[order.len().to_string()], &order[..]].concat().join(" "));
        assert_eq!(store.search("*", "nocontent limit 0 20"), expected, "round {round}: {line}");
    }
}

#[test]
fn a_new_ttl_changes_the_version_but_not_the_order() {
    for (level, expected) in [(13, "[2 y z]"), (14, "[2 z y]")] {
        let lines = ["ft.create i on json schema $.n as n numeric", "json.set z $ {}", "json.set y $ {}"];
        let mut store = Store::at_level(level, &lines);
        let before = store.0.watch(0, b"z").version;
        store.run("expire z 100");
        assert_ne!(store.0.watch(0, b"z").version, before);
        assert_eq!(store.restarted().search("*", "nocontent"), expected);
    }
}
