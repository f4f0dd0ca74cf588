//! Stores data in each service, and lists the requests that read the most of it.

use super::reader::{HeavyReader, ReadRequest};
use crate::support::kafka::{RawClient, fetch_request, gzip_batch};
use crate::support::{
    Api, ClusterExt, Connection, MIB, NodeExt, Payload, RedisConnection, content, put_file, until,
};
use serde_json::json;
use std::sync::Arc;
use tests::{Cluster, rounds};

/// More than the kernel buffers for a connection, so that the node must hold the rest.
const RESPONSE_BYTES: usize = 8 * MIB;

/// A size that every service takes in one piece.
const ITEM_BYTES: usize = 256 << 10;
const ITEMS: usize = RESPONSE_BYTES / ITEM_BYTES;

pub struct Workloads {
    pub readers: Vec<HeavyReader>,
    api: Api,
    now_ms: i64,
    /// Addresses, and what to send there for a stream that never ends.
    subscriptions: Vec<(String, String)>,
}

impl Workloads {
    /// Starts the cluster's only node with all services that serve bulk data, and fills them.
    pub async fn start(cluster: &mut Cluster) -> Self {
        let node = cluster.node(1);
        let [s3, web, balancer, kafka, redis, consul, pubsub] =
            ["s3", "web", "balancer", "kafka", "redis", "consul", "pubsub"]
                .map(|service| node.enable(service));
        node.start_and_wait().await;
        let now_ms = node.api().get("/v1/status").await.json()["clock_ms"].as_i64().expect("a time");
        let http = node.http().to_owned();
        let stream = |path| {
            (
                http.clone(),
                format!("GET {path} HTTP/1.1\r\nhost: {http}\r\naccept: text/event-stream\r\n\r\n"),
            )
        };
        let subscriptions = vec![
            stream("/v1/watch?key=probe&values"),
            stream("/v1/pubsub/events?topic=live"),
            stream("/v1/pubsub/events?topic=plain&from=1"),
            stream("/v1/topics/plain/events"),
            (pubsub, "SUB live\n".to_owned()),
            (redis.clone(), "SUBSCRIBE live\r\n".to_owned()),
        ];
        let mut workloads = Self { readers: Vec::new(), api: node.api(), now_ms, subscriptions };
        workloads.add_metrics().await;
        workloads.add_logs().await;
        workloads.add_keys(&Api::new(&consul)).await;
        workloads.add_files(cluster, [s3, web, balancer].map(|address| Api::new(&address))).await;
        workloads.add_topics(kafka).await;
        workloads.add_redis(&redis).await;
        workloads.add_get("lab run", "/v1/lab/raft?nodes=5", 1);
        workloads
    }

    /// Opens `count` subscriptions of each kind, and never reads them.
    pub async fn subscribe_and_stall(&self, count: usize) -> Vec<Connection> {
        let mut connections = Vec::new();
        for (address, request) in (0..count).flat_map(|_| &self.subscriptions) {
            let mut connection = Connection::open(address).await;
            connection.write(request).await;
            connections.push(connection);
        }
        connections
    }

    /// Sends the subscribers a message.
    pub async fn publish(&self) {
        self.store("POST /v1/pubsub/topics/live", &"m".repeat(ITEM_BYTES)).await;
    }

    async fn add_metrics(&mut self) {
        let (series, samples, end) = (rounds(400, 20), 10_000, self.now_ms / 1_000);
        let start = end - samples * 15;
        let lines =
            String::from_iter((0..samples).map(|at| format!("cpu{{i=\"@\"}} {at} {}000\n", start + at * 15)));
        for index in 0..series {
            self.store("POST /v1/metrics/import", &lines.replace('@', &index.to_string())).await;
        }
        let range = format!("/v1/metrics/api/v1/query_range?start={start}&end={end}");
        self.add_get("dashboard panel", &format!("{range}&step=300&query=sum(rate(cpu[5m]))"), 5_000);
        self.add_get("range query", &format!("{range}&step={}&query=cpu", rounds(60, 15)), 3 * MIB);
        let subquery = format!("quantile_over_time(0.5,vector(1)[{}m:1ms])", rounds(30, 5));
        self.add_get("subquery", &format!("/v1/metrics/api/v1/query?query={subquery}"), 80);
    }

    async fn add_logs(&mut self) {
        let lines = format!("{}\n", "x".repeat(8 << 10)).repeat(ITEM_BYTES >> 13);
        for _ in 0..ITEMS {
            self.store("POST /v1/logs", &lines).await;
        }
        self.add_get("log export", "/v1/logs/export", RESPONSE_BYTES);
        self.add_get("log search", "/v1/logs?limit=1000", 8 << 10);
    }

