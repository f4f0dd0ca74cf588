//! Turns one endpoint's pages into samples, by Prometheus' rules: it adds the endpoint's labels, reports on each scrape, and ends
//! the series that have disappeared. A page is used whole or not at all.

use super::fetch::{FetchedPage, ScrapeError};
use crate::exposition::{ExposedSample, ExpositionFormat, parse_page, split_off_values};
use crate::pushed_samples::{DecodeError, SAMPLES_MAX};
use service_host::{BudgetHolder, FairBudget, MemoryAccount, RequestMemory, Reservation};
use service_segments::run_blocking;
use service_series::{Labels, MemoryCharge, MemoryMeter, NAME_LABEL, Sample, SampleBatch};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

/// The series that describe a scrape.
const REPORT_NAMES: [&str; 3] = ["up", "scrape_duration_seconds", "scrape_samples_scraped"];

/// Roughly what recording a line needs, beyond three copies of its text and two of the endpoint's labels.
const LINE_BYTES: usize = 96;

/// All recorders together may remember as much as this many caches.
const STATE_CACHES: usize = 4;

/// After scrapes were skipped for this long, they count as failed. Otherwise `up` would vanish with the other series after
/// PromQL's five minutes, and their alerts would resolve while none fires.
const SKIPPED_MS_MAX: u64 = 3 * 60_000;

/// The memory for what a node's recorders remember between scrapes.
#[derive(Clone)]
pub(super) struct RecorderMemory {
    budget: Arc<FairBudget>,
    bytes_max: usize,
}

impl RecorderMemory {
    pub(super) fn new(memory: &RequestMemory) -> Self {
        let bytes_max = STATE_CACHES * memory.cache_bytes(usize::MAX);
        Self { budget: FairBudget::new("metrics scraped series", bytes_max), bytes_max }
    }
}

/// Remembers an endpoint's series from one scrape to the next.
#[derive(Default)]
pub(crate) struct ScrapeRecorder {
    /// The endpoint's labels.
    labels: Labels,
    /// The series of the last page, except those with timestamps of their own, which get no stale markers.
    live_series: HashSet<Labels>,
    /// Each line of the last page up to its value, and the line's series: most pages differ from the last only in their values.
    /// Empty if that page was bad, or had timestamps or exemplars.
    known_lines: Vec<(Box<[u8]>, Labels)>,
    /// The memory of `live_series` and of `known_lines`.
    state_bytes: [usize; 2],
    reservation: Option<Reservation>,
    /// The time of the last page, or else of the first skipped scrape.
    skipped_since_ms: Option<u64>,
}

/// The result of a scrape.
pub(crate) struct RecordedScrape {
    pub(crate) batch: SampleBatch,
    /// Why the page was not used.
    pub(crate) error: Option<String>,
    /// The samples and the exemplars on the page.
    pub(super) samples: usize,
    pub(super) exemplars: u64,
}

/// The samples of a page.
#[derive(Default)]
struct ParsedPage {
    samples: Vec<(Labels, f64, Option<i64>)>,
    exemplars: u64,
    /// Whether it has exactly the series of the last page.
    has_known_series: bool,
}

impl ScrapeRecorder {
    pub(crate) fn new(labels: Labels) -> Self {
        Self { labels, ..Self::default() }
    }

    /// Decompresses `page`, and reserves the memory for recording it.
    pub(super) async fn prepare(
        &self,
        page: FetchedPage,
        account: &MemoryAccount,
    ) -> Result<(FetchedPage, MemoryCharge), ScrapeError> {
        let line_bytes = LINE_BYTES + 2 * self.labels.memory_bytes();
        let attempt = |meter: MemoryMeter| {
            let (page, mut charge) = (page.clone(), meter.empty());
            let prepare = move || {
                let page = page.decompress(&mut charge)?;
                let lines = page.body.iter().filter(|byte| **byte == b'\n').count().min(SAMPLES_MAX);
                charge.add(3 * page.body.len() + lines * line_bytes)?;
                Ok::<_, DecodeError>((page, charge))
            };
            async move { run_blocking(prepare).await? }
        };
        Ok(MemoryMeter::run(account, attempt).await?)
    }

