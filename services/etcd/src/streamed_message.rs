//! One message that is sent in pieces, so that it never exists as a whole.
//!
//! Protobuf puts a length before each message, so a list is measured first and read afterwards. In both encodings the fields may
//! come in any order: a message starts with its small ones. A list that differs from its measure must never complete its message.

use crate::exchange::{ResponsePiece, ResponseSink};
use crate::framing::{Encoding, grpc_prefix};
use crate::json::ProtoJson;
use crate::messages::Message;
use crate::status::{GrpcCode, Status};
use access::{Reservation, attach_guard};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::sync::Arc;

/// Protobuf's wire type of bytes and messages.
const LENGTH_DELIMITED: u8 = 2;

pub(crate) const LIST_CHANGED: Status =
    Status::fixed(GrpcCode::Unavailable, "flotilla: the tree's history changed while the response was sent");

pub(crate) struct StreamedMessage<'a> {
    encoding: Encoding,
    /// In JSON, without the closing brace.
    parts: Vec<MessagePart<'a>>,
    has_fields: bool,
}

/// A field of bytes or messages.
#[derive(Clone, Copy)]
pub(crate) struct ProtobufField {
    /// Below 16, so that its tag is one byte.
    number: u8,
    name: &'static str,
    is_repeated: bool,
}

/// The rows of a list, and their length in protobuf.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ListSize {
    pub(crate) rows: u64,
    pub(crate) bytes: usize,
}

/// A measured list, which is read while it is sent.
pub(crate) trait RowSource: Send {
    fn size(&self) -> ListSize;

    /// Gives `encoder` the next rows, perhaps none, and returns the memory that covers them; `None` at the end.
    fn encode_page<'f>(
        &'f mut self,
        encoder: &'f mut RowEncoder,
    ) -> BoxFuture<'f, Result<Option<Arc<Reservation>>, Status>>;
}

pub(crate) struct RowEncoder {
    encoding: Encoding,
    field: ProtobufField,
    /// Of all pages so far.
    size: ListSize,
    page: Vec<u8>,
}

enum MessagePart<'a> {
    Encoded(Vec<u8>),
    Shared(Bytes),
    Rows(ProtobufField, Box<dyn RowSource + 'a>),
}

/// The length in protobuf of a field whose content has `bytes`.
pub(crate) fn field_bytes(bytes: usize) -> usize {
    1 + prost::length_delimiter_len(bytes) + bytes
}

impl<'a> StreamedMessage<'a> {
    /// Starts with the fields of `head`, which lacks those that are added later.
    pub(crate) fn new(encoding: Encoding, head: &impl Message) -> Self {
        let mut encoded = Vec::new();
        encoding.append(head, &mut encoded);
        if encoding == Encoding::Json {
            encoded.pop();
        }
        Self { encoding, has_fields: encoded.len() > 1, parts: vec![MessagePart::Encoded(encoded)] }
    }

    pub(crate) fn with_rows(mut self, field: ProtobufField, rows: Box<dyn RowSource + 'a>) -> Self {
        if rows.size().rows > 0 {
            self.open_field(field);
            self.parts.push(MessagePart::Rows(field, rows));
            self.close_field(field);
        }
        self
    }

    pub(crate) fn with_messages(mut self, field: ProtobufField, messages: Vec<Self>) -> Self {
        if !messages.is_empty() {
            self.open_field(field);
            for (at, message) in messages.into_iter().enumerate() {
                let mut prefix = Vec::new();
                field.begin_item(self.encoding, message.protobuf_bytes(), at == 0, &mut prefix);
                self.push_message(prefix, message);
            }
            self.close_field(field);
        }
        self
    }

    /// Adds `bytes` without copying them.
    pub(crate) fn with_shared_bytes(mut self, field: ProtobufField, bytes: Bytes) -> Self {
        assert_eq!(self.encoding, Encoding::Protobuf, "JSON has to encode bytes");
        let mut prefix = Vec::new();
        field.begin_item(self.encoding, bytes.len(), true, &mut prefix);
        self.push(MessagePart::Encoded(prefix));
        self.push(MessagePart::Shared(bytes));
        self
    }

