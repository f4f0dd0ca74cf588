//! Kafka's ACLs, which tokens replace. The requests get the answer of a broker without an authorizer, so that a tool shows
//! a reason instead of an unsupported API.

use crate::codec::message;
use crate::context::RequestContext;
use crate::error_code::ErrorCode;

const MESSAGE: &str =
    "flotilla has no ACLs; limit a token to topics with `flotilla token create --keys topics/PREFIX`";

message! {
    /// An ACL, or a filter for ACLs.
    struct AclBinding {
        resource_type: i8,
        resource_name: Option<String>,
        pattern_type: i8 [1..],
        principal: Option<String>,
        host: Option<String>,
        operation: i8,
        permission_type: i8,
    }
    struct AclsRequest { bindings: Vec<AclBinding> }

    /// The element types of the lists that are always empty do not matter.
    struct DescribeAclsResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode = ErrorCode::SecurityDisabled,
        error_message: String = MESSAGE.to_owned(),
        resources: Vec<i8>,
    }
    struct CreateAclsResponse { throttle_time_ms: i32, results: Vec<CreateAclResult> }
    struct CreateAclResult {
        error_code: ErrorCode = ErrorCode::SecurityDisabled,
        error_message: String = MESSAGE.to_owned(),
    }
    struct DeleteAclsResponse { throttle_time_ms: i32, results: Vec<DeleteAclsResult> }
    struct DeleteAclsResult {
        error_code: ErrorCode = ErrorCode::SecurityDisabled,
        error_message: String = MESSAGE.to_owned(),
        matching_acls: Vec<i8>,
    }
}

pub(crate) async fn describe_acls(_: &RequestContext, _: AclBinding) -> DescribeAclsResponse {
    DescribeAclsResponse::default()
}

pub(crate) async fn create_acls(_: &RequestContext, request: AclsRequest) -> CreateAclsResponse {
    CreateAclsResponse {
        throttle_time_ms: 0,
        results: vec![CreateAclResult::default(); request.bindings.len()],
    }
}

pub(crate) async fn delete_acls(_: &RequestContext, request: AclsRequest) -> DeleteAclsResponse {
    DeleteAclsResponse {
        throttle_time_ms: 0,
        results: vec![DeleteAclsResult::default(); request.bindings.len()],
    }
}
