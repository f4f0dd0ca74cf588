//! The removal of the services' own spaces from a running node.

use crate::support::{DevCluster, RunExt, Shell, until};
use futures_util::future::join_all;
use tests::Run;

/// A service's space, a script that stores the word `$word` there, and one that prints what the service has.
const REMOVABLE: [(&str, &str, &str); 11] = [
    ("consul", "curl -X PUT -d 1 $consul/v1/kv/$word", "curl $consul/v1/kv/?keys"),
    ("flotilla-files", "printf %9000s x | curl -T - $node/v1/files/notes/$word", "curl $node/v1/files/notes"),
    (
        "flotilla-files",
        "echo $word | curl -T - $node/v1/files/pages/index.html && flotilla web publish files://pages --host a.test",
        "curl -H 'Host: a.test' $web/",
    ),
    ("flotilla-metrics", "flotilla metrics alert add $word 'vector(1)'", "curl $node/v1/metrics/alerts"),
    ("flotilla-telemetry", "curl -d $word $node/v1/logs?program=shop", "curl $node/v1/logs?program=shop"),
    (
        "flotilla-telemetry",
        "curl -d \"$word 1\" $node/v1/metrics/import",
        "flotilla metrics query '{__name__=~\"apple|pear\"}'",
    ),
    (
        "members",
        r#"echo "{\"id\":\"$word\",\"seq\":1,\"ttl_ms\":600000}" >/dev/udp/127.0.0.1/$members_port"#,
        "curl $node/v1/members",
    ),
    ("redis", "redis \"RPUSH words $word\" | grep -q '^:'", "redis 'LRANGE words 0 -1'"),
    (
        "registry",
        r#"curl -X PUT -d '{"address":"127.0.0.1","port":1,"ttl_ms":600000}' $node/v1/registry/$word/1"#,
        "curl $consul/v1/catalog/services",
    ),
    ("sample", "curl -d $word $node/v1/sample", "curl $node/v1/sample"),
    ("work", "flotilla work run $word -- true", "flotilla work"),
];

/// The site of files above lives in this space, so it has a round of its own.
const WEB: (&str, &str, &str) =
    ("web", "mkdir -p $word && echo $word >$word/index.html && flotilla web publish $word", "curl $web/");

/// Their services would not clean up, or not keep working.
const REQUIRED: [&str; 7] =
    ["balancer", "chat", "flotilla-settings", "mapreduce", "pubsub", "schedule", "stream"];

async fn bash(script: &str, word: &str, dev: &DevCluster) -> Run {
    let ports = dev.ports;
    let [node, consul, web] = [1, 31, 51].map(|index| format!("http://{}", ports.address(index)));
    let prelude = format!(
        "curl() {{ command curl -sS --noproxy '*' \"$@\"; }}; word={word} node={node} consul={consul} web={web} \
         members_port={}
         redis() {{ exec 3<>/dev/tcp/127.0.0.1/{} && printf '%s\\r\\nQUIT\\r\\n' \"$1\" >&3 && cat <&3; }}",
        ports.port(61),
        ports.port(71),
    );
    Shell::new(dev.folder.root(), &ports.address(1)).run(&format!("{prelude}\n{script}")).await
}

/// A service whose space is removed forgets its data and works again without a restart, or the removal is refused.
#[tokio::test(flavor = "multi_thread")]
async fn a_service_outlives_its_space_or_keeps_it() {
    let mut cluster = DevCluster::start(&["--nodes", "1"]).await;
    let space = cluster.cli(1).subcommand("space");
    let store_only = async |(name, store, show): (&str, &str, &str), word: &str, removed: &str| {
        let is_stored = async || bash(store, word, &cluster).await.status.success();
        until(&format!("`{store}` stores {word} in {name}"), is_stored).await;
        let shows_only_word = async || {
            let shown = bash(show, word, &cluster).await.all_text();
            shown.contains(word) && !shown.contains(removed)
        };
        until(&format!("`{show}` shows {word} and no {removed}"), shows_only_word).await;
    };
    for cases in [&REMOVABLE[..], &[WEB]] {
        join_all(cases.iter().map(|case| store_only(*case, "apple", "pear"))).await;
        for alike in cases.chunk_by(|one, next| one.0 == next.0) {
            space.expect(0, &["remove", alike[0].0, "--yes"]).await;
        }
        join_all(cases.iter().map(|case| store_only(*case, "pear", "apple"))).await;
    }
    for name in REQUIRED {
        // Its service may have created it already.
        space.run(&["add", name]).await;
        let refusal = space.run(&["remove", name, "--yes"]).await.stderr;
        assert!(refusal.contains("cannot be removed"), "{name}: {refusal}");
    }
    cluster.stop("TERM").await;
}
