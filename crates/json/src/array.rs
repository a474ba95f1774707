//! Counts the elements of an array, and then finds any of them without reading the array again.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use crate::error::JsonError;
use crate::meter::Meter;
use crate::node::{NODE_NS, Node};
use crate::scan::Scan;

/// The least distance between two waypoints.
const WAYPOINT_BYTES: usize = 4 << 10;

/// An array whose elements have been counted.
pub(crate) struct Array<'a> {
    pub(crate) node: Node<'a>,
    pub(crate) count: usize,
    /// The position of the closing bracket.
    pub(crate) end: usize,
    /// For some elements: the index, and the position of the comma before it. Empty in the first edition.
    waypoints: Vec<(usize, usize)>,
    pub(crate) meter: Meter,
}

impl<'a> Array<'a> {
    pub(crate) fn of(node: Node<'a>, meter: Meter) -> Result<Self, JsonError> {
        let mut waypoints = Vec::new();
        if meter.is_first_edition() {
            return node.measure(meter).map(|(count, end)| Self { node, count, end, waypoints, meter });
        }
        meter.charge(NODE_NS)?;
        let (mut scan, mut count) = (Scan::new(node.rest, meter), 0);
        while !scan.has_ended {
            count += scan.pass_bytes(WAYPOINT_BYTES)?;
            waypoints.extend((!scan.has_ended).then_some((count, scan.at)));
        }
        Ok(Self { node, count, end: scan.at, waypoints, meter })
    }

    /// The position of an element. For the index after the last element, it follows the closing bracket.
    pub(crate) fn start_of(&self, index: usize) -> Result<usize, JsonError> {
        if index >= self.count {
            return Ok(self.end + 1);
        }
        self.meter.charge(NODE_NS)?;
        let earlier = &self.waypoints[..self.waypoints.partition_point(|(first, _)| *first <= index)];
        let (first, comma) = earlier.last().copied().unwrap_or_default();
        let mut scan = Scan::new(&self.node.rest[comma..], self.meter);
        scan.pass(index - first)?;
        if scan.has_ended { Err(JsonError::Damaged) } else { Ok(comma + scan.at + 1) }
    }
}
