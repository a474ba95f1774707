//! The global functions, such as `pcall` and `tostring`, and the `coroutine` library.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use std::sync::Arc;

use super::Row;
use crate::compiler::{Problem, compile_chunk};
use crate::machine::{Arguments, Bound, ChunkName, Fail, Host, Machine, Result};
use crate::value::{Text, Value};

pub(super) const FUNCTIONS: &[Row] = &[
    ("", "assert", assert),
    ("", "collectgarbage", |machine, _, arguments| machine.give(arguments, &[Value::Number(0.0)])),
    ("", "error", error),
    ("", "gcinfo", |machine, _, arguments| machine.give(arguments, &[Value::Number(0.0)])),
    ("", "getmetatable", get_metatable),
    ("", "ipairs", ipairs),
    ("", "load", load),
    ("", "loadstring", load_string),
    ("", "next", next),
    ("", "pairs", pairs),
    ("", "pcall", protected_call),
    ("", "rawequal", raw_equal),
    ("", "rawget", raw_get),
    ("", "rawset", raw_set),
    ("", "select", select),
    ("", "setmetatable", set_metatable),
    ("", "tonumber", to_number),
    ("", "tostring", to_string),
    ("", "type", type_of),
    ("", "unpack", unpack),
    ("", "xpcall", handled_call),
    ("", "__redis__err__handler", |machine, _, arguments| {
        machine.give(arguments, &[machine.argument(arguments, 1)])
    }),
];

pub(super) const COROUTINES: &[Row] = &[
    ("coroutine", "create", create),
    ("coroutine", "resume", resume),
    ("coroutine", "running", |machine, _, arguments| {
        let thread = machine.running_thread().map_or(Value::Nil, Value::Thread);
        machine.give(arguments, &[thread])
    }),
    ("coroutine", "status", status),
    ("coroutine", "wrap", wrap),
    ("coroutine", "yield", |machine, _, arguments| machine.yield_values(arguments)),
];

/// The charge to the script's data budget for compiling one byte.
const COMPILE_COST: u64 = 2;

/// Raises the error for reading a global variable that does not exist.
pub(super) fn missing_global(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    if let Some(value) = machine.aliased_global(machine.argument(arguments, 2))? {
        return machine.give(arguments, &[value]);
    }
    let name = machine.describe(machine.argument(arguments, 2))?;
    let name = String::from_utf8_lossy(&name).into_owned();
    let place = if machine.is_direct() { String::new() } else { machine.place(0)? };
    machine.raise(&format!("{place}Script attempted to access nonexistent global variable '{name}'"))
}

impl Machine {
    /// The text of any value, without metatables.
    pub(crate) fn describe(&self, value: Value) -> Result<Vec<u8>> {
        let at =
            |kind: &str, number: u32| format!("{kind}: 0x{:08x}", u64::from(number) * 16 + 16).into_bytes();
        Ok(match value {
            Value::Nil => b"nil".to_vec(),
            Value::Null => b"userdata: (nil)".to_vec(),
            Value::Bool(bit) => bit.to_string().into_bytes(),
            Value::Number(number) => {
                let mut text = Vec::new();
                crate::number::write(number, &mut text);
                text
            }
            Value::Text(text) => self.strings.copied(text)?.to_vec(),
            Value::Table(number) => at("table", number),
            Value::Function(number) | Value::Bound(number) => at("function", number),
            Value::Native(number) => at("function: builtin", number.into()),
            Value::Thread(number) => at("thread", number),
            Value::Cell(_) => unreachable!("scripts see only what is in a cell"),
        })
    }

    /// The result of `tostring`.
    pub(crate) fn string_of(&mut self, host: &mut dyn Host, value: Value) -> Result<Value> {
        if let Value::Text(_) = value {
            return Ok(value);
        }
        let function = self.metamethod(value, self.libraries.events.to_string)?;
        if !function.is_nil() {
            return self.call_with(host, function, &[value]);
        }
        let text = self.describe(value)?;
        self.charge(8, 0)?;
        self.text(&text)
    }
}

fn assert(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    if machine.any_argument(arguments, 1)?.is_true() {
        machine.shift(arguments, 1)?;
        return Ok(arguments.count);
    }
    if arguments.count < 2 || machine.argument(arguments, 2).is_nil() {
        return machine.raise("assertion failed!");
    }
    let text = machine.text_argument(arguments, 2)?;
    machine.raise_value(Value::Text(text), 1)
}

impl Machine {
    /// Turns the arguments from number `from` on into the results of the function, by moving them down the
    /// stack.
    pub(super) fn shift(&mut self, arguments: Arguments, from: usize) -> Result<()> {
        self.move_values(arguments.at + from, arguments.at, (arguments.count + 1).saturating_sub(from))
    }

