//! The service `Lease`. etcd counts in seconds, and a tree in milliseconds.

mod lists;

use crate::endpoint::Call;
use crate::exchange::{Requests, Responses};
use crate::messages::{
    Empty, HeaderResponse, LeaseGrantRequest, LeaseId, LeaseLeasesResponse, LeaseResponse,
    LeaseTimeToLiveRequest,
};
use crate::pages::PageReader;
use crate::status::Status;
use crate::streamed_message::{ProtobufField, StreamedMessage};
use access::etcd::{EtcdRights, KeyRangeAccess};
use client::tree::{TreeCommand, TreeError, TreeRefusal};
use client::{Consistency, Range};
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use lists::{LeaseIdList, LeaseKeyList};
use service_host::count_scans_times;
use service_recipes::missing_space_as_empty;
use trees::layout::TreeRoot;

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
    check_attached_keys(call, &call.rights().await?, id, KeyRangeAccess::Write).await?;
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
    responses: &Responses<'_>,
) -> Result<(), Status> {
    let rights = call.rights().await?;
    if keys {
        check_attached_keys(call, &rights, id, KeyRangeAccess::Read).await?;
    }
    let inspecting = async {
        let granted_ttl = to_seconds(call.tree.lease_ttl_ms(id).await?);
        let keys = if keys { call.tree.few_lease_keys(id).await? } else { Some(Vec::new()) };
        Ok::<_, TreeError>((granted_ttl, keys, call.tree.execute(&TreeCommand::InspectLease(id)).await?))
    };
    let (inspected, memory) = responses.count_reads(inspecting).await;
    let (granted_ttl, keys, outcome) = match inspected {
        Err(TreeError::Refused(TreeRefusal::LeaseNotFound)) => {
            return responses.send(ended_lease(call, id, -1).await?).await;
        }
        inspected => inspected?,
    };
    let (header, ttl) = (call.header(outcome.revision), to_seconds(outcome.amount));
    let head = LeaseResponse { header, id, ttl, granted_ttl, keys: Vec::new() };
    if let Some(keys) = keys {
        // A key may have been attached since the first check.
        keys.iter().try_for_each(|key| rights.check_keys(KeyRangeAccess::Read, key, &[]))?;
        return responses.send_reserved(LeaseResponse { keys, ..head }, memory).await;
    }
    drop(memory);
    let pages = PageReader::new(&call.tree, responses.account, None);
    let keys = LeaseKeyList::measure(&pages, id, outcome.revision, &rights).await?;
    let message = StreamedMessage::new(responses.encoding, &head)
        .with_rows(ProtobufField::repeated(5, "keys"), Box::new(keys));
    message.send(responses.sink, responses.account.empty()).await
}

pub(crate) async fn list(call: &Call<'_>, _: Empty, responses: &Responses<'_>) -> Result<(), Status> {
    let header = call.header(call.serving_state(false).await?.revision);
    // The list may have twice the room that it needs.
    let (ids, memory) = count_scans_times(2, responses.account, call.tree.leases()).await;
    let message =
        StreamedMessage::new(responses.encoding, &LeaseLeasesResponse { header, leases: Vec::new() })
            .with_rows(ProtobufField::repeated(2, "leases"), Box::new(LeaseIdList::new(ids?, memory)));
    message.send(responses.sink, responses.account.empty()).await
}

/// Checks `access` to all keys of a lease. It skips the ranges that the user has, so the number of keys does not matter.
pub(crate) async fn check_attached_keys(
    call: &Call<'_>,
    rights: &EtcdRights,
    lease: i64,
    access: KeyRangeAccess,
) -> Result<(), Status> {
    let prefix = TreeRoot::parse(call.tree.routing_key()).expect("it is the root").attachment_key(lease, &[]);
    let (records, mut from) =
        (call.host.client().space(trees::SPACE).with_consistency(Consistency::Follower), Vec::new());
    while let Some(denied) = rights.first_denied_key(access, &from) {
        let range = Range { start: [&prefix[..], denied].concat().into(), ..Range::prefix(&prefix) };
        let Some(next) = missing_space_as_empty(records.scan(range).collect(1).await)?.pop() else { break };
        from = next.key[prefix.len()..].to_vec();
        rights.check_keys(access, &from, &[])?;
    }
    Ok(())
}

async fn renew(call: &Call<'_>, id: i64) -> Result<LeaseResponse, Status> {
    call.rights().await?.check_known()?;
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
