//! Lua tables. Their iteration order and length are those of Lua 5.1, so that `pairs`, `#` and `cjson.encode`
//! answer as in Redis.
//!
//! **The costs and thresholds in this file are part of the log format**, because they decide whether a script
//! is stopped and undone. The layout is part of the log format too, because it decides the order of `pairs`.
//!
//! Access to a table is charged to the script's data budget, in *cost units*.

use crate::data_budget::Charged;
use crate::edition::Edition;
use crate::strings::Strings;
use crate::value::{VALUE_BYTES, Value};

/// Whole numbers from this limit on are never in the array.
const ARRAY_MAX: u32 = 1 << 26;
const NONE: u32 = u32::MAX;
/// The most nodes of a collision chain that a search passes without a charge.
const FREE_NODES: u32 = 4;
/// Cost units for each further node, which often is not in the processor's cache.
const NODE_COST: u64 = 3;
/// The number of empty array elements or nodes that are skipped for one cost unit.
const SKIPPED: usize = 2;
/// A table with more elements than this may not be in the processor's cache, so reaching an element costs
/// `FAR_COST`.
const CACHED: usize = 1 << 16;
const FAR_COST: u64 = 8;

#[derive(Clone, Copy, Debug)]
struct Node {
    /// `nil` if the node was never used.
    key: Value,
    value: Value,
    /// The next node of the collision chain.
    next: u32,
}

/// The memory that a script is charged for a node. This number is part of the log format.
const NODE_BYTES: usize = 40;
const EMPTY: Node = Node { key: Value::Nil, value: Value::Nil, next: NONE };

/// A table: an array for the keys from 1 on, and a hash table of nodes for all other keys.
#[derive(Debug, Default)]
pub(crate) struct Table {
    array: Vec<Value>,
    /// The number of nodes is a power of two, or 0.
    nodes: Vec<Node>,
    /// All nodes from here on are in use.
    free: usize,
    pub(crate) metatable: Option<u32>,
    /// The table is read-only, like the tables of the built-in libraries.
    pub(crate) is_frozen: bool,
}

/// The cost of resizing a table, which the caller must charge.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    /// Elements that were moved.
    pub(crate) moved: u64,
    pub(crate) bytes: u64,
}

/// The index of a key in the array, from 1. 0 for a key that can never be in the array.
fn array_index(key: Value) -> u32 {
    match key {
        Value::Number(number)
            if number >= 1.0 && number < f64::from(ARRAY_MAX) && f64::from(number as u32) == number =>
        {
            number as u32
        }
        _ => 0,
    }
}

/// The binary logarithm of `index`, rounded up: 0 for 1, 1 for 2, 2 for 3 and 4, and so on.
fn class(index: u32) -> usize {
    (u32::BITS - (index - 1).leading_zeros()) as usize
}

/// Whether two keys are the same. Does not look at metatables.
#[inline]
pub(crate) fn are_equal(left: Value, right: Value, strings: &Strings) -> Charged<bool> {
    Ok(match (left, right) {
        (Value::Number(left), Value::Number(right)) => left == right,
        (Value::Text(left), Value::Text(right)) => return strings.are_equal(left, right),
        (Value::Bool(left), Value::Bool(right)) => left == right,
        (Value::Nil, Value::Nil) | (Value::Null, Value::Null) => true,
        (Value::Table(left), Value::Table(right))
        | (Value::Function(left), Value::Function(right))
        | (Value::Bound(left), Value::Bound(right))
        | (Value::Thread(left), Value::Thread(right)) => left == right,
        (Value::Native(left), Value::Native(right)) => left == right,
        _ => false,
    })
}

impl Table {
    /// A table with room for `array` list elements and `others` other elements.
    pub(crate) fn with_room(array: usize, others: usize) -> Self {
        let mut table = Self { array: vec![Value::Nil; array], ..Self::default() };
        table.set_nodes(others);
        table
    }

    /// The bytes that this table takes.
    pub(crate) fn bytes(&self) -> u64 {
        (self.array.len() * VALUE_BYTES + self.nodes.len() * NODE_BYTES) as u64
    }

    fn set_nodes(&mut self, count: usize) {
        self.nodes = if count == 0 { Vec::new() } else { vec![EMPTY; count.next_power_of_two()] };
        self.free = self.nodes.len();
    }

