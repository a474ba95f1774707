//! Search indexes: the language of queries, the replies, and the limits.

use std::cell::Cell;

use quorate_json::Meter;
use quorate_keyspace::indexes::{INDEXES_MAX, INDEXES_OF_KEY_MAX, IndexHeads};
use quorate_keyspace::levels::LEVEL_MAX;
use quorate_keyspace::{Command, Context, Keyspace, Limits, Reply};
use quorate_search::{Collector, Definition, Document, Search};

use crate::checked::{LIMITS, command, of_words, transaction};
use crate::common::text;

pub(crate) struct Store(pub(crate) Keyspace);

impl Store {
    pub(crate) fn with(lines: &[&str]) -> Self {
        Self::at_level(LEVEL_MAX, lines)
    }

    pub(crate) fn at_level(level: u16, lines: &[&str]) -> Self {
        let mut store = Self(Keyspace::new(7));
        store.0.set_level(level);
        store.0.advance(1_000, 0);
        for line in lines {
            let reply = store.run(line);
            assert!(!reply.starts_with('('), "{line}: {reply}");
        }
        store
    }

    pub(crate) fn reply(&mut self, command: &Command) -> Reply {
        let context = Context::new(LIMITS, self.0.now_ms(), 1);
        if command.is_write() {
            self.0.write(command, &context.at_level(self.0.level()))
        } else {
            self.0.read(command, &context).expanded()
        }
    }

    /// The reply in RESP2, without quotes.
    pub(crate) fn shown(&mut self, command: &Command) -> String {
        let reply = self.reply(command);
        text(&if let Reply::Hits(hits) = reply { hits.in_resp2() } else { reply }).replace(['"', '\\'], "")
    }

    /// Runs one command, or the commands between `; ` as a transaction.
    pub(crate) fn run(&mut self, line: &str) -> String {
        let calls = || line.split("; ").map(|it| command(it).calls()[0].clone()).collect();
        self.shown(&if line.contains("; ") { transaction(calls()) } else { command(line) })
    }

    pub(crate) fn search(&mut self, query: &str, options: &str) -> String {
        self.shown(&of_words(&[vec!["ft.search", "i", query], options.split_whitespace().collect()].concat()))
    }

    #[track_caller]
    pub(crate) fn finds(&mut self, options: &str, cases: &[(&str, &str)]) {
        for (query, expected) in cases {
            let found = self.search(query, options);
            assert!(found.contains(expected), "{query}: {found}");
        }
    }

    #[track_caller]
    pub(crate) fn answers(&mut self, cases: &[(&str, &str)]) {
        for (line, expected) in cases {
            let reply = self.run(line);
            assert!(reply.contains(expected), "{line}: {reply}");
        }
    }

    /// A copy whose indexes come from a snapshot. It must have the same digest.
    #[track_caller]
    pub(crate) fn restarted(&self) -> Self {
        let snapshot = self.0.snapshot();
        let mut heads = IndexHeads::parse(&snapshot.indexes).unwrap();
        snapshot.entries.iter().flat_map(|it| it.marks(0)).for_each(|mark| heads.add_mark(mark));
        assert!(!heads.expects_marks());
        let mut loaded = self.0.clone();
        loaded.load_indexes(heads, true);
        assert_eq!(loaded.digest(), self.0.digest());
        Self(loaded)
    }

    /// Does what a log entry without writes does after this time. Removes up to `expired_max` keys.
    pub(crate) fn pass(&mut self, time_ms: u64, expired_max: u64, limits: &Limits) {
        let before_ms = self.0.now_ms();
        self.0.advance(before_ms + time_ms, expired_max);
        self.0.continue_build(before_ms, limits);
    }
}

fn shop() -> Store {
    Store::with(&[
        "ft.create i schema t text u text nostem weight 5 g tag indexempty c tag casesensitive n numeric indexmissing p geo",
        "hset a t Running,dogs,of,the,north g red,Größe c X n 1",
        "hset b t a,dog,runs u cats g RED,a-b c x n -2.5",
        "hset c t north,cats,a\\.b g ,blue",
    ])
}

