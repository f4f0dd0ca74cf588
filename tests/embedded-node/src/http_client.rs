//! Plain HTTP requests, each on a connection of its own.

use reqwest::{Client, RequestBuilder};
use std::sync::LazyLock;
use test_support::TEST_TIMEOUT;

static CLIENT: LazyLock<Client> = LazyLock::new(|| {
    let builder = Client::builder().no_proxy().timeout(TEST_TIMEOUT).pool_max_idle_per_host(0);
    builder.tls_certs_only([]).build().expect("a client without certificates can be built")
});

/// `line` is like `GET /health`.
pub(crate) fn request(address: &str, line: &str, token: Option<&str>) -> RequestBuilder {
    let (method, path) = line.split_once(' ').expect("a method and a path");
    let request = CLIENT.request(method.parse().expect("a method"), format!("http://{address}{path}"));
    token.into_iter().fold(request, RequestBuilder::bearer_auth)
}

/// Sends `body` as JSON, and returns the response's status and text.
pub(crate) async fn fetch(request: RequestBuilder, body: &str) -> (u16, String) {
    let request = request.header("content-type", "application/json").body(body.to_owned());
    let response = request.send().await.expect("a response");
    (response.status().as_u16(), response.text().await.expect("a whole body"))
}
