//! The client against a scripted store, for the failures that a real one does not produce on request.

use super::memory_store::{MemoryS3Store, connect_bucket, read_request};
use super::{S3Bucket, S3Folder};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// A bucket whose store sends these responses in turn, and then returns the heads of the requests.
async fn scripted_bucket(responses: Vec<String>) -> (Arc<S3Bucket>, JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let store = common::task::spawn(async move {
        let mut heads = Vec::new();
        for response in responses {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let (head, _) = read_request(&mut stream).await.unwrap();
            stream.write_all(response.as_bytes()).await.unwrap();
            heads.push(head);
        }
        heads
    });
    (connect_bucket(&url), store)
}

fn response(status: u16, headers: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\n{headers}content-length: {}\r\n\r\n{body}",
        body.len()
    )
}

fn listing(key: &str, more: &str) -> String {
    let namespace = "http://s3.amazonaws.com/doc/2006-03-01/";
    response(
        200,
        "",
        &format!(
            "<ListBucketResult xmlns=\"{namespace}\"><Contents><Key>{key}</Key></Contents>{more}</ListBucketResult>"
        ),
    )
}

/// A request survives a wrong local clock, an overloaded store and a torn response; a refusal is final.
#[tokio::test]
async fn transient_failures_are_retried() {
    let (bucket, store) = scripted_bucket(vec![
        response(403, "date: Mon, 01 Jan 2001 12:00:00 GMT\r\n", ""),
        response(503, "", ""),
        response(206, "", "abc").replace("abc", "a"),
        response(206, "", "abc"),
        response(
            403,
            "",
            "<Error><Code>AccessDenied</Code><Message>no</Message><Token>secret</Token></Error>",
        ),
    ])
    .await;
    assert_eq!(bucket.get_range("k", 5, 3).await.unwrap(), "abc");
    assert_eq!(
        bucket.get_range("k", 5, 3).await.unwrap_err().to_string(),
        "the store answered 403 AccessDenied: no"
    );
    assert!(store.await.unwrap()[1].contains("X-Amz-Date=20010101"));
}

/// The completion of an upload is repeated after an error inside a 200 and after a lost reply.
#[tokio::test]
async fn a_completion_is_repeated() {
    let error = response(200, "", "<Error><Code>InternalError</Code></Error>");
    let (bucket, store) = scripted_bucket(vec![error, String::new(), response(404, "", "")]).await;
    bucket.complete_upload("k", "id", &["e".into()]).await.unwrap();
    assert_eq!(store.await.unwrap().len(), 3);
}

/// A listing follows its pages, and a page that is not S3's is an error rather than an empty folder.
#[tokio::test]
async fn listings_are_whole() {
    let first = listing("f/a", "<NextContinuationToken>t</NextContinuationToken>");
    let (bucket, _store) =
        scripted_bucket(vec![first, listing("f/b", ""), response(200, "", "<html>")]).await;
    assert_eq!(Vec::from_iter(bucket.list_prefix("f/").await.unwrap().files.into_keys()), ["a", "b"]);
    assert!(bucket.list_prefix("f/").await.is_err());
}

/// Listings and new uploads are read in Amazon's namespace, in Google's, and without one.
#[tokio::test]
async fn every_stores_namespace_is_read() {
    for namespace in [
        " xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"",
        " xmlns='http://doc.s3.amazonaws.com/2006-03-01'",
        "",
    ] {
        let document = |root: &str, fields: &str| {
            response(
                200,
                "",
                &format!("<?xml version='1.0' encoding='UTF-8'?>\n<{root}{namespace}>{fields}</{root}>"),
            )
        };
        let entries = "<Name>b</Name><IsTruncated>false</IsTruncated>\
            <Contents><Key>f/a</Key><Generation>7</Generation><Size>3</Size></Contents>\
            <CommonPrefixes><Prefix>f/d/</Prefix></CommonPrefixes>";
        let (bucket, _store) = scripted_bucket(vec![
            document("ListBucketResult", entries),
            document("InitiateMultipartUploadResult", "<Key>k</Key><UploadId>id</UploadId>"),
            document("Other", ""),
        ])
        .await;
        let listed = bucket.list_prefix("f/").await.unwrap();
        assert_eq!(
            (listed.files, listed.folders),
            ([("a".into(), 3)].into(), vec!["d".into()]),
            "{namespace}"
        );
        assert_eq!(bucket.create_upload("k").await.unwrap(), "id");
        assert!(bucket.list_prefix("f/").await.is_err());
    }
}

/// Nothing is deleted if the writer finishes between the listing and the look at its lock, or after an outage.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn doubt_deletes_nothing() {
    let script = vec![listing("f/lock-write-1", ""), response(404, "", ""), response(403, "", "")];
    let folder = S3Folder { bucket: scripted_bucket(script).await.0, prefix: "f/".into() };
    folder.remove_if_abandoned().unwrap();
    folder
        .bucket
        .run_blocking::<()>(async { Err(io::Error::new(io::ErrorKind::TimedOut, "outage")) })
        .unwrap_err();
    assert_eq!(folder.lock_to_remove().err().unwrap().to_string(), "outage");
}

/// A lock is written when it has aged or gains an upload, and then not within a second of its last write. Reads confirm it
/// otherwise, until it expires.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn locks_are_written_seldom() {
    let (store, bucket) = MemoryS3Store::start().await;
    store.lock().unwrap().writes_left = Some(100);
    let writes = || 100 - store.lock().unwrap().writes_left.unwrap();
    let pass = |seconds| store.lock().unwrap().now += Duration::from_secs(seconds);
    let lock = S3Folder { bucket, prefix: "f/".into() }.lock_to_write().unwrap();
    for _ in 0..3 {
        lock.confirm_held().await.unwrap();
        pass(4);
    }
    assert_eq!(writes(), 1);

    let began = Instant::now();
    lock.confirm_held().await.unwrap();
    lock.record_upload("file", "id").await.unwrap();
    assert!(began.elapsed() >= Duration::from_secs(1));
    lock.record_finished_file("file", 1).await;
    lock.confirm_held().await.unwrap();
    assert_eq!(writes(), 3);

    pass(600);
    assert!(lock.confirm_held().await.unwrap_err().to_string().contains("expired"));
}
