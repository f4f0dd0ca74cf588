//! The services `Lock` and `Election`. They use the keys of Go's package `concurrency`, and so exclude its users too: each candidate
//! has the key `NAME/LEASE`, and the one created first leads.

use crate::endpoint::Call;
use crate::exchange::{Requests, Responses};
use crate::lease;
use crate::messages::{
    CampaignRequest, CampaignResponse, HeaderResponse, LeaderKey, LeaderRequest, LeaderResponse,
    LeaseGrantRequest, LockResponse, ProclaimRequest, UnlockRequest,
};
use crate::status::{GrpcCode, Status};
use access::etcd::KeyRangeAccess::{Read, ReadWrite, Write};
use bytes::Bytes;
use client::tree::{
    ChangeDetail, Comparison, HistoryPosition, Instruction, KeyCounterField, KeyRange, RangeOptions,
    RangeResult, Tree, TreeCommand, TreeEntry, TreeState,
};
use tree_watches::{Delivery, Subscription};

/// The TTL of the lease that a request without one gets.
const SESSION_TTL_S: i64 = 60;

const SESSION_EXPIRED: Status = Status::fixed(GrpcCode::Unknown, "mutex: session is expired");
const NOT_LEADER: Status = Status::fixed(GrpcCode::Unknown, "election: not leader");
const NO_LEADER: Status = Status::fixed(GrpcCode::Unknown, "election: no leader");
const NO_LEADER_KEY: Status = Status::fixed(GrpcCode::Unknown, "\"leader\" field must be provided");

/// Withdraws a waiting candidate whose call ends. If its client has called again since, the key has a later revision and stays.
struct WithdrawalGuard {
    tree: Tree,
    key: Bytes,
    modified: u64,
    is_waiting: bool,
}

pub(crate) async fn lock(call: &Call<'_>, request: CampaignRequest) -> Result<LockResponse, Status> {
    let CampaignResponse { header, leader } = campaign(call, request).await?;
    Ok(LockResponse { header, key: leader.unwrap_or_default().key })
}

pub(crate) async fn unlock(
    call: &Call<'_>,
    UnlockRequest { key }: UnlockRequest,
) -> Result<HeaderResponse, Status> {
    if key.is_empty() {
        return Err(Status::EMPTY_KEY);
    }
    call.check_keys(Write, &key, &[]).await?;
    Ok(call.header_response(call.writer()?.delete(KeyRange::Key(&key)).await?.revision))
}