    /// The node at which the search for a key begins.
    fn place(&self, key: Value, strings: &Strings) -> usize {
        let size = self.nodes.len();
        let any = |number: u32| number as usize % ((size - 1) | 1);
        match key {
            Value::Text(text) => strings.hashed(text) as usize & (size - 1),
            Value::Number(0.0) | Value::Nil | Value::Null | Value::Cell(_) => 0,
            Value::Number(number) => {
                let bits = number.to_bits();
                any((bits as u32).wrapping_add((bits >> 32) as u32))
            }
            Value::Bool(bit) => usize::from(bit) & (size - 1),
            Value::Table(id) | Value::Function(id) | Value::Bound(id) | Value::Thread(id) => any(id),
            Value::Native(id) => any(u32::from(id)),
        }
    }

    fn find(&self, key: Value, strings: &Strings) -> Charged<Option<usize>> {
        if self.nodes.is_empty() {
            return Ok(None);
        }
        if self.nodes.len() > CACHED {
            strings.data_budget.burn(FAR_COST)?;
        }
        let (mut at, mut seen) = (self.place(key, strings), 0);
        loop {
            let node = &self.nodes[at];
            if are_equal(node.key, key, strings)? {
                return Ok(Some(at));
            }
            if node.next == NONE {
                return Ok(None);
            }
            at = node.next as usize;
            seen += 1;
            if seen > FREE_NODES {
                strings.data_budget.burn(NODE_COST)?;
            }
        }
    }

    /// The value of a key. A string must have been hashed.
    #[inline]
    pub(crate) fn get(&self, key: Value, strings: &Strings) -> Charged<Value> {
        if let Value::Number(_) = key {
            let index = array_index(key) as usize;
            if index > 0 && index <= self.array.len() {
                if self.array.len() > 4 * CACHED {
                    strings.data_budget.burn(FAR_COST)?;
                }
                return Ok(self.array[index - 1]);
            }
        }
        Ok(self.find(key, strings)?.map_or(Value::Nil, |at| self.nodes[at].value))
    }

    /// The value at an index of a list, counted from 1.
    pub(crate) fn at(&self, index: usize, strings: &Strings) -> Charged<Value> {
        match self.array.get(index.wrapping_sub(1)) {
            Some(value) => Ok(*value),
            None => self.get(Value::Number(index as f64), strings),
        }
    }

    /// Sets the value of a key. The key must be neither `nil` nor NaN, and a string must have been hashed.
    #[inline]
    pub(crate) fn set(&mut self, key: Value, value: Value, strings: &Strings) -> Charged<Cost> {
        if let Value::Number(_) = key {
            let index = array_index(key) as usize;
            if index > 0 && index <= self.array.len() {
                self.array[index - 1] = value;
                return Ok(Cost::default());
            }
        }
        match self.find(key, strings)? {
            Some(at) => {
                self.nodes[at].value = value;
                Ok(Cost::default())
            }
            None => self.insert(key, value, strings),
        }
    }

    fn insert(&mut self, key: Value, value: Value, strings: &Strings) -> Charged<Cost> {
        if self.nodes.is_empty() {
            return self.rehash(key, value, strings);
        }
        let mut at = self.place(key, strings);
        if !self.nodes[at].value.is_nil() {
            let Some(free) = self.free_node() else { return self.rehash(key, value, strings) };
            let other = self.place(self.nodes[at].key, strings);
            if other == at {
                self.nodes[free].next = self.nodes[at].next;
                self.nodes[at].next = free as u32;
                at = free;
            } else {
                // The key in this node belongs to another chain, so it moves to the free node.
                let (mut before, mut seen) = (other, 0);
                while self.nodes[before].next != at as u32 {
                    before = self.nodes[before].next as usize;
                    seen += 1;
                    if seen > FREE_NODES {
                        strings.data_budget.burn(NODE_COST)?;
                    }
                }
                self.nodes[before].next = free as u32;
                self.nodes[free] = self.nodes[at];
                self.nodes[at] = EMPTY;
            }
        }
        (self.nodes[at].key, self.nodes[at].value) = (key, value);
        Ok(Cost::default())
    }

    fn free_node(&mut self) -> Option<usize> {
        while self.free > 0 {
            self.free -= 1;
            if self.nodes[self.free].key.is_nil() {
                return Some(self.free);
            }
        }
        None
    }

