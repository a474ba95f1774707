//! No condition of a query vanishes, however awkward its value is.

use std::collections::BTreeSet;

use crate::checked::of_words;
use crate::search::Store;
use crate::search_model::Dice;

/// Each document is a key, and its fields and values between `;`.
pub(crate) fn store_of(schema: &str, documents: &[&str]) -> Store {
    let mut store = Store::with(&[&format!("ft.create i schema {schema}")]);
    for document in documents {
        store.reply(&of_words(&Vec::from_iter(["hset"].into_iter().chain(document.split(';')))));
    }
    store
}

fn office() -> Store {
    store_of(
        "t tag u text n numeric p geo",
        &[
            "a;t;red;u;IT;n;1;p;13.40,52.52",
            "b;t;p-q;u;report 2020 approved, don't ask;n;2;p;13.06 52.40",
            "c;t;CORP\\ann,'80s;u;report on covid-19 not approved;n;3;p;nowhere",
            "d;t;größe;n;4",
        ],
    )
}

#[test]
fn each_word_counts_in_quotes_in_parameters_and_alone_in_a_field() {
    office().finds(
        "nocontent dialect 2 sortby n params 8 it it dash p\\-q raw CORP\\ann two not,approved",
        &[
            ("@n>0 @u:(\"IT\")", "[1 a]"),
            ("@n>0 @u:it", "[1 a]"),
            ("@n>0 $it", "[1 a]"),
            ("@n>0 @u:will", "[0]"),
            ("@n>0 @u:\"?!\"", "[0]"),
            ("@u:(-it)", "[3 b c d]"),
            ("@u:(the report) AND @n>0", "[2 b c]"),
            ("\"not approved\"", "[1 c]"),
            ("'approved report' | 'don't ask'", "[1 b]"),
            ("@u:$two", "[1 c]"),
            ("@u:*", "[3 a b c]"),
            ("-@p:*", "[1 d]"),
            ("@t:{'red' | $dash | $raw}", "[3 a b c]"),
            ("@t:{'80s}", "[1 c]"),
            ("report -2020", "[1 c]"),
            ("covid-19 | don't", "[2 b c]"),
            ("report -covid-19", "[1 b]"),
        ],
    );
}

#[test]
fn no_parameter_is_left_out() {
    let mut store = store_of("t tag", &["a;t;red wine", "b;t;red $5"]);
    store.finds(
        "nocontent params 4 a red b wine",
        &[("@t:{$a $b} @t:{red $b}", "[1 a]"), ("@t:{$a $5}", "[1 b]")],
    );
    store.finds("params 4 a red a wine", &[("@t:{$a}", "Duplicate parameter `a`")]);
}

#[test]
fn dialect_2_refuses_what_matches_nothing_in_dialect_1() {
    for (query, error) in [
        ("@T:{red}", "Unknown field at offset 0 near T"),
        ("@other:*", "Unknown field"),
        ("@n:2", "Expected a TEXT field, but `n` is a NUMERIC field"),
        ("@t:it", "write @field:{tag}"),
        ("@u:{it}", "Expected a TAG field"),
        ("@t>1", "Expected a NUMERIC field"),
        ("@n:[1 2 3 km]", "Expected a GEO field"),
        ("@n:[3 1]", "min > max"),
        ("@n:[(3]", "near `]`: expected a value"),
    ] {
        office().finds("dialect 2", &[(query, error)]);
        office().finds("", &[(query, "[0]")]);
    }
    office().finds("nocontent sortby n", &[("@u:'approved report'", "[2 b c]")]);
}

