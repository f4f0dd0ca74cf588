//! Kafka's client quotas, which rate limits replace. None exists, and a tool that sets one gets the reason.

use crate::codec::message;
use crate::context::RequestContext;
use crate::error_code::ErrorCode;

message! {
    struct DescribeQuotasRequest { filters: Vec<QuotaFilter>, is_strict: bool }
    struct QuotaFilter { entity_type: String, match_type: i8, name: Option<String> }
    /// The element type of a list that is always empty does not matter.
    struct DescribeQuotasResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<String>,
        entries: Vec<i8>,
    }

    struct AlterQuotasRequest { entries: Vec<QuotaChanges>, validate_only: bool }
    struct QuotaChanges { entity: Vec<QuotaEntity>, changes: Vec<QuotaChange> }
    struct QuotaEntity { entity_type: String, name: Option<String> }
    struct QuotaChange { key: String, value: f64, is_removal: bool }
    struct AlterQuotasResponse { throttle_time_ms: i32, results: Vec<AlterQuotaResult> }
    struct AlterQuotaResult { error_code: ErrorCode, error_message: String, entity: Vec<QuotaEntity> }
}

pub(crate) async fn describe_client_quotas(
    _: &RequestContext,
    _: DescribeQuotasRequest,
) -> DescribeQuotasResponse {
    DescribeQuotasResponse::default()
}

pub(crate) async fn alter_client_quotas(
    _: &RequestContext,
    request: AlterQuotasRequest,
) -> AlterQuotasResponse {
    let results = request.entries.into_iter().map(|entry| AlterQuotaResult {
        error_code: ErrorCode::InvalidRequest,
        error_message: "flotilla has no client quotas; give the token a rate limit".to_owned(),
        entity: entry.entity,
    });
    AlterQuotasResponse { throttle_time_ms: 0, results: results.collect() }
}
