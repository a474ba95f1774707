//! Sine, cosine and arcsine that agree in the last digit with the C library, which Redis uses. All servers
//! must compute equal results on any system, so these functions use only basic arithmetic, which every
//! processor rounds alike. The arcsine refines a first value from the `libm` crate.
//!
//! With few exceptions, the C library returns the number that is closest to the true value. To match that, a
//! `Pair` of numbers carries about 100 bits.

use std::f64::consts::FRAC_PI_2;

/// A number as the sum of two floats, of which the second is much smaller.
#[derive(Clone, Copy, Debug)]
struct Pair(f64, f64);

/// The difference between π/2 and [`FRAC_PI_2`].
const FRAC_PI_2_REST: f64 = 6.123_233_995_736_766e-17;
/// The coefficients of the series. The first three are each a `Pair`, because their last digits matter.
const SINE: [Pair; 3] = [
    Pair(1.0, 0.0),
    Pair(-1.0 / 6.0, -9.251_858_538_542_97e-18),
    Pair(1.0 / 120.0, 1.156_482_317_317_871_4e-19),
];
const SINE_REST: [f64; 7] = [
    -1.0 / 5_040.0,
    1.0 / 362_880.0,
    -1.0 / 39_916_800.0,
    1.0 / 6_227_020_800.0,
    -1.0 / 1_307_674_368_000.0,
    1.0 / 355_687_428_096_000.0,
    -1.0 / 121_645_100_408_832_000.0,
];
const COSINE: [Pair; 3] = [Pair(1.0, 0.0), Pair(-0.5, 0.0), Pair(1.0 / 24.0, 2.312_964_634_635_742_7e-18)];
const COSINE_REST: [f64; 7] = [
    -1.0 / 720.0,
    1.0 / 40_320.0,
    -1.0 / 3_628_800.0,
    1.0 / 479_001_600.0,
    -1.0 / 87_178_291_200.0,
    1.0 / 20_922_789_888_000.0,
    -1.0 / 6_402_373_705_728_000.0,
];

/// The exact sum, if the first number is not smaller than the second one.
fn sum(large: f64, small: f64) -> Pair {
    let sum = large + small;
    Pair(sum, small - (sum - large))
}

/// The exact product.
fn product(one: f64, other: f64) -> Pair {
    // Split each number into two halves. The halves have so few bits that their products are exact.
    let halves = |number: f64| {
        let scaled = number * 134_217_729.0;
        let high = scaled - (scaled - number);
        (high, number - high)
    };
    let ((a, b), (c, d)) = (halves(one), halves(other));
    let product = one * other;
    Pair(product, ((a * c - product) + a * d + b * c) + b * d)
}

impl Pair {
    fn times(self, other: Self) -> Self {
        let Self(high, low) = product(self.0, other.0);
        sum(high, low + (self.0 * other.1 + self.1 * other.0))
    }

    /// The sum. `other` must not be larger than `self`.
    fn plus(self, other: Self) -> Self {
        let Self(high, low) = sum(self.0, other.0);
        sum(high, low + (self.1 + other.1))
    }
}

/// Evaluates a power series in `square`, which is the square of a number below 0.8.
fn series(square: Pair, first: &[Pair; 3], rest: &[f64; 7]) -> Pair {
    let rest = rest.iter().rev().fold(0.0, |sum, coefficient| coefficient + square.0 * sum);
    first.iter().rev().fold(Pair(rest, 0.0), |sum, coefficient| coefficient.plus(square.times(sum)))
}

/// The sine of `angle + quarters * π/2`, for an angle between -π and π.
fn turned(angle: f64, quarters: i32) -> Pair {
    // `nearest` is between -2 and 2, so its products with both parts of π/2 are exact.
    let nearest = (angle / FRAC_PI_2).round();
    let rest = sum(angle - nearest * FRAC_PI_2, -nearest * FRAC_PI_2_REST);
    let square = rest.times(rest);
    let quarters = (nearest as i32 + quarters).rem_euclid(4);
    let sine = match quarters % 2 {
        0 => rest.times(series(square, &SINE, &SINE_REST)),
        _ => series(square, &COSINE, &COSINE_REST),
    };
    if quarters < 2 { sine } else { Pair(-sine.0, -sine.1) }
}

/// The sine of an angle between -π and π.
pub(crate) fn sine(angle: f64) -> f64 {
    turned(angle, 0).0
}

/// The cosine of an angle between -π and π.
pub(crate) fn cosine(angle: f64) -> f64 {
    turned(angle, 1).0
}

/// The arcsine of a number between 0 and 1.
pub(crate) fn arcsine(sine: f64) -> f64 {
    let angle = libm::asin(sine);
    let slope = ((1.0 - sine) * (1.0 + sine)).sqrt();
    if slope == 0.0 {
        return angle;
    }
    let Pair(high, low) = turned(angle, 0);
    angle + ((sine - high) - low) / slope
}
