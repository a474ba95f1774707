//! Fuzzes the Lua compiler, the interpreter and its libraries, through `EVAL` and `FUNCTION LOAD`.

use quorate_keyspace::Reply;

use super::database::{Database, check_snapshot};

/// Runs the input as a script. An input that begins with `#!lua name` is loaded as a library, and its
/// function `f` is called. The budget must end every script. Two servers must get the same reply and the same
/// state, which must survive a snapshot.
pub fn lua(data: &[u8]) {
    let (mut first, mut second) = (Database::new(), Database::new());
    assert_eq!(run(&mut first, data), run(&mut second, data));
    assert_eq!(first.machine.digest(), second.machine.digest());
    check_snapshot(&first.machine);
}

fn run(database: &mut Database, source: &[u8]) -> Reply {
    if source.starts_with(b"#!lua name") {
        database.run(&[b"function", b"load", source]);
        database.run(&[b"fcall", b"f", b"2", b"k", b"l", b"text", b"7"])
    } else {
        database.run(&[b"eval", source, b"2", b"k", b"l", b"text", b"7"])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_and_functions_run() {
        let library =
            "#!lua name=l\nredis.register_function('f', function(k) return redis.call('incr', k[1]) end)";
        let mut database = Database::new();
        assert_eq!(run(&mut database, b"return redis.call('incrby', KEYS[1], ARGV[2])"), Reply::Integer(7));
        assert_eq!(run(&mut database, library.as_bytes()), Reply::Integer(8));
    }
}
