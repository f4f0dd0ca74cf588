//! `/health`, `/readyz` and `/livez`.

use crate::endpoint::EtcdEndpoint;
use crate::health::HealthCriteria;
use crate::status::Status;
use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use serde_json::json;
use service_host::RequestAuthorizer;
use std::sync::Arc;

/// etcd's checks. There is no alarm `CORRUPT`, so the first has nothing to read.
const READINESS_CHECKS: [(&str, Option<HealthCriteria>); 3] = [
    ("data_corruption", None),
    ("serializable_read", Some(HealthCriteria { needs_quorum: false, needs_space: false })),
    ("linearizable_read", Some(HealthCriteria { needs_quorum: true, needs_space: false })),
];

pub(crate) async fn report_health(
    State(endpoint): State<Arc<EtcdEndpoint>>,
    authorizer: RequestAuthorizer,
    uri: Uri,
) -> Result<Response, Status> {
    authorizer.check_rate_limit()?;
    let criteria = HealthCriteria {
        needs_quorum: !has_parameter(&uri, "serializable=true"),
        needs_space: !has_parameter(&uri, "exclude=NOSPACE"),
    };
    Ok(to_json(criteria.check(&endpoint).await.err()))
}

/// Runs the check that the path names, or all that are not excluded. Only `/readyz` without `verbose` answers in JSON.
pub(crate) async fn report_checks(
    State(endpoint): State<Arc<EtcdEndpoint>>,
    authorizer: RequestAuthorizer,
    uri: Uri,
) -> Result<Response, Status> {
    authorizer.check_rate_limit()?;
    let (is_whole, is_verbose) = (uri.path() == "/readyz", has_parameter(&uri, "verbose"));
    let (mut lines, mut failure) = (Vec::new(), None);
    for (name, criteria) in READINESS_CHECKS {
        let is_excluded = has_parameter(&uri, &format!("exclude={name}"))
            || (name == "linearizable_read" && has_parameter(&uri, "serializable=true"));
        if is_excluded || !(is_whole || uri.path().ends_with(name)) {
            continue;
        }
        if let Some(criteria) = criteria
            && let Err(reason) = criteria.check(&endpoint).await
        {
            lines.push(format!("[-]{name} failed: {reason}\n"));
            failure = Some(reason);
        } else {
            lines.push(format!("[+]{name} ok\n"));
        }
    }
    Ok(match failure {
        _ if is_whole && !is_verbose => to_json(failure),
        Some(_) => (StatusCode::SERVICE_UNAVAILABLE, lines.concat()).into_response(),
        None if is_verbose => format!("{}ok\n", lines.concat()).into_response(),
        None => "ok\n".into_response(),
    })
}

/// `wanted` is a name with any value, or `NAME=VALUE`.
fn has_parameter(uri: &Uri, wanted: &str) -> bool {
    uri.query().unwrap_or_default().split('&').any(|it| it == wanted || it.split('=').next() == Some(wanted))
}

fn to_json(failure: Option<String>) -> Response {
    let status = if failure.is_some() { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    let body = json!({"health": status.is_success().to_string(), "reason": failure.unwrap_or_default()});
    (status, Json(body)).into_response()
}
