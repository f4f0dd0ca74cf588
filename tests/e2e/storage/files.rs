//! `/v1/files` on one cluster that requires tokens: whole files, parallel writers, tus and scopes.

mod api;
mod links;
mod tus;

use crate::support::{Reply, SecuredCluster, ShapeExt, Shell, until};
use api::FilesApiClient;
use futures_util::future::join_all;
use serde_json::json;
use std::path::Path;
use tests::{Dice, Shape};

const ABC_SHA256: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
const ABC_DIGEST: &str = "sha-256=:ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0=:";

/// Every interface of the service stores the bytes that it acknowledges, for every node, and nothing of what it refuses.
#[tokio::test(flavor = "multi_thread")]
async fn files_are_written_and_read_at_any_node() {
    let cluster = SecuredCluster::start(Shape::default().with(&["services.files.transfer_ttl_ms=500"])).await;
    let [one, two] =
        [0, 1].map(|index| FilesApiClient::new(cluster.cluster.nodes()[index].http(), &cluster.admin));
    // More than one chunk.
    let data = Dice::roll("files").bytes((4 << 20) + 70_001);
    tokio::join!(
        curl_writes_and_resumes(&one, &two, cluster.cluster.directory(), &data),
        conditions_hold(&one, &two),
        a_keyed_put_takes_effect_once(&one, &two, &data[..100_000]),
        refused_writes_leave_nothing(&one),
        listings_page(&one, &two),
        parallel_writers_meet(&one, &two, &data),
        overlapping_writers_have_one_winner(&one, &two),
        stale_writers_and_conditions_are_refused(&one),
        scopes_confine_a_token(&cluster, &one),
        an_append_token_only_adds(&cluster, &one),
        transfers_expire(&one),
        links::links_follow_their_token(&cluster),
        tus::bad_requests_change_nothing(&one),
        tus::the_newest_request_wins(&one, &two, &data),
        tus::head_completes_a_full_upload(&one, &two, &data[..1 << 20]),
        tus::names_are_not_taken_over(&one, &two),
        tus::concatenation_is_repeatable(&one, &two),
    );
}

async fn curl(api: &FilesApiClient, directory: &Path, arguments: &str) {
    let script =
        format!("curl --silent --show-error --fail --noproxy '*' --oauth2-bearer \"$TOKEN\" {arguments}");
    let shell = Shell::new(directory, &api.address).with_variable("TOKEN", &api.token);
    shell.with_variable("FILES", &api.url("")).text(&script).await;
}

async fn curl_writes_and_resumes(one: &FilesApiClient, two: &FilesApiClient, directory: &Path, data: &[u8]) {
    std::fs::write(directory.join("data.bin"), data).expect("written");
    curl(one, directory, "-T data.bin $FILES/curl/folder/").await;
    curl(one, directory, "-T - $FILES/curl/piped < data.bin").await;
    two.assert_stored("/curl/piped", data).await;

    std::fs::write(directory.join("copy"), &data[..1_000_001]).expect("written");
    curl(two, directory, "-C - -o copy $FILES/curl/folder/data.bin").await;
    assert!(std::fs::read(directory.join("copy")).expect("read") == data);

    one.send("PUT /curl/Bericht%20M%C3%A4rz.pdf", &[], "report").await.expect(201);
    curl(two, directory, "-OJ $FILES/curl/Bericht%20M%C3%A4rz.pdf").await;
    assert!(directory.join("Bericht März.pdf").exists());

    let across_chunks =
        two.send("GET /curl/piped", &[("range", "bytes=4194300-4194309")], "").await.expect(206);
    assert_eq!(across_chunks.body, data[4_194_300..4_194_310]);
    assert_eq!(across_chunks.header("content-range"), format!("bytes 4194300-4194309/{}", data.len()));
    let head = two.send("HEAD /curl/piped", &[], "").await.expect(200);
    assert_eq!(head.header("content-length"), data.len().to_string());
}

