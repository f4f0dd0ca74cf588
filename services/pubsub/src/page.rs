//! Topics in the console.

use crate::overview::{TopicSummary, TopicsOverview};
use maud::html;
use serde_json::json;
use service_host::html::render_table;
use service_host::{ConsolePageRequest, Failure, Host, Markup};

/// `/pubsub` in the console.
pub(crate) async fn render_topics_page(host: Host, request: ConsolePageRequest) -> Result<Markup, Failure> {
    let TopicsOverview { kept, settings } =
        TopicsOverview::fetch(host.client()).await?.visible_to(&request.caller);
    Ok(html! {
        @if settings.is_empty() && kept.iter().all(|kept| kept.partitions.is_none()) {
            p.soft { "All topics are live. " code { "PUT /v1/pubsub/settings/{topic}" } " makes a topic persistent." }
        }
        @if !kept.is_empty() {
            (render_table("Persistent topics", &["topic", "messages", "bytes"], html! {
                @for TopicSummary { topic, messages, bytes, .. } in &kept {
                    tr { td { (topic) } td { (messages) } td { @if let Some(bytes) = bytes { (bytes) } } }
                }
            }))
        }
        @if !settings.is_empty() {
            h2 { "Retention settings" }
            ul { @for (name, setting) in &settings { li { code { (name) } " " (json!(setting)) } } }
        }
    })
}
