//! `redis.register_function`, with which a library declares its functions. Scripts can call
//! `register_function` only while the text of the library runs.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use crate::machine::{Arguments, Fail, Function, Host, Machine, Result};
use crate::value::Value;

/// Raises an error without a location in its text, as Redis does.
fn refuse<T>(machine: &mut Machine, text: &str) -> Result<T> {
    let error = machine.named(b"err", format!("ERR {text}").as_bytes())?;
    Err(Fail::Raised(error))
}

fn text_of(machine: &mut Machine, value: Value) -> Result<Option<Vec<u8>>> {
    let text = machine.text_of(value)?;
    let Some(text) = text else { return Ok(None) };
    machine.charge_exact(machine.strings.length(text))?;
    Ok(Some(machine.strings.copied(text)?.to_vec()))
}

pub(super) fn register(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let [first, second] = [1, 2].map(|number| machine.argument(arguments, number));
    let (function, callback) = match (arguments.count, first) {
        (1, Value::Table(table)) => from_table(machine, table)?,
        (1, _) => {
            let text = "calling redis.register_function with a single argument is only applicable to Lua table \
                        (representing named arguments).";
            return refuse(machine, text);
        }
        (2, name) => {
            let Some(name) = text_of(machine, name)? else {
                return refuse(machine, "first argument to redis.register_function must be a string");
            };
            (Function { name, description: None, flags: Vec::new() }, second)
        }
        _ => return refuse(machine, "wrong number of arguments to redis.register_function"),
    };
    if !matches!(callback, Value::Function(_)) {
        return refuse(machine, "second argument to redis.register_function must be a function");
    }
    let is_valid = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    if function.name.is_empty() || !function.name.iter().all(is_valid) {
        let text = "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";
        return refuse(machine, text);
    }
    if !machine.register(function, callback) {
        return refuse(machine, "Function already exists in the library");
    }
    Ok(0)
}

fn from_table(machine: &mut Machine, table: u32) -> Result<(Function, Value)> {
    let (mut name, mut callback) = (None, None);
    let (mut description, mut flags, mut at) = (None, Vec::new(), 0);
    while let Some((key, value, after)) = machine.tables[table as usize].entry(at, &machine.strings)? {
        machine.charge(4, 0)?;
        at = after;
        let key = if let Value::Text(key) = key { machine.strings.copied(key)?.to_vec() } else { Vec::new() };
        match &*key {
            b"function_name" => {
                name = text_of(machine, value)?;
                if name.is_none() {
                    let text = "function_name argument given to redis.register_function must be a string";
                    return refuse(machine, text);
                }
            }
            b"description" => {
                description = text_of(machine, value)?;
                if description.is_none() {
                    let text = "description argument given to redis.register_function must be a string";
                    return refuse(machine, text);
                }
            }
            b"callback" => {
                if !matches!(value, Value::Function(_)) {
                    let text = "callback argument given to redis.register_function must be a function";
                    return refuse(machine, text);
                }
                callback = Some(value);
            }
            b"flags" => flags = flags_of(machine, value)?,
            _ => return refuse(machine, "unknown argument given to redis.register_function"),
        }
    }
    let Some(name) = name else {
        return refuse(machine, "redis.register_function must get a function name argument");
    };
    let Some(callback) = callback else {
        return refuse(machine, "redis.register_function must get a callback argument");
    };
    Ok((Function { name, description, flags }, callback))
}

/// The names of all flags that Redis knows.
pub const FLAGS: [&str; 5] = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

fn flags_of(machine: &mut Machine, value: Value) -> Result<Vec<&'static str>> {
    let Value::Table(table) = value else {
        let text = "flags argument to redis.register_function must be a table representing function flags";
        return refuse(machine, text);
    };
    let mut flags = Vec::new();
    loop {
        machine.charge(4, 0)?;
        let flag = machine.tables[table as usize].at(flags.len() + 1, &machine.strings)?;
        if flag.is_nil() {
            return Ok(flags);
        }
        let text = text_of(machine, flag)?.unwrap_or_default();
        match FLAGS.iter().find(|known| known.as_bytes() == text) {
            Some(known) => flags.push(*known),
            None => return refuse(machine, "unknown flag given"),
        }
    }
}
