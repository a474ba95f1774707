//! Compares random queries with a plain scan, which shares no code with the search. Meanwhile keys are
//! written, renamed, evicted and undone, keys and fields expire, and the index is built again and again.
//!
//! `QUORATE_SEARCH_QUERIES` sets the number of queries.

use std::collections::BTreeMap;

use quorate_keyspace::{Reply, mix};

use crate::checked::{LIMITS, command};
use crate::search::Store;

const KEYS: u64 = 60;
const QUERIES_OF_SEED: u64 = 2_000;
const CREATE: &str = "ft.create i prefix 1 d schema g tag n numeric indexmissing t text";
const ALL: &str = "nocontent limit 0 100";
/// Makes its transaction fail, and undoes it.
const FAILS: &str = "eval return(('x'):rep(1e9)) 0";

pub(crate) struct Dice(pub(crate) u64);

struct Document {
    key: String,
    tags: String,
    number: Option<i64>,
    words: String,
}

type Test = Box<dyn Fn(&Document) -> bool>;

impl Dice {
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0 += 1;
        mix(self.0) % bound
    }

    fn key(&mut self) -> String {
        format!("{}{}", if self.below(10) == 0 { "x" } else { "d" }, self.below(KEYS))
    }

    fn number(&mut self) -> i64 {
        self.below(20).cast_signed() - 10
    }

    fn write(&mut self) -> String {
        let (key, other, number) = (self.key(), self.key(), self.number());
        let [tag, second, word, ttl_ms] = [10, 30, 4, 40].map(|bound| self.below(bound));
        let field = ["g", "n", "t"][self.below(3) as usize];
        match self.below(100) {
            0 => format!("ft.dropindex i; {}; {CREATE}; {}", self.write(), self.write()),
            1 => format!("{}; flushdb; {CREATE}; {}; {FAILS}", self.write(), self.write()),
            2 => format!("{}; ft.dropindex i dd; {FAILS}", self.write()),
            3 => format!("{}; swapdb 0 1; hset {key} n 1; move {key} 1; swapdb 0 1", self.write()),
            4..8 => format!("{}; {}; {FAILS}", self.write(), self.write()),
            8..12 => format!("{}; {}", self.write(), self.write()),
            12..18 => format!("del {key} {other}"),
            18..22 => format!("rename {key} {other}"),
            22..26 => format!("copy {key} {other} replace"),
            26..32 => format!("pexpire {key} {ttl_ms}"),
            32..40 => format!("hpexpire {key} {ttl_ms} fields 1 {field}"),
            40..44 => format!("hdel {key} {field}"),
            44 => format!("set {key} string"),
            45 => format!("sort {other}:none store {key}"),
            46 | 47 => format!("hset {key} n wrong"),
            48..54 => format!("hincrby {key} n 1"),
            _ => format!("hset {key} g G{tag},g{second} n {number} t w{word},w{tag}"),
        }
    }

    fn query(&mut self, depth: u32) -> (String, Test) {
        let (tag, low, width) = (self.below(10), self.number(), self.below(4).cast_signed());
        let has = |list: &str, item: String| list.split(',').any(|it| it.eq_ignore_ascii_case(&item));
        match if depth == 0 { 8 + self.below(3) } else { self.below(if depth < 3 { 12 } else { 8 }) } {
            0..3 => (format!("@g:{{g{tag}}}"), Box::new(move |it| has(&it.tags, format!("g{tag}")))),
            3..6 => (
                format!("@n:[({low} {}]", low + width),
                Box::new(move |it| it.number.is_some_and(|n| n > low && n <= low + width)),
            ),
            6 => (format!("@t:w{tag}"), Box::new(move |it| has(&it.words, format!("w{tag}")))),
            7 => ("ismissing(@n)".to_owned(), Box::new(|it| it.number.is_none())),
            operator => {
                let [(one, first), (other, second)] = [(); 2].map(|()| self.query(depth + 1));
                match operator {
                    8 => (format!("({one}) ({other})"), Box::new(move |it| first(it) && second(it))),
                    9 => (format!("({one})|({other})"), Box::new(move |it| first(it) || second(it))),
                    10 => (format!("({one}) -({other})"), Box::new(move |it| first(it) && !second(it))),
                    _ => (format!("-({one})"), Box::new(move |it| !first(it))),
                }
            }
        }
    }
}

/// All documents, sorted by their numbers. Equal numbers keep the order of `*`, which `search_order.rs`
/// tests.
fn scan(store: &mut Store) -> Vec<Document> {
    let read = |at| {
        let key = format!("d{at}");
        let Reply::Pairs(pairs) = store.reply(&command(&format!("hgetall {key}"))) else { return None };
        let field = |name: &[u8]| {
            let Reply::Value(value) = &pairs.chunks(2).find(|it| it[0] == Reply::bytes(name))?[1] else {
                return None;
            };
            String::from_utf8(value.to_bytes().into_owned()).ok()
        };
        pairs.first()?;
        let number = field(b"n").map(|it| it.parse()).transpose().ok()?;
        Some(Document {
            key,
            tags: field(b"g").unwrap_or_default(),
            number,
            words: field(b"t").unwrap_or_default(),
        })
    };
    let mut all: Vec<Document> = (0..KEYS).filter_map(read).collect();
    let unsorted = store.search("*", ALL);
    let place = |key: &str| unsorted.split([' ', ']']).position(|it| it == key);
    all.sort_by_cached_key(|it| (it.number.is_none(), it.number, place(&it.key)));
    all
}

