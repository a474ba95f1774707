//! The bounds for the work and memory of search indexes. Level 13 of the log lacks them, so most tests also
//! show there that their input is harmful.

use std::cell::Cell;

use quorate_keyspace::view::WORK_NS;
use quorate_keyspace::{Context, Limits};

use crate::checked::{LIMITS, command};
use crate::common::text;
use crate::search::Store;

const MIB: u64 = 1 << 20;

fn fields(count: usize, field: impl Fn(usize) -> String) -> String {
    Vec::from_iter((0..count).map(field)).join(" ")
}

/// Creates `i` and further indexes.
fn create(store: &mut Store, count: usize, definition: &str) {
    for at in 0..count {
        store.answers(&[(&format!("ft.create {} {definition}", "i".repeat(at + 1)), "OK")]);
    }
}

fn finish_builds(store: &mut Store) {
    while store.0.next_build(&LIMITS).is_some() {
        store.pass(10, 0, &LIMITS);
    }
}

/// The charged time of a write in microseconds, and its reply.
fn cost(store: &mut Store, line: &str) -> (u64, String) {
    let context = Context::new(LIMITS, store.0.now_ms(), 1).at_level(store.0.level());
    let reply = text(&store.0.write(&command(line), &context));
    (context.charged().0 * WORK_NS / 1_000, reply)
}

/// Each of 20 hashes needs nearly a megabyte in the index when its wrong field is gone.
fn hidden_documents(level: u16) -> Store {
    let mut store = Store::at_level(level, &["database setlimits 0 maxmemory 2mb"]);
    create(
        &mut store,
        1,
        &format!("prefix 1 k schema n numeric {}", fields(240, |it| format!("t as t{it} text"))),
    );
    (0..20).for_each(|at| drop(store.run(&format!("hset k{at} n unknown t {}", "t".repeat(4_000)))));
    store
}

#[test]
fn removed_fields_keep_the_memory_limit_and_their_keys_are_found() {
    let ways = ["hdel k# n", "hpexpire k# 5 fields 1 n"];
    for (level, line) in [13, 14].into_iter().flat_map(|level| ways.map(|way| (level, way))) {
        let mut store = hidden_documents(level);
        (0..20).for_each(|at| drop(store.run(&line.replace('#', &at.to_string()))));
        (0..40).for_each(|_| store.pass(10, 1_000, &LIMITS));
        assert_eq!(store.0.bytes_of(0) < 3 * MIB, level == 14, "{line}: {}", store.0.bytes_of(0));
        store.restarted().finds("limit 0 0", &[("@t7:tt*", "[20]")]);
    }
}

#[test]
fn renames_into_a_prefix_stop_at_the_memory_limit() {
    let mut store = hidden_documents(14);
    (0..20).for_each(|at| drop(store.run(&format!("rename k{at} x{at}; hdel x{at} n"))));
    let replies = Vec::from_iter((0..20).map(|at| store.run(&format!("rename x{at} k{at}"))));
    assert!(replies[0] == "OK" && replies[19].contains("OOM") && store.0.bytes_of(0) < 3 * MIB);
}

#[test]
fn a_write_ends_the_oversize_that_an_expiry_has_caused() {
    let mut store = hidden_documents(14);
    store.run("hpexpire k0 5 fields 1 n");
    store.pass(10, 10, &LIMITS);
    store.answers(&[
        ("ft.info i", "oversized_docs 1"),
        ("hset k0 x 1", "1"),
        ("ft.info i", "oversized_docs 0"),
    ]);
}

#[test]
fn the_entries_of_a_script_count_for_the_bound_above_a_limit() {
    let script = "eval return(redis.call('hdel','k0','n')) 0";
    let mut store = hidden_documents(14);
    store.run("database setlimits 0 maxmemory 0");
    store.run("setrange filler 1000000 x");
    (0..280).for_each(|at| drop(store.run(&format!("copy filler f{at}"))));
    let context = Context::new(Limits { memory_bytes_max: MIB, ..LIMITS }, 1_000, 1).at_level(14);
    assert!(text(&store.0.write(&command(script), &context)).contains("OOM"));
    store.run("database setlimits 0 maxmemory 2mb");
    store.answers(&[(script, "OOM"), ("hget k0 n", "unknown"), ("hdel k0 n", "1")]);
    store.restarted().finds("nocontent", &[("*", "[1 k0]")]);
}

fn many_tags(level: u16, indexes: usize) -> Store {
    let tags = fields(10_000, |it| it.to_string()).replace(' ', ",");
    let mut store = Store::at_level(level, &[&format!("hset k f {tags}")]);
    create(&mut store, indexes, "schema f tag");
    finish_builds(&mut store);
    store
}

#[test]
fn a_field_that_no_index_reads_costs_no_postings() {
    for line in ["hset k other 1", "expire k 100", "hexpire k 100 fields 1 f"] {
        let [old_us, new_us] = [13, 14].map(|level| cost(&mut many_tags(level, 1), line).0);
        assert!(new_us * 100 < old_us, "{line}: {new_us} and {old_us} microseconds");
    }
}

#[test]
fn the_indexes_of_a_key_share_one_limit_also_if_they_are_older_than_it() {
    let mut old = many_tags(13, 32);
    old.answers(&[("hset k other 1", "busy for too long")]);
    old.0.set_level(14);
    while old.0.next_build(&LIMITS).is_some() {
        old.answers(&[("ft.info i", "+indexing 0"), ("ft.search i @f:{77} nocontent", "[1 k]")]);
        old.pass(500, 0, &LIMITS);
    }
    for mut store in [old.restarted(), many_tags(14, 32).restarted()] {
        let last = format!("ft.search {} @f:{{77}} nocontent", "i".repeat(32));
        store.answers(&[("hset k other 1", "1"), (&last, "[1 k]")]);
        let (time_us, reply) = cost(&mut store, "del k");
        assert!(time_us < 64_000 && reply == "1", "{time_us} microseconds: {reply}");
    }
}

