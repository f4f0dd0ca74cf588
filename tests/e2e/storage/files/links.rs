//! Share links on a cluster that requires tokens.

use crate::support::{Api, SecuredCluster, until};
use serde_json::json;

/// A link that was made while the cluster required no token. Its key is empty, so anyone can compute it.
const ANONYMOUS_LINK: &str = "/v1/files/-/links/links/other?expires_ms=9999999999999\
                              &signature=0ffc1e65431de4ac86c5740549f1a80bd9f2f80585d822889be40f848d5eec04";

/// A link reads its one file without a token, at any node, until it expires or its token is revoked.
pub async fn links_follow_their_token(cluster: &SecuredCluster) {
    for key in ["own/a", "own/b", "other"] {
        cluster.api(1).send(&format!("PUT /v1/files/links/{key}"), "shared").await.expect(201);
    }
    let reader =
        json!({"name": "sharer", "role": "read", "services": ["files"], "keys": ["files/links/own/"]});
    let reader = cluster.api_as(1, &cluster.create_token(reader).await);
    let share = async |path: &str, ttl_ms: u64| {
        reader.send("POST /v1/files/-/links", &json!({"path": path, "ttl_ms": ttl_ms}).to_string()).await
    };
    assert_eq!(share("links/own/a", 1).await.expect(409).json()["code"], "no_signing_key");
    let recovery_key = cluster.cluster.directory().join("recovery-key");
    cluster.cli().expect(0, &format!("token recovery-key --to {}", recovery_key.display())).await;
    until("the node has the signing key", async || share("links/own/a", 1).await.status == 200).await;
    share("links/other", 1).await.expect(403);
    share("links/own/missing", 1).await.expect(404);
    share("links/own/a", u64::MAX).await.expect(400);
    reader.get("/v1/files/-/archive?folder=links/&names=[%22other%22]").await.expect(403);

    let link =
        async |ttl_ms| share("links/own/a", ttl_ms).await.json()["url"].as_str().expect("a URL").to_owned();
    let (lasting, brief) = (link(3_600_000).await, link(1).await);
    let visitor = Api::new(cluster.cluster.nodes()[1].http());
    until("the link works", async || visitor.get(&lasting).await.text() == "shared").await;
    for (from, to) in [("own/a", "own/b"), ("expires_ms=", "expires_ms=1"), ("&signer=sharer", "")] {
        visitor.get(&lasting.replace(from, to)).await.expect(403);
    }
    visitor.get(ANONYMOUS_LINK).await.expect(401);
    until("the link has expired", async || visitor.get(&brief).await.text().contains("has expired")).await;
    cluster.cli().expect(0, "token revoke sharer").await;
    // Not through the valid link, whose download the revocation would cut.
    until("the node knows", async || !visitor.get(&brief).await.text().contains("link has expired")).await;
    visitor.get(&lasting).await.expect(403);
}
