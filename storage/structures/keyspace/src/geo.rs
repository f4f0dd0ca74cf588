//! Geospatial commands. An index is a sorted set whose scores encode positions, as in Redis.

mod point;
mod query;
mod shape;

use crate::arguments::is_keyword;
use crate::error::{CommandError, CommandResult, collect_all, reject_command, syntax_error};
use crate::head::CollectionType;
use crate::reply::Reply;
use crate::sorted_sets::zadd;
use crate::view::{CollectionHandle, ScanDirection, TxnView};
use crate::zset_layout::{
    SCORES, ScoredMember, encode_score, load_indexed_members, read_score, replace_sorted_set,
};
use bytes::Bytes;
use point::{GeoPoint, parse_unit};
use query::{GeoQuery, SearchCentre, SearchSyntax, parse_circle};
use shape::GeoShape;

pub(crate) fn geoadd(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let is_option = |word: &&Bytes| ["NX", "XX", "CH"].iter().any(|option| is_keyword(word, option));
    let (head, rest) = arguments.split_at(1 + arguments[1..].iter().take_while(is_option).count());
    let has = |option| head[1..].iter().any(|word| is_keyword(word, option));
    let ((members, []), false) = (rest.as_chunks::<3>(), has("NX") && has("XX")) else {
        return syntax_error();
    };
    let mut words = head.to_vec();
    for [longitude, latitude, name] in members {
        words.extend([GeoPoint::parse(longitude, latitude)?.score().to_string().into(), name.clone()]);
    }
    zadd(view, &words)
}

pub(crate) fn geopos(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let points = read_points(view, arguments)?.into_iter();
    Ok(Reply::Array(points.map(|point| point.map_or(Reply::NoArray, position_reply)).collect()))
}

pub(crate) fn geohash(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let hashes = read_points(view, arguments)?.into_iter().map(|point| Some(point?.geohash().into()));
    Ok(Reply::Array(hashes.map(Reply::bulk_or_null).collect()))
}

pub(crate) fn geodist(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let unit = match &arguments[3..] {
        [] => 1.0,
        [unit] => parse_unit(unit)?,
        _ => return syntax_error(),
    };
    Ok(match read_points(view, &arguments[..3])?[..] {
        [Some(from), Some(to)] => distance_reply(from.distance_meters(to) / unit),
        _ => Reply::Nothing,
    })
}

pub(crate) fn geosearch(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    search(view, &arguments[0], &GeoQuery::default().parse_options(&arguments[1..], SearchSyntax::Search)?)
}

pub(crate) fn geosearchstore(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let query = GeoQuery { destination: Some(&arguments[0]), ..GeoQuery::default() };
    search(view, &arguments[1], &query.parse_options(&arguments[2..], SearchSyntax::Search)?)
}

pub(crate) fn georadius<const MAY_STORE: bool>(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let centre = SearchCentre::Point(GeoPoint::parse(&arguments[1], &arguments[2])?);
    search(view, &arguments[0], &parse_radius_query(centre, &arguments[3..], MAY_STORE)?)
}

pub(crate) fn georadiusbymember<const MAY_STORE: bool>(
    view: &mut TxnView<'_>,
    arguments: &[Bytes],
) -> CommandResult {
    search(
        view,
        &arguments[0],
        &parse_radius_query(SearchCentre::Member(&arguments[1]), &arguments[2..], MAY_STORE)?,
    )
}

fn parse_radius_query<'a>(
    centre: SearchCentre<'a>,
    rest: &'a [Bytes],
    may_store: bool,
) -> Result<GeoQuery<'a>, CommandError> {
    let query = GeoQuery {
        centre: Some(centre),
        shape: Some(parse_circle(&rest[0], &rest[1])?),
        ..GeoQuery::default()
    };
    query.parse_options(
        &rest[2..],
        if may_store { SearchSyntax::Radius } else { SearchSyntax::ReadOnlyRadius },
    )
}

/// The positions of the members that follow a key.
fn read_points(view: &mut TxnView<'_>, arguments: &[Bytes]) -> Result<Vec<Option<GeoPoint>>, CommandError> {
    let Some(set) = view.open_collection(&arguments[0], CollectionType::Sorted)? else {
        return Ok(vec![None; arguments.len() - 1]);
    };
    collect_all(arguments[1..].iter().map(|name| Ok(read_score(view, &set, name)?.map(GeoPoint::from_score))))
}

