//! TLS for all listeners and connections: clients, services and traffic between nodes.
//!
//! # Vocabulary
//! An **authority** (CA) signs certificates. A **certificate** lists its holder's names and addresses, and the holder's
//! private **key** proves ownership. Nodes authenticate with certificates, clients with tokens. Any certificate signed by
//! the CA identifies a node, unless the allowed peer names are configured.
//!
//! # Changing over
//! A listener can accept both plain and encrypted connections, because no other supported protocol starts with TLS's first
//! byte. A cluster can therefore migrate through the steps of [`Mode`] without rejecting connections. Files and mode can be
//! [reloaded](Tls::reload) at any time and apply to new connections.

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

/// The process-wide crypto provider.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    static OWN: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    OWN.get_or_init(|| Arc::new(rustls::crypto::aws_lc_rs::default_provider())).clone()
}

/// The base of every client configuration.
pub(crate) fn client() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    builder.expect("it has the ciphers of all versions")
}
