//! The virtual machine that runs scripts, and its budget.
//!
//! **The charges here and in `machine/` are part of the log format**, because they decide whether a script is
//! stopped and undone. Change them only for a new edition (a version of the interpreter's behaviour).
//!
//! Instructions are charged in *steps*. Access to strings and tables is charged in *cost units*. A *library
//! function* is a built-in function, such as `string.format`.

mod calls;
mod execute;
mod functions;
mod names;
mod numeric_loop;
mod operators;
mod replies;

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::constants::Charge;
use crate::edition::Edition;
use crate::library::{self, Libraries};
use crate::opcode::Program;
use crate::strings::{Mark, Strings, grow};
use crate::table::{Cost, Table};
use crate::value::{Text, Value};
pub(crate) use calls::Arguments;
pub use functions::{Function, LIBRARY};
pub use replies::Reply;

/// The interface through which a script runs commands.
pub trait Host {
    /// Runs a command, and subtracts its cost from `left`. `protocol` is the version of the protocol whose
    /// replies the script wants.
    ///
    /// # Errors
    /// If the script must end. The script cannot catch this error.
    fn call(&mut self, words: &[&[u8]], protocol: u8, left: &mut Left)
    -> std::result::Result<Reply, Stopped>;

    /// Whether the user of the script may run this command; `None` if there is no such command.
    fn is_allowed(&mut self, words: &[&[u8]]) -> Option<bool>;
}

/// Why a script was stopped. Everything that it has changed must be undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stopped {
    /// The script has used all [`Budget::steps`].
    Steps,
    /// The script has used all [`Budget::bytes`].
    Bytes,
    /// The script has used all of [`Budget::data_budget`], and further access to strings and tables has used
    /// up its steps.
    DataBudget,
    /// The host has refused to run a command, and keeps the reason itself.
    Host,
}

/// The limits for the work and memory of a script.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// Instructions, and the work of library functions in the same unit: a few nanoseconds.
    pub steps: u64,
    /// The sum of all bytes that the script allocates; at most 1 GiB.
    pub bytes: u64,
    /// Free cost units for access to strings and tables that the steps do not cover. Most scripts need hardly
    /// any. A unit is about ten nanoseconds, and each unit beyond this number costs a step. `u64::MAX` at the
    /// lower format levels, at which such work has no limit.
    pub data_budget: u64,
}

/// The unused part of a script's budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Left {
    /// The rest of [`Budget::steps`].
    pub steps: u64,
    /// The rest of [`Budget::data_budget`].
    pub data_budget: u64,
}

/// How a script has ended.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The script has returned this reply.
    Reply(Reply),
    /// The script has raised an error. Its changes stay.
    Error {
        /// The text of the error, with its class, for example `ERR`.
        text: Vec<u8>,
        /// The line of the script.
        line: u32,
    },
    /// A limit or the host has stopped the script. Its changes must be undone.
    Stopped(Stopped),
}

pub(crate) enum Fail {
    /// An error that `pcall` can catch.
    Raised(Value),
    Stopped(Stopped),
    /// `coroutine.yield`: the values are in [`Machine::transfer`].
    Yielded,
}

pub(crate) type Result<T> = std::result::Result<T, Fail>;

impl Fail {
    /// Why the script was stopped. Must be called only for a failure that the script cannot catch.
    fn reason(self) -> Stopped {
        match self {
            Self::Stopped(why) => why,
            Self::Raised(_) | Self::Yielded => unreachable!("only coroutines yield, and errors were caught"),
        }
    }
}

const BYTES_MAX: u64 = 1 << 30;
/// Cost units for allocating a string, besides the steps.
const TEXT_COST: u64 = 3;
/// The number of stack values that are copied for one cost unit.
const VALUES_PER_COST_UNIT: usize = 16;

/// A loaded program: the script itself, or a text that the script has loaded.
struct Chunk {
    program: Arc<Program>,
    /// The index of its first constant.
    constants: usize,
    name: ChunkName,
}

/// The name of a chunk in error messages. It is formatted only when there is an error.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ChunkName {
    Known(&'static str),
    /// A name that the script has chosen.
    Given(Text),
    /// The chunk is named after the beginning of this source text.
    Source(Text),
}

struct Closure {
    chunk: u32,
    prototype: u32,
    /// The index of the first captured cell.
    cells: u32,
}

/// A closure of a library function, with the values that are bound to it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bound {
    pub(crate) function: u16,
    pub(crate) values: [Value; 3],
}

