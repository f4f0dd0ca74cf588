//! `DescribeQuorum`. The Raft group of the cluster's controller stands for Kafka's metadata quorum.

use super::node_status::{NodeStatus, STATUS_PATH, authorize_status};
use crate::broker::broker_id;
use crate::codec::message;
use crate::context::RequestContext;
use crate::error_code::ErrorCode;
use crate::partition_lookup::wire_offset;
use proto::{GroupId, NodeId};

const METADATA_TOPIC: &str = "__cluster_metadata";

message! {
    struct DescribeQuorumRequest { topics: Vec<QuorumRequestTopic> }
    struct QuorumRequestTopic { name: String, partitions: Vec<QuorumRequestPartition> }
    struct QuorumRequestPartition { index: i32 }
    struct DescribeQuorumResponse { error_code: ErrorCode, topics: Vec<QuorumTopic> }
    struct QuorumTopic { name: String, partitions: Vec<QuorumState> }
    struct QuorumState {
        index: i32,
        error_code: ErrorCode,
        leader_id: i32,
        leader_epoch: i32,
        high_watermark: i64,
        voters: Vec<QuorumReplica>,
        observers: Vec<QuorumReplica>,
    }
    struct QuorumReplica {
        replica_id: i32,
        log_end_offset: i64,
        last_fetch_timestamp: i64 [1..] = -1,
        last_caught_up_timestamp: i64 [1..] = -1,
    }
}

pub(crate) async fn describe_quorum(
    context: &RequestContext,
    request: DescribeQuorumRequest,
) -> DescribeQuorumResponse {
    let state = match &request.topics[..] {
        [topic]
            if topic.name == METADATA_TOPIC && topic.partitions == [QuorumRequestPartition { index: 0 }] =>
        {
            read_quorum(context).await
        }
        _ => Err(ErrorCode::UnknownTopicOrPartition),
    };
    match state {
        Ok(state) => {
            let topic = QuorumTopic { name: METADATA_TOPIC.to_owned(), partitions: vec![state] };
            DescribeQuorumResponse { error_code: ErrorCode::None, topics: vec![topic] }
        }
        Err(error_code) => DescribeQuorumResponse { error_code, topics: Vec::new() },
    }
}

/// The group as the leader of its latest term sees it.
async fn read_quorum(context: &RequestContext) -> Result<QuorumState, ErrorCode> {
    authorize_status(context)?;
    let survey = context
        .broker
        .host
        .survey_nodes::<NodeStatus>(STATUS_PATH)
        .await
        .map_err(|_| ErrorCode::RequestTimedOut)?;
    let leaders = survey.replies.iter().filter_map(|(node, status)| {
        let group = status.groups.iter().find(|group| group.id == GroupId::CONTROLLER.0)?;
        (group.leader == Some(node.id.0)).then_some((node.id, group))
    });
    let (leader, group) =
        leaders.max_by_key(|(_, group)| group.term).ok_or(ErrorCode::NotLeaderOrFollower)?;
    let replica = |node, last_index: u64| QuorumReplica {
        replica_id: broker_id(node),
        log_end_offset: wire_offset(last_index + 1),
        ..Default::default()
    };
    let followers =
        group.followers.iter().map(|follower| replica(NodeId(follower.node), follower.matched_index));
    Ok(QuorumState {
        leader_id: broker_id(leader),
        leader_epoch: group.term.try_into().unwrap_or(i32::MAX),
        high_watermark: wire_offset(group.committed_index + 1),
        voters: followers.chain([replica(leader, group.last_index)]).collect(),
        ..Default::default()
    })
}
