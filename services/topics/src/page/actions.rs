//! The page's actions, each with its route and its equal command.

use super::navigation::{PATH, topic_url};
use crate::routes::{group_path, topic_path};
use serde_json::json;
use service_cli::escape::escape_line;
use service_host::html::{ActionForm, FormField, url_encode};
use service_host::{Caller, PermissionTarget, Right};
use service_partitions::{Topic, TopicConfig, TopicSetting};
use std::sync::LazyLock;

pub(super) fn create_topic(caller: &Caller) -> ActionForm {
    let policies = [("", "delete old records"), ("compact", "compact: keep each key's last record")];
    write_action(caller, "Create topic", "POST", "")
        .primary()
        .command(["flotilla", "topic", "create"])
        .field(
            FormField::text("name", "Name")
                .hint("Letters, digits, dots, underscores and dashes.")
                .required()
                .in_json("/name")
                .argument(),
        )
        .field(partitions_field(1).hint("1 to 500. Records are ordered within a partition."))
        .field(
            FormField::text("retention", "Retention in ms")
                .hint("By default 604800000, a week; -1 for no limit.")
                .in_json("/config/retention.ms")
                .flag("retention.ms="),
        )
        .field(
            FormField::select("policy", "Cleanup policy", policies)
                .in_json("/config/cleanup.policy")
                .flag("cleanup.policy="),
        )
        .then_open(format!("{PATH}?topic={{name}}"))
}

pub(super) fn produce(caller: &Caller, topic: &Topic) -> ActionForm {
    let key = FormField::text("key", "Key")
        .hint("Records with the same key go to the same partition.")
        .in_query()
        .flag("--key=");
    write_action(caller, "Produce", "POST", &format!("{}/records", topic_path(&topic.name)))
        .title(format!("Produce a record to {}", topic.name))
        .primary()
        .command(["flotilla", "topic", "produce", &topic.name])
        .field(if topic.config.compacts() { key.required() } else { key })
        .field(
            FormField::text("partition", "Partition")
                .hint("Optional; overrides the key's partition.")
                .number()
                .in_query()
                .flag("--partition"),
        )
        .field(FormField::textarea("value", "Value").required().in_body().flag("--"))
}

pub(super) fn delete_topic(caller: &Caller, topic: &Topic) -> ActionForm {
    write_action(caller, "Delete topic", "DELETE", &topic_path(&topic.name))
        .title(format!("Delete the topic {}", topic.name))
        .destructive("All its records and its groups' offsets are deleted. This cannot be undone.")
        .command(["flotilla", "topic", "delete", &topic.name, "--yes"])
        .then_open(PATH)
}

pub(super) fn add_partitions(caller: &Caller, topic: &Topic) -> ActionForm {
    write_action(caller, "Add partitions", "PATCH", &topic_path(&topic.name))
        .title(format!("Add partitions to {}", topic.name))
        .destructive("Keys then select other partitions than before. Partitions cannot be removed.")
        .command(["flotilla", "topic", "config", &topic.name])
        .field(partitions_field(topic.partitions + 1).hint("The new total, at most 500."))
}

pub(super) fn edit_setting(caller: &Caller, topic: &Topic, setting: &TopicSetting) -> ActionForm {
    let value = FormField::text("value", "Value")
        .value(&setting.value)
        .hint(format!("The default is {}.", setting.default));
    write_action(caller, "Change", "PATCH", &topic_path(&topic.name))
        .title(format!("Change {} of {}", setting.name, topic.name))
        .description(setting.doc)
        .command(["flotilla", "topic", "config", &topic.name])
        .field(
            value.required().in_json(&format!("/config/{}", setting.name)).flag(setting_flag(setting.name)),
        )
}

pub(super) fn reset_offsets(caller: &Caller, topic: &Topic, group: &str) -> ActionForm {
    let hint = "start, end, an offset, time:UNIX_MS, or offsets by partition as in 0:42,1:7";
    write_action(caller, "Reset offsets", "POST", &format!("{}/reset", group_path(&topic.name, group)))
        .title(format!("Reset the offsets of {} in {}", escape_line(group), topic.name))
        .destructive("The group skips records or reads them again. Stop its consumers first, or their next commit undoes the reset.")
        .command(["flotilla", "topic", "group", "reset", &topic.name, group])
        .json(json!({"topic_id": topic.id}))
        .field(FormField::text("to", "Position").value("start").hint(hint).required().in_json("/to").flag("--to"))
        .preview(format!("{}&view=reset&group={}&to={{to}}", topic_url(&topic.name), url_encode(group)))
}

pub(super) fn delete_group(caller: &Caller, topic: &Topic, group: &str) -> ActionForm {
    write_action(caller, "Delete group", "DELETE", &group_path(&topic.name, group))
        .title(format!("Delete the group {} from {}", escape_line(group), topic.name))
        .destructive("Its offsets in this topic are deleted, so its consumers start as a new group would.")
        .command(["flotilla", "topic", "group", "delete", &topic.name, group])
}

/// A token's scope is the same for reading and writing, so the role decides for every topic that the page shows.
fn write_action(caller: &Caller, label: &str, method: &'static str, path: &str) -> ActionForm {
    ActionForm::new(label, method, format!("/v1/topics{path}")).requires(
        caller,
        Right::Write,
        PermissionTarget::Service("topics"),
    )
}

fn partitions_field(count: u32) -> FormField {
    FormField::text("partitions", "Partitions")
        .value(count.to_string())
        .required()
        .number()
        .in_json("/partitions")
        .flag("--partitions")
}

/// `NAME=`, which a field needs as a static string.
fn setting_flag(name: &str) -> &'static str {
    static FLAGS: LazyLock<Vec<String>> = LazyLock::new(|| {
        TopicConfig::default().describe().iter().map(|setting| format!("{}=", setting.name)).collect()
    });
    FLAGS.iter().find(|flag| flag.strip_suffix('=') == Some(name)).expect("all topics have the same settings")
}
