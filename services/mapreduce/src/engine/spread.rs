//! Assigns lines to reducers.

use super::bytes::{hash, key, share};
use super::keys::KeyFormat;
use crate::raw::Raw;

/// How keys are partitioned among reducers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Spread {
    /// By the key's hash, so that all lines with one key reach one reducer.
    Hash,
    /// By range: each reducer gets the lines from its split point on, so the concatenated outputs are sorted. The first
    /// reducer has no split point.
    Ranges(Vec<Raw>),
    /// By fields of the key, which also set the order.
    KeyFields(Box<KeyFormat>),
}

impl Spread {
    /// The partition of a line whose hash is `whole`.
    #[inline]
    pub(crate) fn partition(&self, line: &[u8], whole: u64, partitions: u32) -> u32 {
        match self {
            Self::Hash if partitions == 1 => 0,
            Self::Hash => {
                let key = key(line);
                share(if key.len() == line.len() { whole } else { hash(key) }, partitions)
            }
            Self::Ranges(borders) => borders.partition_point(|border| border.0.as_slice() <= line) as u32,
            Self::KeyFields(keys) => keys.partition(keys.mapped(line), partitions),
        }
    }

    /// The job's key settings, if it has any.
    #[inline]
    pub(crate) fn keys(&self) -> Option<&KeyFormat> {
        if let Self::KeyFields(keys) = self { Some(keys) } else { None }
    }
}

/// Split points that divide `sample` evenly among `reducers`. Duplicates are removed, so a very frequent line gets at most
/// one reducer.
pub(crate) fn borders(mut sample: Vec<Vec<u8>>, reducers: u32) -> Vec<Raw> {
    sample.sort_unstable();
    let at = |reducer| sample.get(sample.len() * reducer / reducers as usize).cloned().map(Raw);
    let mut borders: Vec<Raw> = (1..reducers as usize).filter_map(at).collect();
    borders.dedup();
    borders
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Split points are sorted, unique, and no more than the reducers need.
    #[test]
    fn borders_share_evenly() {
        let sample = |text: &str| text.bytes().map(|byte| vec![byte]).collect::<Vec<_>>();
        let of = |text: &str, reducers| {
            borders(sample(text), reducers).into_iter().flat_map(|Raw(border)| border).collect::<Vec<u8>>()
        };
        assert_eq!(of("hgfedcba", 4), b"ceg");
        assert_eq!(of("aaaaaaab", 4), b"a");
        assert_eq!((of("", 4), of("abc", 1)), (vec![], vec![]));
    }
}
