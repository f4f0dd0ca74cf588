//! FindCoordinator: the broker for a consumer group or a transactional id.

use crate::codec::message;
use crate::context::{DeniedKafkaAccess, RequestContext};
use crate::error_code::ErrorCode;

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

message! {
    struct FindCoordinatorRequest { key: String, key_type: i8 [1..] }
    struct FindCoordinatorResponse {
        throttle_time_ms: i32 [1..],
        error_code: ErrorCode,
        error_message: Option<String> [1..],
        node_id: i32 = -1,
        host: String,
        port: i32 = -1,
    }
}

pub(crate) async fn find_coordinator(
    context: &RequestContext,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    if let Some((denied, error)) = find_refusal(context, &request) {
        let error_code = context.refuse(denied, &error.message);
        return FindCoordinatorResponse {
            error_code,
            error_message: Some(error.message),
            ..Default::default()
        };
    }
    let key = match request.key_type {
        GROUP => Ok(crate::group::routing_key(&request.key)),
        TRANSACTION => Ok(crate::transaction::record_key(&request.key)),
        _ => Err(ErrorCode::InvalidRequest),
    };
    context.broker.wait_for_settled_view().await;
    match key.and_then(|key| context.broker.coordinator_of(key.as_bytes())) {
        Ok(broker) => {
            let (host, port) = context.address_of(&broker);
            FindCoordinatorResponse { node_id: broker.id, host, port, ..Default::default() }
        }
        Err(error_code) => FindCoordinatorResponse { error_code, ..Default::default() },
    }
}

/// Refuses an id outside the caller's scopes. The coordinator would do so too, but its responses cannot say why.
fn find_refusal(
    context: &RequestContext,
    request: &FindCoordinatorRequest,
) -> Option<(DeniedKafkaAccess, proto::Error)> {
    let (caller, id) = (&context.caller, request.key.as_str());
    match request.key_type {
        _ if caller.scopes().is_empty() => None,
        GROUP => Some((DeniedKafkaAccess::Group, caller.may_use_consumer_group(id).err()?)),
        TRANSACTION if caller.may_see_topic(id).is_err() => {
            let action = format!("use the transactional id {}", access::display_key(id.as_bytes()));
            Some((DeniedKafkaAccess::Transaction, caller.refusal(&action)))
        }
        _ => None,
    }
}