#[derive(Clone, Copy, Debug)]
struct Frame {
    function: u32,
    /// The stack index of the function, and later of its results.
    at: usize,
    /// The first register.
    base: usize,
    /// The next instruction.
    next: usize,
    wanted: u16,
    /// The number of arguments besides the parameters (`...`). They lie before the registers.
    others: usize,
    /// A library function has called this function.
    is_entry: bool,
}

/// A coroutine, with its stack while it is not running.
#[derive(Default)]
struct Thread {
    stack: Vec<Value>,
    frames: Vec<Frame>,
    state: ThreadState,
    /// The stack index for the results of its `coroutine.yield`, and how many are wanted.
    pending: (usize, u16),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ThreadState {
    #[default]
    Suspended,
    Running,
    /// The coroutine has resumed another coroutine.
    Normal,
    Dead,
}

/// The sizes of the string and table storage before the first script. The machine returns to them after each
/// script.
#[derive(Clone, Copy, Default)]
struct Base {
    strings: Mark,
    tables: usize,
}

/// Runs scripts, one after the other. A script leaves no state behind for the next script.
pub struct Machine {
    stack: Vec<Value>,
    /// The stack from this index on is unchanged since the last script ended.
    used: usize,
    /// The end of the last list of values whose length is only known at run time, such as `...`.
    top: usize,
    frames: Vec<Frame>,
    /// How many library functions are in the middle of calling another function.
    depth: u32,
    /// The instruction after the current one.
    next: usize,
    /// Whether the script itself has called the library function that runs.
    is_direct: bool,
    pub(crate) strings: Strings,
    pub(crate) tables: Vec<Table>,
    closures: Vec<Closure>,
    captures: Vec<u32>,
    cells: Vec<Value>,
    pub(crate) bound: Vec<Bound>,
    threads: Vec<Thread>,
    running: Option<u32>,
    /// The value of `depth` when the running coroutine was resumed.
    thread_depth: u32,
    transfer: Vec<Value>,
    /// The value of `Thread::pending` for the running coroutine.
    pending: (usize, u16),
    chunks: Vec<Chunk>,
    constants: Vec<Value>,
    budget: Budget,
    /// The edition of the program that is running.
    pub(crate) edition: Edition,
    /// The line in which the current error was raised.
    error_line: Option<u32>,
    pub(crate) libraries: Libraries,
    /// The version of the protocol whose replies `redis.call` returns.
    pub(crate) protocol: u8,
    pub(crate) random: u64,
    /// The functions that the text of a library has registered, with their callbacks.
    registered: Vec<(Function, Value)>,
    registered_names: BTreeSet<Vec<u8>>,
    base: Base,
}

impl Default for Machine {
    fn default() -> Self {
        Self::new()
    }
}

impl Machine {
    /// A machine with all libraries loaded.
    pub fn new() -> Self {
        let mut machine = Self {
            stack: vec![Value::Nil; 256],
            used: 0,
            top: 0,
            frames: Vec::new(),
            depth: 0,
            next: 0,
            is_direct: true,
            strings: Strings::default(),
            tables: Vec::new(),
            closures: Vec::new(),
            captures: Vec::new(),
            cells: Vec::new(),
            bound: Vec::new(),
            threads: Vec::new(),
            running: None,
            thread_depth: 0,
            transfer: Vec::new(),
            pending: (0, 0),
            chunks: Vec::new(),
            constants: Vec::new(),
            budget: Budget { steps: u64::MAX, bytes: BYTES_MAX, data_budget: u64::MAX },
            edition: Edition::default(),
            error_line: None,
            libraries: Libraries::default(),
            protocol: 2,
            random: library::FIRST_RANDOM,
            registered: Vec::new(),
            registered_names: BTreeSet::new(),
            base: Base::default(),
        };
        machine.load_libraries();
        machine.base = Base { strings: machine.strings.mark(), tables: machine.tables.len() };
        machine
    }

    /// Runs a script. `seed` determines what `math.random` returns.
    pub fn run(
        &mut self,
        program: &Arc<Program>,
        host: &mut dyn Host,
        (keys, arguments): (&[&[u8]], &[&[u8]]),
        seed: u64,
        budget: Budget,
    ) -> Outcome {
        self.set_budget(budget, program);
        self.random = library::random_from(seed);
        let result = self.start(program, host, keys, arguments);
        let outcome = self.outcome(result);
        self.forget();
        outcome
    }

    fn set_budget(&mut self, budget: Budget, program: &Program) {
        self.budget = Budget { bytes: budget.bytes.min(BYTES_MAX), ..budget };
        if std::mem::replace(&mut self.edition, program.edition) != program.edition {
            self.strings.data_budget.set(Left { steps: u64::MAX, data_budget: u64::MAX });
            self.set_version();
        }
        self.strings.data_budget.set(Left { steps: budget.steps, data_budget: budget.data_budget });
    }

