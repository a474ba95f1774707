//! Fuzzes `RESTORE`: arbitrary payloads with a correct checksum.

use quorate_keyspace::{Reply, dump};

use super::database::{Database, check_snapshot};

/// Reads and writes for each type of value. The commands for the other types fail with `WRONGTYPE`.
const COMMANDS: [&str; 29] = [
    "strlen k",
    "pfcount k",
    "pfadd k a",
    "append k a",
    "lrange k 0 -1",
    "linsert k before a b",
    "rpop k",
    "smembers k",
    "sadd k a",
    "spop k",
    "hgetall k",
    "hpttl k fields 1 a",
    "hset k a 1",
    "hdel k b",
    "zrange k 0 -1 withscores",
    "zincrby k 1 a",
    "zpopmin k",
    "xinfo stream k full",
    "xinfo groups k",
    "xinfo consumers k g",
    "xpending k g",
    "xadd k * a 1",
    "xreadgroup group g c streams k >",
    "xreadgroup group g c streams k 0",
    "xautoclaim k g d 0 0",
    "xack k g 1-1",
    "xtrim k maxlen 1",
    "xgroup delconsumer k g c",
    "copy k l",
];

/// The input is a payload of `DUMP` without the checksum in its last 8 bytes. A value that `RESTORE` accepts
/// must survive `DUMP` and `RESTORE`, other commands, and a snapshot.
pub fn restore(data: &[u8]) {
    let checksum = dump::checksum_after(0, data).to_le_bytes();
    restore_and_use(&[data, &checksum].concat());
}

/// Returns whether `RESTORE` has accepted the payload.
pub(super) fn restore_and_use(payload: &[u8]) -> bool {
    let mut database = Database::new();
    if database.run(&[b"restore", b"k", b"0", payload]) != Reply::Ok {
        assert_eq!(database.machine.keyspace().keys(), 0, "a refused payload has left a key");
        return false;
    }
    check_snapshot(&database.machine);
    if let Reply::Value(own) = database.run(&[b"dump", b"k"]) {
        let again = database.run(&[b"restore", b"again", b"0", &own.to_bytes()]);
        assert_eq!(again, Reply::Ok, "RESTORE refuses the payload of DUMP");
    }
    for line in COMMANDS {
        database.run(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    }
    check_snapshot(&database.machine);
    true
}
