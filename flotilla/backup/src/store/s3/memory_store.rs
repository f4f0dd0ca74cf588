//! A store for tests, with small objects and a clock of its own. It counts requests, and can cut its client off at any write.

use super::bucket::S3Bucket;
use super::endpoint::S3Endpoint;
use crate::observer::Silent;
use httpdate::fmt_http_date;
use reqwest::Url;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

#[derive(Clone, Default)]
pub(crate) struct MemoryS3Store {
    /// The contents of each key, and when they were written.
    objects: BTreeMap<String, (Vec<u8>, Duration)>,
    pub(crate) now: Duration,
    pub(crate) requests: usize,
    /// At 0 it refuses every request, which leaves what a killed client would.
    pub(crate) writes_left: Option<usize>,
    pub(crate) refuses_deletes: bool,
}

impl MemoryS3Store {
    /// Serves the bucket `b` until the runtime ends.
    pub(crate) async fn start() -> (Arc<Mutex<Self>>, Arc<S3Bucket>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let bucket = connect_bucket(&format!("http://{}", listener.local_addr().unwrap()));
        let store = Arc::new(Mutex::new(Self { now: Duration::from_secs(1_700_000_000), ..Self::default() }));
        let served = store.clone();
        common::task::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                common::task::spawn(serve_connection(BufReader::new(stream), served.clone()));
            }
        });
        (store, bucket)
    }

    fn respond(&mut self, head: &str, body: Vec<u8>) -> Vec<u8> {
        let words = Vec::from_iter(head.splitn(3, ' '));
        let url = Url::parse(&format!("http://127.0.0.1{}", words[1])).unwrap();
        let key = url.path().strip_prefix("/b/").unwrap();
        let (status, body) = match words[0] {
            _ if self.writes_left == Some(0) => (403, Vec::new()),
            "DELETE" if self.refuses_deletes => (403, Vec::new()),
            "GET" if key.is_empty() => (200, self.list_prefix(&url).into_bytes()),
            "GET" => self.read_object(key, header_value(head, "range: bytes=")),
            "PUT" => self.write_object(key, Some(body)),
            "DELETE" => self.write_object(key, None),
            _ => (501, Vec::new()),
        };
        self.requests += 1;
        let written = self.objects.get(key).map_or(self.now, |(_, written)| *written);
        let [now, written] = [self.now, written].map(|time| fmt_http_date(UNIX_EPOCH + time));
        let head = format!(
            "HTTP/1.1 {status} X\r\ndate: {now}\r\nlast-modified: {written}\r\ncontent-length: {}\r\n\r\n",
            body.len()
        );
        [head.into_bytes(), body].concat()
    }

    fn write_object(&mut self, key: &str, contents: Option<Vec<u8>>) -> (u16, Vec<u8>) {
        self.writes_left = self.writes_left.map(|left| left - 1);
        match contents {
            Some(contents) => self.objects.insert(key.to_owned(), (contents, self.now)),
            None => self.objects.remove(key),
        };
        (200, Vec::new())
    }

    fn read_object(&self, key: &str, range: Option<&str>) -> (u16, Vec<u8>) {
        let Some((contents, _)) = self.objects.get(key) else { return (404, Vec::new()) };
        let Some((first, last)) = range.and_then(|range| range.split_once('-')) else {
            return (200, contents.clone());
        };
        let [first, last] = [first, last].map(|offset| offset.parse::<usize>().unwrap());
        let part = Vec::from_iter(contents.iter().take(last + 1).skip(first).copied());
        (if part.is_empty() { 416 } else { 206 }, part)
    }

    fn list_prefix(&self, url: &Url) -> String {
        let prefix = url.query_pairs().find(|(name, _)| name == "prefix").unwrap().1;
        let entries = BTreeSet::from_iter(self.objects.iter().filter_map(|(key, (contents, _))| {
            Some(match key.strip_prefix(&*prefix)?.split_once('/') {
                Some((folder, _)) => {
                    format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>")
                }
                None => format!("<Contents><Key>{key}</Key><Size>{}</Size></Contents>", contents.len()),
            })
        }));
        format!(
            "<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">{}</ListBucketResult>",
            String::from_iter(entries)
        )
    }
}

/// A client of the bucket `b` at `url`.
pub(super) fn connect_bucket(url: &str) -> Arc<S3Bucket> {
    let variable = |name: &str| match name {
        "AWS_ENDPOINT_URL" => Some(url),
        _ => name.contains("ACCESS_KEY").then_some("key"),
    };
    let http = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    Arc::new(S3Bucket::new(
        S3Endpoint { http, ..S3Endpoint::from_variables("b", variable).unwrap() },
        Arc::new(Silent),
    ))
}

/// The head and the body of the next request; `None` once the client has gone.
pub(super) async fn read_request(stream: &mut BufReader<TcpStream>) -> Option<(String, Vec<u8>)> {
    let mut head = String::new();
    while stream.read_line(&mut head).await.ok()? > 2 {}
    let mut body =
        vec![0; header_value(&head, "content-length: ").map_or(0, |length| length.parse().unwrap())];
    stream.read_exact(&mut body).await.ok()?;
    (!head.is_empty()).then_some((head, body))
}

async fn serve_connection(mut stream: BufReader<TcpStream>, store: Arc<Mutex<MemoryS3Store>>) {
    while let Some((head, body)) = read_request(&mut stream).await {
        let response = store.lock().unwrap().respond(&head, body);
        if stream.write_all(&response).await.is_err() {
            break;
        }
    }
}

fn header_value<'a>(head: &'a str, prefix: &str) -> Option<&'a str> {
    head.lines().find_map(|line| line.strip_prefix(prefix))
}
