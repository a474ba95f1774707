//! The library functions that scripts can call. Each function charges for its work and its bytes before it
//! does anything large.
//!
//! **These charges are part of the log format**, because they decide whether a script is stopped and undone.
//! Change them only for a new edition (a version of the interpreter's behaviour).

mod base;
mod bits;
mod format;
mod functions;
mod json;
mod math;
mod msgpack;
mod pack;
mod pattern;
mod redis;
mod strings;
mod tables;

use crate::edition::Edition;
use crate::machine::{Arguments, Host, Machine, Result};
use crate::value::{Text, Value, to_integer};
pub use functions::FLAGS;
pub(crate) use math::{FIRST_RANDOM, random_from};

/// A library function. It leaves its results on the stack, from the stack index of the function on, and
/// returns their number.
pub(crate) type Function = fn(&mut Machine, &mut dyn Host, Arguments) -> Result<usize>;
/// A call is charged one unit of the script's data budget for this many arguments. Arguments are charged
/// because many functions look at all of them.
const ARGUMENTS_PER_COST_UNIT: usize = 8;
/// The cost units for finding a global variable by its other name.
const ALIAS_COST: u64 = 2;
/// The message of `expect` during setup, when no script runs and so no budget applies.
const FREE: &str = "no script runs";
type Row = (&'static str, &'static str, Function);

const LIBRARIES: [&[Row]; 10] = [
    base::FUNCTIONS,
    strings::FUNCTIONS,
    tables::FUNCTIONS,
    math::FUNCTIONS,
    json::FUNCTIONS,
    msgpack::FUNCTIONS,
    pack::FUNCTIONS,
    bits::FUNCTIONS,
    redis::FUNCTIONS,
    base::COROUTINES,
];

/// The names of metamethods.
#[derive(Clone, Copy)]
pub(crate) struct Events {
    pub(crate) add: Text,
    pub(crate) subtract: Text,
    pub(crate) multiply: Text,
    pub(crate) divide: Text,
    pub(crate) modulo: Text,
    pub(crate) power: Text,
    pub(crate) negate: Text,
    pub(crate) concat: Text,
    pub(crate) equal: Text,
    pub(crate) less: Text,
    pub(crate) less_equal: Text,
    pub(crate) index: Text,
    pub(crate) new_index: Text,
    pub(crate) call: Text,
    pub(crate) to_string: Text,
    pub(crate) metatable: Text,
}

/// The field names that mark a Lua table as a certain kind of reply, such as `ok` in `{ok = "fine"}`.
#[derive(Clone, Copy)]
pub(crate) struct ReplyNames {
    pub(crate) status: Text,
    pub(crate) double: Text,
    pub(crate) map: Text,
    pub(crate) set: Text,
    pub(crate) big_number: Text,
    /// The field `verbatim_string`, a table with the fields `string` and `format`.
    pub(crate) verbatim: Text,
    pub(crate) string: Text,
    pub(crate) format: Text,
}

/// Values that exist before each script.
pub(crate) struct Libraries {
    functions: Vec<Function>,
    pub(crate) globals: u32,
    pub(crate) string_metatable: u32,
    /// The name `redis`, its table, and the table that replaces it while `FUNCTION LOAD` runs the code of a
    /// library.
    pub(crate) redis: (Text, u32, u32),
    pub(crate) keys: Text,
    pub(crate) arguments: Text,
    pub(crate) error: Text,
    pub(crate) reply_names: ReplyNames,
    pub(crate) events: Events,
    /// The names `REDIS_VERSION` and `REDIS_VERSION_NUM`, and the texts of [`redis::VERSIONS`].
    version_names: [Text; 2],
    versions: [Text; 2],
}

impl Default for Libraries {
    /// Placeholder values, which [`Machine::load_libraries`] replaces.
    fn default() -> Self {
        let text = Text(0);
        let events = Events {
            add: text,
            subtract: text,
            multiply: text,
            divide: text,
            modulo: text,
            power: text,
            negate: text,
            concat: text,
            equal: text,
            less: text,
            less_equal: text,
            index: text,
            new_index: text,
            call: text,
            to_string: text,
            metatable: text,
        };
        let reply_names = ReplyNames {
            status: text,
            double: text,
            map: text,
            set: text,
            big_number: text,
            verbatim: text,
            string: text,
            format: text,
        };
        Self {
            functions: Vec::new(),
            globals: 0,
            string_metatable: 0,
            redis: (text, 0, 0),
            keys: text,
            arguments: text,
            error: text,
            reply_names,
            events,
            version_names: [text; 2],
            versions: [text; 2],
        }
    }
}

