//! The `math` library. The system's functions differ in their last digits from machine to machine, so the
//! crate `libm` computes the results instead.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use std::convert::identity;

use super::Row;
use crate::machine::{Arguments, Host, Machine, Result};
use crate::nan::{chosen, quiet};
use crate::value::Value;

pub(super) const FUNCTIONS: &[Row] = &[
    ("math", "abs", |machine, _, arguments| of_one(machine, arguments, f64::abs, f64::abs)),
    ("math", "acos", |machine, _, arguments| of_one(machine, arguments, libm::acos, quiet)),
    ("math", "asin", |machine, _, arguments| of_one(machine, arguments, libm::asin, quiet)),
    ("math", "atan", |machine, _, arguments| of_one(machine, arguments, libm::atan, identity)),
    ("math", "atan2", |machine, _, arguments| of_two(machine, arguments, libm::atan2)),
    ("math", "ceil", |machine, _, arguments| of_one(machine, arguments, f64::ceil, identity)),
    ("math", "cos", |machine, _, arguments| of_angle(machine, arguments, libm::cos)),
    ("math", "cosh", |machine, _, arguments| of_one(machine, arguments, libm::cosh, positive)),
    ("math", "deg", |machine, _, arguments| {
        of_one(machine, arguments, |angle| angle / (std::f64::consts::PI / 180.0), quiet)
    }),
    ("math", "exp", |machine, _, arguments| of_one(machine, arguments, libm::exp, identity)),
    ("math", "floor", |machine, _, arguments| of_one(machine, arguments, f64::floor, identity)),
    ("math", "fmod", |machine, _, arguments| of_two(machine, arguments, libm::fmod)),
    ("math", "frexp", |machine, _, arguments| {
        let number = machine.number_argument(arguments, 1)?;
        let (part, exponent) = libm::frexp(number);
        machine.give(arguments, &[Value::Number(chosen(part, &[number])), Value::Number(exponent.into())])
    }),
    ("math", "ldexp", |machine, _, arguments| {
        let (part, exponent) =
            (machine.number_argument(arguments, 1)?, machine.integer_argument(arguments, 2)?);
        let result = libm::ldexp(part, exponent.clamp(-5_000, 5_000) as i32);
        machine.give(arguments, &[Value::Number(quiet(chosen(result, &[part])))])
    }),
    ("math", "log", |machine, _, arguments| of_one(machine, arguments, libm::log, of_logarithm)),
    ("math", "log10", |machine, _, arguments| of_one(machine, arguments, libm::log10, of_logarithm)),
    ("math", "max", |machine, _, arguments| extreme(machine, arguments, |value, most| value > most)),
    ("math", "min", |machine, _, arguments| extreme(machine, arguments, |value, least| value < least)),
    ("math", "mod", |machine, _, arguments| of_two(machine, arguments, libm::fmod)),
    ("math", "modf", |machine, _, arguments| {
        let number = machine.number_argument(arguments, 1)?;
        let whole = chosen(number.trunc(), &[number]);
        let part = if number.is_infinite() { 0.0_f64.copysign(number) } else { number - whole };
        machine.give(arguments, &[Value::Number(whole), Value::Number(quiet(chosen(part, &[number])))])
    }),
    ("math", "pow", |machine, _, arguments| of_two(machine, arguments, libm::pow)),
    ("math", "rad", |machine, _, arguments| {
        of_one(machine, arguments, |angle| angle * (std::f64::consts::PI / 180.0), quiet)
    }),
    ("math", "random", random),
    ("math", "randomseed", |machine, _, arguments| {
        let seed = machine.integer_argument(arguments, 1)? as u32;
        machine.random = u64::from(seed) << 16 | 0x330E;
        Ok(0)
    }),
    ("math", "sin", |machine, _, arguments| of_angle(machine, arguments, libm::sin)),
    ("math", "sinh", |machine, _, arguments| of_one(machine, arguments, libm::sinh, positive)),
    ("math", "sqrt", |machine, _, arguments| of_one(machine, arguments, f64::sqrt, quiet)),
    ("math", "tan", |machine, _, arguments| of_angle(machine, arguments, libm::tan)),
    ("math", "tanh", |machine, _, arguments| of_one(machine, arguments, libm::tanh, quiet)),
];

/// The state of the random number generator has 48 bits, like that of `drand48`.
const RANDOM_MASK: u64 = (1 << 48) - 1;
/// The initial state of the generator. It gives the random numbers of a Redis server that has just started.
pub(crate) const FIRST_RANDOM: u64 = 0x1234_ABCD_330E;

