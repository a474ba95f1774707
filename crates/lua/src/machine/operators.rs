//! The slow paths of operators: strings that are used as numbers, and metatables.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use super::{Host, Machine, Result};
use crate::nan;
use crate::number;
use crate::opcode::Operand;
use crate::table;
use crate::value::{Text, Value};

/// The longest chain of tables that refer to each other by `__index`.
const CHAIN_MAX: usize = 100;
/// The charge to the script's data budget for each table of such a chain, from the third table on.
const CHAIN_COST: u64 = 7;
/// The charge to the script's data budget for formatting a number that is not whole.
const FRACTION_COST: u64 = 11;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    Power,
    Negate,
}

/// Gives the result of `f64::floor`, but avoids its function call for small numbers.
#[inline]
fn floor(number: f64) -> f64 {
    if number.abs() >= f64::from(1 << 30) || number == 0.0 || number.is_nan() {
        return number.floor();
    }
    let whole = f64::from(number as i32);
    if whole > number { whole - 1.0 } else { whole }
}

impl Arithmetic {
    /// Applies the operator.
    #[inline]
    pub(super) fn of(self, left: f64, right: f64) -> f64 {
        let result = match self {
            Self::Add => left + right,
            Self::Subtract => left - right,
            Self::Multiply => left * right,
            Self::Divide => left / right,
            Self::Modulo => left - floor(left / right) * right,
            Self::Power => libm::pow(left, right),
            Self::Negate => return -left,
        };
        nan::chosen(result, &[left, right])
    }
}

impl Machine {
    /// The value as a number, if it is a number or a string that contains one.
    #[inline]
    pub(crate) fn to_number(&self, value: Value) -> Result<Option<f64>> {
        match value {
            Value::Number(number) => Ok(Some(number)),
            Value::Text(text) => {
                // A fast path: most numbers in arguments and replies of commands are short.
                if let Some(number) = number::parse_digits(self.strings.uncharged_start(text)) {
                    return Ok(Some(number));
                }
                self.burn(number::parse_cost(self.strings.length(text)))?;
                Ok(number::parse(self.strings.get(text)?))
            }
            _ => Ok(None),
        }
    }

    /// The text of a string or number.
    pub(crate) fn text_of(&mut self, value: Value) -> Result<Option<Text>> {
        if let Value::Text(text) = value {
            return Ok(Some(text));
        }
        let Value::Number(number) = value else { return Ok(None) };
        let mut text = Vec::with_capacity(24);
        number::write(number, &mut text);
        self.charge(8, 32)?;
        self.burn(if number.trunc() == number { 0 } else { FRACTION_COST })?;
        Ok(Some(self.strings.add(&text)?))
    }

    pub(crate) fn metatable(&self, value: Value) -> Option<u32> {
        match value {
            Value::Table(table) => self.tables[table as usize].metatable,
            Value::Text(_) => Some(self.libraries.string_metatable),
            Value::Nil
            | Value::Null
            | Value::Bool(_)
            | Value::Number(_)
            | Value::Function(_)
            | Value::Native(_)
            | Value::Bound(_)
            | Value::Thread(_)
            | Value::Cell(_) => None,
        }
    }

    pub(crate) fn metamethod(&self, value: Value, event: Text) -> Result<Value> {
        let Some(metatable) = self.metatable(value) else { return Ok(Value::Nil) };
        Ok(self.tables[metatable as usize].get(Value::Text(event), &self.strings)?)
    }

    // --- fields ---

