//! The services `Cluster` and `Maintenance`. A member is a node that serves this endpoint, and the leader is that of the tree's group.

use crate::endpoint::{Call, EtcdEndpoint};
use crate::health::{TreeGroupView, local_state};
use crate::messages::{
    AlarmMember, AlarmRequest, AlarmResponse, Empty, HashKvRequest, HashKvResponse, HeaderResponse, KeyValue,
    Member, MemberListRequest, MemberListResponse, StatusResponse, if_positive,
};
use crate::settings::{ADVERTISE, AdvertisedAddress, MAIN_PORT};
use crate::status::{GrpcCode, Status};
use client::tree::{KeyRange, RangeOptions, TreeCommand};
use client::{Consistency, NodeId};
use futures_util::future::try_join_all;
use prost::Message;
use service_host::Failure;
use std::time::Duration;

/// The release whose API this is. Kubernetes sends progress requests only from 3.5.13 on.
pub(crate) const SERVER_VERSION: &str = "3.5.16";
pub(crate) const CLUSTER_VERSION: &str = "3.5.0";

const ALARM_GET: i32 = 0;
const ALARM_ACTIVATE: i32 = 1;
const ALARM_DEACTIVATE: i32 = 2;

const NO_ALARM: i32 = 0;
const NO_SPACE_ALARM: i32 = 1;

const HASHED_KEYS_PER_PAGE: u64 = 32;

/// How often a node checks that its URL is stored, and how soon after a failure.
const ADVERTISE_INTERVAL: Duration = Duration::from_secs(60);
const ADVERTISE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps this node's URL where the others find it, also while this one is down.
pub(crate) async fn advertise(endpoint: &EtcdEndpoint) {
    loop {
        let stored = store_url(endpoint)
            .await
            .inspect_err(|error| tracing::debug!(%error, "cannot store the etcd endpoint's URL"))
            .is_ok();
        tokio::time::sleep(if stored { ADVERTISE_INTERVAL } else { ADVERTISE_RETRY_INTERVAL }).await;
    }
}

pub(crate) async fn list_members(
    call: &Call<'_>,
    request: MemberListRequest,
) -> Result<MemberListResponse, Status> {
    if request.linearizable && call.host.is_cut_off() {
        return Err(Status::NO_LEADER);
    }
    let consistency =
        if request.linearizable { Consistency::Follower } else { Consistency::Stale { lag_ms_max: None } };
    let (nodes, space) = (call.host.nodes().await?, call.host.space().with_consistency(consistency));
    let urls = try_join_all(nodes.iter().map(|node| space.get(url_key(call, node.id)))).await?;
    let members = nodes.iter().zip(urls).filter_map(|(node, url)| {
        let client_urls = vec![String::from_utf8_lossy(&url?.bytes).into_owned()];
        Some(Member {
            id: node.id.0,
            name: node.id.to_string(),
            peer_urls: vec![to_url(call, &node.http)],
            client_urls,
        })
    });
    Ok(MemberListResponse { header: call.header(0), members: members.collect() })
}

pub(crate) async fn status(call: &Call<'_>, _: Empty) -> Result<StatusResponse, Status> {
    let (group, state) = (TreeGroupView::read(call).await?, local_state(call).await);
    let (revision, bytes, blocks) =
        state.as_ref().map_or((0, 0, 0), |it| (it.revision, it.bytes, it.write_blocks));
    let blocks = if blocks > 0 { call.reader(true).write_blocks().await? } else { Vec::new() };
    let alarms = group.space_alarms(call, blocks).await?;
    let failures = [
        group.leader.is_none().then_some(Status::NO_LEADER),
        state.and_then(|state| state.check_serving().map_err(Status::from)).err(),
    ];
    let errors = failures.into_iter().flatten().map(|status| status.message.into_owned());
    Ok(StatusResponse {
        header: call.header(revision),
        version: SERVER_VERSION.into(),
        db_size: bytes.cast_signed(),
        db_size_in_use: bytes.cast_signed(),
        leader: group.leader.unwrap_or(0),
        raft_term: group.term,
        raft_index: revision,
        raft_applied_index: revision,
        errors: errors.chain(alarms.into_iter().map(|id| format!("memberID:{id} alarm:NOSPACE "))).collect(),
    })
}

