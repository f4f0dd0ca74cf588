//! A target's rules for the samples on its pages: whose labels win, how they are rewritten, and the limits of a page.

use crate::target::ScrapeTarget;
use common::sort::SortIndirect;
use service_metrics_definitions::{LabelList, RelabelRules};
use service_series::{Labels, NAME_LABEL};

/// The default is that of a target without options.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct PageRules {
    honors_labels: bool,
    pub(crate) ignores_timestamps: bool,
    /// Whether series with timestamps of their own get stale markers.
    pub(crate) ends_timed_series: bool,
    relabelling: RelabelRules,
    sample_limit: Option<usize>,
    label_limit: Option<usize>,
    name_length_limit: Option<usize>,
    value_length_limit: Option<usize>,
    body_size_limit: Option<usize>,
}

impl PageRules {
    pub(crate) fn compile(target: &ScrapeTarget) -> Result<Self, String> {
        let limit = |limit: Option<usize>| limit.filter(|limit| *limit > 0);
        Ok(Self {
            honors_labels: target.honor_labels == Some(true),
            ignores_timestamps: target.honor_timestamps == Some(false),
            ends_timed_series: target.track_timestamps_staleness == Some(true),
            relabelling: RelabelRules::compile("metric_relabel_configs", &target.metric_relabel_configs)?,
            sample_limit: limit(target.sample_limit),
            label_limit: limit(target.label_limit),
            name_length_limit: limit(target.label_name_length_limit),
            value_length_limit: limit(target.label_value_length_limit),
            body_size_limit: limit(target.body_size_limit),
        })
    }

    /// As [`RelabelRules::added_bytes`].
    pub(crate) fn added_bytes(&self) -> usize {
        self.relabelling.added_bytes()
    }

    /// The series of a sample with the page's `labels`; `None` if a rule drops it. An error fails the page.
    pub(crate) fn series_of<'a>(
        &self,
        mut labels: LabelList<'a>,
        endpoint: &[(&'a str, &'a str)],
    ) -> Result<Option<Labels>, String> {
        self.add_endpoint_labels(&mut labels, endpoint);
        labels.0.retain(|(_, value)| !value.is_empty());
        if !self.relabelling.apply(&mut labels)? || labels.0.is_empty() {
            return Ok(None);
        }
        if labels.get(NAME_LABEL).is_empty() {
            return Err("metric_relabel_configs removes the name of a metric".to_owned());
        }
        let [names, values] =
            [0, 1].map(|part| labels.pairs().map(move |(name, value)| [name, value][part].len()));
        check_limit("label_limit", self.label_limit, || labels.0.len())?;
        check_limit("label_name_length_limit", self.name_length_limit, || names.max().unwrap_or(0))?;
        check_limit("label_value_length_limit", self.value_length_limit, || values.max().unwrap_or(0))?;
        Ok(Some(Labels::from_pairs(labels.pairs())))
    }

    pub(crate) fn check_samples(&self, samples: usize) -> Result<(), String> {
        check_limit("sample_limit", self.sample_limit, || samples)
    }

    pub(crate) fn check_body(&self, bytes: usize) -> Result<(), String> {
        match self.body_size_limit {
            Some(limit) if bytes >= limit => {
                Err(format!("the page reaches body_size_limit: {bytes} of {limit} bytes"))
            }
            _ => Ok(()),
        }
    }

    /// Unless the page's labels are honoured, those in the way get the prefix `exported_` until their names are free. An honoured
    /// label wins even if it is empty, as the `instance=""` of a Pushgateway.
    fn add_endpoint_labels<'a>(&self, labels: &mut LabelList<'a>, endpoint: &[(&'a str, &'a str)]) {
        let (exposed, mut displaced) = (labels.0.len(), Vec::new());
        labels.0.reserve(endpoint.len());
        for &(name, value) in endpoint {
            match labels.0[..exposed].iter_mut().find(|(known, _)| known == name) {
                None => labels.0.push((name.into(), value.into())),
                Some(_) if self.honors_labels => {}
                Some((_, own)) => displaced.push((name.to_owned(), std::mem::replace(own, value.into()))),
            }
        }
        displaced.sort_indirect_by_key(|(name, _)| name.len());
        for (mut name, value) in displaced {
            while !labels.get(&name).is_empty() {
                name.insert_str(0, "exported_");
            }
            labels.set(name, value);
        }
    }
}

fn check_limit(field: &str, limit: Option<usize>, measure: impl FnOnce() -> usize) -> Result<(), String> {
    match limit.map(|limit| (limit, measure())) {
        Some((limit, found)) if found > limit => {
            Err(format!("the page exceeds {field}: {found} is more than {limit}"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exposition::{ExpositionFormat, parse_page};

    /// An empty label keeps the endpoint's away if it is honoured, and is in nobody's way otherwise.
    #[test]
    fn empty_labels_are_honoured() {
        let series = |honors_labels| {
            let line =
                parse_page(b"a{instance=\"\",b=\"\"} 1\n", ExpositionFormat::Prometheus).flatten().next();
            let rules = PageRules { honors_labels, ..PageRules::default() };
            let series = rules.series_of(LabelList(line.unwrap().labels), &[("instance", "i"), ("job", "j")]);
            series.unwrap().unwrap().to_string()
        };
        assert_eq!([true, false].map(series), [r#"a{job="j"}"#, r#"a{instance="i", job="j"}"#]);
    }
}