    /// Records a scrape that began at `time_ms`, from a page that is not compressed. Not cancel-safe.
    pub(crate) async fn record(
        &mut self,
        time_ms: u64,
        duration: Duration,
        page: Result<FetchedPage, String>,
    ) -> Result<RecordedScrape, proto::Error> {
        let (mut recorder, scrape) = (std::mem::take(self), move |recorder: &mut Self| {
            recorder.record_page(time_ms as i64, duration, page)
        });
        let recorded;
        (recorded, *self) = run_blocking(move || (scrape(&mut recorder), recorder)).await?;
        Ok(recorded)
    }

    /// Whether the scrape at `time_ms` may be left out for lack of memory.
    pub(super) fn may_skip(&mut self, time_ms: u64) -> bool {
        time_ms.abs_diff(*self.skipped_since_ms.get_or_insert(time_ms)) <= SKIPPED_MS_MAX
    }

    /// Forgets what has no room: first the known lines, which only save time, and then the series, which then get no stale markers.
    pub(super) fn fit_into(&mut self, memory: &RecorderMemory) {
        self.reservation = None;
        let [series_bytes, lines_bytes] = &mut self.state_bytes;
        if memory.budget.held_units() + *series_bytes + *lines_bytes > memory.bytes_max / 2 {
            (self.known_lines, *lines_bytes) = (Vec::new(), 0);
        }
        self.reservation = memory.budget.try_reserve(&BudgetHolder::default(), *series_bytes + *lines_bytes);
        if self.reservation.is_none() {
            (self.live_series, self.known_lines, self.state_bytes) = Default::default();
        }
    }

    /// The stale markers of an endpoint that no longer exists.
    pub(super) fn finish(self, time_ms: u64) -> SampleBatch {
        let (mut batch, reports) = (SampleBatch::new(), REPORT_NAMES.map(|name| self.report_labels(name)));
        for labels in reports.iter().chain(&self.live_series) {
            batch.push(labels, Sample::stale(time_ms as i64));
        }
        batch
    }

    fn record_page(
        &mut self,
        time_ms: i64,
        duration: Duration,
        page: Result<FetchedPage, String>,
    ) -> RecordedScrape {
        let (parsed, error) = match page.and_then(|page| self.parse(&page).map_err(|error| error.to_string()))
        {
            Ok(parsed) => (parsed, None),
            Err(error) => (ParsedPage::default(), Some(error)),
        };
        let (mut batch, samples) = (SampleBatch::new(), parsed.samples.len());
        // First, so that they are stored even if the page exceeds the limit of series.
        let reports = [f64::from(error.is_none()), duration.as_secs_f64(), samples as f64];
        for (name, value) in REPORT_NAMES.into_iter().zip(reports) {
            batch.push(&self.report_labels(name), Sample { time_ms, value });
        }
        for (labels, value, own_time_ms) in &parsed.samples {
            batch.push(labels, Sample { time_ms: own_time_ms.unwrap_or(time_ms), value: *value });
        }
        if error.is_some() {
            self.known_lines = Vec::new();
        } else {
            self.skipped_since_ms = Some(time_ms as u64);
        }
        if !parsed.has_known_series {
            let mut live_series = HashSet::with_capacity(samples);
            for (labels, _, own_time_ms) in parsed.samples {
                self.live_series.remove(&labels);
                live_series.extend(own_time_ms.is_none().then_some(labels));
            }
            for labels in std::mem::replace(&mut self.live_series, live_series) {
                batch.push(&labels, Sample::stale(time_ms));
            }
            self.state_bytes = [
                self.live_series.capacity() * size_of::<Labels>()
                    + self.live_series.iter().map(Labels::memory_bytes).sum::<usize>(),
                self.known_lines.iter().map(|known| size_of_val(known) + known.0.len()).sum(),
            ];
        }
        RecordedScrape { batch, error, samples, exemplars: parsed.exemplars }
    }

    fn parse(&mut self, page: &FetchedPage) -> Result<ParsedPage, DecodeError> {
        let text = &page.body;
        let parsed = match self.parse_known_lines(text) {
            Some(parsed) => parsed,
            None => self.parse_new_lines(text, page.format)?,
        };
        match page.format.is_complete(text) {
            true => Ok(parsed),
            false => Err(DecodeError::Malformed(
                "the page is cut off: it lacks its last line feed or # EOF".to_owned(),
            )),
        }
    }

