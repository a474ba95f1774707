//! The `redis` library, such as `redis.call`.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use sha1::{Digest, Sha1};
use smallvec::SmallVec;

use super::Row;
use crate::data_budget::Charged;
use crate::machine::{Arguments, Fail, Host, Machine, Reply, Result};
use crate::number;
use crate::value::{Text, Value};

/// The words of a command. Most commands have so few that they need no allocation.
type Words<T> = SmallVec<[T; 12]>;

pub(super) const FUNCTIONS: &[Row] = &[
    ("redis", "acl_check_cmd", is_allowed),
    ("redis", "breakpoint", |machine, _, arguments| machine.give(arguments, &[Value::Bool(false)])),
    ("redis", "call", |machine, host, arguments| call(machine, host, arguments, true)),
    ("redis", "debug", |_, _, _| Ok(0)),
    ("redis", "error_reply", |machine, _, arguments| named(machine, arguments, b"err")),
    ("redis", "log", |machine, _, arguments| match arguments.count {
        0 | 1 => machine.raise("redis.log() requires two arguments or more."),
        _ => Ok(0),
    }),
    ("redis", "pcall", |machine, host, arguments| call(machine, host, arguments, false)),
    ("redis", "replicate_commands", |machine, _, arguments| machine.give(arguments, &[Value::Bool(true)])),
    ("redis", "set_repl", |_, _, _| Ok(0)),
    ("redis", "setresp", set_protocol),
    ("redis", "sha1hex", sha1hex),
    ("redis", "status_reply", |machine, _, arguments| named(machine, arguments, b"ok")),
];

/// `redis.REDIS_VERSION` and `redis.REDIS_VERSION_NUM` in `Edition::First`, and in later editions of the
/// interpreter.
pub(super) const VERSIONS: [(&str, u32); 2] = [("7.0.15", 0x0007_000F), (crate::REDIS_VERSION, 0x0007_0400)];

pub(super) fn constants(mut set: impl FnMut(&str, f64)) {
    for (name, value) in [
        ("LOG_DEBUG", 0.0),
        ("LOG_VERBOSE", 1.0),
        ("LOG_NOTICE", 2.0),
        ("LOG_WARNING", 3.0),
        ("REPL_NONE", 0.0),
        ("REPL_AOF", 1.0),
        ("REPL_SLAVE", 2.0),
        ("REPL_REPLICA", 2.0),
        ("REPL_ALL", 3.0),
        ("REDIS_VERSION_NUM", f64::from(VERSIONS[0].1)),
    ] {
        set(name, value);
    }
}

/// The arguments as the words of a command, or what is wrong with them.
fn words(
    machine: &mut Machine,
    arguments: Arguments,
) -> Result<std::result::Result<Words<Text>, &'static str>> {
    if arguments.count == 0 {
        return Ok(Err("ERR Please specify at least one argument for this redis lib call"));
    }
    let mut words = Words::with_capacity(arguments.count);
    for number in 1..=arguments.count {
        match machine.argument(arguments, number) {
            Value::Text(text) => words.push(text),
            Value::Number(number) => {
                let mut text = Vec::new();
                if machine.edition.is_exact() {
                    number::write_shortest(number, &mut text);
                } else {
                    number::write_general(number, 17, &mut text);
                }
                machine.charge(8, 40)?;
                words.push(machine.strings.add(&text)?);
            }
            _ => return Ok(Err("ERR Lua redis lib command arguments must be strings or integers")),
        }
    }
    Ok(Ok(words))
}

fn bytes_of<'a>(machine: &'a Machine, words: &[Text]) -> Charged<Words<&'a [u8]>> {
    let mut bytes = Words::with_capacity(words.len());
    for word in words {
        bytes.push(machine.strings.copied(*word)?);
    }
    Ok(bytes)
}

fn call(machine: &mut Machine, host: &mut dyn Host, arguments: Arguments, raises: bool) -> Result<usize> {
    let reply = match words(machine, arguments)? {
        Err(text) => Reply::Error(text.as_bytes().to_vec()),
        Ok(words) => {
            let protocol = machine.protocol;
            let mut left = machine.left();
            // The host charges for the arguments of a command.
            let result = host.call(&bytes_of(machine, &words)?, protocol, &mut left);
            machine.set_left(left);
            result.map_err(Fail::Stopped)?
        }
    };
    let is_error = matches!(reply, Reply::Error(_));
    let value = machine.value_of(reply)?;
    if is_error && raises { Err(Fail::Raised(value)) } else { machine.give(arguments, &[value]) }
}

fn is_allowed(machine: &mut Machine, host: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let problem = match words(machine, arguments)? {
        Err(text) => text,
        Ok(words) => {
            let words: Vec<&[u8]> =
                words.iter().map(|word| machine.strings.get(*word)).collect::<Charged<_>>()?;
            match host.is_allowed(&words) {
                Some(is_allowed) => return machine.give(arguments, &[Value::Bool(is_allowed)]),
                None => "ERR Invalid command passed to redis.acl_check_cmd()",
            }
        }
    };
    let error = machine.named(b"err", problem.as_bytes())?;
    Err(Fail::Raised(error))
}

/// Normalises the text of an error. The first word is the class of the error. A text without a space gets the
/// class `ERR`. Line ends are trimmed from both ends of the message, but not from the class.
fn error_text(text: &[u8]) -> Vec<u8> {
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
    let text = text.strip_prefix(b"-").unwrap_or(text);
    let space = text.iter().position(|byte| *byte == b' ');
    let (class, text) = space.map_or((&b"ERR"[..], text), |space| (&text[..space], &text[space + 1..]));
    let is_end = |byte: &u8| matches!(byte, b'\r' | b'\n');
    let from = text.iter().position(|byte| !is_end(byte)).unwrap_or(text.len());
    let to = text.iter().rposition(|byte| !is_end(byte)).map_or(from, |last| last + 1);
    [class, b" ", &text[from..to]].concat()
}

/// Implements `redis.error_reply` and `redis.status_reply`.
fn named(machine: &mut Machine, arguments: Arguments, name: &[u8]) -> Result<usize> {
    let (1, Value::Text(text)) = (arguments.count, machine.argument(arguments, 1)) else {
        let error = machine.named(b"err", b"ERR wrong number or type of arguments")?;
        return machine.give(arguments, &[error]);
    };
    let text = machine.strings.copied(text)?;
    let text = match name {
        b"err" if machine.edition.is_exact() => error_text(text),
        b"err" => text.strip_prefix(b"-").unwrap_or(text).to_vec(),
        _ => text.to_vec(),
    };
    let reply = machine.named(name, &text)?;
    machine.give(arguments, &[reply])
}

fn set_protocol(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    if arguments.count != 1 {
        return machine.raise("redis.setresp() requires one argument.");
    }
    match machine.integer_argument(arguments, 1)? {
        2 => machine.protocol = 2,
        3 => machine.protocol = 3,
        _ => return machine.raise("RESP version must be 2 or 3."),
    }
    Ok(0)
}

fn sha1hex(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    if arguments.count != 1 {
        return machine.raise("wrong number of arguments");
    }
    let text = match machine.text_of(machine.argument(arguments, 1))? {
        Some(text) => text,
        None => machine.strings.add(b"")?,
    };
    machine.charge(machine.strings.length(text) as u64 + 400, 0)?;
    let digest = Sha1::digest(machine.strings.get(text)?);
    let text: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    let text = machine.text(text.as_bytes())?;
    machine.give(arguments, &[text])
}
