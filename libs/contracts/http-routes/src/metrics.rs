//! A page of figures that their owners count themselves, and report when they are scraped. `prometheus-client` encodes it in
//! Prometheus' text format 0.0.4.

use access::Caller;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use std::fmt::{self, Display};
use std::time::Duration;

/// Connects the node's HTTP server, which knows no service, to the services' metrics.
pub trait ServiceRouteMetrics: fmt::Debug + Send + Sync {
    /// Counts a response of this route, including one with which the server refused the request. A long poll has no `latency`.
    fn record_response(&self, status: u16, latency: Option<Duration>);

    /// What all services of the node add to `/metrics` for `caller`. It never waits for the cluster.
    fn format_all_services(&self, caller: &Caller) -> String;
}

/// A metric's type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// Only grows while the process lives.
    Counter,
    /// Goes up and down.
    Gauge,
    /// Buckets, a sum and a count.
    Histogram,
}

/// A page of metrics under construction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetricsText(Vec<SampleRun>);

/// Consecutive samples with one name.
#[derive(Clone, Debug, PartialEq, Eq)]
struct SampleRun {
    name: String,
    /// The type and the help text. `None` for the buckets, the sum and the count of a histogram, which are plain samples here: the
    /// library's histograms would spell `le="0.00005"` as `5e-05`, and that is another series to Prometheus 2.
    family: Option<(MetricKind, String)>,
    samples: Vec<ReportedSample>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct ReportedSample {
    labels: Vec<(String, String)>,
    value: String,
}

impl MetricsText {
    /// The content type of the page.
    pub const CONTENT_TYPE: &str = prometheus_text::CONTENT_TYPE;

    /// Begins the metric `name`; all its samples must follow before the next begins.
    pub fn family(&mut self, name: &str, kind: MetricKind, help: &str) {
        self.0.push(SampleRun {
            name: name.to_owned(),
            family: Some((kind, help.to_owned())),
            samples: Vec::new(),
        });
    }

    /// Adds a sample; label values may hold any text. A value that is no number becomes NaN.
    pub fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        self.push_sample(name, labels, value.to_string());
    }

    /// A metric with one sample and no labels.
    pub fn single(&mut self, name: &str, kind: MetricKind, help: &str, value: impl Display) {
        self.family(name, kind, help);
        self.sample(name, &[], value);
    }

    /// The page.
    pub fn into_string(self) -> String {
        self.0.into_iter().map(SampleRun::into_text).collect()
    }

    fn push_sample(&mut self, name: &str, labels: &[(&str, &str)], value: String) {
        let labels = labels.iter().map(|&(label, text)| (label.to_owned(), text.to_owned())).collect();
        let sample = ReportedSample { labels, value };
        match self.0.last_mut().filter(|run| run.name == name) {
            Some(run) => run.samples.push(sample),
            None => self.0.push(SampleRun { name: name.to_owned(), family: None, samples: vec![sample] }),
        }
    }
}

impl SampleRun {
    fn into_text(self) -> String {
        let (mut registry, mut text) = (Registry::default(), String::new());
        let kind = self.family.as_ref().map(|(kind, _)| *kind);
        let bare_counter = (kind == Some(MetricKind::Counter) && !self.name.ends_with("_total"))
            .then(|| format!("\n# TYPE {}", self.name));
        registry.register_collector(Box::new(self));
        prometheus_text::encode(&mut text, &registry).expect("writing to a string cannot fail");
        // The library would rename a counter that lacks `_total`, so it has encoded that as a gauge.
        if let Some(declaration) = bare_counter {
            return text.replacen(&format!("{declaration} gauge"), &format!("{declaration} counter"), 1);
        }
        // The library writes no sample without declaring its name, and a histogram must be declared only once.
        if kind.is_some() {
            text
        } else {
            text.split_inclusive('\n').skip_while(|line| line.starts_with('#')).collect()
        }
    }
}

impl Collector for SampleRun {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (name, metric_type) = match (&self.family, self.name.strip_suffix("_total")) {
            // The library adds the suffix again.
            (Some((MetricKind::Counter, _)), Some(stem)) => (stem, MetricType::Counter),
            (Some((MetricKind::Counter | MetricKind::Gauge, _)), _) => {
                (self.name.as_str(), MetricType::Gauge)
            }
            (Some((MetricKind::Histogram, _)), _) => (self.name.as_str(), MetricType::Histogram),
            (None, _) => (self.name.as_str(), MetricType::Unknown),
        };
        let help = self.family.as_ref().map_or("", |(_, help)| help.as_str());
        let mut family = encoder.encode_descriptor(name, help, None, metric_type)?;
        for ReportedSample { labels, value } in &self.samples {
            // In this format a counter's line is like a gauge's. Integers stay integers, as some readers parse nothing else.
            let mut sample = family.encode_family(labels)?;
            match (value.parse::<u64>(), value.parse::<i64>()) {
                (Ok(count), _) => sample.encode_gauge(&count)?,
                (_, Ok(negative)) => sample.encode_gauge(&negative)?,
                _ => sample.encode_gauge(&value.parse::<f64>().unwrap_or(f64::NAN))?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The page follows the text format for any label values.
    #[test]
    fn golden_page() {
        let mut page = MetricsText::default();
        page.family("a_total", MetricKind::Counter, "How many.");
        page.sample("a_total", &[("x", "q\"\\\n"), ("y", "")], 7);
        page.single("b", MetricKind::Gauge, "One\nline.", 0.5);
        let golden = "# HELP a_total How many.\n# TYPE a_total counter\na_total{x=\"q\\\"\\\\\\n\",y=\"\"} 7\n\
                      # HELP b One\\nline.\n# TYPE b gauge\nb 0.5\n";
        assert_eq!(page.into_string(), golden);
    }

    /// A histogram is declared once, and its bounds keep their spelling.
    #[test]
    fn histograms_keep_their_series() {
        let mut page = MetricsText::default();
        page.family("t", MetricKind::Histogram, "Time.");
        page.sample("t_bucket", &[("le", "0.00005")], 1);
        page.sample("t_bucket", &[("le", "+Inf")], 2);
        page.sample("t_sum", &[], "0.25");
        page.sample("t_count", &[], 2);
        let golden = "# HELP t Time.\n# TYPE t histogram\nt_bucket{le=\"0.00005\"} 1\nt_bucket{le=\"+Inf\"} 2\n\
                      t_sum 0.25\nt_count 2\n";
        assert_eq!(page.into_string(), golden);
    }

    /// No value loses a digit, and no integer gets a fraction.
    #[test]
    fn values_stay_exact() {
        for value in ["18446744073709551615", "-3", "0", "1700000000.125", "+Inf", "NaN"] {
            let mut page = MetricsText::default();
            page.sample("a", &[], value);
            assert_eq!(page.into_string(), format!("a {value}\n"));
        }
    }

    /// A counter without `_total` keeps its name and its type.
    #[test]
    fn counters_need_no_suffix() {
        let mut page = MetricsText::default();
        page.single("hits", MetricKind::Counter, "No gauge.", 3);
        assert_eq!(page.into_string(), "# HELP hits No gauge.\n# TYPE hits counter\nhits 3\n");
    }
}
