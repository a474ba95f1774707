//! Calls of functions, and coroutines.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use super::{Closure, Fail, Frame, Host, Machine, Result, Thread, ThreadState};
use crate::opcode::{ALL, Capture};
use crate::value::{VALUE_BYTES, Value};

/// The deepest nesting of calls of Lua functions.
const CALLS_MAX: usize = 19_998;
/// The deepest nesting of library functions that call other functions.
const DEPTH_MAX: u32 = 180;
/// The steps that are charged for a call.
const CALL_STEPS: u64 = 10;
/// The number of spare stack slots that a library function may use without calling `reserve`.
const MARGIN: usize = 16;

/// The stack index of a called function, and the number of arguments that follow it. The results begin at
/// that index, too.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arguments {
    pub(crate) at: usize,
    pub(crate) count: usize,
}

impl Machine {
    /// Grows the stack to at least `length` values.
    pub(crate) fn reserve(&mut self, length: usize) -> Result<()> {
        self.used = self.used.max(length);
        if length > self.stack.len() {
            let longer = length.next_power_of_two();
            self.charge(0, ((longer - self.stack.len()) * VALUE_BYTES) as u64)?;
            self.stack.resize(longer, Value::Nil);
        }
        Ok(())
    }

    pub(crate) fn argument(&self, arguments: Arguments, number: usize) -> Value {
        if number <= arguments.count { self.stack[arguments.at + number] } else { Value::Nil }
    }

    pub(crate) fn set_argument(&mut self, arguments: Arguments, number: usize, value: Value) {
        self.stack[arguments.at + number] = value;
    }

    /// Returns these values from a library function.
    pub(crate) fn give(&mut self, arguments: Arguments, values: &[Value]) -> Result<usize> {
        self.reserve(arguments.at + values.len() + MARGIN)?;
        self.charge_for_values(values.len())?;
        self.stack[arguments.at..arguments.at + values.len()].copy_from_slice(values);
        Ok(values.len())
    }

    /// Pushes the call frame for a Lua function.
    pub(super) fn enter(
        &mut self,
        function: u32,
        Arguments { at, count }: Arguments,
        wanted: u16,
        is_entry: bool,
    ) -> Result<()> {
        if self.frames.len() >= CALLS_MAX {
            return self.raise("stack overflow");
        }
        self.charge(CALL_STEPS, 0)?;
        let closure = &self.closures[function as usize];
        let prototype = &self.chunks[closure.chunk as usize].program.functions[closure.prototype as usize];
        let parameters = usize::from(prototype.parameters);
        let takes_others = prototype.takes_others;
        let base = if takes_others { at + 1 + count } else { at + 1 };
        let length = base + usize::from(prototype.registers) + MARGIN;
        self.reserve(length)?;
        let given = count.min(parameters);
        if takes_others {
            self.move_values(at + 1, base, given)?;
        }
        self.clear_values(base + given, base + parameters)?;
        let others = if takes_others { count - given } else { 0 };
        self.frames.push(Frame { function, at, base, next: 0, wanted, others, is_entry });
        Ok(())
    }

    /// Adjusts `count` results at this stack index to the wanted number, padding with `nil`.
    #[inline]
    pub(super) fn settle(&mut self, at: usize, count: usize, wanted: u16) -> Result<()> {
        if wanted == ALL {
            self.top = at + count;
        } else if count < usize::from(wanted) {
            let end = at + usize::from(wanted);
            self.reserve(end + MARGIN)?;
            self.clear_values(at + count, end)?;
        }
        Ok(())
    }

    /// Lets a library function call the value at the stack index `at`, with `count` arguments. Returns the
    /// number of results, which begin at `at`.
    pub(crate) fn call(&mut self, host: &mut dyn Host, at: usize, count: usize) -> Result<usize> {
        if self.depth >= DEPTH_MAX {
            return self.raise("C stack overflow");
        }
        self.charge(CALL_STEPS, 0)?;
        let (next, is_direct) = (self.next, self.is_direct);
        self.depth += 1;
        let result = self.call_value(host, Arguments { at, count });
        self.depth -= 1;
        (self.next, self.is_direct) = (next, is_direct);
        result
    }

