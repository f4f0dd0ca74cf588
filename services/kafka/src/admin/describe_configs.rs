//! `DescribeConfigs`: the settings of a topic, and those of Kafka's broker settings that have a true value here.

use super::error::{AdminError, authorize, check_count, code_and_message};
use crate::broker::Broker;
use crate::codec::message;
use crate::context::RequestContext;
use crate::error_code::ErrorCode;
use crate::settings::{AUTO_CREATE_TOPICS, BooleanSetting, DEFAULT_PARTITIONS, PartitionCount};
use crate::transaction::{IDLE_ID_TTL, TRANSACTION_TIMEOUT_MS_MAX};
use service_host::Right;
use service_partitions::{SettingType, TopicConfig, TopicSetting};

pub(super) const TOPIC_RESOURCE: i8 = 2;
pub(super) const BROKER_RESOURCE: i8 = 4;

/// The memory for describing and encoding a topic's settings.
const SETTINGS_BYTES: usize = 20 << 10;

/// Where a value comes from.
const TOPIC_SOURCE: i8 = 1;
const STATIC_BROKER_SOURCE: i8 = 4;
const DEFAULT_SOURCE: i8 = 5;

/// The broker settings that give a topic setting its default, with that setting.
const TOPIC_DEFAULTS: [(&str, &str); 6] = [
    ("log.cleanup.policy", "cleanup.policy"),
    ("log.message.timestamp.type", "message.timestamp.type"),
    ("log.retention.bytes", "retention.bytes"),
    ("log.retention.ms", "retention.ms"),
    ("message.max.bytes", "max.message.bytes"),
    ("min.insync.replicas", "min.insync.replicas"),
];

message! {
    struct DescribeConfigsRequest {
        resources: Vec<DescribeConfigsResource>,
        include_synonyms: bool [1..],
        include_documentation: bool [3..],
    }
    struct DescribeConfigsResource { resource_type: i8, resource_name: String, names: Option<Vec<String>> }

    struct DescribeConfigsResponse { throttle_time_ms: i32, results: Vec<DescribeConfigsResult> }
    struct DescribeConfigsResult {
        error_code: ErrorCode,
        error_message: Option<String>,
        resource_type: i8,
        resource_name: String,
        settings: Vec<SettingDescription>,
    }
    struct SettingDescription {
        name: String,
        value: String,
        read_only: bool,
        is_default: bool [..=0],
        source: i8 [1..],
        is_sensitive: bool,
        synonyms: Vec<SettingSynonym> [1..],
        value_type: i8 [3..],
        documentation: Option<String> [3..],
    }
    /// One of the values that compete for a setting; the first applies.
    struct SettingSynonym { name: String, value: String, source: i8 }
}

