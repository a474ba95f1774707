//! Fuzzes the parser and the paths of the `JSON.*` commands.

use quorate_keyspace::Reply;

use super::database::{Database, check_snapshot};

/// `P` stands for the path, and `V` for the value.
const COMMANDS: [&str; 22] = [
    "json.get k indent - newline / P $",
    "json.get k format expand P",
    "json.mget k l P",
    "json.resp k P",
    "json.type k P",
    "json.strlen k P",
    "json.objkeys k P",
    "json.arrlen k P",
    "json.arrindex k P V -2",
    "json.numincrby k P V",
    "json.numpowby k P V",
    "json.toggle k P",
    "json.strappend k P V",
    "json.arrappend k P V V",
    "json.arrinsert k P -1 V",
    "json.arrpop k format expand P 1",
    "json.arrtrim k P 1 -1",
    "json.merge k P V",
    "json.clear k P",
    "json.set k P V",
    "json.mset l $ V k P V",
    "json.del k P",
];

/// The input is a line with a path, a line with a value, and a document. After each write, the stored text
/// must be canonical: setting it again must not change it.
pub fn json(data: &[u8]) {
    let mut parts = data.splitn(3, |byte| *byte == b'\n');
    let [path, value, document] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let mut database = Database::new();
    if database.run(&[b"json.set", b"k", b"$", document]) != Reply::Ok {
        assert_eq!(database.machine.keyspace().keys(), 0, "a refused document has left a key");
        assert_eq!(database.run(&[b"json.set", b"k", b"$", br#"{"a":[1,"b",{"a":true}]}"#]), Reply::Ok);
    }
    for line in COMMANDS {
        let word = |word: &'static str| match word {
            "P" => path,
            "V" => value,
            word => word.as_bytes(),
        };
        let before = database.run(&[b"json.get", b"k"]);
        let reply = database.run(&line.split(' ').map(word).collect::<Vec<_>>());
        let after = database.run(&[b"json.get", b"k"]);
        if matches!(reply, Reply::Error(_) | Reply::OtherError(_)) {
            assert_eq!(after, before, "{line} has failed, but has changed the document");
        }
        if let Reply::Value(text) = &after {
            assert_eq!(database.run(&[b"json.set", b"again", b"$", &text.to_bytes()]), Reply::Ok, "{line}");
            assert_eq!(database.run(&[b"json.get", b"again"]), after, "{line}");
        }
    }
    check_snapshot(&database.machine);
}
