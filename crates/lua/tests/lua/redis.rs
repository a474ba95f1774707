//! The replies of a stock redis-server 7.0.15 to short scripts, and those of 7.4.7 where numbers become
//! words. Each script is followed by its reply, as Python shows it.

use quorate_lua::{Budget, Edition, Machine, Reply};

use crate::common::evaluate;

/// The generator of random numbers after the start of Redis, and after one number.
const SEED: u64 = 0x1234_ABCD_330E;
const NEXT_SEED: u64 = (SEED as u128 * 0x5_DEEC_E66D + 0xB) as u64 & ((1 << 48) - 1);

fn python_bytes(bytes: &[u8]) -> String {
    let quote = if bytes.contains(&b'\'') && !bytes.contains(&b'"') { '"' } else { '\'' };
    let mut text = format!("b{quote}");
    for byte in bytes {
        match *byte {
            b'\\' => text.push_str("\\\\"),
            b'\n' => text.push_str("\\n"),
            b'\r' => text.push_str("\\r"),
            b'\t' => text.push_str("\\t"),
            byte if char::from(byte) == quote => text.extend(['\\', quote]),
            b' '..=b'~' => text.push(char::from(*byte)),
            other => text.push_str(&format!("\\x{other:02x}")),
        }
    }
    text.push(quote);
    text
}

fn python(reply: &Reply) -> String {
    let all = |replies: &[Reply]| format!("[{}]", replies.iter().map(python).collect::<Vec<_>>().join(", "));
    match reply {
        Reply::Nil => "None".to_owned(),
        Reply::Integer(number) => number.to_string(),
        Reply::Text(text) => python_bytes(text),
        Reply::Status(text) => python_bytes(&[b"+", &**text].concat()),
        Reply::Error(text) => python_bytes(&[b"-", &**text].concat()),
        Reply::Array(replies) | Reply::Set(replies) | Reply::Map(replies) => all(replies),
        Reply::Double(number) => number.to_string(),
        Reply::Bool(bit) => u8::from(*bit).to_string(),
    }
}

#[test]
fn scripts_answer_as_in_redis() {
    let recorded = include_str!("redis-7.0.15.txt");
    let mut machine = Machine::new();
    let budget = Budget { steps: 10_000_000, bytes: 64 << 20, data_budget: 8_000_000 };
    let mut script = "";
    let (mut count, mut wrong) = (0, Vec::new());
    for line in recorded.lines() {
        let Some(expected) = line.strip_prefix("    ") else {
            script = line;
            continue;
        };
        count += 1;
        let seed = if script.contains("tostring(math.random())") { NEXT_SEED } else { SEED };
        let found = evaluate(Edition::Exact, &mut machine, script, seed, budget);
        let found = found.as_ref().map_or("stopped".to_owned(), python);
        if found != expected {
            wrong.push(format!("{script}\n  Redis:   {expected}\n  Quorate: {found}"));
        }
    }
    assert!(wrong.is_empty(), "{} of {count} differ:\n{}", wrong.len(), wrong.join("\n"));
}
