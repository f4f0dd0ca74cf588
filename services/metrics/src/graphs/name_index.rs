//! The metric names of a time range with their labels, in a form that is quick to search at every keystroke.

use super::fuzzy::{Score, score_label, score_name};
use super::suggestion::{BUCKET_LABEL, MetricSuggestion, SuggestionKind};
use crate::graphite_pattern::{is_pattern, pattern_to_regex};
use common::btree::CollectBTree;
use service_series::{Labels, MatchOp, Matcher, NAME_LABEL};
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

/// Further words of a search are one word, which rarely matches.
const WORDS_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct NameIndex {
    /// By name.
    metrics: Vec<IndexedMetric>,
    /// Each distinct label once.
    labels: Vec<IndexedLabel>,
}

#[derive(Debug, Default)]
struct IndexedMetric {
    name: String,
    lowercase: String,
    series: usize,
    has_buckets: bool,
    /// Positions in [`NameIndex::labels`] of the labels that any of its series has.
    labels: Vec<usize>,
}

#[derive(Debug)]
struct IndexedLabel {
    name: String,
    value: String,
    /// `name=value`.
    lowercase: String,
}

/// A word of a search.
struct SearchWord {
    text: String,
    /// For each of [`NameIndex::labels`].
    label_scores: Vec<Option<Score>>,
}

/// A metric that matches every word, by its name or by one of `labels`.
struct ScoredMetric<'a> {
    metric: &'a IndexedMetric,
    score: Score,
    labels: Vec<&'a IndexedLabel>,
}

/// The best matches, and the number of all matching names.
pub(super) type Matches = (Vec<MetricSuggestion>, usize);

impl NameIndex {
    /// `more_names` are metrics whose series may be missing from `series`.
    pub(super) fn new(series: &[Labels], more_names: &[String]) -> Self {
        let mut metrics: BTreeMap<&str, IndexedMetric> =
            more_names.iter().map(|name| (name.as_str(), IndexedMetric::default())).collect_map();
        let (mut labels, mut positions) = (Vec::new(), HashMap::new());
        for one in series {
            let metric = metrics.entry(one.name().unwrap_or_default()).or_default();
            metric.series += 1;
            for (name, value) in one.iter().filter(|(name, _)| *name != NAME_LABEL) {
                // A quantile needs all buckets, so a search must not select one.
                if name == BUCKET_LABEL {
                    metric.has_buckets = true;
                    continue;
                }
                metric.labels.push(*positions.entry((name, value)).or_insert_with(|| {
                    let lowercase = format!("{name}={value}").to_lowercase();
                    labels.push(IndexedLabel { name: name.to_owned(), value: value.to_owned(), lowercase });
                    labels.len() - 1
                }));
            }
        }
        let complete = |(name, mut metric): (&str, IndexedMetric)| {
            metric.labels.sort_unstable();
            metric.labels.dedup();
            metric.labels.shrink_to_fit();
            IndexedMetric { name: name.to_owned(), lowercase: name.to_lowercase(), ..metric }
        };
        Self { metrics: metrics.into_iter().map(complete).collect(), labels }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let metrics = self
            .metrics
            .iter()
            .map(|metric| size_of_val(metric) + 2 * metric.name.len() + size_of_val(&metric.labels[..]));
        metrics.chain(self.labels.iter().map(|label| size_of_val(label) + 2 * label.lowercase.len())).sum()
    }

    /// Searches for a Graphite pattern, or for words.
    pub(super) fn search(&self, text: &str, limit: usize) -> Matches {
        self.search_pattern(text.trim(), limit).unwrap_or_else(|| self.search_words(text, limit))
    }

