//! The types of vectors, and the distance between two vectors.
//!
//! A distance has the same bits on every processor: it is computed with additions, multiplications, one
//! division and square roots of IEEE 754, in a fixed order.

use std::ops::{Add, Mul, Sub};

use half::{bf16, f16};
use multiversion::multiversion;

use crate::DIMENSIONS_MAX;
use crate::error::{SearchError, lack, refuse};
use crate::words::{Words, upper};

/// The number of independent sums, which the compiler turns into vector instructions.
const LANES: usize = 16;
const CACHE_LINE_BYTES: usize = 64;
/// The cache lines that are fetched for the key and the other fields of a document.
const FURTHER_LINES: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Element {
    Float32,
    Float64,
    Float16,
    BFloat16,
    Int8,
    UInt8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Metric {
    /// The square of the Euclidean distance.
    L2,
    /// 1 minus the inner product.
    InnerProduct,
    /// 1 minus the cosine of the angle.
    Cosine,
}

/// Both lists have the order of their enums.
const ELEMENTS: [(Element, &str); 6] = [
    (Element::Float32, "FLOAT32"),
    (Element::Float64, "FLOAT64"),
    (Element::Float16, "FLOAT16"),
    (Element::BFloat16, "BFLOAT16"),
    (Element::Int8, "INT8"),
    (Element::UInt8, "UINT8"),
];
const METRICS: [(Metric, &str); 3] =
    [(Metric::L2, "L2"), (Metric::InnerProduct, "IP"), (Metric::Cosine, "COSINE")];

/// What happens to a JSON number that an element of the type `INT8` or `UINT8` cannot hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Integers {
    /// The number loses its fraction, and is limited to the range of the type.
    Truncated,
    /// The vector counts as a value of the wrong type.
    Exact,
}

/// The options of a vector field.
#[derive(Clone, Copy, Debug)]
pub struct VectorType {
    element: Element,
    metric: Metric,
    /// The number of elements.
    pub dimensions: usize,
    /// `M` and `EF_CONSTRUCTION`, if the definition says `HNSW`. Only `FT.INFO` uses them.
    pub hnsw: Option<[usize; 2]>,
}

fn one_of<T: Copy>(all: &[(T, &str)], words: &mut Words<'_, '_>, option: &str) -> Result<T, SearchError> {
    let word = upper(words.value(option)?);
    let names = || all.iter().map(|(_, name)| *name).collect::<Vec<_>>().join(", ");
    match all.iter().find(|(_, name)| *name == word) {
        Some((found, _)) => Ok(*found),
        None => refuse(format_args!("a vector has no {option} {word}: choose from {}", names())),
    }
}

impl VectorType {
    pub(crate) fn parse(words: &mut Words<'_, '_>) -> Result<Self, SearchError> {
        let mut hnsw = match &*upper(words.value("VECTOR")?) {
            "FLAT" => None,
            "HNSW" => Some([16, 200]),
            other => return lack(format_args!("the vector algorithm {other}")),
        };
        let (words, mut element, mut metric, mut dimensions) =
            (&mut Words(words.list("VECTOR")?), None, None, 0);
        while let Some(option) = words.keyword() {
            match (&*option, &mut hnsw) {
                ("TYPE", _) => element = Some(one_of(&ELEMENTS, words, &option)?),
                ("DISTANCE_METRIC", _) => metric = Some(one_of(&METRICS, words, &option)?),
                ("DIM", _) => dimensions = words.count(&option)?,
                ("M", Some([given, _])) | ("EF_CONSTRUCTION", Some([_, given])) => {
                    *given = words.count(&option)?;
                }
                // These cannot improve an exact result.
                ("INITIAL_CAP" | "BLOCK_SIZE", _) | ("EF_RUNTIME" | "EPSILON", Some(_)) => {
                    _ = words.amount(&option)?;
                }
                _ => return refuse(format_args!("this vector algorithm has no option {option}")),
            }
        }
        match (element, metric, dimensions) {
            (Some(element), Some(metric), 1..=DIMENSIONS_MAX) => {
                Ok(Self { element, metric, dimensions, hnsw })
            }
            _ => refuse(format_args!(
                "a vector needs TYPE, DISTANCE_METRIC, and a DIM from 1 to {DIMENSIONS_MAX}"
            )),
        }
    }

    /// The arguments of `TYPE` and `DISTANCE_METRIC`.
    pub fn names(&self) -> [&'static str; 2] {
        [ELEMENTS[self.element as usize].1, METRICS[self.metric as usize].1]
    }

