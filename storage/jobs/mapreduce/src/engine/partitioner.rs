//! Assigns lines to reducers.

use super::bytes::{hash, line_key, partition_for_hash};
use super::keys::KeyFieldSettings;
use crate::json_bytes::JsonBytes;

/// How keys are partitioned among reducers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Partitioner {
    /// By the key's hash, so that all lines with one key reach one reducer.
    Hash,
    /// By range: each reducer gets the lines from its split point on, so the concatenated outputs are sorted. The first
    /// reducer has no split point.
    Ranges(Vec<JsonBytes>),
    /// By fields of the key, which also set the order.
    KeyFields(Box<KeyFieldSettings>),
}

impl Partitioner {
    /// The partition of a line whose hash is `whole`.
    #[inline]
    pub(crate) fn partition_for_line(&self, line: &[u8], whole: u64, partitions: u32) -> u32 {
        match self {
            Self::Hash if partitions == 1 => 0,
            Self::Hash => {
                let key = line_key(line);
                partition_for_hash(if key.len() == line.len() { whole } else { hash(key) }, partitions)
            }
            Self::Ranges(borders) => borders.partition_point(|border| border.0.as_slice() <= line) as u32,
            Self::KeyFields(keys) => keys.partition_for_key(keys.split_map_output(line), partitions),
        }
    }

    /// The job's key settings, if it has any.
    #[inline]
    pub(crate) fn key_settings(&self) -> Option<&KeyFieldSettings> {
        if let Self::KeyFields(keys) = self { Some(keys) } else { None }
    }
}

/// Split points that divide `sample` evenly among `reducers`. Duplicates are removed, so a very frequent line gets at most
/// one reducer.
pub(crate) fn range_split_points(mut sample: Vec<Vec<u8>>, reducers: u32) -> Vec<JsonBytes> {
    sample.sort_unstable();
    let at = |reducer| sample.get(sample.len() * reducer / reducers as usize).cloned().map(JsonBytes);
    let mut borders: Vec<JsonBytes> = (1..reducers as usize).filter_map(at).collect();
    borders.dedup();
    borders
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Split points are sorted, unique, and no more than the reducers need.
    #[test]
    fn split_points_divide_evenly() {
        let sample = |text: &str| text.bytes().map(|byte| vec![byte]).collect::<Vec<_>>();
        let of = |text: &str, reducers| {
            range_split_points(sample(text), reducers)
                .into_iter()
                .flat_map(|JsonBytes(border)| border)
                .collect::<Vec<u8>>()
        };
        assert_eq!(of("hgfedcba", 4), b"ceg");
        assert_eq!(of("aaaaaaab", 4), b"a");
        assert_eq!((of("", 4), of("abc", 1)), (vec![], vec![]));
    }
}
