//! The buttons of the Alerts page.

use super::links::PATH;
use super::preview::PREVIEW_URL;
use service_host::html::{ActionForm, FormField, url_encode};
use service_host::{Caller, PermissionTarget, Right};
use service_metrics_alerts::Rule;

pub(super) fn create_rule(caller: &Caller) -> ActionForm {
    let name =
        FormField::text("name", "Name").required().hint("Letters, digits, dots, underscores and dashes.");
    let action = ActionForm::new("Create rule", "PUT", "/v1/metrics/rules/{name}?if_revision=0")
        .title("Create an alert rule")
        .field(name.argument())
        .then_open("/alerts/{name}");
    with_rule_fields(for_admin(action, caller, &["create", "--if-revision", "0"]), &Rule::default())
}

pub(super) fn edit_rule(name: &str, rule: &Rule, revision: u64, caller: &Caller) -> ActionForm {
    let action = ActionForm::new("Edit", "PUT", format!("{}?if_revision={revision}", rule_path(name)))
        .title(format!("Edit the rule {name}"))
        .description("A change resolves the rule's alerts. Those that still apply fire again.");
    with_rule_fields(
        for_admin(action, caller, &["create", "--if-revision", &revision.to_string(), name]),
        rule,
    )
}

pub(super) fn send_test(name: &str, caller: &Caller) -> ActionForm {
    let action = ActionForm::new("Send test", "POST", format!("{}/test", rule_path(name)))
        .title(format!("Test the receivers of {name}"))
        .description("Each receiver gets a test alert and its resolution. The result has an error for each that fails.")
        .show_result("/destinations");
    for_admin(action, caller, &["test", name])
}

pub(super) fn delete_rule(name: &str, caller: &Caller) -> ActionForm {
    let action = ActionForm::new("Delete", "DELETE", rule_path(name))
        .title(format!("Delete the rule {name}"))
        .destructive("Its receivers are told that its alerts are resolved.")
        .then_open(PATH);
    for_admin(action, caller, &["delete", name])
}

pub(super) fn delete_file(name: &str, caller: &Caller) -> ActionForm {
    ActionForm::new("Delete file", "DELETE", format!("/v1/metrics/rule-files/{}", url_encode(name)))
        .title(format!("Delete the rule file {name}"))
        .destructive("All its rules stop, and their alerts resolve. To change a rule, edit the file and import it again.")
        .then_open(PATH)
        .requires(caller, Right::Admin, PermissionTarget::Service("metrics"))
        .command(["flotilla", "metrics", "rule-file", "delete", "--", name])
}

/// `words` follow `flotilla metrics alert`.
fn for_admin(action: ActionForm, caller: &Caller, words: &[&str]) -> ActionForm {
    let command = ["flotilla", "metrics", "alert"].into_iter().chain(words.iter().copied());
    action.requires(caller, Right::Admin, PermissionTarget::Service("metrics")).command(command)
}

fn with_rule_fields(action: ActionForm, rule: &Rule) -> ActionForm {
    let query =
        FormField::textarea("query", "Query").required().value(&rule.query).in_json("/query").argument();
    let labels = FormField::textarea("labels", "Labels").pairs().value(rule.label_pairs().join("\n"));
    let summary =
        FormField::textarea("summary", "Summary").value(&rule.summary).in_json("/summary").flag("--summary=");
    let webhook_hint = match rule.webhook {
        Some(_) => "The path is hidden. Leave the field unchanged to keep it.",
        None => "Receives Alertmanager's JSON.",
    };
    let fields = [
        query.hint("Without a minimum, maximum or absence, every series that it returns is an alert."),
        FormField::select(
            "language",
            "Language",
            [("promql", "PromQL, over metrics"), ("logql", "LogQL, over logs")],
        )
        .value(if rule.language.is_default() { "promql" } else { "logql" })
        .in_json("/language")
        .flag("--language"),
        optional_field("min", "Minimum", rule.min).decimal().flag("--min"),
        optional_field("max", "Maximum", rule.max).decimal().flag("--max"),
        optional_field("for", "For", rule.pending_for)
            .flag("--for")
            .hint("How long an alert is pending before it fires, such as 5m."),
        optional_field("absent_for", "Absent for", rule.absent_for)
            .flag("--absent-for")
            .hint("Alerts when a series is silent this long."),
        optional_field("interval", "Evaluation interval", rule.interval)
            .flag("--interval")
            .hint("By default 15s."),
        optional_field("repeat", "Repeat interval", rule.repeat)
            .flag("--repeat")
            .hint("By default, an alert notifies once."),
        optional_field("webhook", "Webhook", rule.webhook.as_ref()).flag("--webhook").hint(webhook_hint),
        optional_field("topic", "Topic", rule.topic.as_ref()).flag("--topic"),
        labels.in_json("/labels").flag("--label").hint("One NAME=VALUE per line, such as severity=warning."),
        summary.hint("May contain {{ $value }} and {{ $labels.NAME }}."),
    ];
    fields.into_iter().fold(action.primary().preview(PREVIEW_URL), ActionForm::field)
}

/// `name` is a field of the rule's JSON.
fn optional_field(name: &'static str, label: &'static str, value: Option<impl ToString>) -> FormField {
    let value = value.map(|value| value.to_string()).unwrap_or_default();
    FormField::text(name, label).value(value).in_json(&format!("/{name}"))
}

fn rule_path(name: &str) -> String {
    format!("/v1/metrics/rules/{}", url_encode(name))
}