    /// Raises an error. A string is prefixed with the location of the function `level` calls up the stack.
    fn raise_value<T>(&mut self, value: Value, level: i64) -> Result<T> {
        let (Value::Text(text), 1..) = (value, level) else { return Err(Fail::Raised(value)) };
        let place =
            if level == 1 && !self.is_direct() { String::new() } else { self.place(level as usize - 1)? };
        let text = [place.as_bytes(), self.strings.copied(text)?].concat();
        Err(Fail::Raised(self.text(&text)?))
    }
}

fn error(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let level = machine.integer_or(arguments, 2, 1)?;
    machine.raise_value(machine.argument(arguments, 1), level.min(100))
}

fn get_metatable(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let value = machine.any_argument(arguments, 1)?;
    let protected = machine.metamethod(value, machine.libraries.events.metatable)?;
    let result = match machine.metatable(value) {
        _ if !protected.is_nil() => protected,
        Some(table) => Value::Table(table),
        None => Value::Nil,
    };
    machine.give(arguments, &[result])
}

fn set_metatable(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let table = machine.table_argument(arguments, 1)?;
    let metatable = match machine.argument(arguments, 2) {
        Value::Nil if arguments.count >= 2 => None,
        Value::Table(metatable) => Some(metatable),
        _ => return machine.wrong_argument(2, "nil or table expected"),
    };
    if !machine.metamethod(Value::Table(table), machine.libraries.events.metatable)?.is_nil() {
        return machine.raise("cannot change a protected metatable");
    }
    if machine.tables[table as usize].is_frozen {
        return machine.raise("Attempt to modify a readonly table");
    }
    machine.tables[table as usize].metatable = metatable;
    machine.give(arguments, &[Value::Table(table)])
}

fn ipairs(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let table = machine.table_argument(arguments, 1)?;
    let function = machine.bind(next_index, [Value::Nil; 3])?;
    machine.give(arguments, &[function, Value::Table(table), Value::Number(0.0)])
}

impl Machine {
    /// Creates a closure of a library function with these values.
    pub(super) fn bind(&mut self, function: super::Function, values: [Value; 3]) -> Result<Value> {
        self.charge(1, 64)?;
        let known = self.libraries.functions.iter().position(|it| std::ptr::fn_addr_eq(*it, function));
        let number = known.unwrap_or_else(|| {
            self.libraries.functions.push(function);
            self.libraries.functions.len() - 1
        });
        self.bound.push(Bound { function: number as u16, values });
        Ok(Value::Bound(self.bound.len() as u32 - 1))
    }

    /// The bound values of the library function that is running.
    pub(super) fn own_values(&mut self, arguments: Arguments) -> &mut [Value; 3] {
        match self.stack_value(arguments.at) {
            Value::Bound(bound) => &mut self.bound[bound as usize].values,
            _ => unreachable!("it was called as such"),
        }
    }
}

fn next_index(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let table = machine.table_argument(arguments, 1)?;
    let index = machine.integer_argument(arguments, 2)? + 1;
    let value = machine.raw_get(table, Value::Number(index as f64))?;
    if value.is_nil() {
        return machine.give(arguments, &[Value::Nil]);
    }
    machine.give(arguments, &[Value::Number(index as f64), value])
}

fn next(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let table = machine.table_argument(arguments, 1)?;
    let key = machine.argument(arguments, 2);
    machine.prepare(key)?;
    let table = &machine.tables[table as usize];
    let Some(position) = table.position(key, &machine.strings)? else {
        return machine.raise("invalid key to 'next'");
    };
    match table.entry(position, &machine.strings)? {
        Some((key, value, after)) => {
            machine.charge((after - position) as u64 / 4, 0)?;
            machine.give(arguments, &[key, value])
        }
        None => machine.give(arguments, &[Value::Nil]),
    }
}

fn pairs(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let table = machine.table_argument(arguments, 1)?;
    let next = Value::Native(machine.number_of(next));
    machine.give(arguments, &[next, Value::Table(table), Value::Nil])
}

/// The result of `pcall` for an error. For the error of a command, the result is only the text of the error.
fn caught(machine: &mut Machine, error: Value) -> Result<Value> {
    machine.clear_error();
    if let Value::Table(table) = error
        && let text @ Value::Text(_) = machine.field(table, machine.libraries.error)?
    {
        return Ok(text);
    }
    Ok(error)
}