pub(crate) async fn describe_configs(
    context: &RequestContext,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let count = request.resources.len();
    let mut response = DescribeConfigsResponse::default();
    for DescribeConfigsResource { resource_type, resource_name, names } in request.resources {
        let (mut settings, error) = match describe(context, resource_type, &resource_name, count).await {
            Ok(settings) => (settings, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        // Some clients send an empty list for "all", and Kafka takes it so.
        if let Some(names) = names.filter(|names| !names.is_empty()) {
            settings.retain(|setting| names.contains(&setting.name));
        }
        for setting in &mut settings {
            setting.synonyms.retain(|_| request.include_synonyms);
            setting.documentation.take_if(|_| !request.include_documentation);
        }
        let (error_code, error_message) = code_and_message(error);
        response.results.push(DescribeConfigsResult {
            error_code,
            error_message,
            resource_type,
            resource_name,
            settings,
        });
    }
    response
}

pub(super) fn describe_topic(config: &TopicConfig) -> Vec<SettingDescription> {
    config.describe().into_iter().map(describe_topic_setting).collect()
}

pub(super) fn unsupported_resource(resource_type: i8) -> AdminError {
    let message = format!("only topics and brokers have settings; resource type: {resource_type}");
    AdminError::new(ErrorCode::InvalidRequest, message)
}

/// How many copies the cluster keeps of a partition: as many as of any key.
pub(super) fn replication_factor(broker: &Broker) -> Result<i16, AdminError> {
    let view = broker.view();
    // While a replica moves, its group has one more.
    let replicas = view.iter().flat_map(|view| &view.topology.groups).map(|group| group.replicas.len()).min();
    let replicas = replicas.and_then(|replicas| i16::try_from(replicas).ok());
    replicas.ok_or_else(|| {
        AdminError::new(ErrorCode::RequestTimedOut, "this node has not reached the cluster yet")
    })
}

async fn describe(
    context: &RequestContext,
    resource_type: i8,
    name: &str,
    resource_count: usize,
) -> Result<Vec<SettingDescription>, AdminError> {
    check_count(resource_count)?;
    let broker = &context.broker;
    match resource_type {
        TOPIC_RESOURCE => {
            authorize(context, Right::Read, name)?;
            context.memory.reserve(SETTINGS_BYTES).await.map_err(service_partitions::Error::from)?;
            Ok(describe_topic(&broker.log.fresh_topic(name).await?.config))
        }
        // The empty name asks for the defaults that were set through `AlterConfigs`.
        BROKER_RESOURCE if name.is_empty() => Ok(Vec::new()),
        BROKER_RESOURCE if name == broker.id().to_string() => describe_broker(broker),
        BROKER_RESOURCE => Err(AdminError::new(
            ErrorCode::InvalidRequest,
            format!("this is broker {}, not {name}", broker.id()),
        )),
        other => Err(unsupported_resource(other)),
    }
}

fn describe_topic_setting(setting: TopicSetting) -> SettingDescription {
    let synonym = |value: &str, source| SettingSynonym {
        name: setting.name.to_owned(),
        value: value.to_owned(),
        source,
    };
    let overridden = setting.is_overridden.then(|| synonym(&setting.value, TOPIC_SOURCE));
    let synonyms: Vec<_> = overridden.into_iter().chain([synonym(setting.default, DEFAULT_SOURCE)]).collect();
    SettingDescription {
        name: setting.name.to_owned(),
        value: setting.value,
        is_default: !setting.is_overridden,
        source: synonyms[0].source,
        synonyms,
        value_type: setting.value_type as i8,
        documentation: Some(setting.doc.to_owned()),
        ..SettingDescription::default()
    }
}

fn describe_broker(broker: &Broker) -> Result<Vec<SettingDescription>, AdminError> {
    use SettingType::{Boolean, Int};
    let BooleanSetting(auto_create_topics) = broker.host.custom_setting(&AUTO_CREATE_TOPICS);
    let PartitionCount(default_partitions) = broker.host.custom_setting(&DEFAULT_PARTITIONS);
    let mut values = vec![
        ("auto.create.topics.enable", auto_create_topics.to_string(), Boolean),
        ("broker.id", broker.id().to_string(), Int),
        ("default.replication.factor", replication_factor(broker)?.to_string(), Int),
        ("delete.topic.enable", true.to_string(), Boolean),
        ("num.partitions", default_partitions.to_string(), Int),
        ("transaction.max.timeout.ms", TRANSACTION_TIMEOUT_MS_MAX.to_string(), Int),
        ("transactional.id.expiration.ms", IDLE_ID_TTL.as_millis().to_string(), Int),
    ];
    for setting in TopicConfig::default().describe() {
        let name = TOPIC_DEFAULTS.iter().find(|(_, of_topic)| *of_topic == setting.name);
        values.extend(name.map(|(name, _)| (*name, setting.value, setting.value_type)));
    }
    let describe = |(name, value, value_type): (&str, String, SettingType)| SettingDescription {
        synonyms: vec![SettingSynonym {
            name: name.to_owned(),
            value: value.clone(),
            source: STATIC_BROKER_SOURCE,
        }],
        name: name.to_owned(),
        value,
        read_only: true,
        source: STATIC_BROKER_SOURCE,
        value_type: value_type as i8,
        ..SettingDescription::default()
    };
    Ok(values.into_iter().map(describe).collect())
}
