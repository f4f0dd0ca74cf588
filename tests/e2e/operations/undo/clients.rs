//! What clients hold from before a restore does not pass for the restored data.

use super::keys::run_all;
use crate::support::{ClusterExt, one_node};
use client::{Error, Version};
use tests::Cluster;

/// After an undo, no kind of write is acknowledged again under its old idempotency key, and none is executed twice.
#[tokio::test(flavor = "multi_thread")]
async fn an_undone_write_is_not_acknowledged_again() {
    let cluster = Cluster::start(one_node()).await;
    let api = cluster.api(1);
    let backup = cluster.path("backup");
    run_all(&cluster, &format!("space create other; kv put opened yes; backup {backup}")).await;
    let writes = [
        ("PUT /v1/kv/order", "paid"),
        ("PUT /v1/kv/timed?ttl=600000", "paid"),
        ("POST /v1/counters/revenue?by=42", ""),
        ("POST /v1/sequences/invoices/", "42.00"),
        ("POST /v1/spaces/other/kv/log", "line"),
        ("POST /v1/leases?ttl=600000", ""),
        ("PUT /v1/files/shop/17.txt", "receipt"),
    ];
    let send = async |(line, body), key| api.send_with(line, &[("idempotency-key", key)], body).await;
    for write in writes {
        assert!(send(write, "first").await.is_success(), "{write:?}");
    }

    run_all(&cluster, &format!("restore {backup} --space default --replace --yes")).await;
    for write in writes {
        let retry = send(write, "first").await;
        assert_eq!(retry.status, 409, "{write:?}: {retry:?}");
        let problem = retry.json();
        assert_eq!([&problem["code"], &problem["outcome"]], ["session_expired", "unknown"], "{write:?}");
        assert!(problem["detail"].as_str().unwrap().contains("a restore may have undone"), "{problem}");
    }
    api.get("/v1/kv/order").await.expect(404);
    assert_eq!(api.get("/v1/spaces/other/kv/log").await.status_and_text().1, "line");

    for write in writes {
        let first = send(write, "second").await;
        assert!(first.is_success(), "{write:?}: {first:?}");
        assert_eq!(send(write, "second").await.status_and_text(), first.status_and_text());
    }
    api.get("/v1/kv/order").await.expect(200);
}

/// No version that a key had holds once a restore has written it: in a new cluster, in a second one from the same backup, and in place
/// after a deletion.
#[tokio::test(flavor = "multi_thread")]
async fn a_restored_key_repeats_no_version() {
    let original = Cluster::start(one_node()).await;
    let backup = original.path("backup");
    run_all(&original, &format!("kv put stock 10; kv put stock 9; backup {backup}; kv put stock 8")).await;
    let original_versions = || vec![Version(1), Version(2), Version(3)];
    let sell_out = async |cluster: &Cluster, seen: &mut Vec<Version>| {
        let client = cluster.client().await;
        let restored = client.get("stock").await.unwrap().unwrap().version;
        let sold = client.put("stock", "0").await.unwrap().version;
        assert!(seen.iter().all(|earlier| *earlier < restored), "{restored} after {seen:?}");
        assert!(sold.0 == restored.0 + 1 && sold.0 < 1 << 53, "{sold} after {restored}");
        for earlier in seen.iter() {
            let stale = client.put_if("stock", "7", client::WritePrecondition::Version(*earlier)).await;
            assert!(matches!(stale, Err(Error::VersionMismatch { .. })), "{stale:?}");
        }
        seen.extend([restored, sold]);
    };
    let mut seen = original_versions();
    for _ in 0..2 {
        let cluster = Cluster::start(one_node()).await;
        run_all(&cluster, &format!("restore {backup}")).await;
        sell_out(&cluster, &mut seen).await;
        cluster.api(1).send("PUT /v1/kv/fresh", "v").await.expect(201);
    }
    run_all(&original, &format!("kv delete stock; restore {backup} --replace --yes")).await;
    sell_out(&original, &mut original_versions()).await;
}
