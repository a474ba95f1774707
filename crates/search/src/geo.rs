//! Coordinates, and distances on the earth. An entry has the text of a `GEO` field, and a search parses it.

use crate::error::{SearchError, refuse, shown};
use crate::words::{number, upper};

/// The earth is the sphere of the commands `GEO*`.
const EARTH_RADIUS_METERS: f64 = 6_372_797.560_856;
/// No coordinates have a longer text.
const TEXT_BYTES_MAX: usize = 128;
/// The cost of parsing coordinates, and of a distance.
pub(crate) const POINT_NS: usize = 250;

/// A place, in radians.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Point {
    longitude: f64,
    latitude: f64,
}

impl Point {
    pub(crate) fn of_degrees(longitude: f64, latitude: f64) -> Option<Self> {
        (longitude.abs() <= 180.0 && latitude.abs() <= 90.0)
            .then(|| Self { longitude: longitude.to_radians(), latitude: latitude.to_radians() })
    }

    /// Reads a longitude and a latitude, with a comma or a space between them.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let short = (text.len() <= TEXT_BYTES_MAX).then_some(text)?;
        let mut parts = short.split(|byte| b", ".contains(byte)).filter(|part| !part.is_empty());
        Self::of_degrees(number(parts.next()?)?, number(parts.next()?)?).filter(|_| parts.next().is_none())
    }

    /// The haversine formula, with functions that give the same bits on every server.
    pub(crate) fn meters_to(self, other: Self) -> f64 {
        let along = libm::sin((other.longitude - self.longitude) / 2.0);
        let across = libm::sin((other.latitude - self.latitude) / 2.0);
        let part = across * across + libm::cos(self.latitude) * libm::cos(other.latitude) * along * along;
        2.0 * EARTH_RADIUS_METERS * libm::asin(part.sqrt().min(1.0))
    }
}

/// The area of a geo filter.
#[derive(Clone, Copy, Debug)]
pub struct Circle {
    center: Point,
    radius_meters: f64,
}

impl Circle {
    pub(crate) fn new([longitude, latitude, radius]: [f64; 3], unit: &[u8]) -> Result<Self, SearchError> {
        let meters = match &*upper(unit) {
            "M" => 1.0,
            "KM" => 1_000.0,
            "MI" => 1_609.34,
            "FT" => 0.3048,
            _ => {
                return refuse(format_args!(
                    "Invalid GeoFilter unit `{}`: write m, km, mi or ft",
                    shown(unit)
                ));
            }
        };
        match Point::of_degrees(longitude, latitude) {
            None => refuse(
                "Invalid GeoFilter lat/lon: write a longitude from -180 to 180, and a latitude from -90 to 90",
            ),
            Some(_) if radius <= 0.0 => refuse("Invalid GeoFilter radius: it must be above 0"),
            Some(center) => Ok(Self { center, radius_meters: radius * meters }),
        }
    }

    /// False for a text that has no coordinates.
    pub(crate) fn contains(&self, text: &[u8]) -> bool {
        Point::parse(text).is_some_and(|point| self.center.meters_to(point) <= self.radius_meters)
    }
}
