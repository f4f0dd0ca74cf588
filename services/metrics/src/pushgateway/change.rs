//! Pushes to a group, and deletes one. A change is a conditional write of the group's record, and then its samples.
//!
//! If the node dies between the two, the publisher supplies the samples at its next interval, and ended series vanish after PromQL's
//! five minutes.

use super::families::DecodedPush;
use super::group::{
    GROUP_BYTES_MAX, MetricFamily, MetricGroup, SAMPLES_MAX, check_distinct, is_time_metric, too_large,
};
use super::grouping_key::{GROUPS, GroupingKey};
use super::samples::{GroupChange, SERIES_COPIES, read_group};
use axum::http::StatusCode;
use client::{AuditPrincipal, Range};
use proto::{Code, Error};
use service_host::{Host, MemoryClass, Problem, Reservation};
use service_metrics_definitions::{RecordListing, SPACE};
use service_recipes::{from_json, missing_space_as_empty, to_json};
use service_segments::run_blocking;
use service_series::{Labels, MemoryMeter};
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// The limit of all groups together, of which each counts as at least a kibibyte.
const ALL_GROUPS_BYTES_MAX: usize = 32 << 20;
const GROUP_BYTES_MIN: usize = 1 << 10;

/// How long a node relies on its last sum of all groups.
const USAGE_AGE_MAX: Duration = Duration::from_secs(30);

const SCAN_PAGE_BYTES: u32 = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PushMode {
    /// `PUT`
    ReplaceGroup,
    /// `POST`
    ReplaceFamilies,
}

impl PushMode {
    /// Whether a push of `families` leaves its group without metrics, whatever it had.
    pub(super) fn empties_group(self, families: &BTreeMap<String, MetricFamily>) -> bool {
        self == Self::ReplaceGroup && families.keys().all(|name| is_time_metric(name))
    }
}

/// What the changes at one node share.
#[derive(Default)]
struct NodeState {
    /// When this node last summed all groups, and that sum with its own changes since. A counter in the cluster would be exact, but
    /// every push would contend for it.
    usage: Mutex<Option<(Instant, usize)>>,
}

/// What a push writes.
pub(super) struct GroupUpdate {
    pub(super) record: String,
    pub(super) added: HashSet<Labels>,
    pub(super) ended: Vec<Labels>,
}

/// Runs to its end even if the sender leaves, so that a write is followed by its samples.
pub(super) async fn push_group(
    host: Host,
    sender: String,
    (key, mode): (GroupingKey, PushMode),
    push: DecodedPush,
) -> Result<(), Problem> {
    let (families, memory) = (Arc::new(push.families), MemoryMeter::detach(push.charge));
    run_to_end(async move {
        let (mut retries, _memory) = (host.client().conflict_retries("push to a group"), memory);
        loop {
            retries.begin_attempt().await?;
            if try_push(&host, &sender, (&key, mode), &families, push.fault.clone()).await? {
                return Ok(());
            }
        }
    })
    .await
}

/// As in the Pushgateway, a group that does not exist is no error.
pub(super) async fn delete_group(host: Host, key: GroupingKey) -> Result<(), Problem> {
    run_to_end(async move {
        let ([.., record_key], mut retries) =
            (key.record_keys(), host.client().conflict_retries("delete a group"));
        loop {
            retries.begin_attempt().await?;
            let stored = read_group(&host, &record_key).await?;
            if stored.record_bytes == 0 {
                return Ok(());
            }
            let memory = reserve(&host, stored.group.as_ref().map_or(0, MetricGroup::series_bytes)).await?;
            let series =
                run_blocking(move || stored.group.as_ref().map(MetricGroup::series).unwrap_or_default())
                    .await?;
            let ended = Vec::from_iter(series.into_iter().map(|(labels, _)| labels));
            let change = GroupChange { host: host.clone(), key: key.clone(), ended, memory };
            let deletion = host.client().space(SPACE).transaction().when(&record_key, stored.unchanged);
            match deletion.delete(&record_key).commit().await {
                Ok(outcome) if !outcome.held => {}
                Ok(_) => {
                    let (samples, usage) =
                        tokio::join!(change.store_samples(), update_usage(&host, stored.record_bytes, 0));
                    usage?;
                    return samples?.map_or(Ok(()), |why| {
                        Err(Problem::bad_request(format!(
                            "the group is deleted, but not all of its series have ended: {why}"
                        )))
                    });
                }
                Err(error) => return Err(change.follow_failed_write(stored.unchanged, error)),
            }
        }
    })
    .await
}

