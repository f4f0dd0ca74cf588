//! Writes successful responses. A result goes straight into bytes, off the runtime's threads, and a large one is streamed.
//!
//! A response takes its memory out of its request's meter, and keeps it until the connection has sent the last byte.

use super::error::ApiError;
use super::paging::ResultPagePosition;
use axum::Extension;
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde::{Serialize, Serializer};
use service_host::{Reservation, ReservedBody};
use service_metrics_definitions::BlockingWorkPermit;
use service_promql::{Matrix, QueryResult, write_samples_json};
use service_segments::run_blocking;
use service_series::{Labels, MemoryMeter, Sample};
use std::borrow::Borrow;
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

/// A piece of a streamed response ends after this many samples, or with the series that takes it past this many bytes.
const PIECE_SAMPLES: usize = 8 << 10;
const PIECE_BYTES: usize = 256 << 10;

/// A connection takes the next piece only when little of the previous one is left.
const BUFFERED_BYTES: usize = 4 * PIECE_BYTES;

const ENVELOPE_BYTES_MAX: usize = 128;
const ENVELOPE_START: &[u8] = br#"{"status":"success","data":"#;

/// Labels as a JSON object.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LabelsJson(pub(super) Labels);

impl Serialize for LabelsJson {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter())
    }
}

/// The key by which series are sorted.
impl AsRef<str> for LabelsJson {
    fn as_ref(&self) -> &str {
        self.0.borrow()
    }
}

/// Counts what is written to it.
struct ByteCounter(usize);

impl io::Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The memory of a response, which all of its pieces share.
#[derive(Clone)]
struct ResponseMemoryPermit {
    _permit: Arc<Reservation>,
}

/// Keeps its reservation while it waits in a connection's buffer, which may be long after the body has ended.
struct ResponseChunk {
    json: Vec<u8>,
    _reservation: ResponseMemoryPermit,
}

impl ResponseMemoryPermit {
    fn new(meter: &MemoryMeter, bytes: usize) -> Result<Self, ApiError> {
        Ok(Self { _permit: Arc::new(MemoryMeter::detach(meter.charge(bytes)?)) })
    }

    fn attach_to(&self, mut json: Vec<u8>) -> Bytes {
        json.shrink_to_fit();
        Bytes::from_owner(ResponseChunk { json, _reservation: self.clone() })
    }
}

impl AsRef<[u8]> for ResponseChunk {
    fn as_ref(&self) -> &[u8] {
        &self.json
    }
}

/// For a few bytes of `data`.
pub(super) fn success(meter: &MemoryMeter, data: &impl Serialize) -> Result<Response, ApiError> {
    let mut out = ENVELOPE_START.to_vec();
    write_json(&mut out, data);
    end_envelope(&mut out, &[]);
    whole_response(meter, out)
}

/// A page of a list.
pub(super) fn list_response(
    meter: &MemoryMeter,
    items: &BTreeSet<impl Serialize + Ord>,
    frame: &ResultPagePosition,
) -> Result<Response, ApiError> {
    let bytes = json_bytes(items) + ENVELOPE_BYTES_MAX;
    let (reservation, mut out) = (ResponseMemoryPermit::new(meter, bytes)?, Vec::with_capacity(bytes));
    if frame.is_first {
        out.extend_from_slice(ENVELOPE_START);
        out.push(b'[');
    }
    for (index, item) in items.iter().take(frame.items).enumerate() {
        out.extend((index > 0 || frame.starts_with_comma).then_some(b','));
        write_json(&mut out, item);
    }
    if let Some(warnings) = &frame.final_warnings {
        out.push(b']');
        end_envelope(&mut out, warnings);
    }
    Ok(json_response(reservation.attach_to(out).into()))
}

pub(super) fn json_bytes(value: &impl Serialize) -> usize {
    let mut counter = ByteCounter(0);
    write_json(&mut counter, value);
    counter.0
}

