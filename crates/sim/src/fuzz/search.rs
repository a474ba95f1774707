//! Fuzzes the parsers of queries and definitions.

use quorate_keyspace::Reply;

use super::database::{Database, check_snapshot};

const SET_UP: [&str; 5] = [
    "ft.create i schema t text indexempty g tag indexmissing n numeric p geo v vector flat 6 type int8 dim 2 distance_metric cosine",
    "hset a t running,dogs g x,Y n 1 p 1,2 v ab",
    "hset b t Größe-of-a\\.dog n -2.5 v zz",
    "hset c g x n none",
    r#"json.set d $ {"t":["a","b"],"n":[1,null],"v":[1,2]}"#,
];

/// The input is a line with a query, a line with its options, and a line with the definition of a second
/// index. The query runs on both indexes, in both dialects and as an aggregation.
pub fn search(data: &[u8]) {
    let mut parts = data.splitn(3, |byte| *byte == b'\n');
    let [query, options, definition] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let mut database = Database::new();
    database.run(&[words(b"ft.create j"), words(definition)].concat());
    for command in SET_UP {
        assert!(
            matches!(database.run(&words(command.as_bytes())), Reply::Ok | Reply::Integer(_)),
            "{command}"
        );
    }
    for index in [b"i", b"j"] {
        database.run(&[b"ft.info", index]);
        for (command, dialect) in [("ft.search", b"1"), ("ft.search", b"2"), ("ft.aggregate", b"2")] {
            let first: [&[u8]; 5] = [command.as_bytes(), index, query, b"dialect", dialect];
            database.run(&[first.to_vec(), words(b"params 4 v ab p 1"), words(options)].concat());
        }
    }
    check_snapshot(&database.machine);
}

fn words(text: &[u8]) -> Vec<&[u8]> {
    text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).collect()
}