    /// The bytes of one vector.
    pub(crate) fn bytes(&self) -> usize {
        self.dimensions
            * match self.element {
                Element::Float64 => 8,
                Element::Float32 => 4,
                Element::Float16 | Element::BFloat16 => 2,
                Element::Int8 | Element::UInt8 => 1,
            }
    }

    /// Whether an element would truncate this number. Floating-point elements only round it.
    #[allow(clippy::float_cmp, reason = "the integer must be exactly the number")]
    pub(crate) fn truncates(&self, number: f64) -> bool {
        match self.element {
            Element::Int8 => f64::from(number as i8) != number,
            Element::UInt8 => f64::from(number as u8) != number,
            Element::Float64 | Element::Float32 | Element::Float16 | Element::BFloat16 => false,
        }
    }

    /// Appends one element. The results are part of the log format.
    pub(crate) fn push(&self, number: f64, out: &mut Vec<u8>) {
        match self.element {
            Element::Float64 => out.extend(number.to_le_bytes()),
            Element::Float32 => out.extend((number as f32).to_le_bytes()),
            Element::Float16 => out.extend(f16::from_f32_const(number as f32).to_le_bytes()),
            Element::BFloat16 => out.extend(bf16::from_f32_const(number as f32).to_le_bytes()),
            Element::Int8 => out.extend((number as i8).to_le_bytes()),
            Element::UInt8 => out.push(number as u8),
        }
    }

    /// The cost of one distance.
    pub(crate) fn distance_ns(&self) -> usize {
        match self.element {
            Element::Float32 => self.dimensions / 2,
            Element::Float16 => self.dimensions * 4,
            Element::Float64 | Element::BFloat16 | Element::Int8 | Element::UInt8 => self.dimensions,
        }
    }

    fn sums(&self, vectors: Vectors<'_>) -> [f64; 2] {
        match self.element {
            Element::Float32 => sums(self.metric, vectors, f32::from_le_bytes),
            Element::Float64 => sums(self.metric, vectors, f64::from_le_bytes),
            Element::Float16 => sums(self.metric, vectors, |it| f16::from_le_bytes(it).to_f32_const()),
            Element::BFloat16 => sums(self.metric, vectors, |it| bf16::from_le_bytes(it).to_f32_const()),
            Element::Int8 => sums(self.metric, vectors, |it| f32::from(i8::from_le_bytes(it))),
            Element::UInt8 => sums(self.metric, vectors, |[it]: [u8; 1]| f32::from(it)),
        }
    }
}

/// The vector of the query, a stored vector, and bytes that are fetched into the cache meanwhile. Reading a
/// vector from memory takes as long as the computation, so both must overlap.
type Vectors<'a> = [&'a [u8]; 3];

/// Asks the processor to fetch a byte into its cache, without waiting for it.
#[inline]
pub fn prefetch(byte: Option<&u8>) {
    #[cfg(target_arch = "x86_64")]
    byte.into_iter().for_each(safe_arch::prefetch_t0);
    #[cfg(not(target_arch = "x86_64"))]
    let _ = byte;
}

/// The type in which distances are computed.
trait Float: Copy + Default + Into<f64> + Add<Output = Self> + Sub<Output = Self> + Mul<Output = Self> {}

impl Float for f32 {}
impl Float for f64 {}

/// The sum that the metric needs, and for the cosine the squared length of the second vector.
fn sums<const BYTES: usize, F: Float>(
    metric: Metric,
    vectors: Vectors<'_>,
    read: impl Fn([u8; BYTES]) -> F + Copy,
) -> [f64; 2] {
    let zero = F::default();
    match metric {
        Metric::L2 => sums_of(vectors, read, |one, other| [(one - other) * (one - other), zero]),
        Metric::InnerProduct => sums_of(vectors, read, |one, other| [one * other, zero]),
        Metric::Cosine => sums_of(vectors, read, |one, other| [one * other, other * other]),
    }
}

/// Adds up two `terms` for each pair of elements.
fn sums_of<const BYTES: usize, F: Float>(
    [one, other, upcoming]: Vectors<'_>,
    read: impl Fn([u8; BYTES]) -> F + Copy,
    terms: impl Fn(F, F) -> [F; 2] + Copy,
) -> [f64; 2] {
    let terms = move |one, other| terms(read(one), read(other));
    let (ones, last_ones) = one.as_chunks::<BYTES>().0.as_chunks::<LANES>();
    let (others, last_others) = other.as_chunks::<BYTES>().0.as_chunks::<LANES>();
    let [mut firsts, mut seconds] = [[F::default(); LANES]; 2];
    fill_lanes([ones, others], upcoming, terms, &mut firsts, &mut seconds);
    let mut sums = [total(&firsts), total(&seconds)];
    for (one, other) in last_ones.iter().zip(last_others) {
        let [first, second] = terms(*one, *other);
        sums = [sums[0] + first, sums[1] + second];
    }
    sums.map(F::into)
}

