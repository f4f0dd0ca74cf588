//! The metrics of one push, whichever format they came in.

use super::group::{GROUP_BYTES_MAX, MetricFamily, SAMPLES_MAX, check_series, too_large};
use super::grouping_key::GroupingKey;
use service_metrics_scrape::{DecodeError, MetricType, write_sample_line};
use service_series::{Labels, MemoryCharge, MemoryMeter, NAME_LABEL};
use std::collections::{BTreeMap, HashSet};

/// Roughly what a family or a sample costs beyond its text, and how often that text is held while a push is decoded.
const ITEM_BYTES: usize = 160;
const TEXT_COPIES: usize = 3;

/// Collects the families of a push.
pub(crate) struct PushedFamilies<'a> {
    key: &'a GroupingKey,
    push: DecodedPush,
    samples: usize,
    text_bytes: usize,
    /// The `+Inf` buckets that were pushed, and the one that each histogram's count implies, with its family.
    last_buckets: HashSet<Labels>,
    implied_buckets: Vec<(String, Labels, f64)>,
}

pub(crate) struct DecodedPush {
    pub(super) families: BTreeMap<String, MetricFamily>,
    /// Why the push counts as the group's latest failure, although it is well-formed.
    pub(super) fault: Option<String>,
    pub(super) native_histograms: u64,
    pub(super) charge: MemoryCharge,
}

impl<'a> PushedFamilies<'a> {
    pub(crate) fn new(key: &'a GroupingKey, meter: &MemoryMeter) -> Self {
        let push = DecodedPush {
            families: BTreeMap::new(),
            fault: None,
            native_histograms: 0,
            charge: meter.empty(),
        };
        Self {
            key,
            push,
            samples: 0,
            text_bytes: 0,
            last_buckets: HashSet::new(),
            implied_buckets: Vec::new(),
        }
    }

    pub(super) fn type_of(&self, family: &str) -> Option<MetricType> {
        self.push.families.get(family).map(|family| family.metric_type)
    }

    pub(super) fn set_type(&mut self, family: &str, metric_type: MetricType) -> Result<(), DecodeError> {
        let known = self.family(family)?;
        if known.metric_type != MetricType::Untyped || !known.lines.is_empty() {
            return Err(DecodeError::Malformed(format!(
                "{family:.100} gets a type twice, or after its samples"
            )));
        }
        known.metric_type = metric_type;
        Ok(())
    }

    pub(super) fn set_help(&mut self, family: &str, help: String) -> Result<(), DecodeError> {
        self.count_text(help.len())?;
        self.family(family)?.help = help;
        Ok(())
    }

    /// `labels` include the sample's name.
    pub(super) fn add_sample<'b>(
        &mut self,
        family: &str,
        labels: impl Iterator<Item = (&'b str, &'b str)>,
        value: f64,
    ) -> Result<(), DecodeError> {
        let series = Labels::from_pairs(labels.filter(|(name, _)| !self.key.overrides(name)));
        check_series(&series).map_err(DecodeError::Malformed)?;
        self.samples += 1;
        let lines = &mut self.family(family)?.lines;
        let before = lines.len();
        write_sample_line(lines, &series, value);
        let added = lines.len() - before;
        self.count_text(added)?;
        if self.type_of(family) == Some(MetricType::Histogram) {
            if series.name().and_then(|name| name.strip_prefix(family)) == Some("_count") {
                let name = format!("{family}_bucket");
                let bucket =
                    Labels::from_pairs(series.iter().chain([(NAME_LABEL, name.as_str()), ("le", "+Inf")]));
                self.implied_buckets.push((family.to_owned(), bucket, value));
            } else if series.get("le") == Some("+Inf") {
                self.last_buckets.insert(series);
            }
        }
        Ok(())
    }

    /// A pushed value is current for as long as it stays, so it cannot have a time of its own.
    pub(super) fn note_timestamp(&mut self, family: &str) {
        self.push
            .fault
            .get_or_insert_with(|| format!("pushed metrics must not have timestamps: {family:.100}"));
    }

    pub(super) fn count_native_histograms(&mut self, native_histograms: usize) {
        self.push.native_histograms += native_histograms as u64;
    }

    /// Gives each histogram its `+Inf` bucket, which Go's client leaves out.
    pub(crate) fn finish(mut self) -> Result<DecodedPush, DecodeError> {
        for (family, bucket, count) in std::mem::take(&mut self.implied_buckets) {
            if !self.last_buckets.contains(&bucket) {
                self.add_sample(&family, bucket.iter(), count)?;
            }
        }
        self.push.families.retain(|_, family| !family.lines.is_empty());
        Ok(self.push)
    }

    fn family(&mut self, name: &str) -> Result<&mut MetricFamily, DecodeError> {
        if !self.push.families.contains_key(name) {
            self.count_text(name.len())?;
        }
        Ok(self.push.families.entry(name.to_owned()).or_default())
    }

    fn count_text(&mut self, bytes: usize) -> Result<(), DecodeError> {
        self.text_bytes += bytes;
        if self.text_bytes > GROUP_BYTES_MAX || self.samples.max(self.push.families.len()) > SAMPLES_MAX {
            return Err(too_large().into());
        }
        Ok(self.push.charge.add(ITEM_BYTES + TEXT_COPIES * bytes)?)
    }
}