    fn search_pattern(&self, pattern: &str, limit: usize) -> Option<Matches> {
        let regex = pattern_to_regex(pattern).filter(|_| is_pattern(pattern))?;
        // While the user is still typing, the pattern matches only the beginning of names.
        [(pattern.to_owned(), regex.clone()), (format!("{pattern}…"), format!("{regex}.*"))]
            .into_iter()
            .find_map(|(title, regex)| {
                let matcher = Matcher::new(NAME_LABEL, MatchOp::Matches, &regex).ok()?;
                let found: Vec<&IndexedMetric> =
                    self.metrics.iter().filter(|metric| matcher.matches_value(&metric.name)).collect();
                let series = found.iter().map(|metric| metric.series).sum();
                let all = (found.len() > 1).then(|| MetricSuggestion::for_pattern(&title, &regex, series));
                let each = found.iter().map(|metric| self.suggest(metric, &[]));
                (!found.is_empty()).then(|| (all.into_iter().chain(each).take(limit).collect(), found.len()))
            })
    }

    fn search_words(&self, text: &str, limit: usize) -> Matches {
        let text = text.to_lowercase().split_whitespace().collect::<Vec<_>>().join(" ");
        let to_word = |word: &str| SearchWord {
            text: word.to_owned(),
            label_scores: self.labels.iter().map(|label| score_label(&label.lowercase, word)).collect(),
        };
        let words: Vec<SearchWord> =
            text.splitn(WORDS_MAX, ' ').filter(|word| !word.is_empty()).map(to_word).collect();
        let mut found: Vec<ScoredMetric<'_>> =
            self.metrics.iter().filter_map(|metric| self.score(metric, &words)).collect();
        let total = found.len();
        if !words.is_empty() {
            // A histogram's buckets come before its sum and count. The sort is stable, so the names break ties.
            let length = |name: &str| name.strip_suffix("_bucket").unwrap_or(name).len();
            found.sort_by_cached_key(|scored| (Reverse(scored.score), length(&scored.metric.name)));
        }
        (found.iter().take(limit).map(|scored| self.suggest(scored.metric, &scored.labels)).collect(), total)
    }

    fn score<'a>(&'a self, metric: &'a IndexedMetric, words: &[SearchWord]) -> Option<ScoredMetric<'a>> {
        let mut scored = ScoredMetric { metric, score: 0, labels: Vec::new() };
        for word in words {
            let name_score = score_name(&metric.lowercase, &word.text);
            // No series has two values for one label.
            let is_possible = |label: &IndexedLabel| {
                scored.labels.iter().all(|chosen| chosen.name != label.name || chosen.value == label.value)
            };
            let matching =
                metric.labels.iter().filter_map(|&at| Some((word.label_scores[at]?, &self.labels[at])));
            match matching.filter(|(_, label)| is_possible(label)).min_by_key(|(score, _)| Reverse(*score)) {
                Some((score, label)) if Some(score) > name_score => {
                    scored.score += score;
                    scored.labels.push(label);
                }
                _ => scored.score += name_score?,
            }
        }
        Some(scored)
    }

    fn suggest(&self, metric: &IndexedMetric, labels: &[&IndexedLabel]) -> MetricSuggestion {
        // By itself `_count` may be a gauge; together with `_sum` it belongs to a histogram or a summary.
        let is_part_of_pair = [("_count", "_sum"), ("_sum", "_count")].into_iter().any(|(suffix, other)| {
            metric.name.strip_suffix(suffix).is_some_and(|base| self.contains(&format!("{base}{other}")))
        });
        let kind = match is_part_of_pair {
            true => SuggestionKind::Counter,
            false => SuggestionKind::of_metric(&metric.name, metric.has_buckets),
        };
        let series = if labels.is_empty() { metric.series } else { 0 };
        let labels = labels.iter().map(|label| (label.name.clone(), label.value.clone())).collect_map();
        MetricSuggestion::for_metric(&metric.name, kind, labels, series)
    }

