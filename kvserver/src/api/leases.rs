//! `/v1/leases`: claims that end by themselves unless they are kept alive.

use crate::api::calls::{LEASE_MAX, TIMEOUT, lease_in};
use crate::api::refusals::{INSUFFICIENT_STORAGE, OF_WORK, UNKNOWN_LEASE};
use crate::http::context::RequestContext;
use crate::http::json;
use crate::http::response::Response;
use crate::http::route::{DELETE, GET, POST, Route, limited};
use crate::service::{LeaseAsk, LeaseView};
use bytes::Bytes;
use http_routes::Permission::Anything;
use http_routes::{Parameter, Problem, RouteDoc};
use proto::request::Operation;
use proto::{LEASE_TTL_MS_MAX, LeaseId, Right};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;

pub(super) fn routes() -> Vec<Route> {
    let fencing = "Its number serves as a fencing token: it is never given again. Where the caller's token \
         is for some keys, the lease is its own: other such tokens cannot end it, and use it only \
         where they are for all keys that are attached to it.";
    let doc =
        |id, summary| RouteDoc::new(id, summary).json::<LeaseJson>(200, "The lease.").responses(OF_WORK);
    let of_lease = |id, summary| doc(id, summary).parameters(&[LEASE, TIMEOUT]).responses(&[UNKNOWN_LEASE]);
    let revoke_doc = |id| {
        of_lease(id, "End a lease").details(
            "No write that demands it takes effect any more. The keys that are attached to it are \
             removed at once, or in a moment.",
        )
    };
    vec![
        Route::new(POST, "/v1/leases", Anything(Right::Write), limited(grant)).doc(
            doc("grantLease", "Grant a lease")
                .details(fencing)
                .parameters(&[TTL, NEAR, TIMEOUT])
                .responses(&[INSUFFICIENT_STORAGE]),
        ),
        Route::new(GET, "/v1/leases/{lease}", Anything(Right::Read), limited(look))
            .doc(of_lease("getLease", "See how long a lease lasts").details(fencing)),
        Route::new(DELETE, "/v1/leases/{lease}", Anything(Right::Write), limited(revoke))
            .doc(revoke_doc("revokeLease")),
        Route::new(POST, "/v1/leases/{lease}/keepalive", Anything(Right::Write), limited(keep_alive))
            .doc(of_lease("keepLeaseAlive", "Keep a lease alive").details("It has all its time again.")),
        Route::new(POST, "/v1/leases/{lease}/revoke", Anything(Right::Write), limited(revoke))
            .doc(revoke_doc("revokeLeaseByPost")),
    ]
}

const LEASE: Parameter = Parameter::path("lease", "The number of a lease.", || json::whole(0..=LEASE_MAX));

/// How long a lease lasts where nothing is said of it.
const TTL_MS_DEFAULT: u64 = 10_000;

const TTL: Parameter = Parameter::query(
    "ttl",
    "How long it lasts each time that it is kept alive, in milliseconds.",
    || json!({"type": "integer", "minimum": 1, "maximum": LEASE_TTL_MS_MAX, "default": TTL_MS_DEFAULT}),
);

const NEAR: Parameter = Parameter::query(
    "near",
    "A key: writes of it that rest on the lease cost no more than others, and of two leases near one key the later has the \
     higher number. A token for some keys must be for this one.",
    || json!({"type": "string"}),
);

/// A lease.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Lease")]
struct LeaseJson {
    lease: u64,
    /// How long it lasts each time that it is kept alive, in milliseconds.
    ttl_ms: u64,
    /// How long it lasts from now on, in milliseconds; 0 where it has ended.
    left_ms: u64,
}

async fn grant(context: RequestContext<'_>) -> Result<Response, Problem> {
    let query = context.query()?;
    let ttl_ms = query.number("ttl", 1, LEASE_TTL_MS_MAX)?.unwrap_or(TTL_MS_DEFAULT);
    let near = query.bytes("near").map(Bytes::copy_from_slice);
    answer(&context, LeaseAsk::Grant { ttl_ms, near }).await
}

async fn look(context: RequestContext<'_>) -> Result<Response, Problem> {
    answer(&context, LeaseAsk::Look(lease(&context)?)).await
}

async fn keep_alive(context: RequestContext<'_>) -> Result<Response, Problem> {
    answer(&context, LeaseAsk::KeepAlive(lease(&context)?)).await
}

async fn revoke(context: RequestContext<'_>) -> Result<Response, Problem> {
    answer(&context, LeaseAsk::Revoke(lease(&context)?)).await
}

fn lease(context: &RequestContext<'_>) -> Result<LeaseId, Problem> {
    lease_in(context.path_parameter("lease")).ok_or_else(|| Problem::bad_request("a lease is a number"))
}

async fn answer(context: &RequestContext<'_>, ask: LeaseAsk) -> Result<Response, Problem> {
    let request = context.request(context.deadline()?, Operation::Lease(ask));
    let LeaseView { lease, ttl_ms, left_ms } = context.send(request).await?;
    Ok(json::answer(&LeaseJson { lease: lease.0, ttl_ms, left_ms }))
}
