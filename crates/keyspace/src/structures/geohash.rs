//! Geohashes: locations on the earth as numbers, so that nearby locations tend to have nearby numbers. These
//! numbers are the scores of a sorted set, as in Redis.
//!
//! Latitude and longitude are divided into 2^26 steps each, and their bits alternate. All servers must
//! compute equal distances, so the trigonometric functions come from `libm`, not from the system.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use crate::basics::costs::{DISTANCE_NS, EXACT_DISTANCE_NS};
use crate::basics::data_budget::charge_ns;
use crate::structures::trigonometry::{arcsine, cosine, sine};

/// The highest latitude that a map in Mercator's projection can show.
const LATITUDE_MAX: f64 = 85.051_128_78;
const LONGITUDE_MAX: f64 = 180.0;
/// Bits of each coordinate.
const STEPS: u32 = 26;
const EARTH_RADIUS: f64 = 6_372_797.560_856;
/// Half of the equator in meters, in Mercator's projection.
const HALF_EQUATOR: f64 = 20_037_726.37;
/// More than the rounding error of any distance.
const ROUNDING_METERS: f64 = 1.0;
/// The NaN that x86-64 computes. Other processors give it another sign, which would change the order of
/// distances, and a score that `STOREDIST` stores.
pub(crate) const NO_DISTANCE: f64 = f64::from_bits(0xfff8 << 48);

/// Longitude and latitude in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Place {
    pub(crate) longitude: f64,
    pub(crate) latitude: f64,
}

/// Inserts a zero bit after each bit of the number.
fn spread(number: u32) -> u64 {
    let mut bits = u64::from(number);
    for (shift, mask) in [
        (16, 0x0000_ffff_0000_ffff),
        (8, 0x00ff_00ff_00ff_00ff),
        (4, 0x0f0f_0f0f_0f0f_0f0f),
        (2, 0x3333_3333_3333_3333),
        (1, 0x5555_5555_5555_5555),
    ] {
        bits = (bits | bits << shift) & mask;
    }
    bits
}

/// Extracts every other bit: the inverse of `spread`.
fn gather(bits: u64) -> u32 {
    let mut bits = bits & 0x5555_5555_5555_5555;
    for (shift, mask) in [
        (1, 0x3333_3333_3333_3333),
        (2, 0x0f0f_0f0f_0f0f_0f0f),
        (4, 0x00ff_00ff_00ff_00ff),
        (8, 0x0000_ffff_0000_ffff),
        (16, 0x0000_0000_ffff_ffff),
    ] {
        bits = (bits | bits >> shift) & mask;
    }
    bits as u32
}

/// A rectangle between two latitudes and two longitudes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cell {
    latitude: u32,
    longitude: u32,
    /// The number of bits of each coordinate.
    steps: u32,
}

impl Cell {
    fn of(place: Place, latitude_max: f64, steps: u32) -> Self {
        let count = f64::from(1u32 << steps);
        let step = |degrees: f64, max: f64| ((degrees + max) / (2.0 * max) * count) as u32;
        let (latitude, longitude) =
            (step(place.latitude, latitude_max), step(place.longitude, LONGITUDE_MAX));
        Self { latitude, longitude, steps }
    }

    fn bits(self) -> u64 {
        spread(self.latitude) | spread(self.longitude) << 1
    }

    /// The cell at this offset, counted in cells. The grid wraps around after its last cell. As in Redis, the
    /// highest latitude and longitude lie beyond the last cell. With `is_corrected`, a coordinate whose
    /// offset is 0 therefore does not wrap around.
    fn moved(self, [latitude, longitude]: [i32; 2], is_corrected: bool) -> Self {
        let mask = (1u32 << self.steps) - 1;
        let moved = |step: u32, by: i32| {
            if by == 0 && is_corrected { step } else { step.wrapping_add_signed(by) & mask }
        };
        Self { latitude: moved(self.latitude, latitude), longitude: moved(self.longitude, longitude), ..self }
    }

