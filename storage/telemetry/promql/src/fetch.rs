//! Decides what each selector of a query needs from the store, and reads it.

use crate::duration::{DAY_MS, HOUR_MS};
use crate::error::QueryError;
use crate::expression::{Expression, ExpressionKind, Selector};
use crate::grid::{LOOKBACK_MS, StepGrid};
use foldhash::HashMap;
use service_series::{Selection, Series, SeriesReader};

/// The most samples and rollups that one query reads.
const POINTS_MAX: usize = 20_000_000;

/// The most series that one query reads.
const SERIES_MAX: usize = 200_000;

/// A window this long reads hours even if it is evaluated only once: they move its edges by less than 1 %.
const LONG_WINDOW_MS: i64 = 7 * DAY_MS;

/// The series of each selector, by its id.
pub(crate) type FetchedSeries = HashMap<usize, Vec<Series>>;

pub(crate) async fn fetch(
    reader: &SeriesReader,
    expression: &Expression,
    grid: &StepGrid,
) -> Result<FetchedSeries, QueryError> {
    let (mut fetched, mut points_max, mut series_max) = (FetchedSeries::default(), POINTS_MAX, SERIES_MAX);
    for (id, selection) in plan_selections(expression, grid) {
        let found = reader.select(&Selection { points_max, series_max, ..selection }).await?;
        let points = found.iter().map(|series| series.samples.len() + series.rollups.len()).sum();
        (points_max, series_max) =
            (points_max.saturating_sub(points), series_max.saturating_sub(found.len()));
        fetched.insert(id, found);
    }
    Ok(fetched)
}

/// What to read for each selector, with its id.
pub(crate) fn plan_selections(expression: &Expression, grid: &StepGrid) -> Vec<(usize, Selection)> {
    match &expression.kind {
        ExpressionKind::Selector(selector) => vec![(selector.id, plan_selection(selector, grid))],
        ExpressionKind::Subquery(subquery) => plan_selections(&subquery.inner, &grid.of_subquery(subquery)),
        kind => kind.children().into_iter().flat_map(|child| plan_selections(child, grid)).collect(),
    }
}

fn plan_selection(selector: &Selector, grid: &StepGrid) -> Selection {
    let times = grid.shifted(selector.modifiers);
    let allows_hours = match selector.range_ms {
        _ if times.step_ms == 0 => selector.range_ms >= Some(LONG_WINDOW_MS),
        Some(range_ms) => times.step_ms.min(range_ms) >= HOUR_MS,
        None => times.step_ms >= HOUR_MS,
    };
    Selection {
        matchers: selector.matchers.clone(),
        from_ms: times.first_ms - selector.range_ms.unwrap_or(LOOKBACK_MS) + 1,
        to_ms: times.last_ms(),
        allows_hours,
        adds_nearby_rollups: true,
        ..Selection::default()
    }
}
