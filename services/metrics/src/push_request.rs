//! What all pushes of samples share: their memory, the counting of refusals, and the durable append.

use crate::pushed_samples::PushedSamples;
use axum::http::{HeaderMap, HeaderName, StatusCode};
use futures_util::FutureExt;
use proto::{Code, Error};
use service_host::{Caller, Host, MemoryClass, Problem};
use service_metrics_definitions::BlockingWorkPermit;
use service_metrics_scrape::DecodeError;
use service_series::{AppendReport, MemoryMeter, OverflowLane, SeriesStore};
use tokio::sync::Semaphore;

/// One permit for each request that is decoded at once.
static DECODER_SLOTS: Semaphore = Semaphore::const_new(4);

/// Returns the cluster's time, and what `decode` finds in a request at that time. It runs again if it finds no memory.
pub(crate) async fn decode_request<T: Send + 'static>(
    host: &Host,
    sender: &str,
    decode: impl FnOnce(u64, &MemoryMeter) -> Result<T, DecodeError> + Clone + Send + Sync + 'static,
) -> Result<(u64, T), Problem> {
    let account = host.memory().account("metrics pushes", MemoryClass::Write);
    let now_ms = host.cluster_time().await.map_err(retry_later)?.agreed_unix_ms();
    let attempt = move |meter| {
        let decode = decode.clone();
        async move {
            BlockingWorkPermit::acquire(&DECODER_SLOTS)
                .await
                .run_blocking(move || decode(now_ms, &meter))
                .await?
        }
    };
    let decoded = MemoryMeter::run(&account, attempt).await;
    let decoded = decoded.map_err(|error| {
        let (reason, status) = match error {
            DecodeError::Node(error) if error.code != Code::BatchTooLarge => return retry_later(error),
            DecodeError::Unsupported(_) => ("unsupported_format", StatusCode::UNSUPPORTED_MEDIA_TYPE),
            DecodeError::TooLarge | DecodeError::Node(_) => ("too_long", StatusCode::PAYLOAD_TOO_LARGE),
            DecodeError::Malformed(_) => ("malformed", StatusCode::BAD_REQUEST),
        };
        SeriesStore::of(host).senders().count_dropped(sender, reason, 1);
        Problem::new(status, format!("refused a request from {sender}: {error}"))
    })?;
    Ok((now_ms, decoded))
}

/// Completes once the valid samples are durable. A full cluster fails it, although alert rules may see them for some minutes.
pub(crate) async fn append_pushed(
    host: &Host,
    (caller, sender): (&Caller, &str),
    now_ms: u64,
    mut pushed: PushedSamples,
) -> Result<AppendReport, Problem> {
    let store = SeriesStore::of(host);
    pushed.batch.set_add_only(caller.only_adds_through("metrics"));
    let appending = store.append(sender, now_ms, pushed.batch.with_overflow(OverflowLane::Pushed));
    // Only the payloads are left.
    let mut reservation = MemoryMeter::detach(pushed.charge);
    reservation.shrink_to(reservation.units() / 2);
    // They stay in the store's queue if the sender leaves.
    let appending = common::task::spawn(appending.inspect(move |_| drop(reservation)));
    let stopped = |_| Err(Error::unknown(Code::Unavailable, "the node is stopping"));
    let report = appending.await.unwrap_or_else(stopped).map_err(retry_later)?;
    store.senders().count_dropped(sender, "malformed", pushed.malformed as u64);
    store.senders().count_dropped(sender, "native_histogram", pushed.native_histograms);
    Ok(report)
}

/// A fault of the cluster must be a 5xx: Prometheus discards its samples after any other status, even 429.
pub(crate) fn retry_later(error: impl Into<Problem>) -> Problem {
    let mut problem = error.into();
    if !problem.status.is_server_error() {
        problem.status = StatusCode::SERVICE_UNAVAILABLE;
    }
    problem
}

/// In lowercase; empty if the header is missing.
pub(crate) fn header_text(headers: &HeaderMap, name: HeaderName) -> String {
    headers
        .get(name)
        .map(|value| String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase())
        .unwrap_or_default()
}
