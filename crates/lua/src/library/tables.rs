//! The `table` library.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use super::Row;
use crate::machine::{Arguments, Host, Machine, Result};
use crate::value::Value;

pub(super) const FUNCTIONS: &[Row] = &[
    ("table", "concat", concat),
    ("table", "foreach", for_each),
    ("table", "foreachi", for_each_index),
    ("table", "getn", length),
    ("table", "insert", insert),
    ("table", "maxn", largest),
    ("table", "remove", remove),
    ("table", "setn", |machine, _, _| machine.raise("'setn' is obsolete")),
    ("table", "sort", sort),
];

/// The charge to the script's data budget for moving an element, which can lie outside the table's array
/// part.
const MOVED_COST: u64 = 2;

fn at(machine: &mut Machine, table: u32, index: i64) -> Result<Value> {
    machine.raw_get(table, Value::Number(index as f64))
}

fn set(machine: &mut Machine, table: u32, index: i64, value: Value) -> Result<()> {
    machine.raw_set(table, Value::Number(index as f64), value)
}

fn length(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let table = machine.table_argument(arguments, 1)?;
    let length = machine.length(table)?;
    machine.give(arguments, &[Value::Number(length as f64)])
}

fn largest(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let table = machine.table_argument(arguments, 1)?;
    let (mut largest, mut position) = (0.0, 0);
    while let Some((key, _, after)) = machine.tables[table as usize].entry(position, &machine.strings)? {
        machine.charge((after - position) as u64, 0)?;
        position = after;
        if let Value::Number(key) = key
            && key > largest
        {
            largest = key;
        }
    }
    machine.give(arguments, &[Value::Number(largest)])
}

fn concat(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let table = machine.table_argument(arguments, 1)?;
    let separator = match machine.argument(arguments, 2) {
        Value::Nil => machine.strings.add(b"")?,
        _ => machine.text_argument(arguments, 2)?,
    };
    let first = machine.integer_or(arguments, 3, 1)?;
    let length = machine.length(table)? as i64;
    let last = machine.integer_or(arguments, 4, length)?;
    let mut result = Vec::new();
    for index in first..=last {
        let value = at(machine, table, index)?;
        let Some(text) = machine.text_of(value)? else {
            let kind = value.type_name();
            return machine.raise(&format!("invalid value ({kind}) at index {index} in table for 'concat'"));
        };
        let added = machine.strings.length(text) + machine.strings.length(separator);
        machine.charge(2 + added as u64 / 32, added as u64)?;
        machine.burn(1)?;
        result.extend_from_slice(machine.strings.copied(text)?);
        if index < last {
            result.extend_from_slice(machine.strings.copied(separator)?);
        }
    }
    let result = machine.text(&result)?;
    machine.give(arguments, &[result])
}

fn insert(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let table = machine.table_argument(arguments, 1)?;
    let end = machine.length(table)? as i64 + 1;
    match arguments.count {
        2 => set(machine, table, end, machine.argument(arguments, 2))?,
        3 => {
            let place = machine.integer_argument(arguments, 2)?;
            let mut index = end.max(place);
            while index > place {
                machine.charge(2, 0)?;
                machine.burn(MOVED_COST)?;
                let value = at(machine, table, index - 1)?;
                set(machine, table, index, value)?;
                index -= 1;
            }
            set(machine, table, place, machine.argument(arguments, 3))?;
        }
        _ => return machine.raise("wrong number of arguments to 'insert'"),
    }
    Ok(0)
}

fn remove(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let table = machine.table_argument(arguments, 1)?;
    let end = machine.length(table)? as i64;
    let place = machine.integer_or(arguments, 2, end)?;
    if !(1..=end).contains(&place) {
        return Ok(0);
    }
    let removed = at(machine, table, place)?;
    for index in place..end {
        machine.charge(2, 0)?;
        machine.burn(MOVED_COST)?;
        let value = at(machine, table, index + 1)?;
        set(machine, table, index, value)?;
    }
    set(machine, table, end, Value::Nil)?;
    machine.give(arguments, &[removed])
}

