//! The options of `GEOSEARCH`, `GEORADIUS` and their variants.

use super::point::{GeoPoint, parse_unit};
use super::shape::GeoShape;
use crate::arguments::{parse_float, parse_integer};
use crate::error::{CommandError, reject_command, syntax_error};
use crate::view::ScanDirection;
use bytes::Bytes;

pub(super) enum SearchCentre<'a> {
    Member(&'a Bytes),
    Point(GeoPoint),
}

/// Which options a command takes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SearchSyntax {
    Search,
    Radius,
    ReadOnlyRadius,
}

#[derive(Default)]
pub(super) struct GeoQuery<'a> {
    pub(super) centre: Option<SearchCentre<'a>>,
    /// With the unit of distances, in metres.
    pub(super) shape: Option<(GeoShape, f64)>,
    pub(super) order: Option<ScanDirection>,
    pub(super) count: Option<usize>,
    /// Whether any `count` members will do, instead of the nearest.
    pub(super) takes_any: bool,
    pub(super) with_distance: bool,
    pub(super) with_hash: bool,
    pub(super) with_position: bool,
    pub(super) destination: Option<&'a Bytes>,
    pub(super) stores_distance: bool,
}

impl<'a> GeoQuery<'a> {
    pub(super) fn parse_options(
        mut self,
        options: &'a [Bytes],
        syntax: SearchSyntax,
    ) -> Result<Self, CommandError> {
        let mut options = options.iter();
        while let Some(option) = options.next() {
            let mut next = || options.next().map_or_else(syntax_error, Ok);
            match &option.to_ascii_lowercase()[..] {
                b"withdist" => self.with_distance = true,
                b"withhash" => self.with_hash = true,
                b"withcoord" => self.with_position = true,
                b"any" => self.takes_any = true,
                b"asc" => self.order = Some(ScanDirection::Ascending),
                b"desc" => self.order = Some(ScanDirection::Descending),
                b"count" => match usize::try_from(parse_integer(next()?)?) {
                    Ok(count @ 1..) => self.count = Some(count),
                    _ => return reject_command("ERR COUNT must be > 0"),
                },
                word @ (b"store" | b"storedist") if syntax == SearchSyntax::Radius => {
                    (self.destination, self.stores_distance) = (Some(next()?), word == b"storedist");
                }
                b"storedist" if self.destination.is_some() => self.stores_distance = true,
                b"frommember" if self.centre.is_none() => self.centre = Some(SearchCentre::Member(next()?)),
                b"fromlonlat" if self.centre.is_none() => {
                    self.centre = Some(SearchCentre::Point(GeoPoint::parse(next()?, next()?)?));
                }
                b"byradius" if self.shape.is_none() => self.shape = Some(parse_circle(next()?, next()?)?),
                b"bybox" if self.shape.is_none() => {
                    self.shape = Some(parse_rectangle(next()?, next()?, next()?)?)
                }
                _ => return syntax_error(),
            }
        }
        if self.destination.is_some() && self.has_details() {
            let subject =
                if syntax == SearchSyntax::Search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            return reject_command(format!(
                "ERR {subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            ));
        }
        if self.takes_any && self.count.is_none() {
            return reject_command("ERR the ANY argument requires COUNT argument");
        }
        if self.count.is_some() && !self.takes_any {
            self.order.get_or_insert(ScanDirection::Ascending);
        }
        Ok(self)
    }

    pub(super) fn has_details(&self) -> bool {
        self.with_distance || self.with_hash || self.with_position
    }
}

pub(super) fn parse_circle(radius: &[u8], unit: &[u8]) -> Result<(GeoShape, f64), CommandError> {
    let (radius, unit) = (parse_length(radius, "radius")?, parse_unit(unit)?);
    Ok((GeoShape::Circle { radius: radius * unit }, unit))
}

fn parse_rectangle(width: &[u8], height: &[u8], unit: &[u8]) -> Result<(GeoShape, f64), CommandError> {
    let (width, height, unit) =
        (parse_length(width, "width")?, parse_length(height, "height")?, parse_unit(unit)?);
    Ok((GeoShape::Rectangle { width: width * unit, height: height * unit }, unit))
}

fn parse_length(argument: &[u8], name: &str) -> Result<f64, CommandError> {
    match parse_float(argument) {
        Ok(length @ 0.0..) => Ok(length),
        Ok(_) => reject_command(format!("ERR {name} cannot be negative")),
        Err(_) => reject_command(format!("ERR need numeric {name}")),
    }
}
