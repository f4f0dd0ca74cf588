//! Pipelines, limits and bad input. `tests/e2e/zookeeper` compares the replies to well-formed requests with ZooKeeper's.

use super::start;
use crate::znode_reader::{ZnodeLookup, read_znodes};
use bytes::BytesMut;
use client::tree::TreeCommand;
use embedded_node::zookeeper::*;
use test_support::{in_time, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use zookeeper_wire::create_mode::{PERSISTENT, PERSISTENT_SEQUENTIAL, TTL};
use zookeeper_wire::{
    AclEntry, ConnectRequest, ErrorCode, REQUEST_BYTES_MAX, Request, Response, take_frame, write_frame,
};

/// Pipelined requests take effect in order, also around failures: each read shows the writes before it, and none after it.
#[tokio::test(flavor = "multi_thread")]
async fn a_pipeline_keeps_its_order() {
    let (_node, mut client) = start(&[]).await;
    client.succeed(create("/a", "", PERSISTENT)).await;
    let mut expected = Vec::new();
    for version in 0..600 {
        client.send(&set("/a", version.to_string(), version));
        expected.push(Ok(version + 1));
        if version % 7 == 0 {
            client.send(&set("/a", "late", version));
            expected.push(Err(BAD_VERSION));
        }
        if version % 50 == 0 {
            (0..3).for_each(|_| client.send(&get("/a", false)));
            expected.extend([Ok(version + 1); 3]);
        }
    }
    let mut last_zxid = 0;
    for expected in expected {
        let reply = in_time(client.receive()).await.expect("a reply");
        assert_eq!(reply.result.map(|it| it.stat().expect("a stat").version), expected);
        assert!(reply.zxid >= std::mem::replace(&mut last_zxid, reply.zxid));
    }
}

/// A parent with 50,000 children lists and counts them all. A `multi` beyond the limit fails whole.
#[tokio::test(flavor = "multi_thread")]
async fn many_children_are_listed() {
    let (_node, mut client) = start(&[]).await;
    let creations = |count| multi(vec![create("/a/", "", PERSISTENT_SEQUENTIAL); count]);
    client.succeed(create("/a", "", PERSISTENT)).await;
    for _ in 0..4 {
        client.succeed(creations(12_500)).await;
    }
    let Response::Multi(results) = client.succeed(creations(16_385)).await else { panic!("no results") };
    assert_eq!((results.len(), &results[0]), (16_385, &Err(ErrorCode::BAD_ARGUMENTS)));
    let Response::Children(names, stat) = client.succeed(children("/a", false)).await else {
        panic!("no names")
    };
    assert!(
        names.into_iter().eq((0..50_000).map(|number| format!("{number:010}")))
            && stat.num_children == 50_000
    );
    assert_eq!(
        client.succeed(Request::GetAllChildrenNumber { path: "/".into() }).await,
        Response::Number(50_004)
    );
}

/// The largest request is stored, and read back many times at one revision. One more byte closes the connection, as in ZooKeeper.
#[tokio::test(flavor = "multi_thread")]
async fn a_request_ends_below_one_mebibyte() {
    let (node, mut client) = start(&[]).await;
    client.succeed(create("/a", "", PERSISTENT)).await;
    let largest = vec![7; REQUEST_BYTES_MAX - 22];
    client.succeed(set("/a", &largest, -1)).await;
    let read = client.succeed(multi_read(vec![get("/a", false); 3])).await;
    let Response::Multi(results) = read else { panic!("no results") };
    assert!(
        results.len() == 3
            && results.iter().all(|it| matches!(it, Ok((_, Response::Data(Some(it), _))) if *it == largest))
    );
    assert!(in_time(client.call(&set("/a", [&largest[..], &[7]].concat(), -1))).await.is_err());
    assert_eq!(node.open_session().await.stat("/a").await.map(|stat| stat.version), Some(1));
}

/// What flotilla cannot store or would not enforce is refused, and leaves the connection open.
#[tokio::test(flavor = "multi_thread")]
async fn what_is_not_supported_is_refused() {
    let (_node, mut client) = start(&[]).await;
    let with_acl = |scheme: &str, id: String| {
        let acl = vec![AclEntry { scheme: scheme.into(), id, ..AclEntry::open() }];
        Request::Create { path: "/a".into(), data: None, acl, flags: PERSISTENT }
    };
    let path_of = |bytes: usize| format!("/{}", "x".repeat(bytes - 1));
    let reconfig = Request::Reconfig {
        joining: String::new(),
        leaving: "1".into(),
        members: String::new(),
        config_id: -1,
    };
    for (request, expected) in [
        (create(&path_of(4_096), "", PERSISTENT), None),
        (create(&path_of(4_097), "", PERSISTENT), Some(-8)),
        (create(&path_of(4_087), "", PERSISTENT_SEQUENTIAL), Some(-8)),
        (get(&path_of(500_000), true), Some(-101)),
        (with_acl("ip", "127.0.0.1/33".into()), Some(-114)),
        (with_acl("digest", format!("{}:x", "u".repeat(2_048))), Some(-114)),
        (create("/zookeeper/quota/a", "", PERSISTENT), Some(-102)),
        (set("/zookeeper/config", "", -1), Some(-102)),
        (reconfig, Some(-123)),
        (multi(vec![get("/", false), delete("/a")]), Some(-5)),
    ] {
        assert_eq!(client.result(request).await.err(), expected.map(ErrorCode));
    }
    assert_eq!(client.result(Request::Unknown(102)).await, Err(ErrorCode::UNIMPLEMENTED));
    assert!(client.is_closed().await);
}

/// A body that is cut short gets MarshallingError. A frame without a header, of a negative length, or unfinished ends the connection.
#[tokio::test(flavor = "multi_thread")]
async fn truncated_frames_change_nothing() {
    let (node, mut client) = start(&[]).await;
    let mut whole = BytesMut::new();
    create("/a", "data", PERSISTENT).encode(1, &mut whole);
    for end in [&b"\0\0\0\x04\0\0\0\x01"[..], b"\xff\xff\xff\xfe", &whole[..whole.len() - 1]] {
        // Old clients send 44 bytes, and expect 36.
        let mut sent = BytesMut::new();
        ConnectRequest { allows_read_only: None, ..new_session(4_000) }.encode(&mut sent);
        (12..whole.len())
            .for_each(|length| write_frame(&mut sent, |frame| frame.extend_from_slice(&whole[4..length])));
        let (mut socket, mut received) =
            (TcpStream::connect(&node.address).await.expect("it listens"), Vec::new());
        socket.write_all(&[&sent, end].concat()).await.expect("it is sent");
        socket.shutdown().await.expect("it is sent");
        in_time(socket.read_to_end(&mut received)).await.expect("a gentle end");
        let mut received = BytesMut::from(&received[..]);
        let frames =
            Vec::from_iter(std::iter::from_fn(|| take_frame(&mut received, 100).expect("short frames")));
        assert_eq!((frames[0].len(), frames.len()), (36, 1 + whole.len() - 12));
        assert!(frames[1..].iter().all(|frame| frame[12..] == (-5_i32).to_be_bytes()));
    }
    assert_eq!(client.stat("/a").await, None);
}

/// Without room, writes that add data get QuotaExceeded. New sessions and the deletions among them still succeed.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_tree_takes_deletions() {
    let (node, mut client) = start(&[]).await;
    client.succeed(create("/a", "", PERSISTENT)).await;
    let tree = node.tree();
    tree.execute(&TreeCommand::SetWriteBlock { block: 1, is_set: true }).await.expect("it is set");
    let mut client = node.open_session().await;
    [set("/a", "x", -1), delete("/a"), create("/b", "", PERSISTENT)]
        .iter()
        .for_each(|request| client.send(request));
    for expected in [Some(ErrorCode::QUOTA_EXCEEDED), None, Some(ErrorCode::QUOTA_EXCEEDED)] {
        assert_eq!(in_time(client.receive()).await.expect("a reply").result.err(), expected);
    }
}

