//! Finds the live keys of a database in a view.
//!
//! An element in a [receipt](crate::receipts) may not have reached its client, so it counts as part of its list.

use super::database::RedisDatabase;
use super::digest::describe_key;
use super::value_reader::{RecordCursor, UndeliveredElements, ValueReader};
use crate::head::{CollectionMeta, CollectionType, KeyHeadRecord, StringOrCollection, decode_head_record};
use crate::key_layout::is_redis_head;
use crate::placeholder::Placeholder;
use crate::receipts::record::{PopReceipt, RECEIPT_PREFIX, is_paged_receipt};
use client::ClusterTime;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use proto::{Code, Error};
use service_host::dataset::{DataStream, DataView, Item, ItemFilter, ViewRecord};
use std::collections::BTreeMap;

/// See the [module](self).
pub(super) struct KeyReader<'a> {
    view: &'a dyn DataView,
    database: &'a RedisDatabase,
    /// By list. They are as many as the pops in flight.
    undelivered: BTreeMap<Vec<u8>, UndeliveredElements>,
}

impl<'a> KeyReader<'a> {
    pub(super) async fn open(view: &'a dyn DataView, database: &'a RedisDatabase) -> Result<Self, Error> {
        let mut undelivered = BTreeMap::<_, UndeliveredElements>::new();
        let mut receipts = view.scan(&database.space, RECEIPT_PREFIX);
        while let Some(record) = receipts.try_next().await? {
            if let Some(PopReceipt { is_left, list, items }) =
                read_receipt(view, &database.space, record).await?
            {
                let elements = undelivered.entry(list.to_vec()).or_default();
                match is_left {
                    true => elements.left.extend(items),
                    false => items.into_iter().for_each(|item| elements.right.push_front(item)),
                }
            }
        }
        Ok(Self { view, database, undelivered })
    }

    /// Opens a key that was listed.
    pub(super) async fn require_key(&self, name: &[u8]) -> Result<ValueReader<'a>, Error> {
        let missing = || Error::new(Code::NotFound, format!("no such Redis key: {}", name.escape_ascii()));
        self.find_key(name).await?.ok_or_else(missing)
    }

    /// Describes one key, if it is live.
    pub(super) async fn find_item(&self, name: &[u8]) -> Result<Option<Item>, Error> {
        match self.find_key(name).await? {
            Some(mut value) => describe_key(name.to_vec(), &mut value).await,
            None => Ok(None),
        }
    }

    /// Lists one key by lookups, and several by a single scan.
    pub(super) fn into_items(self, filter: &'a ItemFilter) -> DataStream<'a, Item> {
        if let ItemFilter::Exact(name) = filter {
            let lookup = async move { self.find_item(name).await };
            return stream::once(lookup)
                .filter_map(|item| std::future::ready(item.transpose()))
                .boxed_local();
        }
        let cursor = RecordCursor::new(self.view.scan(&self.database.space, &[]));
        stream::try_unfold((self, cursor), move |(mut keys, mut cursor)| async move {
            while let Some((name, mut value)) = keys.next_key(cursor, filter).await? {
                let item = describe_key(name, &mut value).await?;
                cursor = value.cursor;
                if let Some(item) = item {
                    return Ok(Some((item, (keys, cursor))));
                }
            }
            Ok::<_, Error>(None)
        })
        .boxed_local()
    }

    async fn find_key(&self, name: &[u8]) -> Result<Option<ValueReader<'a>>, Error> {
        let undelivered = self.undelivered.get(name).cloned();
        for place in self.database.head_keys(name) {
            if let Some(record) = self.view.get(&self.database.space, &place).await?
                && let Some((_, head)) = self.decode_live_head(&record)
            {
                let mut value = ValueReader::new(self.view, &self.database.space, (&place, head), None);
                value.undelivered = undelivered.unwrap_or_default();
                return Ok(Some(value));
            }
        }
        Ok(undelivered.map(|elements| self.emptied_list(elements)))
    }

    async fn next_key(
        &mut self,
        mut cursor: RecordCursor<'a>,
        filter: &ItemFilter,
    ) -> Result<Option<(Vec<u8>, ValueReader<'a>)>, Error> {
        while let Some(record) = cursor.next_within(&[]).await? {
            if let Some((name, head)) =
                self.decode_live_head(&record).filter(|(name, _)| filter.includes(name))
            {
                let mut value =
                    ValueReader::new(self.view, &self.database.space, (&record.key, head), Some(cursor));
                value.undelivered = self.undelivered.remove(&name).unwrap_or_default();
                return Ok(Some((name, value)));
            }
        }
        let emptied =
            std::iter::from_fn(|| self.undelivered.pop_first()).find(|(name, _)| filter.includes(name));
        Ok(emptied.map(|(name, elements)| (name, self.emptied_list(elements))))
    }

    fn decode_live_head(&self, record: &ViewRecord) -> Option<(Vec<u8>, KeyHeadRecord)> {
        if !is_redis_head(&record.key) || Placeholder::decode(&record.value).is_some() {
            return None;
        }
        let time = ClusterTime::from_exact_ms(self.view.time().cluster_ms);
        decode_head_record(&record.key, &record.value).filter(|(_, head)| head.is_live(time))
    }

    /// A list whose elements are all in receipts.
    fn emptied_list(&self, elements: UndeliveredElements) -> ValueReader<'a> {
        let meta = CollectionMeta {
            kind: CollectionType::List,
            id: 0,
            count: 0,
            extra: Vec::new(),
            field_order: None,
        };
        let head = KeyHeadRecord { expires_at_ms: 0, value: StringOrCollection::Collection(meta) };
        let mut value =
            ValueReader::new(self.view, &self.database.space, (&[], head), Some(RecordCursor::empty()));
        value.undelivered = elements;
        value
    }
}

/// `None` for a page, and for a receipt that is being deleted.
async fn read_receipt(
    view: &dyn DataView,
    space: &str,
    record: ViewRecord,
) -> Result<Option<PopReceipt>, Error> {
    if !is_paged_receipt(&record.key) {
        return Ok(PopReceipt::decode(&record.value));
    }
    let Some(head) = KeyHeadRecord::decode(&record.value).filter(|_| !record.key.contains(&0)) else {
        return Ok(None);
    };
    let mut pages = ValueReader::new(view, space, (&record.key, head), None);
    let stored = pages.read_string().await?;
    Ok(pages.is_complete().then(|| PopReceipt::decode(&stored)).flatten())
}
