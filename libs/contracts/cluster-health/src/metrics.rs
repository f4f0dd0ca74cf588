//! Parses a node's metrics page. Skips lines that are not samples, because other releases have other series.

use std::time::Duration;

/// Routes that inspect a cluster or connect its nodes, and so do not count as load.
const NO_LOAD: [&str; 5] = ["/v1/status", "/v1/cluster", "/v1/console", "/v1/services", "/v1/bus"];

/// All samples of a page.
#[derive(Clone, Debug, Default)]
pub struct ScrapedMetrics(Vec<MetricSample>);

/// One line of the page.
#[derive(Clone, Debug, PartialEq)]
pub struct MetricSample {
    name: String,
    labels: Vec<(String, String)>,
    /// The number.
    pub value: f64,
}

impl MetricSample {
    /// The text of a label, empty where there is none.
    pub fn label(&self, name: &str) -> &str {
        self.labels.iter().find(|(known, _)| known == name).map_or("", |(_, text)| text)
    }

    fn parse_line(line: &str) -> Option<Self> {
        let end = line.find(['{', ' '])?;
        let (name, mut rest) = line.split_at(end);
        let mut labels = Vec::new();
        if let Some(inside) = rest.strip_prefix('{') {
            rest = inside;
            while !rest.starts_with('}') {
                let (label, behind) = rest.split_once("=\"")?;
                let (text, behind) = parse_quoted(behind)?;
                labels.push((label.to_owned(), text));
                rest = behind.strip_prefix(',').unwrap_or(behind);
            }
            rest = &rest[1..];
        }
        let value = rest.split_whitespace().next()?.parse().ok()?;
        Some(Self { name: name.to_owned(), labels, value })
    }
}

/// Parses a label value up to its closing quote; also returns the remaining text.
fn parse_quoted(text: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        value.push(match character {
            '"' => return Some((value, &text[at + 1..])),
            '\\' => match characters.next()?.1 {
                'n' => '\n',
                other => other,
            },
            other => other,
        });
    }
    None
}

impl ScrapedMetrics {
    /// Reads a page in Prometheus' text format.
    pub fn parse_prometheus_text(page: &str) -> Self {
        let samples = page.lines().filter(|line| !line.starts_with('#')).filter_map(MetricSample::parse_line);
        Self(samples.collect())
    }

    /// Every sample of a series.
    pub fn samples_named<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a MetricSample> {
        self.0.iter().filter(move |sample| sample.name == name)
    }

    /// The sum of all samples of a series; `None` if the page has none.
    pub fn sum_series(&self, name: &str) -> Option<f64> {
        self.samples_named(name).map(|sample| sample.value).reduce(|sum, value| sum + value)
    }

    /// Whether the node reaches no group's leader.
    pub fn is_cut_off(&self) -> bool {
        self.sum_series("flotilla_cut_off").is_some_and(|cut_off| cut_off > 0.0)
    }

    /// The damage to files that the node needs to restart, if it knows of any, and what to do.
    pub fn describe_storage_damage(&self) -> Option<(String, &'static str)> {
        let causes = Vec::from_iter(
            self.samples_named("flotilla_storage_damaged").map(|sample| sample.label("cause")),
        );
        let advice = "keep the node running, check its disk and free space, and run `flotilla verify`";
        (!causes.is_empty()).then(|| (causes.join("; "), advice))
    }

    /// How many inodes are left, if the node is running out of them.
    pub fn describe_low_inodes(&self) -> Option<String> {
        self.sum_series("flotilla_disk_inodes_low").filter(|low| *low > 0.0)?;
        let left = self.sum_series("flotilla_disk_room_inodes")?;
        let total = self.sum_series("flotilla_disk_total_inodes")?;
        Some(format!("disk is running out of inodes: {left} are left of {total}"))
    }

    /// The latencies of key/value and service requests.
    pub fn request_latencies(&self) -> LatencyHistogram {
        self.merged_histogram("flotilla_http_request_seconds", |sample| {
            let route = sample.label("route");
            // A node of format level 3 or lower records the waits of its watches.
            route.starts_with("/v1/")
                && !route.ends_with("/watch")
                && !NO_LOAD.iter().any(|it| route.starts_with(it))
        })
    }

    /// Merges the histogram's samples that `keep` accepts.
    pub fn merged_histogram(&self, name: &str, keep: impl Fn(&MetricSample) -> bool) -> LatencyHistogram {
        let series = format!("{name}_bucket");
        let mut times = LatencyHistogram::default();
        for sample in self.samples_named(&series).filter(|sample| keep(sample)) {
            if let Ok(bound) = sample.label("le").parse() {
                times.add_to_bucket(bound, sample.value);
            }
        }
        times
    }
}

/// Cumulative latency buckets: each upper bound in seconds, ascending, with its count. The last is unbounded.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LatencyHistogram(Vec<(f64, f64)>);

