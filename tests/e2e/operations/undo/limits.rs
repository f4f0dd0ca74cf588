//! Restores into a cluster that takes only small requests.

use crate::support::{ClusterExt, RedisConnection, assert_file, one_node, put_file, start_redis};
use client::tree::KeyRange;
use tests::Shape;

/// Each kind has many times the data that one transaction takes.
#[tokio::test(flavor = "multi_thread")]
async fn every_kind_obeys_a_lowered_batch_limit() {
    let limits = ["key_bytes_max=512", "value_bytes_max=8192", "batch_bytes_max=16384"]
        .map(|it| format!("limits.{it}"));
    let (cluster, ports) = start_redis(Shape { settings: limits.into(), ..one_node() }).await;
    let mut redis = RedisConnection::open(&ports.address(0)).await;
    let (api, client, value) = (cluster.api(1), cluster.client().await, "v".repeat(3_000));
    cluster.flotilla(0, &["tree", "set", "shop", "--retention", "1h"]).await;
    cluster.flotilla(0, &["topic", "create", "orders"]).await;
    for number in 0..40 {
        let name = format!("a{number}");
        assert_eq!(redis.call(&format!("SET {name} {value}")).await, "+OK");
        assert_eq!(redis.integer(&format!("HSET all {name} {value}")).await, 1);
        client.put(&name, &value).await.unwrap();
        client.tree("shop").unwrap().put(&name, &value).await.unwrap();
        put_file(&api, &name, value.as_bytes()).await;
        api.call("POST /v1/topics/orders/records", value.as_str()).await;
    }
    let backup = cluster.path("backup");
    cluster.flotilla(0, &["backup", &backup]).await;
    for selection in ["--redis-db=0", "--space=default", "--tree=shop", "--bucket=photos"] {
        cluster.flotilla(0, &["restore", &backup, selection, "--prefix=a", "--as=b"]).await;
    }
    cluster.flotilla(0, &["restore", &backup, "--topic=orders", "--as=copy"]).await;

    assert_eq!((redis.integer("DBSIZE").await, redis.integer("HLEN bll").await), (82, 40));
    assert!(client.get("b39").await.unwrap().is_some());
    let found = client.tree("shop").unwrap().range(KeyRange::ALL, Default::default()).await.unwrap();
    assert_eq!(found.entries.len(), 80);
    client.tree("shop").unwrap().delete(KeyRange::ALL).await.unwrap();
    cluster.flotilla(0, &["restore", &backup, "--tree=shop"]).await;
    assert_eq!(client.tree("shop").unwrap().state().await.unwrap().keys, 40);
    assert_file(&api, "b39", value.as_bytes()).await;
    assert_eq!(api.call("GET /v1/topics/copy/lines", "").await.text().lines().count(), 40);
}