async fn conditions_hold(one: &FilesApiClient, two: &FilesApiClient) {
    let (put, get) = ("PUT /conditions/a.html", "GET /conditions/a.html");
    let created =
        one.send(put, &[("if-none-match", "*"), ("repr-digest", ABC_DIGEST)], "abc").await.expect(201);
    assert_eq!(created.json()["sha256"], ABC_SHA256);
    let etag = created.header("etag");
    let page = two.send(get, &[], "").await.expect(200);
    assert_eq!((page.header("etag"), page.header("repr-digest")), (etag, ABC_DIGEST));
    assert!(page.header("content-disposition").starts_with("attachment;"));
    assert!(page.header("content-security-policy").starts_with("sandbox;"));
    assert_eq!(page.header("x-content-type-options"), "nosniff");
    two.send(get, &[("if-none-match", etag)], "").await.expect(304);
    assert_eq!(
        two.send(get, &[("range", "bytes=3-")], "").await.expect(416).header("content-range"),
        "bytes */3"
    );
    two.send(put, &[("if-none-match", "*")], "x").await.expect(412);

    let if_match = [("if-match", etag)];
    let racers = tokio::join!(one.send(put, &if_match, "one"), two.send(put, &if_match, "two"));
    let winner = if assert_one_winner(&racers, 412) { "one" } else { "two" };
    assert_eq!(
        two.send(get, &[("range", "bytes=1-"), ("if-range", etag)], "").await.expect(200).body,
        winner
    );
    one.send("DELETE /conditions/a.html", &if_match, "").await.expect(412);
    one.send("DELETE /conditions", &[], "").await.expect(409);
    one.send("DELETE /conditions/a.html", &[], "").await.expect(204);
    one.send("DELETE /conditions/a.html", &[], "").await.expect(404);
    one.send("DELETE /conditions", &[], "").await.expect(204);
}

/// A retry at another node gets the first reply, and does not replace what was written in between.
async fn a_keyed_put_takes_effect_once(one: &FilesApiClient, two: &FilesApiClient, data: &[u8]) {
    let (put, key) = ("PUT /retries/a", [("idempotency-key", "k")]);
    let first = one.send(put, &key, data).await.expect(201);
    one.send(put, &[], "later").await.expect(200);
    let retried = two.send(put, &key, data).await.expect(201);
    assert_eq!((retried.header("etag"), &retried.body), (first.header("etag"), &first.body));
    two.send(put, &key, "other").await.expect(422);
    two.assert_stored("/retries/a", b"later").await;
}

/// It replaces nothing, even with uploads that began while the name was free.
async fn an_append_token_only_adds(cluster: &SecuredCluster, admin: &FilesApiClient) {
    let token =
        cluster.create_token(json!({"name": "backup", "role": "append", "services": ["files"]})).await;
    let api = FilesApiClient::new(&admin.address, &token);
    let mut put = api.open("PUT /added/a", &[], Some(4)).await;
    assert_eq!(put.status().await, 100);
    let request = json!({"path": "added/a", "size": 4}).to_string();
    let parallel = api.send("POST /-/uploads", &[], &request).await.expect(200).json();
    let parallel = format!("/-/uploads/{}", parallel["id"].as_str().expect("an id"));
    api.send(&format!("PUT {parallel}?offset=0"), &[], "late").await.expect(200);
    let resumable =
        tus::create(&api, &[("upload-length", "4"), ("upload-metadata", "path YWRkZWQvYQ==")], "").await;

    api.send("PUT /added/a", &[], "kept").await.expect(201);
    api.send("PUT /added/a", &[], "kept").await.expect(200);
    put.write(b"late").await;
    assert_eq!(put.status().await, 403);
    tus::patch(&api, &resumable, 0, &[], "late").await.expect(403);
    for line in [&format!("POST {parallel}/complete"), "PUT /added/a", "DELETE /added/a", "DELETE /added"] {
        api.send(line, &[], "").await.expect(403);
    }
    api.send("POST /-/uploads", &[], &request).await.expect(403);
    api.send(&format!("DELETE {parallel}"), &[], "").await.expect(204);
    api.assert_stored("/added/a", b"kept").await;
}

/// Returns whether the first request won.
fn assert_one_winner((first, second): &(Reply, Reply), lost: u16) -> bool {
    let statuses = [first.status, second.status];
    assert!(statuses == [200, lost] || statuses == [lost, 200], "{statuses:?}");
    first.status == 200
}

