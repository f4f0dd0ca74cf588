//! Sends a watcher its events. A revision is never split between responses, except into fragments that the watcher asked for.
//!
//! A watcher that waits for memory holds no event: it reads them again afterwards, from pages that all watchers share.

use crate::exchange::Responses;
use crate::framing::Encoding;
use crate::messages::{Event, KeyValue, WatchResponse};
use crate::status::Status;
use crate::streamed_message::{
    LIST_CHANGED, ListSize, ProtobufField, RowEncoder, RowSource, StreamedMessage,
};
use access::Reservation;
use client::tree::{ChangeCursor, ChangeDetail, TreeChange};
use futures_util::future::BoxFuture;
use prost::Message;
use std::ops::RangeInclusive;
use std::sync::Arc;
use tree_watches::Subscription;

const EVENTS: ProtobufField = ProtobufField::repeated(11, "events");

/// Larger responses come in fragments of one page, if the watcher allows that.
const UNFRAGMENTED_BYTES_MAX: usize = 1 << 20;

/// Events that take more memory are streamed.
const WHOLE_BYTES_MAX: usize = 4 << 20;

/// From this size on, sharing a value is cheaper than copying it into a frame.
const SHARED_VALUE_BYTES_MIN: usize = 16 << 10;

/// What a watcher wants of its changes.
#[derive(Clone, Copy)]
pub(super) struct EventFormat {
    /// By the events' kind.
    pub(super) is_filtered: [bool; 2],
    pub(super) has_previous: bool,
    pub(super) is_fragmented: bool,
}

/// The events of one watcher in some revisions, which are read page by page.
pub(super) struct EventList<'a> {
    subscription: &'a Subscription<'a>,
    responses: &'a Responses<'a>,
    id: i64,
    format: EventFormat,
    next: ChangeCursor,
    through: u64,
    size: ListSize,
    /// The memory of all pages, and that of the largest.
    memory_bytes: usize,
    page_bytes_max: usize,
}

/// Sends a response whose events `memory` covers. gRPC sends large values from the copy that all watchers share.
pub(super) async fn send_events(
    responses: &Responses<'_>,
    mut response: WatchResponse,
    memory: Reservation,
) -> Result<(), Status> {
    if responses.encoding == Encoding::Json || !response.events.iter().any(has_shared_value) {
        return responses.send_reserved(response, memory).await;
    }
    let events = std::mem::take(&mut response.events).into_iter().map(share_values).collect();
    let message = StreamedMessage::new(Encoding::Protobuf, &response).with_messages(EVENTS, events);
    Box::pin(message.send(responses.sink, memory)).await
}

impl EventFormat {
    pub(super) fn detail(self) -> ChangeDetail {
        if self.has_previous { ChangeDetail::PreviousValue } else { ChangeDetail::Value }
    }

    pub(super) fn to_event(self, change: &TreeChange) -> Option<Event> {
        let (is_deletion, previous) =
            (change.entry.is_deletion(), change.previous.as_ref().filter(|_| self.has_previous));
        (!self.is_filtered[usize::from(is_deletion)]).then(|| Event {
            kind: is_deletion.into(),
            kv: Some(change.entry.clone().into()),
            prev_kv: previous.cloned().map(Into::into),
        })
    }
}

impl<'a> EventList<'a> {
    /// It reserves nothing, because it keeps no page.
    pub(super) async fn measure(
        subscription: &'a Subscription<'a>,
        responses: &'a Responses<'a>,
        (id, format): (i64, EventFormat),
        revisions: RangeInclusive<u64>,
    ) -> Result<Self, Status> {
        let (next, through, size) =
            (ChangeCursor::start_of(*revisions.start()), *revisions.end(), ListSize::default());
        let mut list = Self {
            subscription,
            responses,
            id,
            format,
            next,
            through,
            size,
            memory_bytes: 0,
            page_bytes_max: 0,
        };
        while !list.is_at_end() {
            let (events, bytes) = list.read_page().await?;
            list.memory_bytes += bytes;
            list.page_bytes_max = list.page_bytes_max.max(bytes);
            for event in events {
                list.size.add_row(event.encoded_len());
            }
        }
        Ok(Self { next: ChangeCursor::start_of(*revisions.start()), ..list })
    }

