//! Wherever the budget runs out, a command has either its normal reply and effect, or an error and no effect.

use super::*;
use crate::basics::error::CommandError;
use crate::basics::hashing::mix;
use crate::commands;
use crate::databases::news::{Events, Wanted};
use crate::execution::command::Transaction;
use crate::values::sizes::Sizes;
use crate::values::value::Value;

/// The number of initial charges at each of which the test exhausts the budget.
const FIRST_CHARGES: u64 = 24;
/// The number of randomly chosen later charges at which the test also exhausts the budget.
const LATER_CHARGES: u64 = 12;

/// `%` stands for many items, and `%%` for pairs of them.
const DATA: &[&str] = &[
    "mset s text n 5 f 1.5",
    "setrange big 40000 x",
    "set e v px 100000",
    "rpush l a b c",
    "rpush ll %",
    "sadd m a b c 1",
    "sadd mm %",
    "zadd z 1 a 2 b 3 c",
    "zadd zz %%",
    "hset h a 1 b 2 f 3",
    "hset hh %%",
    "hpexpire hh 5 fields 3 1 2 3",
    "hpexpire hh 100000 fields 2 4 5",
    "geoadd g 13.4 52.5 berlin 2.35 48.85 paris",
    "pfadd p a b c",
    "pfadd pp %",
    r#"json.set j $ {"a":1,"b":{"a":2.5,"s":"x","t":true},"l":[]}"#,
    "json.arrappend j $.l %",
    "xadd x 1-1 a 1 b 2",
    "xadd x 2-1 a 1 b 2",
    "xadd x 3-1 c 1",
    "xgroup create x g 0",
    "xreadgroup group g c count 2 streams x >",
    "xadd x idmp p i * a 1",
];

