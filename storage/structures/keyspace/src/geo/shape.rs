//! The area of a search, and the ranges of scores that cover it.

use super::point::{EARTH_RADIUS_METERS, GeoPoint, LATITUDE_MAX, LONGITUDE_MAX, grid_cell, interleave};
use common::btree::CollectBTree;
use common::sort::SortIndirect;
use std::f64::consts::FRAC_PI_2;
use std::ops::Range;

/// Absorbs rounding errors at an area's edge, which are largest half way around a pole. It is 11 m at most.
const MARGIN_DEGREES: f64 = 1e-4;

/// In metres, around a centre.
#[derive(Clone, Copy, Debug)]
pub(super) enum GeoShape {
    Circle {
        radius: f64,
    },
    /// As in Redis, the width is measured at each point's own latitude.
    Rectangle {
        width: f64,
        height: f64,
    },
}

impl GeoShape {
    pub(super) fn contains(self, centre: GeoPoint, point: GeoPoint) -> bool {
        let corner = GeoPoint { latitude: point.latitude, ..centre };
        match self {
            Self::Circle { radius } => centre.distance_meters(point) <= radius,
            Self::Rectangle { width, height } => {
                centre.distance_meters(corner) <= height / 2.0 && corner.distance_meters(point) <= width / 2.0
            }
        }
    }

    /// Disjoint ranges with all scores in the area: a few squares of the grid, the centre's first.
    pub(super) fn covering_scores(self, centre: GeoPoint) -> Vec<Range<u64>> {
        let [east, north] = self.reach_radians(centre).map(|reach| reach.to_degrees() + MARGIN_DEGREES);
        let span =
            |middle: f64, reach: f64, max| [middle - reach, middle + reach].map(|edge| grid_cell(edge, max));
        let rows = span(centre.latitude, north, LATITUDE_MAX);
        // An area can reach across the antimeridian.
        let middles = [-360.0, 0.0, 360.0].map(|turn| centre.longitude + turn);
        let on_map = middles.into_iter().filter(|middle| middle.abs() - east <= LONGITUDE_MAX);
        let columns = Vec::from_iter(on_map.map(|middle| span(middle, east, LONGITUDE_MAX)));
        let longest =
            columns.iter().chain([&rows]).fold(2, |longest, [first, last]| (last - first).max(longest));
        let level = longest.ilog2();
        let squares = |[first, last]: [u64; 2]| first >> level..=last >> level;
        let columns = columns.into_iter().flat_map(squares);
        let covered =
            columns.flat_map(|column| squares(rows).map(move |row| interleave(column, row))).collect_set();
        let mut ranges =
            Vec::from_iter(covered.iter().map(|square| square << (2 * level)..(square + 1) << (2 * level)));
        ranges.sort_indirect_by_key(|range| !range.contains(&centre.score()));
        ranges
    }

    /// By how much a longitude and a latitude in the area can differ from the centre's.
    fn reach_radians(self, centre: GeoPoint) -> [f64; 2] {
        let (across, along) = match self {
            Self::Circle { radius } => (radius, radius),
            Self::Rectangle { width, height } => (width / 2.0, height / 2.0),
        };
        let north = along / EARTH_RADIUS_METERS;
        let nearest_to_pole = (centre.latitude.abs().to_radians() + north).min(LATITUDE_MAX.to_radians());
        let half_chord = (across / EARTH_RADIUS_METERS / 2.0).min(FRAC_PI_2).sin();
        [2.0 * (half_chord / nearest_to_pole.cos()).min(1.0).asin(), north]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Also at the poles and the antimeridian, the ranges hold each point of an area once, and are few.
    #[test]
    fn ranges_cover_the_area() {
        let longitudes = [-180.0, -179.999, -90.0, -0.000_01, 0.0, 13.4, 170.0, 180.0];
        let latitudes = [-LATITUDE_MAX, -84.0, 0.0, 0.000_01, 52.5, 80.0, LATITUDE_MAX];
        let points = longitudes.map(|longitude| latitudes.map(|latitude| GeoPoint { longitude, latitude }));
        for &centre in points.as_flattened() {
            for score in points.as_flattened().iter().map(|point| point.score()) {
                let point = GeoPoint::from_score(score as f64);
                let corner = GeoPoint { latitude: point.latitude, ..centre };
                let (width, height) =
                    (2.0 * corner.distance_meters(point), 2.0 * centre.distance_meters(corner));
                let circles =
                    [centre.distance_meters(point), f64::INFINITY].map(|radius| GeoShape::Circle { radius });
                for shape in circles.into_iter().chain([GeoShape::Rectangle { width, height }]) {
                    let ranges = shape.covering_scores(centre);
                    assert!(shape.contains(centre, point) && ranges.len() <= 21);
                    let covering = ranges.iter().filter(|range| range.contains(&score));
                    assert_eq!(covering.count(), 1, "{shape:?} {centre:?} {point:?}");
                }
            }
        }
    }
}
