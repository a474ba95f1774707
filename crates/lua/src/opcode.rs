//! The instructions of the register-based virtual machine.

use crate::constants::Constants;
use crate::edition::Edition;

/// The number of a register, or [`CONSTANT`] plus the number of a constant.
pub(crate) type Operand = u16;
pub(crate) const CONSTANT: Operand = 256;
/// A number of arguments or results that means "all values", however many there are at run time.
pub(crate) const ALL: u16 = u16::MAX;

/// An instruction. The first field is the register of the result, if there is one.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Op {
    Move(u8, u8),
    Constant(u8, u32),
    /// Sets registers to `nil`: the first register, and their number.
    Nil(u8, u8),
    Bool(u8, bool),
    Global(u8, u32),
    /// Always an error: scripts have no global variables of their own.
    SetGlobal,
    /// Reads a captured variable of an enclosing function.
    Captured(u8, u8),
    SetCaptured(u8, Operand),
    /// Puts the value of a register into a new cell, and the cell into the register. A cell holds a variable
    /// that an inner function captures.
    Cell(u8),
    GetCell(u8, u8),
    SetCell(u8, Operand),
    /// Reads an element of a table. The fields are the result, the table and the key.
    Index(u8, u8, Operand),
    /// Writes an element of a table. The fields are the table, the key and the value.
    SetIndex(u8, Operand, Operand),
    /// `object:name`: loads the function, and the object into the register after it.
    Method(u8, u8, Operand),
    /// Creates a table. The fields are the result, the room for list elements, and the room for other
    /// elements.
    Table(u8, u16, u16),
    /// Stores list elements in a table. The fields are the register of the table, and the number of elements,
    /// which are in the registers after it. The index of the first element is in [`Op::Place`], which
    /// follows.
    List(u8, u16),
    Place(u32),
    Add(u8, Operand, Operand),
    Subtract(u8, Operand, Operand),
    Multiply(u8, Operand, Operand),
    Divide(u8, Operand, Operand),
    Modulo(u8, Operand, Operand),
    Power(u8, Operand, Operand),
    Negate(u8, Operand),
    Not(u8, Operand),
    Length(u8, Operand),
    /// Concatenates registers: the result, the first register to join, and their number.
    Concat(u8, u8, u8),
    Equal(u8, Operand, Operand),
    Differ(u8, Operand, Operand),
    Less(u8, Operand, Operand),
    LessEqual(u8, Operand, Operand),
    /// This and the next three instructions skip the following jump if the comparison is true.
    IfEqual(Operand, Operand),
    IfDiffer(Operand, Operand),
    IfLess(Operand, Operand),
    IfLessEqual(Operand, Operand),
    Jump(i32),
    JumpIf(u8, i32),
    JumpUnless(u8, i32),
    /// Calls a function. The fields are its register, the number of arguments and the number of results.
    Call(u8, u16, u16),
    TailCall(u8, u16),
    Return(u8, u16),
    /// `...`: the arguments besides the parameters.
    Others(u8, u16),
    Function(u8, u32),
    ForStart(u8, i32),
    For(u8, i32),
    /// Calls the iterator of a `for … in` loop. The second field is the number of loop variables.
    ForEach(u8, u8),
    /// Skips the next instruction, a jump back, if the iterator has returned `nil`.
    More(u8),
}

impl Op {
    /// Whether this instruction changes `register`.
    pub(crate) fn writes(&self, register: u8) -> bool {
        match *self {
            Self::Move(to, _)
            | Self::Constant(to, _)
            | Self::Bool(to, _)
            | Self::Global(to, _)
            | Self::Captured(to, _)
            | Self::Cell(to)
            | Self::GetCell(to, _)
            | Self::Index(to, ..)
            | Self::Table(to, ..)
            | Self::Add(to, ..)
            | Self::Subtract(to, ..)
            | Self::Multiply(to, ..)
            | Self::Divide(to, ..)
            | Self::Modulo(to, ..)
            | Self::Power(to, ..)
            | Self::Negate(to, _)
            | Self::Not(to, _)
            | Self::Length(to, _)
            | Self::Concat(to, ..)
            | Self::Equal(to, ..)
            | Self::Differ(to, ..)
            | Self::Less(to, ..)
            | Self::LessEqual(to, ..)
            | Self::Function(to, _) => to == register,
            Self::Nil(from, count) => (from..from.saturating_add(count)).contains(&register),
            Self::Method(to, ..) => register == to || register == to + 1,
            Self::Call(from, ..) | Self::Others(from, _) | Self::ForEach(from, _) => register >= from,
            Self::ForStart(from, _) | Self::For(from, _) => (from..=from + 3).contains(&register),
            Self::More(_)
            | Self::SetGlobal
            | Self::SetCaptured(..)
            | Self::SetCell(..)
            | Self::SetIndex(..)
            | Self::List(..)
            | Self::Place(_)
            | Self::IfEqual(..)
            | Self::IfDiffer(..)
            | Self::IfLess(..)
            | Self::IfLessEqual(..)
            | Self::Jump(_)
            | Self::JumpIf(..)
            | Self::JumpUnless(..)
            | Self::TailCall(..)
            | Self::Return(..) => false,
        }
    }