/// A TTL node ends by itself, and the super user passes any ACL.
#[tokio::test(flavor = "multi_thread")]
async fn ttl_nodes_end_and_the_super_user_is_let_in() {
    // `printf super:secret | openssl sha1 -binary | base64`
    let (node, _) = start(&["super_digest=super:lK75jTNcA+U9vtVEw5vB51mj/w4="]).await;
    let (mut owner, mut other) = (node.open_session().await, node.open_session().await);
    owner.succeed(auth("digest", "ada:one")).await;
    owner
        .succeed(Request::Create { path: "/a".into(), data: None, acl: creator_only(), flags: PERSISTENT })
        .await;
    for (credential, expected) in [("super:wrong", Some(ErrorCode::NO_AUTH)), ("super:secret", None)] {
        other.succeed(auth("digest", credential)).await;
        assert_eq!(other.result(set("/a", "", -1)).await.err(), expected);
    }
    let acl = vec![AclEntry::open()];
    owner.succeed(Request::CreateTtl { path: "/t".into(), data: None, acl, flags: TTL, ttl_ms: 200 }).await;
    until("it has ended", async || node.open_session().await.stat("/t").await.is_none()).await;
}

/// The four-letter words report this node's clients and the tree.
#[tokio::test(flavor = "multi_thread")]
async fn monitors_get_their_figures() {
    let (node, mut client) = start(&[]).await;
    client.succeed(create("/a", "", PERSISTENT)).await;
    let zxid = client.succeed(get("/a", true)).await.stat().expect("a stat").czxid;
    client.succeed(Request::Ping {}).await;
    let ask = async |word| four_letter_word(&node.address, word).await;
    assert_eq!(ask("ruok").await, "imok");
    let (stat, mntr) = (ask("stat").await, ask("mntr\n").await);
    assert!(stat.ends_with(&format!("Zxid: {zxid:#x}\nMode: leader\nNode count: 5\n")), "{stat}");
    assert!(stat.contains("recved=4,sent=4)") && stat.contains("Connections: 1\n"), "{stat}");
    assert!(["zk_watch_count\t1\n", "zk_znode_count\t5\n"].iter().all(|line| mntr.contains(line)), "{mntr}");
    assert!(ask("gtmk").await.contains("not in the whitelist"));
    let metrics = node.service_metrics().await;
    assert!(
        metrics.contains("flotilla_zookeeper_watchers 1\n") && metrics.contains("\"getData\""),
        "{metrics}"
    );
}

