//! A numeric `for`, and a fast path for the arithmetic in its body.
//!
//! Arithmetic on numbers cannot fail, call a function or move the stack. So a loop for these instructions
//! alone keeps its state in the processor's registers, which the loop for [all instructions](super::execute)
//! cannot. Both loops must give an instruction the same effect, and charge one step for it.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use super::operators::Arithmetic;
use crate::opcode::{CONSTANT, Op, Operand};
use crate::value::Value;

/// The registers and constants of the running function.
pub(super) struct NumericLoop<'a> {
    pub(super) registers: &'a mut [Value],
    pub(super) constants: &'a [Value],
}

impl NumericLoop<'_> {
    /// Advances the `for` whose index is in the register `first`. Returns whether its body runs again.
    #[inline(always)]
    pub(super) fn advance(&mut self, first: u8) -> bool {
        let first = usize::from(first);
        let [Value::Number(index), Value::Number(limit), Value::Number(step), variable] =
            &mut self.registers[first..first + 4]
        else {
            return false;
        };
        let new = *index + *step;
        let is_within = if *step > 0.0 { new <= *limit } else { *limit <= new };
        if is_within {
            (*index, *variable) = (new, Value::Number(new));
        }
        is_within
    }

    /// Runs the code from `next` on, and takes one of the `steps` for each instruction. Returns the index of
    /// the first instruction that needs the machine, or for which no step is left.
    #[inline(never)]
    pub(super) fn run(mut self, code: &[Op], mut next: usize, steps: &mut u64) -> usize {
        while *steps > 0
            && let Some(distance) = self.run_one(&code[next])
        {
            next = (next + 1).wrapping_add_signed(distance as isize);
            *steps -= 1;
        }
        next
    }

    /// Returns how many instructions to skip, or `None` if the instruction has not run.
    #[inline(always)]
    fn run_one(&mut self, op: &Op) -> Option<i32> {
        match *op {
            Op::Move(to, from) => self.registers[usize::from(to)] = self.registers[usize::from(from)],
            Op::Add(to, left, right) => self.compute(Arithmetic::Add, to, left, right)?,
            Op::Subtract(to, left, right) => self.compute(Arithmetic::Subtract, to, left, right)?,
            Op::Multiply(to, left, right) => self.compute(Arithmetic::Multiply, to, left, right)?,
            Op::Divide(to, left, right) => self.compute(Arithmetic::Divide, to, left, right)?,
            Op::Modulo(to, left, right) => self.compute(Arithmetic::Modulo, to, left, right)?,
            Op::For(first, distance) => return Some(if self.advance(first) { distance } else { 0 }),
            _ => return None,
        }
        Some(0)
    }

    #[inline(always)]
    fn compute(&mut self, operator: Arithmetic, to: u8, left: Operand, right: Operand) -> Option<()> {
        let result = operator.of(self.number(left)?, self.number(right)?);
        self.registers[usize::from(to)] = Value::Number(result);
        Some(())
    }

    #[inline(always)]
    fn number(&self, operand: Operand) -> Option<f64> {
        let value = match operand.checked_sub(CONSTANT) {
            None => &self.registers[usize::from(operand)],
            Some(constant) => &self.constants[usize::from(constant)],
        };
        if let &Value::Number(number) = value { Some(number) } else { None }
    }
}
