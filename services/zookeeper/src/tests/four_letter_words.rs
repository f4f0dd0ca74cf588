//! The four-letter words, as monitors parse them.

use super::start;
use embedded_node::zookeeper::*;
use embedded_node::{EmbeddedNode, EmbeddedNodeOptions};
use serde_json::{Value, json};
use zookeeper_wire::create_mode::{EPHEMERAL, TTL};
use zookeeper_wire::{AclEntry, Request};

/// Listings of several pages have each ephemeral and each watch once. A TTL node and a session's own key are no ephemerals.
#[tokio::test(flavor = "multi_thread")]
async fn listings_are_complete() {
    let (node, mut client) = start(&[]).await;
    let (session, acl) = (client.session.session, vec![AclEntry::open()]);
    let paths = Vec::from_iter((0..1_100).map(|number| format!("/{number:0300}")));
    client
        .succeed(Request::CreateTtl { path: "/t".into(), data: None, acl, flags: TTL, ttl_ms: 600_000 })
        .await;
    client.succeed(multi(paths.iter().map(|path| create(path, "", EPHEMERAL)).collect())).await;
    for path in &paths[..130] {
        client.succeed(get(path, true)).await;
    }
    let ask = async |word| four_letter_word(&node.address, word).await;
    let lines = |count: usize| format!("\t{}\n", paths[..count].join("\n\t"));
    assert!(ask("mntr").await.contains("zk_ephemerals_count\t1100\n"));
    assert!(
        ask("dump")
            .await
            .contains(&format!("(1):\n{session:#x}:\n{}Connections dump:\n\tip: /127.", lines(1_100)))
    );
    assert_eq!(ask("wchs").await, "1 connections watching 130 paths\nTotal watches:130\n");
    assert_eq!(ask("wchc").await, format!("{session:#x}\n{}\n", lines(130)));
    let watcher = format!("\n\t{session:#x}\n");
    assert_eq!(ask("wchp").await, format!("{}{watcher}\n", paths[..130].join(&watcher)));
}

/// `cons` has ZooKeeper's fields in their order, and each reset leaves the other's figures.
#[tokio::test(flavor = "multi_thread")]
async fn connections_and_the_node_count_apart() {
    let (node, mut client) = start(&[]).await;
    client.succeed(get("/", false)).await;
    let ask = async |word| four_letter_word(&node.address, word).await;
    let cons = ask("cons").await;
    let fields = Vec::from_iter(cons.split(['(', ',']).filter_map(|field| Some(field.split_once('=')?.0)));
    assert_eq!(
        fields.join(" "),
        "queued recved sent sid lop est to lcxid lzxid lresp llat minlat avglat maxlat"
    );
    assert!(cons.contains(&format!("sent=2,sid={:#x},lop=GETD,", client.session.session)), "{cons}");
    ask("srst").await;
    client.succeed(get("/", false)).await;
    assert!(ask("cons").await.contains("recved=3,"));
    ask("crst").await;
    let stat = ask("stat").await;
    assert!(stat.contains("recved=0,") && stat.contains("Received: 1\n"), "{stat}");
}

/// Without a token a monitor gets the public words and the version. A reader neither lists paths nor resets figures.
#[tokio::test(flavor = "multi_thread")]
async fn words_need_their_rights() {
    let options = EmbeddedNodeOptions {
        settings: &["public_words=mntr, conf"],
        requires_tokens: true,
        ..EmbeddedNodeOptions::default()
    };
    let node = EmbeddedNode::start(Box::new(crate::service()), options).await;
    let ask = async |word: &str| four_letter_word(&node.address, word).await;
    let reader = json!({"name": "monitor", "role": "read", "services": ["zookeeper"]});
    let created: Value =
        serde_json::from_str(&node.http("POST /v1/tokens", &reader.to_string()).await.1).unwrap();
    let login = format!("auth {}\n", created["token"].as_str().unwrap());
    test_support::until("the token works", async || {
        ask(&format!("{login}srvr")).await.contains("Mode: leader")
    })
    .await;
    for word in ["dump", "wchc", "wchp", "crst", "srst"] {
        assert!(ask(word).await.contains("it needs a token"));
        assert!(ask(&format!("{login}{word}")).await.contains("its token needs"));
    }
    for (word, separator) in [("mntr", '\t'), ("conf", '=')] {
        let text = ask(word).await;
        assert!(
            text.lines().count() > 1
                && text.lines().all(|line| line.split_terminator(separator).count() == 2),
            "{text}"
        );
    }
    let srvr = ask("srvr").await;
    assert!(srvr.starts_with("Zookeeper version: 3.8.0-") && !srvr.contains("Zxid"), "{srvr}");
    assert!("mntr,stats".parse::<crate::settings::PublicFourLetterWords>().is_err());
}
