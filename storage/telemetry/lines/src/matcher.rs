//! A query, prepared for testing segments, blocks and lines against it.

use crate::block::LineBlock;
use crate::clock::{AHEAD_MS_MAX, LineClock, TimeSpans, to_ns};
use crate::directory::{BlockIndexEntry, Directory, LineExtent};
use crate::query::LineQuery;
use crate::selection::{LineGroup, LineSelection};
use crate::severity::Severity;
use crate::term::{SearchTerm, keys_of_substring, unicode_spellings};
use crate::words::fold_case;
use proto::Error;
use std::ops::Range;

pub(crate) struct LineMatcher {
    pub(crate) clock: LineClock,
    pub(crate) time_ns: Range<i64>,
    /// The spellings of each pattern.
    host: Option<Vec<String>>,
    program: Option<Vec<String>>,
    severity_max: Severity,
    terms: Vec<SearchTerm>,
    selection: Option<LineSelection>,
    /// By required term and spelling. A block can match only if its filter has all keys of some spelling of each term.
    pub(crate) keys: Vec<Vec<Vec<u64>>>,
}

impl LineMatcher {
    pub(crate) fn new(query: &LineQuery, clock: LineClock) -> Result<Self, Error> {
        let terms = SearchTerm::parse_all(&query.text)?;
        let keys = terms.iter().filter(|term| !term.is_excluded).map(SearchTerm::keys).collect();
        Ok(Self {
            clock,
            time_ns: to_ns(query.from_ms.unwrap_or(0))..to_ns(query.to_ms.unwrap_or(u64::MAX)),
            host: query.host.as_deref().map(unicode_spellings),
            program: query.program.as_deref().map(unicode_spellings),
            severity_max: query.severity_max.unwrap_or(Severity::Debug),
            terms,
            selection: None,
            keys,
        })
    }

    pub(crate) fn of_selection(selection: &LineSelection) -> Self {
        let keys_of_any = |texts: &Vec<String>| texts.iter().map(|text| keys_of_substring(text)).collect();
        Self {
            clock: LineClock::Distinct,
            time_ns: selection.time_ns.start.max(0)..selection.time_ns.end,
            host: None,
            program: None,
            severity_max: Severity::Debug,
            terms: Vec::new(),
            keys: selection.required_texts.iter().map(keys_of_any).collect(),
            selection: Some(selection.clone()),
        }
    }

    pub(crate) fn has_text(&self) -> bool {
        !self.terms.is_empty()
    }

    /// Whether every line in the time range matches.
    pub(crate) fn has_only_times(&self) -> bool {
        !self.has_text()
            && self.host.is_none()
            && self.program.is_none()
            && self.severity_max == Severity::Debug
    }

    /// Whether lines with this extent and these spans may be in the time range.
    pub(crate) fn overlaps(&self, extent: &LineExtent, times: &TimeSpans) -> bool {
        match self.clock {
            LineClock::Arrival => extent.arrivals().within(&self.time_ns).next().is_some(),
            LineClock::Sender | LineClock::Distinct => times.within(&self.time_ns).next().is_some(),
        }
    }

    pub(crate) fn may_have_arrived_at(&self, time_ms: u64) -> bool {
        match self.clock {
            LineClock::Arrival => self.time_ns.contains(&to_ns(time_ms)),
            LineClock::Sender | LineClock::Distinct => {
                to_ns(time_ms.saturating_add(AHEAD_MS_MAX)) >= self.time_ns.start
            }
        }
    }

    /// For each block, how many of its lines have a matching host, program and severity.
    pub(crate) fn count_by_block<'d>(&self, directory: &'d Directory) -> impl Iterator<Item = u64> + use<'d> {
        let matching_severities = |[host, program]: &[Vec<u8>; 2]| {
            let is_match = self.matches_source(host, program);
            let [host, program] = [host, program].map(|name| String::from_utf8_lossy(name));
            Severity::ALL.map(|severity| {
                is_match
                    && severity <= self.severity_max
                    && self.selection.as_ref().is_none_or(|it| (it.sources)(&host, &program, severity))
            })
        };
        let sources = Vec::from_iter(directory.sources.iter().map(matching_severities));
        directory.blocks.iter().map(move |BlockIndexEntry { counts, .. }| {
            let counts = counts.iter().filter(|it| sources[it.source as usize][usize::from(it.severity & 7)]);
            counts.map(|count| u64::from(count.lines)).sum()
        })
    }

    /// Removes the lines that do not match. `folded` is scratch space.
    pub(crate) fn retain(&self, block: &mut LineBlock, folded: &mut Vec<u8>) {
        let sources = (0..block.sources.len()).map(|source| block.source(source));
        let sources = Vec::from_iter(sources.map(|[host, program, _]| self.matches_source(host, program)));
        block.lines.retain(|line| {
            sources[line.source]
                && line.severity() <= self.severity_max
                && self.time_ns.contains(&line.time_ns(self.clock))
        });
        if self.has_text() && !block.lines.is_empty() {
            fold_case(&block.bytes, folded);
            self.terms.iter().for_each(|term| retain_by_term(term, block, folded));
        }
        if let Some(select) = self.selection.as_ref().and_then(|selection| selection.lines.as_ref()) {
            let mut is_selected = select(&LineGroup(block)).into_iter();
            block.lines.retain(|_| is_selected.next() == Some(true));
        }
    }

    fn matches_source(&self, host: &[u8], program: &[u8]) -> bool {
        matches_name(self.host.as_deref(), host) && matches_name(self.program.as_deref(), program)
    }
}

fn matches_name(spellings: Option<&[String]>, name: &[u8]) -> bool {
    let matches = |pattern: &String| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix.as_bytes()),
        None => name == pattern.as_bytes(),
    };
    spellings.is_none_or(|spellings| spellings.iter().any(matches))
}

/// Searches the whole block from one occurrence to the next, which is far faster than searching each line.
fn retain_by_term(term: &SearchTerm, block: &mut LineBlock, folded: &[u8]) {
    let Some(first) = block.lines.first() else { return };
    let mut next =
        Vec::from_iter(term.spellings.iter().map(|spelling| spelling.find(folded, first.raw.start)));
    let has_term = |names: &[Range<usize>; 3]| term.is_in_source(names.clone().map(|name| &folded[name]));
    let sources = Vec::from_iter(block.sources.iter().map(has_term));
    block.lines.retain(|line| {
        let mut occurs = sources[line.source] || term.severities.contains(&line.severity());
        for (spelling, next) in term.spellings.iter().zip(&mut next) {
            if next.is_some_and(|at| at < line.raw.start) {
                *next = spelling.find(folded, line.raw.start);
            }
            occurs |= next.is_some_and(|at| at + spelling.bytes() <= line.raw.end);
        }
        occurs != term.is_excluded
    });
}