async fn run_to_end(
    change: impl Future<Output = Result<(), Problem>> + Send + 'static,
) -> Result<(), Problem> {
    common::task::spawn(AuditPrincipal::run_as_principal(AuditPrincipal::current(), change))
        .await
        .map_err(|_| Error::unknown(Code::Unavailable, "the node is stopping"))?
}

/// False if another request has changed the group meanwhile. A push with a fault only becomes the group's last failure.
async fn try_push(
    host: &Host,
    sender: &str,
    (key, mode): (&GroupingKey, PushMode),
    families: &Arc<BTreeMap<String, MetricFamily>>,
    mut fault: Option<String>,
) -> Result<bool, Problem> {
    let [.., record_key] = key.record_keys();
    let stored = read_group(host, &record_key).await?;
    let now_ms = host.cluster_time().await?.agreed_unix_ms();
    let old = Arc::new(
        stored.group.unwrap_or_else(|| MetricGroup { labels: key.labels(), ..MetricGroup::default() }),
    );
    let new = apply_push(&old, mode, families, now_ms)?;
    let memory = reserve(host, old.series_bytes() + new.series_bytes()).await?;
    let plan = async |new: MetricGroup| {
        let old = old.clone();
        run_blocking(move || plan_update(&old, &new)).await
    };
    let mut planned = if let Some(why) = fault.take() { Err(why) } else { plan(new).await? };
    if let Ok(update) = &mut planned
        && let Some(why) = find_conflict(host, key, std::mem::take(&mut update.added)).await?
    {
        planned = Err(why);
    }
    let update = match planned {
        Ok(update) => update,
        Err(why) => {
            fault = Some(why);
            plan(MetricGroup { failed_ms: now_ms, ..(*old).clone() }).await?.map_err(Problem::bad_request)?
        }
    };
    if update.record.len() > GROUP_BYTES_MAX {
        return Err(too_large().into());
    }
    update_usage(host, stored.record_bytes, update.record.len()).await?;
    let write = host.space().space(SPACE).transaction().when(&record_key, stored.unchanged);
    let change = GroupChange { host: host.clone(), key: key.clone(), ended: update.ended, memory };
    match write.put(&record_key, &update.record).commit().await {
        Ok(outcome) if !outcome.held => return Ok(false),
        Ok(_) => {}
        Err(error) => return Err(change.follow_failed_write(stored.unchanged, error)),
    }
    match (fault, change.store_samples().await) {
        (Some(why), _) => Err(Problem::bad_request(format!("refused a push from {sender}: {why}"))),
        (None, Ok(None)) => Ok(true),
        (None, Ok(Some(why))) => {
            Err(Problem::bad_request(format!("the group is stored, but not all of its samples: {why}")))
        }
        (None, Err(error)) => Err(error.into()),
    }
}

pub(super) fn apply_push(
    old: &MetricGroup,
    mode: PushMode,
    families: &BTreeMap<String, MetricFamily>,
    now_ms: u64,
) -> Result<MetricGroup, Error> {
    check_replacements(old, mode, families)?;
    let kept = if mode == PushMode::ReplaceFamilies { old.families.clone() } else { BTreeMap::new() };
    let mut new = MetricGroup { labels: old.labels.clone(), families: kept, ..*old };
    new.add_families(families, now_ms);
    if new.samples() > SAMPLES_MAX { Err(too_large()) } else { Ok(new) }
}

/// An add-only token replaces or removes no metric that another token has pushed.
fn check_replacements(
    old: &MetricGroup,
    mode: PushMode,
    families: &BTreeMap<String, MetricFamily>,
) -> Result<(), Error> {
    let token = families.values().find_map(|family| family.pushed_by.as_ref());
    let Some(token) = token.filter(|token| token.is_add_only) else { return Ok(()) };
    let replaces_foreign = old.families.iter().any(|(name, family)| {
        (mode == PushMode::ReplaceGroup || families.contains_key(name))
            && family.pushed_by.as_ref().is_some_and(|owner| owner.name != token.name)
    });
    let why = "the push would replace metrics of another token, which an add-only token may not do: push to another \
               group, or delete this one with a write token";
    if replaces_foreign { Err(Error::new(Code::Forbidden, why)) } else { Ok(()) }
}