async fn refused_writes_leave_nothing(api: &FilesApiClient) {
    api.send("POST /-/uploads", &[], json!({"path": "refused/a", "size": 1_u64 << 50}).to_string())
        .await
        .expect(413);
    let long_key = format!("PUT /refused/{}", "k".repeat(1025));
    for line in
        ["PUT /No_Bucket/a", "PUT /refused/a%00", "PUT /refused/%FF", "PUT /refused/folder/", &long_key]
    {
        api.send(line, &[], "x").await.expect(400);
    }
    for (header, status) in [
        (("repr-digest", ABC_DIGEST), 422),
        (("repr-digest", "md5=:AA==:"), 400),
        (("content-range", "bytes 1-1/2"), 400),
        (("content-encoding", "gzip"), 415),
        (("if-match", "*"), 412),
    ] {
        api.send("PUT /refused/a", &[header], "x").await.expect(status);
    }
    // The first status is the refusal, not `100 Continue`.
    for (length, status) in [(5 << 40, 507), (6 << 40, 413)] {
        assert_eq!(api.open("PUT /refused/a", &[], Some(length)).await.status().await, status);
    }
    assert_eq!(api.open("PUT /refused/a", &[], Some(200_000)).await.break_off(&[7; 100_000]).await, 408);
    assert_eq!(api.send("GET /refused", &[], "").await.expect(404).json()["code"], "no_such_bucket");
}

async fn listings_page(one: &FilesApiClient, two: &FilesApiClient) {
    for key in ["a", "b/1", "b/2", "c%2F..%2F%7Bd%7D", "e"] {
        one.send(&format!("PUT /listed/{key}"), &[], "").await.expect(201);
    }
    let first = two.send("GET /listed?delimiter=/&limit=2", &[], "").await.expect(200).json();
    assert_eq!((&first["files"][0]["path"], &first["folders"]), (&json!("listed/a"), &json!(["listed/b/"])));
    let line = format!("GET /listed?delimiter=/&after={}", first["next"].as_str().expect("a cursor"));
    let rest = two.send(&line, &[], "").await.expect(200).json();
    assert_eq!((&rest["files"][0]["path"], &rest["folders"]), (&json!("listed/e"), &json!(["listed/c/"])));
    assert!(rest["next"].is_null());
    let below = two.send("GET /listed?prefix=c/", &[], "").await.expect(200).json();
    assert_eq!(below["files"][0]["path"], "listed/c/../{d}");
    two.send("GET /listed?limit=0", &[], "").await.expect(400);
}

/// Returns the upload's path.
async fn create_upload(api: &FilesApiClient, request: serde_json::Value) -> String {
    let upload = api.send("POST /-/uploads", &[], request.to_string()).await.expect(200).json();
    format!("/-/uploads/{}", upload["id"].as_str().expect("an id"))
}

async fn parallel_writers_meet(one: &FilesApiClient, two: &FilesApiClient, data: &[u8]) {
    const PART: usize = 1_100_000;
    let sha256 = one.send("PUT /parallel/whole", &[], data).await.expect(201).json()["sha256"].take();
    let request = json!({"path": "parallel/joined", "size": data.len(), "sha256": sha256, "name": "job"});
    let (upload, same) = tokio::join!(create_upload(one, request.clone()), create_upload(two, request));
    assert_eq!(upload, same);
    let write = async |index: usize| {
        let part = data.chunks(PART).nth(index).expect("a part");
        [one, two][index % 2]
            .send(&format!("PUT {upload}?offset={}", index * PART), &[], part)
            .await
            .expect(200);
    };
    join_all([3, 0, 2].map(&write)).await;
    let complete = format!("POST {upload}/complete");
    one.send(&complete, &[], "").await.expect(409);
    one.send("GET /parallel/joined", &[], "").await.expect(404);
    let parts = two.send(&format!("GET {upload}"), &[], "").await.expect(200).json()["parts"].take();
    assert_eq!(
        [0, 1, 2].map(|index| parts[index]["offset"].clone()),
        [0, 2 * PART, 3 * PART].map(|it| json!(it))
    );
    join_all([1, 1].map(&write)).await;
    let (first, repeated) = tokio::join!(one.send(&complete, &[], ""), two.send(&complete, &[], ""));
    assert_eq!(first.expect(200).json(), repeated.expect(200).json());
    two.assert_stored("/parallel/joined", data).await;

    let upload = create_upload(one, json!({"path": "parallel/wrong", "size": 3, "sha256": ABC_SHA256})).await;
    one.send(&format!("PUT {upload}?offset=1"), &[], "abc").await.expect(413);
    one.send(&format!("PUT {upload}?offset=0"), &[("content-digest", ABC_DIGEST)], "abd").await.expect(422);
    one.send(&format!("PUT {upload}?offset=0"), &[], "abd").await.expect(200);
    one.send(&format!("POST {upload}/complete"), &[], "").await.expect(422);
    one.send("GET /parallel/wrong", &[], "").await.expect(404);
}

