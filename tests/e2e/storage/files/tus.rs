//! What stock tus clients do not exercise: bad requests, broken connections and competing requests.

use super::api::{FilesApiClient, OpenRequest};
use crate::support::Reply;
use tests::eventually;

const VERSION: (&str, &str) = ("tus-resumable", "1.0.0");
const BYTES: (&str, &str) = ("content-type", "application/offset+octet-stream");
const ABC_CHECKSUM: (&str, &str) = ("upload-checksum", "sha1 qZk+NkcGgWq6PiVxeFDCbJzQ2J0=");
const PARTIAL: (&str, &str) = ("upload-concat", "partial");

async fn post(api: &FilesApiClient, headers: &[(&str, &str)], body: &str) -> Reply {
    api.send("POST /-/tus", &[&[VERSION], headers].concat(), body).await
}

/// Returns the new upload's path.
pub async fn create(api: &FilesApiClient, headers: &[(&str, &str)], body: &str) -> String {
    format!("/-/{}", post(api, headers, body).await.expect(201).header("location"))
}

async fn head(api: &FilesApiClient, upload: &str) -> Reply {
    api.send(&format!("HEAD {upload}"), &[VERSION], "").await
}

async fn offset(api: &FilesApiClient, upload: &str) -> usize {
    head(api, upload).await.expect(200).header("upload-offset").parse().expect("a number")
}

pub async fn patch(
    api: &FilesApiClient,
    upload: &str,
    offset: usize,
    headers: &[(&str, &str)],
    body: impl AsRef<[u8]>,
) -> Reply {
    let offset = offset.to_string();
    api.send(
        &format!("PATCH {upload}"),
        &[&[VERSION, BYTES, ("upload-offset", &offset)], headers].concat(),
        body,
    )
    .await
}

async fn open_patch(
    api: &FilesApiClient,
    upload: &str,
    bytes: std::ops::Range<usize>,
    headers: &[(&str, &str)],
) -> OpenRequest {
    let offset = bytes.start.to_string();
    let headers = [&[VERSION, BYTES, ("upload-offset", &offset)], headers].concat();
    api.open(&format!("PATCH {upload}"), &headers, Some(bytes.len() as u64)).await
}

pub async fn bad_requests_change_nothing(api: &FilesApiClient) {
    let server = api.send("OPTIONS /-/tus", &[], "").await.expect(204);
    assert!(
        server.header("tus-extension").contains("concatenation") && server.header("tus-version") == "1.0.0"
    );
    let old =
        api.send("POST /-/tus", &[("tus-resumable", "0.2.2"), ("upload-length", "1")], "").await.expect(412);
    assert_eq!((old.header("tus-version"), old.header("tus-resumable")), ("1.0.0", "1.0.0"));
    let length = ("upload-length", "3");
    let refused: [(&[_], _, _); 8] = [
        (&[], "", 400),
        (&[("upload-defer-length", "2")], "", 400),
        (&[length, ("upload-defer-length", "1")], "", 400),
        (&[length, ("upload-metadata", "path not-base64")], "", 400),
        (&[("upload-length", "9000000000000")], "", 413),
        (&[length, BYTES], "abcd", 413),
        (&[length], "abc", 415),
        (&[length, BYTES, ABC_CHECKSUM], "abd", 460),
    ];
    for (headers, body, status) in refused {
        post(api, headers, body).await.expect(status);
    }

    // The metadata names the bucket `never`.
    post(api, &[length, BYTES, ABC_CHECKSUM, ("upload-metadata", "bucket bmV2ZXI=")], "abd")
        .await
        .expect(460);
    api.send("GET /never", &[], "").await.expect(404);

    // The metadata names `tus/deferred`.
    let metadata = "path dHVzL2RlZmVycmVk,flag";
    let upload =
        create(api, &[("upload-defer-length", "1"), ("upload-metadata", metadata), BYTES], "12").await;
    patch(api, &upload, 1, &[], "abc").await.expect(409).header("upload-expires");
    patch(api, &upload, 2, &[ABC_CHECKSUM, ("upload-length", "5")], "abd").await.expect(460);
    patch(api, &upload, 2, &[("upload-checksum", "crc7 AA==")], "abc").await.expect(400);
    patch(api, &upload, 2, &[("upload-length", "1")], "").await.expect(400);
    patch(api, &upload, 2, &[("upload-length", "4")], "abc").await.expect(413);
    api.send(&format!("PATCH {upload}"), &[VERSION, ("upload-offset", "2")], "abc").await.expect(415);
    assert_eq!(open_patch(api, &upload, 2..5, &[ABC_CHECKSUM]).await.break_off(b"ab").await, 503);
    let state = head(api, &upload).await.expect(200);
    let headers = ["upload-offset", "upload-defer-length", "upload-metadata", "cache-control"];
    assert_eq!(headers.map(|name| state.header(name)), ["2", "1", metadata, "no-store"]);
    patch(api, &upload, 2, &[ABC_CHECKSUM, ("upload-length", "5")], "abc").await.expect(204);
    api.assert_stored("/tus/deferred", b"12abc").await;
    api.send(&format!("GET {}", upload.replace("tus", "uploads")), &[], "").await.expect(404);

    let upload = create(api, &[length], "").await;
    api.send(&format!("POST {upload}"), &[VERSION, ("x-http-method-override", "DELETE")], "")
        .await
        .expect(204);
    assert!(!head(api, &upload).await.expect(404).headers.contains_key("upload-offset"));
}