    /// `None` unless the page differs from the last only in its values.
    fn parse_known_lines(&self, text: &[u8]) -> Option<ParsedPage> {
        let (mut lines, mut samples) = (split_off_values(text), Vec::with_capacity(self.known_lines.len()));
        for (known, labels) in &self.known_lines {
            let (_, value) = lines.next()?.filter(|(series, _)| **series == **known)?;
            samples.push((labels.clone(), value, None));
        }
        let is_same = !samples.is_empty() && lines.next().is_none();
        is_same.then_some(ParsedPage { samples, exemplars: 0, has_known_series: true })
    }

    fn parse_new_lines(&mut self, text: &[u8], format: ExpositionFormat) -> Result<ParsedPage, DecodeError> {
        let mut parsed = ParsedPage::default();
        for line in parse_page(text, format) {
            let exposed = line.map_err(|line| DecodeError::Malformed(line.to_string()))?;
            if parsed.samples.len() >= SAMPLES_MAX {
                return Err(DecodeError::TooLarge);
            }
            parsed.exemplars += u64::from(exposed.has_exemplar);
            let (value, time_ms) = (exposed.value, exposed.time_ms);
            parsed.samples.push((self.series_labels(exposed), value, time_ms));
        }
        let known_lines = split_off_values(text).zip(&parsed.samples).map(|(line, (labels, _, time_ms))| {
            let (series, _) = line.filter(|_| time_ms.is_none() && parsed.exemplars == 0)?;
            Some((Box::from(series), labels.clone()))
        });
        self.known_lines = known_lines.collect::<Option<_>>().unwrap_or_default();
        Ok(parsed)
    }

