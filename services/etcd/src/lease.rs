//! The service `Lease`. etcd counts in seconds, and a tree in milliseconds.

use crate::endpoint::Call;
use crate::exchange::{Requests, Responses};
use crate::messages::{
    Empty, HeaderResponse, LeaseGrantRequest, LeaseId, LeaseLeasesResponse, LeaseResponse,
    LeaseTimeToLiveRequest,
};
use crate::status::Status;
use client::tree::{TreeCommand, TreeError, TreeRefusal};
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;

/// etcd's bounds at its default election timeout. A shorter TTL is raised.
const TTL_S_MIN: i64 = 2;
const TTL_S_MAX: i64 = 9_000_000_000;

/// The renewals of one stream that are in flight. Each is a write, and a client renews all its leases on one stream.
const RENEWALS_MAX: usize = 512;

pub(crate) async fn grant(call: &Call<'_>, request: LeaseGrantRequest) -> Result<LeaseResponse, Status> {
    if request.ttl > TTL_S_MAX {
        return Err(Status::TTL_TOO_LARGE);
    }
    let (id, ttl) = (
        if request.id == 0 { rand::random_range(1..=i64::MAX) } else { request.id },
        request.ttl.max(TTL_S_MIN),
    );
    let outcome = call
        .writer()?
        .execute(&TreeCommand::GrantLease { lease: id, ttl_ms: ttl.cast_unsigned() * 1_000 })
        .await?;
    Ok(LeaseResponse { header: call.header(outcome.revision), id, ttl, ..Default::default() })
}

pub(crate) async fn revoke(call: &Call<'_>, LeaseId { id }: LeaseId) -> Result<HeaderResponse, Status> {
    Ok(call.header_response(call.writer()?.execute(&TreeCommand::RevokeLease(id)).await?.revision))
}

pub(crate) async fn keep_alive(
    call: &Call<'_>,
    requests: &mut Requests,
    responses: &Responses<'_>,
) -> Result<(), Status> {
    let (mut renewals, mut is_open) = (FuturesOrdered::new(), true);
    loop {
        tokio::select! {
            request = requests.next(), if is_open && renewals.len() < RENEWALS_MAX => match request? {
                Some(LeaseId { id }) => renewals.push_back(renew(call, id)),
                None => is_open = false,
            },
            Some(response) = renewals.next() => responses.send(response?).await?,
            else => return Ok(()),
        }
    }
}

pub(crate) async fn time_to_live(
    call: &Call<'_>,
    LeaseTimeToLiveRequest { id, keys }: LeaseTimeToLiveRequest,
) -> Result<LeaseResponse, Status> {
    let inspecting = async {
        let granted_ttl = to_seconds(call.tree.lease_ttl_ms(id).await?);
        let keys = if keys { call.tree.lease_keys(id).await? } else { Vec::new() };
        let outcome = call.tree.execute(&TreeCommand::InspectLease(id)).await?;
        Ok(LeaseResponse {
            header: call.header(outcome.revision),
            id,
            ttl: to_seconds(outcome.amount),
            granted_ttl,
            keys,
        })
    };
    match inspecting.await {
        Err(TreeError::Refused(TreeRefusal::LeaseNotFound)) => ended_lease(call, id, -1).await,
        response => Ok(response?),
    }
}

pub(crate) async fn list(call: &Call<'_>, _: Empty) -> Result<LeaseLeasesResponse, Status> {
    let header = call.header(call.serving_state(false).await?.revision);
    Ok(LeaseLeasesResponse {
        header,
        leases: call.tree.leases().await?.into_iter().map(|id| LeaseId { id }).collect(),
    })
}

async fn renew(call: &Call<'_>, id: i64) -> Result<LeaseResponse, Status> {
    match call.writer()?.execute(&TreeCommand::RenewLease(id)).await {
        Ok(outcome) => Ok(LeaseResponse {
            header: call.header(outcome.revision),
            id,
            ttl: to_seconds(outcome.amount),
            ..Default::default()
        }),
        Err(TreeError::Refused(TreeRefusal::LeaseNotFound)) => Box::pin(ended_lease(call, id, 0)).await,
        Err(error) => Err(error.into()),
    }
}

async fn ended_lease(call: &Call<'_>, id: i64, ttl: i64) -> Result<LeaseResponse, Status> {
    Ok(LeaseResponse {
        header: call.header(call.serving_state(false).await?.revision),
        id,
        ttl,
        ..Default::default()
    })
}

fn to_seconds(ms: u64) -> i64 {
    (ms / 1_000).cast_signed()
}