    /// The part of its budget that the last script has not used.
    pub fn left(&self) -> Left {
        self.strings.data_budget.left()
    }

    fn start(
        &mut self,
        program: &Arc<Program>,
        host: &mut dyn Host,
        keys: &[&[u8]],
        arguments: &[&[u8]],
    ) -> Result<Value> {
        let main = self.load(Arc::clone(program), ChunkName::Known("user_script"))?;
        for (name, words) in [(self.libraries.keys, keys), (self.libraries.arguments, arguments)] {
            let list = self.list_of(words)?;
            let globals = &mut self.tables[self.libraries.globals as usize];
            globals.set(Value::Text(name), list, &self.strings)?;
        }
        self.stack[0] = main;
        let results = self.call(host, 0, 0)?;
        Ok(if results == 0 { Value::Nil } else { self.stack[0] })
    }

    fn list_of(&mut self, words: &[&[u8]]) -> Result<Value> {
        let list = self.new_table(words.len(), 0)?;
        for (word, index) in words.iter().zip(1..) {
            let word = self.text(word)?;
            self.tables[list as usize].set(Value::Number(f64::from(index)), word, &self.strings)?;
        }
        Ok(Value::Table(list))
    }

    /// Forgets everything that the script has created.
    fn forget(&mut self) {
        self.strings.truncate(self.base.strings);
        self.tables.truncate(self.base.tables);
        self.tables.shrink_to(1 << 10);
        self.stack.resize(256, Value::Nil);
        // At least four values are cleared, because the main function and its arguments are there.
        let used = std::mem::take(&mut self.used).clamp(4, 256);
        self.stack[..used].fill(Value::Nil);
        self.stack.shrink_to(1 << 12);
        self.frames.clear();
        self.frames.shrink_to(1 << 8);
        self.closures.clear();
        self.captures.clear();
        self.cells.clear();
        self.cells.shrink_to(1 << 10);
        self.bound.clear();
        self.threads.clear();
        self.transfer.clear();
        self.chunks.clear();
        self.constants.clear();
        self.constants.shrink_to(1 << 10);
        (self.depth, self.running, self.thread_depth) = (0, None, 0);
        (self.error_line, self.is_direct, self.protocol) = (None, true, 2);
        self.registered.clear();
        self.registered_names.clear();
    }

    /// Loads a program, and returns its main function.
    pub(crate) fn load(&mut self, program: Arc<Program>, name: ChunkName) -> Result<Value> {
        let constants = self.constants.len();
        let all = program.constants.charge();
        if self.has_budget_for(all) {
            self.charge_constants(all)?;
        } else {
            // The first string that exceeds a limit decides why the script is stopped.
            program.constants.charges().try_for_each(|charge| self.charge_constants(charge))?;
        }
        program.constants.load(&mut self.strings, &mut self.constants);
        self.chunks.push(Chunk { program, constants, name });
        self.closures.push(Closure { chunk: self.chunks.len() as u32 - 1, prototype: 0, cells: 0 });
        Ok(Value::Function(self.closures.len() as u32 - 1))
    }

    // --- for the libraries ---

    pub(crate) fn stack_value(&self, at: usize) -> Value {
        self.stack[at]
    }

    /// Copies values within the stack. Every such copy must use this function, which charges for it, because
    /// a script can have millions of values.
    #[inline]
    pub(crate) fn move_values(&mut self, from: usize, to: usize, count: usize) -> Result<()> {
        self.charge_for_values(count)?;
        self.stack.copy_within(from..from + count, to);
        Ok(())
    }

    /// Sets a range of the stack to `nil`.
    #[inline]
    fn clear_values(&mut self, from: usize, to: usize) -> Result<()> {
        self.charge_for_values(to - from)?;
        self.stack[from..to].fill(Value::Nil);
        Ok(())
    }

    #[inline]
    fn charge_for_values(&mut self, count: usize) -> Result<()> {
        Ok(self.strings.data_budget.burn((count / VALUES_PER_COST_UNIT) as u64)?)
    }

    pub(crate) fn is_direct(&self) -> bool {
        self.is_direct
    }

    /// The depth of the call stack, for [`Machine::drop_frames`].
    pub(crate) fn frames(&self) -> usize {
        self.frames.len()
    }

    /// Drops the call frames that an error has left.
    pub(crate) fn drop_frames(&mut self, count: usize) {
        self.frames.truncate(count);
    }

    /// Forgets the line of an error that was caught.
    pub(crate) fn clear_error(&mut self) {
        self.error_line = None;
    }

