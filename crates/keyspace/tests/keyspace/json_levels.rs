//! What format level 13 has changed about JSON documents, and what stays as it was in older logs.

use quorate_keyspace::levels::{
    LEVEL_MAX, LEVEL_OF_CHEAPER_WORK, LEVEL_OF_JSON_FILTERS, LEVEL_OF_MODULE_TYPES,
};
use quorate_keyspace::{Command, Context, ErrorText, Keyspace, Reply, mix};

use crate::checked::{LIMITS, call, command, of_words, run, transaction};
use crate::json::text;

fn at_level(level: u16) -> Context {
    Context::new(LIMITS, 0, 1).at_level(level)
}

const TAGGED: &str =
    r#"[{"id":1,"tags":["red","big"]},{"id":2,"tags":["red"]},{"id":3,"tags":["old","big"]}]"#;

/// A document, a command, and its replies below and from [`LEVEL_OF_JSON_FILTERS`].
const CORRECTIONS: [[&str; 4]; 16] = [
    [TAGGED, r#"json.get k $[?(@.tags[*]=="red")].id"#, "[2]", "[1,2]"],
    [TAGGED, r#"json.del k $[?(@.tags[*]!="red")]"#, "2", "1"],
    [TAGGED, "json.get k $[?(@.tags[*]=~'^b')].id", "[]", "[1,3]"],
    [TAGGED, "json.mget k $[?(@.tags[*])].id", "[[2]]", "[[1,2,3]]"],
    [TAGGED, "eval_ro return(redis.call('json.arrlen','k',ARGV[1])) 0 $[?(@..*>2)].tags", "[]", "[2]"],
    [
        r#"{"a":[4,5]}"#,
        "json.numincrby k $..[?(@>0)] 10",
        "[14,15,24,25] or [14 15 24 25]",
        "[14,15] or [14 15]",
    ],
    [r#"{"a":1}"#, "json.del k $.a[?(@==1)]", "1", "0"],
    [r#"["a","ab","a\b"]"#, r#"json.get k $[?(@=~"a\b")]"#, r#"["a\\b"]"#, r#"["a","a\\b"]"#],
    [r#"[{"a":"É"}]"#, "json.type k $[?(@.a=~'(?i)é')]", "[] or [[]]", "[object] or [[object]]"],
    [
        "[1,2]",
        "json.get k $[1:99999999999999999999]",
        "(ERR Error occurred on position 25 of the path: invalid syntax)",
        "[2]",
    ],
    [
        "1",
        "json.set k $ 1e400",
        "(ERR EOF while parsing a value at line 1 column 5)",
        "(ERR number out of range at line 1 column 5)",
    ],
    [
        "1",
        r#"json.set k $ "\ud83d""#,
        "(ERR invalid escape at line 1 column 2)",
        "(ERR lone surrogate in hex escape at line 1 column 2)",
    ],
    ["[[1],[2,3]]", "json.arrpop k [*]", "3", "1"],
    [r#"{"a":[[1],[2,3],4]}"#, "json.arrinsert k ..* 0 0", "3", "4"],
    [r#"{"b":[1],"a":[1,2],"c":1}"#, "json.arrtrim k * 0 9", "2", "1"],
    [r#"{"9":[1],"10":[2],"z":[3]}"#, "json.arrpop k *", "3", "1"],
];

#[test]
fn reads_and_writes_have_the_results_of_the_level_of_their_group() {
    for [document, line, old, new] in CORRECTIONS {
        for (level, expected) in [(LEVEL_OF_JSON_FILTERS - 1, old), (LEVEL_OF_JSON_FILTERS, new)] {
            let (mut keyspace, command) = (Keyspace::new(7), command(line));
            run(&mut keyspace, &format!("json.set k $ {document}"));
            if !command.is_write() {
                let reply = keyspace.read(&command, &Context::new(LIMITS, 0, 1).in_group_at(level));
                assert_eq!(text(&reply), expected, "{line} as a read at level {level}");
            }
            assert_eq!(
                text(&keyspace.write(&command, &at_level(level))),
                expected,
                "{line} at level {level}"
            );
        }
    }
}

/// About 125 bytes for each record.
fn records(count: usize) -> String {
    let record = |id| {
        format!(
            r#"{{"id":{id},"name":"Customer {id}","email":"customer{id}@example.com","active":true,"balance":12.5,"tags":["new","web"]}}"#
        )
    };
    format!("[{}]", (0..count).map(record).collect::<Vec<_>>().join(","))
}

fn order(count: usize) -> String {
    format!(r#"{{"first":1,"note":"a\n","items":{},"total":{{"sum":1}}}}"#, records(count))
}

/// `P` is a path, `V` a value, and `N` a number.
const LINES: [&str; 23] = [
    "json.set k P V",
    "json.set k P V nx",
    "json.mset k P V l $ V k P V",
    "json.merge k P V",
    "json.merge k $ V",
    "json.del k P",
    "json.clear k P",
    "json.toggle k P",
    "json.numincrby k P N",
    r#"json.strappend k P "\"b""#,
    "json.arrappend k P V V",
    "json.arrinsert k P N V",
    "json.arrpop k P N",
    "json.arrpop k P",
    "json.arrtrim k P N N",
    "json.get k P P",
    "json.mget k l P",
    "json.arrlen k P",
    "json.arrindex k P V",
    "json.strlen k P",
    "json.objkeys k P",
    "json.resp k P",
    "copy k l replace",
];
/// The paths before `FIRST_CORRECTED_PATH` have the same matches at all levels.
const PATHS: [&str; 22] = [
    "$.first",
    "note",
    "$.items",
    "$.items",
    "$.total",
    "$.total.new",
    "$.*",
    "$.items[-1]",
    "$.items[0].tags",
    "$.items[280].balance",
    "$.items[-70:]",
    "$.items[::2].active",
    "$.items[2,1,1].tags",
    "$.items[0,2,1].*",
    "$.items[?(@.id>5&&@.name=~'7$')]",
    "$..tags",
    "$.items[:2]..*",
    "$.items[?(@.tags[*]!='new')].id",
    "$.items[:9]..[?(@>0||@=~$.note)]",
    "$.items[?(@.*)]",
    r"$.items[?(@.name=~'(?i)R\b|É')].id",
    "items[:3].tags",
];
const FIRST_CORRECTED_PATH: usize = 17;
const VALUES: [&str; 9] = [
    "7",
    "true",
    r#""web""#,
    "[]",
    r#"{"id":null,"tags":{"a":null,"b":1},"new":[1]}"#,
    r#"{"first":null,"total":{"sum":null,"tax":2},"note":"longer"}"#,
    r#"{"total":null,"last":{}}"#,
    r#"{"a":1,"a":2}"#,
    "{}",
];

/// Random commands on documents of up to three chunks.
fn random_commands(paths: &[&str], values: &[&str]) -> Vec<Command> {
    let mut count = 0;
    let mut below = |end: usize| {
        count += 1;
        mix(count) as usize % end
    };
    let mut commands = Vec::new();
    for _ in 0..400 {
        commands.push(of_words(&["json.set", "k", "$", &order([0, 3, 35, 285, 300, 600][below(6)])]));
        let mut calls = Vec::new();
        for _ in 0..6 {
            let word = |form| match form {
                "P" => paths[below(paths.len())],
                "V" => values[below(values.len())],
                "N" => ["0", "1", "-1", "-2", "34", "270", "-290", "9999"][below(8)],
                word => word,
            };
            let line = LINES[mix((commands.len() * 6 + calls.len()) as u64) as usize % LINES.len()];
            calls.push(call(&line.split(' ').map(word).collect::<Vec<_>>()));
        }
        commands.push(transaction(calls.split_off(4)));
        commands.extend(calls.into_iter().map(Command::Single));
    }
    commands
}

/// A digest of all replies, costs and states of random commands at this format level.
fn replay(level: u16) -> u64 {
    let (mut keyspace, mut digest) = (Keyspace::new(7), 0);
    for command in random_commands(&PATHS, &[&VALUES[..], &["1e400", r#""\ude00""#]].concat()) {
        let context = at_level(level);
        let reply = keyspace.write(&command, &context);
        let ((work, bytes), [data, overhead]) = (context.charged(), keyspace.used_bytes(level));
        let facts = [reply.digest(), work, bytes, data, overhead, keyspace.digest()];
        digest = facts.into_iter().fold(digest, |digest, fact| mix(digest ^ fact));
    }
    digest
}

/// The expected number is that of version 0.3.0.
#[test]
fn an_older_log_has_the_same_replies_costs_and_digests() {
    assert_eq!(replay(LEVEL_OF_MODULE_TYPES), 11_534_138_446_635_038_403);
}

/// The expected numbers are those of version 0.5.0.
#[test]
fn logs_of_the_format_levels_13_and_14_have_the_same_replies_costs_and_digests() {
    assert_eq!([13, 14].map(replay), [18_404_127_610_657_051_358; 2]);
}

#[test]
fn cheaper_changes_have_the_same_results() {
    let mut keyspaces = [LEVEL_OF_CHEAPER_WORK - 1, LEVEL_MAX].map(|level| (Keyspace::new(7), level));
    for command in random_commands(&PATHS[..FIRST_CORRECTED_PATH], &VALUES) {
        let [old, new] = keyspaces.each_mut().map(|(keyspace, level)| {
            let reply = keyspace.write(&command, &at_level(*level));
            (reply, keyspace.digest(), keyspace.used_bytes(LEVEL_MAX))
        });
        assert_eq!(old, new, "{command:?}");
    }
}

#[test]
fn a_transaction_can_use_a_document_of_5_mb_a_hundred_times() {
    let mut keyspace = Keyspace::new(7);
    let document = order(42_000);
    assert!(document.len() > 5_000_000, "{}", document.len());
    keyspace.write(&of_words(&["json.set", "k", "$", &document]), &at_level(LEVEL_MAX));
    let hundred = |line: &str| {
        let calls = (0..100).map(|number| command(&line.replace('#', &(400 * number).to_string())));
        transaction(calls.map(|command| command.calls()[0].clone()).collect())
    };
    let refused =
        keyspace.write(&hundred("json.arrappend k $.items #"), &at_level(LEVEL_OF_CHEAPER_WORK - 1));
    assert_eq!(refused, Reply::Error(ErrorText::TooMuchWork.into()));
    let lines = [
        "json.arrappend k $.items #",
        "json.arrappend k $.items[-1].tags #",
        "json.arrinsert k $.items 0 #",
        "json.arrpop k $.items",
        "json.arrtrim k $.items 1 -2",
        "json.set k $.items[#].name #",
        "json.set k $.total.new# 1",
        "json.mset k $.items[#].name #",
        r##"json.merge k $ {"first":#,"total":{"sum":#}}"##,
        "json.numincrby k $.items[:2].id #",
        "json.toggle k $.items[#].active",
        r##"json.strappend k $.note "#""##,
        "json.clear k $.items[#].tags",
        "json.del k $.items[#]",
        "json.get k $.total",
        "json.arrlen k $.items",
    ];
    let one_mset = command(&format!("json.mset{}", " k $.total.sum 2".repeat(100)));
    for (line, command) in lines.map(|line| (line, hundred(line))).into_iter().chain([("one mset", one_mset)])
    {
        let reply = text(&keyspace.clone().write(&command, &at_level(LEVEL_MAX)));
        assert!(!reply.contains("ERR") && !reply.contains("nil"), "{line}: {reply}");
    }
}
