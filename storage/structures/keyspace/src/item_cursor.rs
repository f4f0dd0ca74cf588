//! A position in a range of a collection's items. It consists of names, so that changes outside the range do not move it.

use crate::error::{CommandError, CommandResult};
use crate::reply::Reply;
use crate::view::{CollectionHandle, NamedItems, ScanDirection, TxnView};

/// Makes an aggregate reply with one element or pair for each item.
pub(crate) type ItemRenderer = fn(&mut TxnView<'_>, &CollectionHandle, NamedItems) -> CommandResult;

/// What is left of a range.
#[derive(Clone, Debug)]
pub(crate) struct ItemCursor {
    pub(crate) section: u8,
    /// Inclusive; `to` is exclusive.
    pub(crate) from: Vec<u8>,
    pub(crate) to: Option<Vec<u8>>,
    pub(crate) direction: ScanDirection,
    pub(crate) offset: usize,
    pub(crate) limit: usize,
    pub(crate) render: ItemRenderer,
}

impl ItemCursor {
    /// All items of a section.
    pub(crate) fn new(section: u8, render: ItemRenderer) -> Self {
        Self {
            section,
            from: Vec::new(),
            to: None,
            direction: ScanDirection::Ascending,
            offset: 0,
            limit: usize::MAX,
            render,
        }
    }

    /// Either skips or renders up to `count` items. Returns the rest of the range, if there may be any.
    pub(crate) fn advance(
        mut self,
        view: &mut TxnView<'_>,
        of: &CollectionHandle,
        count: usize,
    ) -> Result<(Reply, Option<Self>), CommandError> {
        let count = count.min(if self.offset > 0 { self.offset } else { self.limit });
        let mut items =
            view.items_in_range(of, self.section, (&self.from, self.to.as_deref()), count, self.direction)?;
        let is_full = items.len() == count;
        match (items.last(), self.direction) {
            (Some((name, _)), ScanDirection::Ascending) => self.from = [&name[..], &[0]].concat(),
            (Some((name, _)), ScanDirection::Descending) => self.to = Some(name.clone()),
            (None, _) => {}
        }
        if self.offset > 0 {
            self.offset -= items.len();
            items.clear();
        }
        self.limit -= items.len();
        Ok(((self.render)(view, of, items)?, (is_full && self.limit > 0).then_some(self)))
    }
}