    fn call_value(&mut self, host: &mut dyn Host, mut arguments: Arguments) -> Result<usize> {
        if let Value::Function(function) = self.callable(&mut arguments)? {
            self.is_direct = true;
            self.enter(function, arguments, ALL, true)?;
            return self.execute(host);
        }
        self.is_direct = false;
        self.call_library(host, arguments)
    }

    /// The function that a call runs. The metamethod `__call` can make any value callable.
    pub(super) fn callable(&mut self, arguments: &mut Arguments) -> Result<Value> {
        let Arguments { at, count } = *arguments;
        let value = self.stack[at];
        if matches!(value, Value::Function(_) | Value::Native(_) | Value::Bound(_)) {
            return Ok(value);
        }
        let function = self.metamethod(value, self.libraries.events.call)?;
        if !matches!(function, Value::Function(_) | Value::Native(_) | Value::Bound(_)) {
            return self.wrong_call(value, at);
        }
        self.reserve(at + count + 2 + MARGIN)?;
        self.move_values(at, at + 1, count + 1)?;
        self.stack[at] = function;
        arguments.count += 1;
        Ok(function)
    }

    /// Calls a function with these arguments, and returns its first result. Uses the stack above all
    /// registers.
    pub(crate) fn call_with(
        &mut self,
        host: &mut dyn Host,
        function: Value,
        arguments: &[Value],
    ) -> Result<Value> {
        let at = self.free_place();
        self.reserve(at + arguments.len() + 1 + MARGIN)?;
        self.stack[at] = function;
        self.stack[at + 1..=at + arguments.len()].copy_from_slice(arguments);
        let results = self.call(host, at, arguments.len())?;
        Ok(if results == 0 { Value::Nil } else { self.stack[at] })
    }

    /// A stack index above everything that the current Lua function uses.
    fn free_place(&self) -> usize {
        let Some(frame) = self.frames.last() else { return 1 };
        let closure = &self.closures[frame.function as usize];
        let prototype = &self.chunks[closure.chunk as usize].program.functions[closure.prototype as usize];
        (frame.base + usize::from(prototype.registers) + MARGIN).max(self.top)
    }

    /// Creates a closure: a function of the source with the variables that it captures.
    pub(super) fn close(&mut self, frame: &Frame, number: u32) -> Result<Value> {
        let outer = &self.closures[frame.function as usize];
        let (chunk, outer_cells) = (outer.chunk, outer.cells as usize);
        let captures = &self.chunks[chunk as usize].program.functions[number as usize].captures;
        let first = self.captures.len();
        for capture in captures {
            let cell = match *capture {
                Capture::Outer(number) => self.captures[outer_cells + usize::from(number)],
                Capture::Register(register) => match self.stack[frame.base + usize::from(register)] {
                    Value::Cell(cell) => cell,
                    _ => unreachable!("captured variables are in cells"),
                },
            };
            self.captures.push(cell);
        }
        let bytes = 32 + 4 * (self.captures.len() - first) as u64;
        self.closures.push(Closure { chunk, prototype: number, cells: first as u32 });
        self.charge(1, bytes)?;
        Ok(Value::Function(self.closures.len() as u32 - 1))
    }

    // --- coroutines ---

    pub(crate) fn new_thread(&mut self, function: Value) -> Result<u32> {
        self.charge(4, 64 * VALUE_BYTES as u64)?;
        let stack = [&[function][..], &[Value::Nil; 63]].concat();
        self.threads.push(Thread { stack, ..Thread::default() });
        Ok(self.threads.len() as u32 - 1)
    }