    /// Evaluates `object[key]`, including the metamethod `__index`.
    pub(crate) fn index(
        &mut self,
        host: &mut dyn Host,
        mut object: Value,
        key: Value,
        operand: Option<Operand>,
    ) -> Result<Value> {
        for number in 0..CHAIN_MAX {
            self.charge(1, 0)?;
            self.burn(if number > 1 { CHAIN_COST } else { 0 })?;
            if let Value::Table(table) = object {
                let value = self.raw_get(table, key)?;
                if !value.is_nil() || self.tables[table as usize].metatable.is_none() {
                    return Ok(value);
                }
            }
            let handler = self.metamethod(object, self.libraries.events.index)?;
            if handler.is_nil() {
                if matches!(object, Value::Table(_)) {
                    return Ok(Value::Nil);
                }
                return self.wrong_type("index", object, operand);
            }
            if matches!(handler, Value::Function(_) | Value::Native(_) | Value::Bound(_)) {
                return self.call_with(host, handler, &[object, key]);
            }
            object = handler;
        }
        self.raise("loop in gettable")
    }

    /// Performs `object[key] = value`, including the metamethod `__newindex`.
    pub(super) fn set_index(
        &mut self,
        host: &mut dyn Host,
        mut object: Value,
        (key, value): (Value, Value),
        operand: Operand,
    ) -> Result<()> {
        for number in 0..CHAIN_MAX {
            self.charge(1, 0)?;
            self.burn(if number > 1 { CHAIN_COST } else { 0 })?;
            if let Value::Table(table) = object {
                let has_metatable = self.tables[table as usize].metatable.is_some();
                if !has_metatable || !self.raw_get(table, key)?.is_nil() {
                    return self.raw_set(table, key, value);
                }
            }
            let handler = self.metamethod(object, self.libraries.events.new_index)?;
            if handler.is_nil() {
                if let Value::Table(table) = object {
                    return self.raw_set(table, key, value);
                }
                return self.wrong_type("index", object, Some(operand));
            }
            if matches!(handler, Value::Function(_) | Value::Native(_) | Value::Bound(_)) {
                return self.call_with(host, handler, &[object, key, value]).map(drop);
            }
            object = handler;
        }
        self.raise("loop in settable")
    }

    // --- arithmetic ---

    pub(super) fn arithmetic(
        &mut self,
        host: &mut dyn Host,
        operator: Arithmetic,
        (left, right): (Value, Value),
        operands: (Operand, Operand),
    ) -> Result<Value> {
        self.charge(8, 0)?;
        let numbers = (self.to_number(left)?, self.to_number(right)?);
        if let (Some(left), Some(right)) = numbers {
            return Ok(Value::Number(operator.of(left, right)));
        }
        let events = &self.libraries.events;
        let event = match operator {
            Arithmetic::Add => events.add,
            Arithmetic::Subtract => events.subtract,
            Arithmetic::Multiply => events.multiply,
            Arithmetic::Divide => events.divide,
            Arithmetic::Modulo => events.modulo,
            Arithmetic::Power => events.power,
            Arithmetic::Negate => events.negate,
        };
        if let Some(function) = self.binary_metamethod(left, right, event)? {
            return self.call_with(host, function, &[left, right]);
        }
        let (value, operand) = if numbers.0.is_none() { (left, operands.0) } else { (right, operands.1) };
        self.wrong_type("perform arithmetic on", value, Some(operand))
    }

    fn binary_metamethod(&self, left: Value, right: Value, event: Text) -> Result<Option<Value>> {
        let functions = [self.metamethod(left, event)?, self.metamethod(right, event)?];
        Ok(functions.into_iter().find(|function| !function.is_nil()))
    }

    /// Concatenates `count` values of the stack, from the index `from` on.
    pub(super) fn concat(&mut self, host: &mut dyn Host, from: usize, count: usize) -> Result<Value> {
        let is_text = |value: &Value| matches!(value, Value::Text(_) | Value::Number(_));
        let mut end = from + count;
        while end - from > 1 {
            let texts = self.stack[from..end].iter().rev().take_while(|value| is_text(value)).count();
            let first = if texts > 1 {
                let first = end - texts;
                self.stack[first] = self.join(first, end)?;
                first
            } else {
                let (left, right) = (self.stack[end - 2], self.stack[end - 1]);
                let Some(function) = self.binary_metamethod(left, right, self.libraries.events.concat)?
                else {
                    let (at, value) = if is_text(&left) { (end - 1, right) } else { (end - 2, left) };
                    let base = self.frames.last().map_or(0, |frame| frame.base);
                    return self.wrong_type("concatenate", value, u16::try_from(at - base).ok());
                };
                self.stack[end - 2] = self.call_with(host, function, &[left, right])?;
                end - 2
            };
            end = first + 1;
        }
        Ok(self.stack[from])
    }