impl LatencyHistogram {
    fn add_to_bucket(&mut self, bound: f64, count: f64) {
        let at = self.0.partition_point(|(known, _)| *known < bound);
        match self.0.get_mut(at) {
            Some((known, sum)) if *known == bound => *sum += count,
            _ => self.0.insert(at, (bound, count)),
        }
    }

    /// Adds another node's counts.
    pub fn merge(&mut self, others: &Self) {
        others.0.iter().for_each(|(bound, count)| self.add_to_bucket(*bound, *count));
    }

    /// The observations since `earlier`; all of them if the node restarted and reset its counters.
    pub fn delta_since(&self, earlier: &Self) -> Self {
        if self.observation_count() < earlier.observation_count() {
            return self.clone();
        }
        let mut since = self.clone();
        earlier.0.iter().for_each(|(bound, count)| since.add_to_bucket(*bound, -count));
        since
    }

    /// How many observations there are.
    pub fn observation_count(&self) -> f64 {
        self.0.last().map_or(0.0, |(_, count)| *count)
    }

    /// The `share` quantile, interpolated linearly within a bucket; `None` without observations.
    pub fn quantile(&self, share: f64) -> Option<Duration> {
        let rank = share * self.observation_count();
        let mut lower = (0.0, 0.0);
        for (bound, count) in &self.0 {
            if *count > 0.0 && *count >= rank {
                // The last bucket has only a lower bound.
                let width = if bound.is_finite() { bound - lower.0 } else { 0.0 };
                let within = (rank - lower.1) / (count - lower.1).max(1.0);
                return Duration::try_from_secs_f64(lower.0 + within * width).ok();
            }
            lower = (*bound, *count);
        }
        None
    }

    /// [`quantile`](Self::quantile) in microseconds.
    pub fn quantile_us(&self, share: f64) -> Option<u64> {
        self.quantile(share).map(|time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples parse with any label text; other lines are skipped.
    #[test]
    fn samples() {
        let page = "# HELP a What {it} is.\na{route=\"/v1/kv/{key}\",x=\"q\\\"\\\\\\n,}\"} 7\na 2 1700000000\nb{le=\"1\"\nc\nd x\n";
        let metrics = ScrapedMetrics::parse_prometheus_text(page);
        assert_eq!(metrics.0.len(), 2);
        let first = metrics.samples_named("a").next().expect("a sample");
        assert_eq!(
            (first.label("route"), first.label("x"), first.label("y")),
            ("/v1/kv/{key}", "q\"\\\n,}", "")
        );
        assert_eq!((metrics.sum_series("a"), metrics.sum_series("b")), (Some(9.0), None));
    }

    /// Histograms of several routes and nodes merge, and earlier counts are subtracted unless the node restarted.
    #[test]
    fn quantiles() {
        let page = |fast: u32, slow: u32| {
            let all = fast + slow;
            let line = |route: &str, le: &str, count: u32| {
                format!("t_bucket{{route=\"{route}\",le=\"{le}\"}} {count}\n")
            };
            let of =
                |route| line(route, "0.001", fast) + &line(route, "0.1", all) + &line(route, "+Inf", all);
            ScrapedMetrics::parse_prometheus_text(&(of("a") + &of("b")))
                .merged_histogram("t", |sample| sample.label("route") == "a")
        };
        assert_eq!(page(0, 0).quantile(0.5), None);
        assert_eq!(page(100, 0).quantile(0.5), Some(Duration::from_micros(500)));
        let later = page(100, 100);
        assert_eq!(later.delta_since(&page(100, 0)).quantile(0.0), Some(Duration::from_millis(1)));
        assert_eq!(page(10, 0).delta_since(&later), page(10, 0));
        let mut both = page(50, 0);
        both.merge(&page(50, 0));
        assert_eq!(both.observation_count(), 100.0);
    }

    fn requests([fast, slow, all]: [u64; 3]) -> LatencyHistogram {
        let series = |route, le, count| {
            format!("flotilla_http_request_seconds_bucket{{route=\"{route}\",le=\"{le}\"}} {count}\n")
        };
        let page = [
            "# TYPE flotilla_http_request_seconds histogram\n".into(),
            series("/v1/kv/{key}", "0.001", fast),
            series("/v1/kv/{key}", "0.01", slow),
            series("/v1/kv/{key}", "+Inf", all),
            series("/v1/status", "+Inf", 1000),
            series("/healthz", "+Inf", 1000),
        ];
        ScrapedMetrics::parse_prometheus_text(&page.concat()).request_latencies()
    }

    /// Requests are counted with their latency, except those that inspect the cluster.
    #[test]
    fn latencies_of_a_page() {
        let load = requests([80, 100, 100]);
        assert_eq!(load.observation_count(), 100.0);
        assert_eq!((load.quantile_us(0.5), load.quantile_us(0.9)), (Some(625), Some(5_500)));
        assert_eq!(requests([0, 0, 7]).quantile_us(0.5), Some(10_000), "beyond the last bound");
        assert_eq!(requests([5, 7, 9]).delta_since(&requests([1, 2, 3])).observation_count(), 6.0);
    }
}
