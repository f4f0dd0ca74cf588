//! What one page of a response hands to the next. Most responses are a single page.

use service_series::{PageSize, SeriesPage};
use std::sync::Arc;

const TRUNCATED: &str = "results truncated due to limit";

/// How far a response has come.
#[derive(Clone, Default)]
pub(super) struct PageCursor {
    pub(super) size: PageSize,
    /// Whether the request can be answered in several pages.
    pub(super) is_divisible: bool,
    /// The end of the previous page. `None` before the first page and after the last.
    pub(super) after: Option<Arc<str>>,
    pub(super) sent_items: usize,
    /// The time of an instant query, which all of its pages share.
    pub(super) time_ms: Option<i64>,
    warnings: Vec<String>,
}

/// A page's place in the response's array.
pub(super) struct ResultPagePosition {
    pub(super) is_first: bool,
    pub(super) starts_with_comma: bool,
    /// How many of its items are within the request's limit.
    pub(super) items: usize,
    /// The warnings of all pages, if this is the last.
    pub(super) final_warnings: Option<Vec<String>>,
}

impl PageCursor {
    pub(super) fn page(&self) -> SeriesPage {
        SeriesPage::new(self.after.clone(), self.size)
    }

    /// Moves past a page of `found` items, which has an `end` if more may follow.
    pub(super) fn advance(
        &mut self,
        found: usize,
        limit: usize,
        end: Option<Arc<str>>,
        mut warnings: Vec<String>,
    ) -> ResultPagePosition {
        let items = found.min(limit - self.sent_items);
        let (is_first, starts_with_comma) = (self.after.is_none(), self.sent_items > 0 && items > 0);
        warnings.retain(|warning| !self.warnings.contains(warning));
        self.warnings.append(&mut warnings);
        self.warnings.extend((found > items).then(|| TRUNCATED.to_owned()));
        self.sent_items += items;
        self.after = end.filter(|_| found == items);
        let final_warnings = self.after.is_none().then(|| self.warnings.clone());
        ResultPagePosition { is_first, starts_with_comma, items, final_warnings }
    }
}