    /// The lowest and the highest latitude, then the longitudes.
    fn edges(self) -> [[f64; 2]; 2] {
        let count = f64::from(1u32 << self.steps);
        let edges =
            |step: u32, max: f64| [0.0, 1.0].map(|next| (f64::from(step) + next) / count * (2.0 * max) - max);
        [edges(self.latitude, LATITUDE_MAX), edges(self.longitude, LONGITUDE_MAX)]
    }
}

impl Place {
    /// The location with these coordinates. `None` if the coordinates are outside of the map.
    pub(crate) fn new(longitude: f64, latitude: f64) -> Option<Self> {
        let exists = longitude.abs() <= LONGITUDE_MAX && latitude.abs() <= LATITUDE_MAX;
        exists.then_some(Self { longitude, latitude })
    }

    /// The location of a member with this score below `LEVEL_OF_DATA_BUDGETS`. Those format levels use only
    /// the lowest 52 bits of the score.
    pub(crate) fn of_old_score(score: f64) -> Self {
        Self::of_score((score as u64 & ((1 << (2 * STEPS)) - 1)) as f64)
    }

    /// The score of a member at this place.
    pub(crate) fn score(self) -> u64 {
        Cell::of(self, LATITUDE_MAX, STEPS).bits()
    }

    pub(crate) fn of_score(score: f64) -> Self {
        let bits = score as u64;
        let cell = Cell { latitude: gather(bits), longitude: gather(bits >> 1), steps: STEPS };
        let [latitude, longitude] = cell.edges().map(|[low, high]| f64::midpoint(low, high));
        Self {
            longitude: longitude.clamp(-LONGITUDE_MAX, LONGITUDE_MAX),
            latitude: latitude.clamp(-LATITUDE_MAX, LATITUDE_MAX),
        }
    }

    /// The standard geohash text, which covers latitudes up to 90 degrees.
    pub(crate) fn text(self) -> String {
        const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let bits = Cell::of(self, 90.0, STEPS).bits();
        let letter = |place: u32| if place == 10 { 0 } else { bits >> (2 * STEPS - 5 * (place + 1)) & 0x1f };
        (0..11).map(|place| char::from(LETTERS[letter(place) as usize])).collect()
    }

    /// The distance in meters. Precise enough unless the distance is stored as a score.
    pub(crate) fn distance(self, other: Self) -> f64 {
        charge_ns(DISTANCE_NS);
        self.distance_by([libm::sin, libm::cos, libm::asin], other)
    }

    /// The distance in meters, equal to the result of Redis down to the last digit.
    pub(crate) fn exact_distance(self, other: Self) -> f64 {
        charge_ns(EXACT_DISTANCE_NS);
        self.distance_by([sine, cosine, arcsine], other)
    }

    #[inline]
    fn distance_by(self, [sine, cosine, arcsine]: [fn(f64) -> f64; 3], other: Self) -> f64 {
        let [longitude, other_longitude] = [self.longitude, other.longitude].map(f64::to_radians);
        let along = sine((other_longitude - longitude) / 2.0);
        if along == 0.0 {
            return latitude_distance(self, other);
        }
        let [latitude, other_latitude] = [self.latitude, other.latitude].map(f64::to_radians);
        let across = sine((other_latitude - latitude) / 2.0);
        let part = across * across + cosine(latitude) * cosine(other_latitude) * along * along;
        let meters = 2.0 * EARTH_RADIUS * arcsine(part.sqrt());
        // For opposite places, rounding can take `part` above 1.
        if meters.is_nan() { NO_DISTANCE } else { meters }
    }
}

fn latitude_distance(one: Place, other: Place) -> f64 {
    EARTH_RADIUS * (other.latitude.to_radians() - one.latitude.to_radians()).abs()
}

/// The form of an area, in meters.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Shape {
    /// The radius.
    Circle(f64),
    /// Width and height.
    Box(f64, f64),
}

