//! The loop that runs instructions.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use std::hint::cold_path;
use std::sync::Arc;

use super::numeric_loop::NumericLoop;
use super::operators::Arithmetic;
use super::{Arguments, Fail, Frame, Host, Machine, Result};
use crate::opcode::{ALL, CONSTANT, Op, Operand};
use crate::value::Value;

const POWER_COST: u64 = 4;

/// How execution continues after an instruction.
enum Then {
    Next,
    /// Another function has been entered, or the current function has returned.
    Frame,
    /// The function with which `execute` was entered has returned. The field is the number of its results.
    Done(usize),
}

impl Machine {
    /// Runs the function of the top call frame until it returns. Returns the number of results.
    pub(super) fn execute(&mut self, host: &mut dyn Host) -> Result<usize> {
        let result = self.run_frames(host);
        if let Err(Fail::Raised(_)) = result
            && self.error_line.is_none()
        {
            self.error_line = Some(self.line());
        }
        result
    }

    fn run_frames(&mut self, host: &mut dyn Host) -> Result<usize> {
        loop {
            let frame = *self.frames.last().expect("a function runs");
            let closure = &self.closures[frame.function as usize];
            let chunk = &self.chunks[closure.chunk as usize];
            let (program, constants) = (Arc::clone(&chunk.program), chunk.constants);
            let code = &program.functions[closure.prototype as usize].code;
            match self.run_code(host, &frame, code, constants)? {
                Then::Next | Then::Frame => {}
                Then::Done(results) => return Ok(results),
            }
        }
    }

    #[inline(always)]
    fn slot(&self, base: usize, constants: usize, operand: Operand) -> &Value {
        match operand.checked_sub(CONSTANT) {
            None => &self.stack[base + usize::from(operand)],
            Some(constant) => &self.constants[constants + usize::from(constant)],
        }
    }

    #[inline(always)]
    fn operand(&self, base: usize, constants: usize, operand: Operand) -> Value {
        *self.slot(base, constants, operand)
    }

    /// Both operands, if they are numbers. Reading them in their slots is faster than copying whole values.
    #[inline(always)]
    fn numbers(&self, base: usize, constants: usize, left: Operand, right: Operand) -> Option<(f64, f64)> {
        let &Value::Number(left) = self.slot(base, constants, left) else { return None };
        let &Value::Number(right) = self.slot(base, constants, right) else { return None };
        Some((left, right))
    }

