//! Tests a rule's receivers with an alert that fires and resolves.

use crate::alert::{Alert, AlertCause, AlertEvent, ResolveReason};
use crate::delivery::{append_to_topic, post_to_webhook};
use crate::outbox::Notification;
use crate::rule::{Destination, Rule};
use crate::rule_state::RuleState;
use client::ClusterTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_host::Host;
use std::time::Duration;

/// A test's two requests must end before the request that asked for them times out.
const TEST_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Serialize, Deserialize, JsonSchema)]
#[allow(missing_docs, reason = "its comments are the text of the OpenAPI document")]
pub struct TestReport {
    pub destinations: Vec<DestinationResult>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[allow(missing_docs, reason = "its comments are the text of the OpenAPI document")]
pub struct DestinationResult {
    /// As in `topic alerts`.
    pub destination: String,
    /// Null if the destination took the notifications.
    pub error: Option<String>,
}

/// Sends at once and only once, past the outboxes, so that the response can say what happened.
pub async fn send_test_alert(host: &Host, name: &str, rule: &Rule) -> Result<TestReport, client::Error> {
    let notifications = test_notifications(name, rule, host.cluster_time().await?);
    let mut destinations = Vec::new();
    for destination in rule.destinations() {
        let error = send_directly(host, &destination, &notifications).await.err();
        destinations.push(DestinationResult { destination: destination.to_string(), error });
    }
    Ok(TestReport { destinations })
}

/// An alert that fires and resolves, so that it leaves no incident open. No rule can have its name.
fn test_notifications(name: &str, rule: &Rule, time: ClusterTime) -> Vec<Notification> {
    let (name, summary) = (format!("{name}:test"), "This is a test of the rule's notifications".to_owned());
    let mut state = RuleState::new(Rule { summary, ..rule.clone() }, 0, 0);
    let alert = Alert::firing(AlertCause::Matched, Some(1.0), time);
    let to_notifications = |resolved: Option<ResolveReason>| {
        let event = AlertEvent {
            labels: [("__name__".to_owned(), "test".to_owned())].into(),
            alert: alert.clone(),
            resolved,
            annotations: None,
        };
        let mut notifications = Notification::from_events(&name, &mut state, &[event], time);
        notifications[0].is_rule_firing = resolved.is_none();
        notifications
    };
    [None, Some(ResolveReason::Recovered)].into_iter().flat_map(to_notifications).collect()
}

async fn send_directly(
    host: &Host,
    destination: &Destination,
    notifications: &[Notification],
) -> Result<(), String> {
    for notification in notifications {
        match destination {
            Destination::Webhook(url) => {
                post_to_webhook(host, url, (notification, 0), TEST_TIMEOUT)
                    .await
                    .map_err(|error| error.message)?;
            }
            Destination::Topic(topic) => {
                let appended =
                    append_to_topic(host, topic, (notification, 0), |transaction| transaction).await;
                appended.map_err(|error| error.to_string())?;
            }
        }
    }
    Ok(())
}
