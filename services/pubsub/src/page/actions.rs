//! The tab's actions, each with its route and its equal command.

use serde_json::json;
use service_host::html::{ActionForm, FormField, url_encode};
use service_host::{Caller, PermissionTarget, Right};

pub(super) fn publish(caller: &Caller) -> ActionForm {
    write_action(caller, "Publish", "POST", "topics/{topic}")
        .title("Publish a message")
        .description("In the response, heard counts the live subscribers that received it.")
        .primary()
        .command(["flotilla", "pub"])
        .field(
            FormField::text("topic", "Topic")
                .hint("Words separated by dots, such as orders.new.")
                .required()
                .argument(),
        )
        .field(FormField::checkbox("keep", "Retain for later subscribers").in_query().flag("--retain"))
        .field(FormField::textarea("message", "Message").required().in_body().flag("--"))
        .show_result("")
}

pub(super) fn set_retention(caller: &Caller) -> ActionForm {
    write_action(caller, "Set retention", "PUT", "settings/{topic}")
        .description("Makes a topic persistent, and replaces its earlier setting. Messages beyond a limit are deleted within seconds.")
        .command(["flotilla", "pubsub", "create", "--replace"])
        .json(json!({}))
        .field(FormField::text("topic", "Topic or pattern").hint("Such as bills or orders.*").required().argument())
        .field(FormField::text("count", "Maximum messages").number().in_json("/count_max").flag("--max-messages"))
        .field(FormField::text("bytes", "Maximum size").hint("Such as 100MiB.").bytes().in_json("/bytes_max").flag("--max-bytes"))
        .field(FormField::text("age", "Maximum age").hint("Such as 7d.").duration_ms().in_json("/age_ms_max").flag("--max-age"))
        .field(FormField::text("ack", "Ack timeout").hint("By default 30s.").duration_ms().in_json("/ack_timeout_ms").flag("--ack-timeout"))
}

pub(super) fn delete_setting(caller: &Caller, name: &str) -> ActionForm {
    write_action(caller, "Delete", "DELETE", &format!("settings/{}", url_encode(name)))
        .title(format!("Delete the retention setting of {name}"))
        .destructive("Topics that only this setting makes persistent become live, so new messages are not stored. Stored ones stay.")
        .command(["flotilla", "pubsub", "delete", name])
}

fn write_action(caller: &Caller, label: &str, method: &'static str, path: &str) -> ActionForm {
    ActionForm::new(label, method, format!("/v1/pubsub/{path}")).requires(
        caller,
        Right::Write,
        PermissionTarget::Service("pubsub"),
    )
}