    #[expect(clippy::too_many_lines, reason = "one place for each instruction")]
    fn run_code(
        &mut self,
        host: &mut dyn Host,
        frame: &Frame,
        code: &[Op],
        constants: usize,
    ) -> Result<Then> {
        let base = frame.base;
        let mut next = frame.next;
        macro_rules! register {
            ($register:expr) => {
                self.stack[base + usize::from($register)]
            };
        }
        macro_rules! jump {
            ($distance:expr) => {
                next = next.wrapping_add_signed($distance as isize)
            };
        }
        macro_rules! operands {
            ($left:expr, $right:expr) => {
                (self.operand(base, constants, $left), self.operand(base, constants, $right))
            };
        }
        macro_rules! arithmetic {
            ($operator:ident, $to:expr, $left:expr, $right:expr) => {
                if let Some((left, right)) = self.numbers(base, constants, $left, $right) {
                    register!($to) = Value::Number(Arithmetic::$operator.of(left, right));
                } else {
                    cold_path();
                    let values = operands!($left, $right);
                    register!($to) = self.arithmetic(host, Arithmetic::$operator, values, ($left, $right))?;
                }
            };
        }
        macro_rules! compare {
            ($left:expr, $right:expr, $or_equal:expr) => {
                if let Some((left, right)) = self.numbers(base, constants, $left, $right) {
                    if $or_equal { left <= right } else { left < right }
                } else {
                    let (left, right) = operands!($left, $right);
                    self.is_less(host, left, right, $or_equal)?
                }
            };
        }
        macro_rules! equal {
            ($left:expr, $right:expr) => {
                if let Some((left, right)) = self.numbers(base, constants, $left, $right) {
                    left == right
                } else {
                    let (left, right) = operands!($left, $right);
                    self.are_equal(host, left, right)?
                }
            };
        }
        loop {
            let op = code[next];
            next += 1;
            self.next = next;
            if !self.strings.data_budget.step() {
                return Err(self.exhausted(true));
            }
            match op {
                Op::Move(to, from) => register!(to) = register!(from),
                Op::Constant(to, constant) => register!(to) = self.constants[constants + constant as usize],
                Op::Nil(from, count) => {
                    let first = base + usize::from(from);
                    self.clear_values(first, first + usize::from(count))?;
                }
                Op::Bool(to, bit) => register!(to) = Value::Bool(bit),
                Op::Global(to, name) => {
                    let name = self.constants[constants + name as usize];
                    let globals = &self.tables[self.libraries.globals as usize];
                    let value = globals.get(name, &self.strings)?;
                    let value = if value.is_nil() { self.missing_global(name)? } else { value };
                    register!(to) = value;
                }
                Op::SetGlobal => return self.raise("Attempt to modify a readonly table"),
                Op::Captured(to, number) => register!(to) = self.cells[self.cell(frame, number)],
                Op::SetCaptured(number, value) => {
                    let cell = self.cell(frame, number);
                    self.cells[cell] = self.operand(base, constants, value);
                }
                Op::Cell(register) => {
                    self.charge(0, 16)?;
                    self.cells.push(register!(register));
                    register!(register) = Value::Cell(self.cells.len() as u32 - 1);
                }
                Op::GetCell(to, cell) => {
                    if let Value::Cell(cell) = register!(cell) {
                        register!(to) = self.cells[cell as usize];
                    }
                }
                Op::SetCell(cell, value) => {
                    if let Value::Cell(cell) = register!(cell) {
                        self.cells[cell as usize] = self.operand(base, constants, value);
                    }
                }
                Op::Index(to, object, key) => {
                    let (value, key) = (register!(object), self.operand(base, constants, key));
                    register!(to) = match value {
                        Value::Table(table) if self.tables[table as usize].metatable.is_none() => {
                            self.raw_get(table, key)?
                        }
                        _ => self.index(host, value, key, Some(u16::from(object)))?,
                    };
                }
                Op::SetIndex(object, key, value) => {
                    let pair = (self.operand(base, constants, key), self.operand(base, constants, value));
                    match register!(object) {
                        Value::Table(table) if self.tables[table as usize].metatable.is_none() => {
                            self.raw_set(table, pair.0, pair.1)?;
                        }
                        other => self.set_index(host, other, pair, u16::from(object))?,
                    }
                }
                Op::Method(to, object, key) => {
                    let (value, key) = (register!(object), self.operand(base, constants, key));
                    let function = self.index(host, value, key, Some(u16::from(object)))?;
                    register!(to + 1) = value;
                    register!(to) = function;
                }
                Op::Table(to, array, others) => {
                    register!(to) = Value::Table(self.new_table(array.into(), others.into())?);
                }
                Op::List(table, count) => {
                    let Op::Place(first) = code[next] else { unreachable!("it follows the list") };
                    next += 1;
                    self.put_list(base + usize::from(table), count, first as usize)?;
                }
                Op::Place(_) => unreachable!("it is read with the list"),
                Op::Add(to, left, right) => arithmetic!(Add, to, left, right),
                Op::Subtract(to, left, right) => arithmetic!(Subtract, to, left, right),
                Op::Multiply(to, left, right) => arithmetic!(Multiply, to, left, right),
                Op::Divide(to, left, right) => arithmetic!(Divide, to, left, right),
                Op::Modulo(to, left, right) => arithmetic!(Modulo, to, left, right),
                Op::Power(to, left, right) => {
                    self.burn(POWER_COST)?;
                    arithmetic!(Power, to, left, right);
                }
                Op::Negate(to, value) => arithmetic!(Negate, to, value, value),
                Op::Not(to, value) => {
                    register!(to) = Value::Bool(!self.operand(base, constants, value).is_true());
                }
                Op::Length(to, value) => {
                    register!(to) = match self.operand(base, constants, value) {
                        Value::Text(text) => Value::Number(self.strings.length(text) as f64),
                        Value::Table(table) => {
                            self.charge(8, 0)?;
                            Value::Number(self.length(table)? as f64)
                        }
                        other => return self.wrong_type("get length of", other, Some(value)),
                    };
                }
                Op::Concat(to, from, count) => {
                    register!(to) = self.concat(host, base + usize::from(from), usize::from(count))?;
                }
                Op::Equal(to, left, right) => register!(to) = Value::Bool(equal!(left, right)),
                Op::Differ(to, left, right) => register!(to) = Value::Bool(!equal!(left, right)),
                Op::Less(to, left, right) => register!(to) = Value::Bool(compare!(left, right, false)),
                Op::LessEqual(to, left, right) => register!(to) = Value::Bool(compare!(left, right, true)),
                Op::IfEqual(left, right) => next += usize::from(equal!(left, right)),
                Op::IfDiffer(left, right) => next += usize::from(!equal!(left, right)),
                Op::IfLess(left, right) => next += usize::from(compare!(left, right, false)),
                Op::IfLessEqual(left, right) => next += usize::from(compare!(left, right, true)),
                Op::Jump(distance) => jump!(distance),
                Op::JumpIf(value, distance) => {
                    if register!(value).is_true() {
                        jump!(distance);
                    }
                }
                Op::JumpUnless(value, distance) => {
                    if !register!(value).is_true() {
                        jump!(distance);
                    }
                }
                Op::Call(function, count, wanted) => {
                    let at = base + usize::from(function);
                    if let Then::Frame = self.call_from(host, at, count, wanted)? {
                        return Ok(Then::Frame);
                    }
                }
                Op::TailCall(function, count) => {
                    let at = base + usize::from(function);
                    if self.tail_call(host, frame, at, count)? {
                        return Ok(Then::Frame);
                    }
                }
                Op::Return(from, count) => {
                    let from = base + usize::from(from);
                    let count = if count == ALL { self.top - from } else { usize::from(count) };
                    return self.leave(frame, from, count);
                }
                Op::Others(to, wanted) => {
                    let to = base + usize::from(to);
                    let count = frame.others;
                    self.reserve(to + count + 32)?;
                    self.charge(count as u64 / 8, 0)?;
                    // `Edition::First` lets surplus values overwrite the next variables, and the replay of
                    // existing log entries depends on that.
                    let is_short = self.edition.is_exact() && wanted != ALL;
                    let count = if is_short { count.min(wanted.into()) } else { count };
                    self.move_values(base - frame.others, to, count)?;
                    self.settle(to, count, wanted)?;
                }
                Op::Function(to, number) => register!(to) = self.close(frame, number)?,
                Op::ForStart(first, distance) => {
                    self.begin_for(base + usize::from(first))?;
                    jump!(distance);
                }
                Op::For(first, distance) => {
                    let registers = &mut self.stack[base..];
                    let mut body = NumericLoop { registers, constants: &self.constants[constants..] };
                    if body.advance(first) {
                        jump!(distance);
                        let mut left = self.strings.data_budget.left();
                        next = body.run(code, next, &mut left.steps);
                        self.strings.data_budget.set(left);
                    }
                }
                Op::ForEach(first, count) => {
                    let first = base + usize::from(first);
                    self.stack.copy_within(first..first + 3, first + 3);
                    if let Then::Frame = self.call_from(host, first + 3, 2, count.into())? {
                        return Ok(Then::Frame);
                    }
                }
                Op::More(first) => {
                    let first = base + usize::from(first);
                    let control = self.stack[first + 3];
                    if control.is_nil() {
                        next += 1;
                    } else {
                        self.stack[first + 2] = control;
                    }
                }
            }
        }
    }