    /// `head` is the response without its events.
    pub(super) async fn send(mut self, head: WatchResponse) -> Result<(), Status> {
        let (responses, mut left) = (self.responses, self.size.rows);
        let is_fragmented = self.format.is_fragmented && self.size.bytes > UNFRAGMENTED_BYTES_MAX;
        if left > 0 && !is_fragmented && self.memory_bytes > WHOLE_BYTES_MAX {
            let message = StreamedMessage::new(responses.encoding, &head).with_rows(EVENTS, Box::new(self));
            return message.send(responses.sink, responses.account.empty()).await;
        }
        while left > 0 {
            let memory =
                self.reserve(if is_fragmented { self.page_bytes_max } else { self.memory_bytes }).await;
            let mut events = Vec::new();
            while !self.is_at_end() && (events.is_empty() || !is_fragmented) {
                events.extend(self.read_page().await?.0);
            }
            left = left
                .checked_sub(events.len() as u64)
                .filter(|left| *left == 0 || !self.is_at_end())
                .ok_or(LIST_CHANGED)?;
            send_events(responses, WatchResponse { events, fragment: left > 0, ..head.clone() }, memory)
                .await?;
        }
        Ok(())
    }

    fn is_at_end(&self) -> bool {
        self.next.revision() > self.through
    }

    async fn reserve(&self, page_bytes: usize) -> Reservation {
        let bytes = self.responses.encoding.copies() * page_bytes;
        self.responses.account.reserve_without_deadline(bytes..=bytes).await
    }

    /// Also returns the memory that the events keep.
    async fn read_page(&mut self) -> Result<(Vec<Event>, usize), Status> {
        // The connection's other calls run in this task.
        tokio::task::yield_now().await;
        let page = self.subscription.read_page(self.id, &self.next, self.format.detail()).await?;
        self.next = page.next.clone();
        let changes = page.changes.iter().take_while(|change| change.revision() <= self.through);
        let events = changes.filter_map(|change| self.format.to_event(change)).collect();
        Ok((events, page.changes.iter().map(|change| change.memory_bytes()).sum()))
    }
}

impl RowSource for EventList<'_> {
    fn size(&self) -> ListSize {
        self.size
    }

    fn encode_page<'f>(
        &'f mut self,
        encoder: &'f mut RowEncoder,
    ) -> BoxFuture<'f, Result<Option<Arc<Reservation>>, Status>> {
        Box::pin(async move {
            if self.is_at_end() {
                return Ok(None);
            }
            let memory = self.reserve(self.page_bytes_max).await;
            for event in self.read_page().await?.0 {
                encoder.push(&event);
            }
            Ok(Some(Arc::new(memory)))
        })
    }
}

fn has_shared_value(event: &Event) -> bool {
    event.kv.iter().chain(&event.prev_kv).any(|kv| kv.value.len() >= SHARED_VALUE_BYTES_MIN)
}

fn share_values(Event { kind, kv, prev_kv }: Event) -> StreamedMessage<'static> {
    let share = |mut kv: KeyValue| {
        if kv.value.len() < SHARED_VALUE_BYTES_MIN {
            return StreamedMessage::new(Encoding::Protobuf, &kv);
        }
        let value = std::mem::take(&mut kv.value);
        StreamedMessage::new(Encoding::Protobuf, &kv)
            .with_shared_bytes(ProtobufField::single(5, "value"), value)
    };
    StreamedMessage::new(Encoding::Protobuf, &Event { kind, kv: None, prev_kv: None })
        .with_messages(ProtobufField::single(2, "kv"), Vec::from_iter(kv.map(share)))
        .with_messages(ProtobufField::single(3, "prev_kv"), Vec::from_iter(prev_kv.map(share)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::{ResponsePiece, ResponseSink};
    use access::{MemoryClass, RequestMemory};
    use bytes::Bytes;
    use parking_lot::Mutex;

    #[derive(Default)]
    struct UnsentPieces(Mutex<Vec<Bytes>>);

    impl ResponseSink for UnsentPieces {
        fn send(&self, piece: ResponsePiece) -> BoxFuture<'_, Result<(), Status>> {
            self.0.lock().push(piece.bytes);
            Box::pin(std::future::ready(Ok(())))
        }
    }

    /// A large value is sent from the event's own bytes, and counts until it has left.
    #[tokio::test]
    async fn a_large_value_is_not_copied() {
        let (sink, value) = (UnsentPieces::default(), Bytes::from(vec![7; SHARED_VALUE_BYTES_MIN]));
        let kv = |value| Some(KeyValue { key: "k".into(), value, lease: 3, ..Default::default() });
        let event = Event { kind: 0, kv: kv(value.clone()), prev_kv: kv("small".into()) };
        let response = WatchResponse { watch_id: 4, events: vec![event; 2], ..Default::default() };
        let account = RequestMemory::default().account("test", MemoryClass::Read);
        let responses = Responses { sink: &sink, encoding: Encoding::Protobuf, account: &account };
        send_events(&responses, response.clone(), account.try_reserve(9).unwrap()).await.unwrap();
        let pieces = sink.0.into_inner();
        assert_eq!(WatchResponse::decode(&pieces.concat()[5..]).unwrap(), response);
        assert_eq!(pieces.iter().filter(|piece| piece.as_ptr() == value.as_ptr()).count(), 2);
        assert_eq!(account.held_bytes(), 9);
    }
}