    fn contains(&self, name: &str) -> bool {
        self.metrics.binary_search_by(|metric| metric.name.as_str().cmp(name)).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    fn example_index() -> NameIndex {
        let series: [&[(&str, &str)]; 9] = [
            &[(NAME_LABEL, "http_requests_total"), ("host", "Web-1"), ("status", "200")],
            &[(NAME_LABEL, "http_requests_total"), ("host", "web-12"), ("status", "500")],
            &[(NAME_LABEL, "wait_seconds_bucket"), ("le", "500")],
            &[(NAME_LABEL, "wait_seconds_count")],
            &[(NAME_LABEL, "wait_seconds_sum")],
            &[(NAME_LABEL, "thread_count")],
            &[(NAME_LABEL, "servers.web-1.cpu")],
            &[(NAME_LABEL, "servers.db.cpu")],
            &[(NAME_LABEL, "servers.db.0.cpu")],
        ];
        NameIndex::new(&series.map(|pairs| Labels::from_pairs(pairs.iter().copied())), &["zone.İ".to_owned()])
    }

    fn first_queries(text: &str) -> Vec<String> {
        example_index().search(text, 10).0.into_iter().map(|mut found| found.queries.remove(0)).collect()
    }

    /// Words match names before labels, in any order and case, and a matching label is selected.
    #[test]
    fn words_match_names_then_labels() {
        assert_eq!(
            first_queries("WEB-1"),
            [r#"{"servers.web-1.cpu"}"#, r#"rate(http_requests_total{host="Web-1"}[$__rate_interval])"#]
        );
        assert_eq!(
            first_queries("500 httpreq"),
            [r#"rate(http_requests_total{status="500"}[$__rate_interval])"#]
        );
        assert_eq!(first_queries("zone"), [r#"{"zone.İ"}"#]);
        assert!(first_queries("200 500").is_empty() && first_queries("wait 500").is_empty());
    }

    #[test]
    fn names_decide_the_kind() {
        let kinds = |text| Vec::from_iter(example_index().search(text, 10).0.iter().map(|found| found.kind));
        assert_eq!(
            kinds("wait"),
            [SuggestionKind::Histogram, SuggestionKind::Counter, SuggestionKind::Counter]
        );
        assert_eq!(kinds("thread"), [SuggestionKind::Gauge]);
    }

    /// A pattern offers all its matches as one query, then each by itself. An unfinished one matches beginnings.
    #[test]
    fn patterns_match_paths() {
        assert_eq!(
            first_queries("servers.*.cpu"),
            [r#"{__name__=~"servers\\.[^.]*\\.cpu"}"#, r#"{"servers.db.cpu"}"#, r#"{"servers.web-1.cpu"}"#]
        );
        assert_eq!(first_queries("servers.*.c")[0], r#"{__name__=~"servers\\.[^.]*\\.c.*"}"#);
    }

    /// Among 100,000 paths the right one comes first, and the reply stays small.
    #[test]
    fn many_paths() {
        let names: Vec<String> =
            (0..100_000).map(|n| format!("dc{}.host{}.disk{}.used", n % 10, n / 100, n / 10 % 10)).collect();
        let index = NameIndex::new(&[], &names);
        let (found, total) = index.search("host77 disk3 dc4", 20);
        assert_eq!((found[0].name.as_str(), found.len()), ("dc4.host77.disk3.used", 20));
        assert!(total > 20);
        assert_eq!(index.search("dc4.*.disk3.used", 20).1, 1000);
    }

    /// No text makes a search panic.
    #[test]
    fn any_text_is_searched() {
        let (index, mut random) = (example_index(), StdRng::seed_from_u64(1));
        let letters: Vec<char> = "sevr.İ船*?[]!{},-=\\^ \0".chars().collect();
        for _ in 0..2000 {
            let length = random.random_range(0..12);
            let text: String = (0..length).map(|_| letters[random.random_range(0..letters.len())]).collect();
            assert!(index.search(&text, 3).0.len() <= 3, "{text:?}");
        }
    }
}