impl Shape {
    /// The distance of a location from the center, or `None` if the location is outside of the area.
    pub(crate) fn distance(self, center: Place, place: Place) -> Option<f64> {
        match self {
            // No location is nearer than its latitude.
            Self::Circle(radius) if latitude_distance(center, place) > radius + ROUNDING_METERS => {
                charge_ns(DISTANCE_NS);
                None
            }
            Self::Circle(radius) => {
                let meters = Some(center.distance(place)).filter(|meters| *meters <= radius)?;
                // Every format level charges twice for a location inside of the area.
                charge_ns(DISTANCE_NS);
                Some(meters)
            }
            Self::Box(width, height) => {
                let same_latitude = Place { latitude: place.latitude, ..center };
                let is_inside = latitude_distance(center, place) <= height / 2.0
                    && same_latitude.distance(place) <= width / 2.0;
                is_inside.then(|| center.distance(place))
            }
        }
    }

    /// The lowest and the highest latitude of the area, then its lowest and highest longitude.
    fn edges(self, center: Place) -> [[f64; 2]; 2] {
        let (width, height) = match self {
            Self::Circle(radius) => (radius, radius),
            Self::Box(width, height) => (width / 2.0, height / 2.0),
        };
        let up = (height / EARTH_RADIUS).to_degrees();
        // A degree of longitude is shorter toward the pole.
        let widest = if center.latitude < 0.0 { center.latitude - up } else { center.latitude + up };
        let along = (width / EARTH_RADIUS / libm::cos(widest.to_radians())).to_degrees();
        let Place { longitude, latitude } = center;
        [[latitude - up, latitude + up], [longitude - along, longitude + along]]
    }

    /// Half-open ranges of scores that together contain all members in the area. With `is_corrected` (from
    /// `LEVEL_OF_DATA_BUDGETS` on), the ranges also cover the highest latitude and longitude.
    pub(crate) fn scores(self, center: Place, is_corrected: bool) -> Vec<(u64, u64)> {
        let radius = match self {
            Self::Circle(radius) => radius,
            Self::Box(width, height) => libm::sqrt(width * width + height * height) / 2.0,
        };
        let [latitudes, longitudes] = self.edges(center);
        let mut cell = Cell::of(center, LATITUDE_MAX, steps_for(radius, center.latitude));
        let is_covered = |cell: Cell| {
            let edges = |by| cell.moved(by, is_corrected).edges();
            edges([1, 0])[0][1] >= latitudes[1]
                && edges([-1, 0])[0][0] <= latitudes[0]
                && edges([0, 1])[1][1] >= longitudes[1]
                && edges([0, -1])[1][0] <= longitudes[0]
        };
        if cell.steps > 1 && !is_covered(cell) {
            cell = Cell::of(center, LATITUDE_MAX, cell.steps - 1);
        }
        let own = cell.edges();
        let is_needed = |by: [i32; 2]| {
            let needs = |by: i32, own: [f64; 2], edges: [f64; 2]| match by {
                1 => own[1] <= edges[1],
                -1 => own[0] >= edges[0],
                _ => true,
            };
            cell.steps < 2 || needs(by[0], own[0], latitudes) && needs(by[1], own[1], longitudes)
        };
        let around = [[0, 0], [1, 0], [-1, 0], [0, 1], [0, -1], [1, 1], [1, -1], [-1, 1], [-1, -1]];
        let mut ranges = Vec::new();
        for by in around.into_iter().filter(|by| is_needed(*by)) {
            let (bits, shift) = (cell.moved(by, is_corrected).bits(), 2 * (STEPS - cell.steps));
            let range = (bits << shift, (bits + 1) << shift);
            // In a large area, the cells on both sides can be the same.
            if !ranges.contains(&range) {
                ranges.push(range);
            }
        }
        ranges
    }
}