#[test]
fn tags_and_numbers_are_found() {
    shop().finds(
        "nocontent dialect 2 params 4 tag blue low 1",
        &[
            ("*", "[3 a b c]"),
            ("", "[0]"),
            ("@g:{ Red }", "[2 a b]"),
            ("@g:{GRÖßE | $tag}", "[2 a c]"),
            ("@c:{x}", "[1 b]"),
            ("@g:{a\\-b} @g:{\"a-b\"}", "[1 b]"),
            ("@g:{bl*} @g:{*ue} @g:{*lu*} @g:{\"\"}", "[1 c]"),
            ("@n:[-inf +inf]", "[2 a b]"),
            ("@n:[(-2.5 $low]", "[1 a]"),
            ("@n:[-2.5]|@n>1", "[1 b]"),
            ("@n:[(5 5]|@n:[(inf inf]", "[0]"),
            ("@n!=1", "[2 b c]"),
            ("ismissing(@n)", "[1 c]"),
        ],
    );
}

#[test]
fn words_are_found_by_stems_phrases_and_parts() {
    shop().finds(
        "nocontent dialect 2 sortby n",
        &[
            ("RUN dog", "[2 b a]"),
            ("cat", "[1 c]"),
            ("\"dogs of the north\"", "[1 a]"),
            ("\"north dogs\"|\"run\"", "[0]"),
            ("@t:(\"a\\.b\") nor* *ats", "[1 c]"),
            ("the", "[0]"),
            ("the -dog", "[1 c]"),
        ],
    );
    shop().finds("nocontent verbatim", &[("dog", "[1 b]")]);
}

#[test]
fn the_dialects_differ_in_the_reach_of_operators() {
    for (query, in_1, in_2) in [
        ("-@c:{x} @g:{red}", "[2 a c]", "[1 a]"),
        ("(@c:{x}) (@g:{red})|(@g:{blue})", "[1 b]", "[2 b c]"),
        ("@u:cats dog", "[0]", "[1 b]"),
    ] {
        assert_eq!(
            ["nocontent", "nocontent dialect 2"].map(|it| shop().search(query, it)),
            [in_1, in_2],
            "{query}"
        );
    }
}

#[test]
fn scores_follow_bm25() {
    // One of three texts has the word, and has the average length. So the score is ln(1 + 2.5 / 1.5).
    shop().finds("nocontent withscores verbatim", &[("dog", "[1 b 0.980829")]);
    shop().finds(
        "nocontent dialect 2",
        &[("cats", "[2 b c]"), ("@t:cats=>{$weight: 9} | @u:cats", "[2 c b]"), ("north ~cats", "[2 c a]")],
    );
}

#[test]
fn replies_have_the_forms_of_redis() {
    let mut store = Store::with(&[
        "ft.create i on json schema $.g[*] as g tag $.n as n numeric $.ok as ok tag",
        r#"json.set a $ {"g":["x,y","z"],"n":2.0,"ok":true,"more":{"m":null}}"#,
        r#"json.set b $ {"n":1}"#,
        r#"json.set wrong $ {"n":"1"}"#,
        "hset hash n 1",
    ]);
    store.answers(&[
        ("ft.search i * sortby n limit 0 1", "[2 b {n 1 $ {n:1}}]"),
        ("ft.search i * limit 0 0", "[2]"),
        ("ft.search i * inkeys 1 b return 0", "[1 b]"),
        ("ft.search i @g:{x}", "[0]"),
        ("ft.search i @g:{z}@ok:{true} return 8 n n ok $.more as m $.none g", "[1 a {n 2 ok 1 m {m:null} g x,y}]"),
        ("ft.info i", "+indexing failures 1 +last indexing error wrong type or size in the field n +last indexing error key wrong"),
    ]);
    let in_resp3 = r#"{+attributes [] +total_results 1 +format +STRING +results [{id "b" extra_attributes {"n" "1"} values []}] +warning []}"#;
    assert!(text(&store.reply(&command("ft.search i @n<2 return 1 n"))).ends_with(in_resp3));
    // node-redis 4 reads by position.
    let Reply::Pairs(info) = store.reply(&command("ft.info i")) else { panic!("no map") };
    assert_eq!(
        [text(&info[8]), text(&info[9]), text(&info[46])],
        ["+num_docs", "2", "+hash_indexing_failures"]
    );
}