/// Returns how many queries had hits, and how many ran during a build.
fn compare(seed: u64) -> [u64; 2] {
    // The data stays below this limit, but the limit makes the slices of a build small.
    let mut store =
        Store::with(&["database setlimits 0 maxmemory 60k", "database setlimits 1 maxmemory 60k", CREATE]);
    let (mut dice, mut counts) = (Dice(seed << 32), [0; 2]);
    for round in 0..QUERIES_OF_SEED / 5 {
        (0..2).for_each(|_| drop(store.run(&dice.write())));
        store.pass(dice.below(8), dice.below(8) / 6, &LIMITS);
        if round % 20 == 0 {
            let key = dice.key();
            store.0.evict(0, key.as_bytes(), store.0.watch(0, key.as_bytes()).version);
            let mut loaded = store.restarted();
            assert_eq!(loaded.search("*", ALL), store.search("*", ALL), "seed {seed}, round {round}");
            if dice.below(4) == 0 {
                store = loaded;
            }
        }
        let documents = scan(&mut store);
        for _ in 0..5 {
            let ((query, test), offset, count) =
                (dice.query(0), dice.below(8) as usize / 6, dice.below(KEYS) as usize);
            let hits =
                Vec::from_iter(documents.iter().filter(|it| test(it)).map(|it| format!(" {}", it.key)));
            let expected = format!(
                "[{}{}]",
                hits.len(),
                String::from_iter(hits.iter().skip(offset).take(count).cloned())
            );
            let options = format!("nocontent sortby n limit {offset} {count} dialect {}", 1 + dice.below(2));
            assert_eq!(
                store.search(&query, &options),
                expected,
                "seed {seed}, round {round}: {query} {options}"
            );
            counts = [counts[0] + u64::from(!hits.is_empty()), counts[1] + u64::from(store.0.is_building(0))];
        }
    }
    counts
}

#[test]
#[allow(clippy::disallowed_methods, reason = "the variable only chooses how long the test runs")]
fn random_queries_equal_a_plain_scan() {
    let queries = std::env::var("QUORATE_SEARCH_QUERIES").map_or(20_000, |it| it.parse().unwrap());
    let counts = Vec::from_iter((1..=queries / QUERIES_OF_SEED).map(compare));
    let [with_hits, during_build] = [0, 1].map(|at| counts.iter().map(|it| it[at]).sum::<u64>());
    assert!(with_hits > queries / 2, "only {with_hits} queries had hits");
    assert!(
        (queries / 10..queries * 9 / 10).contains(&during_build),
        "{during_build} queries ran during a build"
    );
}

/// The entries fill a tree with several levels and wide leaves, and a filter leaves more candidates than are
/// looked up at once.
#[test]
fn the_nearest_among_many_long_vectors_equal_a_plain_scan() {
    const VECTOR_KEYS: u64 = 4_000;
    let mut store =
        Store::with(&["ft.create i schema n numeric v vector flat 6 type uint8 dim 512 distance_metric l2"]);
    let (mut dice, mut stored) = (Dice(0), BTreeMap::new());
    let vector =
        |dice: &mut Dice| String::from_iter((0..512).map(|_| char::from(b'a' + dice.below(2) as u8)));
    for write in 0..2 * VECTOR_KEYS {
        let (key, number, vector) =
            (format!("d{}", dice.below(VECTOR_KEYS)), dice.number(), vector(&mut dice));
        if dice.below(8) == 0 {
            store.run(&format!("del {key}"));
            stored.remove(&key);
        } else {
            store.run(&format!("hset {key} n {number} v {vector}"));
            stored.insert(key, (write, number, vector));
        }
    }
    for (width, count) in [0, 3, 20].into_iter().flat_map(|it| [1, 10, 100, 4_000].map(|count| (it, count))) {
        let (low, wanted) = (dice.number() - width / 2, vector(&mut dice));
        let distance = |vector: &str| vector.bytes().zip(wanted.bytes()).filter(|(a, b)| a != b).count();
        let hits = stored.iter().filter(|(_, (_, number, _))| (low..=low + width).contains(number));
        let mut hits = Vec::from_iter(hits.map(|(key, (write, _, vector))| (distance(vector), write, key)));
        hits.sort_unstable();
        hits.truncate(count);
        let shown =
            String::from_iter(hits.iter().map(|(distance, _, key)| format!(" {key} {{d {distance}}}")));
        let query = format!("@n:[{low} {}]=>[KNN {count} @v $v AS d]", low + width);
        let found = store.search(&query, &format!("params 2 v {wanted} return 1 d limit 0 {count}"));
        assert!(!hits.is_empty());
        assert_eq!(found, format!("[{}{shown}]", hits.len()), "{query}");
    }
}
