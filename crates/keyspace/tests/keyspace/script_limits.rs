//! The limits on what scripts and libraries may cost all servers.

use quorate_keyspace::scripts::Scripts;
use quorate_keyspace::{Command, CommandError, Context, ErrorText, Keyspace, Reply};

use crate::checked::{LIMITS, call, transaction};
use crate::common::text;

fn at_level(keyspace: &mut Keyspace, level: u16, words: &[&str]) -> String {
    text(&keyspace.write(&Command::Single(call(words)), &Context::new(LIMITS, 0, 1).at_level(level)))
}

/// Whether a limit has ended the command, so that it has changed nothing.
fn is_ended(reply: &Reply) -> bool {
    let limits =
        [ErrorText::ScriptSteps, ErrorText::ScriptBytes, ErrorText::TooMuchWork].map(CommandError::from);
    matches!(reply, Reply::Error(error) if limits.contains(error))
}

/// Without the data budget, each of these scripts would need hours.
#[test]
fn work_that_no_function_counts_ends_a_script() {
    let mut keyspace = Keyspace::new(1);
    for body in [
        "tonumber(s)",
        "local n = s + 1",
        "tonumber(s, 16)",
        "pcall(struct.unpack, 's', s)",
        "('x'):find(s .. '.')",
        "redis.pcall('get', s)",
        "redis.sha1hex(s)",
    ] {
        let script =
            format!("redis.call('set', 'k', 1) local s = ('1'):rep(1e6) for i = 1, 1e9 do {body} end");
        let context = Context::new(LIMITS, 0, 1).at_level(10);
        let reply = keyspace.write(&Command::Single(call(&["eval", &script, "0"])), &context);
        assert!(is_ended(&reply), "{body}: {}", text(&reply));
        assert_eq!(keyspace.keys(), 0, "{body} was undone");
    }
}

#[test]
fn scripts_of_a_transaction_share_one_limit() {
    let mut keyspace = Keyspace::new(1);
    let script = "local s = ('1'):rep(1e6) for i = 1, 20 do tonumber(s) end return 1";
    assert_eq!(at_level(&mut keyspace, 10, &["eval", script, "0"]), "1");
    let many = transaction(vec![call(&["eval", script, "0"]); 20]);
    let reply = keyspace.write(&many, &Context::new(LIMITS, 0, 1).at_level(10));
    assert!(is_ended(&reply), "{}", text(&reply));
}

#[test]
fn a_transaction_can_load_many_scripts() {
    let mut keyspace = Keyspace::new(1);
    let load = |number: u32| call(&["script", "load", &format!("return {number}")]);
    let many = transaction((0..10_000).map(load).collect());
    let reply = keyspace.write(&many, &Context::new(LIMITS, 0, 1).at_level(10));
    assert!(matches!(&reply, Reply::Array(replies) if replies.len() == 10_000), "{}", text(&reply));
    let before = keyspace.data_digest();
    let endless =
        vec![load(1), call(&["script", "flush"]), load(10_001), call(&["eval", "while true do end", "0"])];
    let reply = keyspace.write(&transaction(endless), &Context::new(LIMITS, 0, 1).at_level(10));
    assert!(matches!(reply, Reply::Error(error) if error == ErrorText::ScriptSteps.into()));
    assert_eq!(keyspace.data_digest(), before, "nothing has changed");
    assert_eq!(at_level(&mut keyspace, 10, &["eval", "return 9999", "0"]), "9999");
}

