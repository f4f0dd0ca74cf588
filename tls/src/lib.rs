//! TLS for everything that listens and connects: clients, services' doors, and nodes among themselves.
//!
//! # Vocabulary
//! An **authority** signs certificates; who trusts it takes them for what they say. A **certificate** says by which names and
//! addresses its holder is reached, and the holder's **key** proves it. Nodes ask each other for one, and clients for a token.
//! Whoever has one of the authority is a node, unless it is said which names nodes have.
//!
//! # Changing over
//! A listener can take both plain connections and encrypted ones: the first byte of TLS is that of no other protocol that is
//! spoken here. So a cluster goes from one to the other without anybody being refused, by the steps of [`Mode`]. Files and mode
//! can be [read anew](Tls::reload) at any time, and hold for the connections that come then.

mod accepted;
mod files;
mod keeper;
mod meaning;
mod mode;
mod peers;
mod plain_http;
#[cfg(test)]
mod tests;
mod trial;
mod validity;
mod verifier;

pub use accepted::Accepted;
pub use files::{Error, Files};
pub use keeper::{Audience, Settings, Tls, trusting};
pub use meaning::{Explained, explained};
pub use mode::Mode;
pub use peers::is_peer_hostname;
pub use verifier::{of_this_machine, plain};

use rustls::crypto::CryptoProvider;
use rustls::{ClientConfig, ConfigBuilder, WantsVerifier};
use std::sync::{Arc, OnceLock};

/// What all ciphers come from.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    static OWN: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    OWN.get_or_init(|| Arc::new(rustls::crypto::aws_lc_rs::default_provider())).clone()
}

/// What the settings of each client begin with.
pub(crate) fn client() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    builder.expect("it has the ciphers of all versions")
}
