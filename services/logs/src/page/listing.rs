//! Finds the lines of one view of the page, and the cursors of the views beside it.

use crate::search::LineSearch;
use proto::Error;
use service_lines::{Direction, Line, LineCursor, LinePosition, PageMemory, SortedPage};
use std::time::Duration;
use tokio::time::Instant;

const PAGE_LINES: usize = 100;

/// How many lines are shown on each side of a line in its context.
const CONTEXT_LINES: usize = 25;

/// After this long, a view shows what it has found and lets the reader continue.
const SEARCH_TIME: Duration = Duration::from_secs(3);

/// A view of very long lines ends early.
const MEMORY_BYTES_MAX: usize = 4 << 20;

/// Where in the log a view is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListingAnchor {
    Newest,
    Before(LineCursor),
    After(LineCursor),
    Around(LineCursor),
}

#[derive(Debug, Default)]
pub(super) struct LineListing {
    /// Newest first.
    pub(super) lines: Vec<Line>,
    /// Set if there may be older matches.
    pub(super) older: Option<LineCursor>,
    /// Set if there may be newer matches.
    pub(super) newer: Option<LineCursor>,
    /// Where a live tail continues; only in the newest view.
    pub(super) live_cursor: Option<LinePosition>,
    /// Whether the search stopped before the end of the log.
    pub(super) is_unfinished: bool,
    memory: PageMemory,
}

impl LineListing {
    pub(super) async fn load(search: &LineSearch, anchor: ListingAnchor) -> Result<Self, Error> {
        let older =
            async |cursor, count| collect(search, (Some(cursor), None), Direction::Backward, count).await;
        let newer = async |cursor, count| collect(search, (cursor, None), Direction::Forward, count).await;
        let first_of = |page: &SortedPage, cursor: LineCursor| {
            page.lines.first().map(|line| cursor.moved_to(line)).or(page.cursor)
        };
        match anchor {
            ListingAnchor::Newest => {}
            ListingAnchor::Before(cursor) => {
                let page = older(cursor, PAGE_LINES).await?;
                return Ok(Self {
                    newer: first_of(&page, cursor).or(Some(cursor)),
                    ..Self::from_older(page)
                });
            }
            ListingAnchor::After(cursor) => {
                let page = newer(Some(cursor), PAGE_LINES).await?;
                if !page.is_complete {
                    let older = first_of(&page, cursor);
                    return Ok(Self { older, is_unfinished: true, ..Self::default() }.with_newer(page));
                }
            }
            ListingAnchor::Around(line) => {
                // A search leaves out the line at its cursor.
                let after = newer(Some(line.just_before()), CONTEXT_LINES + 1).await?;
                return Ok(Self::from_older(older(line, CONTEXT_LINES).await?).with_newer(after));
            }
        }
        let end = search.store.end_position().await?;
        let cursor = (!search.is_sorted_by_time).then_some(LineCursor::Position(end));
        let page = collect(search, (cursor, Some(end)), Direction::Backward, PAGE_LINES).await?;
        Ok(Self { live_cursor: Some(end), ..Self::from_older(page) })
    }

    fn from_older(page: SortedPage) -> Self {
        let older = page.cursor.filter(|_| !page.is_complete);
        Self {
            lines: page.lines,
            older,
            is_unfinished: older.is_some(),
            memory: page.memory,
            ..Self::default()
        }
    }

    fn with_newer(mut self, page: SortedPage) -> Self {
        self.memory.merge(page.memory);
        let newer = page.cursor.filter(|_| !page.is_complete);
        Self { lines: page.lines.into_iter().rev().chain(self.lines).collect(), newer, ..self }
    }
}

/// Joins the store's pages until there are `count` lines, or the log, the time or the memory ends.
async fn collect(
    search: &LineSearch,
    (cursor, end): (Option<LineCursor>, Option<LinePosition>),
    direction: Direction,
    count: usize,
) -> Result<SortedPage, Error> {
    let deadline = Instant::now() + SEARCH_TIME;
    let mut found = search.page(cursor, end, direction, count).await?;
    while !found.is_complete
        && found.lines.len() < count
        && found.memory.bytes() < MEMORY_BYTES_MAX
        && Instant::now() < deadline
    {
        let page = search.page(found.cursor, end, direction, count - found.lines.len()).await?;
        found.lines.extend(page.lines);
        found.memory.merge(page.memory);
        (found.cursor, found.is_complete) = (page.cursor, page.is_complete);
    }
    Ok(found)
}