/// A page of the result of an instant query at `time_ms`.
pub(super) async fn instant_response(
    result: QueryResult,
    frame: ResultPagePosition,
    time_ms: i64,
    slot: &BlockingWorkPermit,
    meter: &MemoryMeter,
) -> Result<Response, ApiError> {
    let out = match result {
        QueryResult::Matrix(matrix) => return matrix_response(matrix, frame, slot, meter).await,
        QueryResult::Vector(vector) => {
            let series =
                vector.into_iter().map(move |(labels, value)| (labels, vec![Sample { time_ms, value }]));
            let meter = meter.clone();
            let respond = move || SeriesWriter::new(series.collect(), frame, &VECTOR).respond(&meter);
            return slot.run_blocking(respond).await?;
        }
        QueryResult::Scalar(value) => {
            let mut out = start_result("scalar");
            write_samples_json(&mut out, &[Sample { time_ms, value }]);
            end_result(out, &frame.final_warnings.unwrap_or_default())
        }
        QueryResult::String(text) => {
            let mut out = start_result("string");
            write_json(&mut out, &(time_ms as f64 / 1000.0, text));
            end_result(out, &frame.final_warnings.unwrap_or_default())
        }
    };
    whole_response(meter, out)
}

/// A page of a matrix.
pub(super) async fn matrix_response(
    matrix: Matrix,
    frame: ResultPagePosition,
    slot: &BlockingWorkPermit,
    meter: &MemoryMeter,
) -> Result<Response, ApiError> {
    let meter = meter.clone();
    slot.run_blocking(move || SeriesWriter::new(matrix, frame, &MATRIX).respond(&meter)).await?
}

fn whole_response(meter: &MemoryMeter, json: Vec<u8>) -> Result<Response, ApiError> {
    Ok(json_response(ResponseMemoryPermit::new(meter, json.len())?.attach_to(json).into()))
}

/// The name of a type of result, and the text around the samples of each of its series.
struct ResultLayout {
    result_type: &'static str,
    before_samples: &'static str,
    after_samples: &'static str,
}