    /// `memory` covers what is not in lists. After an error the message may be incomplete, and its call must end.
    pub(crate) async fn send(self, sink: &dyn ResponseSink, memory: Reservation) -> Result<(), Status> {
        let (encoding, [before, after], memory) = (self.encoding, sink.json_envelope(), Arc::new(memory));
        let prefix = match encoding {
            Encoding::Protobuf => grpc_prefix(self.protobuf_bytes())?.to_vec(),
            Encoding::Json => before.into(),
        };
        let mut framed = Self { encoding, parts: Vec::new(), has_fields: false };
        framed.push_message(prefix, self);
        framed.push_json(after);
        let last = framed.parts.len() - 1;
        for (at, part) in framed.parts.into_iter().enumerate() {
            let bytes = match part {
                MessagePart::Encoded(bytes) => Bytes::from(bytes),
                MessagePart::Shared(bytes) => bytes,
                MessagePart::Rows(field, rows) => {
                    let encoder = RowEncoder { encoding, field, size: ListSize::default(), page: Vec::new() };
                    encoder.send_rows(rows, sink, at == last).await?;
                    continue;
                }
            };
            let bytes = Bytes::from_owner(attach_guard(bytes, memory.clone()));
            sink.send(ResponsePiece { bytes, is_first: at == 0, is_last: at == last }).await?;
        }
        Ok(())
    }

    fn protobuf_bytes(&self) -> usize {
        let bytes = |part: &MessagePart<'_>| match part {
            MessagePart::Encoded(bytes) => bytes.len(),
            MessagePart::Shared(bytes) => bytes.len(),
            MessagePart::Rows(_, rows) => rows.size().bytes,
        };
        self.parts.iter().map(bytes).sum()
    }

    fn open_field(&mut self, field: ProtobufField) {
        let comma = if std::mem::replace(&mut self.has_fields, true) { "," } else { "" };
        for text in [comma, "\"", field.name, "\":", if field.is_repeated { "[" } else { "" }] {
            self.push_json(text);
        }
    }

    fn close_field(&mut self, field: ProtobufField) {
        if field.is_repeated {
            self.push_json("]");
        }
    }

    fn push_message(&mut self, prefix: Vec<u8>, message: Self) {
        self.push(MessagePart::Encoded(prefix));
        for part in message.parts {
            self.push(part);
        }
        self.push_json("}");
    }

    /// Does nothing in protobuf.
    fn push_json(&mut self, text: &str) {
        if self.encoding == Encoding::Json {
            self.push(MessagePart::Encoded(text.into()));
        }
    }

    fn push(&mut self, part: MessagePart<'a>) {
        match (self.parts.last_mut(), part) {
            (Some(MessagePart::Encoded(last)), MessagePart::Encoded(bytes)) => last.extend_from_slice(&bytes),
            (_, part) => self.parts.push(part),
        }
    }
}

impl ProtobufField {
    pub(crate) const fn single(number: u8, name: &'static str) -> Self {
        Self { number, name, is_repeated: false }
    }

    pub(crate) const fn repeated(number: u8, name: &'static str) -> Self {
        Self { number, name, is_repeated: true }
    }

    fn begin_item(self, encoding: Encoding, protobuf_bytes: usize, is_first: bool, output: &mut Vec<u8>) {
        match encoding {
            Encoding::Protobuf => {
                output.push((self.number << 3) | LENGTH_DELIMITED);
                prost::encode_length_delimiter(protobuf_bytes, output).expect("a vector grows");
            }
            Encoding::Json if is_first => {}
            Encoding::Json => output.push(b','),
        }
    }
}

impl ListSize {
    pub(crate) fn add_row(&mut self, bytes: usize) {
        self.rows += 1;
        self.bytes += field_bytes(bytes);
    }
}

impl RowEncoder {
    pub(crate) fn push(&mut self, row: &impl Message) {
        let bytes = row.encoded_len();
        self.page.reserve(field_bytes(bytes));
        self.field.begin_item(self.encoding, bytes, self.size.rows == 0, &mut self.page);
        self.encoding.append(row, &mut self.page);
        self.size.add_row(bytes);
    }

    pub(crate) fn push_bytes(&mut self, row: &Bytes) {
        self.field.begin_item(self.encoding, row.len(), self.size.rows == 0, &mut self.page);
        match self.encoding {
            Encoding::Protobuf => self.page.extend_from_slice(row),
            Encoding::Json => self.page.extend_from_slice(row.to_json(&[]).to_string().as_bytes()),
        }
        self.size.add_row(row.len());
    }

    async fn send_rows(
        mut self,
        mut rows: Box<dyn RowSource + '_>,
        sink: &dyn ResponseSink,
        ends_message: bool,
    ) -> Result<(), Status> {
        let size = rows.size();
        while self.size != size {
            let mut memory = rows.encode_page(&mut self).await?.ok_or(LIST_CHANGED)?;
            if self.size != size && (self.size.rows >= size.rows || self.size.bytes >= size.bytes) {
                return Err(LIST_CHANGED);
            }
            let page = std::mem::take(&mut self.page);
            if let Some(memory) = Arc::get_mut(&mut memory) {
                memory.shrink_to(page.capacity());
            }
            if !page.is_empty() {
                let bytes = Bytes::from_owner(attach_guard(page, memory));
                let is_last = ends_message && self.size == size;
                sink.send(ResponsePiece { bytes, is_first: false, is_last }).await?;
            }
        }
        Ok(())
    }
}
