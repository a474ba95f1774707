//! Fields of hashes that expire, on a keyspace without a log.

use quorate_keyspace::Keyspace;

use crate::checked::{check, run};
use crate::common::text;

#[test]
fn fields_expire_as_in_redis() {
    check(
        r#"
        @1000
        hset h a 1 b 2 c 3 → 3
        hexpire h 10 fields 2 a x → [1 -2]
        hpexpire h 500 nx fields 3 a b x → [0 1 -2]
        httl h fields 4 a b c x → [10 1 -1 -2]
        hpttl h fields 1 b → [500]
        hexpiretime h fields 2 a b → [11 2]
        hpexpiretime h fields 1 b → [1500]
        hexpire h 5 gt fields 3 a b c → [0 1 0]
        hexpire h 5 lt fields 3 a b c → [1 0 1]
        hpersist h fields 3 a x c → [1 -2 1]
        hpersist h fields 1 a → [-1]
        hexpire h 10 fields 1 a → [1]
        hpersist h fields 2 a a → [1 -1]
        hexpire h 5 xx fields 2 a b → [0 1]
        @5999
        hget h b → "2"
        @6000
        hget h b → nil
        hmget h a b c → ["1" nil "3"]
        hgetall h → {"a" "1" "c" "3"}
        hlen h → 2
        hdel h b → 0
        hincrby h b 5 → 5
        httl h fields 1 b → [-1]
        hexpire h 100 fields 1 b → [1]
        hincrby h b 1 → 6
        httl h fields 1 b → [100]
        hset h b 7 → 0
        httl h fields 1 b → [-1]
        hexpireat h 1 fields 2 a x → [2 -2]
        hexists h a → 0
        hpexpireat h 6001 fields 2 b c → [1 1]
        copy h i → 1
        @6001
        httl h fields 2 b c → [-2 -2]
        hpersist h fields 1 b → [-2]
        hexpire h 5 fields 2 b → (ERR The `numfields` parameter must match the number of arguments)
        hexpire h 5 fields 0 b → (ERR Parameter `numFields` should be greater than 0)
        hexpire h 5 field 1 b → (ERR Mandatory argument FIELDS is missing or not at the right position)
        hexpire h -1 fields 1 b → (ERR invalid expire time, must be >= 0)
        hexpire h 99999999999 fields 1 b → (ERR invalid expire time in 'hexpire' command)
        httl h fields 0 b → (ERR Number of fields must be a positive integer)
        "#,
    );
}

