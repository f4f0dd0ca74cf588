//! A Kafka client that shares no code with the broker, and can send what no stock client would. It speaks mostly classic versions.

mod scram;

use bytes::{Buf, Bytes};
use tests::TEST_TIMEOUT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// A request's body, or another sequence of fields.
#[derive(Clone, Default)]
pub struct EncodedFields(pub Vec<u8>);

impl EncodedFields {
    pub fn raw(mut self, bytes: &[u8]) -> Self {
        self.0.extend(bytes);
        self
    }

    pub fn i16(self, number: i16) -> Self {
        self.raw(&number.to_be_bytes())
    }

    pub fn i32(self, number: i32) -> Self {
        self.raw(&number.to_be_bytes())
    }

    pub fn i64(self, number: i64) -> Self {
        self.raw(&number.to_be_bytes())
    }

    pub fn string(self, text: &str) -> Self {
        self.i16(text.len() as i16).raw(text.as_bytes())
    }

    /// A string of the flexible versions, shorter than 127 bytes.
    pub fn compact_string(self, text: &str) -> Self {
        self.raw(&[text.len() as u8 + 1]).raw(text.as_bytes())
    }

    pub fn bytes(self, bytes: &[u8]) -> Self {
        self.i32(bytes.len() as i32).raw(bytes)
    }

    /// The start of an array of one topic with `partitions` elements.
    pub fn topic(self, name: &str, partitions: usize) -> Self {
        self.i32(1).string(name).i32(partitions as i32)
    }

    fn varint(mut self, number: usize) -> Self {
        let mut rest = number << 1;
        while rest >= 0x80 {
            self.0.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        self.raw(&[rest as u8])
    }

    /// The frame of a request with this body.
    pub fn frame(self, key: i16, version: i16, correlation_id: i32) -> Vec<u8> {
        let request = Self::default().i16(key).i16(version).i32(correlation_id).string("test").raw(&self.0);
        Self::default().bytes(&request.0).0
    }
}

/// A batch of one record that claims to cover `offsets` offsets.
pub fn batch(value: &[u8], offsets: i32, timestamp_ms: i64) -> Vec<u8> {
    batch_of(&record(0, value), 0, (1, offsets), timestamp_ms)
}

/// An idempotent producer's first batch, with one record.
pub fn first_batch_of_producer(producer_id: i64) -> Vec<u8> {
    let mut batch = batch(b"v", 1, 1);
    batch[43..57].copy_from_slice(&EncodedFields::default().i64(producer_id).i16(0).i32(0).0);
    let checksum = crc32c(&batch[21..]);
    batch[17..21].copy_from_slice(&checksum.to_be_bytes());
    batch
}

/// A compressed batch of `count` records with the same value.
pub fn gzip_batch(value: &[u8], count: usize, timestamp_ms: i64) -> Vec<u8> {
    let mut records = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    for offset in 0..count {
        std::io::Write::write_all(&mut records, &record(offset, value)).expect("a write to memory");
    }
    batch_of(&records.finish().expect("a write to memory"), 1, (count as i32, count as i32), timestamp_ms)
}

fn record(offset: usize, value: &[u8]) -> Vec<u8> {
    let fields = EncodedFields::default()
        .raw(&[0, 0])
        .varint(offset)
        .raw(&[1])
        .varint(value.len())
        .raw(value)
        .raw(&[0])
        .0;
    EncodedFields::default().varint(fields.len()).raw(&fields).0
}

fn batch_of(records: &[u8], codec: i16, (count, offsets): (i32, i32), timestamp_ms: i64) -> Vec<u8> {
    let checked = EncodedFields::default().i16(codec).i32(offsets - 1).i64(timestamp_ms).i64(timestamp_ms);
    let checked = checked.i64(-1).i16(-1).i32(-1).i32(count).raw(records).0;
    let rest = EncodedFields::default().i32(0).raw(&[2]).raw(&crc32c(&checked).to_be_bytes()).raw(&checked);
    EncodedFields::default().i64(0).bytes(&rest.0).0
}

fn crc32c(bytes: &[u8]) -> u32 {
    let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78);
    !bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift))
}