fn protected_call(machine: &mut Machine, host: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    machine.any_argument(arguments, 1)?;
    let frames = machine.frames();
    match machine.call(host, arguments.at + 1, arguments.count - 1) {
        Ok(results) => {
            machine.set_argument(arguments, 0, Value::Bool(true));
            Ok(results + 1)
        }
        Err(Fail::Raised(error)) => {
            machine.drop_frames(frames);
            let error = caught(machine, error)?;
            machine.give(arguments, &[Value::Bool(false), error])
        }
        Err(fail @ (Fail::Stopped(_) | Fail::Yielded)) => Err(fail),
    }
}

fn handled_call(machine: &mut Machine, host: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    if arguments.count < 2 {
        return machine.wrong_argument(2, "value expected");
    }
    let (frames, handler) = (machine.frames(), machine.argument(arguments, 2));
    match machine.call(host, arguments.at + 1, 0) {
        Ok(results) => {
            machine.set_argument(arguments, 0, Value::Bool(true));
            Ok(results + 1)
        }
        Err(Fail::Raised(error)) => {
            machine.drop_frames(frames);
            machine.clear_error();
            let result = machine.call_with(host, handler, &[error])?;
            machine.give(arguments, &[Value::Bool(false), result])
        }
        Err(fail @ (Fail::Stopped(_) | Fail::Yielded)) => Err(fail),
    }
}

fn raw_equal(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let (left, right) = (machine.any_argument(arguments, 1)?, machine.any_argument(arguments, 2)?);
    let is_same = machine.are_same(left, right)?;
    machine.give(arguments, &[Value::Bool(is_same)])
}

fn raw_get(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let table = machine.table_argument(arguments, 1)?;
    let key = machine.any_argument(arguments, 2)?;
    let value = machine.raw_get(table, key)?;
    machine.give(arguments, &[value])
}

fn raw_set(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let table = machine.table_argument(arguments, 1)?;
    let (key, value) = (machine.any_argument(arguments, 2)?, machine.any_argument(arguments, 3)?);
    machine.raw_set(table, key, value)?;
    machine.give(arguments, &[Value::Table(table)])
}

fn select(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let others = arguments.count.saturating_sub(1);
    if let Value::Text(text) = machine.argument(arguments, 1)
        && machine.strings.byte(text, 0) == Some(b'#')
    {
        return machine.give(arguments, &[Value::Number(others as f64)]);
    }
    let number = machine.integer_argument(arguments, 1)?;
    let number = if number < 0 { others as i64 + number + 1 } else { number.min(others as i64 + 1) };
    if number < 1 {
        return machine.wrong_argument(1, "index out of range");
    }
    machine.charge(others as u64 / 8, 0)?;
    machine.shift(arguments, number as usize + 1)?;
    Ok(others + 1 - number as usize)
}

fn to_number(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let base = machine.integer_or(arguments, 2, 10)?;
    if base == 10 {
        let value = machine.any_argument(arguments, 1)?;
        let number = machine.to_number(value)?.map_or(Value::Nil, Value::Number);
        return machine.give(arguments, &[number]);
    }
    let text = machine.text_argument(arguments, 1)?;
    if !(2..=36).contains(&base) {
        return machine.wrong_argument(2, "base out of range");
    }
    machine.burn(machine.strings.length(text) as u64 / 2)?;
    let text = machine.strings.get(text)?;
    machine.give(arguments, &[digits(text, base as u32).map_or(Value::Nil, Value::Number)])
}

/// Parses a whole number in another base, as `strtoul` does.
fn digits(text: &[u8], base: u32) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?.trim_matches([' ', '\t', '\n', '\r', '\x0B', '\x0C']);
    let (is_negative, digits) = match text.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let digits = match digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X")) {
        Some(digits) if base == 16 => digits,
        _ => digits,
    };
    if digits.is_empty() {
        return None;
    }
    let mut number = 0_u64;
    for digit in digits.chars() {
        number = number.saturating_mul(base.into()).saturating_add(digit.to_digit(base)?.into());
    }
    Some(if is_negative { number.wrapping_neg() } else { number } as f64)
}

fn to_string(machine: &mut Machine, host: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let value = machine.any_argument(arguments, 1)?;
    let text = machine.string_of(host, value)?;
    machine.give(arguments, &[text])
}

fn type_of(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let name = machine.any_argument(arguments, 1)?.type_name();
    let name = machine.text(name.as_bytes())?;
    machine.give(arguments, &[name])
}