#[test]
fn fields_are_set_read_and_deleted_with_their_ttls() {
    check(
        r#"
        @1000
        hsetex h ex 10 fields 2 a 1 b 2 → 1
        httl h fields 2 a b → [10 10]
        hsetex h keepttl fields 1 a 3 → 1
        hsetex h fields 1 b 3 → 1
        httl h fields 2 a b → [10 -1]
        hsetex h fnx fields 2 c 1 a 1 → 0
        hsetex h fxx fields 2 c 1 a 1 → 0
        hsetex h fnx px 500 fields 2 c 1 c 2 → 1
        hsetex h fields 1 a 4 fxx exat 7 → 1
        hpexpiretime h fields 3 a b c → [7000 -1 1500]
        hmget h a b c → ["4" "3" "2"]
        hsetex h pxat 1000 fields 2 c 9 d 9 → 1
        hkeys h → ["a" "b"]
        hsetex no exat 1 fields 1 c 1 → 1
        hsetex no fxx fields 1 c 1 → 0
        exists no → 0
        hgetex h fields 2 a x → ["4" nil]
        hgetex h persist fields 2 a b → ["4" "3"]
        hgetex h px 700 fields 2 b b → ["3" "3"]
        hpttl h fields 2 a b → [-1 700]
        hgetex h fields 1 b exat 0 → ["3"]
        hgetex h ex 0 fields 3 x a a → [nil "4" nil]
        exists h → 0
        hset h a 1 b 2 c 3 → 3
        hgetdel h fields 3 a x a → ["1" nil nil]
        hgetdel h fields 1 x → [nil]
        hgetdel h fields 2 b c → ["2" "3"]
        exists h → 0
        hgetex h ex 5 fields 1 a → [nil]
        set s 1 → OK
        hsetex s fields 1 a 1 → (WRONGTYPE Operation against a key holding the wrong kind of value)
        hgetdel s fields 1 a → (WRONGTYPE Operation against a key holding the wrong kind of value)
        hsetex h fields 2 a 1 → (ERR wrong number of arguments for 'hsetex' command)
        hsetex h fields 0 a 1 → (ERR invalid number of fields)
        hsetex h fields 1 a 1 ex → (ERR missing expire time)
        hsetex h fields 1 a 1 fields → (ERR FIELDS keyword specified multiple times)
        hsetex h fxx fnx fields 1 a 1 → (ERR Only one of FXX or FNX arguments can be specified)
        hsetex h ex 1 keepttl fields 1 a 1 → (ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified)
        hsetex h ex -1 fields 1 a 1 → (ERR invalid expire time, must be >= 0)
        hsetex h pxat 70368744177664 fields 1 a 1 → (ERR invalid expire time in 'hsetex' command)
        hgetex h persist ex 1 fields 1 a → (ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified)
        hgetex h fxx fields 1 a → (ERR unknown argument)
        hgetdel h fields 2 a → (ERR The `numfields` parameter must match the number of arguments)
        "#,
    );
}

#[test]
fn several_keys_are_set_with_one_ttl() {
    check(
        r#"
        @1000
        msetex 2 a 1 b 2 ex 10 → 1
        ttl a → 10
        msetex 1 a 3 keepttl → 1
        ttl a → 10
        msetex 2 a 4 c 4 nx → 0
        msetex 2 a 4 c 4 xx → 0
        msetex 2 a 5 b 5 xx pxat 3000 xx → 1
        mget a b c → ["5" "5" nil]
        pttl b → 2000
        msetex 1 a 6 → 1
        ttl a → -1
        msetex 0 a 1 → (ERR invalid numkeys value)
        msetex 2147483648 a 1 → (ERR invalid numkeys value)
        msetex 2 a 1 b → (ERR wrong number of key-value pairs)
        msetex 1 a 1 b 2 → (ERR syntax error)
        msetex 1 a 1 nx xx → (ERR syntax error)
        msetex 1 a 1 ex 1 px 1 → (ERR syntax error)
        msetex 1 a 1 ex 0 → (ERR invalid expire time in 'msetex' command)
        "#,
    );
}

/// If too many fields expire at once, some stay for a while, but no command sees them.
#[test]
fn expired_fields_are_removed_step_by_step() {
    let mut keyspace = Keyspace::new(7);
    for field in 0..1_000 {
        run(&mut keyspace, &format!("hset h{} f{field} v", field % 3));
        run(&mut keyspace, &format!("hpexpire h{} 10 fields 1 f{field}", field % 3));
    }
    run(&mut keyspace, "hset h0 stays v");
    let digest = keyspace.data_digest();
    keyspace.advance(20, 400);
    assert_ne!(keyspace.data_digest(), digest);
    assert_eq!(text(&run(&mut keyspace, "hgetall h0")), r#"{"stays" "v"}"#);
    assert_eq!(text(&run(&mut keyspace, "hscan h0 0")), r#"["0" ["stays" "v"]]"#);
    assert_eq!(text(&run(&mut keyspace, "hlen h2")), "0");
    run(&mut keyspace, "hset h2 new v");
    assert_eq!(text(&run(&mut keyspace, "hgetall h2")), r#"{"new" "v"}"#);
    keyspace.advance(21, 1_000);
    assert_eq!((keyspace.keys(), keyspace.next_deadline_ms()), (2, None));
}