pub async fn the_newest_request_wins(one: &FilesApiClient, two: &FilesApiClient, data: &[u8]) {
    const COMMITTED: usize = 2 << 20;
    let (size, length) = (data.len(), data.len().to_string());
    // The metadata names `tus/resumed`.
    let upload =
        create(one, &[("upload-length", &length), ("upload-metadata", "path dHVzL3Jlc3VtZWQ=")], "").await;
    assert_eq!(open_patch(one, &upload, 0..size, &[]).await.break_off(&data[..70_000]).await, 503);
    assert_eq!(offset(two, &upload).await, 70_000);

    // A request that stalls commits what it has, and stays alive.
    let mut old = open_patch(one, &upload, 70_000..COMMITTED + 10, &[]).await;
    assert_eq!(old.status().await, 100);
    old.write(&data[70_000..COMMITTED]).await;
    let resume_at = eventually("the stalled request has committed", async || {
        // Less than 1 MiB may remain uncommitted.
        Some(offset(two, &upload).await).filter(|offset| *offset > COMMITTED - (1 << 20))
    })
    .await;
    let mut new = open_patch(two, &upload, resume_at..size, &[]).await;
    assert_eq!(new.status().await, 100);
    // The old request reaches its commit first, and still loses.
    old.write(&data[COMMITTED..COMMITTED + 10]).await;
    assert_eq!(old.status().await, 409);
    one.send("GET /tus/resumed", &[], "").await.expect(404);
    new.write(&data[resume_at..]).await;
    assert_eq!(new.status().await, 204);
    one.assert_stored("/tus/resumed", data).await;
    assert_eq!(offset(one, &upload).await, size);
}

/// A chunked request that stalls after the last byte leaves the same state as a node that dies there.
pub async fn head_completes_a_full_upload(one: &FilesApiClient, two: &FilesApiClient, data: &[u8]) {
    let upload = create(one, &[("upload-length", &data.len().to_string())], "").await;
    let mut stalled =
        one.open(&format!("PATCH {upload}"), &[VERSION, BYTES, ("upload-offset", "0")], None).await;
    assert_eq!(stalled.status().await, 100);
    stalled.write(&[format!("{:x}\r\n", data.len()).as_bytes(), data, b"\r\n"].concat()).await;
    let full = eventually("the stalled request has committed", async || {
        Some(head(two, &upload).await.expect(200)).filter(|state| state.header("upload-offset") != "0")
    })
    .await;
    two.assert_stored(&format!("/{}", full.header("flotilla-file")), data).await;
}

pub async fn names_are_not_taken_over(one: &FilesApiClient, two: &FilesApiClient) {
    // The metadata names `image.jpg`.
    let headers = [("upload-length", "3"), ("upload-metadata", "filename aW1hZ2UuanBn")];
    let (first, second) = (create(one, &headers, "").await, create(two, &headers, "").await);
    assert_eq!(
        patch(one, &first, 0, &[], "one").await.expect(204).header("flotilla-file"),
        "uploads/image.jpg"
    );
    assert_eq!(patch(two, &second, 0, &[], "two").await.expect(409).json()["code"], "file_exists");
    head(two, &second).await.expect(404);
    post(two, &headers, "").await.expect(409);
    two.assert_stored("/uploads/image.jpg", b"one").await;
    // The metadata names `uploads/image.jpg`.
    create(two, &[headers[0], ("upload-metadata", "path dXBsb2Fkcy9pbWFnZS5qcGc="), BYTES], "new").await;
    one.assert_stored("/uploads/image.jpg", b"new").await;
}

pub async fn concatenation_is_repeatable(one: &FilesApiClient, two: &FilesApiClient) {
    let front = create(one, &[PARTIAL, ("upload-length", "2"), BYTES], "ab").await;
    let back = create(two, &[PARTIAL, ("upload-length", "1")], "").await;
    let concat = format!("final;{} /v1/files{back} {}", one.url(&front), two.url(&front));
    // The metadata names `joined`.
    let headers = [("upload-concat", concat.as_str()), ("upload-metadata", "filename am9pbmVk")];
    post(one, &headers, "").await.expect(400);
    patch(one, &back, 0, &[], "c").await.expect(204);
    let (upload, racing) = tokio::join!(create(one, &headers, ""), create(two, &headers, ""));
    assert_eq!(racing, upload);
    assert_eq!(create(two, &headers, "").await, upload);
    two.assert_stored("/uploads/joined", b"abcab").await;
    let state = head(two, &upload).await.expect(200);
    assert_eq!(
        ["upload-offset", "upload-length", "upload-concat"].map(|name| state.header(name)),
        ["5", "5", &concat]
    );
    patch(one, &upload, 5, &[], "").await.expect(403);
    head(one, &front).await.expect(404);
    post(one, &headers[..1], "").await.expect(400);
}

/// `scoped` may write only below `scoped/own/`.
pub async fn scopes_apply(admin: &FilesApiClient, scoped: &FilesApiClient) {
    let length = ("upload-length", "1");
    post(scoped, &[length], "").await.expect(403);
    let foreign = create(admin, &[length], "").await;
    head(scoped, &foreign).await.expect(403);
    patch(scoped, &foreign, 0, &[], "x").await.expect(403);
    let concat = format!("final;{}", create(scoped, &[PARTIAL, length, BYTES], "x").await);
    post(scoped, &[("upload-concat", &concat)], "").await.expect(403);
    // The metadata names `scoped/own/b`.
    create(scoped, &[("upload-concat", &concat), ("upload-metadata", "path c2NvcGVkL293bi9i")], "").await;
    admin.assert_stored("/scoped/own/b", b"x").await;
}
