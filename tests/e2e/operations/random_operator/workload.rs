//! The applications: a writer of keys, and for each topic a producer and a consumer group.

use super::plan::TOPICS;
use crate::support::Api;
use agreements::Ledger;
use client::Client;
use serde_json::json;
use std::convert::Infallible;
use std::time::Duration;
use tests::Cluster;
use tokio::time::sleep;

const WRITE_INTERVAL: Duration = Duration::from_millis(300);

struct Topic {
    name: String,
    keeps_records: bool,
    /// All that its consumer group has received.
    consumed: String,
}

impl Topic {
    /// Its partition's place in the ledger. As a key, that would be in the partition's shard.
    fn place(&self) -> String {
        format!("{}/0", self.name)
    }

    /// Returns all records. The group receives those from its offset on, and commits.
    async fn read(&mut self, api: &Api) -> String {
        let group = format!("/v1/topics/{0}/groups/{0}-readers", self.name);
        let offsets = api.retry(&format!("GET {group}"), "").await.json();
        let committed = offsets["offsets"][0]["offset"].as_u64().unwrap_or(0);
        let (mut content, mut from, mut end) = (String::new(), "start".to_owned(), 0);
        loop {
            let page =
                api.retry(&format!("GET /v1/topics/{}/records?from={from}", self.name), "").await.json();
            let Some(records) = page["records"].as_array().filter(|records| !records.is_empty()) else {
                break;
            };
            for record in records {
                let value = record["value"].as_str().expect("text");
                end = record["offset"].as_u64().expect("an offset") + 1;
                content.push_str(value);
                if end > committed {
                    self.consumed.push_str(value);
                }
            }
            page["next"].as_str().expect("a position").clone_into(&mut from);
        }
        if end > committed {
            api.retry(&format!("PUT {group}"), json!({"next": format!("0:{end}")})).await;
        }
        content
    }
}

pub struct Workload {
    pub ledger: Ledger,
    topics: [Topic; TOPICS],
}

impl Workload {
    /// The topics' names, and so their shards, depend on the `seed`.
    pub async fn create(api: &Api, seed: u64) -> Self {
        let topics: [Topic; TOPICS] = std::array::from_fn(|number| Topic {
            name: format!("topic-{seed}-{number}"),
            keeps_records: true,
            consumed: String::new(),
        });
        for topic in &topics {
            api.retry("POST /v1/topics", json!({"name": topic.name, "partitions": 1})).await;
        }
        Self { ledger: Ledger::default(), topics }
    }

    /// The names of the topics that keep their records.
    pub fn lasting_topics(&self) -> impl Iterator<Item = &str> {
        self.topics.iter().filter(|topic| topic.keeps_records).map(|topic| topic.name.as_str())
    }

    /// A short retention is a loss that the operator asks for.
    pub async fn set_retention(&mut self, api: &Api, keeps_records: [bool; TOPICS]) {
        for (topic, keeps_records) in self.topics.iter_mut().zip(keeps_records) {
            topic.keeps_records = keeps_records;
            self.ledger.excuse(0, |place| !keeps_records && place == topic.place());
        }
        self.apply_retention(api).await;
    }

    /// Gives the topics the retention that they should have, as after a backup has brought back another.
    pub async fn apply_retention(&self, api: &Api) {
        for topic in &self.topics {
            let retention_ms = if topic.keeps_records { "-1" } else { "1" };
            api.retry(
                &format!("PATCH /v1/topics/{}?confirm=true", topic.name),
                json!({"config": {"retention.ms": retention_ms}}),
            )
            .await;
        }
    }

    /// Writes some rounds through the node at `address`. Any write may fail.
    pub async fn write(&mut self, address: &str, rounds: usize) {
        let Ok(client) = Client::connect(vec![address.to_owned()]).await else { return };
        let api = Api::new(address);
        for _ in 0..rounds {
            self.ledger.write_keys(&client).await;
            for topic in self.topics.iter().filter(|topic| topic.keeps_records) {
                let line = format!("POST /v1/topics/{}/records", topic.name);
                let produce = async |item: String| {
                    api.try_send(&line, item).await.is_some_and(|reply| reply.is_success())
                };
                self.ledger.write(&topic.place(), produce).await;
            }
            sleep(WRITE_INTERVAL).await;
        }
    }

    /// Writes until `work` has ended.
    pub async fn write_during(&mut self, address: &str, work: impl Future<Output = ()>) {
        tokio::select! {
            () = Box::pin(work) => {}
            never = Box::pin(self.write_forever(address)) => match never {},
        }
    }

    /// Checks that every item is there, and that the consumer groups receive every record.
    pub async fn check(&mut self, cluster: &Cluster, api: &Api) -> Result<(), String> {
        let mut contents = Ledger::read_keys(&cluster.connect().await).await?;
        for topic in self.topics.iter_mut().filter(|topic| topic.keeps_records) {
            contents.insert(topic.place(), topic.read(api).await);
        }
        self.ledger.compare(&contents)?;
        contents.extend(self.topics.iter().map(|topic| (topic.place(), topic.consumed.clone())));
        self.ledger.compare(&contents).map_err(|what| format!("a consumer group has skipped records: {what}"))
    }

    async fn write_forever(&mut self, address: &str) -> Infallible {
        loop {
            self.write(address, usize::MAX).await;
            sleep(WRITE_INTERVAL).await;
        }
    }
}
