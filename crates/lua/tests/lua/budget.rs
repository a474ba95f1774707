//! Scripts that try to run or grow without end, or to break the machine.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "the test has a clock")]

use std::time::{Duration, Instant};

use quorate_lua::{Budget, Edition, Machine, Reply, compile};

use crate::common::evaluate;
use crate::generator::Generator;

const BUDGET: Budget = Budget { steps: 3_000_000, bytes: 64 << 20, data_budget: 1_500_000 };

/// Each of these scripts ends by itself or by its budget.
const HOSTILE: [&str; 34] = [
    "while true do end",
    "repeat until false",
    "for i = 1, 1/0 do end",
    "local function f() return f() end return f()",
    "local function f() f() end f()",
    "while true do pcall(function() while true do end end) end",
    "while true do pcall(error) end",
    "local s = 'x' while true do s = s .. s end",
    "local s = '' while true do s = s .. 'x' end",
    "return ('x'):rep(1e12)",
    "return #('x'):rep(1e9)",
    "local t = {} while true do t[#t + 1] = t end",
    "local t = {} for i = 1, 1e9 do t[i] = {} end",
    "local t = {} t[1] = t return cjson.encode(t)",
    "local t = {} t[1] = t return cmsgpack.pack(t)",
    "local t = {} t[1] = t return t",
    "local t = {} for i = 1, 100 do t = {t, t} end return t",
    "local t = {} for i = 1, 100 do t = {t, t} end return cjson.encode(t)",
    "return (('a'):rep(30000)):find(('a*'):rep(30) .. 'b')",
    "return (('a'):rep(100000)):match(('.-'):rep(20) .. 'b')",
    "return (('('):rep(100000)):match('%b()')",
    "return ('x'):match(('('):rep(10000))",
    "return (('a'):rep(1e6)):gsub('', ('b'):rep(1000))",
    "local t = {} for i = 1, 1e5 do t[i] = i % 7 end table.sort(t, function() return true end)",
    "local t = {} for i = 1, 1e6 do t[i] = 'x' end return table.concat(t, ('y'):rep(1e4))",
    "local t = setmetatable({}, {}) getmetatable(t).__index = function(_, k) return t[k + 1] end return t[1]",
    "local t = setmetatable({}, {}) getmetatable(t).__index = t return t.x",
    "local t = setmetatable({}, {__tostring = function(t) return tostring(t) end}) return tostring(t)",
    "local f f = function() return pcall(f) end return f()",
    "local f f = function() coroutine.wrap(f)() end f()",
    "while true do coroutine.wrap(function() coroutine.yield() end)() end",
    "local s = 'return 1' while true do loadstring(s) end",
    "return #string.format(('%99.99f'):rep(20000), 1e300)",
    "return loadstring('return ' .. ('('):rep(1e5) .. '1')",
];

#[test]
fn every_script_ends_within_its_budget() {
    let mut machine = Machine::new();
    for script in HOSTILE {
        let begun = Instant::now();
        let reply = evaluate(Edition::Exact, &mut machine, script, 1, BUDGET);
        println!("{:>5} ms  {script}  {}", begun.elapsed().as_millis(), reply.map_or("stopped", |_| "ended"));
        // Far more time than a script needs: a step takes a few nanoseconds.
        assert!(begun.elapsed() < Duration::from_secs(20), "{script}");
        // Nothing is left for the next script.
        let next = evaluate(Edition::Exact, &mut machine, "return 1 + 1", 1, BUDGET);
        assert_eq!(next, Some(Reply::Integer(2)), "after {script}");
    }
}

#[test]
fn a_script_cannot_change_what_others_see() {
    let mut machine = Machine::new();
    for script in [
        "string.x = 1",
        "rawset(string, 'x', 1)",
        "rawset(_G, 'x', 1)",
        "setmetatable(_G, {})",
        "getmetatable('').__index = nil",
        "table.insert(KEYS, 1) getmetatable(_G).__index = nil",
        "_G.redis = 1",
        "table.sort(math, function() end)",
    ] {
        let reply = evaluate(Edition::Exact, &mut machine, script, 1, BUDGET);
        let is_refused = matches!(&reply, Some(Reply::Error(text)) if text.starts_with(b"ERR user_script:1: Attempt to modify a readonly table"));
        assert!(is_refused || script.contains("sort"), "{script}: {reply:?}");
        let next = evaluate(
            Edition::Exact,
            &mut machine,
            "return {('x'):upper(), #KEYS, type(redis.call)}",
            1,
            BUDGET,
        );
        let expected = [Reply::Text(b"X".to_vec()), Reply::Integer(0), Reply::Text(b"function".to_vec())];
        assert_eq!(next, Some(Reply::Array(expected.into())), "after {script}");
    }
}

/// A script always needs the same steps, even on a machine that has run other scripts.
#[test]
fn random_scripts_are_repeated_exactly() {
    let (mut used, mut fresh) = (Machine::new(), Machine::new());
    for seed in 0..300 {
        let script = Generator::new(seed).script();
        let replies = [&mut used, &mut fresh].map(|machine| {
            let reply = evaluate(Edition::Exact, machine, &script, seed, BUDGET);
            (reply, machine.left())
        });
        assert_eq!(replies[0], replies[1], "{script}");
        fresh = Machine::new();
    }
}

/// Cut and changed scripts never cause a panic, neither in the compiler nor in the machine.
#[test]
fn damaged_scripts_cause_no_panic() {
    let seconds = std::env::var("QUORATE_LUA_SECONDS").map_or(3, |text| text.parse().unwrap());
    let (mut machine, begun, mut seed) = (Machine::new(), Instant::now(), 1);
    let budget = Budget { steps: 200_000, bytes: 8 << 20, data_budget: 100_000 };
    let words: [&[u8]; 16] = [
        b"end",
        b" local ",
        b"(",
        b")",
        b"{",
        b"}",
        b"..",
        b"...",
        b"=",
        b" function ",
        b" return ",
        b"[[",
        b"'",
        b"--",
        b":",
        b" until ",
    ];
    while begun.elapsed() < Duration::from_secs(seconds) {
        let mut random = crate::generator::Random::new(seed);
        let mut script = Generator::new(seed).script().into_bytes();
        for _ in 0..1 + random.below(4) {
            let at = random.below(script.len().max(1));
            if script.is_empty() {
                break;
            }
            match random.below(4) {
                0 => drop(script.remove(at)),
                1 => script[at] = random.below(256) as u8,
                2 => drop(script.splice(at..at, words[random.below(words.len())].iter().copied())),
                _ => script.truncate(at.max(1)),
            }
        }
        if compile(&script, "user_script", Edition::Exact).is_ok() {
            evaluate(Edition::Exact, &mut machine, &String::from_utf8_lossy(&script), seed, budget);
        }
        seed += 1;
    }
    println!("{seed} scripts");
}
