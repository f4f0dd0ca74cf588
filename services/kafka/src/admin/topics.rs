//! `CreateTopics`, `CreatePartitions` and `DeleteTopics`. Each change is complete when its response leaves, so the requests'
//! timeouts, which say how long to wait for other brokers, do not apply.
//!
//! The cluster places and replicates partitions as it does all keys. A replication factor is therefore a minimum: it is
//! accepted if the cluster keeps at least as many copies, and the response has the real number.

use super::alter_configs::{SettingValue, new_config};
use super::describe_configs::{SettingDescription, describe_topic, replication_factor};
use super::error::{AdminError, authorize, check_names, code_and_message};
use crate::codec::message;
use crate::context::RequestContext;
use crate::error_code::ErrorCode;
use crate::settings::{DEFAULT_PARTITIONS, PartitionCount};
use futures_util::{StreamExt, stream};
use service_host::Right;
use service_partitions::{Error as LogError, PARTITIONS_MAX, check_topic_name};

/// Asks for the broker's number of partitions or replicas.
const DEFAULT: i16 = -1;

/// How many topics of one request are created or deleted at once.
const CONCURRENT_CHANGES_MAX: usize = 8;

message! {
    struct CreateTopicsRequest { topics: Vec<NewTopic>, timeout_ms: i32, validate_only: bool [1..] }
    struct NewTopic {
        name: String,
        num_partitions: i32,
        replication_factor: i16,
        assignments: Vec<PartitionAssignment>,
        settings: Vec<SettingValue>,
    }
    struct PartitionAssignment { partition_index: i32, broker_ids: Vec<i32> }
    struct CreateTopicsResponse { throttle_time_ms: i32 [2..], topics: Vec<CreateTopicResult> }
    struct CreateTopicResult {
        name: String,
        error_code: ErrorCode,
        error_message: Option<String> [1..],
        num_partitions: i32 [5..] = -1,
        replication_factor: i16 [5..] = -1,
        settings: Vec<CreatedSetting> [5..],
    }
    struct CreatedSetting { name: String, value: String, read_only: bool, source: i8, is_sensitive: bool }

    struct CreatePartitionsRequest { topics: Vec<NewPartitions>, timeout_ms: i32, validate_only: bool }
    struct NewPartitions { name: String, count: i32, assignments: Option<Vec<BrokerAssignment>> }
    struct BrokerAssignment { broker_ids: Vec<i32> }
    struct CreatePartitionsResponse { throttle_time_ms: i32, results: Vec<CreatePartitionsResult> }
    struct CreatePartitionsResult { name: String, error_code: ErrorCode, error_message: Option<String> }

    struct DeleteTopicsRequest { names: Vec<String>, timeout_ms: i32 }
    struct DeleteTopicsResponse { throttle_time_ms: i32 [1..], results: Vec<DeleteTopicResult> }
    struct DeleteTopicResult { name: String, error_code: ErrorCode, error_message: Option<String> [5..] }
}

pub(crate) async fn create_topics(
    context: &RequestContext,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let checks = check_names(request.topics.iter().map(|topic| &topic.name));
    let validate_only = request.validate_only;
    let results = stream::iter(request.topics.into_iter().zip(checks)).map(|(topic, check)| async move {
        let result = match check {
            Ok(()) => create(context, &topic, validate_only).await,
            Err(error) => Err(error),
        };
        let (error_code, error_message) = code_and_message(result.as_ref().err().cloned());
        CreateTopicResult { name: topic.name, error_code, error_message, ..result.unwrap_or_default() }
    });
    CreateTopicsResponse {
        topics: results.buffered(CONCURRENT_CHANGES_MAX).collect().await,
        ..Default::default()
    }
}

pub(crate) async fn create_partitions(
    context: &RequestContext,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let checks = check_names(request.topics.iter().map(|topic| &topic.name));
    let mut response = CreatePartitionsResponse::default();
    for (topic, check) in request.topics.into_iter().zip(checks) {
        let result = match check {
            Ok(()) => grow(context, &topic, request.validate_only).await,
            refused => refused,
        };
        let (error_code, error_message) = code_and_message(result.err());
        response.results.push(CreatePartitionsResult { name: topic.name, error_code, error_message });
    }
    response
}

