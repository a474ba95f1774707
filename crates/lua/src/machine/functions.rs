//! Libraries of functions (`FCALL`). Each call first runs the text of the library, which registers the
//! functions, and then calls one function. So no state survives from one call to the next.

use std::sync::Arc;

use super::{Budget, ChunkName, Host, Left, Machine, Outcome, Reply, Result, Stopped};
use crate::library;
use crate::opcode::Program;
use crate::value::{Text, Value};

/// The name of a library in error texts.
pub const LIBRARY: &str = "user_function";

/// A function of a library.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Function {
    /// The name, which consists of letters, digits and underscores.
    pub name: Vec<u8>,
    /// The description that the library has given.
    pub description: Option<Vec<u8>>,
    /// The flags, for example `no-writes`.
    pub flags: Vec<&'static str>,
}

/// The host during the loading of a library, when `redis.call` is not available.
struct Nothing;

impl Host for Nothing {
    fn call(&mut self, _: &[&[u8]], _: u8, _: &mut Left) -> std::result::Result<Reply, Stopped> {
        Err(Stopped::Host)
    }

    fn is_allowed(&mut self, _: &[&[u8]]) -> Option<bool> {
        None
    }
}

impl Machine {
    /// Runs the text of a library, and returns its functions.
    ///
    /// # Errors
    /// The outcome, if the text has raised an error or was stopped.
    pub fn functions(
        &mut self,
        program: &Arc<Program>,
        budget: Budget,
    ) -> std::result::Result<Vec<Function>, Outcome> {
        self.begin(program, budget, 0);
        let result = self.load_library(program);
        let functions = self.registered.iter().map(|(function, _)| function.clone()).collect();
        let outcome = self.outcome(result.map(|()| Value::Nil));
        self.forget();
        if let Outcome::Reply(_) = outcome { Ok(functions) } else { Err(outcome) }
    }

    /// Calls a function of a library. The other arguments are as for [`Machine::run`].
    pub fn run_function(
        &mut self,
        (program, name): (&Arc<Program>, &[u8]),
        host: &mut dyn Host,
        (keys, arguments): (&[&[u8]], &[&[u8]]),
        seed: u64,
        budget: Budget,
    ) -> Outcome {
        self.begin(program, budget, seed);
        let result = self.call_function((program, name), host, [keys, arguments]);
        let outcome = self.outcome(result);
        self.forget();
        outcome
    }

    fn begin(&mut self, program: &Program, budget: Budget, seed: u64) {
        self.set_budget(budget, program);
        self.random = library::random_from(seed);
        for name in [self.libraries.keys, self.libraries.arguments] {
            self.set_global(name, Value::Nil);
        }
    }

    /// Sets a global variable. The name must exist already, so that the order of the globals does not change.
    fn set_global(&mut self, name: Text, value: Value) {
        // This must work even with an exhausted budget, so that the next script finds the globals as they
        // were.
        let left = self.strings.data_budget.left();
        self.strings.data_budget.set(Left { data_budget: u64::MAX, ..left });
        let globals = self.libraries.globals as usize;
        self.tables[globals].set(Value::Text(name), value, &self.strings).expect("there is a budget");
        self.strings.data_budget.set(left);
    }

    fn load_library(&mut self, program: &Arc<Program>) -> Result<()> {
        let main = self.load(Arc::clone(program), ChunkName::Known(LIBRARY))?;
        self.stack[0] = main;
        let (name, redis, loading) = self.libraries.redis;
        self.set_global(name, Value::Table(loading));
        let result = self.call(&mut Nothing, 0, 0);
        self.set_global(name, Value::Table(redis));
        result.map(|_| ())
    }

    fn call_function(
        &mut self,
        (program, name): (&Arc<Program>, &[u8]),
        host: &mut dyn Host,
        lists: [&[&[u8]]; 2],
    ) -> Result<Value> {
        self.load_library(program)?;
        let found = self.registered.iter().find(|(function, _)| function.name == name);
        let Some((_, callback)) = found else { return self.raise("the library has no such function") };
        self.stack[0] = *callback;
        for (place, words) in (1..).zip(lists) {
            self.stack[place] = self.list_of(words)?;
        }
        let results = self.call(host, 0, 2)?;
        Ok(if results == 0 { Value::Nil } else { self.stack[0] })
    }

    /// Registers a function of a library. `false` if the name is taken.
    pub(crate) fn register(&mut self, function: Function, callback: Value) -> bool {
        let is_new = self.registered_names.insert(function.name.clone());
        if is_new {
            self.registered.push((function, callback));
        }
        is_new
    }
}