#[test]
fn wildcards_fuzzy_words_and_circles_are_found() {
    office().finds(
        "nocontent dialect 2 sortby n params 4 w c*d km 28",
        &[
            ("w\"r?p*t\" w'$w'", "[1 c]"),
            ("w'*r*r?' -w'report?'", "[2 b c]"),
            ("@t:{w'GR??E'}", "[1 d]"),
            ("@t:{w'p\\?q'}", "[0]"),
            ("%aproved% %%cvd%% %%%rpt%%%", "[1 c]"),
            ("%cvd%", "[0]"),
            ("%%%%a%%%%", "Syntax error"),
            ("@p:[13.40 52.52 26 km]", "[1 a]"),
            ("@p:[13.40 52.52 $km km]", "[2 a b]"),
            ("@p:[13 91 1 km]", "lat/lon"),
            ("@p:[13 52 1 yd]", "unit"),
        ],
    );
    office().answers(&[
        ("ft.search i * nocontent filter n (1 inf filter n 0 3", "[2 b c]"),
        ("ft.search i * nocontent geofilter p 13.06 52.4 1 mi", "[1 b]"),
        ("ft.search i @n<3 withsortkeys sortby n return 1 __key", "[2 a #1 {__key a} b #2 {__key b}]"),
        ("ft.search i @t:{red|größe} nocontent withsortkeys sortby u", "[2 a $IT d nil]"),
    ]);
}

#[test]
fn a_query_returns_several_distances_in_place_of_fields_with_their_names() {
    let vector = "vector flat 6 type int8 dim 1 distance_metric l2";
    let mut store =
        store_of(&format!("v {vector} w {vector}"), &["a;v;a;w;d;d;own", "b;v;c;w;b", "c;v;z;w;a"]);
    let query = "@w:[VECTOR_RANGE 99 $a]=>{$YIELD_DISTANCE_AS: e}=>[KNN 2 @v $a AS d]";
    store.finds(
        "params 2 a a sortby e dialect 2",
        &[
            (query, "[2 b {d 4 e 1 v c w b} a {d 0 e 9 v a w d}]"),
            (&query.replace("AS d", "AS e"), "more than once"),
        ],
    );
}

/// No word has the stem of another one, and each value with several words has a stop word or none between
/// them.
const VALUES: [&str; 20] = [
    "",
    "IT",
    "will",
    "the",
    "to be",
    "not red",
    "red",
    "red wine",
    "wine red",
    "don't",
    "\"red\"",
    "'",
    "?!",
    "-2020",
    "2020",
    "a|b",
    "$p0",
    "*",
    "(it) @u:{x}",
    "größe",
];

/// A query, and the keys that it must find.
struct Case {
    query: String,
    keys: BTreeSet<usize>,
}

fn words_of(text: &str) -> Vec<String> {
    text.split(|it: char| !it.is_alphanumeric()).filter(|it| !it.is_empty()).map(str::to_lowercase).collect()
}

/// Document `n` has `VALUES[n]` as its text, and the next value as its tag. The last document has neither.
fn keys_with(test: impl Fn(&str, &str) -> bool) -> BTreeSet<usize> {
    (0..VALUES.len()).filter(|at| test(VALUES[*at], VALUES[(at + 1) % VALUES.len()])).collect()
}

fn leaf(dice: &mut Dice) -> Case {
    let at = dice.below(VALUES.len() as u64) as usize;
    let value = VALUES[at];
    let words = words_of(value);
    let mark = ["\"", "'"][dice.below(2) as usize];
    let has_phrase = |text: &str, _: &str| match words.len() {
        0 => value.is_empty() && text.is_empty(),
        count => words_of(text).windows(count).any(|window| window == words),
    };
    let has_tag = |_: &str, tag: &str| tag.eq_ignore_ascii_case(value);
    let escaped = String::from_iter(
        value.chars().map(|it| if it.is_alphanumeric() { it.into() } else { format!("\\{it}") }),
    );
    let (query, keys) = match dice.below(9) {
        0 => (format!("@u:$p{at}"), keys_with(has_phrase)),
        1 => (format!("$p{at}"), keys_with(has_phrase)),
        // In a phrase, a backslash would join two words, so other punctuation takes the place of the mark.
        2 => (format!("@u:({mark}{}{mark})", value.replace(mark, ",")), keys_with(has_phrase)),
        3 => (format!("{mark}{}{mark}", value.replace(mark, ",")), keys_with(has_phrase)),
        4 if words.len() == 1 => (format!("@u:{}", words[0]), keys_with(has_phrase)),
        5 => (format!("@t:{{$p{at}}}"), keys_with(has_tag)),
        6 => (format!("@t:{{{mark}{escaped}{mark}}}"), keys_with(has_tag)),
        7 if !value.is_empty() => (format!("@t:{{{escaped}}}"), keys_with(has_tag)),
        _ => ("@u:*".to_owned(), keys_with(|_, _| true)),
    };
    Case { query, keys }
}