const COMMANDS: &[&str] = &[
    "get s",
    "get big",
    "set s new",
    "set s new px 5 get",
    "set big new ifeq x",
    "append s more",
    "append big more",
    "strlen s",
    "mget s n nosuch l",
    "mset a 1 b 2 s 3",
    "msetnx a 1 b 2",
    "getset s new",
    "getdel big",
    "getex s px 5",
    "getrange big 5 39999",
    "setrange s 90000 x",
    "setrange big 7 x",
    "delifeq s text",
    "incr n",
    "incrbyfloat f 1",
    "lcs s f idx",
    "setbit big 9 1",
    "getbit big 9",
    "bitcount big",
    "bitpos big 1",
    "bitop and d big s",
    "bitop one d big s big",
    "bitfield big set u8 0 7 incrby i64 90 5 get u4 3",
    "del s l mm zz",
    "exists s l",
    "type l",
    "rename mm m",
    "renamenx mm d",
    "copy ll d",
    "copy big d",
    "move zz 3",
    "keys *",
    "scan 0 match * count 100",
    "randomkey",
    "expire s 5",
    "pexpireat s 1",
    "persist e",
    "json.get j",
    "json.get j indent - $..a $.l[?(@>7)]",
    "json.mget j s j $.b",
    "json.resp j",
    "json.type j $.*",
    "json.objkeys j",
    "json.arrindex j $.l 150",
    "json.set j $.c [1.50]",
    "json.mset d $ [] j $..a 7 j $.c 1",
    r#"json.merge j $ {"b":{"a":null}}"#,
    "json.numincrby j $..* 1",
    "json.arrpop j $.l 7",
    "json.del j $.*",
    "json.del j $.l[5:9]",
    "lpush l x y",
    "rpush ll %",
    "lpop ll 40",
    "rpop ll 3",
    "lpop l 9",
    "lrange ll 0 -1",
    "lpos ll 7 count 0",
    "lset ll 7 x",
    "linsert ll after 7 x",
    "lrem ll 0 7",
    "ltrim ll 5 -5",
    "ltrim ll 150 160",
    "lmove ll l left right",
    "lmove l l left right",
    "lmpop 2 nosuch ll left count 50",
    "blpop nosuch l 0",
    "sadd m x y a",
    "sadd mm %",
    "srem mm 1 2 3",
    "smismember mm 1 2 x",
    "smembers mm",
    "sinter mm mm m",
    "sunion mm m",
    "sdiff mm m",
    "sinterstore d mm mm",
    "sunionstore mm mm m",
    "sdiffstore d mm m",
    "sintercard 2 mm m limit 1",
    "smove mm m 5",
    "spop mm 50",
    "spop m",
    "srandmember mm -9",
    "sscan mm 0 count 50",
    "zadd z 5 a 1 x",
    "zadd zz %%",
    "zadd z incr 1 a",
    "zrem zz 1 2",
    "zrem z a b c",
    "zrange zz 0 -1 withscores",
    "zrangebyscore zz 5 90 limit 1 5",
    "zrangebylex z [a [b",
    "zrank zz 5 withscore",
    "zcount zz 1 50",
    "zrangestore d zz 0 50",
    "zpopmin zz 50",
    "zpopmax z",
    "zmpop 2 nosuch zz min count 9",
    "zremrangebyrank zz 5 90",
    "zremrangebyscore zz 5 90",
    "zrandmember zz 9 withscores",
    "zscan z 0",
    "zunion 2 zz m withscores",
    "zunionstore d 2 zz z",
    "zinterstore d 2 zz mm",
    "zdiffstore d 2 zz z",
    "hset h x 1 a 2",
    "hset hh %%",
    "hget hh 4",
    "hmget hh 1 4 x",
    "hgetall hh",
    "hdel hh 1 4 5 6",
    "hincrby hh 4 1",
    "hrandfield hh 9 withvalues",
    "hscan hh 0 count 50",
    "hpexpire hh 7 fields 2 4 9",
    "hpttl hh fields 2 4 9",
    "hpersist hh fields 2 4 9",
    "geosearch g fromlonlat 5 50 byradius 2000 km asc withdist withcoord",
    "geosearchstore d g frommember paris byradius 2000 km",
    "geodist g paris berlin",
    "pfadd pp x y z",
    "pfadd p x y z",
    "pfcount p pp",
    "pfmerge p pp",
    "sort mm desc",
    "sort ll by z* get # get h*->f store d",
    "xadd x maxlen 2 * a 5",
    "xadd x idmp p i * a 1",
    "xadd x idmp p j * a 1",
    "xrange x - +",
    "xrevrange x + - count 2",
    "xread streams x 0",
    "xdel x 1-1 2-1",
    "xtrim x maxlen 1",
    "xtrim x maxlen 1 delref",
    "xadd x acked maxlen ~ 1 * a 5",
    "xsetid x 9999999-1",
    "xcfgset x idmp-maxsize 5",
    "xgroup create x other $",
    "xgroup destroy x g",
    "xgroup createconsumer x g new",
    "xgroup delconsumer x g c",
    "xgroup setid x g 0",
    "xreadgroup group g c streams x >",
    "xreadgroup group g other noack streams x x > >",
    "xreadgroup group g c streams x 0",
    "xack x g 1-1 2-1",
    "xpending x g",
    "xpending x g - + 9",
    "xclaim x g other 0 1-1 2-1",
    "xautoclaim x g other 0 0",
    "xinfo stream x",
    "xinfo stream x full",
    "xinfo groups x",
    "xinfo consumers x g",
    "object encoding hh",
    "object encoding mm",
    "memory usage zz",
    "dump hh",
    "dump x",
    "dump zz",
    "dump big",
    "flushdb",
    "flushall",
    "swapdb 0 1",
    "publish channel text",
    "eval return{redis.call('lpop','ll',40),redis.call('set','s',1)} 0",
    "script load return(1)",
    "script flush",
];

fn words(line: &str) -> Vec<Vec<u8>> {
    let many = |word: &str| -> Vec<Vec<u8>> {
        let times = match word {
            "%" => 1,
            "%%" => 2,
            word => return vec![word.as_bytes().to_vec()],
        };
        (1..=200).flat_map(|item| vec![item.to_string().into_bytes(); times]).collect()
    };
    line.split(' ').flat_map(many).collect()
}