impl Machine {
    fn name(&mut self, name: &str) -> Text {
        let text = self.strings.add(name.as_bytes()).expect(FREE);
        self.strings.hash(text).expect(FREE);
        text
    }

    fn library_table(&mut self) -> u32 {
        self.tables.push(crate::table::Table::default());
        self.tables.len() as u32 - 1
    }

    fn set_library(&mut self, table: u32, name: &str, value: Value) {
        let name = self.name(name);
        self.tables[table as usize].set(Value::Text(name), value, &self.strings).expect(FREE);
    }

    fn events(&mut self) -> Events {
        Events {
            add: self.name("__add"),
            subtract: self.name("__sub"),
            multiply: self.name("__mul"),
            divide: self.name("__div"),
            modulo: self.name("__mod"),
            power: self.name("__pow"),
            negate: self.name("__unm"),
            concat: self.name("__concat"),
            equal: self.name("__eq"),
            less: self.name("__lt"),
            less_equal: self.name("__le"),
            index: self.name("__index"),
            new_index: self.name("__newindex"),
            call: self.name("__call"),
            to_string: self.name("__tostring"),
            metatable: self.name("__metatable"),
        }
    }

    fn reply_names(&mut self) -> ReplyNames {
        ReplyNames {
            status: self.name("ok"),
            double: self.name("double"),
            map: self.name("map"),
            set: self.name("set"),
            big_number: self.name("big_number"),
            verbatim: self.name("verbatim_string"),
            string: self.name("string"),
            format: self.name("format"),
        }
    }

    pub(crate) fn load_libraries(&mut self) {
        let (events, reply_names) = (self.events(), self.reply_names());
        let (keys, arguments, error) = (self.name("KEYS"), self.name("ARGV"), self.name("err"));
        let globals = self.library_table();
        let mut names: Vec<(&str, u32)> = vec![("", globals)];
        let mut functions = Vec::new();
        for (library, name, function) in LIBRARIES.iter().flat_map(|rows| rows.iter()) {
            let known = names.iter().find(|(known, _)| known == library).map(|(_, table)| *table);
            let table = known.unwrap_or_else(|| {
                let table = self.library_table();
                names.push((library, table));
                self.set_library(globals, library, Value::Table(table));
                table
            });
            self.set_library(table, name, Value::Native(functions.len() as u16));
            functions.push(*function);
        }
        let table_of = |name: &str| {
            names.iter().find(|(known, _)| *known == name).map(|(_, table)| *table).expect("a library")
        };
        let (string, math, redis, json) =
            (table_of("string"), table_of("math"), table_of("redis"), table_of("cjson"));
        self.set_library(math, "pi", Value::Number(std::f64::consts::PI));
        self.set_library(math, "huge", Value::Number(f64::INFINITY));
        self.set_library(json, "null", Value::Null);
        redis::constants(|name, value| self.set_library(redis, name, Value::Number(value)));
        let versions = redis::VERSIONS.map(|(text, _)| self.name(text));
        self.set_library(redis, "REDIS_VERSION", Value::Text(versions[0]));
        let version_names = ["REDIS_VERSION", "REDIS_VERSION_NUM"].map(|name| self.name(name));
        let version = self.name("Lua 5.1");
        self.set_library(globals, "_VERSION", Value::Text(version));
        self.set_library(globals, "_G", Value::Table(globals));
        for name in [keys, arguments] {
            let globals = &mut self.tables[globals as usize];
            globals.set(Value::Text(name), Value::Bool(false), &self.strings).expect(FREE);
        }
        let string_metatable = self.library_table();
        self.set_library(string_metatable, "__index", Value::Table(string));
        let missing = self.library_table();
        self.set_library(missing, "__index", Value::Native(functions.len() as u16));
        functions.push(base::missing_global);
        self.tables[globals as usize].metatable = Some(missing);
        let loading = self.library_table();
        self.set_library(loading, "register_function", Value::Native(functions.len() as u16));
        functions.push(functions::register);
        let log = redis::FUNCTIONS.iter().find(|(_, name, _)| *name == "log").expect("a function");
        self.set_library(loading, "log", Value::Native(functions.len() as u16));
        functions.push(log.2);
        redis::constants(|name, value| self.set_library(loading, name, Value::Number(value)));
        self.tables[loading as usize].metatable = Some(missing);
        let redis = (self.name("redis"), redis, loading);
        self.tables.iter_mut().for_each(|table| table.is_frozen = true);
        self.libraries = Libraries {
            functions,
            globals,
            string_metatable,
            redis,
            keys,
            arguments,
            error,
            reply_names,
            events,
            version_names,
            versions,
        };
        self.set_version();
    }