    /// This instruction with another register for its result. `None` unless the result can simply be
    /// redirected.
    pub(crate) fn into(self, register: u8) -> Option<Self> {
        Some(match self {
            Self::Move(_, from) => Self::Move(register, from),
            Self::Constant(_, constant) => Self::Constant(register, constant),
            Self::Function(_, number) => Self::Function(register, number),
            Self::Global(_, name) => Self::Global(register, name),
            Self::Captured(_, variable) => Self::Captured(register, variable),
            Self::GetCell(_, cell) => Self::GetCell(register, cell),
            Self::Index(_, table, key) => Self::Index(register, table, key),
            Self::Add(_, left, right) => Self::Add(register, left, right),
            Self::Subtract(_, left, right) => Self::Subtract(register, left, right),
            Self::Multiply(_, left, right) => Self::Multiply(register, left, right),
            Self::Divide(_, left, right) => Self::Divide(register, left, right),
            Self::Modulo(_, left, right) => Self::Modulo(register, left, right),
            Self::Power(_, left, right) => Self::Power(register, left, right),
            Self::Negate(_, value) => Self::Negate(register, value),
            Self::Not(_, value) => Self::Not(register, value),
            Self::Length(_, value) => Self::Length(register, value),
            Self::Concat(_, from, count) => Self::Concat(register, from, count),
            Self::Equal(_, left, right) => Self::Equal(register, left, right),
            Self::Differ(_, left, right) => Self::Differ(register, left, right),
            Self::Less(_, left, right) => Self::Less(register, left, right),
            Self::LessEqual(_, left, right) => Self::LessEqual(register, left, right),
            Self::Nil(..)
            | Self::Bool(..)
            | Self::SetGlobal
            | Self::SetCaptured(..)
            | Self::Cell(_)
            | Self::SetCell(..)
            | Self::SetIndex(..)
            | Self::Method(..)
            | Self::Table(..)
            | Self::List(..)
            | Self::Place(_)
            | Self::IfEqual(..)
            | Self::IfDiffer(..)
            | Self::IfLess(..)
            | Self::IfLessEqual(..)
            | Self::Jump(_)
            | Self::JumpIf(..)
            | Self::JumpUnless(..)
            | Self::Call(..)
            | Self::TailCall(..)
            | Self::Return(..)
            | Self::Others(..)
            | Self::ForStart(..)
            | Self::For(..)
            | Self::More(_)
            | Self::ForEach(..) => return None,
        })
    }
}

/// How a new closure finds a variable of the enclosing function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Capture {
    /// The variable is in the cell that this register of the enclosing function holds.
    Register(u8),
    /// The enclosing function has captured the variable, too, under this number.
    Outer(u8),
}

/// A variable, for error messages.
#[derive(Debug)]
pub(crate) struct Variable {
    pub(crate) name: u32,
    pub(crate) register: u8,
    /// The range of instructions in which the variable exists.
    pub(crate) from: usize,
    pub(crate) to: usize,
}

/// The compiled code of one function of the script.
#[derive(Debug, Default)]
pub(crate) struct Prototype {
    pub(crate) code: Vec<Op>,
    /// The line of each instruction.
    pub(crate) lines: Vec<u32>,
    pub(crate) parameters: u8,
    pub(crate) takes_others: bool,
    pub(crate) registers: u8,
    pub(crate) captures: Vec<Capture>,
    /// The names of the captured variables, for error messages.
    pub(crate) captured: Vec<u32>,
    pub(crate) variables: Vec<Variable>,
}

/// A script that was compiled. It can run any number of times, on any `Machine`.
#[derive(Debug, Default)]
pub struct Program {
    pub(crate) edition: Edition,
    /// The functions of the source. The first is the script itself.
    pub(crate) functions: Vec<Prototype>,
    pub(crate) constants: Constants,
}