pub(crate) async fn campaign(
    call: &Call<'_>,
    CampaignRequest { name, mut lease, value }: CampaignRequest,
) -> Result<CampaignResponse, Status> {
    let prefix = [&name[..], b"/"].concat();
    check_may_read(call, &prefix).await?;
    if lease == 0 {
        lease = lease::grant(call, LeaseGrantRequest { ttl: SESSION_TTL_S, id: 0 }).await?.id;
    }
    let tree = call.writer()?;
    let suffix = format!("{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
    let key = Bytes::from([&prefix, suffix.as_bytes()].concat());
    check_may_put(call, &key, lease).await?;
    let is_new = Comparison::equals(&key, KeyCounterField::Created, 0);
    let put = Instruction::Put { key: &key, value: &value, lease: Some(lease) };
    let program = vec![Instruction::If { all: vec![is_new], else_skip: 0 }, put];
    let outcome = tree.execute(&TreeCommand::Transaction(program)).await?;
    // A key that was there may hold the lock already.
    let mut guard = WithdrawalGuard {
        modified: outcome.revision,
        tree: tree.clone(),
        key: key.clone(),
        is_waiting: outcome.has_succeeded,
    };
    loop {
        let RangeResult { state, entries, .. } =
            tree.range(KeyRange::Prefix(&prefix), RangeOptions::default().with_values(false)).await?;
        let own = entries.iter().find(|entry| entry.key == key).ok_or(SESSION_EXPIRED)?.counters.created;
        let ahead = entries
            .into_iter()
            .filter(|entry| entry.counters.created < own)
            .max_by_key(|entry| entry.counters.created);
        guard.is_waiting = ahead.is_some();
        let Some(ahead) = ahead.map(|entry| entry.key.to_vec()) else {
            return Ok(CampaignResponse {
                header: call.header(state.revision),
                leader: Some(LeaderKey { name, key, rev: own.cast_signed(), lease }),
            });
        };
        next_change(call, &[KeyRange::Key(&ahead), KeyRange::Key(&key)], state.revision, &state).await?;
        check_may_read(call, &prefix).await?;
    }
}

pub(crate) async fn proclaim(call: &Call<'_>, request: ProclaimRequest) -> Result<HeaderResponse, Status> {
    let LeaderKey { key, rev, lease, .. } = request.leader.ok_or(NO_LEADER_KEY)?;
    check_may_put(call, &key, lease).await?;
    let put = Instruction::Put { key: &key, value: &request.value, lease: (lease != 0).then_some(lease) };
    let outcome =
        call.writer()?.execute_if(&key, (KeyCounterField::Created, rev.cast_unsigned()), put).await?;
    if outcome.has_succeeded { Ok(call.header_response(outcome.revision)) } else { Err(NOT_LEADER) }
}

pub(crate) async fn resign(call: &Call<'_>, request: ProclaimRequest) -> Result<HeaderResponse, Status> {
    let LeaderKey { key, rev, .. } = request.leader.ok_or(NO_LEADER_KEY)?;
    call.check_keys(Write, &key, &[]).await?;
    let deletion = Instruction::Delete(KeyRange::Key(&key));
    Ok(call.header_response(
        call.writer()?
            .execute_if(&key, (KeyCounterField::Created, rev.cast_unsigned()), deletion)
            .await?
            .revision,
    ))
}

pub(crate) async fn leader(
    call: &Call<'_>,
    LeaderRequest { name }: LeaderRequest,
) -> Result<LeaderResponse, Status> {
    let (leader, state) = read_leader(call, &[&name[..], b"/"].concat(), None).await?;
    Ok(LeaderResponse { header: call.header(state.revision), kv: Some(leader.ok_or(NO_LEADER)?.into()) })
}

/// Sends each leader, and each of its proclamations.
pub(crate) async fn observe(
    call: &Call<'_>,
    requests: &mut Requests,
    responses: &Responses<'_>,
) -> Result<(), Status> {
    let LeaderRequest { name } = responses.encoding.decode(requests.only_encoded().await?)?;
    let (prefix, mut at) = ([&name[..], b"/"].concat(), None);
    loop {
        let (leader, state) = read_leader(call, &prefix, at).await?;
        let (revision, key) =
            (at.unwrap_or(state.revision), leader.as_ref().map(|leader| leader.key.to_vec()));
        if let Some(leader) = leader {
            responses.send(LeaderResponse { header: call.header(revision), kv: Some(leader.into()) }).await?;
        }
        at = next_change(
            call,
            &[key.as_deref().map_or(KeyRange::Prefix(&prefix), KeyRange::Key)],
            revision,
            &state,
        )
        .await?;
    }
}

/// `prefix` ends in a slash, which `0` follows.
async fn check_may_read(call: &Call<'_>, prefix: &[u8]) -> Result<(), Status> {
    call.check_keys(Read, prefix, &[&prefix[..prefix.len() - 1], b"0"].concat()).await
}

async fn check_may_put(call: &Call<'_>, key: &[u8], lease: i64) -> Result<(), Status> {
    let rights = call.rights().await?;
    rights.check_keys(ReadWrite, key, &[])?;
    lease::check_attached_keys(call, &rights, lease, Write).await
}

async fn read_leader(
    call: &Call<'_>,
    prefix: &[u8],
    revision: Option<u64>,
) -> Result<(Option<TreeEntry>, TreeState), Status> {
    check_may_read(call, prefix).await?;
    let options = revision
        .map(HistoryPosition::end_of)
        .into_iter()
        .fold(RangeOptions::default(), RangeOptions::at_position);
    let read = call.tree.range(KeyRange::Prefix(prefix), options).await?;
    // The read may have waited past a revocation.
    check_may_read(call, prefix).await?;
    Ok((read.entries.into_iter().min_by_key(|entry| entry.counters.created), read.state))
}

/// Waits for the first change of one of the `ranges` after revision `after`, and returns its revision; `None` if that is not known.
async fn next_change(
    call: &Call<'_>,
    ranges: &[KeyRange<&[u8]>],
    after: u64,
    state: &TreeState,
) -> Result<Option<u64>, Status> {
    let mut subscription = Subscription::new(&call.hub);
    for (id, range) in (0..).zip(ranges) {
        subscription.add(id, *range, after + 1, ChangeDetail::Key, state);
    }
    loop {
        subscription.wait().await;
        subscription.begin_round(call.requires_leader)?;
        while let Some((_, delivery)) = subscription.next_delivery().await? {
            match delivery {
                Delivery::Changes { changes, .. } if changes.is_empty() => {}
                Delivery::Changes { changes, .. } => return Ok(Some(changes[0].revision())),
                Delivery::Compacted(_) => return Ok(None),
            }
        }
    }
}

impl Drop for WithdrawalGuard {
    fn drop(&mut self) {
        let (true, Ok(runtime)) = (self.is_waiting, tokio::runtime::Handle::try_current()) else { return };
        let (tree, key, unchanged) =
            (self.tree.clone(), self.key.clone(), (KeyCounterField::Modified, self.modified));
        runtime.spawn(async move {
            if let Err(error) =
                tree.execute_if(&key, unchanged, Instruction::Delete(KeyRange::Key(&key))).await
            {
                tracing::debug!(%error, "a candidate that has left stays until its lease ends");
            }
        });
    }
}
