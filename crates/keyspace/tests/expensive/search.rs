//! Writes that change many entries of search indexes, and the commands that define indexes.

use quorate_keyspace::indexes::INDEXES_OF_KEY_MAX;

use crate::commands::{numbers, times};
use crate::store::{Case, Store, command, transaction, words};

pub(crate) fn create(store: &mut Store, count: usize, definition: &str) {
    for name in numbers(count) {
        store.run(&words(&["ft.create", &name], definition.split(' ').map(str::to_owned)));
    }
}

fn many_tags() -> String {
    Vec::from_iter(numbers(10_000)).join(",")
}

pub(crate) const CASES: &[Case] = &[
    Case("HSET with the most tags in the most indexes", |store| {
        create(store, INDEXES_OF_KEY_MAX, "schema g tag");
        command(&["hset", "k", "g", &many_tags()])
    }),
    Case("copies of a hash with the most tags", |store| {
        create(store, 1, "schema g tag");
        store.run(&["hset", "k", "g", &many_tags()]);
        transaction(numbers(30).map(|it| command(&["copy", "k", &it])))
    }),
    Case("copies of a hash with a long tag that is not ASCII", |store| {
        create(store, 1, "schema g tag");
        store.run(&["hset", "k", "g", &"Ä".repeat(500_000)]);
        transaction(numbers(1_000).map(|it| command(&["copy", "k", &it])))
    }),
    Case("copies of a hash with the shortest vector that has wide leaves", |store| {
        create(store, 8, "schema v vector flat 6 type int8 dim 128 distance_metric l2");
        store.run(&["hset", "k", "v", &"v".repeat(128)]);
        transaction(numbers(3_000).map(|it| command(&["copy", "k", &it])))
    }),
    Case("EXPIRE of a large document in the most indexes", |store| {
        store.run(&["json.set", "k", "$", &format!("[{}1]", "{\"a\":[]},".repeat(500_000))]);
        create(store, INDEXES_OF_KEY_MAX, "on json schema $..b as g tag $..c as h tag");
        command(&["expire", "k", "100"])
    }),
    Case("FT.DROPINDEX with 100,000 documents", |store| {
        create(store, 1, "schema g tag n numeric");
        numbers(100_000).for_each(|it| drop(store.run(&["hset", &it, "g", &it, "n", &it])));
        command(&["ft.dropindex", "0", "dd"])
    }),
    Case("FT.ALIASUPDATE among many prefixes", |store| {
        for name in numbers(256) {
            let prefixes = numbers(64).map(|it| format!("{name}:{it}:"));
            store.run(&words(
                &["ft.create", &name, "prefix", "64"],
                prefixes.chain(["schema", "g", "tag"].map(str::to_owned)),
            ));
        }
        times(10_000, &["ft.aliasupdate", "alias", "0"])
    }),
    Case("FT.CREATE again and again", |store| {
        numbers(100_000).for_each(|it| drop(store.run(&["hset", &it, "g", &it])));
        let both = [command(&["ft.create", "i", "schema", "g", "tag"]), command(&["ft.dropindex", "i"])];
        transaction(both.into_iter().cycle().take(10_000))
    }),
];
