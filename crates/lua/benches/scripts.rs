//! Typical scripts, without a server.

#![allow(clippy::unwrap_used, reason = "a benchmark that cannot go on panics")]

use std::sync::Arc;

use divan::Bencher;
use quorate_lua::{Budget, Edition, Host, Left, Machine, Outcome, Reply, Stopped, compile};

const BUDGET: Budget = Budget { steps: 1 << 40, bytes: 1 << 30, data_budget: 1 << 40 };

/// Releasing a lock: the script of most client libraries.
const UNLOCK: &str =
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end";
const LOOP: &str = "local x = 0 for i = 1, 1000000 do x = x + i % 7 end return x";
const CALLS: &str =
    "local function f(n) if n < 2 then return n end return f(n - 1) + f(n - 2) end return f(23)";
const TABLES: &str = "local t = {} for i = 1, 100000 do t[i] = i end local s = 0 for i, v in ipairs(t) do s = s + v end return s";
/// About 2 KB.
const JSON: &str =
    "local t = {} for i = 1, 40 do t[i] = {id = i, name = 'user' .. i, tags = {'a', 'b'}, score = i / 4} end
     local s = cjson.encode(t) for i = 1, 100 do s = cjson.encode(cjson.decode(s)) end return #s";

fn main() {
    divan::main();
}

/// A lock that is always there.
struct Lock;

impl Host for Lock {
    fn call(&mut self, words: &[&[u8]], _: u8, _: &mut Left) -> Result<Reply, Stopped> {
        Ok(if words[0] == b"get" { Reply::Text(b"token".to_vec()) } else { Reply::Integer(1) })
    }

    fn is_allowed(&mut self, _: &[&[u8]]) -> Option<bool> {
        Some(true)
    }
}

#[divan::bench(args = [UNLOCK, LOOP, CALLS, TABLES, JSON])]
fn run(bencher: Bencher<'_, '_>, script: &str) {
    let program = Arc::new(compile(script.as_bytes(), "user_script", Edition::Exact).unwrap());
    let mut machine = Machine::new();
    bencher.bench_local(|| {
        let outcome = machine.run(&program, &mut Lock, (&[b"lock"], &[b"token"]), 1, BUDGET);
        assert!(matches!(outcome, Outcome::Reply(_)));
    });
}

#[divan::bench]
fn compile_a_script() {
    compile(divan::black_box(UNLOCK.as_bytes()), "user_script", Edition::Exact).unwrap();
}
