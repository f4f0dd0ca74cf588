//! The segments of a snapshot, decoded and in the order of their lines.

use crate::clock::TimeSpans;
use crate::directory::{LineExtent, SegmentLayout, SegmentSummary};
use crate::identity::WINDOW_LINES;
use crate::position::LinePosition;
use proto::Error;
use service_segments::{Segment, Snapshot};
use std::sync::Arc;

#[derive(Clone, Debug)]
pub(crate) struct LineSegment {
    pub(crate) stored: Arc<Segment>,
    pub(crate) extent: LineExtent,
    pub(crate) layout: SegmentLayout,
    pub(crate) times: TimeSpans,
}

#[derive(Clone, Debug)]
pub(crate) struct IdentitySegment {
    pub(crate) stored: Arc<Segment>,
    pub(crate) extent: LineExtent,
}

/// The segments of each list do not overlap, and all precede the journal.
#[derive(Debug, Default)]
pub(crate) struct SegmentCatalog {
    pub(crate) lines: Vec<LineSegment>,
    pub(crate) identities: Vec<IdentitySegment>,
    /// The list that this was made from.
    origin: Arc<[Arc<Segment>]>,
}

impl SegmentCatalog {
    pub(crate) fn new(snapshot: &Snapshot) -> Result<Self, Error> {
        let mut catalog = Self { origin: snapshot.segments.clone(), ..Self::default() };
        for stored in snapshot.segments.iter().cloned() {
            match SegmentSummary::from_bytes(&stored.summary)? {
                (SegmentSummary::Lines(extent, layout), times) => {
                    let times = times.unwrap_or_else(|| extent.arrivals());
                    catalog.lines.push(LineSegment { stored, extent, layout, times })
                }
                (SegmentSummary::Identities(extent), _) => {
                    catalog.identities.push(IdentitySegment { stored, extent })
                }
            }
        }
        catalog.lines.sort_unstable_by_key(|segment| segment.extent.first);
        catalog.identities.sort_unstable_by_key(|segment| segment.extent.first);
        Ok(catalog)
    }

    pub(crate) fn describes(&self, snapshot: &Snapshot) -> bool {
        Arc::ptr_eq(&self.origin, &snapshot.segments)
    }

    /// The segments of identities that newer ones have pushed out of the window, and the others.
    pub(crate) fn split_identities(&self) -> (&[IdentitySegment], &[IdentitySegment]) {
        let mut newer_lines = 0;
        let is_needed = |segment: &&IdentitySegment| {
            newer_lines += segment.extent.lines;
            newer_lines - segment.extent.lines < WINDOW_LINES
        };
        self.identities
            .split_at(self.identities.len() - self.identities.iter().rev().take_while(is_needed).count())
    }
}

/// The whole log at one moment.
#[derive(Debug)]
pub(crate) struct LogView {
    pub(crate) snapshot: Snapshot,
    pub(crate) catalog: Arc<SegmentCatalog>,
}

impl LogView {
    /// The sequence of the first entry that is not sealed.
    pub(crate) fn journal_start(&self) -> u64 {
        self.snapshot.entries.first().map_or(self.snapshot.next_sequence, |entry| entry.sequence)
    }

    /// The place after the last line, and before any future one.
    pub(crate) fn end(&self) -> LinePosition {
        LinePosition::end_of(self.snapshot.next_sequence.saturating_sub(1))
    }
}
