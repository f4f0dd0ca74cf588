//! A query, prepared for testing segments, blocks and lines against it.

use crate::block::LineBlock;
use crate::directory::{BlockIndexEntry, Directory, LineExtent};
use crate::query::LineQuery;
use crate::severity::Severity;
use crate::term::{SearchTerm, TermSpelling, unicode_spellings};
use crate::words::fold_case;
use proto::Error;
use std::ops::Range;

#[derive(Debug)]
pub(crate) struct LineMatcher {
    pub(crate) time_ms: Range<u64>,
    /// The spellings of each pattern.
    host: Option<Vec<String>>,
    program: Option<Vec<String>>,
    severity_max: Severity,
    terms: Vec<SearchTerm>,
    /// By required term and spelling. A block can match only if its filter has all keys of some spelling of each term.
    pub(crate) keys: Vec<Vec<Vec<u64>>>,
}

impl LineMatcher {
    pub(crate) fn new(query: &LineQuery) -> Result<Self, Error> {
        let terms = SearchTerm::parse_all(&query.text)?;
        let required = terms.iter().filter(|term| !term.is_excluded);
        let keys = required.map(|term| term.spellings.iter().map(TermSpelling::keys).collect()).collect();
        Ok(Self {
            time_ms: query.from_ms.unwrap_or(0)..query.to_ms.unwrap_or(u64::MAX),
            host: query.host.as_deref().map(unicode_spellings),
            program: query.program.as_deref().map(unicode_spellings),
            severity_max: query.severity_max.unwrap_or(Severity::Debug),
            terms,
            keys,
        })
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

    pub(crate) fn overlaps(&self, extent: &LineExtent) -> bool {
        extent.newest_ms >= self.time_ms.start && extent.oldest_ms < self.time_ms.end
    }

    /// For each block, how many of its lines have a matching host, program and severity.
    pub(crate) fn count_by_block<'d>(&self, directory: &'d Directory) -> impl Iterator<Item = u64> + use<'d> {
        let sources = directory.sources.iter().map(|[host, program]| self.matches_source(host, program));
        let (sources, severity_max) = (Vec::from_iter(sources), self.severity_max.code());
        directory.blocks.iter().map(move |BlockIndexEntry { counts, .. }| {
            let counts =
                counts.iter().filter(|it| sources[it.source as usize] && it.severity <= severity_max);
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
                && self.time_ms.contains(&line.time_ms)
        });
        if self.has_text() && !block.lines.is_empty() {
            fold_case(&block.bytes, folded);
            self.terms.iter().for_each(|term| retain_by_term(term, block, folded));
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
    let has_term = |name: &Range<usize>| term.occurs_in(&folded[name.clone()]);
    let sources = Vec::from_iter(block.sources.iter().map(|names| names.iter().any(has_term)));
    block.lines.retain(|line| {
        let mut occurs = sources[line.source];
        for (spelling, next) in term.spellings.iter().zip(&mut next) {
            if next.is_some_and(|at| at < line.raw.start) {
                *next = spelling.find(folded, line.raw.start);
            }
            occurs |= next.is_some_and(|at| at + spelling.bytes() <= line.raw.end);
        }
        occurs != term.is_excluded
    });
}