/// At a lower format level, scripts keep their results.
#[test]
fn scripts_have_the_results_of_their_level() {
    let mut keyspace = Keyspace::new(1);
    for (script, old, exact) in [
        (
            "local function f(...) local a,b,c = 1,2,3 a = ... return {a,b,c} end return f(10,20,30)",
            "[10 20 30]",
            "[10 2 3]",
        ),
        (r#"return {string.find("f(x)", "%(")}"#, r#"[2 2 "("]"#, "[2 2]"),
        (r#"return {string.find("f(x)", "[(]")}"#, r#"[2 2 "("]"#, "[2 2]"),
        (
            "local t={} local old=t local function swap() t={} return 1 end t.x=swap() return {tostring(old.x),tostring(t.x)}",
            r#"["1" "nil"]"#,
            r#"["nil" "1"]"#,
        ),
        ("return #string.format('%c', 0)", "1", "0"),
        ("return redis.error_reply('x')", "(x)", "(ERR x)"),
        ("return setmetatable({x=5},{__call=rawget})('x')", "(", "5"),
    ] {
        for (level, expected) in [(9, old), (10, exact), (u16::MAX, exact)] {
            let reply = at_level(&mut keyspace, level, &["eval", script, "0"]);
            let is_right = if expected == "(" { reply.starts_with("(ERR") } else { reply == expected };
            assert!(is_right, "{script} at level {level}: {reply}");
        }
    }
}

#[test]
fn unpack_returns_as_many_values_as_in_redis() {
    let library = "#!lua name=old\nredis.register_function('old', function() return select('#', unpack(redis.call('lrange', 'l', 0, -1))) end)";
    let mut keyspace = Keyspace::new(1);
    let fill = "for i = 1, 7999 do redis.call('rpush', 'l', i) end return redis.call('llen', 'l')";
    assert_eq!(at_level(&mut keyspace, 10, &["eval", fill, "0"]), "7999");
    assert_eq!(at_level(&mut keyspace, 10, &["function", "load", library]), "\"old\"");
    for (level, most) in [(9, 7_989), (10, 7_989), (11, 7_999)] {
        for (count, is_possible) in [(most, true), (most + 1, false)] {
            let script =
                format!("local t = {{}} for i = 1, {count} do t[i] = i end return select('#', unpack(t))");
            let reply = at_level(&mut keyspace, level, &["eval", &script, "0"]);
            let is_right =
                if is_possible { reply == count.to_string() } else { reply.contains("too many results") };
            assert!(is_right, "{count} values at level {level}: {reply}");
        }
    }
    let saved = Scripts::parse(&keyspace.scripts().to_bytes(11)).unwrap();
    let digest = keyspace.data_digest();
    keyspace = keyspace.with_scripts(saved.into());
    assert_eq!(keyspace.data_digest(), digest);
    let reply = at_level(&mut keyspace, 11, &["fcall", "old", "0"]);
    assert!(reply.contains("too many results"), "a loaded library keeps its results: {reply}");
}

const LIBRARY: &str = "#!lua name=l
    redis.register_function('f', function() return redis.error_reply('x') end)
    redis.register_function{function_name='G', callback=function() return 1 end, description='One.', flags={'no-writes'}}";

#[test]
fn a_library_keeps_its_results() {
    for (level, expected) in [(9, "(x)"), (10, "(ERR x)")] {
        let mut keyspace = Keyspace::new(1);
        assert_eq!(at_level(&mut keyspace, level, &["function", "load", LIBRARY]), r#""l""#);
        for written in [9, 10] {
            let read = Scripts::parse(&keyspace.scripts().to_bytes(written)).unwrap();
            // A snapshot of a lower level can contain only libraries of such a level.
            if written >= level {
                let before = keyspace.data_digest();
                let mut keyspace = Keyspace::new(1).with_scripts(read.into());
                assert_eq!(keyspace.data_digest(), before);
                assert_eq!(at_level(&mut keyspace, 10, &["fcall", "f", "0"]), expected);
                assert_eq!(at_level(&mut keyspace, 10, &["fcall", "g", "0"]), "1");
            }
        }
    }
}

/// Otherwise, many libraries would delay each start.
#[test]
fn loading_a_snapshot_runs_no_library() {
    let mut keyspace = Keyspace::new(1);
    let slow = format!("{LIBRARY} for i = 1, 1e6 do end");
    assert_eq!(at_level(&mut keyspace, 10, &["function", "load", &slow]), r#""l""#);
    // This is not Lua any more. Only compiling the text would find that.
    let bytes = keyspace.scripts().to_bytes(10).to_vec();
    let at = bytes.windows(3).position(|word| word == b"for").unwrap();
    let changed = [&bytes[..at], b"!!!", &bytes[at + 3..]].concat();
    let read = Scripts::parse(&changed).unwrap();
    let mut keyspace = Keyspace::new(1).with_scripts(read.into());
    assert!(at_level(&mut keyspace, 10, &["function", "list"]).contains("One."));
    assert!(at_level(&mut keyspace, 10, &["fcall", "f", "0"]).contains("Error compiling function"));
    for length in 0..bytes.len() {
        assert!(Scripts::parse(&bytes[..length]).is_none_or(|scripts| scripts.is_empty()));
    }
}

#[test]
fn a_library_can_have_many_functions() {
    let mut keyspace = Keyspace::new(1);
    let text =
        "#!lua name=l\nfor i = 1, 20000 do redis.register_function('f' .. i, function() return i end) end";
    assert_eq!(at_level(&mut keyspace, 10, &["function", "load", text]), r#""l""#);
    assert_eq!(at_level(&mut keyspace, 10, &["fcall", "F20000", "0"]), "20000");
    // Their names and descriptions count as memory.
    let text = "#!lua name=m\nredis.register_function{function_name='g', callback=function() end, description=('x'):rep(8e6)}";
    let reply = at_level(&mut keyspace, 10, &["function", "load", text]);
    assert!(reply.contains("the limit is"), "{reply}");
}