/// The frames of a SASL PLAIN exchange, with the correlation ids 1 and 2.
pub fn sasl_frames(token: &str) -> Vec<u8> {
    let credentials = EncodedFields::default().bytes(format!("\0user\0{token}").as_bytes());
    [EncodedFields::default().string("PLAIN").frame(17, 1, 1), credentials.frame(36, 0, 2)].concat()
}

/// The body of a ConsumerGroupHeartbeat v0 that joins, behind the header's tagged fields. The error code is at byte 5 of the response.
pub fn consumer_join_request(group: &str, member_id: &str, topic: &str) -> EncodedFields {
    let member = EncodedFields::default()
        .raw(&[0])
        .compact_string(group)
        .compact_string(member_id)
        .i32(0)
        .raw(&[0, 0]);
    member.i32(60_000).raw(&[2]).compact_string(topic).raw(&[0, 1, 0])
}

/// The body of Produce v3 for partition 0.
pub fn produce_request(topic: &str, acks: i16, timeout_ms: i32, batch: &[u8]) -> EncodedFields {
    EncodedFields::default().i16(-1).i16(acks).i32(timeout_ms).topic(topic, 1).i32(0).bytes(batch)
}

/// The error code and the base offset of a Produce v3 for one partition.
pub fn produce_result(mut response: Bytes) -> (i16, i64) {
    skip_to_partition_error(&mut response);
    (response.get_i16(), response.get_i64())
}

/// The body of Fetch v4 for partitions from 0 on, each with its offset and its limit.
pub fn fetch_request(
    topic: &str,
    [wait_ms, min_bytes, max_bytes]: [i32; 3],
    partitions: &[(i64, i32)],
) -> EncodedFields {
    let start = EncodedFields::default().i32(-1).i32(wait_ms).i32(min_bytes).i32(max_bytes).raw(&[0]);
    let add = |fields: EncodedFields, (index, (offset, limit)): (i32, &(i64, i32))| {
        fields.i32(index).i64(*offset).i32(*limit)
    };
    (0..).zip(partitions).fold(start.topic(topic, partitions.len()), add)
}

/// For each partition of a Fetch v4: the base offsets of its batches, or its error code.
pub fn fetch_result(mut response: Bytes) -> Vec<Result<Vec<i64>, i16>> {
    response.advance(8);
    take_string(&mut response);
    let partition = |response: &mut Bytes| {
        let (_index, error_code) = (response.get_i32(), response.get_i16());
        response.advance(20);
        let (mut batches, mut offsets) = (take_bytes(response), Vec::new());
        while batches.has_remaining() {
            offsets.push(batches.get_i64());
            take_bytes(&mut batches);
        }
        if error_code == 0 { Ok(offsets) } else { Err(error_code) }
    };
    (0..response.get_i32()).map(|_| partition(&mut response)).collect()
}

/// Skips to the error code in a response that starts with one partition of one topic.
pub fn skip_to_partition_error(response: &mut Bytes) {
    assert_eq!(response.get_i32(), 1);
    take_string(response);
    assert_eq!(response.get_i32(), 1);
    response.advance(4);
}

/// A null string is empty.
pub fn take_string(response: &mut Bytes) -> String {
    let length = response.get_i16().max(0);
    String::from_utf8(response.split_to(length as usize).into()).expect("text")
}

fn take_bytes(response: &mut Bytes) -> Bytes {
    let length = response.get_i32();
    response.split_to(length as usize)
}

/// A response to Metadata v0.
#[derive(Debug, Default)]
pub struct Metadata {
    /// Each broker's id and address.
    pub brokers: Vec<(i32, String)>,
    /// Each topic's name and error code.
    pub topics: Vec<(String, i16)>,
    /// The leaders of all their partitions.
    pub leaders: Vec<i32>,
}

