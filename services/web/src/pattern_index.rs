//! Finds the few rules that a path can match, in one pass over the path.
//!
//! A path matches a pattern only if it contains all of the pattern's literal text. The index files each pattern under the literal
//! that the fewest others share, and searches for all of these at once.

use crate::pattern::UrlPattern;
use aho_corasick::{AhoCorasick, AhoCorasickKind};
use std::collections::BTreeMap;

/// Only the end of a longer literal is indexed. That bounds the automaton, and the keys that can end at one byte of a path.
const KEY_BYTES_MAX: usize = 48;

/// An index of patterns by their literal text.
#[derive(Debug, Default)]
pub(crate) struct PatternIndex {
    /// `None` without keys.
    keys: Option<AhoCorasick>,
    /// For each key, the positions of its patterns.
    positions: Vec<Vec<usize>>,
    /// The positions of the patterns without literal text.
    unkeyed: Vec<usize>,
}

impl PatternIndex {
    pub(crate) fn new<'a>(patterns: impl Iterator<Item = &'a UrlPattern> + Clone) -> Self {
        let mut counts = BTreeMap::<&[u8], usize>::new();
        for key in patterns.clone().flat_map(index_keys) {
            *counts.entry(key).or_default() += 1;
        }
        let (mut keyed, mut unkeyed) = (BTreeMap::<&[u8], Vec<usize>>::new(), Vec::new());
        for (position, pattern) in patterns.enumerate() {
            match index_keys(pattern).min_by_key(|key| (counts[key], KEY_BYTES_MAX - key.len())) {
                Some(key) => keyed.entry(key).or_default().push(position),
                None => unkeyed.push(position),
            }
        }
        let keys = (!keyed.is_empty()).then(|| {
            let built = AhoCorasick::builder().kind(Some(AhoCorasickKind::ContiguousNFA)).build(keyed.keys());
            built.expect("the limits on rules and keys keep the automaton small")
        });
        Self { keys, positions: keyed.into_values().collect(), unkeyed }
    }

    /// The positions of the patterns that may match one of `paths`, in ascending order.
    pub(crate) fn candidates(&self, paths: &[&str]) -> Vec<usize> {
        let mut found = Vec::new();
        if let Some(keys) = &self.keys {
            let hits = paths.iter().flat_map(|path| keys.find_overlapping_iter(*path));
            found.extend(hits.map(|hit| hit.pattern().as_usize()));
        }
        found.sort_unstable();
        found.dedup();
        let keyed = found.into_iter().flat_map(|key| &self.positions[key]);
        let mut candidates: Vec<usize> = keyed.chain(&self.unkeyed).copied().collect();
        candidates.sort_unstable();
        candidates
    }
}

fn index_keys(pattern: &UrlPattern) -> impl Iterator<Item = &[u8]> {
    pattern
        .required_literals()
        .map(|literal| &literal.as_bytes()[literal.len().saturating_sub(KEY_BYTES_MAX)..])
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Among thousands of rules, a lookup returns only those whose literal text the path contains, wherever their wildcards are.
    #[test]
    fn the_index_narrows_the_search() {
        let sources = (0..2_000).flat_map(|n| [format!("/docs/{n}/*"), format!("/*/x/*-{n}.html")]);
        let sources = sources.chain(["/*".to_owned(), format!("/{}", "ü".repeat(50))]);
        let patterns: Vec<UrlPattern> =
            sources.map(|source| UrlPattern::parse(&source, "").unwrap()).collect();
        let index = PatternIndex::new(patterns.iter());
        assert_eq!(index.candidates(&["/docs/1999/x/a-1234.html"]), [2, 38, 398, 2_469, 3_998, 4_000]);
        assert_eq!(index.candidates(&["/a/x/b.html", &format!("/{}", "ü".repeat(50))]), [4_000, 4_001]);
    }

    proptest! {
        /// The index never omits a matching pattern.
        #[test]
        fn no_match_is_hidden(
            sources in prop::collection::vec("/(\\*|:x|-|ü|/){0,4}", 0..8),
            path in "/(-|ü|-/){0,5}",
        ) {
            let patterns: Vec<UrlPattern> = sources.iter().map(|source| UrlPattern::parse(source, "").unwrap()).collect();
            let candidates = PatternIndex::new(patterns.iter()).candidates(&[&path]);
            for (position, pattern) in patterns.iter().enumerate() {
                let matches = pattern.captures("", &path, |_| String::new()).is_some();
                prop_assert!(!matches || candidates.contains(&position), "{}", sources[position]);
            }
        }
    }
}