/// The number of bits per coordinate at which an area with this radius touches only the cell of its center
/// and the neighbours of that cell.
fn steps_for(radius: f64, latitude: f64) -> u32 {
    if radius == 0.0 {
        return STEPS;
    }
    let mut steps = 1i32;
    let mut size = radius;
    while size < HALF_EQUATOR {
        size *= 2.0;
        steps += 1;
    }
    let near_pole = i32::from(latitude.abs() > 66.0) + i32::from(latitude.abs() > 80.0);
    (steps - 2 - near_pole).clamp(1, STEPS as i32) as u32
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_nan_of_the_processor_does_not_matter() {
        let arcsines: [fn(f64) -> f64; 2] =
            [|_| f64::from_bits(0x7ff8 << 48), |_| f64::from_bits(0xfff8 << 48)];
        let [one, other] =
            [(0.0, 30.0), (180.0, -30.0)].map(|(longitude, latitude)| Place { longitude, latitude });
        for arcsine in arcsines {
            assert_eq!(one.distance_by([sine, cosine, arcsine], other).to_bits(), 0xfff8 << 48);
        }
    }

    #[test]
    fn a_score_contains_the_place() {
        let place = Place::new(13.361389, 38.115556).unwrap();
        assert_eq!(place.score(), 3_479_099_956_230_698);
        assert_eq!(place.text(), "sqc8b49rny0");
        let found = Place::of_score(place.score() as f64);
        assert!(found.distance(place) < 1.0);
        assert_eq!(Place::new(0.0, 86.0), None);
    }

    #[test]
    fn a_stored_distance_has_the_last_digit_of_redis() {
        let center = Place::new(13.361389, 52.115556).unwrap();
        // Scores and distances that Redis 8.8 has stored.
        for (score, kilometers) in [
            (3_665_406_363_021_372.0, 564.882_546_838_947_1),
            (1_968_870_626_430_482.0, 1_925.204_501_600_082_3),
            (3_507_865_653_469_038.0, 1_984.210_754_763_250_9),
            (3_515_956_358_841_293.0, 2_309.683_037_607_044_3),
            (2_216_784_168_561_661.0, 2_369.163_930_429_363),
        ] {
            let place = Place::of_score(score);
            assert_eq!(center.exact_distance(place) / 1_000.0, kilometers);
            assert_ne!(center.distance(place) / 1_000.0, kilometers, "as old logs have it");
        }
    }

    proptest! {
        #[test]
        fn gathering_takes_every_other_bit(even: u32, odd: u32) {
            prop_assert_eq!(gather(spread(even) | spread(odd) << 1), even);
        }

        #[test]
        fn a_circle_contains_its_edge(
            longitude in -180.0..179.0, latitudes in [-85.0..85.0, -85.0..85.0], east in -12.0..0.0,
        ) {
            let center = Place { longitude, latitude: latitudes[0] };
            let place = Place { longitude: longitude + libm::pow(10.0, east), latitude: latitudes[1] };
            let meters = center.distance(place);
            prop_assert_eq!(Shape::Circle(meters).distance(center, place), Some(meters));
        }

        #[test]
        fn everything_in_an_area_is_in_its_ranges(
            center in (-180.0..180.0, -85.0..85.0), by in (-2.0..2.0, -2.0..2.0),
            size in 0.0..7.0, is_circle: bool,
        ) {
            let center = Place { longitude: center.0, latitude: center.1 };
            let size = libm::pow(10.0, size);
            let shape = if is_circle { Shape::Circle(size) } else { Shape::Box(size, size / 3.0) };
            let degrees = (size / EARTH_RADIUS).to_degrees();
            let place = Place::new(center.longitude + by.0 * degrees, center.latitude + by.1 * degrees);
            if let Some(place) = place.filter(|place| shape.distance(center, *place).is_some()) {
                let score = place.score();
                let ranges = shape.scores(center, true);
                prop_assert!(ranges.iter().any(|(start, end)| (*start..*end).contains(&score)), "{:?}", ranges);
            }
        }
    }
}