async fn stale_writers_and_conditions_are_refused(api: &FilesApiClient) {
    let request = json!({"path": "rerun/file", "size": 3, "name": "job"});
    let old = create_upload(api, request.clone()).await;
    let existing = api.send("PUT /rerun/file", &[], "old").await.expect(201);
    api.send(&format!("DELETE {old}"), &[], "").await.expect(204);
    let new = create_upload(api, request).await;
    api.send(&format!("PUT {old}?offset=0"), &[], "bad").await.expect(404);
    api.send(&format!("DELETE {old}"), &[], "").await.expect(404);
    api.send(&format!("PUT {new}?offset=0"), &[], "new").await.expect(200);
    let complete = format!("POST {new}/complete");
    api.send(&complete, &[("if-none-match", "*")], "").await.expect(412);
    // The repetition succeeds although the first request has changed the ETag.
    for _ in 0..2 {
        api.send(&complete, &[("if-match", existing.header("etag"))], "").await.expect(200);
    }
    api.assert_stored("/rerun/file", b"new").await;
}

async fn overlapping_writers_have_one_winner(one: &FilesApiClient, two: &FilesApiClient) {
    for _ in 0..5 {
        let upload = create_upload(one, json!({"path": "overlap/file", "size": 6})).await;
        let (front, back) = (format!("PUT {upload}?offset=0"), format!("PUT {upload}?offset=2"));
        let racers = tokio::join!(one.send(&front, &[], "aaaa"), two.send(&back, &[], "bbbb"));
        let (rest, bytes, whole) = if assert_one_winner(&racers, 409) {
            (back, "aacc", "aaaacc")
        } else {
            (front, "ccbb", "ccbbbb")
        };
        one.send(&rest, &[], bytes).await.expect(200);
        two.send(&format!("POST {upload}/complete"), &[], "").await.expect(200);
        one.assert_stored("/overlap/file", whole.as_bytes()).await;
    }
}

async fn scopes_confine_a_token(cluster: &SecuredCluster, admin: &FilesApiClient) {
    let description =
        json!({"name": "scoped", "role": "write", "services": ["files"], "keys": ["files/scoped/own/"]});
    let scoped = FilesApiClient::new(&admin.address, &cluster.create_token(description).await);
    admin.send("PUT /hidden/a", &[], "x").await.expect(201);
    scoped.send("PUT /scoped/own/a", &[], "x").await.expect(201);
    scoped.send("GET /scoped?prefix=own/", &[], "").await.expect(200);
    let buckets = scoped.send("GET ", &[], "").await.expect(200).json()["buckets"].take();
    assert!(buckets[0]["name"] == "scoped" && buckets[1].is_null(), "{buckets}");
    let upload = create_upload(admin, json!({"path": "hidden/b", "size": 0})).await;
    let of_upload =
        [format!("GET {upload}"), format!("PUT {upload}?offset=0"), format!("POST {upload}/complete")];
    let of_files = ["PUT /scoped/a", "GET /hidden/a", "DELETE /hidden/a", "GET /scoped", "DELETE /scoped"];
    for line in of_upload.iter().map(String::as_str).chain(of_files) {
        scoped.send(line, &[], "").await.expect(403);
    }
    scoped.send("POST /-/uploads", &[], json!({"path": "hidden/b", "size": 0}).to_string()).await.expect(403);
    tus::scopes_apply(admin, &scoped).await;
}

async fn transfers_expire(api: &FilesApiClient) {
    api.send("PUT /kept/a", &[], "x").await.expect(201);
    api.send("PUT /transfers/code/a", &[], "x").await.expect(201);
    let is_gone = async || api.send("GET /transfers/code/a", &[], "").await.status == 404;
    until("the transfer has expired", is_gone).await;
    api.assert_stored("/kept/a", b"x").await;
}
