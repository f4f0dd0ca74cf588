//! Lists the streams of a time range, for the browsers of labels. The store has no index of them, so this reads the lines, the
//! latest first, for a limited time.

use crate::entry::{Label, LabelOrigin, StoredLine};
use crate::selector::{StreamCache, StreamSelector};
use proto::Error;
use service_lines::{LineConsumer, LineGroup, LineStore};
use service_promql::QueryError;
use service_series::{Labels, MemoryCharge, MemoryMeter};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

const STREAMS_MAX: usize = 50_000;

/// What a stream takes in the listing, beside its labels.
const OVERHEAD_BYTES: usize = 96;

/// How much a stream holds in a time range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamVolume {
    /// Its entries.
    pub entries: u64,
    /// The size of their texts.
    pub bytes: u64,
}

/// The streams that have entries in a time range.
#[derive(Debug)]
#[non_exhaustive]
pub struct StreamListing {
    /// Without the labels of single entries.
    pub streams: BTreeMap<Labels, StreamVolume>,
    /// Whether the earliest arrivals were left unread, for lack of time or because there are too many streams.
    pub is_partial: bool,
    memory: MemoryCharge,
}

impl StreamListing {
    /// Lists the streams that match any of `selectors`, reading for about `duration` at most.
    ///
    /// # Errors
    /// If memory is short, or the store fails.
    pub async fn load(
        store: &LineStore,
        meter: &MemoryMeter,
        selectors: Vec<StreamSelector>,
        time_ns: Range<i64>,
        duration: Duration,
    ) -> Result<Self, QueryError> {
        let selection = match &selectors[..] {
            [only] => only.selection(time_ns),
            _ => StreamSelector::default().selection(time_ns),
        };
        let listing = Self { streams: BTreeMap::new(), is_partial: false, memory: meter.empty() };
        let collector =
            StreamCollector { selectors, deadline: Instant::now() + duration, listing, failure: None };
        let collector = store.consume(&selection, collector).await?;
        collector.failure.map_or(Ok(collector.listing), |error| Err(error.into()))
    }
}

struct StreamCollector {
    selectors: Vec<StreamSelector>,
    deadline: Instant,
    listing: StreamListing,
    failure: Option<Error>,
}

impl StreamCollector {
    fn add(&mut self, lines: &LineGroup<'_>) -> Result<(), Error> {
        let describe = |labels: Vec<Label<'_>>| {
            let own = labels.iter().filter(|label| label.origin != LabelOrigin::Metadata);
            let is_selected = self.selectors.iter().any(|selector| selector.matches(&labels));
            is_selected
                .then(|| (Labels::from_pairs(own.map(|it| (&*it.name, &*it.value))), StreamVolume::default()))
        };
        let mut streams = StreamCache::new();
        for line in lines.iter() {
            if let Some((_, volume)) = streams.get(&line, describe) {
                volume.entries += 1;
                volume.bytes += StoredLine::of_view(&line).text.len() as u64;
            }
        }
        for (labels, volume) in streams.into_values().flatten() {
            if !self.listing.streams.contains_key(&labels) {
                self.listing.memory.add(labels.memory_bytes() + OVERHEAD_BYTES)?;
            }
            let total = self.listing.streams.entry(labels).or_default();
            *total =
                StreamVolume { entries: total.entries + volume.entries, bytes: total.bytes + volume.bytes };
        }
        Ok(())
    }
}

impl LineConsumer for StreamCollector {
    fn consume(&mut self, lines: &LineGroup<'_>) -> bool {
        self.listing.is_partial =
            self.listing.streams.len() >= STREAMS_MAX || Instant::now() >= self.deadline;
        if !self.listing.is_partial {
            self.failure = self.add(lines).err();
        }
        !self.listing.is_partial && self.failure.is_none()
    }
}
