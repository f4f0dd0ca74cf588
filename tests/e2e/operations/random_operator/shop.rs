//! Datasets of every kind, which the operator damages and puts back. Each has a neighbour with a similar name.

use super::site::{Site, list};
use crate::support::{RedisConnection, RunExt, until};
use client::tree::KeyRange;
use client::{Client, Range};
use serde_json::json;
use std::collections::BTreeMap;

/// Values by `KIND/DATASET/NAME`. A topic's records are named by their position.
pub type Contents = BTreeMap<String, String>;

/// For each kind: the shop's dataset, its neighbour, and the one that `--as` creates.
const DATASETS: [(&str, [&str; 3]); 5] = [
    ("space", ["app.shop", "app.shop-x", "app.copy"]),
    ("redis-db", ["1", "10", "2"]),
    ("tree", ["shop", "shop-x", "copy"]),
    ("bucket", ["shop", "shop-x", "copy"]),
    ("topic", ["shop.orders", "shop-x.orders", "copy.orders"]),
];

/// A file of this size is stored in a chunk.
const LARGE_VALUE_BYTES: usize = 5_000;

pub struct Shop<'a> {
    site: &'a Site,
    client: Client,
}

impl<'a> Shop<'a> {
    pub async fn connect(site: &'a Site) -> Self {
        Self { site, client: site.cluster.connect().await }
    }

    /// Returns the revision of the shop's tree.
    pub async fn create(&self) -> u64 {
        for (kind, dataset) in original_datasets() {
            match kind {
                "space" => self.site.complete(&format!("space create {dataset}")).await,
                "tree" => self.site.complete(&format!("tree set {dataset} --retention 1h")).await,
                "topic" => self.create_topic(dataset).await,
                _ => {}
            }
            for (name, width) in [("a/1", LARGE_VALUE_BYTES), ("a/2", 20), ("b/1", 20)] {
                self.put(kind, dataset, name, &format!("{name}-of-{dataset:.<width$}")).await;
            }
        }
        self.client.tree("shop").expect("a name").state().await.expect("the tree is read").revision
    }

    /// Deletes, changes and adds items in all datasets, so that a restore that reaches too far shows.
    pub async fn damage(&self, tag: u64) {
        for (kind, dataset) in original_datasets() {
            self.delete(kind, dataset, "a/1").await;
            for name in ["a/2", "b/1", &format!("a/later-{tag}")] {
                self.put(kind, dataset, name, &format!("wrong-{tag}")).await;
            }
        }
    }

    pub async fn read(&self) -> Contents {
        let mut contents = Contents::new();
        for (kind, datasets) in DATASETS {
            for dataset in datasets {
                let items = match kind {
                    "redis-db" => self.read_database(dataset).await,
                    "bucket" => self.read_bucket(dataset).await,
                    "topic" => self.read_topic(dataset).await,
                    _ => self.read_keys(kind, dataset).await,
                };
                contents.extend(
                    items.into_iter().map(|(name, value)| (format!("{kind}/{dataset}/{name}"), value)),
                );
            }
        }
        contents
    }

    async fn put(&self, kind: &str, dataset: &str, name: &str, value: &str) {
        let api = self.site.api();
        match kind {
            "space" => {
                self.client.space(dataset).put(name, value).await.expect("the key is written");
            }
            "tree" => {
                self.client
                    .tree(dataset)
                    .expect("a name")
                    .put(name, value)
                    .await
                    .expect("the key is written");
            }
            "redis-db" => {
                assert_eq!(self.select(dataset).await.call(&format!("SET {name} {value}")).await, "+OK")
            }
            "bucket" => drop(api.retry(&format!("PUT /v1/files/{dataset}/{name}"), value).await),
            _ => drop(api.retry(&format!("POST /v1/topics/{dataset}/records"), value).await),
        }
    }

    /// A topic loses all its records.
    async fn delete(&self, kind: &str, dataset: &str, name: &str) {
        let api = self.site.api();
        match kind {
            "space" => {
                self.client
                    .space(dataset)
                    .transaction()
                    .delete(name)
                    .commit()
                    .await
                    .expect("the key is deleted");
            }
            "tree" => {
                let tree = self.client.tree(dataset).expect("a name");
                tree.delete(KeyRange::Key(name.as_bytes())).await.expect("the key is deleted");
            }
            "redis-db" => {
                self.select(dataset).await.integer(&format!("DEL {name}")).await;
            }
            "bucket" => {
                let reply = api.send(&format!("DELETE /v1/files/{dataset}/{name}"), "").await;
                assert!(reply.is_success() || reply.status == 404, "{reply:?}");
            }
            _ => {
                api.retry(&format!("DELETE /v1/topics/{dataset}"), "").await;
                self.create_topic(dataset).await;
            }
        }
    }

    async fn create_topic(&self, name: &str) {
        self.site.api().retry("POST /v1/topics", json!({"name": name, "partitions": 1})).await;
    }

    async fn select(&self, database: &str) -> RedisConnection {
        let mut redis = RedisConnection::open(self.site.redis_address()).await;
        assert_eq!(redis.call(&format!("SELECT {database}")).await, "+OK");
        redis
    }

    /// Those of a space or a tree. Only a missing one may be unreadable.
    async fn read_keys(&self, kind: &str, dataset: &str) -> Vec<(String, String)> {
        let pair =
            |key: &[u8], value: &[u8]| (key.escape_ascii().to_string(), value.escape_ascii().to_string());
        let error = if kind == "space" {
            match self.client.space(dataset).scan(Range::default()).collect(usize::MAX).await {
                Ok(records) => return records.iter().map(|it| pair(&it.key, &it.value)).collect(),
                Err(error) => error.to_string(),
            }
        } else {
            match self.client.tree(dataset).expect("a name").range(KeyRange::ALL, Default::default()).await {
                Ok(found) => return found.entries.iter().map(|it| pair(&it.key, &it.value)).collect(),
                Err(error) => error.to_string(),
            }
        };
        until(&format!("the unreadable {kind} {dataset} is not listed: {error}"), async || {
            !self.site.run(&format!("{kind} list")).await.expect(0, &[]).text().contains(dataset)
        })
        .await;
        Vec::new()
    }

    async fn read_database(&self, database: &str) -> Vec<(String, String)> {
        let (mut redis, mut items) = (self.select(database).await, Vec::new());
        for key in redis.call("KEYS *").await.split_whitespace() {
            items.push((key.to_owned(), redis.call(&format!("GET {key}")).await));
        }
        items
    }

    async fn read_bucket(&self, bucket: &str) -> Vec<(String, String)> {
        let (api, mut items) = (self.site.api(), Vec::new());
        let listing = api.get(&format!("/v1/files/{bucket}")).await;
        if listing.status != 404 {
            for file in list(&listing.expect(200).json()["files"]) {
                let path = file["path"].as_str().expect("a path");
                let value = api.retry(&format!("GET /v1/files/{path}"), "").await.text();
                items.push((path[bucket.len() + 1..].to_owned(), value));
            }
        }
        items
    }

    async fn read_topic(&self, topic: &str) -> Vec<(String, String)> {
        let reply = self.site.api().get(&format!("/v1/topics/{topic}/lines")).await;
        let lines = if reply.status == 404 { String::new() } else { reply.expect(200).text() };
        lines.lines().enumerate().map(|(position, line)| (position.to_string(), line.to_owned())).collect()
    }
}

fn original_datasets() -> impl Iterator<Item = (&'static str, &'static str)> {
    DATASETS.into_iter().flat_map(|(kind, [own, neighbour, _])| [(kind, own), (kind, neighbour)])
}