    #[inline(always)]
    fn cell(&self, frame: &Frame, number: u8) -> usize {
        let cells = self.closures[frame.function as usize].cells as usize;
        self.captures[cells + usize::from(number)] as usize
    }

    #[cold]
    fn missing_global(&mut self, name: Value) -> Result<Value> {
        if let Some(value) = self.aliased_global(name)? {
            return Ok(value);
        }
        let Value::Text(name) = name else { unreachable!("names are strings") };
        let name = String::from_utf8_lossy(self.strings.get(name)?).into_owned();
        self.raise(&format!("Script attempted to access nonexistent global variable '{name}'"))
    }

    /// The result of `#`.
    pub(crate) fn length(&mut self, table: u32) -> Result<usize> {
        if let Some(length) = self.tables[table as usize].length(&self.strings, self.edition)? {
            return Ok(length);
        }
        let mut length = 0;
        while !self.tables[table as usize].at(length + 1, &self.strings)?.is_nil() {
            self.charge(1, 0)?;
            length += 1;
        }
        Ok(length)
    }

    fn put_list(&mut self, table: usize, count: u16, first: usize) -> Result<()> {
        let count = if count == ALL { self.top - table - 1 } else { usize::from(count) };
        let Value::Table(id) = self.stack[table] else { unreachable!("it was just created") };
        let cost = self.tables[id as usize].reserve(first + count - 1, &self.strings)?;
        self.charge_table(cost)?;
        self.charge(count as u64 / 4, 0)?;
        for at in (0..count).rev() {
            let value = self.stack[table + 1 + at];
            self.tables[id as usize].set(Value::Number((first + at) as f64), value, &self.strings)?;
        }
        Ok(())
    }