#[test]
fn each_type_of_vector_has_exact_distances() {
    let ones: [(&str, &[u8]); 6] = [
        ("float32", &1f32.to_le_bytes()),
        ("float64", &1f64.to_le_bytes()),
        ("float16", &[0, 0x3c]),
        ("bfloat16", &[0x80, 0x3f]),
        ("int8", &[1]),
        ("uint8", &[1]),
    ];
    let distances = [
        ("l2", "[2 b {d 27} c {d 36}]"),
        ("ip", "[2 a {d -107} b {d -8}]"),
        ("cosine", "[2 a {d 0} b {d 0.5}]"),
    ];
    for ((element, one), (metric, expected)) in ones.into_iter().flat_map(|one| distances.map(|it| (one, it)))
    {
        let mut store = Store::with(&[
            &format!(
                "ft.create i on json schema $ as v vector hnsw 6 type {element} dim 36 distance_metric {metric}"
            ),
            &format!("json.set a $ [{}3]", "3,".repeat(35)),
            &format!("json.set b $ [{}{}1]", "0,".repeat(27), "1,".repeat(8)),
            &format!("json.set c $ [{}0]", "0,".repeat(35)),
            "json.set short $ [1]",
        ]);
        let vector = one.repeat(36);
        let words: [&[u8]; _] = [
            b"ft.search",
            b"i",
            b"*=>[KNN 2 @v $v AS d]",
            b"params",
            b"2",
            b"v",
            &vector,
            b"return",
            b"1",
            b"d",
        ];
        assert_eq!(store.shown(&Command::of(&words).unwrap()), expected, "{element} {metric}");
    }
}

#[test]
fn the_nearest_are_chosen_behind_the_filter_and_before_the_sorting() {
    let mut store =
        Store::with(&["ft.create i schema n numeric v vector flat 6 type int8 dim 1 distance_metric l2"]);
    for number in 0..300 {
        store.run(&format!("hset k{number} n {number} v {}", char::from(b'A' + (number / 6) as u8)));
    }
    store.finds(
        "params 4 v A long AB sortby n desc return 1 __v_score limit 0 2",
        &[
            ("@n>=10=>[KNN 3 @v $v]", "[3 k12 {__v_score 4} k11 {__v_score 1}]"),
            ("@v:[VECTOR_RANGE 4 $v]=>{$YIELD_DISTANCE_AS: __v_score} @n>0", "[17 k17 {__v_score 4} k16 "),
            ("*=>[KNN 0 @v $v]", "[0]"),
            ("*=>[KNN 3 @v $long]", "blob size (2)"),
        ],
    );
}

#[test]
fn what_is_missing_or_too_large_is_refused_by_name() {
    let mut store = shop();
    store.finds(
        "",
        &[
            ("@p:[WITHIN $shape]", "GEOSHAPE"),
            ("(dog)=>{$slop: 1}", "$SLOP"),
            ("@g:{red", "Syntax error at offset 7"),
            ("@c:{\"\"}", "INDEXEMPTY"),
            (&"(".repeat(100_000), "more than 128 levels"),
            (&"-@t:~".repeat(100_000), "more than 128 levels"),
            (&"a ".repeat(600_000), "the limit is 1048576"),
        ],
    );
    store.answers(&[
        ("ft.search i * highlight", "the option HIGHLIGHT"),
        ("ft.search i * scorer tfidf", "SCORER TFIDF"),
        ("ft.search i * dialect 3", "DIALECT 3"),
        ("ft.search i * limit 1 1000000", "LIMIT exceeds"),
        ("ft.create j filter @n>1 schema n numeric", "FILTER in a definition"),
        ("ft.create j language german schema t text", "LANGUAGE german"),
        ("set k v; ft.search i *", "[OK (ERR indexes cannot be read in a transaction"),
        ("eval return(redis.call('ft.search','i','*')) 0", "use EVAL_RO"),
        ("eval_ro return(redis.call('ft.search','i','*','nocontent')) 0", "[3 a b c]"),
    ]);
    let created = |store: &mut Store, line: &str| {
        (0..).take_while(|at| store.run(&line.replace('#', &at.to_string())) == "OK").count()
    };
    assert_eq!(created(&mut store, "ft.create j# prefix 2 a ab schema g tag"), INDEXES_OF_KEY_MAX - 1);
    assert_eq!(
        created(&mut store, "ft.create k# prefix 1 #: schema g tag"),
        INDEXES_MAX - INDEXES_OF_KEY_MAX
    );
}

