//! `GET /v1/metrics/search`. A node keeps its last name index for a while, because a search follows every keystroke.

use super::name_index::NameIndex;
use super::suggestion::MetricSuggestion;
use super::window::{DAY_MS, HOUR_MS, TimeWindow};
use axum::Json;
use axum::extract::{Extension, Query, State};
use proto::Error;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_host::{Caller, Host, MemoryClass, Problem};
use service_segments::run_blocking;
use service_series::{HiddenNodeMetrics, MemoryMeter, NAME_LABEL, SeriesStore};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

const TEXT_BYTES_MAX: usize = 4096;
const MATCHES_MAX: usize = 30;

/// The series whose labels can be searched, and the names that can, on a large node.
const SERIES_MAX: usize = 250_000;
const NAMES_MAX: usize = 1_000_000;

/// A small node indexes one series and two names for each such part of the memory that a request may have.
const BYTES_PER_SERIES: usize = 2 << 10;

/// Roughly what indexing needs for a series or a name, beyond three copies of its text.
const ENTRY_BYTES: usize = 192;

/// A larger index is built anew for each search.
const CACHE_BYTES: usize = 256 << 20;

/// An index is used for this many times as long as it took to build: a small one is always fresh, and a large one takes
/// a small share of a core.
const LIFETIME_FACTOR: u32 = 30;
const LIFETIME_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct MetricSearchParams {
    /// Words, each of which must match the name or a label; or a Graphite pattern, such as `servers.*.cpu`.
    #[serde(default)]
    q: String,
    /// The length of the time range; default 15 minutes. The search also covers the day before it.
    range_ms: Option<u64>,
    /// The end of the range, in Unix milliseconds; default now.
    to_ms: Option<u64>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct MetricSearchResult {
    /// At most 30, the best first.
    matches: Vec<MetricSuggestion>,
    /// The number of matching names.
    total: usize,
    /// Whether there are too many series to search all of their labels.
    is_partial: bool,
}

/// A search holds the lock throughout, so searches never take more than one core.
#[derive(Default)]
struct NameIndexCache(Arc<Mutex<Option<Arc<CachedIndex>>>>);

struct CachedIndex {
    index: NameIndex,
    memory_bytes: usize,
    is_partial: bool,
    window: TimeWindow,
    hidden: HiddenNodeMetrics,
    expires: Instant,
}

pub(super) async fn search_metrics(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Query(MetricSearchParams { q: text, range_ms, to_ms }): Query<MetricSearchParams>,
) -> Result<Json<MetricSearchResult>, Problem> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(Problem::bad_request(format!(
            "q has at most {TEXT_BYTES_MAX} bytes, not {}",
            text.len()
        )));
    }
    let now_ms = host.cluster_time().await?.agreed_unix_ms();
    let window = widen(TimeWindow::from_parameters(range_ms, to_ms.unwrap_or(now_ms))?);
    let hidden = HiddenNodeMetrics::for_caller(&caller);
    let cache = host.shared::<NameIndexCache>();
    let mut slot = Arc::clone(&cache.0).lock_owned().await;
    let account = host.memory().account("metrics graphs", MemoryClass::Read);
    let (cached, meter) = match slot.take().filter(|cached| {
        cached.window == window && cached.hidden == hidden && Instant::now() < cached.expires
    }) {
        Some(cached) => (cached, MemoryMeter::new(&account)),
        None => MemoryMeter::run(&account, |meter| build_index(&host, window, hidden, meter)).await?,
    };
    *slot = (cached.memory_bytes <= host.memory().cache_bytes(CACHE_BYTES)).then(|| cached.clone());
    let is_partial = cached.is_partial;
    let search = move || {
        // The thread runs on if the request is dropped.
        let _held = (slot, meter);
        cached.index.search(&text, MATCHES_MAX)
    };
    let (matches, total) = run_blocking(search).await?;
    Ok(Json(MetricSearchResult { matches, total, is_partial }))
}

/// Adds the day before, to find what has stopped arriving, and rounds to hours, so that the window of "now" stays the same.
fn widen(TimeWindow { from_ms, to_ms }: TimeWindow) -> TimeWindow {
    let start_of_hour = |time_ms: i64| time_ms - time_ms.rem_euclid(HOUR_MS);
    TimeWindow { from_ms: start_of_hour(from_ms - DAY_MS), to_ms: start_of_hour(to_ms + HOUR_MS) }
}

/// Also returns `meter`, which covers the index.
async fn build_index(
    host: &Host,
    window: TimeWindow,
    hidden: HiddenNodeMetrics,
    meter: MemoryMeter,
) -> Result<(Arc<CachedIndex>, MemoryMeter), Error> {
    let reader = SeriesStore::of(host).reader().await?.without(hidden).with_meter(&meter);
    let (started, room) = (Instant::now(), meter.bytes_max() / BYTES_PER_SERIES);
    let (series_max, names_max) = (SERIES_MAX.min(room), NAMES_MAX.min(2 * room));
    let series = reader.label_sets(&[], window.from_ms, window.to_ms, series_max).await?;
    let charge = meter.charge(series.iter().map(|labels| 3 * labels.memory_bytes() + ENTRY_BYTES).sum())?;
    let is_partial = series.len() == series_max;
    let names = match is_partial {
        true => reader.label_values(NAME_LABEL, &[], window.from_ms, window.to_ms, names_max).await?,
        false => Vec::new(),
    };
    charge.add(names.iter().map(|name| 3 * name.len() + ENTRY_BYTES).sum())?;
    let (index, _charge) = run_blocking(move || (NameIndex::new(&series, &names), charge)).await?;
    let expires = Instant::now() + (started.elapsed() * LIFETIME_FACTOR).min(LIFETIME_MAX);
    Ok((
        Arc::new(CachedIndex {
            memory_bytes: index.memory_bytes(),
            index,
            is_partial,
            window,
            hidden,
            expires,
        }),
        meter,
    ))
}