    /// Adds the endpoint's labels. What the page has in their place, or in that of a report, gets the prefix `exported_`.
    fn series_labels(&self, mut exposed: ExposedSample<'_>) -> Labels {
        exposed.labels.retain(|(_, value)| !value.is_empty());
        if let [(_, name)] = &mut exposed.labels[..]
            && REPORT_NAMES.contains(&&**name)
        {
            *name = format!("exported_{name}").into();
        }
        for index in 0..exposed.labels.len() {
            let is_taken = |name: &str, exposed: &ExposedSample<'_>| {
                let mut others = exposed.label_pairs().enumerate().filter(|(other, _)| *other != index);
                self.labels.get(name).is_some() || others.any(|(_, (other, _))| other == name)
            };
            let mut is_renamed = self.labels.get(&exposed.labels[index].0).is_some();
            while is_renamed {
                exposed.labels[index].0 = format!("exported_{}", exposed.labels[index].0).into();
                is_renamed = is_taken(&exposed.labels[index].0, &exposed);
            }
        }
        Labels::from_pairs(exposed.label_pairs().chain(self.labels.iter()))
    }

    fn report_labels(&self, name: &str) -> Labels {
        Labels::from_pairs(self.labels.iter().chain([(NAME_LABEL, name)]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use service_host::MemoryClass;

    fn describe(batch: &SampleBatch) -> Vec<String> {
        let mut lines = Vec::from_iter(batch.iter().map(|(labels, sample)| {
            let value = if sample.is_stale() { "stale".to_owned() } else { sample.value.to_string() };
            format!("{labels} {value}").replace(r#"{job="web"}"#, "")
        }));
        lines.retain(|line| !line.starts_with("scrape_"));
        lines.sort();
        lines
    }

    fn scrape(recorder: &mut ScrapeRecorder, page: &str) -> Vec<String> {
        let page = FetchedPage::plain(page.into(), ExpositionFormat::Prometheus);
        describe(&recorder.record_page(1_000, Duration::ZERO, Ok(page)).batch)
    }

    fn recorder() -> ScrapeRecorder {
        ScrapeRecorder::new(Labels::from_pairs([("job", "web")]))
    }

    /// A series ends once: when its page lacks it, when the page is bad, or when the endpoint is removed.
    #[test]
    fn vanished_series_get_stale_markers() {
        let mut recorder = recorder();
        assert_eq!(scrape(&mut recorder, "a 1\nb 2\ntimed 3 500\n"), ["a 1", "b 2", "timed 3", "up 1"]);
        assert_eq!(scrape(&mut recorder, "a 1\n"), ["a 1", "b stale", "up 1"]);
        assert_eq!(scrape(&mut recorder, "a 1\nb 2"), ["a stale", "up 0"]);
        assert_eq!(scrape(&mut recorder, "a 1\n<html>\n"), ["up 0"]);
        assert_eq!(scrape(&mut recorder, "a 1\n"), ["a 1", "up 1"]);
        assert_eq!(describe(&recorder.finish(2_000)), ["a stale", "up stale"]);
    }

    /// Whatever page came before, a page yields the samples that it would yield as the first.
    #[test]
    fn known_lines_change_no_result() {
        let pages = [
            "a 1\nb{c=\"d 2\"} 3\n",
            "a 4\n# comment\nb{c=\"d 2\"} NaN\n",
            "a 1\nb{c=\"d 2\"} 3",
            "a 1\nb{c=\"d 2\"} x\n",
            "a 1\nb{c=\"d 2\"}3\n",
            "a 1\nb{c=\"d 2\"} 3\ne 5\n",
            "a 1\n",
            "a 1 500\n",
            "a 1 600\n",
            "a 1 # {id=\"x\"} 7\n",
            "a 1 # {id=\"x\"} 8\n",
            "",
        ];
        for (before, page) in pages.iter().flat_map(|before| pages.map(|page| (before, page))) {
            let mut used = recorder();
            scrape(&mut used, before);
            let mut samples = scrape(&mut used, page);
            samples.retain(|sample| !sample.ends_with("stale"));
            assert_eq!(samples, scrape(&mut recorder(), page), "{page:?} after {before:?}");
        }
    }

    /// A page can neither pose as another job nor overwrite the report on itself, and loses no label.
    #[test]
    fn conflicts_are_exported() {
        let expected =
            [r#"a{exported_exported_job="x", exported_job="y", job="web"} 1"#, "exported_up 0", "up 1"];
        assert_eq!(scrape(&mut recorder(), "a{job=\"x\",exported_job=\"y\"} 1\nup{b=\"\"} 0\n"), expected);
    }

    /// A page for which the node has no memory at the moment does not make its endpoint count as down.
    #[tokio::test(start_paused = true)]
    async fn a_shortage_is_not_the_endpoints_fault() {
        let account = RequestMemory::with_capacity(1 << 20).account("test", MemoryClass::Write);
        let page = FetchedPage::plain("a 1\n".into(), ExpositionFormat::Prometheus);
        let all = account.try_reserve(account.bytes_max()).unwrap();
        assert!(matches!(recorder().prepare(page.clone(), &account).await, Err(ScrapeError::NoMemory)));
        drop(all);
        assert!(recorder().prepare(page, &account).await.is_ok());
    }

    /// A shortage that lasts counts as a failure before the endpoint's series vanish, and until a page is recorded again.
    #[test]
    fn scrapes_are_not_skipped_for_ever() {
        let mut recorder = recorder();
        scrape(&mut recorder, "a 1\n");
        assert_eq!([60_000, 240_000].map(|time_ms| recorder.may_skip(time_ms)), [true, false]);
        recorder.record_page(240_000, Duration::ZERO, Err("no memory".to_owned()));
        assert!(!recorder.may_skip(300_000));
    }

    /// Without room, recorders give up their known lines and then their stale markers, but no sample.
    #[test]
    fn state_follows_the_memory_limit() {
        let memory = RecorderMemory::new(&RequestMemory::for_limit(16 << 10));
        let mut recorders: [_; 20] = std::array::from_fn(|_| recorder());
        for recorder in &mut recorders {
            scrape(recorder, "a 1\n");
            recorder.fit_into(&memory);
        }
        let mut kept =
            Vec::from_iter(recorders.iter().map(|it| (it.live_series.len(), it.known_lines.len())));
        kept.dedup();
        assert_eq!(kept, [(1, 1), (1, 0), (0, 0)]);
        assert_eq!(scrape(&mut recorders[19], "a 2\n"), ["a 2", "up 1"]);
        drop(recorders);
        assert_eq!(memory.budget.held_units(), 0);
    }
}
