//! Chooses the bits of each NaN, which a script can see through `tostring`, `struct` and `bit`.
//!
//! Processors differ in the NaN that they return, and compilers promise none. So no NaN that the processor
//! has computed may reach a script. The choices are those of x86-64, on which old log entries have run.

const SIGN: u64 = 1 << 63;
/// A NaN without this bit is *signalling*. Only `struct` and `cmsgpack` can create such a NaN.
const QUIET: u64 = 1 << 51;
/// The bits of the fraction that an `f64` has and an `f32` lacks.
const EXTRA_BITS: u32 = 29;

/// The NaN without a sign and without a payload. The bits of `f64::NAN` can depend on the processor.
pub(crate) const POSITIVE: f64 = f64::from_bits((0x7ff << 52) | QUIET);
/// The result of an invalid operation, such as `0/0`.
const INVALID: f64 = f64::from_bits(SIGN | POSITIVE.to_bits());

/// The result of an operation, unless it is a NaN. Then the first operand that is a NaN takes its place, or
/// else `-nan`.
#[inline]
pub(crate) fn chosen(result: f64, operands: &[f64]) -> f64 {
    if !result.is_nan() {
        return result;
    }
    std::hint::cold_path();
    operands.iter().copied().find(|it| it.is_nan()).unwrap_or(INVALID)
}

/// The number as arithmetic passes it on: a signalling NaN becomes quiet.
pub(crate) fn quiet(number: f64) -> f64 {
    if number.is_nan() { f64::from_bits(number.to_bits() | QUIET) } else { number }
}

/// Converts to an `f32`. A NaN keeps its sign and the start of its payload.
pub(crate) fn narrowed(number: f64) -> f32 {
    if !number.is_nan() {
        return number as f32;
    }
    let bits = quiet(number).to_bits();
    f32::from_bits(((bits & SIGN) >> 32) as u32 | ((bits >> EXTRA_BITS) as u32 & (u32::MAX >> 1)))
}

/// Converts to an `f64`. A NaN keeps its sign and its payload.
pub(crate) fn widened(number: f32) -> f64 {
    if !number.is_nan() {
        return number.into();
    }
    let bits = u64::from(number.to_bits());
    f64::from_bits(((bits << 32) & SIGN) | POSITIVE.to_bits() | (bits << EXTRA_BITS))
}
