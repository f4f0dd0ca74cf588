//! Files: inside their key, in one chunk and in several, through HTTP and S3, and an upload that stays open until the next round.

use super::kind::{Items, Kind, content, list, text};
use crate::operations::procedures::installation::{Installation, send_successfully, send_until};
use futures_util::future::{LocalBoxFuture, join_all};
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use tests::rounds;

const BUCKET: &str = "/v1/files/photos";
const UPLOADS: &str = "/v1/files/-/uploads";

/// Holds the id of the open upload.
const UPLOAD_KEY: &str = "/v1/files/notes/open-upload";

const CHUNK_BYTES: usize = 4 << 20;
const PART_BYTES: usize = 20_000;

pub struct Files;

impl Kind for Files {
    fn names(&self) -> &'static [&'static str] {
        &["files", "chunks"]
    }

    fn write<'a>(&'a self, to: &'a Installation, round: u64) -> LocalBoxFuture<'a, Items> {
        Box::pin(async move {
            let mut sizes = vec![(format!("small/{round}"), 900), ("overwritten".into(), 9_000)];
            sizes.extend((0..4).map(|number| (format!("medium/{round}/{number}"), 30_000)));
            if round < rounds(3, 1) {
                sizes.push((format!("large/{round}"), CHUNK_BYTES + 70_000));
            }
            let mut items = Items::new();
            for (name, length) in sizes {
                let bytes = content(&format!("{name} {round}"), length);
                to.send(&format!("PUT {BUCKET}/{name}"), bytes.clone()).await;
                items.push((name, bytes.into()));
            }
            let name = format!("s3/{round}");
            send_successfully(|| s3_request(to, Method::PUT, &name).body(content(&name, 12_000))).await;
            items.push((name.clone(), content(&name, 12_000).into()));
            if round > 0 {
                items.push(complete_upload(to, round - 1).await);
            }
            items.push(begin_upload(to, round).await);
            items
        })
    }

    fn read<'a>(&'a self, from: &'a Installation) -> LocalBoxFuture<'a, Items> {
        Box::pin(async move {
            let listing = from.get_json(BUCKET).await;
            assert!(listing["next"].is_null(), "one page has all files");
            let reads = list(&listing["files"]).iter().map(async |file| {
                let name = text(&file["path"]).trim_start_matches("photos/");
                let bytes = match name.starts_with("s3/") {
                    true => send_successfully(|| s3_request(from, Method::GET, name)).await,
                    false => from.send(&format!("GET {BUCKET}/{name}"), "").await,
                };
                (name.to_owned(), bytes.into())
            });
            let mut items = join_all(reads).await;
            let upload = open_upload(from).await;
            let (status, body) =
                send_until(|| from.request(&format!("GET {upload}")), |status| status < 500).await;
            if status == 200 {
                let parts = &serde_json::from_slice::<Value>(&body).expect("JSON")["parts"];
                items.push(("the open upload".into(), format!("{} part", list(parts).len()).into()));
            }
            items
        })
    }

    fn delete<'a>(&'a self, from: &'a Installation, round: u64) -> LocalBoxFuture<'a, Vec<String>> {
        Box::pin(async move {
            let names = [format!("small/{round}"), format!("medium/{round}/0")];
            for name in &names {
                from.delete(&format!("{BUCKET}/{name}")).await;
            }
            names.into()
        })
    }
}

fn s3_request(to: &Installation, method: Method, name: &str) -> RequestBuilder {
    to.credentials.s3_key.request(method, to.next_address_of("s3"), &format!("/photos/{name}"), to.now_ms())
}

/// The name and the bytes of the file that `round` begins to upload.
fn uploaded_file(round: u64) -> (String, String) {
    let name = format!("uploaded/{round}");
    (name.clone(), content(&name, 2 * PART_BYTES))
}

async fn begin_upload(to: &Installation, round: u64) -> (String, Vec<u8>) {
    let (name, bytes) = uploaded_file(round);
    let description = json!({"path": format!("photos/{name}"), "size": bytes.len(), "name": "procedures"});
    let upload = to.send(&format!("POST {UPLOADS}"), description.to_string()).await;
    let id = text(&serde_json::from_slice::<Value>(&upload).expect("JSON")["id"]).to_owned();
    to.send(&format!("PUT {UPLOADS}/{id}?offset=0"), bytes[..PART_BYTES].to_owned()).await;
    to.send(&format!("PUT {UPLOAD_KEY}"), id).await;
    ("the open upload".into(), "1 part".into())
}

async fn open_upload(from: &Installation) -> String {
    format!("{UPLOADS}/{}", String::from_utf8_lossy(&from.send(&format!("GET {UPLOAD_KEY}"), "").await))
}

async fn complete_upload(to: &Installation, round: u64) -> (String, Vec<u8>) {
    let ((name, bytes), upload) = (uploaded_file(round), open_upload(to).await);
    to.send(&format!("PUT {upload}?offset={PART_BYTES}"), bytes[PART_BYTES..].to_owned()).await;
    to.send(&format!("POST {upload}/complete"), "").await;
    (name, bytes.into())
}
