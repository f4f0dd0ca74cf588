//! HTTP requests, written as a line such as `PUT /v1/kv/a`, and their whole responses.

use bytes::Bytes;
use reqwest::RequestBuilder;
use reqwest::header::{CONTENT_TYPE, HeaderMap};
use serde_json::Value;
use std::net::Ipv4Addr;
use tests::{TEST_TIMEOUT, eventually, http};

/// An HTTP port, as one caller uses it.
#[derive(Clone)]
pub struct Api {
    http: reqwest::Client,
    address: String,
    prefix: &'static str,
    token: Option<String>,
}

impl Api {
    pub fn new(address: &str) -> Self {
        Self { http: http().clone(), address: address.to_owned(), prefix: "", token: None }
    }

    pub fn with_token(self, token: &str) -> Self {
        Self { token: Some(token.to_owned()), ..self }
    }

    /// Puts `prefix` in front of every path.
    pub fn below(self, prefix: &'static str) -> Self {
        Self { prefix, ..self }
    }

    /// Calls from another loopback address.
    pub fn with_source(self, source: Ipv4Addr) -> Self {
        let http = reqwest::Client::builder().no_proxy().tls_certs_only([]).timeout(TEST_TIMEOUT);
        let http = http.pool_max_idle_per_host(0).local_address(Some(source.into()));
        Self { http: http.build().expect("a client without certificates"), ..self }
    }

    pub fn url(&self, path: &str) -> String {
        format!("http://{}{}{path}", self.address, self.prefix)
    }

    /// A request for the caller to add to, or whose response is a stream.
    pub fn request(&self, line: &str) -> RequestBuilder {
        let (method, path) = line.split_once(' ').expect("a method and a path");
        let request = self.http.request(method.parse().expect("a method"), self.url(path));
        self.token.iter().fold(request, RequestBuilder::bearer_auth)
    }

    /// `None` if no whole response arrives.
    pub async fn try_send(&self, line: &str, body: impl Payload) -> Option<Reply> {
        Reply::try_fetch(body.attach(self.request(line))).await.ok()
    }

    pub async fn send(&self, line: &str, body: impl Payload) -> Reply {
        self.send_with(line, &[], body).await
    }

    pub async fn send_with(&self, line: &str, headers: &[(&str, &str)], body: impl Payload) -> Reply {
        let add = |request: RequestBuilder, (name, value): &(&str, &str)| request.header(*name, *value);
        Reply::fetch(body.attach(headers.iter().fold(self.request(line).timeout(TEST_TIMEOUT), add))).await
    }

    pub async fn get(&self, path: &str) -> Reply {
        self.send(&format!("GET {path}"), "").await
    }

    /// The body at `path`, whatever its status; empty if there is no response.
    pub async fn page(&self, path: &str) -> String {
        self.try_send(&format!("GET {path}"), "").await.map(|reply| reply.text()).unwrap_or_default()
    }

    /// Sends a request that must succeed.
    pub async fn call(&self, line: &str, body: impl Payload) -> Reply {
        let reply = self.send(line, body).await;
        assert!(reply.is_success(), "{line}: {} {}", reply.status, reply.text());
        reply
    }

    /// Repeats an idempotent request until it succeeds, as it may not during an election. A client error is final, and the
    /// node must respond.
    pub async fn retry(&self, line: &str, body: impl Payload + Clone) -> Reply {
        eventually(line, async || {
            let reply = match Reply::try_fetch(body.clone().attach(self.request(line))).await {
                Ok(reply) => reply,
                Err(error) if error.is_body() || error.is_decode() => return None,
                Err(error) => panic!("{line}: {error:?}"),
            };
            assert!(!(400..500).contains(&reply.status), "{line}: {} {}", reply.status, reply.text());
            Some(reply).filter(Reply::is_success)
        })
        .await
    }

    /// The first response that is no server error, from a node that may be starting or waking up. Unlike a wait for the expected
    /// response, this does not hide a stale one.
    pub async fn first_answer(&self, line: &str, body: impl Payload + Clone) -> Reply {
        let is_answer = |reply: &Reply| reply.status < 500 && reply.status != 429;
        eventually(line, async || self.try_send(line, body.clone()).await.filter(is_answer)).await
    }
}

/// The body of a request.
pub trait Payload {
    fn attach(self, request: RequestBuilder) -> RequestBuilder;
}

impl<T: AsRef<[u8]> + ?Sized> Payload for &T {
    fn attach(self, request: RequestBuilder) -> RequestBuilder {
        request.body(self.as_ref().to_vec())
    }
}

impl Payload for String {
    fn attach(self, request: RequestBuilder) -> RequestBuilder {
        request.body(self)
    }
}

/// `null` stands for no body.
impl Payload for Value {
    fn attach(self, request: RequestBuilder) -> RequestBuilder {
        match self {
            Self::Null => request.body(""),
            json => request.header(CONTENT_TYPE, "application/json").body(json.to_string()),
        }
    }
}

/// A whole response.
#[derive(Debug)]
pub struct Reply {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Reply {
    pub async fn try_fetch(request: RequestBuilder) -> reqwest::Result<Self> {
        let response = request.send().await?;
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        Ok(Self { status, headers, body: response.bytes().await? })
    }

    pub async fn fetch(request: RequestBuilder) -> Self {
        Self::try_fetch(request).await.expect("a whole response")
    }

    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    #[track_caller]
    pub fn expect(self, status: u16) -> Self {
        assert_eq!(self.status, status, "{:.500}", self.text());
        self
    }

    #[track_caller]
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).expect(name).to_str().expect("text")
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub fn status_and_text(&self) -> (u16, String) {
        (self.status, self.text())
    }

    /// The body of a 204 is `null`.
    #[track_caller]
    pub fn json(&self) -> Value {
        if self.status == 204 {
            return Value::Null;
        }
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {:.500}", self.text()))
    }

    /// For routes that may answer 200 with an empty body.
    #[track_caller]
    pub fn json_or_null(&self) -> Value {
        if self.body.is_empty() { Value::Null } else { self.json() }
    }

    /// On a page of metrics, the values of the samples that begin with `prefix` and contain `label`.
    pub fn samples(&self, prefix: &str, label: &str) -> impl Iterator<Item = u64> {
        let lines = str::from_utf8(&self.body).expect("text").lines();
        let samples = lines.filter(move |line| line.starts_with(prefix) && line.contains(label));
        samples.map(|line| line.rsplit(' ').next().and_then(|value| value.parse().ok()).expect(line))
    }

    /// The first of the [`samples`](Self::samples), which must exist.
    #[track_caller]
    pub fn sample(&self, prefix: &str) -> u64 {
        self.samples(prefix, "").next().expect(prefix)
    }
}