    /// Calls a function from the script. A library function runs at once; for a Lua function, only the frame
    /// is pushed.
    #[inline(always)]
    fn call_from(&mut self, host: &mut dyn Host, at: usize, count: u16, wanted: u16) -> Result<Then> {
        let count = if count == ALL { self.top - at - 1 } else { usize::from(count) };
        let mut arguments = Arguments { at, count };
        let running = self.frames.len() - 1;
        self.frames[running].next = self.next;
        if let Value::Function(function) = self.callable(&mut arguments)? {
            self.enter(function, arguments, wanted, false)?;
            return Ok(Then::Frame);
        }
        self.call_library_from(host, arguments, wanted)
    }

    #[inline(always)]
    fn call_library_from(&mut self, host: &mut dyn Host, arguments: Arguments, wanted: u16) -> Result<Then> {
        let at = arguments.at;
        match self.call_library(host, arguments) {
            Ok(results) => self.settle(at, results, wanted)?,
            Err(fail) => {
                if let Fail::Yielded = fail {
                    self.pending = (at, wanted);
                }
                return Err(fail);
            }
        }
        Ok(Then::Next)
    }

    /// Replaces the running function by another function. Returns false if a library function was called
    /// instead.
    fn tail_call(&mut self, host: &mut dyn Host, frame: &Frame, at: usize, count: u16) -> Result<bool> {
        let given = if count == ALL { self.top - at - 1 } else { usize::from(count) };
        let mut arguments = Arguments { at, count: given };
        let Value::Function(function) = self.callable(&mut arguments)? else {
            if self.edition.is_exact() {
                let running = self.frames.len() - 1;
                self.frames[running].next = self.next;
                self.call_library_from(host, arguments, ALL)?;
            } else {
                // In `Edition::First`, `__call` loses an argument here, and the replay of existing log
                // entries depends on that.
                self.call_from(host, at, count, ALL)?;
            }
            return Ok(false);
        };
        self.move_values(at, frame.at, arguments.count + 1)?;
        self.frames.pop();
        let arguments = Arguments { at: frame.at, ..arguments };
        self.enter(function, arguments, frame.wanted, frame.is_entry)?;
        Ok(true)
    }

    fn leave(&mut self, frame: &Frame, from: usize, count: usize) -> Result<Then> {
        self.move_values(from, frame.at, count)?;
        self.frames.pop();
        if frame.is_entry {
            return Ok(Then::Done(count));
        }
        self.settle(frame.at, count, frame.wanted)?;
        Ok(Then::Frame)
    }

    fn begin_for(&mut self, first: usize) -> Result<()> {
        for (at, name) in [(0, "initial"), (1, "limit"), (2, "step")] {
            let Some(number) = self.to_number(self.stack[first + at])? else {
                let name = if name == "initial" { "initial value" } else { name };
                return self.raise(&format!("'for' {name} must be a number"));
            };
            self.stack[first + at] = Value::Number(number);
        }
        if let [Value::Number(index), _, Value::Number(step)] = self.stack[first..first + 3] {
            self.stack[first] = Value::Number(index - step);
        }
        Ok(())
    }
}