    fn join(&mut self, from: usize, to: usize) -> Result<Value> {
        let mut length = 0;
        for at in from..to {
            let text = self.text_of(self.stack[at])?.expect("strings and numbers");
            self.stack[at] = Value::Text(text);
            length += self.strings.length(text) as u64;
        }
        // The first charge is small, because a string that is extended in place is not copied.
        self.charge(length / 256 + 1, 0)?;
        if length > self.budget.bytes {
            return self.charge(0, length).map(|()| Value::Nil);
        }
        let parts: Vec<Text> = self.stack[from..to]
            .iter()
            .map(|value| if let Value::Text(text) = value { *text } else { unreachable!("they are strings") })
            .collect();
        let (text, added) = self.strings.join(&parts)?;
        self.charge(added as u64 / 64, added as u64 + 16)?;
        Ok(Value::Text(text))
    }

    // --- comparisons ---

    /// Whether two values are the same. Does not look at metatables.
    pub(crate) fn are_same(&mut self, left: Value, right: Value) -> Result<bool> {
        if let (Value::Text(left), Value::Text(right)) = (left, right)
            && left != right
            && self.strings.length(left) == self.strings.length(right)
        {
            self.charge(self.strings.length(left) as u64 / 64, 0)?;
        }
        Ok(table::are_equal(left, right, &self.strings)?)
    }

    pub(super) fn are_equal(&mut self, host: &mut dyn Host, left: Value, right: Value) -> Result<bool> {
        if self.are_same(left, right)? {
            return Ok(true);
        }
        if !matches!((left, right), (Value::Table(_), Value::Table(_))) {
            return Ok(false);
        }
        match self.common_metamethod(left, right, self.libraries.events.equal)? {
            Some(function) => Ok(self.call_with(host, function, &[left, right])?.is_true()),
            None => Ok(false),
        }
    }

    /// The metamethod for a comparison, if both values have the same one.
    fn common_metamethod(&mut self, left: Value, right: Value, event: Text) -> Result<Option<Value>> {
        let (one, other) = (self.metamethod(left, event)?, self.metamethod(right, event)?);
        Ok(if !one.is_nil() && self.are_same(one, other)? { Some(one) } else { None })
    }

    /// `left < right`, or `left <= right`.
    pub(crate) fn is_less(
        &mut self,
        host: &mut dyn Host,
        left: Value,
        right: Value,
        or_equal: bool,
    ) -> Result<bool> {
        if let (Value::Number(left), Value::Number(right)) = (left, right) {
            return Ok(if or_equal { left <= right } else { left < right });
        }
        if let (Value::Text(left), Value::Text(right)) = (left, right) {
            let length = self.strings.length(left).min(self.strings.length(right));
            self.charge(length as u64 / 64, 0)?;
            let order = self.strings.order(left, right)?;
            return Ok(order.is_lt() || or_equal && order.is_eq());
        }
        if left.type_name() == right.type_name() {
            let events = &self.libraries.events;
            let (event, less) = (if or_equal { events.less_equal } else { events.less }, events.less);
            if let Some(function) = self.common_metamethod(left, right, event)? {
                return Ok(self.call_with(host, function, &[left, right])?.is_true());
            }
            // Without `__le`, `a <= b` is evaluated as `not (b < a)`.
            if or_equal && let Some(function) = self.common_metamethod(right, left, less)? {
                return Ok(!self.call_with(host, function, &[right, left])?.is_true());
            }
            return self.raise(&format!("attempt to compare two {} values", left.type_name()));
        }
        self.raise(&format!("attempt to compare {} with {}", left.type_name(), right.type_name()))
    }
}
