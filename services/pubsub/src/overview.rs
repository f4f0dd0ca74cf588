//! The answer to `GET /v1/pubsub`, as the console and the command line read it.

use crate::setting::{Setting, applicable};
use client::Client;
use serde::Deserialize;
use service_host::Failure;
use service_recipes::look_anywhere;
use std::collections::BTreeMap;

/// See the module.
#[derive(Debug, Deserialize)]
pub(crate) struct Overview {
    pub(crate) kept: Vec<TopicSummary>,
    pub(crate) settings: BTreeMap<String, Setting>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct TopicSummary {
    pub(crate) topic: String,
    pub(crate) messages: u64,
    /// `None` where they are not counted.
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