pub(crate) fn random_from(seed: u64) -> u64 {
    seed & RANDOM_MASK
}

type Function = fn(f64) -> f64;

/// Applies a function without letting the processor choose a NaN. `of_nan` gives the result for a NaN.
fn applied(number: f64, function: Function, of_nan: Function) -> f64 {
    if number.is_nan() { of_nan(number) } else { chosen(function(number), &[]) }
}

fn applied_to_two(left: f64, right: f64, function: fn(f64, f64) -> f64) -> f64 {
    quiet(chosen(function(left, right), &[left, right]))
}

fn positive(nan: f64) -> f64 {
    quiet(nan.abs())
}

fn of_logarithm(nan: f64) -> f64 {
    if nan.is_sign_negative() { quiet(nan) } else { nan }
}

fn of_one(
    machine: &mut Machine,
    arguments: Arguments,
    function: Function,
    of_nan: Function,
) -> Result<usize> {
    machine.charge(4, 0)?;
    let number = machine.number_argument(arguments, 1)?;
    machine.give(arguments, &[Value::Number(applied(number, function, of_nan))])
}

/// Runs a trigonometric function. Large angles cost more, because they need many digits of pi.
fn of_angle(machine: &mut Machine, arguments: Arguments, function: Function) -> Result<usize> {
    let angle = machine.number_argument(arguments, 1)?;
    machine.burn(if angle.abs() < 1e5 { 0 } else { 15 })?;
    of_one(machine, arguments, function, quiet)
}

fn of_two(machine: &mut Machine, arguments: Arguments, function: fn(f64, f64) -> f64) -> Result<usize> {
    machine.charge(8, 0)?;
    let (left, right) = (machine.number_argument(arguments, 1)?, machine.number_argument(arguments, 2)?);
    machine.give(arguments, &[Value::Number(applied_to_two(left, right, function))])
}

fn extreme(machine: &mut Machine, arguments: Arguments, is_better: fn(f64, f64) -> bool) -> Result<usize> {
    let mut best = machine.number_argument(arguments, 1)?;
    for number in 2..=arguments.count {
        let value = machine.number_argument(arguments, number)?;
        if is_better(value, best) {
            best = value;
        }
    }
    machine.give(arguments, &[Value::Number(best)])
}

fn random(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    const MOST: u64 = i32::MAX as u64;
    machine.random = machine.random.wrapping_mul(0x5_DEEC_E66D).wrapping_add(0xB) & RANDOM_MASK;
    let random = (machine.random >> 17) % MOST;
    let random = random as f64 / MOST as f64;
    let (low, high) = match arguments.count {
        0 => return machine.give(arguments, &[Value::Number(random)]),
        1 => (1, machine.integer_argument(arguments, 1)?),
        2 => (machine.integer_argument(arguments, 1)?, machine.integer_argument(arguments, 2)?),
        _ => return machine.raise("wrong number of arguments"),
    };
    if low > high {
        return machine.wrong_argument(arguments.count, "interval is empty");
    }
    let choice = (random * (high as f64 - low as f64 + 1.0)).floor() + low as f64;
    machine.give(arguments, &[Value::Number(choice)])
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAYLOAD: u64 = 0x7ff8_0000_0000_0005;

    /// For an invalid operation, arm64 returns a positive NaN, and x86-64 a negative one.
    #[test]
    fn the_nan_of_the_processor_does_not_matter() {
        let of_one: [Function; 2] = [|_| f64::from_bits(0x7ff8 << 48), |_| f64::from_bits(0xfff8 << 48)];
        let of_two: [fn(f64, f64) -> f64; 2] =
            [|_, _| f64::from_bits(0x7ff8 << 48), |_, _| f64::from_bits(0xfff8 << 48)];
        let nan = f64::from_bits(PAYLOAD);
        for (of_one, of_two) in of_one.into_iter().zip(of_two) {
            let invalid = [applied(-1.0, of_one, quiet), applied_to_two(1.0, 0.0, of_two)];
            assert_eq!(invalid.map(f64::to_bits), [0xfff8 << 48; 2]);
            let passed = [
                applied(nan, of_one, quiet),
                applied_to_two(1.0, nan, of_two),
                applied_to_two(nan, -nan, of_two),
            ];
            assert_eq!(passed.map(f64::to_bits), [PAYLOAD; 3]);
        }
    }
}
