//! Searches that read much, compare much or return much. They run outside of the log, but other long reads of
//! the server wait for them.

use quorate_keyspace::{Command, mix};
use quorate_search::{DIMENSIONS_MAX, QUERY_BYTES_MAX, QUERY_NESTING_MAX};

use crate::commands::numbers;
use crate::search::create;
use crate::store::{Case, Store, command, transaction, words};

/// An index, and this many hashes whose field `f` has the value for their number.
pub(crate) fn fill(store: &mut Store, definition: &str, count: usize, value: impl Fn(&str) -> String) {
    create(store, 1, definition);
    numbers(count).for_each(|it| drop(store.run(&["hset", &it, "f", &value(&it)])));
}

fn search(query: &str, options: &str) -> Command {
    command(&words(&["ft.search", "0", query, "dialect", "2"], options.split_whitespace().map(str::to_owned)))
}

/// One of `count` conditions.
fn one_of(count: usize, condition: impl Fn(String) -> String) -> String {
    let query = Vec::from_iter(numbers(count).map(condition)).join("|");
    assert!(query.len() <= QUERY_BYTES_MAX);
    query
}

/// Many conditions measure the same vectors, whose elements have this type and size.
fn many_distances(store: &mut Store, element: &str, bytes: usize) -> Command {
    let field = format!("f vector flat 6 type {element} dim {DIMENSIONS_MAX} distance_metric cosine");
    let [stored, wanted] = ["a000a0aa", "0aaa0a00"].map(|it| it.repeat(DIMENSIONS_MAX * bytes / it.len()));
    fill(store, &format!("schema {field}"), 1_000, |_| stored.clone());
    search(&one_of(200, |_| "@f:[VECTOR_RANGE 0 $v]".to_owned()), &format!("params 2 v {wanted}"))
}