    async fn add_keys(&mut self, consul: &Api) {
        let value = "v".repeat(ITEM_BYTES);
        for index in 0..ITEMS {
            self.store(&format!("PUT /v1/kv/big/{index}"), &value).await;
            consul.retry(&format!("PUT /v1/kv/big/{index}"), &value).await;
        }
        let gets =
            Vec::from_iter((1..ITEMS).map(|index| json!({"op": "get", "key": format!("big/{index}")})));
        let batch = json!({"operations": gets}).attach(self.api.request("POST /v1/batch?timeout=50000"));
        self.add_http("batch of gets", batch, RESPONSE_BYTES - ITEM_BYTES);
        self.add_get("key listing", "/v1/kv?prefix=big/&limit=1000", ITEM_BYTES);
        self.add_http("consul recurse", consul.request("GET /v1/kv/big/?recurse"), RESPONSE_BYTES);
    }

    async fn add_files(&mut self, cluster: &Cluster, [s3, web, balancer]: [Api; 3]) {
        let (path, bytes) = ("/v1/files/photos/site/big.bin", 2 * RESPONSE_BYTES);
        put_file(&self.api, "site/big.bin", &content(1, bytes)).await;
        cluster.flotilla(0, "web publish files://photos/site").await;
        let node: std::net::SocketAddr = cluster.seeds()[0].parse().expect("an address");
        self.api
            .call("PUT /v1/registry/api/1", json!({"address": node.ip(), "port": node.port(), "ttl_ms": 0}))
            .await;
        self.api
            .call(
                "PUT /v1/balancer",
                json!({"routes": [{"pool": "api"}], "pools": {"api": {"service": "api"}}}),
            )
            .await;
        self.add_get("file download", path, bytes);
        for (name, api, path) in [
            ("s3 download", s3, "/photos/site/big.bin"),
            ("web download", web, "/big.bin"),
            ("balancer", balancer, path),
        ] {
            until(name, async || api.send(&format!("HEAD {path}"), "").await.is_success()).await;
            self.add_http(name, api.request(&format!("GET {path}")), bytes);
        }
    }

    async fn add_topics(&mut self, address: String) {
        let (mut kafka, value) = (RawClient::connect(&address).await, "r".repeat(ITEM_BYTES));
        for name in ["plain", "packed"] {
            self.api.call("POST /v1/topics", json!({"name": name})).await;
        }
        for _ in 0..ITEMS {
            self.store("POST /v1/topics/plain/records", &value).await;
        }
        let batch = gzip_batch(value.as_bytes(), 60 * MIB / ITEM_BYTES, self.now_ms);
        assert_eq!(kafka.produce("packed", &batch).await, (0, 0));
        self.add_get("topic download", "/v1/topics/plain/lines", RESPONSE_BYTES);
        self.add_get("compressed batch", "/v1/topics/packed/records?limit=1", ITEM_BYTES);
        let frame = fetch_request("plain", [30_000, 1, i32::MAX], &[(0, i32::MAX)]).frame(1, 4, 7);
        self.add("kafka fetch", ReadRequest::KafkaFetch { address, frame }, ITEM_BYTES);
    }

    async fn add_redis(&mut self, address: &str) {
        let mut redis = RedisConnection::open(address).await;
        for (command, key, bytes) in
            [("RPUSH", "list", ITEM_BYTES); ITEMS].into_iter().chain([("SET", "text", 16 * MIB)])
        {
            let words =
                [command, key, &"v".repeat(bytes)].map(|word| format!("\r\n${}\r\n{word}", word.len()));
            let reply = redis.call(&format!("*3{}", words.concat())).await;
            assert!(!reply.starts_with('-'), "{reply}");
        }
        for (name, command, bytes) in [
            ("redis value", "GET text", 16 * MIB),
            ("redis list", "LRANGE list 0 -1", RESPONSE_BYTES),
            ("redis script", "EVAL \"return redis.call('LRANGE', KEYS[1], 0, -1)\" 1 list", RESPONSE_BYTES),
        ] {
            self.add(name, ReadRequest::Redis { address: address.to_owned(), command }, bytes);
        }
    }

    /// Repeats a write while the node asks for that.
    async fn store(&self, line: &str, body: &str) {
        until(line, async || {
            let reply = self.api.send(line, body).await;
            assert!(reply.is_success() || matches!(reply.status, 429 | 503), "{line}: {}", reply.text());
            reply.is_success()
        })
        .await;
    }

    fn add_get(&mut self, name: &'static str, path: &str, bytes_min: usize) {
        self.add_http(name, self.api.request(&format!("GET {path}")), bytes_min);
    }

    fn add_http(&mut self, name: &'static str, request: reqwest::RequestBuilder, bytes_min: usize) {
        self.add(name, ReadRequest::Http(Box::new(request)), bytes_min);
    }

    fn add(&mut self, name: &'static str, request: ReadRequest, bytes_min: usize) {
        self.readers.push(HeavyReader { name, request: Arc::new(request), bytes_min });
    }
}
