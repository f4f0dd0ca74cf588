//! Writes responses off the runtime's threads. A response takes its memory out of its request's meter, and keeps it until it is sent.

use axum::body::Bytes;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use proto::{Code, Error};
use schemars::JsonSchema;
use serde::{Serialize, Serializer};
use service_host::{Problem, ReservedBody};
use service_promql::{QueryError, write_samples_json};
use service_segments::run_blocking;
use service_series::{Labels, MemoryCharge, MemoryMeter, Sample};
use std::io;

#[derive(Debug)]
pub(crate) struct ApiError(pub(super) QueryError);

impl ApiError {
    pub(super) fn invalid_parameter(name: &str, why: &str) -> Self {
        Self(QueryError::BadRequest(format!("invalid parameter {name:.50}: {why}")))
    }
}

impl From<QueryError> for ApiError {
    fn from(error: QueryError) -> Self {
        Self(error)
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let (status, message) = match self.0 {
            QueryError::Store(error) => return Problem::from(error).into_response(),
            QueryError::Timeout => (
                StatusCode::GATEWAY_TIMEOUT,
                "the query timed out: select fewer lines or a shorter range".into(),
            ),
            error => (StatusCode::BAD_REQUEST, error.to_string()),
        };
        (status, Json(ErrorBody { message })).into_response()
    }
}

/// Why a query has no result.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LokiError")]
pub(super) struct ErrorBody {
    message: String,
}

/// Labels as a JSON object.
pub(super) struct LabelsJson<'a>(pub(super) &'a Labels);

impl Serialize for LabelsJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter())
    }
}

/// A buffer of JSON that charges a meter before it grows.
pub(super) struct JsonWriter {
    bytes: Vec<u8>,
    memory: MemoryCharge,
    refusal: Option<Error>,
}

impl JsonWriter {
    pub(super) fn written_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Runs `write` on a blocking thread.
    pub(super) async fn fill(
        meter: &MemoryMeter,
        write: impl FnOnce(&mut Self) -> io::Result<()> + Send + 'static,
    ) -> Result<Bytes, Error> {
        let mut out = Self { bytes: Vec::new(), memory: meter.empty(), refusal: None };
        run_blocking(move || match write(&mut out) {
            Ok(()) => Ok(Bytes::from_owner(MemoryMeter::detach(out.memory).attach_to(out.bytes))),
            Err(error) => Err(out.refusal.unwrap_or_else(|| Error::new(Code::Internal, error.to_string()))),
        })
        .await?
    }

    pub(super) fn raw(&mut self, json: &str) -> io::Result<()> {
        io::Write::write_all(self, json.as_bytes())
    }

    pub(super) fn value(&mut self, value: &impl Serialize) -> io::Result<()> {
        Ok(serde_json::to_writer(self, value)?)
    }

    pub(super) fn array<T>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        write: impl Fn(&mut Self, T) -> io::Result<()>,
    ) -> io::Result<()> {
        self.raw("[")?;
        for (index, item) in items.into_iter().enumerate() {
            self.raw(if index == 0 { "" } else { "," })?;
            write(self, item)?;
        }
        self.raw("]")
    }

    pub(super) fn stream(&mut self, labels: &Labels, entries: &[(i64, String)]) -> io::Result<()> {
        self.raw(r#"{"stream":"#)?;
        self.value(&LabelsJson(labels))?;
        self.raw(r#","values":"#)?;
        self.array(entries, |out, (time_ns, text)| out.value(&(time_ns.to_string(), text)))?;
        self.raw("}")
    }

    /// Writes the samples with commas between them.
    pub(super) fn samples(&mut self, samples: &[Sample]) -> io::Result<()> {
        let mut json = Vec::new();
        write_samples_json(&mut json, samples);
        io::Write::write_all(self, &json)
    }
}

impl io::Write for JsonWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (length, capacity) = (self.bytes.len(), self.bytes.capacity());
        if length + bytes.len() > capacity {
            let growth = bytes.len() + capacity / 4 + 256;
            self.refusal = self.memory.add(growth).err();
            if self.refusal.is_some() {
                return Err(io::ErrorKind::OutOfMemory.into());
            }
            self.bytes.reserve_exact(capacity + growth - length);
        }
        self.bytes.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A successful response whose `data` is what `write` writes.
pub(super) async fn success(
    meter: &MemoryMeter,
    write: impl FnOnce(&mut JsonWriter) -> io::Result<()> + Send + 'static,
) -> Result<Response, ApiError> {
    let write = move |out: &mut JsonWriter| {
        out.raw(r#"{"status":"success","data":"#)?;
        write(out)?;
        out.raw("}")
    };
    json_response(meter, write).await
}

/// A response, or a page of one, that is what `write` writes.
pub(super) async fn json_response(
    meter: &MemoryMeter,
    write: impl FnOnce(&mut JsonWriter) -> io::Result<()> + Send + 'static,
) -> Result<Response, ApiError> {
    let json = JsonWriter::fill(meter, write).await?;
    Ok(([(CONTENT_TYPE, "application/json")], Extension(ReservedBody), json).into_response())
}
