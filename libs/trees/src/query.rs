//! Reads of a tree. Each does a bounded amount of work, and returns a cursor for the rest.

use crate::entry::Position;
use crate::key_range::KeyRange;
use crate::layout::Root;
use crate::outcome::Refusal;
use crate::page::PageBuilder;
use crate::reader::TreeReader;
use crate::state::TreeState;
use crate::store::OrderedRecords;
use bincode::{BorrowDecode, Encode};
use proto::{Code, Error, Operation, OperationResult};

/// The most keys or changes that one query passes: a few milliseconds' work, during which its replica applies nothing.
const SCANNED_MAX: usize = 1 << 17;

/// The most bytes in a page with more than one version.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// A range with fewer versions is searched for its next change, if the history to pass is longer than this.
const PROBED_MAX: usize = 1 << 10;

/// A read. It travels encoded, as the `before` of an [`Operation::Last`] whose limit is 0 and whose prefix is the tree's root.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct TreeQuery<'a> {
    /// What it reads.
    pub kind: QueryKind<'a>,
    /// Whether it returns values.
    pub has_values: bool,
    /// That of the previous page.
    pub cursor: Option<&'a [u8]>,
}

/// What a query reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, BorrowDecode)]
#[non_exhaustive]
pub enum QueryKind<'a> {
    /// Only the tree's state, in any phase.
    State,
    /// Keys in order.
    Range {
        /// The keys.
        range: KeyRange<&'a [u8]>,
        /// `None` for the current revision.
        at: Option<Position>,
        /// The most keys to return.
        limit: u64,
        /// Whether to count those beyond the limit.
        counts_all: bool,
    },
    /// Changes in the order in which they were made.
    Changes {
        /// The keys.
        range: KeyRange<&'a [u8]>,
        /// The first revision, which may be in the future.
        from: u64,
        /// Whether each comes with the version that it replaced.
        has_previous: bool,
    },
    /// The versions of one key, the newest first, including compacted ones that await the purge.
    History {
        /// The key.
        key: &'a [u8],
        /// The newest position.
        at: Position,
        /// The most versions to return.
        limit: u64,
    },
}

impl QueryKind<'_> {
    /// Whether a tree in this state can answer. If not, its page has only the state, and the client asks this too.
    ///
    /// # Errors
    /// Why it cannot.
    pub fn check(&self, state: &TreeState) -> Result<(), Refusal> {
        let revision = match *self {
            Self::State => return Ok(()),
            Self::Range { at: Some(at), .. } => at.revision,
            Self::Changes { from, .. } => from.min(state.revision),
            Self::Range { at: None, .. } | Self::History { .. } => state.revision,
        };
        state.check_serving().and_then(|()| state.check_unpurged(revision))
    }
}

/// Answers the query in `operation`, given its tree's encoded `state`. `read_value` supplies the value for the record at an index
/// of the reply.
///
/// # Errors
/// [`Code::NotFound`] if there is no such tree, [`Code::BadRequest`] if the query is malformed.
pub fn answer<'a, R: OrderedRecords>(
    operation: &Operation<'_>,
    (records, state): (Option<&'a R>, Option<&'a [u8]>),
    read_value: impl FnMut(R::Handle<'a>, usize) -> &'a [u8],
) -> OperationResult<'a> {
    let (root, TreeQuery { kind, has_values, cursor }, bytes_max) =
        decode(operation).ok_or_else(|| Error::new(Code::BadRequest, "the tree query is malformed"))?;
    let (encoded, state) = state
        .zip(state.and_then(TreeState::decode))
        .ok_or_else(|| Error::new(Code::NotFound, Refusal::NoTree.to_string()))?;
    let page = PageBuilder::new(encoded, bytes_max.min(PAGE_BYTES_MAX), has_values, read_value);
    let mut run = QueryRun { tree: TreeReader { records, root }, cursor, page };
    let cursor = match kind {
        _ if kind.check(&state).is_err() => None,
        QueryKind::State => None,
        QueryKind::Range { range, at, limit, counts_all } => {
            run.read_range(range, at.unwrap_or(Position::LATEST), limit, counts_all)
        }
        QueryKind::Changes { range, from, has_previous } => {
            let is_far_behind = cursor.is_none() && state.revision.saturating_sub(from) > PROBED_MAX as u64;
            let from = if is_far_behind { run.skip_unchanged(range, from) } else { from };
            run.read_changes(range, from, has_previous)
        }
        QueryKind::History { key, at, limit } => run.read_history(key, at, limit),
    };
    Ok(run.page.finish(cursor))
}