#[test]
fn indexes_are_altered_renamed_and_dropped() {
    let mut store = shop();
    store.answers(&[
        ("ft.create i schema t text", "(Index already exists)"),
        ("ft.create j prefix 1 a schema t text; hset a weight 7", "[OK 1]"),
        ("ft.aliasadd live i; ft.aliasadd live j", "[OK (ERR Alias already exists"),
        ("ft.aliasupdate live none", "(Unknown index name)"),
        ("ft.search live * nocontent", "[3 b c a]"),
        ("ft.aliasupdate live j; ft.alter live schema add weight numeric", "[OK OK]"),
        ("ft.search live @weight>6 nocontent", "[1 a]"),
        ("ft.aliasdel j; ft.aliasdel live", "[(ERR Alias does not exist) OK]"),
        ("ft.search live *", "live: no such index"),
        ("hset a1 t new; hset a2 weight wrong; ft.dropindex j dd; exists a a1", "[1 1 OK 0]"),
        ("ft.search i * nocontent", "[3 b c a2]"),
        ("ft.dropindex j", "(Unknown Index name)"),
        ("del a2 b c", "3"),
        ("ft._list", "set[i]"),
        ("flushdb", "OK"),
        ("ft._list", "set[]"),
    ]);
    assert_eq!(store.0.used_bytes(LEVEL_MAX), [0, 0]);
}

#[test]
fn an_oversized_key_is_still_found() {
    let mut store = shop();
    (0..20).for_each(|at| drop(store.run(&format!("hset other{at} g other"))));
    store.run(&format!("hset tags g {}last", "x,".repeat(10_001)));
    store.run(&format!("hset text g last t {}", "x".repeat(2 << 20)));
    store
        .answers(&[("ft.search i @g:{last} nocontent", "[2 tags text]"), ("ft.info i", "+oversized_docs 2")]);
}

/// From level 14 on, the indexes of one key share a limit that is below the budget.
#[test]
fn a_short_write_is_undone_if_indexing_exceeds_its_budget() {
    let mut store = Store::at_level(13, &[&format!("hset outside g {}", "x,".repeat(10_000))]);
    (0..INDEXES_OF_KEY_MAX)
        .for_each(|at| drop(store.run(&format!("ft.create i{at} prefix 1 in schema g tag"))));
    store.answers(&[
        ("rename outside in1", "OK"),
        ("rename in1 in2", "would keep the servers busy"),
        ("keys *", "[in1]"),
        ("ft.search i9 @g:{x} nocontent", "[1 in1]"),
        ("del in1", "1"),
    ]);
}

/// A search skips a part of the computation for vectors that are too far. Many of these have equal distances.
#[test]
fn the_nearest_by_cosine_are_the_first_of_all_sorted_vectors() {
    let mut store = Store::with(&[
        "ft.create i on json schema $ as v vector flat 6 type int8 dim 2 distance_metric cosine",
    ]);
    (0..900).for_each(|at| drop(store.run(&format!("json.set k{at} $ [{},{}]", at / 30 - 15, at % 30 - 15))));
    for (vector, count) in
        ["aa", "0z", "z!"].into_iter().flat_map(|it| [1, 10, 200, 440].map(|count| (it, count)))
    {
        let [few, all] = [count, 900].map(|nearest| {
            let options = format!("params 2 v {vector} return 1 d limit 0 {count}");
            store.search(&format!("*=>[KNN {nearest} @v $v AS d]"), &options)
        });
        assert_eq!(few.strip_prefix(&format!("[{count} ")).unwrap(), all.strip_prefix("[900 ").unwrap());
    }
    store.finds("params 2 v aa limit 0 0", &[("@v:[VECTOR_RANGE 0 $v]", "[14]")]);
}