/// An error says why `new` cannot be stored.
pub(super) fn plan_update(old: &MetricGroup, new: &MetricGroup) -> Result<GroupUpdate, String> {
    let mut added = check_distinct(&new.series())?;
    let ended =
        old.series().into_iter().map(|(labels, _)| labels).filter(|labels| !added.remove(labels)).collect();
    Ok(GroupUpdate { record: to_json(new), added, ended })
}

/// Names a series of `added` that another group has. Only a group of the same job with other label names can.
async fn find_conflict(
    host: &Host,
    key: &GroupingKey,
    added: HashSet<Labels>,
) -> Result<Option<String>, Problem> {
    if added.is_empty() {
        return Ok(None);
    }
    let ([of_job, of_names, _], added) = (key.record_keys(), Arc::new(added));
    let range = || Range { page_bytes: SCAN_PAGE_BYTES, ..Range::prefix(of_job.as_str()) };
    let (space, own_labels) = (host.client().space(SPACE), key.labels());
    let mut scan = space.scan(range());
    while let Some(page) = missing_space_as_empty(scan.next_page().await)? {
        if page.records.last().is_some_and(|last| last.key.starts_with(of_names.as_bytes())) {
            // `0` follows the slash.
            scan = space
                .scan(Range { start: format!("{}0", &of_names[..of_names.len() - 1]).into(), ..range() });
        }
        let others = page.records.iter().filter(|record| !record.key.starts_with(of_names.as_bytes()));
        for other in others.filter_map(|record| from_json::<MetricGroup>(&record.value)) {
            if other.labels.iter().any(|(name, value)| own_labels.get(name).is_some_and(|own| own != value)) {
                continue;
            }
            let added = added.clone();
            let find = move || {
                let mut series = other.families.values().flat_map(|family| other.series_of(family));
                let (shared, _) = series.find(|(labels, _)| added.contains(labels))?;
                Some(format!(
                    "the group {:?} already has this series: {:.200}",
                    other.labels,
                    shared.to_string()
                ))
            };
            if let Some(why) = run_blocking(find).await? {
                return Ok(Some(why));
            }
        }
    }
    Ok(None)
}

async fn reserve(host: &Host, series_bytes: usize) -> Result<Reservation, Error> {
    Ok(host
        .memory()
        .account("metrics pushes", MemoryClass::Write)
        .reserve(SERIES_COPIES * series_bytes)
        .await?)
}

/// Counts a record's change of size, where 0 stands for none, or refuses it. A group that does not grow is never refused.
async fn update_usage(host: &Host, old_bytes: usize, new_bytes: usize) -> Result<(), Problem> {
    // In whole units, so that a value with one more digit is no growth.
    let [old_bytes, new_bytes] = [old_bytes, new_bytes].map(|bytes| bytes.next_multiple_of(GROUP_BYTES_MIN));
    if old_bytes == new_bytes {
        return Ok(());
    }
    let state = host.shared::<NodeState>();
    let mut usage = state.usage.lock().await;
    if new_bytes > old_bytes && usage.is_none_or(|(summed_at, _)| summed_at.elapsed() > USAGE_AGE_MAX) {
        let mut sum = 0;
        RecordListing::start(host)
            .await?
            .visit(GROUPS, |record| sum += record.value.len().next_multiple_of(GROUP_BYTES_MIN))
            .await?;
        *usage = Some((Instant::now(), sum));
    }
    let Some((_, bytes)) = &mut *usage else { return Ok(()) };
    let after = (*bytes + new_bytes).saturating_sub(old_bytes);
    if new_bytes > old_bytes && after > ALL_GROUPS_BYTES_MAX {
        let why = format!(
            "all pushed groups together have at most {ALL_GROUPS_BYTES_MAX} bytes: delete those that are obsolete"
        );
        return Err(Problem::new(StatusCode::INSUFFICIENT_STORAGE, why));
    }
    *bytes = after;
    Ok(())
}