fn tree(dice: &mut Dice, depth: u64) -> Case {
    if dice.below(4) < depth {
        return leaf(dice);
    }
    let [one, other] = [(); 2].map(|()| tree(dice, depth + 1));
    let (query, keys) = match dice.below(4) {
        0 => (format!("({} {})", one.query, other.query), &one.keys & &other.keys),
        1 => (format!("-{}", one.query), &BTreeSet::from_iter(0..=VALUES.len()) - &one.keys),
        _ => (format!("({}|{})", one.query, other.query), &one.keys | &other.keys),
    };
    Case { query, keys }
}

fn awkward_store() -> Store {
    let document = |at: usize| format!("{at};u;{};t;{};n;{at}", VALUES[at], VALUES[(at + 1) % VALUES.len()]);
    let documents =
        Vec::from_iter((0..VALUES.len()).map(document).chain([format!("{};other;x", VALUES.len())]));
    store_of(
        "u text indexempty t tag indexempty n numeric",
        &Vec::from_iter(documents.iter().map(String::as_str)),
    )
}

fn found(store: &mut Store, query: &str) -> Result<BTreeSet<usize>, String> {
    let names = Vec::from_iter((0..VALUES.len()).map(|at| format!("p{at}")));
    let count = (2 * VALUES.len()).to_string();
    let mut words =
        vec!["ft.search", "i", query, "nocontent", "dialect", "2", "limit", "0", "99", "params", &count];
    words.extend(names.iter().zip(VALUES).flat_map(|(name, value)| [name, value]));
    let reply = store.shown(&of_words(&words));
    let keys = reply.strip_prefix('[').ok_or(&reply)?.trim_end_matches(']').split(' ').skip(1);
    Ok(keys.map(|key| key.parse().unwrap()).collect())
}

#[test]
fn a_printed_tree_finds_what_the_tree_selects() {
    let mut store = awkward_store();
    let mut dice = Dice(0);
    for round in 0..10_000 {
        let Case { query, keys } = tree(&mut dice, round % 5);
        assert_eq!(found(&mut store, &query), Ok(keys), "{query}");
    }
}

/// The queries are random sequences of pieces, so nothing here knows what they mean.
#[test]
fn negation_and_intersection_hold_for_every_query_that_is_accepted() {
    const PIECES: [&str; 24] = [
        " red",
        " 2020",
        " wi*",
        " %rad%",
        " w'r?d' ",
        " \"to be\"",
        " 'it' ",
        " \"?\"",
        " \"\"",
        " $p2",
        " $p12",
        " @u:will",
        " @u:",
        " @t:{it}",
        " @n>7",
        " @n:[2 9]",
        " *",
        " -",
        "-19",
        "|",
        "(",
        ")",
        ",",
        " don't",
    ];
    let mut store = awkward_store();
    let mut dice = Dice(1 << 32);
    let all = found(&mut store, "*").unwrap();
    let mut earlier = Case { query: "*".to_owned(), keys: all.clone() };
    let mut accepted = 0;
    for length in (1..6).cycle().take(10_000) {
        let query = String::from_iter((0..length).map(|_| PIECES[dice.below(PIECES.len() as u64) as usize]));
        // Punctuation alone is the empty query, which cannot stand in parentheses.
        let Some(keys) = found(&mut store, &query).ok().filter(|_| query.contains(|it| it != ',')) else {
            continue;
        };
        assert_eq!(found(&mut store, &format!("-({query})")), Ok(&all - &keys), "{query}");
        let both = format!("({}) ({query})", earlier.query);
        assert_eq!(found(&mut store, &both), Ok(&earlier.keys & &keys), "{both}");
        earlier = Case { query, keys };
        accepted += 1;
    }
    assert!(accepted > 4_000, "only {accepted} queries were accepted");
}

#[test]
fn an_apostrophe_does_not_end_a_quoted_tag() {
    let mut store =
        Store::with(&["ft.create i schema t tag", "hset a t it's", "hset b t '80s", "hset c t '90s"]);
    store.finds(
        "nocontent dialect 2",
        &[("@t:{'it's'}", "[1 a]"), ("@t:{'80s | '90s | 'it's'}", "[3 a b c]")],
    );
}