/// Once it has enough hits, `KNN` can look at the vectors of a document before its other fields.
#[test]
fn the_nearest_are_found_among_documents_with_several_vectors_or_none() {
    let vector = "vector flat 6 type uint8 dim 1 distance_metric l2";
    let mut store = Store::with(&[&format!(
        "ft.create i on json schema $.other as other {vector} $.all[*] as v {vector} $.n as n numeric"
    )]);
    for at in 0..900 {
        let all = if at % 3 == 0 { String::new() } else { format!("[255],[{}],[254]", at % 200) };
        store.run(&format!(r#"json.set k{at} $ {{"n":{at},"other":[0],"all":[{all}]}}"#));
    }
    store.finds(
        "params 2 v a nocontent",
        &[
            ("*=>[KNN 7 @v $v]", "[7 k97 k497 k697 k98 k296 k298 k496]"),
            ("@n>97=>[KNN 3 @v $v]", "[3 k497 k697 k98]"),
            ("@n:[98 297]=>[KNN 3 @v $v]", "[3 k98 k296 k295]"),
        ],
    );
}

#[test]
fn the_scores_of_the_nearest_count_the_words_of_far_documents() {
    let mut store = Store::with(&[
        "ft.create i on json schema $.t as t text $.v as v vector flat 6 type uint8 dim 1 distance_metric l2",
    ]);
    for at in 0..200 {
        let text = if at % 2 == 1 { "fox" } else { "dog,dog" };
        store.run(&format!(r#"json.set k{at} $ {{"t":"{text}","v":[{at}]}}"#));
    }
    let [one, all] = [1, 200].map(|count| {
        store.search(&format!("fox=>[KNN {count} @v $v]"), "params 2 v a nocontent withscores limit 0 1")
    });
    assert!(one.starts_with("[1 k97 "), "{one}");
    assert_eq!(one.strip_prefix("[1 "), all.strip_prefix("[100 "));
}

/// With equal vectors, each document is as near as the worst hit. One distance costs 4,000 ns here.
#[test]
fn the_nearest_among_equal_vectors_need_one_distance_for_each_document() {
    thread_local!(static WORK_NS: Cell<u64> = const { Cell::new(0) });
    let work = |work_ns| {
        WORK_NS.set(WORK_NS.get() + work_ns);
        true
    };
    let (meter, vector, mut document) = (Meter { work, ..Meter::FREE }, [1; 4_000], Vec::new());
    let schema = "schema v vector flat 6 type int8 dim 4000 distance_metric l2".split(' ').map(str::as_bytes);
    let definition = Definition::parse(&Vec::from_iter(schema), meter).unwrap();
    definition.extract_hash(&|_| Some(&vector), &mut document, meter).unwrap();
    let arguments = [&b"*=>[KNN 1 @v $v]"[..], b"params", b"2", b"v", &vector];
    let search = Search::parse(&definition, &arguments, meter).unwrap();
    let keys = Vec::from_iter((0..100).map(|at| [at]));
    let mut collector = Collector::new(&search, meter);
    let costs_ns = Vec::from_iter(keys.iter().map(|key| {
        WORK_NS.set(0);
        collector.add(Document(&document), &[], key, 1).unwrap();
        WORK_NS.get()
    }));
    assert!(costs_ns.iter().all(|it| (4_000..5_000).contains(it)), "{costs_ns:?}");
}

/// The expected distances were computed with SSE2. Another order of the additions changes their last digits.
#[test]
fn distances_have_the_same_bits_on_this_processor() {
    let vector = |step: i32| {
        Vec::from_iter((0..1_000).flat_map(|at| ((at * step % 1_009 - 504) as f32 / 7.0).to_le_bytes()))
    };
    let with_vector = |line: &str, step| {
        let vector = vector(step);
        Command::of(&Vec::from_iter(line.split(',').map(str::as_bytes).chain([&*vector]))).unwrap()
    };
    for (metric, expected) in [
        ("l2", "[3 17 {d 3460535.5} 101 {d 3485616.25} 3 {d 3545589.25}]"),
        ("ip", "[3 17 {d 5815.35302734} 101 {d 8224.36816406} 3 {d 54020.890625}]"),
        ("cosine", "[3 17 {d 1.00337171555} 101 {d 1.00474083424} 3 {d 1.03143060207}]"),
    ] {
        let mut store = Store::with(&[&format!(
            "ft.create i schema v vector flat 6 type float32 dim 1000 distance_metric {metric}"
        )]);
        for step in [3, 17, 101] {
            store.reply(&with_vector(&format!("hset,{step},v"), step));
        }
        let search = with_vector("ft.search,i,*=>[KNN 3 @v $v AS d],return,1,d,params,2,v", 59);
        assert_eq!(store.shown(&search), expected);
    }
}

#[test]
fn a_pattern_inside_a_word_is_charged_for_each_place() {
    let mut store = Store::with(&["ft.create i schema t text", &format!("hset k t {}", "a".repeat(900_000))]);
    let part = format!("{}b", "a".repeat(400_000));
    store.finds("limit 0 0", &[(&format!("{part}*"), "[0]"), (&format!("*{part}*"), "too much time")]);
}

#[test]
fn a_frozen_view_keeps_its_vectors_while_they_are_replaced_and_deleted() {
    const COUNT: usize = 600;
    let vector = |at: usize| format!("{at:04}").repeat(400);
    let mut store =
        Store::with(&["ft.create i schema v vector flat 6 type uint8 dim 1600 distance_metric l2"]);
    (0..COUNT).for_each(|at| drop(store.run(&format!("hset k{at} v {} n {at}", vector(at)))));
    let mut frozen = Store(store.0.frozen());
    for at in (0..COUNT).step_by(2) {
        store.run(&format!("del k{at}; hset k{} v {} n new", at + 1, vector(at)));
    }
    let mut loaded = store.restarted();
    for at in (0..COUNT).step_by(2) {
        let options = format!("params 2 v {} return 1 n", vector(at));
        let found =
            [&mut frozen, &mut store, &mut loaded].map(|it| it.search("@v:[VECTOR_RANGE 0 $v]", &options));
        let new = format!("[1 k{} {{n new}}]", at + 1);
        assert_eq!(found, [format!("[1 k{at} {{n {at}}}]"), new.clone(), new]);
    }
}

#[test]
fn a_build_waits_for_memory_and_searches_are_complete_or_fail() {
    let mut store = Store::with(&[]);
    (0..5_000).for_each(|at| drop(store.run(&format!("hset k{at} n {at}"))));
    let without_index = store.0.bytes_of(0);
    store.run("ft.create i schema n numeric");
    let limits = Limits { memory_bytes_max: 2 * without_index, ..LIMITS };
    (0..200).for_each(|_| store.pass(10, 0, &limits));
    assert!(store.0.is_building(0) && store.0.next_build(&limits).is_none());
    assert!((without_index * 3 / 2..limits.memory_bytes_max).contains(&store.0.bytes_of(0)));
    store.finds("limit 0 0", &[("@n>=1000", "[4000]")]);
    let hurried = store.0.read(&command("ft.search i *"), &Context::new(LIMITS, 0, 1).within(1));
    assert!(text(&hurried).contains("% built"), "{hurried:?}");
    (0..80).for_each(|_| store.pass(10, 0, &LIMITS));
    store.answers(&[("ft.info i", "+num_docs 5000"), ("ft.info i", "+indexing 0"), ("ft.dropindex i", "OK")]);
    assert_eq!(store.0.bytes_of(0), without_index);
}
