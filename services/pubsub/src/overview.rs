//! The response to `GET /v1/pubsub`, which the console and the command line also read.

use crate::setting::{Setting, applicable};
use client::Client;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_host::Failure;
use service_recipes::look_anywhere;
use std::collections::BTreeMap;

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Overview {
    pub(crate) kept: Vec<TopicSummary>,
    pub(crate) settings: BTreeMap<String, Setting>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct TopicSummary {
    pub(crate) topic: String,
    pub(crate) messages: u64,
    /// Null if the topic does not count them.
    pub(crate) bytes: Option<u64>,
}

impl Overview {
    pub(crate) async fn fetch(client: &Client) -> Result<Self, Failure> {
        Ok(serde_json::from_slice(&look_anywhere(client, "/v1/pubsub").await?)?)
    }

    /// The setting that applies to a topic, with its name.
    pub(crate) fn setting_of(&self, topic: &str) -> Option<(&String, &Setting)> {
        applicable(&self.settings, topic)
    }
}