fn decode<'q>(operation: &Operation<'q>) -> Option<(Root<'q>, TreeQuery<'q>, usize)> {
    let Operation::Last { prefix, before: Some(query), limit: 0, bytes_max } = *operation else {
        return None;
    };
    Some((Root::parse(prefix)?, proto::decode(query).ok()?, bytes_max as usize))
}

/// Each read returns its next cursor, which is the key of a record.
struct QueryRun<'a, 'q, R, F> {
    tree: TreeReader<'a, 'q, R>,
    cursor: Option<&'q [u8]>,
    page: PageBuilder<'a, F>,
}

impl<'a, R: OrderedRecords, F: FnMut(R::Handle<'a>, usize) -> &'a [u8]> QueryRun<'a, '_, R, F> {
    /// Later pages are read at the first one's revision, so versions that precede the cursor by then are too new to matter.
    fn read_range(
        &mut self,
        range: KeyRange<&[u8]>,
        at: Position,
        mut limit: u64,
        counts_all: bool,
    ) -> Option<&'a [u8]> {
        let mut bounds = self.tree.root.version_range(range);
        bounds.start = self.cursor.map_or(bounds.start, <[u8]>::to_vec);
        for (scanned, key) in self.tree.scan(bounds, at).enumerate() {
            let cursor = Some(key.newest.1.key);
            if scanned == SCANNED_MAX {
                return cursor;
            }
            let Some((_, record)) = key.live else { continue };
            let is_passed = if limit > 0 { self.page.try_push(record, None) } else { counts_all };
            if !is_passed {
                return cursor;
            }
            limit = limit.saturating_sub(1);
            self.page.count_key();
        }
        None
    }

    fn read_changes(&mut self, range: KeyRange<&[u8]>, from: u64, has_previous: bool) -> Option<&'a [u8]> {
        let first = self.tree.root.change_key(Position::start_of(from), &[]);
        for (scanned, ((at, key), cursor)) in
            self.tree.changes_from(self.cursor.unwrap_or(&first)).enumerate()
        {
            if scanned == SCANNED_MAX {
                return Some(cursor);
            }
            if !range.contains(key) {
                continue;
            }
            let mut versions = self.tree.versions_of(key, at);
            let Some((_, record)) = versions.next() else { continue };
            let previous = versions.next().filter(|(version, _)| has_previous && !version.is_deletion());
            if !self.page.try_push(record, previous.map(|(_, record)| record)) {
                return Some(cursor);
            }
        }
        None
    }

    /// A revision from `from` on before which `range` did not change. Thousands of watchers of single keys may resume at once.
    fn skip_unchanged(&self, range: KeyRange<&[u8]>, from: u64) -> u64 {
        let bounds = self.tree.root.version_range(range);
        let versions =
            self.tree.versions_from(&bounds.start).take_while(|(_, record)| record.key < &bounds.end[..]);
        let mut revisions = versions.map(|(version, _)| version.position().revision).fuse();
        let first = revisions.by_ref().take(PROBED_MAX).filter(|revision| *revision >= from).min();
        if revisions.next().is_some() { from } else { first.unwrap_or(u64::MAX) }
    }

    fn read_history(&mut self, key: &[u8], at: Position, limit: u64) -> Option<&'a [u8]> {
        let resumed = self.cursor.and_then(|cursor| self.tree.root.parse_version(cursor));
        let mut versions =
            self.tree.versions_of(key, resumed.map_or(at, |version| version.position())).zip(0..);
        versions
            .find(|((_, record), count)| *count == limit || !self.page.try_push(*record, None))
            .map(|((_, record), _)| record.key)
    }
}