    /// Resizes the table, and then sets the key. The array gets the largest size at which more than half of
    /// it is in use.
    fn rehash(&mut self, key: Value, value: Value, strings: &Strings) -> Charged<Cost> {
        strings.data_budget.burn(((self.array.len() + self.nodes.len()) / SKIPPED) as u64)?;
        let mut counts = [0_u32; 28];
        let mut total = 1;
        let places = self.array.iter().zip(1..).filter(|(value, _)| !value.is_nil()).map(|(_, index)| index);
        for index in places {
            counts[class(index)] += 1;
            total += 1;
        }
        let used = self.nodes.iter().filter(|node| !node.value.is_nil());
        for index in used.map(|node| array_index(node.key)) {
            total += 1;
            if index > 0 {
                counts[class(index)] += 1;
            }
        }
        let index = array_index(key);
        if index > 0 {
            counts[class(index)] += 1;
        }
        let integers: u32 = counts.iter().sum();
        let (mut seen, mut size, mut inside, mut power) = (0, 0, 0, 1);
        for count in counts {
            if power / 2 >= integers {
                break;
            }
            seen += count;
            if count > 0 && seen > power / 2 {
                (size, inside) = (power, seen);
            }
            if seen == integers {
                break;
            }
            power *= 2;
        }
        self.resize(size as usize, (total - inside) as usize, strings)?;
        let cost = Cost { moved: u64::from(total), bytes: self.bytes() };
        self.set(key, value, strings)?;
        Ok(cost)
    }

    fn resize(&mut self, size: usize, others: usize, strings: &Strings) -> Charged<()> {
        strings.data_budget.burn(((size + others) / SKIPPED) as u64)?;
        let lost = if size < self.array.len() { self.array.split_off(size) } else { Vec::new() };
        // Many tables have a single element, for which a vector would take room for four.
        self.array.reserve_exact(size.saturating_sub(self.array.len()));
        self.array.resize(size, Value::Nil);
        let nodes = std::mem::take(&mut self.nodes);
        self.set_nodes(others);
        for (value, index) in lost.into_iter().zip(size + 1..) {
            if !value.is_nil() {
                self.set(Value::Number(index as f64), value, strings)?;
            }
        }
        for node in nodes.iter().rev().filter(|node| !node.value.is_nil()) {
            self.set(node.key, node.value, strings)?;
        }
        Ok(())
    }

    /// Makes room for a list of this length.
    pub(crate) fn reserve(&mut self, length: usize, strings: &Strings) -> Charged<Cost> {
        if length <= self.array.len() {
            return Ok(Cost::default());
        }
        let nodes = self.nodes.len();
        self.resize(length, nodes, strings)?;
        Ok(Cost { moved: nodes as u64, bytes: self.bytes() })
    }

    /// The result of `#`: an index with a value that is followed by `nil`. `None` if doubling the index finds
    /// no end, so that the caller must try one index after the other.
    pub(crate) fn length(&self, strings: &Strings, edition: Edition) -> Charged<Option<usize>> {
        let size = self.array.len();
        if self.array.last().is_some_and(|last| last.is_nil()) {
            return self.border(0, size, strings).map(Some);
        }
        if self.nodes.is_empty() {
            return Ok(Some(size));
        }
        let (mut low, mut high) = (size, size + 1);
        while !self.at(high, strings)?.is_nil() {
            // In `Edition::First`, indexes beyond 2^64 wrap around to 0, and the replay of existing log
            // entries depends on that. From 0, doubling would never end.
            (low, high) = (high, high.wrapping_mul(2));
            if high == 0 || edition.is_exact() && high > i32::MAX as usize {
                return Ok(None);
            }
            strings.data_budget.burn(NODE_COST)?;
        }
        if high < low { Ok(None) } else { self.border(low, high, strings).map(Some) }
    }

    fn border(&self, mut low: usize, mut high: usize, strings: &Strings) -> Charged<usize> {
        while high - low > 1 {
            let middle = usize::midpoint(low, high);
            if self.at(middle, strings)?.is_nil() {
                high = middle;
            } else {
                low = middle;
            }
            if middle > self.array.len() {
                strings.data_budget.burn(NODE_COST)?;
            }
        }
        Ok(low)
    }

    /// The position from which [`Table::entry`] finds the key that follows this key. `None` if the table does
    /// not have this key.
    pub(crate) fn position(&self, key: Value, strings: &Strings) -> Charged<Option<usize>> {
        if key.is_nil() {
            return Ok(Some(0));
        }
        let index = array_index(key) as usize;
        if index > 0 && index <= self.array.len() {
            return Ok(Some(index));
        }
        Ok(self.find(key, strings)?.map(|at| self.array.len() + at + 1))
    }

    /// The first key and value from this position on, and the position after them.
    pub(crate) fn entry(&self, from: usize, strings: &Strings) -> Charged<Option<(Value, Value, usize)>> {
        let size = self.array.len();
        for at in from..size + self.nodes.len() {
            let (key, value) = match at.checked_sub(size) {
                None => (Value::Number((at + 1) as f64), self.array[at]),
                Some(node) => (self.nodes[node].key, self.nodes[node].value),
            };
            if !value.is_nil() {
                return Ok(Some((key, value, at + 1)));
            }
            if (at - from) % SKIPPED == SKIPPED - 1 {
                strings.data_budget.burn(1)?;
            }
        }
        Ok(None)
    }
}
