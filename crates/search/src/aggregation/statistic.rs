//! The reducers that compute a number from numbers.

#[derive(Clone, Copy)]
pub(super) enum Statistic {
    Sum,
    Average,
    Minimum,
    Maximum,
    Deviation,
    Quantile(f64),
}

impl Statistic {
    /// The result is the same for each order of the numbers.
    pub(super) fn of(self, mut numbers: Vec<f64>) -> f64 {
        match self {
            Self::Sum => sum(&numbers),
            Self::Average => sum(&numbers) / numbers.len() as f64,
            // The addition removes the sign of a zero, for which `min` and `max` may choose either.
            Self::Minimum => numbers.into_iter().fold(f64::INFINITY, f64::min) + 0.0,
            Self::Maximum => numbers.into_iter().fold(f64::NEG_INFINITY, f64::max) + 0.0,
            Self::Deviation => deviation(numbers),
            Self::Quantile(part) => {
                numbers.retain(|it| !it.is_nan());
                quantile(numbers, part)
            }
        }
    }
}

/// Adds in fixed point with 100 bits, because the addition of integers is the same in each order. As in
/// Redis, the sum of no numbers is NaN.
fn sum(numbers: &[f64]) -> f64 {
    const HALF_BITS: i32 = 50;
    const HALF: f64 = (1_u64 << HALF_BITS) as f64;
    let largest = numbers.iter().map(|it| it.abs().to_bits()).max().map_or(f64::NAN, f64::from_bits);
    if !largest.is_finite() {
        return numbers.iter().copied().filter(|it| !it.is_finite()).reduce(|a, b| a + b).unwrap_or(f64::NAN);
    }
    let factor = libm::ldexp(1.0, (HALF_BITS - libm::frexp(largest).1).min(f64::MAX_EXP - 1));
    let fixed = numbers.iter().map(|number| {
        let high = (number * factor) as i64;
        let low = ((number * factor - high as f64) * HALF) as i64;
        (i128::from(high) << HALF_BITS) + i128::from(low)
    });
    // No budget has room for the 2^27 numbers that could overflow this sum.
    fixed.sum::<i128>() as f64 / HALF / factor
}

/// The standard deviation of a sample.
fn deviation(mut numbers: Vec<f64>) -> f64 {
    let count = numbers.len() as f64;
    // The mean of equal numbers can be rounded, and their deviation must still be 0.
    let least = numbers.iter().copied().fold(f64::INFINITY, f64::min);
    numbers.iter_mut().for_each(|number| *number -= least);
    let mean = sum(&numbers) / count;
    numbers.iter_mut().for_each(|number| *number = (*number - mean) * (*number - mean));
    if count > 1.0 { (sum(&numbers) / (count - 1.0)).sqrt() } else { 0.0 }
}

/// The lowest number that is at least as high as this part of the numbers.
fn quantile(mut numbers: Vec<f64>, part: f64) -> f64 {
    let rank = ((part * numbers.len() as f64).ceil() as usize).saturating_sub(1);
    if numbers.is_empty() { f64::NAN } else { *numbers.select_nth_unstable_by(rank, f64::total_cmp).1 }
}