/// A processor with AVX2 runs a second copy of this function, which does the same operations in each lane.
/// Small changes can keep the compiler from using vector instructions here, such as returning both arrays
/// together. Measure them with `scripts/search costs`.
#[multiversion(targets("x86_64+avx2"), attrs(inline(never)))]
fn fill_lanes<const BYTES: usize, F: Float>(
    [ones, others]: [&[[[u8; BYTES]; LANES]]; 2],
    upcoming: &[u8],
    terms: impl Fn([u8; BYTES], [u8; BYTES]) -> [F; 2],
    first_sums: &mut [F; LANES],
    second_sums: &mut [F; LANES],
) {
    let [mut firsts, mut seconds] = [[F::default(); LANES]; 2];
    // With a slice of the same length, the loop needs no further check.
    let (fetched, _) = upcoming.as_chunks::<BYTES>().0.as_chunks::<LANES>();
    let fetched = fetched.get(..others.len()).unwrap_or(others);
    for ((one, other), fetched) in ones.iter().zip(others).zip(fetched) {
        prefetch(fetched[0].first());
        for lane in 0..LANES {
            let [first, second] = terms(one[lane], other[lane]);
            (firsts[lane], seconds[lane]) = (firsts[lane] + first, seconds[lane] + second);
        }
    }
    for line in 0..FURTHER_LINES {
        prefetch(upcoming.get(size_of_val(others) + line * CACHE_LINE_BYTES));
    }
    (*first_sums, *second_sums) = (firsts, seconds);
}

/// Adds the lanes in pairs, so that few additions wait for each other. If this is inlined, the compiler
/// interleaves the totals of both sums, which is slower.
#[inline(never)]
fn total<F: Float>(lanes: &[F; LANES]) -> F {
    let part = |at: usize| (lanes[at] + lanes[at + 8]) + (lanes[at + 4] + lanes[at + 12]);
    (part(0) + part(2)) + (part(1) + part(3))
}

/// Whether the cosine distance certainly exceeds `distance`. For most vectors of a search, this saves the
/// root and the division. `squares` is the product of the squared lengths.
#[inline]
fn is_beyond(product: f64, squares: f64, distance: f64) -> bool {
    /// More than any rounding of a distance.
    const MARGIN: f64 = 1e-6;
    let cosine = 1.0 - MARGIN - distance;
    cosine > 0.0 && squares.is_normal() && product * product.abs() < cosine * cosine * squares
}

/// The vector of a query, and the field with which it is compared.
#[derive(Clone, Copy, Debug)]
pub struct Probe<'a> {
    pub(crate) field: u8,
    /// The cost of one distance.
    pub(crate) distance_ns: usize,
    vector_type: &'a VectorType,
    vector: &'a [u8],
    squared_length: f64,
}

impl<'a> Probe<'a> {
    pub(crate) fn new(field: u8, vector_type: &'a VectorType, vector: &'a [u8]) -> Result<Self, SearchError> {
        let (given, expected) = (vector.len(), vector_type.bytes());
        if given != expected {
            return refuse(format_args!(
                "query vector blob size ({given}) does not match index's expected size ({expected}): check its TYPE and DIM"
            ));
        }
        let [_, squared_length] = vector_type.sums([vector, vector, &[]]);
        Ok(Self { field, distance_ns: vector_type.distance_ns(), vector_type, vector, squared_length })
    }

    /// The distance to a stored vector. A result that is no number counts as infinitely far, and so may
    /// a distance above `wanted_max`.
    #[inline(always)]
    pub(crate) fn distance(&self, other: &[u8], upcoming: &[u8], wanted_max: f64) -> f64 {
        let [sum, squared_length] = self.vector_type.sums([self.vector, other, upcoming]);
        let distance = match (self.vector_type.metric, squared_length * self.squared_length) {
            (Metric::L2, _) => sum,
            (Metric::InnerProduct, _) => 1.0 - sum,
            (Metric::Cosine, 0.0) => 1.0,
            (Metric::Cosine, squares) if is_beyond(sum, squares, wanted_max) => return f64::INFINITY,
            (Metric::Cosine, squares) => (1.0 - sum / squares.sqrt()).clamp(0.0, 2.0),
        };
        match self.vector_type.element {
            _ if distance.is_nan() => f64::INFINITY,
            Element::Float64 => distance,
            Element::Float32 | Element::Float16 | Element::BFloat16 | Element::Int8 | Element::UInt8 => {
                f64::from(distance as f32)
            }
        }
    }
}
