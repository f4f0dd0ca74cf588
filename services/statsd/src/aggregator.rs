//! Aggregates the lines that one node receives. A pure state machine: the caller passes the time and stores what a flush emits.
//!
//! Senders of the same name share its aggregate, as in any StatsD server. The name counts against the limit of the sender that
//! used it first, and its samples are stored under that sender.

use crate::aggregate::{MetricAggregate, MetricType, SetFullError, fixed_hash};
use crate::line::{Measurement, StatsdLine};
use service_series::intake::DropReason;
use service_series::{NAME_LABEL, Sample};
use std::collections::BTreeMap;
use std::sync::Arc;

/// After a larger step back, flushes follow the clock again.
const CLOCK_STEP_MS_MAX: i64 = 60_000;

/// The labels that a flush adds. A tag of the same name is stored with the prefix `exported_`.
const NODE_LABEL: &str = "node";
const TYPE_LABEL: &str = "metric_type";

/// The limits of a name with its tags.
const KEY_BYTES_MAX: usize = 2 << 10;
const TAGS_MAX: usize = 60;

/// What a sample takes in a batch beyond the key of its name.
const SAMPLE_OVERHEAD_BYTES: usize = 48;

/// Separates the parts of a key. No line contains it.
const SEPARATOR: char = '\n';

/// The limits of an [`Aggregator`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct AggregatorConfig {
    /// How long a name is kept after its last line.
    pub(crate) name_expiry_ms: u64,
    /// Leaves room for the other programs behind a sender's address.
    pub(crate) program_names_max: usize,
    pub(crate) sender_max: AggregatorUsage,
    pub(crate) total_max: AggregatorUsage,
}

/// What takes memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AggregatorUsage {
    pub(crate) names: usize,
    /// As [`name_bytes`] counts them.
    pub(crate) name_bytes: usize,
    /// Timer values and set members, in one interval.
    pub(crate) values: usize,
}

impl AggregatorUsage {
    fn add_name(&mut self, bytes: usize) {
        self.names += 1;
        self.name_bytes += bytes;
    }
}

/// The interval that a flush ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FlushInterval {
    pub(crate) end_ms: i64,
    pub(crate) length_ms: u64,
}

/// The names that a node has received recently.
#[derive(Debug)]
pub(crate) struct Aggregator {
    config: AggregatorConfig,
    node: String,
    /// By the name and the labels' names and values, joined by [`SEPARATOR`].
    names: BTreeMap<Box<str>, TrackedName>,
    /// Only senders that use something.
    sender_usage: BTreeMap<Arc<str>, AggregatorUsage>,
    total_usage: AggregatorUsage,
    /// The number of names by [`program_id`].
    program_names: BTreeMap<u64, usize>,
    /// The end of the last interval.
    flushed_ms: i64,
    /// Reused for each lookup.
    key: String,
}

#[derive(Debug)]
struct TrackedName {
    owner: Arc<str>,
    metric_type: MetricType,
    aggregate: MetricAggregate,
    is_new: bool,
    /// The length of the intervals that have ended without a line; `None` if the current one has a line.
    idle_ms: Option<u64>,
}