fn search(view: &mut TxnView<'_>, key: &[u8], query: &GeoQuery<'_>) -> CommandResult {
    let found = find_members(view, key, query)?.into_iter();
    if let Some(destination) = query.destination {
        let members = found
            .map(|(distance, (name, score))| (name, if query.stores_distance { distance } else { score }));
        return replace_sorted_set(view, destination, members.collect());
    }
    if !query.has_details() {
        return Ok(Reply::bulk_array(found.map(|(_, (name, _))| name)));
    }
    let rows = found.map(|(distance, (name, score))| {
        let mut row = vec![Reply::Bulk(name)];
        row.extend(query.with_distance.then(|| distance_reply(distance)));
        row.extend(query.with_hash.then_some(Reply::Integer(score as i64)));
        row.extend(query.with_position.then(|| position_reply(GeoPoint::from_score(score))));
        Reply::Array(row)
    });
    Ok(Reply::Array(rows.collect()))
}

/// The query's members in its order, each after its distance in the query's unit.
fn find_members(
    view: &mut TxnView<'_>,
    key: &[u8],
    query: &GeoQuery<'_>,
) -> Result<Vec<(f64, ScoredMember)>, CommandError> {
    let (Some(centre), Some((shape, unit))) = (&query.centre, query.shape) else {
        let options = if query.centre.is_none() { "FROMMEMBER or FROMLONLAT" } else { "BYRADIUS and BYBOX" };
        return reject_command(format!("ERR exactly one of {options} can be specified for geosearch"));
    };
    let Some(set) = view.open_collection(key, CollectionType::Sorted)? else { return Ok(Vec::new()) };
    let centre = match centre {
        SearchCentre::Point(point) => *point,
        SearchCentre::Member(name) => match read_score(view, &set, name)? {
            Some(score) => GeoPoint::from_score(score),
            None => return reject_command("ERR could not decode requested zset member"),
        },
    };
    let count = query.count.unwrap_or(usize::MAX);
    let members = read_area(view, &set, (centre, shape), if query.takes_any { count } else { usize::MAX })?;
    let distance = |score| centre.distance_meters(GeoPoint::from_score(score)) / unit;
    let mut found = Vec::from_iter(members.into_iter().map(|member| (distance(member.1), member)));
    #[expect(clippy::disallowed_methods, reason = "a hot path")]
    match query.order {
        Some(ScanDirection::Ascending) => found.sort_by(|one, other| one.0.total_cmp(&other.0)),
        Some(ScanDirection::Descending) => found.sort_by(|one, other| other.0.total_cmp(&one.0)),
        None => {}
    }
    found.truncate(count);
    Ok(found)
}

/// At most `count` members within an area. It reads more of each covering range until it has them.
fn read_area(
    view: &mut TxnView<'_>,
    set: &CollectionHandle,
    (centre, shape): (GeoPoint, GeoShape),
    count: usize,
) -> Result<Vec<ScoredMember>, CommandError> {
    let mut limit = count;
    loop {
        let ranges = collect_all(shape.covering_scores(centre).into_iter().map(|scores| {
            let [start, end] = [scores.start, scores.end].map(|score| encode_score(score as f64));
            let records =
                view.items_in_range(set, SCORES, (&start, Some(&end)), limit, ScanDirection::Ascending)?;
            load_indexed_members(view, set, &records)
        }))?;
        let is_complete = ranges.iter().all(|members| members.len() < limit);
        let is_inside = |(_, score): &ScoredMember| shape.contains(centre, GeoPoint::from_score(*score));
        let found = Vec::from_iter(ranges.into_iter().flatten().filter(is_inside).take(count));
        if is_complete || found.len() == count {
            return Ok(found);
        }
        limit = limit.saturating_mul(4);
    }
}

fn position_reply(point: GeoPoint) -> Reply {
    Reply::Array([point.longitude, point.latitude].map(Reply::long_double).into())
}

fn distance_reply(distance: f64) -> Reply {
    Reply::bulk_from_text(format!("{distance:.4}"))
}
