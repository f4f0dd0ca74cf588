//! Metrics as Prometheus reads them (text format 0.0.4).

use std::fmt::{Display, Write};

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
pub struct MetricsText(String);

impl MetricsText {
    /// The content type of the page.
    pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

    /// Begins the metric `name`; all its samples must follow before the next begins.
    pub fn family(&mut self, name: &str, kind: MetricKind, help: &str) {
        let kind = match kind {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram => "histogram",
        };
        let help = help.replace('\\', "\\\\").replace('\n', "\\n");
        self.push_formatted(format_args!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
    }

    /// Adds a sample; label values may hold any text.
    pub fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        self.0.push_str(name);
        for (place, (label, text)) in labels.iter().enumerate() {
            self.0.extend([if place == 0 { "{" } else { "," }, *label, "=\""]);
            match text.contains(['\\', '"', '\n']) {
                true => {
                    self.0.push_str(&text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
                }
                false => self.0.push_str(text),
            }
            self.0.push('"');
        }
        let close = if labels.is_empty() { "" } else { "}" };
        self.push_formatted(format_args!("{close} {value}\n"));
    }

    /// A metric with one sample and no labels.
    pub fn single(&mut self, name: &str, kind: MetricKind, help: &str, value: impl Display) {
        self.family(name, kind, help);
        self.sample(name, &[], value);
    }

    /// The page.
    pub fn into_string(self) -> String {
        self.0
    }

    fn push_formatted(&mut self, text: std::fmt::Arguments<'_>) {
        self.0.write_fmt(text).expect("writing to a string cannot fail");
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
}