/// An operator's `NOSPACE` is a write block of the tree, whose number is the member's id. A full node's ends only when it has room.
pub(crate) async fn alarm(call: &Call<'_>, request: AlarmRequest) -> Result<AlarmResponse, Status> {
    let members = match (request.action, request.alarm) {
        (ALARM_GET, NO_ALARM | NO_SPACE_ALARM) => {
            let (group, blocks) = (TreeGroupView::read(call).await?, call.tree.write_blocks().await?);
            group.space_alarms(call, blocks).await?
        }
        (ALARM_ACTIVATE | ALARM_DEACTIVATE, NO_SPACE_ALARM) => {
            call.rights().await?.check_root()?;
            let (block, is_set) = (request.member_id, request.action == ALARM_ACTIVATE);
            let outcome = call.writer()?.execute(&TreeCommand::SetWriteBlock { block, is_set }).await?;
            Vec::from_iter((is_set || outcome.amount > 0).then_some(block))
        }
        (ALARM_GET | ALARM_DEACTIVATE, _) | (ALARM_ACTIVATE, NO_ALARM) => Vec::new(),
        _ => return Err(Status::fixed(GrpcCode::Unimplemented, "flotilla has only the alarm NOSPACE")),
    };
    let alarms = members.into_iter().map(|member_id| AlarmMember { member_id, alarm: NO_SPACE_ALARM });
    Ok(AlarmResponse { header: call.header(call.tree.state().await?.revision), alarms: alarms.collect() })
}

/// Space comes back by itself, so a scheduled defragmentation has nothing to do.
pub(crate) async fn defragment(call: &Call<'_>, _: Empty) -> Result<HeaderResponse, Status> {
    Ok(call.header_response(call.writer()?.state().await?.revision))
}

/// A checksum of the keys at a revision, from this node's replica. It is equal on all nodes, but not to etcd's.
pub(crate) async fn hash(call: &Call<'_>, request: HashKvRequest) -> Result<HashKvResponse, Status> {
    let state = call.serving_state(false).await?;
    let revision = if_positive(request.revision).unwrap_or(state.revision);
    let (options, mut hasher, mut start) = (
        RangeOptions::default().at_revision(revision).limit(HASHED_KEYS_PER_PAGE),
        crc32fast::Hasher::new(),
        Vec::new(),
    );
    loop {
        let entries = call.tree.range(KeyRange::From(&start), options).await?.entries;
        let Some(last) = entries.last() else { break };
        start = [&last.key[..], &[0]].concat();
        entries
            .into_iter()
            .for_each(|entry| hasher.update(&KeyValue::from(entry).encode_length_delimited_to_vec()));
    }
    let compact_revision = if state.compacted == 0 { -1 } else { state.compacted.cast_signed() };
    Ok(HashKvResponse {
        header: call.header(state.revision),
        hash: hasher.finalize(),
        compact_revision,
        hash_revision: revision.cast_signed(),
    })
}

async fn store_url(endpoint: &EtcdEndpoint) -> Result<(), Failure> {
    let EtcdEndpoint { host, port, .. } = endpoint;
    let Some(listen) = host.door_address(port.listener) else { return Ok(()) };
    let node = host.listed().await?.ok_or("the cluster does not list this node")?;
    let chosen = host
        .custom_setting::<AdvertisedAddress>(&ADVERTISE)
        .0
        .filter(|_| port.listener == MAIN_PORT.listener);
    let address = chosen
        .or_else(|| Some(host.endpoint(None, listen, &node.http)?.address()))
        .ok_or("the address is malformed")?;
    let (key, url) = (url_key(endpoint, node.id), to_url(endpoint, &address));
    if host.space().get(&key).await?.is_none_or(|stored| stored.bytes != url) {
        host.space().put(key, url).await?;
    }
    Ok(())
}

/// A restore skips keys with this prefix. They are in the tree's shard, so the list needs no other group.
fn url_key(endpoint: &EtcdEndpoint, node: NodeId) -> String {
    format!("gossip/{{{}}}/{node}", endpoint.port.tree)
}

fn to_url(endpoint: &EtcdEndpoint, address: &str) -> String {
    let listen = endpoint.host.door_address(endpoint.port.listener).unwrap_or_default();
    format!("{}://{address}", if endpoint.host.requires_tls_at(listen) { "https" } else { "http" })
}