pub struct RawClient(TcpStream);

impl RawClient {
    pub async fn connect(address: &str) -> Self {
        Self(TcpStream::connect(address).await.expect("the port is open"))
    }

    /// `None` if the port is closed.
    pub async fn try_connect(address: &str) -> Option<Self> {
        TcpStream::connect(address).await.ok().map(Self)
    }

    /// The error code of SaslAuthenticate, if it fails.
    pub async fn authenticate(address: &str, token: &str) -> Result<Self, i16> {
        let mut client = Self::connect(address).await;
        client.send(&sasl_frames(token)).await;
        assert_eq!(client.receive(1).await.get_i16(), 0);
        match client.receive(2).await.get_i16() {
            0 => Ok(client),
            error_code => Err(error_code),
        }
    }

    pub async fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.expect("the connection is open");
    }

    pub async fn close_output(&mut self) {
        self.0.shutdown().await.expect("the connection is open");
    }

    /// The next frame; `None` if the broker closes the connection instead.
    pub async fn next_frame(&mut self) -> Option<Bytes> {
        let read = async {
            let mut frame = vec![0; self.0.read_u32().await.ok()? as usize];
            self.0.read_exact(&mut frame).await.expect("a whole frame");
            Some(frame.into())
        };
        timeout(TEST_TIMEOUT, read).await.expect("a response or the end, in time")
    }

    /// The body of the next response, which must have this correlation id.
    pub async fn receive(&mut self, correlation_id: i32) -> Bytes {
        let mut response = self.next_frame().await.expect("a response");
        assert_eq!(response.get_i32(), correlation_id);
        response
    }

    pub async fn call(&mut self, key: i16, version: i16, body: EncodedFields) -> Bytes {
        self.send(&body.frame(key, version, 7)).await;
        self.receive(7).await
    }

    /// `None` if the broker closes the connection.
    pub async fn try_call(&mut self, key: i16, version: i16, body: EncodedFields) -> Option<Bytes> {
        self.0.write_all(&body.frame(key, version, 7)).await.ok()?;
        Some(self.next_frame().await?.split_off(4))
    }

    pub async fn produce(&mut self, topic: &str, batch: &[u8]) -> (i16, i64) {
        produce_result(self.call(0, 3, produce_request(topic, -1, 60_000, batch)).await)
    }

    pub async fn cluster_id(&mut self) -> String {
        let mut response = self.call(3, 2, EncodedFields::default().i32(0)).await;
        for _ in 0..response.get_i32() {
            let _broker = (
                response.get_i32(),
                take_string(&mut response),
                response.get_i32(),
                take_string(&mut response),
            );
        }
        take_string(&mut response)
    }

    /// Creates the topics that are missing. No names mean all topics.
    pub async fn metadata(&mut self, topics: &[&str]) -> Metadata {
        self.try_metadata(topics).await.expect("the broker reaches the cluster")
    }

    /// `None` if the broker closes the connection.
    pub async fn try_metadata(&mut self, topics: &[&str]) -> Option<Metadata> {
        let request = topics
            .iter()
            .fold(EncodedFields::default().i32(topics.len() as i32), |fields, name| fields.string(name));
        self.send(&request.frame(3, 0, 7)).await;
        let (mut response, mut metadata) = (self.next_frame().await?.split_off(4), Metadata::default());
        for _ in 0..response.get_i32() {
            let (id, host, port) = (response.get_i32(), take_string(&mut response), response.get_i32());
            metadata.brokers.push((id, format!("{host}:{port}")));
        }
        for _ in 0..response.get_i32() {
            let error_code = response.get_i16();
            metadata.topics.push((take_string(&mut response), error_code));
            for _ in 0..response.get_i32() {
                response.advance(6);
                metadata.leaders.push(response.get_i32());
                for _replicas_and_in_sync in 0..2 {
                    let count = response.get_i32();
                    response.advance(4 * count as usize);
                }
            }
        }
        Some(metadata)
    }
}
