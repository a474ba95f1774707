//! The `math` library. The system's functions differ in their last digits from machine to machine, so the
//! crate `libm` computes the results instead.

use super::Row;
use crate::machine::{Arguments, Host, Machine, Result};
use crate::value::Value;

pub(super) const FUNCTIONS: &[Row] = &[
    ("math", "abs", |machine, _, arguments| of_one(machine, arguments, f64::abs)),
    ("math", "acos", |machine, _, arguments| of_one(machine, arguments, libm::acos)),
    ("math", "asin", |machine, _, arguments| of_one(machine, arguments, libm::asin)),
    ("math", "atan", |machine, _, arguments| of_one(machine, arguments, libm::atan)),
    ("math", "atan2", |machine, _, arguments| of_two(machine, arguments, libm::atan2)),
    ("math", "ceil", |machine, _, arguments| of_one(machine, arguments, f64::ceil)),
    ("math", "cos", |machine, _, arguments| of_angle(machine, arguments, libm::cos)),
    ("math", "cosh", |machine, _, arguments| of_one(machine, arguments, libm::cosh)),
    ("math", "deg", |machine, _, arguments| {
        of_one(machine, arguments, |angle| angle / (std::f64::consts::PI / 180.0))
    }),
    ("math", "exp", |machine, _, arguments| of_one(machine, arguments, libm::exp)),
    ("math", "floor", |machine, _, arguments| of_one(machine, arguments, f64::floor)),
    ("math", "fmod", |machine, _, arguments| of_two(machine, arguments, libm::fmod)),
    ("math", "frexp", |machine, _, arguments| {
        let (part, exponent) = libm::frexp(machine.number_argument(arguments, 1)?);
        machine.give(arguments, &[Value::Number(part), Value::Number(exponent.into())])
    }),
    ("math", "ldexp", |machine, _, arguments| {
        let (part, exponent) =
            (machine.number_argument(arguments, 1)?, machine.integer_argument(arguments, 2)?);
        let result = libm::ldexp(part, exponent.clamp(-5_000, 5_000) as i32);
        machine.give(arguments, &[Value::Number(result)])
    }),
    ("math", "log", |machine, _, arguments| of_one(machine, arguments, libm::log)),
    ("math", "log10", |machine, _, arguments| of_one(machine, arguments, libm::log10)),
    ("math", "max", |machine, _, arguments| extreme(machine, arguments, |value, most| value > most)),
    ("math", "min", |machine, _, arguments| extreme(machine, arguments, |value, least| value < least)),
    ("math", "mod", |machine, _, arguments| of_two(machine, arguments, libm::fmod)),
    ("math", "modf", |machine, _, arguments| {
        let number = machine.number_argument(arguments, 1)?;
        let whole = number.trunc();
        let part = if number.is_infinite() { 0.0_f64.copysign(number) } else { number - whole };
        machine.give(arguments, &[Value::Number(whole), Value::Number(part)])
    }),
    ("math", "pow", |machine, _, arguments| of_two(machine, arguments, libm::pow)),
    ("math", "rad", |machine, _, arguments| {
        of_one(machine, arguments, |angle| angle * (std::f64::consts::PI / 180.0))
    }),
    ("math", "random", random),
    ("math", "randomseed", |machine, _, arguments| {
        let seed = machine.integer_argument(arguments, 1)? as u32;
        machine.random = u64::from(seed) << 16 | 0x330E;
        Ok(0)
    }),
    ("math", "sin", |machine, _, arguments| of_angle(machine, arguments, libm::sin)),
    ("math", "sinh", |machine, _, arguments| of_one(machine, arguments, libm::sinh)),
    ("math", "sqrt", |machine, _, arguments| of_one(machine, arguments, f64::sqrt)),
    ("math", "tan", |machine, _, arguments| of_angle(machine, arguments, libm::tan)),
    ("math", "tanh", |machine, _, arguments| of_one(machine, arguments, libm::tanh)),
];

/// The state of the random number generator has 48 bits, like that of `drand48`.
const RANDOM_MASK: u64 = (1 << 48) - 1;
/// The initial state of the generator. It gives the random numbers of a Redis server that has just started.
pub(crate) const FIRST_RANDOM: u64 = 0x1234_ABCD_330E;

pub(crate) fn random_from(seed: u64) -> u64 {
    seed & RANDOM_MASK
}

fn of_one(machine: &mut Machine, arguments: Arguments, function: fn(f64) -> f64) -> Result<usize> {
    machine.charge(4, 0)?;
    let number = machine.number_argument(arguments, 1)?;
    machine.give(arguments, &[Value::Number(function(number))])
}

/// Runs a trigonometric function. Large angles cost more, because they need many digits of pi.
fn of_angle(machine: &mut Machine, arguments: Arguments, function: fn(f64) -> f64) -> Result<usize> {
    let angle = machine.number_argument(arguments, 1)?;
    machine.burn(if angle.abs() < 1e5 { 0 } else { 15 })?;
    of_one(machine, arguments, function)
}

fn of_two(machine: &mut Machine, arguments: Arguments, function: fn(f64, f64) -> f64) -> Result<usize> {
    machine.charge(8, 0)?;
    let (left, right) = (machine.number_argument(arguments, 1)?, machine.number_argument(arguments, 2)?);
    machine.give(arguments, &[Value::Number(function(left, right))])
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
