//! The data budget charges for work that library functions do not estimate. Without it, each of these scripts
//! would take minutes or hours. With it, a script either exhausts the budget, or has done little when its
//! steps end.

use quorate_lua::{Budget, Edition, Machine, Outcome, Reply, Stopped, compile};

use crate::common::Commands;

/// The budget of one script.
const BUDGET: Budget = Budget { steps: 16_000_000, bytes: 64 << 20, data_budget: 3_200_000 };

fn run(machine: &mut Machine, script: &str) -> Outcome {
    let program = compile(script.as_bytes(), "user_script", Edition::Exact).unwrap().into();
    machine.run(&program, &mut Commands::default(), (&[], &[]), 1, BUDGET)
}

/// One iteration fits into the budget, but this many do not.
#[test]
fn long_texts_and_large_tables_cost_fuel() {
    let text = "local s = ('1'):rep(1e6)";
    let emptied =
        "local t = {} for i = 1, 2^15 do t['k' .. i] = i end for i = 1, 2^15 do t['k' .. i] = nil end";
    let mut machine = Machine::new();
    for (first, body, most) in [
        (text, "tonumber(s)", 200),
        (text, "local n = s + 1", 200),
        (text, "tonumber(s, 16)", 60),
        (text, "pcall(struct.unpack, 's', s)", 200),
        (text, "local v = s .. '' == s", 1_500),
        ("local s = ('1'):rep(1e6) .. '.' ", "('x'):find(s)", 200),
        (emptied, "next(t)", 2_000),
        (emptied, "cjson.encode(t)", 2_000),
        (emptied, "table.maxn(t)", 2_000),
        ("local s = '[' .. ('b'):rep(1e5) .. ']'", "('a'):find(s)", 500),
        ("local s = '%f[' .. ('b'):rep(1e5) .. ']'", "('a'):find(s)", 500),
        ("", "string.format('%.99f', 1e308)", 5_000),
        (
            "local t = {} for i = 1, 7900 do t[i] = i end local function f(...) return ... end",
            "f(unpack(t))",
            2_500,
        ),
    ] {
        let mut repeat = |times: u32| run(&mut machine, &format!("{first} for i = 1, {times} do {body} end"));
        assert!(matches!(repeat(1), Outcome::Reply(_)), "{body}");
        assert!(matches!(repeat(most), Outcome::Stopped(Stopped::DataBudget | Stopped::Steps)), "{body}");
    }
}

#[test]
fn colliding_keys_are_charged() {
    let key = "struct.unpack('<d', struct.pack('<I4I4', i, 2^30 - i))";
    let outcome = run(&mut Machine::new(), &format!("local t = {{}} for i = 1, 1e5 do t[{key}] = i end"));
    assert_eq!(outcome, Outcome::Stopped(Stopped::DataBudget));
}

/// These need no time at all for a long text.
#[test]
fn a_long_text_that_is_not_read_costs_nothing() {
    let mut machine = Machine::new();
    for body in
        ["('x'):find(s, 1, true)", "string.format('%.1s', s)", "loadstring('', s)", "local v = math[s]", "#s"]
    {
        let body = if body == "#s" { "local n = #s" } else { body };
        let script = format!("local s = ('1'):rep(1e6) for i = 1, 10000 do {body} end return 1");
        assert_eq!(run(&mut machine, &script), Outcome::Reply(Reply::Integer(1)), "{body}");
        assert!(machine.left().steps > 8_000_000, "{body}");
    }
}

/// Ordinary scripts end because of their steps.
#[test]
fn fuel_does_not_end_ordinary_scripts() {
    let mut machine = Machine::new();
    for body in [
        "n = n + i % 7",
        "t[i % 1000 + 1] = i n = n + #t",
        "t['k' .. i % 100] = (t['k' .. i % 100] or 0) + 1",
        "n = n + #(('a,b'):gsub(',', ';'))",
        "n = n + tonumber(tostring(i))",
        "local a, b = ('key:12'):match('(%a+):(%d+)')",
        "for k, v in pairs(t) do n = n + v end t.x = i",
    ] {
        let outcome = run(&mut machine, &format!("local t, n = {{}}, 0 for i = 1, 1e9 do {body} end"));
        assert_eq!(outcome, Outcome::Stopped(Stopped::Steps), "{body}");
        assert!(machine.left().data_budget > 0, "{body}");
    }
}

/// A replay at a lower format level takes the same steps, and has no data budget.
#[test]
fn old_logs_have_no_fuel() {
    let (mut machine, script) =
        (Machine::new(), "local s = ('1'):rep(1e4) for i = 1, 1e3 do tonumber(s) end return 1");
    let program = compile(script.as_bytes(), "user_script", Edition::First).unwrap().into();
    let budget = Budget { steps: 20_000, data_budget: u64::MAX, ..BUDGET };
    let outcome = machine.run(&program, &mut Commands::default(), (&[], &[]), 1, budget);
    assert_eq!((outcome, machine.left().steps), (Outcome::Reply(Reply::Integer(1)), 20_000 - STEPS));
}

/// The steps as counted by the first version that could run scripts.
const STEPS: u64 = 8_560;

/// The first constant costs 11 steps, 176 bytes and 22 cost units, and the second exceeds every limit here.
#[test]
fn the_first_constant_that_exceeds_a_limit_stops_the_script() {
    let script = format!("return '{}', '{}'", "a".repeat(160), "b".repeat(160_000));
    let program = compile(script.as_bytes(), "user_script", Edition::Exact).unwrap().into();
    for (steps, bytes, data_budget, why) in [
        (10, 176, 22, Stopped::Steps),
        (11, 175, 22, Stopped::Bytes),
        (11, 176, 21, Stopped::DataBudget),
        (32, 176, 0, Stopped::DataBudget),
        (33, 176, 0, Stopped::Bytes),
        (11, 176, 22, Stopped::Bytes),
    ] {
        let budget = Budget { steps, bytes, data_budget };
        let outcome = Machine::new().run(&program, &mut Commands::default(), (&[], &[]), 1, budget);
        assert_eq!(outcome, Outcome::Stopped(why), "{budget:?}");
    }
}

/// Arithmetic in the body of a `for` has a fast path, which a text in place of a number leaves.
#[test]
fn each_instruction_of_a_loop_costs_one_step() {
    let run_within = |count: u32, operand: &str, steps: u64| {
        let script = format!("local x = 0 for i = 1, {count} do x = x + i % {operand} end return x");
        let program = compile(script.as_bytes(), "user_script", Edition::Exact).unwrap().into();
        let mut machine = Machine::new();
        let budget = Budget { steps, ..BUDGET };
        let outcome = machine.run(&program, &mut Commands::default(), (&[], &[]), 1, budget);
        (outcome, steps - machine.left().steps)
    };
    for (operand, steps_of_round) in [("7", 3), ("'7'", 11)] {
        let (_, outside) = run_within(0, operand, BUDGET.steps);
        let needed = outside + 14 * steps_of_round;
        assert_eq!(run_within(14, operand, needed), (Outcome::Reply(Reply::Integer(42)), needed));
        for steps in 0..needed {
            assert_eq!(run_within(14, operand, steps), (Outcome::Stopped(Stopped::Steps), steps));
        }
    }
}
