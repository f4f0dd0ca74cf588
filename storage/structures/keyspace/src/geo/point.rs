//! Positions on a spherical Earth, and their scores: the interleaved bits of a column and a row of a grid.

use crate::arguments::parse_float;
use crate::error::{CommandError, reject_command};

/// Redis' values. The latitudes are those of the Web Mercator projection.
pub(super) const EARTH_RADIUS_METERS: f64 = 6_372_797.560_856;
pub(super) const LATITUDE_MAX: f64 = 85.051_128_78;
pub(super) const LONGITUDE_MAX: f64 = 180.0;

/// The grid's cells along each axis. The maximum coordinate is in a further one.
const CELLS: f64 = (1 << 26) as f64;

/// In degrees.
#[derive(Clone, Copy, Debug)]
pub(super) struct GeoPoint {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

impl GeoPoint {
    pub(super) fn parse(longitude: &[u8], latitude: &[u8]) -> Result<Self, CommandError> {
        let (longitude, latitude) = (parse_float(longitude)?, parse_float(latitude)?);
        if longitude.abs() > LONGITUDE_MAX || latitude.abs() > LATITUDE_MAX {
            return reject_command(format!(
                "ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
            ));
        }
        Ok(Self { longitude, latitude })
    }

    /// The centre of the score's cell.
    pub(super) fn from_score(score: f64) -> Self {
        let centre = |bits: u64, max: f64| {
            let cell = (0..32).fold(0, |cell, bit| cell | (bits >> (2 * bit) & 1) << bit);
            let edge = |cell: u64| cell as f64 / CELLS * (2.0 * max) - max;
            f64::midpoint(edge(cell), edge(cell + 1)).min(max)
        };
        let bits = score as u64;
        Self { longitude: centre(bits >> 1, LONGITUDE_MAX), latitude: centre(bits, LATITUDE_MAX) }
    }

    pub(super) fn score(self) -> u64 {
        interleave(grid_cell(self.longitude, LONGITUDE_MAX), grid_cell(self.latitude, LATITUDE_MAX))
    }

    /// The standard geohash of eleven characters. A score has bits for ten.
    pub(super) fn geohash(self) -> Vec<u8> {
        let bits = interleave(grid_cell(self.longitude, LONGITUDE_MAX), grid_cell(self.latitude, 90.0));
        let digit = |index| b"0123456789bcdefghjkmnpqrstuvwxyz"[(bits >> (47 - 5 * index)) as usize & 0x1f];
        (0..10).map(digit).chain(*b"0").collect()
    }

    /// By the haversine formula.
    pub(super) fn distance_meters(self, other: Self) -> f64 {
        let half_sine = |from: f64, to: f64| ((to.to_radians() - from.to_radians()) / 2.0).sin();
        let (north, east) =
            (half_sine(self.latitude, other.latitude), half_sine(self.longitude, other.longitude));
        let narrowing = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        2.0 * EARTH_RADIUS_METERS * (north * north + narrowing * east * east).sqrt().min(1.0).asin()
    }
}

/// The column or row of a coordinate on an axis from `-max` to `max`.
pub(super) fn grid_cell(degrees: f64, max: f64) -> u64 {
    ((degrees.clamp(-max, max) + max) / (2.0 * max) * CELLS) as u64
}

pub(super) fn interleave(column: u64, row: u64) -> u64 {
    let spread = |cell: u64| (0..32).fold(0, |bits, bit| bits | (cell >> bit & 1) << (2 * bit));
    spread(column) << 1 | spread(row)
}

/// The unit's length in metres.
pub(super) fn parse_unit(unit: &[u8]) -> Result<f64, CommandError> {
    match &unit.to_ascii_lowercase()[..] {
        b"m" => Ok(1.0),
        b"km" => Ok(1_000.0),
        b"ft" => Ok(0.3048),
        b"mi" => Ok(1_609.34),
        _ => reject_command("ERR unsupported unit provided. please use M, KM, FT, MI"),
    }
}
