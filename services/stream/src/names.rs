//! The layout of a job's keys. They share one shard with the job's tasks, so a commit is one entry in one log.
//!
//! | Key | Holds |
//! |---|---|
//! | `jobs/{stream/JOB}` | the description, and how often it was started |
//! | `bases/{stream/JOB}/PART` | the number of the batch whose results the part builds on |
//! | `heads/{stream/JOB}/PART/LAYER` | the checkpoint: source position and watermark |
//! | `cells/{stream/JOB}/PART/LAYER/GROUP START/PLACE` | a group's aggregate state in a window |
//! | `asides/{stream/JOB}/PART/LAYER/NUMBER` | a late record |
//! | `outbox/{stream/JOB}/PART/LAYER/NUMBER` | a result on its way to a topic or a file |

use crate::machine::CellKey;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

pub(crate) const JOBS: &str = "jobs/";

/// The results of one pass over a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Layer {
    /// All records that existed when this batch started.
    Batch(u64),
    /// The records since that batch; all records if it is 0.
    Since(u64),
}

impl fmt::Display for Layer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Batch(number) => write!(f, "batch-{number}"),
            Self::Since(number) => write!(f, "since-{number}"),
        }
    }
}

impl FromStr for Layer {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (kind, number) = text.split_once('-').ok_or(())?;
        let number = number.parse().map_err(|_| ())?;
        match kind {
            "batch" => Ok(Self::Batch(number)),
            "since" => Ok(Self::Since(number)),
            _ => Err(()),
        }
    }
}

/// The job name of a stream job's tasks in the work service.
pub(crate) fn tasks(job: &str) -> String {
    format!("stream/{job}")
}

pub(crate) fn job(job: &str) -> String {
    format!("{JOBS}{{stream/{job}}}")
}

pub(crate) fn base(job: &str, part: u32) -> String {
    format!("bases/{{stream/{job}}}/{part}")
}

/// The prefix of a part's checkpoint keys; a layer follows.
pub(crate) fn heads(job: &str, part: u32) -> String {
    format!("heads/{{stream/{job}}}/{part}/")
}

/// The prefixes of all of a job's keys, except [`job`] itself.
pub(crate) fn all(job: &str) -> [String; 5] {
    ["outbox", "asides", "cells", "heads", "bases"].map(|kind| format!("{kind}/{{stream/{job}}}/"))
}

/// Builds the keys of one layer of one part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) job: String,
    pub(crate) part: u32,
    pub(crate) layer: Layer,
}

impl Place {
    fn under(&self, kind: &str) -> String {
        let Self { job, part, layer } = self;
        format!("{kind}/{{stream/{job}}}/{part}/{layer}/")
    }

    pub(crate) fn head(&self) -> String {
        format!("{}{}", heads(&self.job, self.part), self.layer)
    }

    pub(crate) fn cells(&self) -> String {
        self.under("cells")
    }

    pub(crate) fn asides(&self) -> String {
        self.under("asides")
    }

    pub(crate) fn outbox(&self) -> String {
        self.under("outbox")
    }

    pub(crate) fn cell(&self, (group, start): &CellKey, place: bool) -> String {
        format!("{}{group}{start}/{}", self.cells(), u8::from(place))
    }

    pub(crate) fn aside(&self, number: u64) -> String {
        format!("{}{number:012}", self.asides())
    }

    pub(crate) fn result(&self, number: u64) -> String {
        format!("{}{number:012}", self.outbox())
    }
}

/// Parses a cell's key, without its prefix, into the cell and its slot.
pub(crate) fn cell_of(rest: &[u8]) -> Option<(CellKey, bool)> {
    let (cell, place) = std::str::from_utf8(rest).ok()?.rsplit_once('/')?;
    let (group, start) = cell.split_at(cell.rfind(']')? + 1);
    Some(((Arc::from(group), start.parse().ok()?), place == "1"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keys round-trip, whatever a group contains.
    #[test]
    fn keys_lead_back() {
        let place = Place { job: "sales".into(), part: 3, layer: Layer::Since(7) };
        for (group, start) in [("[]", 0), (r#"["a/1]","{b}"]"#, -5), (r#"["größe"]"#, i64::MAX)] {
            let key = (Arc::from(group), start);
            let whole = place.cell(&key, true);
            let rest = whole.strip_prefix(&place.cells()).unwrap();
            assert_eq!(cell_of(rest.as_bytes()), Some((key, true)));
        }
        assert_eq!("since-7".parse(), Ok(Layer::Since(7)));
        assert_eq!("x-7".parse::<Layer>(), Err(()));
    }
}
