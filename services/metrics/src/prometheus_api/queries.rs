//! The endpoints that take a PromQL expression.

use super::error::ApiError;
use super::parameters::{END, Parameters, START, STEP, TIME};
use super::response::{instant_response, matrix_response, success};
use axum::response::Response;
use serde_json::json;
use service_host::Host;
use service_metrics_definitions::BlockingWorkPermit;
use service_promql::WithWarnings;
use service_series::{MemoryMeter, SeriesStore};

pub(super) async fn instant_query(
    host: &Host,
    parameters: &Parameters,
    slot: &BlockingWorkPermit,
    meter: &MemoryMeter,
) -> Result<Response, ApiError> {
    let (query, time_ms, limit) =
        (parameters.query(slot).await?, parameters.time_ms(TIME)?, parameters.limit()?);
    let reader = SeriesStore::of(host).reader().await?.with_meter(meter);
    let time_ms = match time_ms {
        Some(time_ms) => time_ms,
        None => {
            // The latest that it can be, so that a sample which another node has just stamped is not in the future.
            let time = host.cluster_time().await?;
            time.to_wall_ms(time.latest_ms()).cast_signed()
        }
    };
    let WithWarnings { value, warnings, .. } = query.instant_with_warnings(&reader, time_ms).await?;
    instant_response((value, warnings), time_ms, limit, slot, meter).await
}

pub(super) async fn range_query(
    host: &Host,
    parameters: &Parameters,
    slot: &BlockingWorkPermit,
    meter: &MemoryMeter,
) -> Result<Response, ApiError> {
    let start_ms = parameters.time_ms(START)?.ok_or_else(|| START.missing())?;
    let end_ms = parameters.time_ms(END)?.ok_or_else(|| END.missing())?;
    let step_ms = parameters.duration_ms(STEP)?.ok_or_else(|| STEP.missing())?;
    let (query, limit) = (parameters.query(slot).await?, parameters.limit()?);
    let reader = SeriesStore::of(host).reader().await?.with_meter(meter);
    let WithWarnings { value, warnings, .. } =
        query.range_with_warnings(&reader, start_ms, end_ms, step_ms).await?;
    matrix_response((value, warnings), limit, slot, meter).await
}

/// Exemplars are not stored, so a valid request finds none.
pub(super) async fn exemplar_query(
    parameters: &Parameters,
    slot: &BlockingWorkPermit,
    meter: &MemoryMeter,
) -> Result<Response, ApiError> {
    parameters.optional_range_ms()?;
    parameters.query(slot).await?;
    success(meter, &json!([]), false)
}