#[test]
fn expensive_expiry_pauses_only_in_its_own_database() {
    let mut store = many_tags(14, 1);
    store.run("set plain 1 px 5; move plain 1; pexpire k 5; copy k second");
    (0..3).for_each(|_| store.pass(10, 1_000, &LIMITS));
    let mut store = store.restarted();
    store.pass(10, 1_000, &LIMITS);
    assert_eq!([0, 1].map(|database| store.0.iter(database).count()), [1, 0]);
    store.finds("", &[("*", "[0]")]);
    store.pass(100, 1_000, &LIMITS);
    assert_eq!(store.0.keys(), 0);
}

#[test]
fn a_tiny_key_gets_little_time_and_is_still_found() {
    let write = format!("json.set k $ {}{{\"x1\":\"red\"}}{}", "{\"a\":".repeat(40), "}".repeat(40));
    let [old_us, new_us] = [13, 14].map(|level| {
        let mut store = Store::at_level(level, &[]);
        create(
            &mut store,
            1,
            &format!("on json schema {}", fields(50, |it| format!("$..a..a..x{it} as f{it} tag"))),
        );
        let (time_us, _) = cost(&mut store, &write);
        store.restarted().finds("nocontent", &[("@f1:{red}", "[1 k]"), ("@f2:{red}", "[0]")]);
        time_us
    });
    assert!(new_us < 500 && old_us > 5_000, "{new_us} and {old_us} microseconds");
}

#[test]
fn builds_take_turns_and_pause_in_proportion_to_their_work() {
    for level in [13, 14] {
        let mut store = Store::at_level(level, &[]);
        (0..2_000).for_each(|at| drop(store.run(&format!("hset k{at} n {at}"))));
        store.run("ft.create i schema n numeric; swapdb 0 5");
        let tags = fields(3_000, |it| it.to_string()).replace(' ', ",");
        (0..70).for_each(|at| drop(store.run(&format!("hset k{at} f {tags}"))));
        store.run("ft.create i schema f tag");
        assert!(store.0.is_building(0) && store.0.is_building(5));
        let work = (0..60).map(|_| {
            let before_ms = store.0.now_ms();
            store.0.advance(before_ms + 8, 0);
            store.0.continue_build(before_ms, &LIMITS)
        });
        let percent = work.sum::<u64>() * WORK_NS / (60 * 8 * 10_000);
        assert!(store.0.is_building(0));
        assert_eq!([percent < 15, !store.0.is_building(5)], [level == 14; 2], "{percent} % at level {level}");
    }
}

#[test]
fn a_refused_write_names_the_most_expensive_index_and_changes_nothing() {
    let mut store = many_tags(14, 1);
    store.run("ft.create cheap schema n numeric");
    let copies = Vec::from_iter((0..60).map(|at| format!("copy k k{at}"))).join("; ");
    store.answers(&[(&copies, "of which `i` needs the most work")]);
    assert_eq!(store.restarted().0.keys(), 1);
}

#[test]
fn paths_without_a_dot_and_inexact_integers_are_corrected_also_in_old_indexes() {
    let lines = [
        "ft.create i on json schema $t as t tag",
        "ft.create v on json schema $.v as v vector flat 6 type int8 dim 2 distance_metric l2",
        r#"json.set a $ {"t":"red","v":[0.9,-0.9]}"#,
        r#"json.set b $ {"$t":"red","v":[1.0,-128]}"#,
        r#"json.set c $ {"v":[1,128]}"#,
    ];
    let mut old = Store::at_level(13, &lines);
    old.answers(&[("ft.search i @t:{red} nocontent", "[1 b]"), ("ft.search v * nocontent", "[3 a b c]")]);
    old.0.set_level(14);
    let mut old = old.restarted();
    finish_builds(&mut old);
    for store in [old, Store::at_level(14, &lines)] {
        store.restarted().answers(&[
            ("ft.search i @t:{red} return 1 t", "[2 a {t red} b {t red}]"),
            ("ft.search v * nocontent", "[1 b]"),
            ("ft.info v", "hash_indexing_failures 2"),
        ]);
    }
}

#[test]
fn a_read_that_is_stopped_at_any_point_is_an_error_and_never_a_part() {
    let mut store = Store::with(&["ft.create i schema t text"]);
    (0..3_000).for_each(|at| drop(store.run(&format!("hset k{at} t w{at},{}", "word,".repeat(20)))));
    let script = "eval_ro return(redis.pcall('ft.search','i','*or*')) 0";
    for read in
        ["ft.search i *or* limit 0 3000", "ft.aggregate i * groupby 1 @t", "keys *", script].map(command)
    {
        let whole = store.reply(&read);
        let is_whole = |portions: &i32| {
            let left = Cell::new(*portions);
            let may_go_on = Box::new(move || left.replace(left.get() - 1) > 0);
            let reply = store.0.read_while(&read, &Context::new(LIMITS, 1_000, 1), may_go_on).expanded();
            assert!(reply == whole || text(&reply).starts_with("(ERR"), "{}", text(&reply));
            reply == whole
        };
        assert!((0..100).find(is_whole).unwrap() > 0);
    }
}