fn call(line: &str) -> Call {
    of(&words(line))
}

fn of(words: &[Vec<u8>]) -> Call {
    let spec = commands::find(words).unwrap();
    Call::new(0, spec, &words[spec.names()..])
}

fn context() -> Context {
    Context::new(LIMITS, 50, 1).at_level(LEVEL_MAX)
}

fn with_data() -> Keyspace {
    let mut keyspace = Keyspace::new(7);
    keyspace.advance(1, 0);
    for line in DATA {
        let reply =
            keyspace.write(&Command::Single(call(line)), &Context::new(LIMITS, 1, 1).at_level(LEVEL_MAX));
        assert!(!matches!(reply, Reply::Error(_) | Reply::OtherError(_)), "{line}: {reply:?}");
    }
    // Some fields have expired, but are not removed yet.
    keyspace.advance(50, 0);
    keyspace
}

/// One command in all its forms: alone, in a transaction and in a script.
fn forms(line: &str) -> Vec<Command> {
    let call = call(line);
    let commands = vec![self::call("incr n"), call.clone(), self::call("rpush l x")];
    let mut forms = vec![
        Command::Single(call.clone()),
        Command::Transaction(Box::new(Transaction { commands, ..Transaction::default() })),
    ];
    if !matches!(call.spec.group, "scripting") {
        let text = "redis.call('incr', 'n') return redis.call(unpack(ARGV))";
        let script = [b"eval".to_vec(), text.into(), b"0".to_vec()];
        forms.push(Command::Single(of(&[&script[..], &words(line)].concat())));
    }
    forms
}

fn restores(keyspace: &Keyspace) -> Vec<Command> {
    let dumped = ["s", "big", "l", "ll", "m", "mm", "z", "zz", "h", "hh", "x", "pp"].into_iter().map(|key| {
        let payload = crate::values::dump::dump(keyspace.get(0, key.as_bytes()).unwrap(), keyspace.seed());
        Command::Single(of(&[
            b"restore".to_vec(),
            b"z".to_vec(),
            b"0".to_vec(),
            payload,
            b"replace".to_vec(),
        ]))
    });
    dumped.collect()
}

/// All keys. Also checks that the sums kept about the keys are right.
fn content(keyspace: &Keyspace) -> Vec<(u8, Vec<u8>, u64)> {
    let mut all = Vec::new();
    for (number, database) in (0..).zip(keyspace.databases()) {
        let values: Vec<_> = database.key_tables.iter().flat_map(|key_table| key_table.iter()).collect();
        all.extend(values.iter().map(|value| (number, value.key().to_vec(), value.digest(1))));
        let sizes = values.iter().fold(Sizes::default(), |sum, value| sum + Sizes::of(*value));
        let collections = values.iter().filter_map(|value| value.collection(keyspace.seed()));
        let deadlines = values.iter().filter(|value| value.meta().deadline_ms != 0).count();
        let field_deadlines = collections.filter(|fields| fields.next_deadline().is_some()).count();
        assert_eq!(database.keys, values.len() as u64);
        assert_eq!(database.sizes, sizes);
        assert_eq!((database.deadlines.len(), database.field_deadlines.len()), (deadlines, field_deadlines));
    }
    all.sort_unstable();
    all
}

fn run(keyspace: &mut Keyspace, command: &Command, context: &Context) -> Reply {
    if command.is_write() { keyspace.write(command, context) } else { keyspace.read(command, context) }
}

