//! `FT.AGGREGATE` and `FT.TAGVALS`. `scripts/search aggregations` compares random aggregations with SQL.

use crate::checked::{LIMITS, command, of_words};
use crate::common::text;
use crate::search::Store;
use crate::search_conditions::store_of;
use crate::search_model::Dice;

fn sales() -> Store {
    store_of(
        "g tag s tag sortable n numeric t text",
        &["a;g;x;s;Up;n;1;t;dog;more;10", "b;g;y,Z;s;up;n;2", "c;g;x;n;6", "d;n;1700000000.123456", "e;g;x"],
    )
}

#[track_caller]
fn aggregates(store: &mut Store, cases: &[(&str, &str)]) {
    for (arguments, expected) in cases {
        store.answers(&[(&format!("ft.aggregate i {arguments}"), expected)]);
    }
}

#[test]
fn steps_run_in_their_order() {
    aggregates(
        &mut sales(),
        &[
            ("* scorer tfidf limit 0 2", "[5 {} {}]"),
            ("* load 5 @__key @more as m s limit 0 2", "[5 {__key a m 10 s Up} {__key b s up}]"),
            ("@n>5 load * sortby 2 @n desc", "[2 {n 1700000000.123456} {n 6 g x}]"),
            ("* limit 3 9 sortby 2 @n desc", "[5 {n 1} {}]"),
            ("* sortby 1 @n max 3 filter @n>1", "[2 {n 2} {n 6}]"),
            (
                "@n<3 apply @n/3 as n apply @n*$k params 2 k 6",
                "[2 {n 0.333333333333 @n*$k 2} {n 0.666666666667 @n*$k 4}]",
            ),
            (
                "* groupby 1 @s reduce count 0",
                "[2 {s up __generated_aliascount 2} {s nil __generated_aliascount 3}]",
            ),
            ("@g:* apply split(@g) as h groupby 1 @h", "[3 {h x} {h y} {h Z}]"),
            (
                "* groupby 1 @g reduce count 0 as c groupby 1 @c reduce tolist 1 @g as l",
                "[2 {c 3 l [x]} {c 1 l [y,Z]}]",
            ),
            ("cat groupby 0 reduce count 0", "[0]"),
            ("@n<2 addscores", "[1 {__score 1}]"),
            ("* filter exists(@n)&&@n==6", "[1 {n 6}]"),
        ],
    );
    let with_cursor = text(&sales().reply(&command("ft.aggregate i @n<3 withcursor count 1 load 1 n")));
    assert!(
        with_cursor.ends_with(r#"{extra_attributes {"n" "2"} values []}] +warning []} 0]"#),
        "{with_cursor}"
    );
    sales().answers(&[("ft.tagvals i g", "set[x y z]"), ("ft.tagvals i n", "Not a tag field")]);
}

#[test]
fn reducers_skip_missing_values() {
    for (reducer, expected) in [
        ("count 0", "4"),
        ("count_distinct 1 g", "2"),
        ("sum 1 n", "9"),
        ("sum 1 g", "nan"),
        ("avg 1 n", "3"),
        ("min 1 n", "1"),
        ("max 1 n", "6"),
        ("stddev 1 n", "2.64575131106"),
        ("quantile 2 n 0.5", "2"),
        ("first_value 4 __key by n desc", "c"),
        ("random_sample 2 n 2", "[1 2]"),
    ] {
        aggregates(
            &mut sales(),
            &[(&format!("@g:* groupby 0 reduce {reducer} as r"), &format!("[1 {{r {expected}}}]"))],
        );
    }
}

#[test]
fn expressions_have_the_values_of_redis() {
    for (expression, expected) in [
        ("1 + 2 * 3 ^ 2 ^ 0 -7 % 4", "4"),
        ("!1 == 2 && '10' > 9 && 'a' != 1 && 'a' < \"b\"", "1"),
        ("case(1 > 2, 'a' + 1, null)", "nil"),
        ("format('%s %s %s %s%%', 1/0, sqrt(-1), 1e-5, 2^70)", "inf nan 1e-05 1.18059162072e+21%"),
        ("floor(log(exp(2.5))) + ceil(abs(-0.5)) + log2(8)", "6"),
        ("upper(substr('database', -4, -1))", "BAS"),
        ("contains('banana', 'ana') + startswith('ab', 'a') + strlen(to_str(to_number('1.50')))", "6"),
        ("split(' a ,, b')", "[a b]"),
        ("timefmt(month(1709210096))", "2024-02-01T00:00:00Z"),
        ("timefmt(minute(parsetime('2024-02-29 12:34:56', '%F %T')), '%H:%M:%S')", "12:34:00"),
        ("format('%s %s %s', dayofweek(1709210096), dayofyear(1709210096), year(1e30))", "4 59 (null)"),
        ("geodistance('0,0', 0, 1)", "111226.3"),
        (&format!("{}1", "1+".repeat(100_000)), "100001"),
    ] {
        let reply = sales().shown(&of_words(&["ft.aggregate", "i", "dog", "apply", expression, "as", "r"]));
        assert_eq!(reply, format!("[1 {{r {expected}}}]"), "{expression}");
    }
}

#[test]
fn an_aggregation_is_complete_or_an_error() {
    let lists = String::from_iter((0..40).map(|at| format!("apply split('a,b') as l{at} ")));
    let names = String::from_iter((0..40).map(|at| format!(" l{at}")));
    aggregates(
        &mut sales(),
        &[
            ("* apply @n+1 as m", "test it with exists(@n)"),
            ("@g:* filter @g>1", "Could not convert value to a number: `x`"),
            ("dog scorer tfidf addscores", "the SCORER TFIDF"),
            ("* sortby 1 @more", "name it in LOAD"),
            ("* groupby 1 @g filter @n", "not loaded nor in pipeline"),
            ("* groupby 1 @g load 1 n", "put LOAD first"),
            ("* groupby 0 reduce hll 1 n", "the reducer HLL"),
            ("* apply matched_terms()", "the function matched_terms"),
            (&format!("* apply {}", "-(!".repeat(50_000)), "more than 64 levels"),
            (&format!("dog{}", " apply format('%s%s',@t,@t) as t".repeat(60)), "too much"),
            (&format!("dog {lists}groupby 40{names}"), "too much"),
        ],
    );
}

/// With plain additions, each order of these numbers would give another sum.
#[test]
fn sums_and_groups_do_not_depend_on_the_plan_or_on_the_build() {
    let mut store = Store::with(&[]);
    (0..3_000).for_each(|at| {
        drop(store.run(&format!("hset k{at} g {} m {at} n {}", at % 7, ["1e17", "9", "-1e17"][at % 3])));
    });
    store.run("ft.create i schema g tag m numeric n numeric");
    let sums = |store: &mut Store, query: &str| {
        store.run(&format!("ft.aggregate i {query} groupby 1 @g reduce sum 1 @n as s"))
    };
    let first = sums(&mut store, "@m<420");
    assert!(store.0.is_building(0) && first.starts_with("[7 {g 0 s 180} {g 1 s 180}"), "{first}");
    while store.0.is_building(0) {
        store.pass(10, 0, &LIMITS);
        assert_eq!(["@m<420", "-@m>=420"].map(|query| sums(&mut store, query)), [&*first; 2]);
    }
}

#[test]
fn sums_are_right_at_all_magnitudes() {
    let cases = [
        ("0.1 0.2 -0.25", 0.05),
        ("1e308 1e308 -1e308", 1e308),
        ("1e308 1e308", f64::INFINITY),
        ("1e-305 2e-305", 3e-305),
        ("1e20 0.5 -1e20", 0.5),
        ("-inf 1e308 1e308", f64::NEG_INFINITY),
        ("0 0", 0.0),
    ];
    for (numbers, expected) in cases {
        let mut store = Store::with(&["ft.create i schema n numeric"]);
        numbers.split(' ').enumerate().for_each(|(at, it)| drop(store.run(&format!("hset k{at} n {it}"))));
        let reply = store.run("ft.aggregate i * groupby 0 reduce sum 1 @n as s");
        assert_eq!(
            reply.trim_start_matches("[1 {s ").trim_end_matches("}]").parse(),
            Ok(expected),
            "{numbers}"
        );
    }
}

/// A `LIMIT` before `GROUPBY` needs a row for each document.
#[test]
fn grouping_by_tallies_equals_grouping_by_rows() {
    let mut store = Store::with(&[
        "ft.create hash schema g tag sortable t text n numeric m numeric",
        "ft.create json on json schema $.g as g tag sortable $.t as t text sortable $.n as n numeric sortable $.m as m numeric sortable",
    ]);
    let mut dice = Dice(0);
    let long = "dog.".repeat(70);
    for _ in 0..600 {
        let [key, field, number] = [150, 4, 6].map(|bound| dice.below(bound) as usize);
        let name = ["g", "t", "n", "m"][field];
        let text = ["x", "X", "y", "x,y", "1", &long][number];
        let [value, json] = match field {
            0 | 1 => [text.to_owned(), format!("\"{text}\"")],
            _ => [number.to_string(), format!("[{number},7]")],
        };
        store.run(&format!(
            "hset h{key} {name} {value}; json.set j{key} $ {{}} nx; json.set j{key} $.{name} {json}"
        ));
    }
    let queries = ["*", "@n>1", "-dog"];
    let steps = ["", "load 1 g ", "filter exists(@n) ", "filter exists(@g) apply split(@g) as g "];
    let names = ["0", "1 @g", "2 @t @g", "2 @g @m", "1 @n"];
    let reducers = [
        "count 0",
        "sum 1 @n",
        "avg 1 @m",
        "min 1 @n",
        "max 1 @m",
        "quantile 2 @n 0.5",
        "sum 1 @g",
        "count_distinct 1 @m",
        "tolist 1 @t",
        "first_value 1 @n",
        "first_value 3 @t by @m",
        "random_sample 2 @n 3",
    ];
    let mut pick = |all: &[&'static str]| all[dice.below(all.len() as u64) as usize];
    for _ in 0..400 {
        let search = format!("ft.aggregate {} {} {}", pick(&["hash", "json"]), pick(&queries), pick(&steps));
        let reduced = String::from_iter((0..3).map(|at| format!(" reduce {} as r{at}", pick(&reducers))));
        let group = format!("groupby {}{reduced}", pick(&names));
        let [by_tallies, by_rows] =
            ["", "limit 0 999 "].map(|limit| store.run(&format!("{search}{limit}{group}")));
        assert!(by_rows.contains(" r2 "), "{by_rows}");
        assert_eq!(by_tallies, by_rows, "{search}{group}");
    }
}

#[test]
fn values_of_json_keep_their_types() {
    let mut store = Store::with(&[
        "ft.create i on json schema $.g as g tag",
        r#"json.set a $ {"g":["x","y"],"n":10,"z":null}"#,
        r#"json.set b $ {"g":true,"n":9}"#,
    ]);
    aggregates(
        &mut store,
        &[("* load 6 g $.n as n $.z none sortby 1 @n", "[2 {g 1 n 9} {g [x,y] n 10 $.z nil}]")],
    );
}