    pub(crate) fn take_transfer(&mut self) -> Vec<Value> {
        std::mem::take(&mut self.transfer)
    }

    pub(crate) fn set_left(&mut self, left: Left) {
        self.strings.data_budget.set(left);
    }

    /// Charges cost units for work that the steps do not cover.
    #[inline]
    pub(crate) fn burn(&self, data_budget: u64) -> Result<()> {
        Ok(self.strings.data_budget.burn(data_budget)?)
    }

    /// Charges for memory that is free at the lower format levels.
    pub(crate) fn charge_exact(&mut self, bytes: usize) -> Result<()> {
        if self.budget.data_budget == u64::MAX { Ok(()) } else { self.charge(0, bytes as u64) }
    }

    /// Checks that the budget has room for a temporary allocation, without charging it. The lower format
    /// levels have no such check.
    pub(crate) fn lend(&mut self, bytes: usize) -> Result<()> {
        if self.budget.data_budget != u64::MAX && bytes as u64 > self.budget.bytes {
            return Err(self.exhausted(false));
        }
        Ok(())
    }

    // --- the budget ---

    /// Charges steps and bytes, before they are used.
    #[inline]
    pub(crate) fn charge(&mut self, steps: u64, bytes: u64) -> Result<()> {
        if bytes > self.budget.bytes || !self.strings.data_budget.take_steps(steps) {
            return Err(self.exhausted(bytes <= self.budget.bytes));
        }
        self.budget.bytes -= bytes;
        Ok(())
    }

    fn has_budget_for(&self, Charge { steps, bytes, cost_units }: Charge) -> bool {
        let left = self.left();
        bytes <= self.budget.bytes && steps + cost_units.saturating_sub(left.data_budget) <= left.steps
    }

    fn charge_constants(&mut self, Charge { steps, bytes, cost_units }: Charge) -> Result<()> {
        self.charge(steps, bytes)?;
        self.burn(cost_units)
    }

    #[cold]
    fn exhausted(&mut self, by_steps: bool) -> Fail {
        self.strings.data_budget.set(Left { steps: 0, ..self.left() });
        Fail::Stopped(if by_steps { Stopped::Steps } else { Stopped::Bytes })
    }

    pub(crate) fn charge_table(&mut self, Cost { moved, bytes }: Cost) -> Result<()> {
        if moved > 0 { self.charge(4 * moved, bytes) } else { Ok(()) }
    }

    // --- new values ---

    pub(crate) fn text(&mut self, text: &[u8]) -> Result<Value> {
        self.charge(text.len() as u64 / 64, text.len() as u64 + 16)?;
        self.burn(TEXT_COST)?;
        Ok(Value::Text(self.strings.add(text)?))
    }

    pub(crate) fn new_table(&mut self, array: usize, others: usize) -> Result<u32> {
        self.charge(10 + (array + others) as u64 / 4, 96 + 16 * array as u64 + 80 * others as u64)?;
        grow(&mut self.tables, 1);
        self.tables.push(Table::with_room(array, others));
        Ok(self.tables.len() as u32 - 1)
    }

    // --- tables without metatables ---

    /// Hashes a string before it is used as a key. Long strings are charged for that.
    #[inline]
    pub(crate) fn prepare(&mut self, key: Value) -> Result<()> {
        if let Value::Text(text) = key
            && !self.strings.is_hashed(text)
        {
            self.charge(self.strings.length(text) as u64 / 4, 0)?;
            self.strings.hash(text)?;
        }
        Ok(())
    }

    pub(crate) fn raw_get(&mut self, table: u32, key: Value) -> Result<Value> {
        self.prepare(key)?;
        Ok(self.tables[table as usize].get(key, &self.strings)?)
    }

    pub(crate) fn raw_set(&mut self, table: u32, key: Value, value: Value) -> Result<()> {
        if self.tables[table as usize].is_frozen {
            return self.raise("Attempt to modify a readonly table");
        }
        if key.is_nil() {
            return self.raise("table index is nil");
        }
        if matches!(key, Value::Number(number) if number.is_nan()) {
            return self.raise("table index is NaN");
        }
        self.prepare(key)?;
        let cost = self.tables[table as usize].set(key, value, &self.strings)?;
        self.charge_table(cost)
    }

    pub(crate) fn set_field(&mut self, table: u32, name: &[u8], value: Value) -> Result<()> {
        let name = self.text(name)?;
        self.raw_set(table, name, value)
    }

    pub(crate) fn field(&mut self, table: u32, name: Text) -> Result<Value> {
        self.strings.hash(name)?;
        Ok(self.tables[table as usize].get(Value::Text(name), &self.strings)?)
    }
}