pub(crate) async fn delete_topics(
    context: &RequestContext,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let checks = check_names(request.names.iter());
    let results = stream::iter(request.names.into_iter().zip(checks)).map(|(name, check)| async move {
        let result = match check.and_then(|()| authorize(context, Right::Write, &name)) {
            Ok(()) => context.broker.log.delete_topic(&name).await.map_err(AdminError::from),
            refused => refused,
        };
        let (error_code, error_message) = code_and_message(result.err());
        DeleteTopicResult { name, error_code, error_message }
    });
    DeleteTopicsResponse {
        results: results.buffered(CONCURRENT_CHANGES_MAX).collect().await,
        ..Default::default()
    }
}

async fn create(
    context: &RequestContext,
    topic: &NewTopic,
    validate_only: bool,
) -> Result<CreateTopicResult, AdminError> {
    let (broker, name) = (&context.broker, &topic.name);
    let denied = |error: proto::Error| AdminError::new(ErrorCode::TopicAuthorizationFailed, error.message);
    context.caller.may_create_topic(name).map_err(denied)?;
    check_topic_name(name)?;
    refuse_assignments(&topic.assignments)?;
    let partitions = match topic.num_partitions {
        count if count == i32::from(DEFAULT) => {
            broker.host.custom_setting::<PartitionCount>(&DEFAULT_PARTITIONS).0
        }
        count => check_partition_count(count, 0)?,
    };
    let replicas = replication_factor(broker)?;
    check_replication_factor(topic.replication_factor, replicas)?;
    let config = new_config(&topic.settings)?;
    service_partitions::Topic::authorize_config(&context.caller, &config).map_err(denied)?;
    let to_created = |SettingDescription { name, value, read_only, source, is_sensitive, .. }| {
        CreatedSetting { name, value, read_only, source, is_sensitive }
    };
    let settings = describe_topic(&config).into_iter().map(to_created).collect();
    if validate_only {
        broker.log.check_supported()?;
        match broker.log.fresh_topic(name).await {
            Ok(_) => return Err(LogError::TopicExists(name.clone()).into()),
            Err(LogError::UnknownTopic(_)) => {}
            Err(error) => return Err(error.into()),
        }
    } else {
        broker.log.create_topic(name, partitions, config).await?;
    }
    let num_partitions = partitions.cast_signed();
    Ok(CreateTopicResult {
        num_partitions,
        replication_factor: replicas,
        settings,
        ..CreateTopicResult::default()
    })
}

async fn grow(
    context: &RequestContext,
    request: &NewPartitions,
    validate_only: bool,
) -> Result<(), AdminError> {
    authorize(context, Right::Write, &request.name)?;
    refuse_assignments(request.assignments.as_deref().unwrap_or_default())?;
    let log = &context.broker.log;
    let count = check_partition_count(request.count, log.fresh_topic(&request.name).await?.partitions)?;
    if !validate_only {
        log.grow_topic(&request.name, count).await?;
    }
    Ok(())
}

fn refuse_assignments<T>(assignments: &[T]) -> Result<(), AdminError> {
    let message =
        "the cluster places partitions itself; give a number of partitions instead of an assignment";
    if assignments.is_empty() {
        Ok(())
    } else {
        Err(AdminError::new(ErrorCode::InvalidReplicaAssignment, message))
    }
}

fn check_partition_count(count: i32, current: u32) -> Result<u32, AdminError> {
    u32::try_from(count).ok().filter(|count| (current + 1..=PARTITIONS_MAX).contains(count)).ok_or_else(
        || {
            let message = format!(
                "the number of partitions must be above {current} and at most {PARTITIONS_MAX}: {count}"
            );
            AdminError::new(ErrorCode::InvalidPartitions, message)
        },
    )
}

fn check_replication_factor(requested: i16, replicas: i16) -> Result<(), AdminError> {
    if requested == DEFAULT || (1..=replicas).contains(&requested) {
        return Ok(());
    }
    let message = format!(
        "the replication factor must be -1, or from 1 to the {replicas} that this cluster keeps of every partition: {requested}"
    );
    Err(AdminError::new(ErrorCode::InvalidReplicationFactor, message))
}