const MATRIX: ResultLayout =
    ResultLayout { result_type: "matrix", before_samples: r#""values":["#, after_samples: "]}" };
const VECTOR: ResultLayout =
    ResultLayout { result_type: "vector", before_samples: r#""value":"#, after_samples: "}" };

/// Writes the response for a matrix or a vector piece by piece, and frees each series once it is written.
struct SeriesWriter {
    layout: &'static ResultLayout,
    series: VecDeque<(Labels, Vec<Sample>)>,
    /// How many samples of the first series are written.
    written: usize,
    /// What comes before the series is cleared once it is written.
    frame: ResultPagePosition,
}

impl SeriesWriter {
    fn new(mut matrix: Matrix, frame: ResultPagePosition, layout: &'static ResultLayout) -> Self {
        matrix.truncate(frame.items);
        matrix.shrink_to_fit();
        Self { layout, series: matrix.into(), written: 0, frame }
    }

    /// A result of one piece is sent whole.
    fn respond(mut self, meter: &MemoryMeter) -> Result<Response, ApiError> {
        let first = self.next_piece();
        if self.series.is_empty() {
            return whole_response(meter, first);
        }
        let reservation = ResponseMemoryPermit::new(meter, first.len() + self.held_bytes() + BUFFERED_BYTES)?;
        let first = stream::iter([Ok(reservation.attach_to(first))]);
        let next_piece = |(mut writer, reservation): (Self, ResponseMemoryPermit)| {
            run_blocking(move || {
                let piece =
                    (!writer.series.is_empty()).then(|| reservation.attach_to(writer.next_piece()))?;
                Some((piece, (writer, reservation)))
            })
        };
        Ok(json_response(Body::from_stream(first.chain(stream::try_unfold((self, reservation), next_piece)))))
    }

    fn held_bytes(&self) -> usize {
        let bytes_of = |series: &(Labels, Vec<Sample>)| {
            size_of_val(series) + series.0.memory_bytes() + size_of_val(series.1.as_slice())
        };
        self.series.iter().map(bytes_of).sum()
    }

    /// The piece that leaves no series ends the page.
    fn next_piece(&mut self) -> Vec<u8> {
        let (mut out, mut room) = (Vec::new(), PIECE_SAMPLES);
        if std::mem::take(&mut self.frame.is_first) {
            out = start_result(self.layout.result_type);
            out.push(b'[');
        }
        out.extend(std::mem::take(&mut self.frame.starts_with_comma).then_some(b','));
        while let Some((labels, samples)) = self.series.front() {
            if room == 0 || out.len() >= PIECE_BYTES {
                return out;
            }
            if self.written == 0 {
                start_series(&mut out, labels.clone());
                out.extend_from_slice(self.layout.before_samples.as_bytes());
            } else {
                out.push(b',');
            }
            let count = room.min(samples.len() - self.written);
            write_samples_json(&mut out, &samples[self.written..][..count]);
            (self.written, room) = (self.written + count, room - count);
            if self.written == samples.len() {
                self.written = 0;
                self.series.pop_front();
                out.extend_from_slice(self.layout.after_samples.as_bytes());
                out.extend((!self.series.is_empty()).then_some(b','));
            }
        }
        let Some(warnings) = &self.frame.final_warnings else { return out };
        out.push(b']');
        end_result(out, warnings)
    }
}

fn start_series(out: &mut Vec<u8>, labels: Labels) {
    out.extend_from_slice(br#"{"metric":"#);
    write_json(out, &LabelsJson(labels));
    out.push(b',');
}

/// The type comes before the result, so that a client can decode the result as it arrives.
fn start_result(result_type: &str) -> Vec<u8> {
    [ENVELOPE_START, br#"{"resultType":""#, result_type.as_bytes(), br#"","result":"#].concat()
}

fn end_result(mut out: Vec<u8>, warnings: &[String]) -> Vec<u8> {
    out.push(b'}');
    end_envelope(&mut out, warnings);
    out
}

fn end_envelope(out: &mut Vec<u8>, warnings: &[String]) {
    if !warnings.is_empty() {
        out.extend_from_slice(br#","warnings":"#);
        write_json(out, &warnings);
    }
    out.push(b'}');
}

fn write_json(out: &mut impl io::Write, value: &impl Serialize) {
    serde_json::to_writer(out, value).expect("the value has only strings as keys, and memory cannot fail");
}

fn json_response(body: Body) -> Response {
    ([(CONTENT_TYPE, "application/json")], Extension(ReservedBody), body).into_response()
}

#[cfg(test)]
mod tests {
    use super::super::error::ErrorType;
    use super::super::paging::PageCursor;
    use super::*;
    use serde_json::{Value, json};
    use service_host::{MemoryClass, RequestMemory};
    use tokio::sync::Semaphore;

    fn meter() -> MemoryMeter {
        MemoryMeter::new(&RequestMemory::with_capacity(800 << 20).account("test", MemoryClass::Read))
    }

    fn only_page(items: usize) -> ResultPagePosition {
        PageCursor::default().advance(items, usize::MAX, None, Vec::new())
    }

    async fn slot() -> BlockingWorkPermit {
        static SLOTS: Semaphore = Semaphore::const_new(16);
        BlockingWorkPermit::acquire(&SLOTS).await
    }

    async fn body_of(response: Result<Response, ApiError>) -> Value {
        let bytes = axum::body::to_bytes(response.unwrap().into_body(), usize::MAX).await.unwrap();
        serde_json::from_slice(&bytes).unwrap()
    }

    /// A streamed matrix is one valid document, wherever its pieces end.
    #[tokio::test]
    async fn pieces_join_to_the_whole_matrix() {
        for lengths in [&[][..], &[2], &[PIECE_SAMPLES], &[PIECE_SAMPLES, 1], &[3, 2 * PIECE_SAMPLES, 5]] {
            let labels = Labels::from_pairs([("a\"", "\n")]);
            let samples =
                |length| (0..length as i64).map(|second| Sample { time_ms: second * 1000, value: 0.5 });
            let matrix = lengths.iter().map(|length| (labels.clone(), samples(*length).collect())).collect();
            let values = |length| (0..length).map(|second: usize| json!([second, "0.5"])).collect::<Value>();
            let series =
                lengths.iter().map(|length| json!({"metric": {"a\"": "\n"}, "values": values(*length)}));
            let data = json!({"resultType": "matrix", "result": series.collect::<Value>()});
            let is_right =
                body_of(matrix_response(matrix, only_page(lengths.len()), &slot().await, &meter()).await)
                    .await
                    == json!({"status": "success", "data": data});
            assert!(is_right, "{lengths:?}");
        }
    }

    #[tokio::test]
    async fn a_truncated_result_has_a_warning() {
        let vector = ["1", "2"].map(|id| (Labels::from_pairs([("id", id)]), 7.0)).to_vec();
        let body = body_of(
            instant_response(
                QueryResult::Vector(vector),
                PageCursor::default().advance(2, 1, None, vec!["a \"guess\"".into()]),
                1500,
                &slot().await,
                &meter(),
            )
            .await,
        )
        .await;
        assert_eq!(body["data"]["result"], json!([{"metric": {"id": "1"}, "value": [1.5, "7"]}]));
        assert_eq!(body["warnings"], json!(["a \"guess\"", "results truncated due to limit"]));
    }

    /// Pages form one document, also if some are empty. The limit and the warnings span them.
    #[tokio::test]
    async fn pages_join_to_one_result() {
        let (mut cursor, mut json) = (PageCursor::default(), Vec::<u8>::new());
        for found in [0, 2, 0, 1, 2] {
            let matrix = vec![(Labels::default(), vec![Sample { time_ms: 0, value: 1.0 }]); found];
            let frame = cursor.advance(found, 4, Some("key".into()), vec!["a guess".into()]);
            let page = matrix_response(matrix, frame, &slot().await, &meter()).await.unwrap();
            json.extend_from_slice(&axum::body::to_bytes(page.into_body(), usize::MAX).await.unwrap());
        }
        let body: Value = serde_json::from_slice(&json).unwrap();
        assert_eq!(body["data"]["result"].as_array().unwrap().len(), 4);
        assert_eq!(body["warnings"], json!(["a guess", "results truncated due to limit"]));
        assert!(cursor.after.is_none());
    }

    /// Three unread results of 180 MB fit, a fourth does not, and a piece in a connection's buffer still counts.
    #[tokio::test]
    async fn unsent_labels_are_bounded() {
        let (labels, slot) = (Labels::from_pairs([("a", "x".repeat(60_000).as_str())]), slot().await);
        let meter = meter();
        let vector = |count| {
            instant_response(
                QueryResult::Vector(vec![(labels.clone(), 1.0); count]),
                only_page(count),
                0,
                &slot,
                &meter,
            )
        };
        assert_eq!(body_of(vector(40).await).await["data"]["result"].as_array().unwrap().len(), 40);
        let matrix = vec![(labels.clone(), vec![Sample { time_ms: 0, value: 1.0 }]); 3000];
        let _unread = [
            vector(3000).await.unwrap(),
            matrix_response(matrix, only_page(3000), &slot, &meter).await.unwrap(),
        ];
        let piece = vector(3000).await.unwrap().into_body().into_data_stream().next().await;
        assert!(matches!(vector(3000).await, Err(ApiError { kind: ErrorType::Unavailable, .. })));
        drop(piece);
        vector(3000).await.unwrap();
    }
}