    /// Sets the Redis version that scripts see to that of their edition.
    pub(crate) fn set_version(&mut self) {
        let Libraries { redis: (_, table, loading), version_names: [text, number], versions, .. } =
            self.libraries;
        let at = usize::from(self.edition.is_exact());
        let number = (Value::Text(number), Value::Number(f64::from(redis::VERSIONS[at].1)));
        let text = (Value::Text(text), Value::Text(versions[at]));
        for (table, (name, value)) in [(table, text), (table, number), (loading, number)] {
            self.tables[table as usize].set(name, value, &self.strings).expect(FREE);
        }
    }

    /// The value of `redis`, if `name` is its other name `server`. That name is not in the table of globals,
    /// because all editions share the table, and scripts can see its order.
    pub(crate) fn aliased_global(&self, name: Value) -> Result<Option<Value>> {
        let is_alias = matches!(name, Value::Text(name) if self.strings.uncharged(name) == b"server");
        if !is_alias || self.edition < Edition::Extended {
            return Ok(None);
        }
        self.strings.data_budget.burn(ALIAS_COST)?;
        let (globals, (redis, ..)) = (&self.tables[self.libraries.globals as usize], self.libraries.redis);
        Ok(Some(globals.get(Value::Text(redis), &self.strings)?))
    }

    /// Runs a library function.
    pub(crate) fn call_library(&mut self, host: &mut dyn Host, arguments: Arguments) -> Result<usize> {
        self.charge(4, 0)?;
        self.burn((arguments.count / ARGUMENTS_PER_COST_UNIT) as u64)?;
        let number = match self.stack_value(arguments.at) {
            Value::Native(number) => number,
            Value::Bound(bound) => self.bound[bound as usize].function,
            _ => unreachable!("it was looked up"),
        };
        self.libraries.functions[usize::from(number)](self, host, arguments)
    }

    /// The index of a library function in `Libraries::functions`.
    pub(crate) fn number_of(&self, function: Function) -> u16 {
        let position =
            self.libraries.functions.iter().position(|known| std::ptr::fn_addr_eq(*known, function));
        position.expect("it is in a table") as u16
    }

    // --- arguments ---

    pub(crate) fn wrong_argument<T>(&mut self, number: usize, text: &str) -> Result<T> {
        let (name, is_method) = self.called_as()?.unwrap_or_else(|| ("?".to_owned(), false));
        if is_method && number == 1 {
            return self.raise(&format!("calling '{name}' on bad self ({text})"));
        }
        let number = number - usize::from(is_method);
        self.raise(&format!("bad argument #{number} to '{name}' ({text})"))
    }

    fn wrong_kind<T>(&mut self, arguments: Arguments, number: usize, expected: &str) -> Result<T> {
        let found = match number <= arguments.count {
            true => self.argument(arguments, number).type_name(),
            false => "no value",
        };
        self.wrong_argument(number, &format!("{expected} expected, got {found}"))
    }

    pub(crate) fn any_argument(&mut self, arguments: Arguments, number: usize) -> Result<Value> {
        if number > arguments.count {
            return self.wrong_argument(number, "value expected");
        }
        Ok(self.argument(arguments, number))
    }

    pub(crate) fn text_argument(&mut self, arguments: Arguments, number: usize) -> Result<Text> {
        match self.text_of(self.argument(arguments, number))? {
            Some(text) => Ok(text),
            None => self.wrong_kind(arguments, number, "string"),
        }
    }

    pub(crate) fn number_argument(&mut self, arguments: Arguments, number: usize) -> Result<f64> {
        match self.to_number(self.argument(arguments, number))? {
            Some(value) => Ok(value),
            None => self.wrong_kind(arguments, number, "number"),
        }
    }

    pub(crate) fn integer_argument(&mut self, arguments: Arguments, number: usize) -> Result<i64> {
        self.number_argument(arguments, number).map(to_integer)
    }

    /// An integer argument, or `default` if the argument is missing or `nil`.
    pub(crate) fn integer_or(&mut self, arguments: Arguments, number: usize, default: i64) -> Result<i64> {
        if self.argument(arguments, number).is_nil() {
            return Ok(default);
        }
        self.integer_argument(arguments, number)
    }

    pub(crate) fn table_argument(&mut self, arguments: Arguments, number: usize) -> Result<u32> {
        match self.argument(arguments, number) {
            Value::Table(table) => Ok(table),
            _ => self.wrong_kind(arguments, number, "table"),
        }
    }

    pub(crate) fn function_argument(&mut self, arguments: Arguments, number: usize) -> Result<Value> {
        let value = self.argument(arguments, number);
        if value.type_name() == "function" {
            Ok(value)
        } else {
            self.wrong_kind(arguments, number, "function")
        }
    }
}
