//! Scripts and the commands inside them. The replies are those of redis-server 7.0.15 unless a comment says
//! otherwise.

use std::sync::Arc;

use quorate_keyspace::spec::Args;
use quorate_keyspace::{
    Command, CommandError, Context, ErrorText, Keyspace, Limits, Permissions, Reply, Spec,
};

use crate::checked::{self, LIMITS, call, of_words, transaction};
use crate::common::text;

fn run_in(keyspace: &mut Keyspace, context: &Context, words: &[&str]) -> Reply {
    checked::run_in(keyspace, &of_words(words), context)
}

fn run(keyspace: &mut Keyspace, words: &[&str]) -> Reply {
    let context = Context::new(LIMITS, 1_700_000_000_250, 1);
    run_in(keyspace, &context, words)
}

/// The reply without the place of the error.
fn eval(keyspace: &mut Keyspace, script: &str) -> String {
    let reply = text(&run(keyspace, &["eval", script, "1", "k", "v"]));
    match reply.split_once(" script: ") {
        Some((error, _)) => format!("{error})"),
        None => reply,
    }
}

#[test]
fn commands_inside_have_the_replies_of_redis() {
    let mut keyspace = Keyspace::new(1);
    for (script, expected) in [
        ("return {KEYS[1], ARGV[1], #KEYS, #ARGV}", r#"["k" "v" 1 1]"#),
        ("return redis.call('set', KEYS[1], ARGV[1])", "OK"),
        ("return redis.call('GET', KEYS[1])", r#""v""#),
        ("return redis.call('get', 'none')", "nil"),
        ("return redis.call('get', 'none') == false", "1"),
        ("return redis.call('type', KEYS[1]).ok", r#""string""#),
        ("return redis.call('type', KEYS[1])", "+string"),
        ("return redis.call('incr', KEYS[1])", "(ERR value is not an integer or out of range)"),
        ("return redis.pcall('incr', KEYS[1]).err", r#""ERR value is not an integer or out of range""#),
        ("return redis.call('nope')", "(ERR Unknown Redis command called from script)"),
        ("return redis.call('object|encoding', 'k')", "(ERR Unknown Redis command called from script)"),
        ("return redis.call('object', 'encoding', 'k')", r#""embstr""#),
        ("return redis.call('get')", "(ERR Wrong number of args calling Redis command from script)"),
        ("return redis.call('blpop', 'l', 0)", "nil"),
        ("return redis.call('watch', 'l')", "(ERR This Redis command is not allowed from script)"),
        ("return redis.call('eval', 'return 1', 0)", "(ERR This Redis command is not allowed from script)"),
        ("return redis.call('blmpop', 0, 1, 'l', 'left')", "nil"),
        ("return redis.call('ping')", "+PONG"),
        ("return redis.call('echo', 'x')", r#""x""#),
        ("return redis.call('time')", r#"["1700000000" "250000"]"#),
        ("return redis.call('select', 99)", "(ERR DB index is out of range)"),
        ("redis.call('select', 9) redis.call('set', 'a', 1) return redis.call('dbsize')", "1"),
        ("return redis.call('exists', 'a')", "0"),
        ("redis.call('hset', 'h', 'f', 1) return redis.call('hgetall', 'h')", r#"["f" "1"]"#),
        ("redis.setresp(3) return redis.call('hgetall', 'h')", r#"{"f" "1"}"#),
        ("redis.setresp(3) return redis.call('hgetall', 'h').map.f", r#""1""#),
        ("redis.call('zadd', 'z', 0.5, 'm') return redis.call('zscore', 'z', 'm')", r#""0.5""#),
        ("redis.setresp(3) return redis.call('zscore', 'z', 'm')", "0.5"),
        ("return redis.call('zrange', 'z', 0, -1, 'withscores')", r#"["m" "0.5"]"#),
        ("redis.setresp(3) return redis.call('zrange', 'z', 0, -1, 'withscores')[1][1]", r#""m""#),
        ("redis.setresp(3) return true", "true"),
        ("return redis.acl_check_cmd('get', 'k')", "1"),
        ("return redis.acl_check_cmd('nope')", "(ERR Invalid command passed to redis.acl_check_cmd())"),
        (
            "return 2 +",
            "(ERR Error compiling script (new function): user_script:1: unexpected symbol near '<eof>')",
        ),
        ("return redis.error_reply('MY error')", "(MY error)"),
    ] {
        assert_eq!(eval(&mut keyspace, script), expected, "{script}");
    }
}

#[test]
fn an_error_names_the_script_and_the_line() {
    let mut keyspace = Keyspace::new(1);
    let script = "#!lua\n\nreturn redis.call('nope')";
    let Reply::Value(name) = run(&mut keyspace, &["script", "load", script]) else { panic!("no name") };
    let name = String::from_utf8(name.to_bytes().to_vec()).unwrap();
    let expected =
        format!("(ERR Unknown Redis command called from script script: {name}, on @user_script:3.)");
    assert_eq!(text(&run(&mut keyspace, &["evalsha", &name, "0"])), expected);
}

#[test]
fn all_servers_know_a_script_that_was_loaded_or_run() {
    let mut keyspace = Keyspace::new(1);
    const ONE: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    let missing = "(NOSCRIPT No matching script. Please use EVAL.)";
    assert_eq!(text(&run(&mut keyspace, &["evalsha", ONE, "0"])), missing);
    assert_eq!(text(&run(&mut keyspace, &["eval", "return 1", "0"])), "1");
    assert_eq!(text(&run(&mut keyspace, &["evalsha", &ONE.to_uppercase(), "0"])), "1");
    assert_eq!(text(&run(&mut keyspace, &["evalsha_ro", ONE, "0"])), "1");
    assert_eq!(text(&run(&mut keyspace, &["script", "exists", ONE, "x"])), "[1 0]");
    assert_eq!(text(&run(&mut keyspace.frozen(), &["evalsha_ro", ONE, "0"])), "1");
    assert_eq!(text(&run(&mut keyspace, &["script", "flush"])), "OK");
    assert_eq!(text(&run(&mut keyspace, &["evalsha", ONE, "0"])), missing);
    assert_eq!(text(&run(&mut keyspace, &["evalsha", "x", "0"])), missing);
}

/// The server answers such calls without a log entry.
#[test]
fn known_scripts_without_writes_are_reads() {
    let mut keyspace = Keyspace::new(1);
    let script = "#!lua flags=no-writes\nreturn 1";
    let library = "#!lua name=l\nredis.register_function{function_name='f', callback=function() end, flags={'no-writes'}}";
    let as_read =
        |keyspace: &Keyspace, words: &[&str]| keyspace.as_read(&call(words)).map(|call| call.spec.name);
    assert_eq!(as_read(&keyspace, &["eval", script, "0"]), None);
    let Reply::Value(name) = run(&mut keyspace, &["script", "load", script]) else { panic!("no name") };
    let name = String::from_utf8(name.to_bytes().to_vec()).unwrap();
    run(&mut keyspace, &["function", "load", library]);
    run(&mut keyspace, &["eval", "return 2", "0"]);
    assert_eq!(as_read(&keyspace, &["eval", script, "0"]), Some("eval_ro"));
    assert_eq!(as_read(&keyspace, &["evalsha", &name, "0"]), Some("evalsha_ro"));
    assert_eq!(as_read(&keyspace, &["fcall", "f", "0"]), Some("fcall_ro"));
    assert_eq!(as_read(&keyspace, &["eval", "return 2", "0"]), None);
}

#[test]
fn libraries_have_functions() {
    let mut keyspace = Keyspace::new(1);
    let library = "#!lua name=lib
        local calls = 0
        redis.register_function('count', function(keys, args)
            calls = calls + 1
            return {redis.call('incr', keys[1]), args[1], calls}
        end)
        redis.register_function{function_name='look', callback=function(keys) return redis.call('get', keys[1]) end,
            flags={'no-writes'}, description='Reads.'}
        redis.register_function('wrong', function() return KEYS end)";
    for (words, expected) in [
        (&["function", "load", library][..], r#""lib""#),
        (&["function", "load", library], "(ERR Library 'lib' already exists)"),
        (&["function", "load", "replace", library], r#""lib""#),
        (&["fcall", "count", "1", "k", "x"], r#"[1 "x" 1]"#),
        // In Redis, a library keeps its variables until the process ends.
        (&["fcall", "COUNT", "1", "k", "x"], r#"[2 "x" 1]"#),
        (&["fcall_ro", "look", "1", "k"], r#""2""#),
        (
            &["fcall_ro", "count", "1", "k"],
            "(ERR Can not execute a script with write flag using *_ro command.)",
        ),
        (
            &["fcall", "wrong", "0"],
            "(ERR user_function:9: Script attempted to access nonexistent global variable 'KEYS' script: wrong, on \
             @user_function:9.)",
        ),
        (&["fcall", "none", "0"], "(ERR Function not found)"),
        (&["function", "load", "return 1"], "(ERR Missing library metadata)"),
        (&["function", "load", "#!lua name=x\nreturn 1"], "(ERR No functions registered)"),
        (
            &["function", "load", "#!lua name=x\nredis.call('set', 'a', 1)"],
            "(ERR Error registering functions: ERR user_function:2: Script attempted to access nonexistent global variable \
             'call')",
        ),
        (
            &["function", "list", "libraryname", "l*"],
            r#"[{"library_name" "lib" "engine" "LUA" "functions" [{"name" "count" "description" nil "flags" set[]} {"name" "look" "description" "Reads." "flags" set[+no-writes]} {"name" "wrong" "description" nil "flags" set[]}]}]"#,
        ),
        (
            &["function", "stats"],
            r#"{"running_script" nil "engines" {"LUA" {"libraries_count" 1 "functions_count" 3}}}"#,
        ),
    ] {
        assert_eq!(text(&run(&mut keyspace, words)), expected, "{words:?}");
    }
    let endless = run(&mut keyspace, &["function", "load", "#!lua name=x\nwhile true do end"]);
    assert!(matches!(endless, Reply::Error(error) if error == ErrorText::ScriptSteps.into()));
    let Reply::Value(dump) = run(&mut keyspace, &["function", "dump"]) else { panic!("no dump") };
    let restore = Command::of(&[b"function", b"restore", &dump.to_bytes()]).unwrap();
    let context = Context::new(LIMITS, 0, 1);
    assert_eq!(text(&keyspace.write(&restore, &context)), "(ERR Library 'lib' already exists)");
    assert_eq!(text(&run(&mut keyspace, &["function", "delete", "lib"])), "OK");
    assert_eq!(text(&keyspace.write(&restore, &context)), "OK");
    assert_eq!(text(&run(&mut keyspace, &["fcall", "look", "1", "k"])), r#""2""#);
    let read = quorate_keyspace::scripts::Scripts::parse(&keyspace.scripts().to_bytes(10)).unwrap();
    assert_eq!(read.to_bytes(10), keyspace.scripts().to_bytes(10));
    assert_eq!(text(&run(&mut keyspace, &["script", "flush"])), "OK");
    assert_eq!(text(&run(&mut keyspace, &["function", "flush"])), "OK");
    assert!(keyspace.scripts().is_empty());
}

#[test]
fn a_script_without_writes_changes_nothing() {
    let mut keyspace = Keyspace::new(1);
    let refused = "ERR Write commands are not allowed from read-only scripts.";
    let write = "return redis.call('set', 'k', 'v')";
    assert!(text(&run(&mut keyspace, &["eval_ro", write, "0"])).contains(refused));
    let flagged = format!("#!lua flags=no-writes\n{write}");
    assert!(text(&run(&mut keyspace, &["eval", &flagged, "0"])).contains(refused));
    assert_eq!(
        text(&run(&mut keyspace, &["eval_ro", "#!lua\nreturn 1", "0"])),
        "(ERR Can not execute a script with write flag using *_ro command.)"
    );
    assert_eq!(text(&run(&mut keyspace, &["dbsize"])), "0");
}

/// Such an entry in a log of any level must not block the servers that replay it.
#[test]
fn the_length_of_a_table_whose_places_double_has_an_end() {
    let script = "local s = 'local t = {' for i = 0, 63 do s = s .. '[2^' .. i .. ']=1,' end return loadstring(s .. '} return #t')()";
    for level in [9, 10, u16::MAX] {
        let context = Context::new(LIMITS, 0, 1).at_level(level);
        assert_eq!(text(&run_in(&mut Keyspace::new(1), &context, &["eval", script, "0"])), "2", "{level}");
    }
}

/// Redis would block all clients instead.
#[test]
fn a_script_that_exceeds_its_budget_is_undone() {
    let mut keyspace = Keyspace::new(1);
    run(&mut keyspace, &["set", "k", "old"]);
    for (rest, error) in [
        ("while true do end", ErrorText::ScriptSteps),
        ("while true do pcall(redis.call, 'incr', 'n') end", ErrorText::ScriptSteps),
        ("local s = 'x' while true do s = s .. s end", ErrorText::ScriptBytes),
        ("local s = ('x'):rep(1000000) while true do redis.call('set', 'a', s) end", ErrorText::ScriptSteps),
    ] {
        let script = format!(
            "redis.call('set', 'k', 'new') redis.call('del', 'k') redis.call('publish', 'c', 'm') {rest}"
        );
        let reply = run(&mut keyspace, &["eval", &script, "0"]);
        assert!(matches!(reply, Reply::Error(found) if found == error.into()), "{rest}: {}", text(&reply));
        assert_eq!(text(&run(&mut keyspace, &["get", "k"])), r#""old""#);
        assert!(keyspace.keys() == 1 && keyspace.scripts().is_empty(), "{rest}");
        assert!(keyspace.take_published().messages.is_empty());
    }
}

/// As in Redis, an error of Lua keeps what was written before it.
#[test]
fn an_error_does_not_undo_a_script() {
    let mut keyspace = Keyspace::new(1);
    assert_eq!(eval(&mut keyspace, "redis.call('set', 'k', 'v') error('x')"), "(ERR user_script:1: x)");
    assert_eq!(text(&run(&mut keyspace, &["get", "k"])), r#""v""#);
}

#[test]
fn a_transaction_can_contain_scripts() {
    let mut keyspace = Keyspace::new(1);
    let calls = |lines: &[&[&str]]| transaction(lines.iter().map(|words| call(words)).collect());
    let context = Context::new(LIMITS, 0, 1);
    let fine = calls(&[&["set", "a", "1"], &["eval", "return redis.call('incr', 'a')", "0"], &["get", "a"]]);
    assert_eq!(text(&keyspace.write(&fine, &context)), r#"[OK 2 "2"]"#);
    let endless = calls(&[&["set", "a", "9"], &["eval", "while true do end", "0"]]);
    let reply = keyspace.write(&endless, &Context::new(LIMITS, 0, 1));
    assert!(matches!(reply, Reply::Error(CommandError::Plain(ErrorText::ScriptSteps))));
    assert_eq!(text(&run(&mut keyspace, &["get", "a"])), r#""2""#);
}

/// A full memory refuses only what adds data, so that locks can be released.
#[test]
fn full_memory_refuses_commands_inside() {
    let mut keyspace = Keyspace::new(1);
    run(&mut keyspace, &["set", "k", "v"]);
    let mut full = |script: &str| {
        let context = Context::new(Limits { memory_bytes_max: 1, ..LIMITS }, 0, 1);
        text(&run_in(&mut keyspace, &context, &["eval", script, "0"]))
    };
    let oom = "(OOM command not allowed when used memory > 'maxmemory'";
    assert!(full("return redis.call('set', 'a', 1)").starts_with(oom));
    assert!(full("#!lua\nreturn 1").starts_with(oom));
    assert_eq!(full("#!lua flags=no-writes\nreturn redis.call('get', 'k')"), r#""v""#);
    assert_eq!(full("#!lua flags=allow-oom\nreturn redis.call('set', 'a', 1)"), "OK");
    assert_eq!(full("return redis.call('del', 'k')"), "1");
    // A script that has begun to change things is not interrupted.
    assert_eq!(full("redis.call('del', 'a') return redis.call('set', 'a', 1)"), "OK");
    assert!(keyspace.scripts().is_empty(), "scripts need memory too");
}

#[derive(Debug)]
struct OnlyGet;

impl Permissions for OnlyGet {
    fn allows_keys(&self, _: &Spec, _: &Args<'_>, _: u8, _: &[(&[u8], quorate_keyspace::Access)]) -> bool {
        false
    }

    fn missing(&self, spec: &Spec, arguments: &Args<'_>, _: u8, _: u16) -> Option<&'static str> {
        assert!(spec.takes(arguments.len()), "it can look at all arguments");
        (spec.name != "get").then_some("can't run this command or subcommand")
    }

    fn cost_ns(&self, _: &Spec, arguments: &Args<'_>) -> u64 {
        arguments.iter().map(|argument| argument.len() as u64 * 1_000).sum()
    }
}

/// Comparing many keys with many patterns once crashed one server after the other.
#[test]
fn a_script_is_charged_for_the_permissions_of_its_user() {
    let script = "local k = ('k'):rep(1000) for i = 1, 1000 do redis.pcall('exists', k) end return 'end'";
    for (level, expected) in [(10, r#""end""#), (11, "(ERR the script takes")] {
        let context = Context::new(LIMITS, 0, 1).at_level(level).permitted(Some(Arc::new(OnlyGet)));
        let reply = text(&run_in(&mut Keyspace::new(1), &context, &["eval", script, "0"]));
        assert!(reply.starts_with(expected), "level {level}: {reply}");
    }
}

#[test]
fn errors_are_short_texts() {
    let errors = [
        ("'geoadd', 'h', '1e308', '1e308', 'x'", "ERR invalid longitude,latitude pair"),
        (
            "'geosearch', 'h', 'fromlonlat', '1e308', 1, 'byradius', 1, 'km'",
            "ERR invalid longitude,latitude pair",
        ),
        ("'xclaim', 's', 'g', 'c', 0, '1-1', long", "ERR Unrecognized XCLAIM option 'xxx"),
        ("'xpending', 's', long", "NOGROUP No such key 's' or consumer group 'xxx"),
        ("'xgroup', 'setid', 's', long, 0", "NOGROUP No such consumer group 'xxx"),
    ];
    for (command, beginning) in errors {
        let script = format!(
            "redis.call('xadd', 's', '1-1', 'a', 'b') local long = ('x'):rep(5000) return redis.pcall({command}).err"
        );
        let length = |level: u16| {
            let context = Context::new(LIMITS, 0, 1).at_level(level);
            let reply = text(&run_in(&mut Keyspace::new(1), &context, &["eval", &script, "0"]));
            let reply = reply.replace('\\', "");
            assert!(reply[1..].starts_with(beginning), "{command} at level {level}: {reply}");
            reply.len()
        };
        assert!(length(10) > 300, "an old log keeps its long text: {command}");
        assert!(length(11) < 300, "{command}");
    }
}

#[test]
fn each_command_inside_needs_a_permission() {
    let mut keyspace = Keyspace::new(1);
    let mut restricted = |script: &str| {
        let context = Context::new(LIMITS, 0, 1).permitted(Some(Arc::new(OnlyGet)));
        text(&run_in(&mut keyspace, &context, &["eval", script, "0"]))
    };
    assert_eq!(restricted("return redis.call('get', 'k')"), "nil");
    let denied = "The user executing the script can't run this command or subcommand";
    assert!(restricted("return redis.call('set', 'k', 'v')").contains(denied));
    assert!(restricted("return redis.call('ping')").contains(denied));
    assert_eq!(
        restricted("return {redis.acl_check_cmd('get', 'k'), redis.acl_check_cmd('ping')}"),
        "[1 nil]"
    );
    assert_eq!(restricted("return redis.acl_check_cmd('publish')"), "nil");
}

#[test]
fn wrong_arguments_are_found_before_the_log() {
    for (words, error) in [
        (["eval", "return 1", "x"], "ERR value is not an integer or out of range"),
        (["eval", "return 1", "-1"], "ERR Number of keys can't be negative"),
        (["eval", "return 1", "1"], "ERR Number of keys can't be greater than number of args"),
        (["evalsha", "x", "1"], "ERR Number of keys can't be greater than number of args"),
    ] {
        let command = Command::of(&words.map(str::as_bytes)).unwrap();
        let found = Keyspace::check(&command.calls()[0], &Context::new(LIMITS, 0, 1)).unwrap_err();
        assert_eq!(found.to_string(), error, "{words:?}");
    }
    let long = "x".repeat(2 << 20);
    let command = Command::of(&[b"eval", long.as_bytes(), b"0"]).unwrap();
    let found = Keyspace::check(&command.calls()[0], &Context::new(LIMITS, 0, 1)).unwrap_err();
    assert!(found.to_string().starts_with("ERR the script has 2097152 bytes, the limit is 1048576"));
}
