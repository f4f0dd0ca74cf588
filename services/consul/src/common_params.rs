//! The parameters and headers that Consul reads on every route. A layer checks them before the handler runs.

use crate::json_fields::JsonBodyFields;
use crate::query::ConsulQueryParams;
use crate::response::ConsulApiError;
use crate::state::ConsulApiState;
use axum::body::{Body, HttpBody, to_bytes};
use axum::extract::Request;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderValue};
use axum::middleware::Next;
use axum::response::Response;
use serde_json::Value;
use service_host::{BodyFormats, ReservedBody, count_scans};

/// A larger response stays compact: indenting it takes many times its size.
const PRETTY_BYTES_MAX: u64 = 1 << 20;

/// Namespaces and partitions, as a parameter, a header and a field. Only the default one of each exists.
const TENANCY: [(&str, &str, &str); 2] =
    [("ns", "X-Consul-Namespace", "Namespace"), ("partition", "X-Consul-Partition", "Partition")];

/// Rejects paths outside the token's scopes and parameters that no route supports,
/// and applies `cached` and `pretty` to the response. Extracting [`ConsulQueryParams`] checks
/// `dc`.
pub(crate) async fn apply_common_params(
    state: ConsulApiState,
    params: ConsulQueryParams,
    request: Request,
    next: Next,
) -> Result<Response, ConsulApiError> {
    state.allowed.check_path(request.uri().path())?;
    validate_common_params(&params, request.headers())?;
    // Like Consul, every route ignores the content type.
    BodyFormats::ANY
        .check(request.headers())
        .map_err(|problem| ConsulApiError::new(problem.status, problem.detail))?;
    let is_blocking = matches!(params.blocking_query(), Ok(Some(_))) || params.get("hash").is_some();
    // A blocking query counts each of its reads itself.
    let mut response = match request.method().is_safe() && !is_blocking {
        true => {
            let (response, memory) = count_scans(&state.reads, next.run(request)).await;
            ReservedBody::attach(response, memory)
        }
        false => next.run(request).await,
    };
    if is_blocking {
        response.extensions_mut().insert(service_host::LongPoll);
    }
    if params.is_flag_set("cached") {
        // There is no cache, so every answer also meets the request's `Cache-Control`.
        response.headers_mut().insert("x-cache", HeaderValue::from_static("MISS"));
    }
    if params.is_flag_set("pretty") { pretty_print_response(response, &state).await } else { Ok(response) }
}

/// Takes `Namespace` and `Partition` from a body, and refuses any but the default.
pub(crate) fn take_tenancy(fields: &mut JsonBodyFields) -> Result<(), ConsulApiError> {
    for (_, _, field) in TENANCY {
        if !is_default_tenant(fields.take_string(&field.to_lowercase())?.unwrap_or_default().as_bytes()) {
            return Err(ConsulApiError::unsupported("field", field));
        }
    }
    Ok(())
}

fn validate_common_params(params: &ConsulQueryParams, headers: &HeaderMap) -> Result<(), ConsulApiError> {
    for (parameter, header, _) in TENANCY {
        // The wildcard selects all that exist.
        let is_served = |name: &[u8]| is_default_tenant(name) || name == b"*";
        if !params.get_all(parameter).all(|name| is_served(name.as_bytes())) {
            return Err(ConsulApiError::unsupported("parameter", parameter));
        }
        if !headers.get_all(header).iter().all(|name| is_served(name.as_bytes())) {
            return Err(ConsulApiError::unsupported("header", header));
        }
    }
    params.reject_unsupported(&["sameness-group"])?;
    params.max_stale()?;
    match ["stale", "cached"]
        .into_iter()
        .find(|mode| params.is_flag_set(mode) && params.is_flag_set("consistent"))
    {
        Some(mode) => Err(ConsulApiError::bad_request(format!(
            "Cannot specify ?{mode} with ?consistent, conflicting semantics."
        ))),
        None => Ok(()),
    }
}

fn is_default_tenant(name: &[u8]) -> bool {
    matches!(name, b"" | b"default")
}

async fn pretty_print_response(
    response: Response,
    state: &ConsulApiState,
) -> Result<Response, ConsulApiError> {
    if response.headers().get(CONTENT_TYPE).is_none_or(|kind| kind != "application/json")
        || response.body().size_hint().exact().is_none_or(|bytes| bytes > PRETTY_BYTES_MAX)
    {
        return Ok(response);
    }
    let (mut head, body) = response.into_parts();
    // The handler has built the body in memory already.
    let bytes =
        to_bytes(body, usize::MAX).await.map_err(|error| ConsulApiError::internal(error.to_string()))?;
    let value: Value =
        serde_json::from_slice(&bytes).map_err(|error| ConsulApiError::internal(error.to_string()))?;
    let (indented, mut memory) = (format!("{value:#}\n"), state.reads.empty());
    // The server would wait for memory and repeat the request, and a blocking query would block again.
    if !memory.grow_if_free(indented.len()) {
        return Ok(Response::from_parts(head, bytes.into()));
    }
    head.extensions.remove::<ReservedBody>();
    head.headers.remove(CONTENT_LENGTH);
    Ok(ReservedBody::attach(Response::from_parts(head, Body::from(indented)), memory))
}