impl Aggregator {
    /// `node` becomes a label, so that nodes which receive the same name write different series.
    pub(crate) fn new(config: AggregatorConfig, node: String) -> Self {
        let (names, sender_usage, total_usage, program_names, key) = Default::default();
        Self { config, node, names, sender_usage, total_usage, program_names, flushed_ms: 0, key }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Adds all measurements of `line` that are within the limits.
    ///
    /// # Errors
    /// The limit that one of them exceeds.
    pub(crate) fn add_line(&mut self, sender: &str, line: &StatsdLine<'_>) -> Result<(), DropReason> {
        let (mut result, mut keyed_type) = (Ok(()), None);
        for &measurement in &line.measurements {
            let metric_type = MetricType::of(measurement);
            if keyed_type.replace(metric_type) != Some(metric_type) {
                write_key(&mut self.key, line, metric_type)?;
            }
            result = result.and(self.add_measurement(sender, measurement));
        }
        result
    }

    /// Ends the interval, and calls `emit` with the sender, the labels and each sample.
    pub(crate) fn flush(
        &mut self,
        interval: FlushInterval,
        mut emit: impl FnMut(&Arc<str>, &mut [(&str, &str)], Sample),
    ) {
        // If the clock steps back, a flush must still not overwrite an earlier one, unless that one's time was far off.
        if self.flushed_ms - interval.end_ms > CLOCK_STEP_MS_MAX {
            self.flushed_ms = 0;
        }
        let start_ms = (interval.end_ms - interval.length_ms as i64).max(self.flushed_ms) + 1;
        let end_ms = interval.end_ms.max(start_ms + 1);
        let seconds = interval.length_ms.max(1) as f64 / 1_000.0;
        self.flushed_ms = end_ms;
        self.total_usage = AggregatorUsage::default();
        self.sender_usage.clear();
        self.program_names.clear();
        self.names.retain(|key, tracked| {
            let idle_ms = tracked.idle_ms.map_or(0, |idle_ms| idle_ms + interval.length_ms);
            tracked.idle_ms = Some(idle_ms);
            let mut emit = |suffix: &str, sample| {
                with_labels(key, suffix, &self.node, |labels| emit(&tracked.owner, labels, sample));
            };
            let suffixes = tracked.metric_type.suffixes().iter();
            if idle_ms >= self.config.name_expiry_ms {
                suffixes.for_each(|suffix| emit(suffix, Sample::stale(end_ms)));
                return false;
            }
            if std::mem::take(&mut tracked.is_new) {
                // Without a zero before it, `increase()` would miss a total's first interval, and its restart.
                let totals = suffixes.filter(|suffix| suffix.starts_with('_'));
                totals.for_each(|suffix| emit(suffix, Sample { time_ms: start_ms, value: 0.0 }));
            }
            tracked.aggregate.flush(seconds, |suffix, value| emit(suffix, Sample { time_ms: end_ms, value }));
            let bytes = name_bytes(key, tracked.metric_type);
            self.sender_usage.entry(tracked.owner.clone()).or_default().add_name(bytes);
            self.total_usage.add_name(bytes);
            *self.program_names.entry(program_id(&tracked.owner, key)).or_default() += 1;
            true
        });
    }

    /// Adds `measurement` to the name in `self.key`.
    fn add_measurement(&mut self, sender: &str, measurement: Measurement<'_>) -> Result<(), DropReason> {
        let AggregatorConfig { sender_max, total_max, .. } = self.config;
        let used = self.sender_usage.get(sender).copied().unwrap_or_default();
        let tracked = match self.names.get_mut(self.key.as_str()) {
            Some(tracked) => tracked,
            None if used.names >= sender_max.names || self.total_usage.names >= total_max.names => {
                return Err("series_limit");
            }
            None => {
                let bytes = name_bytes(&self.key, MetricType::of(measurement));
                if used.name_bytes + bytes > sender_max.name_bytes
                    || self.total_usage.name_bytes + bytes > total_max.name_bytes
                {
                    return Err("no_memory");
                }
                let program_names = self.program_names.entry(program_id(sender, &self.key)).or_default();
                if *program_names >= self.config.program_names_max {
                    return Err("series_limit");
                }
                *program_names += 1;
                let (owner, metric_type) = (Arc::<str>::from(sender), MetricType::of(measurement));
                self.sender_usage.entry(owner.clone()).or_default().add_name(bytes);
                self.total_usage.add_name(bytes);
                let aggregate = MetricAggregate::new(metric_type);
                let tracked = TrackedName { owner, metric_type, aggregate, is_new: true, idle_ms: None };
                self.names.entry(self.key.as_str().into()).or_insert(tracked)
            }
        };
        tracked.idle_ms = None;
        let has_budget = used.values < sender_max.values && self.total_usage.values < total_max.values;
        if tracked.aggregate.add(measurement, has_budget).map_err(|SetFullError| "set_limit")? {
            self.total_usage.values += 1;
            match self.sender_usage.get_mut(sender) {
                Some(usage) => usage.values += 1,
                None => {
                    self.sender_usage
                        .insert(sender.into(), AggregatorUsage { names: 0, name_bytes: 0, values: 1 });
                }
            }
        }
        Ok(())
    }
}

/// Roughly the memory of a name, and of the samples that a flush makes of it.
fn name_bytes(key: &str, metric_type: MetricType) -> usize {
    size_of::<TrackedName>() + (1 + metric_type.suffixes().len()) * (key.len() + SAMPLE_OVERHEAD_BYTES)
}

/// Tells apart the programs of a sender by the first word of their names, as the store's series limit does.
fn program_id(sender: &str, key: &str) -> u64 {
    fixed_hash((sender, key.split(['.', '_', SEPARATOR]).next()))
}

/// A label has one value, so the values of a repeated tag are joined by commas.
fn write_key(key: &mut String, line: &StatsdLine<'_>, metric_type: MetricType) -> Result<(), DropReason> {
    key.clear();
    key.push_str(line.name);
    let mut push = |separator: char, prefix: &str, text: &str| {
        key.push(separator);
        key.push_str(prefix);
        key.push_str(text);
    };
    push(SEPARATOR, "", TYPE_LABEL);
    push(SEPARATOR, "", metric_type.as_str());
    let mut previous = None;
    for &(name, value) in line.tags.iter().filter(|(_, value)| !value.is_empty()) {
        if previous.replace(name) == Some(name) {
            push(',', "", value);
            continue;
        }
        let is_reserved = [NAME_LABEL, NODE_LABEL, TYPE_LABEL].contains(&name);
        push(SEPARATOR, if is_reserved { "exported_" } else { "" }, name);
        push(SEPARATOR, "", value);
    }
    if key.len() > KEY_BYTES_MAX || line.tags.len() > TAGS_MAX { Err("too_long") } else { Ok(()) }
}

fn with_labels(key: &str, suffix: &str, node: &str, use_labels: impl FnOnce(&mut [(&str, &str)])) {
    let mut parts = key.split(SEPARATOR);
    let name = [parts.next().unwrap_or_default(), suffix].concat();
    let mut labels = vec![(NAME_LABEL, name.as_str()), (NODE_LABEL, node)];
    labels.extend(std::iter::from_fn(|| parts.next().zip(parts.next())));
    use_labels(&mut labels);
}

#[cfg(test)]
mod tests;
