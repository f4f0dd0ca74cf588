//! The names of restore points' folders.
//!
//! ```text
//! point-0000000042-2026-12-21T03-00-00.200Z-5f3a9c01               as recorded: number, time, random tag
//! point-0000000042-2026-12-21T03-00-00.200Z-5f3a9c01.g2-77e0b1d4   rewritten twice: generation, random tag
//! ```
//!
//! The number orders the points, so no clock does. Because of the tags, two writers never choose the same name, and a name never
//! gets other contents.

use crate::error::{Error, Result};
use crate::random_id::random_u64;
use jiff::Timestamp;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::fmt;

/// What all generations of a point share. A point sorts after its base.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct PointKey {
    pub(crate) number: u64,
    taken: Timestamp,
    tag: u32,
}

/// The folder name of one generation of a point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct PointName {
    pub(crate) key: PointKey,
    generation: u32,
    /// 0 in generation 0.
    tag: u32,
}

impl PointKey {
    pub(crate) fn taken_ms(self) -> u64 {
        u64::try_from(self.taken.as_millisecond()).unwrap_or(0)
    }

    /// The time in RFC 3339, with milliseconds.
    pub(crate) fn format_time(self) -> String {
        format!("{:.3}", self.taken)
    }
}

impl PointName {
    /// The name of a new point.
    pub(crate) fn new(number: u64, taken_ms: u64) -> Result<Self> {
        let taken = i64::try_from(taken_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
        let taken = taken.ok_or_else(|| Error::Failed(format!("the clock is wrong: {taken_ms} ms")))?;
        Ok(Self { key: PointKey { number, taken, tag: random_u64() as u32 }, generation: 0, tag: 0 })
    }

    pub(crate) fn next_generation(self) -> Self {
        Self { generation: self.generation.saturating_add(1), tag: random_u64() as u32, ..self }
    }

    /// Accepts only what `Display` writes.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (key, suffix) = text.split_once(".g").unwrap_or((text, "0-0"));
        let (number, rest) = key.strip_prefix("point-")?.split_once('-')?;
        let (taken, key_tag) = rest.rsplit_once('-')?;
        let (generation, tag) = suffix.split_once('-')?;
        let key = PointKey {
            number: number.parse().ok()?,
            taken: parse_time_in_name(taken)?,
            tag: u32::from_str_radix(key_tag, 16).ok()?,
        };
        let name =
            Self { key, generation: generation.parse().ok()?, tag: u32::from_str_radix(tag, 16).ok()? };
        (name.to_string() == text).then_some(name)
    }

    /// The name in `.NAME.SUFFIX`, the form of pins, markers and leftovers.
    pub(crate) fn parse_hidden(text: &str, suffix: &str) -> Option<Self> {
        Self::parse(text.strip_prefix('.')?.strip_suffix(suffix)?)
    }

    /// The name of the file beside the folder that marks it as damaged.
    pub(crate) fn damage_marker(self) -> String {
        format!(".{self}{DAMAGED}")
    }
}

/// The suffix of [`PointName::damage_marker`].
pub(crate) const DAMAGED: &str = ".damaged";

impl fmt::Display for PointName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, generation, tag } = self;
        write!(f, "point-{:010}-{}-{:08x}", key.number, key.format_time().replace(':', "-"), key.tag)?;
        if *generation == 0 { Ok(()) } else { write!(f, ".g{generation}-{tag:08x}") }
    }
}

/// Parses a time in UTC that has dashes for colons, which some file systems forbid.
pub(crate) fn parse_time_in_name(text: &str) -> Option<Timestamp> {
    let (date, time) = text.split_once('T').filter(|_| text.ends_with('Z'))?;
    format!("{date}T{}", time.replace('-', ":")).parse().ok()
}

/// The generations of each point among a folder's `entries`, in the order in which readers try them: the newest first, but
/// damaged ones last.
pub(crate) fn group_generations(entries: &[String]) -> BTreeMap<PointKey, Vec<PointName>> {
    let damaged: HashSet<_> = entries.iter().filter_map(|it| PointName::parse_hidden(it, DAMAGED)).collect();
    let mut points = BTreeMap::<_, Vec<_>>::new();
    let order = |name: &PointName| (damaged.contains(name), Reverse(*name));
    for name in entries.iter().filter_map(|it| PointName::parse(it)) {
        let generations = points.entry(name.key).or_default();
        let at = generations.partition_point(|other| order(other) < order(&name));
        generations.insert(at, name);
    }
    points
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str = "point-0000000042-2026-12-23T04-26-40.200Z-5f3a9c01.g2-77e0b1d4";

    /// The form of names does not change.
    #[test]
    fn golden_name() {
        let name = PointName::parse(GOLDEN).unwrap();
        assert_eq!((name.key.number, name.key.taken_ms(), name.generation), (42, 1_798_000_000_200, 2));
        for other in
            [&format!("{GOLDEN}.copy"), &GOLDEN.replace(".g2", ".g02"), "point-1", "2026-12-21T03-00-00Z"]
        {
            assert_eq!(PointName::parse(other), None, "{other}");
        }
    }

    proptest::proptest! {
        /// Every name is read back.
        #[test]
        fn names_round_trip(number in 0..u64::MAX, taken_ms in 0..1_u64 << 47) {
            let first = PointName::new(number, taken_ms).unwrap();
            for name in [first, first.next_generation()] {
                assert_eq!(PointName::parse(&name.to_string()), Some(name));
            }
        }
    }
}