/// A `multiRead` shows all of a `multi` or none, also if its data takes several pages.
#[tokio::test(flavor = "multi_thread")]
async fn a_multi_read_is_atomic() {
    let (node, mut writer) = start(&[]).await;
    writer.succeed(multi(vec![create("/a", "", PERSISTENT), create("/b", "", PERSISTENT)])).await;
    writer.succeed(create("/large", vec![0; 600_000], PERSISTENT)).await;
    let mut reader = node.open_session().await;
    let writing = async {
        for version in 0..200 {
            writer.succeed(multi(vec![set("/a", "", version), set("/b", "", version)])).await;
        }
    };
    let reading = async {
        let mut version = 0;
        while version < 200 {
            let gets = ["/a", "/large", "/large", "/b"].map(|path| get(path, false));
            let Response::Multi(results) = reader.succeed(multi_read(gets.into())).await else {
                panic!("it has a result for each operation");
            };
            let [a, b] = [0, 3].map(|at| results[at].as_ref().expect("it exists").1.stat().expect("a stat"));
            assert_eq!((a.version, a.mzxid), (b.version, b.mzxid));
            version = a.version;
        }
    };
    tokio::join!(writing, reading);
}

/// A raised limit takes long data, also in a `multi`, and returns it whole.
#[tokio::test(flavor = "multi_thread")]
async fn the_request_size_is_a_setting() {
    let ((node, mut client), long) = (start(&["message_bytes_max=6000000"]).await, "abcde".repeat(1_000_000));
    client.succeed(multi(vec![create("/a", "", PERSISTENT), set("/a", &long, 0)])).await;
    let Response::Data(read, _) = client.succeed(get("/a", false)).await else { panic!("no data") };
    assert!(read == data(long));
    let Response::Multi(results) = client.succeed(multi_read(vec![get("/a", false); 2])).await else {
        panic!("no results")
    };
    assert_eq!(
        results.iter().filter(|it| matches!(it, Ok((_, Response::Data(it, _))) if *it == read)).count(),
        2
    );
    let lookups = [ZnodeLookup { path: "/a", at: None, has_data: true }; 2];
    let (_, znodes) = read_znodes(&node.tree(), &lookups, 2).await.unwrap();
    assert!(znodes.iter().flatten().map(|it| it.data.len()).eq([5_000_000, 0]), "one long value at a time");
}
