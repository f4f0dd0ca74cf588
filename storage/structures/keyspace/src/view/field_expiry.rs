//! Removes a hash's [expired fields](crate::field_deadlines) when its head is read, so that no command sees them or counts them.
//!
//! If they are too many for one commit, the view reports a backlog instead. The engine then removes them in portions, and runs the
//! unit again. If the store refuses the removal, a unit that only reads runs once more, in a view that hides the fields.

use super::empty_ranges::KnownEmptyRanges;
use super::expired_fields::HiddenFields;
use super::{CollectionHandle, ITEM_OVERHEAD_BYTES, TxnView};
use crate::error::CommandError;
use crate::events::EventClass;
use crate::head::{KeyHeadRecord, StringOrCollection, decode_head_record};
use crate::member_key::NAMES;
use crate::read_cache::StoreKey;
use bytes::Bytes;
use std::collections::BTreeSet;

impl TxnView<'_> {
    /// Runs `read` without removing what has expired. It must not write: it sees counts that are not the stored ones.
    pub(crate) fn hiding_expired<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> T {
        self.field_expiry.hidden = Some(HiddenFields::default());
        let result = read(self);
        // Ranges that looked empty may hold hidden fields.
        (self.field_expiry.hidden, self.gaps) = (None, KnownEmptyRanges::default());
        result
    }

    /// Returns what remains of a live head without its expired fields.
    pub(super) fn hide_expired_fields(
        &mut self,
        at: &StoreKey,
        KeyHeadRecord { expires_at_ms, value }: KeyHeadRecord,
    ) -> Result<Option<KeyHeadRecord>, CommandError> {
        let StringOrCollection::Collection(meta) = value else { unreachable!("only a hash has fields") };
        let mut hash = CollectionHandle::new(&[], at.clone(), expires_at_ms, meta);
        let count = match self.field_expiry.hidden.as_ref().and_then(|hidden| hidden.counts.get(at)) {
            Some(count) => *count,
            None => {
                let places = self.expired_fields(&hash, usize::MAX)?;
                let bytes = places.iter().map(|place| hash.base.len() + place.len() + ITEM_OVERHEAD_BYTES);
                self.effects_memory.add(bytes.sum())?;
                let hidden = self.field_expiry.hidden.as_mut().expect("the view hides expired fields");
                let keys = places.iter().map(|place| hash.item_key(NAMES, place).1);
                hidden.items.entry(at.0).or_default().extend(keys);
                *hidden.counts.entry(at.clone()).or_insert(places.len() as u64)
            }
        };
        hash.meta.count = hash.meta.count.saturating_sub(count);
        let has_fields = hash.meta.count > 0;
        Ok(has_fields
            .then_some(KeyHeadRecord { expires_at_ms, value: StringOrCollection::Collection(hash.meta) }))
    }

    /// Returns the head that is left of the live head `stored`.
    pub(super) fn purge_hash(
        &mut self,
        at: &StoreKey,
        stored: &Bytes,
    ) -> Result<Option<KeyHeadRecord>, CommandError> {
        let Some((key, KeyHeadRecord { expires_at_ms, value: StringOrCollection::Collection(meta) })) =
            decode_head_record(&at.1, stored)
        else {
            return Ok(None);
        };
        let mut hash = CollectionHandle::new(&key, at.clone(), expires_at_ms, meta);
        let (due, has_more) = self.find_expired_fields(&hash, hash.base.len())?;
        if !self.field_expiry.is_partial {
            self.field_expiry.purged.insert(at.clone());
            if has_more {
                self.field_expiry.backlog.insert((at.0, key.into()));
                return Err(CommandError::LimitExceeded(
                    "TRYAGAIN many fields of this hash have just expired".into(),
                ));
            }
        }
        let (mark, written_heads) = (self.undo.len(), self.event_log.written_heads.len());
        self.remove_expired_fields(&mut hash, &due).inspect_err(|_| self.roll_back_to(mark))?;
        // This is no change by the current command.
        self.event_log.written_heads.truncate(written_heads);
        self.notify_about(&hash, EventClass::Hash, "hexpired")?;
        if hash.meta.count == 0 {
            return self.notify_about(&hash, EventClass::Generic, "del").map(|()| None);
        }
        Ok(Some(KeyHeadRecord { expires_at_ms, value: StringOrCollection::Collection(hash.meta) }))
    }

    /// Removes as many of a hash's expired fields as one commit takes; returns whether some are left.
    pub(crate) fn purge_portion(&mut self, key: &[u8]) -> Result<bool, CommandError> {
        self.field_expiry.is_partial = true;
        let head = self.read_head(key);
        self.field_expiry.is_partial = false;
        Ok(head?.is_some_and(|head| self.has_expired_fields(&head)))
    }

    pub(super) fn has_expired_fields(&self, head: &KeyHeadRecord) -> bool {
        head.first_field_deadline_ms().is_some_and(|deadline_ms| self.time().has_passed(deadline_ms))
    }

    /// Repeats the removals that were rolled back with a read or a failed command, whose reply still relies on them.
    pub(super) fn repeat_purges(&mut self) {
        for at in std::mem::take(&mut self.field_expiry.purged) {
            // Missing data, a backlog and a lack of memory are all recorded, and each prevents the commit.
            drop(self.read_head_at(&at));
        }
        self.field_expiry.purged.clear();
    }

    /// The hashes whose expired fields must be removed before the current unit can run.
    pub(crate) fn take_field_backlog(&mut self) -> BTreeSet<(u16, Bytes)> {
        std::mem::take(&mut self.field_expiry.backlog)
    }
}
