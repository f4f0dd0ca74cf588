//! Collects a view's keyspace events until the commit, and the changes of heads from which they are [derived](crate::command_events).

use super::{CollectionHandle, KeyChange, TxnView};
use crate::error::CommandError;
use crate::events::{EventClass, KeyEvent};
use crate::head::decode_head_record;
use crate::read_cache::StoreKey;
use bytes::Bytes;
use std::collections::BTreeSet;

/// The memory of an event, beside its key.
const EVENT_OVERHEAD_BYTES: usize = 128;

impl TxnView<'_> {
    /// Records an event. Call it after the change, so that both are rolled back together.
    pub(crate) fn notify(
        &mut self,
        class: EventClass,
        name: &'static str,
        db: u16,
        key: &[u8],
    ) -> Result<(), CommandError> {
        if self.settings.events_in(db).selects(class) {
            self.effects_memory.add(key.len() + EVENT_OVERHEAD_BYTES)?;
            let event = KeyEvent { class, name, db, key: Bytes::copy_from_slice(key) };
            self.event_log.events.push((self.undo.len(), event));
        }
        Ok(())
    }

    /// As [`notify`](Self::notify), for an open collection.
    pub(crate) fn notify_about(
        &mut self,
        of: &CollectionHandle,
        class: EventClass,
        name: &'static str,
    ) -> Result<(), CommandError> {
        self.notify(class, name, of.head_key.0, &of.key())
    }

    /// Drops the events of all changes but the first `mark`. An expired head is deleted regardless, so its event stays.
    pub(crate) fn discard_events_after(&mut self, mark: usize) {
        let events = &mut self.event_log.events;
        let later = events.split_off(events.partition_point(|(changes, _)| *changes <= mark));
        let expiries = later.into_iter().filter(|(_, event)| event.class == EventClass::Expired);
        events.extend(expiries.map(|(_, event)| (mark, event)));
    }

    /// Reads a head that is about to be overwritten, if an event depends on whether it exists or has expired.
    pub(super) fn read_head_for_events(&mut self, at: &StoreKey) -> Result<(), CommandError> {
        let events = self.settings.events_in(at.0);
        if !events.selects(EventClass::Expired) && !events.selects(EventClass::NewKey) {
            return Ok(());
        }
        match self.read_head_at(at) {
            Ok(_) | Err(CommandError::Rejected(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(super) fn note_head_write(&mut self, at: &StoreKey) {
        if self.settings.may_have_events() {
            let before = self.known_value(at);
            self.event_log.written_heads.push((at.clone(), before));
        }
    }

    fn known_value(&self, at: &StoreKey) -> Option<Bytes> {
        match self.changes.get(at) {
            Some(change) => change.value.clone(),
            None => self.cache.cached_value(at).flatten().map(|value| value.bytes.clone()),
        }
    }

    /// The keys that were written since the last call, in the order of their first writes.
    pub(crate) fn take_key_changes(&mut self) -> Vec<KeyChange> {
        let (mut changes, mut seen) = (Vec::new(), BTreeSet::new());
        for (at, before) in std::mem::take(&mut self.event_log.written_heads) {
            let decode = |value: Option<Bytes>| decode_head_record(&at.1, &value?);
            let (old_key, before) = decode(before).filter(|(_, head)| head.is_live(self.time)).unzip();
            let (new_key, after) = decode(self.known_value(&at)).unzip();
            if let Some(key) = new_key.or(old_key).filter(|_| seen.insert(at.clone())) {
                changes.push(KeyChange { db: at.0, key: key.into(), before, after });
            }
        }
        changes
    }
}