pub(crate) const CASES: &[Case] = &[
    Case("FT.SEARCH with many conditions that fail", |store| {
        fill(store, "schema f numeric", 10_000, str::to_owned);
        search(&format!("-({})", one_of(50_000, |it| format!("@f:[-{it}.5]"))), "nocontent")
    }),
    Case("FT.SEARCH with many conditions in the deepest parentheses", |store| {
        fill(store, "schema f numeric", 100_000, str::to_owned);
        let (inner, levels) = (one_of(50_000, |it| format!("@f:[{it}]")), QUERY_NESTING_MAX - 1);
        search(&format!("{}{inner}{}", "(@f:[0]|".repeat(levels), ")".repeat(levels)), "nocontent")
    }),
    Case("FT.SEARCH with many tags among the most tags", |store| {
        fill(store, "schema f tag", 100, |_| Vec::from_iter(numbers(10_000)).join(","));
        search(&one_of(40, |_| format!("-@f:{{9999|{}}}", one_of(3_000, |it| format!("{it}x")))), "nocontent")
    }),
    Case("FT.SEARCH among tags that are empty", |store| {
        fill(store, "schema f tag", 100, |_| ",".repeat(1_000_000));
        search(&one_of(100, |it| format!("@f:{{{it}*}}")), "nocontent")
    }),
    Case("FT.SEARCH with many parts of tags", |store| {
        fill(store, "schema f tag", 10_000, |it| format!("{it:a>100}"));
        search(&format!("@f:{{{}}}", one_of(10_000, |it| format!("*aaaa{it}x*"))), "nocontent")
    }),
    Case("FT.SEARCH with a long part of a long word", |store| {
        fill(store, "schema f text", 100, |_| "a".repeat(1_000_000));
        search(&format!("*{}b*", "a".repeat(500_000)), "nocontent")
    }),
    Case("FT.SEARCH with many words in empty texts", |store| {
        fill(store, "schema f text", 10_000, |_| String::new());
        search(&one_of(100_000, |it| it), "nocontent")
    }),
    Case("FT.SEARCH with many words in all fields", |store| {
        create(
            store,
            1,
            &format!("schema{}", String::from_iter(numbers(250).map(|it| format!(" f as f{it} text")))),
        );
        numbers(1_000).for_each(|it| drop(store.run(&["hset", &it, "f", ""])));
        search(&one_of(50_000, |it| it), "nocontent")
    }),
    Case("FT.SEARCH with many fuzzy words", |store| {
        fill(store, "schema f text", 10_000, |it| format!("{it:Ä>12} ").repeat(10));
        search(&one_of(1_000, |it| format!("%%%{it:ö>12}%%%")), "nocontent")
    }),
    Case("FT.SEARCH with a long wildcard pattern", |store| {
        fill(store, "schema f text", 10, |_| "a".repeat(1_000_000));
        search(&format!("w'*{}b'", "?".repeat(500_000)), "nocontent")
    }),
    Case("FT.SEARCH with many circles", |store| {
        fill(store, "schema f geo", 10_000, |it| format!("13.{it:3>50},52.{it:7>50}"));
        search(&one_of(10_000, |it| format!("@f:[-170.{it} -60 1 m]")), "nocontent")
    }),
    Case("FT.SEARCH with a long phrase", |store| {
        fill(store, "schema f text", 100, |_| "b ".repeat(500_000));
        search(&format!("\"{}c\"", "b ".repeat(100)), "nocontent")
    }),
    Case("FT.SEARCH among long words with stems", |store| {
        let text = format!("{}ationalizations ", "ky".repeat(24)).repeat(10_000);
        fill(store, "schema f text", 200, |_| text.clone());
        search("kind|keep|know", "nocontent")
    }),
    Case("FT.SEARCH among short words with stems", |store| {
        fill(store, "schema f text", 200, |_| "knowingly ".repeat(50_000));
        search("kind|keep|know", "nocontent")
    }),
    Case("FT.SEARCH in texts that are not ASCII", |store| {
        fill(store, "schema f text", 200, |_| "Ä İ ".repeat(150_000));
        search("word", "nocontent")
    }),
    Case("FT.SEARCH with many stop words", |store| {
        let text = Vec::from_iter((0..100_000u64).map(|it| (mix(it) % 20_000).to_string())).join(" ");
        let stop_words = Vec::from_iter(numbers(12_000)).join(" ");
        fill(store, &format!("stopwords 12000 {stop_words} schema f text"), 200, |_| text.clone());
        search("word", "nocontent")
    }),
    Case("FT.SEARCH in oversized texts", |store| {
        fill(store, "schema f text", 10, |_| "b ".repeat(15_000_000));
        search("word", "nocontent")
    }),
    Case("FT.SEARCH among large documents before the index is built", |store| {
        store.run(&["json.set", "k", "$", &format!("[{}1]", "{\"a\":[]},".repeat(500_000))]);
        numbers(100).for_each(|it| drop(store.run(&["copy", "k", &it])));
        create(store, 1, "on json schema $..b as g tag $..c as h tag");
        search("*", "nocontent")
    }),
    Case("FT.SEARCH with many distances of 32-bit floats", |store| many_distances(store, "float32", 4)),
    Case("FT.SEARCH with many distances of 16-bit floats", |store| many_distances(store, "float16", 2)),
    Case("FT.SEARCH with many distances of brain floats", |store| many_distances(store, "bfloat16", 2)),
    Case("FT.SEARCH with many distances of bytes", |store| many_distances(store, "int8", 1)),
    Case("FT.SEARCH sorts many hits", |store| {
        fill(store, "schema f tag", 400_000, |it| format!("{it:a>100}"));
        search("*", "nocontent sortby f limit 399999 1")
    }),
    Case("FT.SEARCH sorts texts with a long common beginning", |store| {
        fill(store, "schema f text", 20_000, |it| format!("{it:a>12000}"));
        search("*", "nocontent sortby f limit 19999 1")
    }),
    Case("FT.SEARCH returns many hits", |store| {
        fill(store, "schema f numeric", 400_000, str::to_owned);
        search("*", "withscores limit 0 1000000")
    }),
    Case("FT.SEARCH returns hashes with many fields", |store| {
        create(store, 1, "schema f numeric");
        store.run(&words(&["hset", "k"], numbers(200_000)));
        numbers(100).for_each(|it| drop(store.run(&["copy", "k", &it])));
        search("*", "limit 0 100")
    }),
    Case("FT.SEARCH returns a value under many names", |store| {
        fill(store, "schema g tag", 1_000, |_| "v".to_owned());
        let names = String::from_iter(numbers(50_000).map(|it| format!(" f as {it}")));
        search("*", &format!("limit 0 1000 return 150000{names}"))
    }),
    Case("FT.SEARCH asks for many missing fields", |store| {
        create(store, 1, "schema g tag");
        store.run(&words(&["hset", "k"], numbers(2_000)));
        numbers(1_000).for_each(|it| drop(store.run(&["copy", "k", &it])));
        search(
            "*",
            &format!(
                "limit 0 1000 return 100000{}",
                String::from_iter(numbers(100_000).map(|it| format!(" {it}x")))
            ),
        )
    }),
    Case("FT.SEARCH asks for a missing field with a long name", |store| {
        fill(store, "schema g tag", 100_000, |_| "v".to_owned());
        search("*", &format!("limit 0 100000 return 1 {}", "f".repeat(10_000_000)))
    }),
    Case("FT.SEARCH returns small parts of large documents", |store| {
        create(store, 1, "on json schema $.a as g tag");
        store.run(&["json.set", "k", "$", &format!("{{\"a\":\"a\",\"b\":\"{}\"}}", "b".repeat(20_000_000))]);
        numbers(500).for_each(|it| drop(store.run(&["copy", "k", &it])));
        search("*", "limit 0 1000 return 1 g")
    }),
    Case("FT.SEARCH among many keys", |store| {
        fill(store, "schema f numeric", 100_000, str::to_owned);
        let keys = String::from_iter((0..900_000).map(|it| format!(" {:a>24}", mix(it))));
        search("*", &format!("nocontent inkeys 900000{keys}"))
    }),
    Case("FT.SEARCH before the index is built", |store| {
        numbers(400_000).for_each(|it| drop(store.run(&["hset", &it, "f", &it])));
        create(
            store,
            1,
            &format!("schema{}", String::from_iter(numbers(250).map(|it| format!(" g{it} tag")))),
        );
        search("*", "nocontent")
    }),
    Case("FT.INFO of the largest definition, again and again", |store| {
        create(
            store,
            1,
            &format!(
                "schema{}",
                String::from_iter(numbers(250).map(|it| format!(" g{it} tag sortable indexempty")))
            ),
        );
        transaction(numbers(10_000).map(|_| command(&["ft.info", "0"])))
    }),
];