fn unpack(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let table = machine.table_argument(arguments, 1)?;
    let first = machine.integer_or(arguments, 2, 1)?;
    let length = machine.length(table)? as i64;
    let last = machine.integer_or(arguments, 3, length)?;
    if first > last {
        return Ok(0);
    }
    let count = last.saturating_sub(first).saturating_add(1);
    if count > machine.edition.results_max(arguments.count) as i64 {
        return machine.raise("too many results to unpack");
    }
    machine.charge(count as u64, 0)?;
    let mut values = Vec::with_capacity(count as usize);
    let table = &machine.tables[table as usize];
    for index in first..=last {
        values.push(match usize::try_from(index) {
            Ok(index) => table.at(index, &machine.strings)?,
            Err(_) => table.get(Value::Number(index as f64), &machine.strings)?,
        });
    }
    machine.give(arguments, &values)
}

fn load_text(machine: &mut Machine, arguments: Arguments, source: Text, name: ChunkName) -> Result<usize> {
    // Compiling is charged as the number of instructions that would take about as long.
    let bytes = machine.strings.length(source) as u64;
    machine.charge(400 + bytes * 8, 1_000 + bytes * 16)?;
    machine.burn(bytes * COMPILE_COST)?;
    match compile_chunk(machine.strings.get(source)?, machine.edition) {
        Ok(program) => {
            let function = machine.load(Arc::new(program), name)?;
            machine.give(arguments, &[function])
        }
        Err(Problem { line, text }) => {
            let text = format!("{}:{line}: {text}", machine.chunk_name(name, 80)?);
            let text = machine.text(text.as_bytes())?;
            machine.give(arguments, &[Value::Nil, text])
        }
    }
}

fn load_string(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let source = machine.text_argument(arguments, 1)?;
    let name = match machine.argument(arguments, 2) {
        Value::Text(name) => ChunkName::Given(name),
        _ => ChunkName::Source(source),
    };
    load_text(machine, arguments, source, name)
}

fn load(machine: &mut Machine, host: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let function = machine.function_argument(arguments, 1)?;
    let mut source = Vec::new();
    loop {
        let part = machine.call_with(host, function, &[])?;
        match machine.text_of(part)? {
            Some(part) if machine.strings.length(part) > 0 => {
                machine.charge(1, machine.strings.length(part) as u64)?;
                source.extend_from_slice(machine.strings.copied(part)?);
            }
            Some(_) => break,
            None if part.is_nil() => break,
            None => return machine.raise("reader function must return a string"),
        }
    }
    let Value::Text(source) = machine.text(&source)? else { unreachable!("it is a string") };
    let name = match machine.argument(arguments, 2) {
        Value::Text(name) if machine.edition.is_exact() => ChunkName::Given(name),
        _ => ChunkName::Known("(load)"),
    };
    load_text(machine, arguments, source, name)
}

// --- coroutines ---

fn create(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let function = machine.function_argument(arguments, 1)?;
    let thread = machine.new_thread(function)?;
    machine.give(arguments, &[Value::Thread(thread)])
}

fn wrap(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let function = machine.function_argument(arguments, 1)?;
    let thread = machine.new_thread(function)?;
    let function = machine.bind(resume_own, [Value::Thread(thread), Value::Nil, Value::Nil])?;
    machine.give(arguments, &[function])
}

fn thread_argument(machine: &mut Machine, arguments: Arguments) -> Result<u32> {
    match machine.argument(arguments, 1) {
        Value::Thread(thread) => Ok(thread),
        _ => machine.wrong_argument(1, "coroutine expected"),
    }
}

fn status(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let thread = thread_argument(machine, arguments)?;
    let state = machine.text(machine.thread_state(thread).as_bytes())?;
    machine.give(arguments, &[state])
}

fn resume(machine: &mut Machine, host: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let thread = thread_argument(machine, arguments)?;
    let values: Vec<Value> =
        (2..=arguments.count).map(|number| machine.argument(arguments, number)).collect();
    let is_done = machine.resume(host, thread, &values)?;
    let values = machine.take_transfer();
    machine.charge(values.len() as u64 / 8, 0)?;
    machine.give(arguments, &[&[Value::Bool(is_done)][..], &values].concat())
}

fn resume_own(machine: &mut Machine, host: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let [Value::Thread(thread), ..] = *machine.own_values(arguments) else { unreachable!("it was bound") };
    let values: Vec<Value> =
        (1..=arguments.count).map(|number| machine.argument(arguments, number)).collect();
    let is_done = machine.resume(host, thread, &values)?;
    let values = machine.take_transfer();
    if !is_done {
        // As in Lua, the error of the coroutine also gets the location of this call as a prefix.
        return machine.raise_value(values[0], i64::from(machine.edition.is_exact()));
    }
    machine.charge(values.len() as u64 / 8, 0)?;
    machine.give(arguments, &values)
}