fn for_each(machine: &mut Machine, host: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let table = machine.table_argument(arguments, 1)?;
    let function = machine.function_argument(arguments, 2)?;
    let mut position = 0;
    while let Some((key, value, after)) = machine.tables[table as usize].entry(position, &machine.strings)? {
        machine.charge((after - position) as u64, 0)?;
        position = after;
        let result = machine.call_with(host, function, &[key, value])?;
        if !result.is_nil() {
            return machine.give(arguments, &[result]);
        }
    }
    Ok(0)
}

fn for_each_index(machine: &mut Machine, host: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let table = machine.table_argument(arguments, 1)?;
    let function = machine.function_argument(arguments, 2)?;
    for index in 1..=machine.length(table)? {
        let value = at(machine, table, index as i64)?;
        let result = machine.call_with(host, function, &[Value::Number(index as f64), value])?;
        if !result.is_nil() {
            return machine.give(arguments, &[result]);
        }
    }
    Ok(0)
}

// --- sorting ---

/// A sort in progress. The order of equal elements depends on the algorithm, so the algorithm is that of Lua
/// 5.1: a quicksort with the median of three.
struct Sorting<'a> {
    machine: &'a mut Machine,
    host: &'a mut dyn Host,
    /// The comparison function; `nil` for the operator `<`.
    comparison: Value,
    /// The elements, from index 1 on.
    values: Vec<Value>,
}

fn sort(machine: &mut Machine, host: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let table = machine.table_argument(arguments, 1)?;
    let comparison = match machine.argument(arguments, 2) {
        Value::Nil => Value::Nil,
        _ => machine.function_argument(arguments, 2)?,
    };
    let length = machine.length(table)?;
    machine.charge(length as u64, length as u64 * 16)?;
    let mut values = vec![Value::Nil];
    for index in 1..=length {
        values.push(at(machine, table, index as i64)?);
    }
    let mut sorting = Sorting { machine, host, comparison, values };
    let result = sorting.sort(1, length);
    let values = sorting.values;
    // After an error, the table is left partly sorted.
    for (value, index) in values.into_iter().zip(0..).skip(1) {
        set(machine, table, index, value)?;
    }
    result.map(|()| 0)
}

impl Sorting<'_> {
    fn is_less(&mut self, left: Value, right: Value) -> Result<bool> {
        self.machine.charge(2, 0)?;
        if self.comparison.is_nil() {
            return self.machine.is_less(self.host, left, right, false);
        }
        Ok(self.machine.call_with(self.host, self.comparison, &[left, right])?.is_true())
    }

    fn sort(&mut self, mut low: usize, mut high: usize) -> Result<()> {
        while low < high {
            if self.is_less(self.values[high], self.values[low])? {
                self.values.swap(low, high);
            }
            if high - low == 1 {
                return Ok(());
            }
            let middle = usize::midpoint(low, high);
            if self.is_less(self.values[middle], self.values[low])? {
                self.values.swap(middle, low);
            } else if self.is_less(self.values[high], self.values[middle])? {
                self.values.swap(middle, high);
            }
            if high - low == 2 {
                return Ok(());
            }
            let pivot = self.values[middle];
            self.values.swap(middle, high - 1);
            let place = self.divide(low, high, pivot)?;
            // Recurses only into the smaller part, so that the recursion stays shallow.
            if place - low < high - place {
                self.sort(low, place - 1)?;
                low = place + 1;
            } else {
                self.sort(place + 1, high)?;
                high = place - 1;
            }
        }
        Ok(())
    }

    /// Moves smaller values before the pivot. Returns the new index of the pivot.
    fn divide(&mut self, low: usize, high: usize, pivot: Value) -> Result<usize> {
        let (mut left, mut right) = (low, high - 1);
        loop {
            left += 1;
            while self.is_less(self.values[left], pivot)? {
                if left >= high {
                    return self.machine.raise("invalid order function for sorting");
                }
                left += 1;
            }
            right -= 1;
            while self.is_less(pivot, self.values[right])? {
                if right <= low {
                    return self.machine.raise("invalid order function for sorting");
                }
                right -= 1;
            }
            if right < left {
                break;
            }
            self.values.swap(left, right);
        }
        self.values.swap(high - 1, left);
        Ok(left)
    }
}
