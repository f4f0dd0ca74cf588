//! Finds the lines of one view of the page, and the cursors of the views beside it.

use proto::Error;
use service_lines::{Direction, Line, LinePage, LinePosition, LineQuery, LineStore, PageMemory};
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
    Before(LinePosition),
    After(LinePosition),
    Around(LinePosition),
}

#[derive(Debug, Default)]
pub(super) struct LineListing {
    /// Newest first.
    pub(super) lines: Vec<Line>,
    /// Set if there may be older matches.
    pub(super) older: Option<LinePosition>,
    /// Set if there may be newer matches.
    pub(super) newer: Option<LinePosition>,
    /// Where a live tail continues; only in the newest view.
    pub(super) live_cursor: Option<LinePosition>,
    /// Whether the search stopped before the end of the log.
    pub(super) is_unfinished: bool,
    memory: PageMemory,
}

impl LineListing {
    pub(super) async fn load(
        store: &LineStore,
        query: &LineQuery,
        anchor: ListingAnchor,
    ) -> Result<Self, Error> {
        let older =
            async |cursor, count| collect(store, query, Some(cursor), Direction::Backward, count).await;
        let newer = async |cursor, count| collect(store, query, cursor, Direction::Forward, count).await;
        match anchor {
            ListingAnchor::Newest => {}
            ListingAnchor::Before(cursor) => {
                let page = older(cursor, PAGE_LINES).await?;
                let newer = page.lines.first().map(|line| line.position).or(page.cursor).or(Some(cursor));
                return Ok(Self { newer, ..Self::from_older(page) });
            }
            ListingAnchor::After(cursor) => {
                let page = newer(Some(cursor), PAGE_LINES).await?;
                if !page.is_complete {
                    let older = page.lines.first().map(|line| line.position).or(page.cursor);
                    return Ok(Self { older, is_unfinished: true, ..Self::default() }.with_newer(page));
                }
            }
            ListingAnchor::Around(line) => {
                // A search leaves out the line at its cursor, so the newer half begins at the line before.
                let before = older(line, CONTEXT_LINES).await?;
                let start = before.lines.first().map(|line| line.position).or(before.cursor);
                let after = newer(start, CONTEXT_LINES + 1).await?;
                return Ok(Self::from_older(before).with_newer(after));
            }
        }
        let end = store.end_position().await?;
        Ok(Self { live_cursor: Some(end), ..Self::from_older(older(end, PAGE_LINES).await?) })
    }

    fn from_older(page: LinePage) -> Self {
        let older = page.cursor.filter(|_| !page.is_complete);
        Self {
            lines: page.lines,
            older,
            is_unfinished: older.is_some(),
            memory: page.memory,
            ..Self::default()
        }
    }

    fn with_newer(mut self, page: LinePage) -> Self {
        self.memory.merge(page.memory);
        let newer = page.cursor.filter(|_| !page.is_complete);
        Self { lines: page.lines.into_iter().rev().chain(self.lines).collect(), newer, ..self }
    }
}

/// Joins the store's pages until there are `count` lines, or the log, the time or the memory ends.
async fn collect(
    store: &LineStore,
    query: &LineQuery,
    cursor: Option<LinePosition>,
    direction: Direction,
    count: usize,
) -> Result<LinePage, Error> {
    let deadline = Instant::now() + SEARCH_TIME;
    let mut found = store.search(query, cursor, direction, count).await?;
    while !found.is_complete
        && found.lines.len() < count
        && found.memory.bytes() < MEMORY_BYTES_MAX
        && Instant::now() < deadline
    {
        let page = store.search(query, found.cursor, direction, count - found.lines.len()).await?;
        found.lines.extend(page.lines);
        found.memory.merge(page.memory);
        (found.cursor, found.is_complete) = (page.cursor, page.is_complete);
    }
    Ok(found)
}
