//! The HTTP client for external servers.

/// Builds an HTTP client for external servers. It uses TLS for `https` URLs, this machine's trust store, and no proxy.
pub fn external_http_client() -> reqwest::ClientBuilder {
    reqwest::Client::builder()
        .user_agent("flotilla")
        .no_proxy()
        .tls_backend_preconfigured(tls::system_roots_client_config())
}
