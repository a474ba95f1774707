//! Bloom filters that are large, have many layers, or need many hashes.

use quorate_keyspace::dump::{dump, of_document};

use crate::commands::{endless, numbers, restore, times};
use crate::store::{Case, Store, command, transaction, words};

/// A filter `f` of 50 MB, which is not yet charged as a long string.
fn reserve_large(store: &mut Store) {
    store.run(&["bf.reserve", "f", "0.0001", "20000000"]);
}

/// A filter `f` of 500 MB.
fn reserve_largest(store: &mut Store) {
    store.run(&["bf.reserve", "f", "0.01", "360000000"]);
}

/// A filter `f` with 1,000 layers, the last of which has 1,000 hashes.
fn add_layers(store: &mut Store) {
    store.run(&["bf.reserve", "f", "0.01", "1", "expansion", "1"]);
    for part in 0..10 {
        store.run(&words(&["bf.madd", "f"], (0..100).map(|number| format!("{part} {number}"))));
    }
}

pub(crate) const CASES: &[Case] = &[
    Case("BF.MADD of 50,000 items", |store| {
        reserve_large(store);
        command(&words(&["bf.madd", "f"], numbers(50_000)))
    }),
    Case("BF.MADD of a million items", |_| command(&words(&["bf.madd", "f"], numbers(1_000_000)))),
    Case("BF.MADD all over the largest filter", |store| {
        reserve_largest(store);
        command(&words(&["bf.madd", "f"], numbers(1_300)))
    }),
    Case("BF.MADD with many hashes", |store| {
        store.run(&["bf.reserve", "f", "1e-300", "300000"]);
        command(&words(&["bf.madd", "f"], numbers(100_000)))
    }),
    Case("BF.MEXISTS of a million items", |store| {
        add_layers(store);
        command(&words(&["bf.mexists", "f"], numbers(1_000_000)))
    }),
    Case("BF.ADD to a large filter in a script", |store| {
        reserve_large(store);
        endless("'bf.add', 'f', i")
    }),
    Case("BF.ADD to the largest filter in a script", |store| {
        reserve_largest(store);
        endless("'bf.add', 'f', i")
    }),
    Case("BF.ADD to a small filter in a script", |_| endless("'bf.add', 'f', i")),
    Case("BF.ADD of a long item in a script", |_| endless("'bf.add', 'f', s")),
    Case("BF.RESERVE of large filters in a script", |_| endless("'bf.reserve', i, 0.01, 5000000")),
    Case("BF.CARD of many layers in a transaction", |store| {
        add_layers(store);
        times(100_000, &["bf.card", "f"])
    }),
    Case("BF.DEBUG of many layers in a transaction", |store| {
        add_layers(store);
        times(100_000, &["bf.debug", "f"])
    }),
    Case("DUMP of many layers in a script", |store| {
        add_layers(store);
        endless("'dump', 'f'")
    }),
    Case("RESTORE of many layers in a transaction", |store| {
        add_layers(store);
        let payload = dump(store.keyspace.get(0, b"f").unwrap(), 7);
        transaction((0..100).map(|_| restore(&payload)))
    }),
    Case("RESTORE of the largest JSON document", |_| {
        restore(&of_document(format!("[{}1]", "1e15,".repeat(5_000_000)).as_bytes()))
    }),
    Case("BF.SCANDUMP in a transaction", |store| {
        reserve_large(store);
        times(1_000, &["bf.scandump", "f", "1"])
    }),
    Case("BF.LOADCHUNK in a script", |store| {
        reserve_large(store);
        endless("'bf.loadchunk', 'f', 1000001 + i * 1000000 % 49000000, s")
    }),
];