    /// The result of `coroutine.status`: `suspended`, `running`, `normal` or `dead`.
    pub(crate) fn thread_state(&self, thread: u32) -> &'static str {
        match self.threads[thread as usize].state {
            ThreadState::Suspended => "suspended",
            ThreadState::Running => "running",
            ThreadState::Normal => "normal",
            ThreadState::Dead => "dead",
        }
    }

    pub(crate) fn running_thread(&self) -> Option<u32> {
        self.running
    }

    /// Exchanges the running stack with the stack of a coroutine.
    fn switch(&mut self, thread: u32) {
        let thread = &mut self.threads[thread as usize];
        std::mem::swap(&mut self.stack, &mut thread.stack);
        std::mem::swap(&mut self.frames, &mut thread.frames);
    }

    /// Resumes a coroutine. Returns whether it ran without an error. Its values, or the error, are then in
    /// [`Machine::transfer`].
    pub(crate) fn resume(&mut self, host: &mut dyn Host, thread: u32, values: &[Value]) -> Result<bool> {
        let state = self.threads[thread as usize].state;
        if state != ThreadState::Suspended || self.depth >= DEPTH_MAX {
            let text = match state {
                ThreadState::Suspended => "C stack overflow".to_owned(),
                ThreadState::Running | ThreadState::Normal | ThreadState::Dead => {
                    format!("cannot resume {} coroutine", self.thread_state(thread))
                        .replace("normal", "non-suspended")
                }
            };
            self.transfer = vec![self.text(text.as_bytes())?];
            return Ok(false);
        }
        let before = (self.next, self.is_direct, self.running, self.thread_depth, self.pending, self.top);
        if let Some(outer) = self.running {
            self.threads[outer as usize].state = ThreadState::Normal;
        }
        self.threads[thread as usize].state = ThreadState::Running;
        self.switch(thread);
        self.depth += 1;
        (self.running, self.thread_depth) = (Some(thread), self.depth);
        let result = self.run_thread(host, thread, values);
        self.depth -= 1;
        self.switch(thread);
        self.threads[thread as usize].pending = self.pending;
        (self.next, self.is_direct, self.running, self.thread_depth, self.pending, self.top) = before;
        if let Some(outer) = self.running {
            self.threads[outer as usize].state = ThreadState::Running;
        }
        self.threads[thread as usize].state = match &result {
            Err(Fail::Yielded) => ThreadState::Suspended,
            Ok(_) | Err(Fail::Raised(_) | Fail::Stopped(_)) => ThreadState::Dead,
        };
        match result {
            Ok(()) | Err(Fail::Yielded) => Ok(true),
            Err(Fail::Raised(error)) => {
                self.error_line = None;
                self.transfer = vec![error];
                Ok(false)
            }
            Err(stopped @ Fail::Stopped(_)) => Err(stopped),
        }
    }

    fn run_thread(&mut self, host: &mut dyn Host, thread: u32, values: &[Value]) -> Result<()> {
        let results = if self.frames.is_empty() {
            self.reserve(values.len() + 1 + MARGIN)?;
            self.stack[1..=values.len()].copy_from_slice(values);
            self.call_value(host, Arguments { at: 0, count: values.len() })?
        } else {
            let (at, wanted) = self.threads[thread as usize].pending;
            self.reserve(at + values.len() + MARGIN)?;
            self.stack[at..at + values.len()].copy_from_slice(values);
            self.settle(at, values.len(), wanted)?;
            self.is_direct = true;
            self.execute(host)?
        };
        self.charge_for_values(results)?;
        self.transfer = self.stack[..results].to_vec();
        Ok(())
    }

    /// Implements `coroutine.yield`.
    pub(crate) fn yield_values(&mut self, arguments: Arguments) -> Result<usize> {
        if self.running.is_none() || self.depth != self.thread_depth || !self.is_direct {
            return self.raise("attempt to yield across metamethod/C-call boundary");
        }
        self.charge_for_values(arguments.count)?;
        self.transfer = self.stack[arguments.at + 1..=arguments.at + arguments.count].to_vec();
        Err(Fail::Yielded)
    }
}