fn ends_well(before: &Keyspace, old: &[(u8, Vec<u8>, u64)], command: &Command, place: u64, normal: &Reply) {
    let mut keyspace = before.clone();
    CHARGED.with(|charged| charged.charges[1].set(place));
    let reply = run(&mut keyspace, command, &context());
    CHARGED.with(|charged| charged.charges[1].set(u64::MAX));
    let is_refused = |reply: &Reply| {
        let errors = [ErrorText::ScriptSteps, ErrorText::ScriptBytes];
        let advises = |error: CommandError| {
            error.is_for_one_command() || matches!(error, CommandError::TooManyCommands { .. })
        };
        matches!(reply, Reply::Error(error) if advises(*error) || errors.map(CommandError::from).contains(error))
    };
    // Each read of a transaction that only reads has its own error.
    let has_refused =
        matches!(&reply, Reply::Array(all) if !command.is_write() && all.iter().any(is_refused));
    assert!(
        is_refused(&reply) || has_refused,
        "{command:?} at payment {place}: {reply:?} instead of {normal:?}"
    );
    assert!(content(&keyspace) == old, "{command:?} at payment {place} has changed something");
}

#[test]
fn a_command_ends_well_wherever_its_fuse_blows() {
    let before = with_data();
    let old = content(&before);
    let commands = COMMANDS.iter().flat_map(|line| forms(line)).chain(restores(&before));
    for (number, command) in (0u64..).zip(commands) {
        let mut after = before.clone();
        CHARGED.with(|charged| charged.charges[0].set(0));
        let normal = run(&mut after, &command, &context());
        content(&after);
        // Charges after a change that cannot be undone are not counted.
        let charges = CHARGED.with(|charged| charged.charges[0].replace(0));
        let later = (0..LATER_CHARGES).map(|place| mix(number << 32 | place) % charges.max(1));
        for place in (0..charges.min(FIRST_CHARGES)).chain(later.filter(|place| *place >= FIRST_CHARGES)) {
            ends_well(&before, &old, &command, place, &normal);
            CHARGED.with(|charged| charged.charges[0].set(0));
        }
    }
}

/// If costs depended on clients or on history, a command could be refused on some servers only.
#[test]
fn clients_and_the_past_do_not_change_what_a_command_is_charged() {
    let before = with_data();
    let mut watched = before.clone();
    watched.want(Wanted { changes: true, scripts: false, events: Events::DEFAULT });
    watched.take_changed();
    watched.history_mut().limit(0);
    for command in COMMANDS.iter().flat_map(|line| forms(line)).chain(restores(&before)) {
        let charged = |keyspace: &Keyspace| {
            let (mut keyspace, context) = (keyspace.clone(), context());
            run(&mut keyspace, &command, &context);
            context.data_budget().charged.get()
        };
        assert_eq!(charged(&before), charged(&watched), "{command:?}");
    }
}

/// A sorted set that has shrunk keeps its second tree, but has none after it is loaded from a snapshot.
#[test]
fn a_sorted_set_costs_the_same_after_a_restart() {
    let mut old = Keyspace::new(7);
    run(&mut old, &Command::Single(call("zadd z %%")), &context());
    run(&mut old, &Command::Single(call("zremrangebyrank z 20 -1")), &context());
    let mut loaded = old.clone();
    let value = old.get(0, b"z").unwrap();
    let mut bytes = Vec::new();
    value.write_to(7, |piece| bytes.extend_from_slice(piece));
    let new = Value::load(Some(crate::values::collection::Kind::SortedSet), 7, &bytes).unwrap();
    loaded.restore(0, b"z", Some((new, value.meta())));
    for line in [
        "zrange z 0 -1 withscores",
        "zscan z 0",
        "zscore z 5",
        "zrank z 5",
        "zrandmember z 5",
        "zunionstore d 1 z",
        "zinterstore d 2 z z",
        "object encoding z",
        "dump z",
        "zadd z 7 new 8 5",
        "zrem z 1 2",
        "zpopmin z 5",
    ] {
        let charged = |keyspace: &Keyspace| {
            let (mut keyspace, context) = (keyspace.clone(), context());
            run(&mut keyspace, &Command::Single(call(line)), &context);
            context.data_budget().charged.get()
        };
        assert_eq!(charged(&old), charged(&loaded), "{line}");
    }
}
