//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `ErrorExplainingStream`"]
pub use crate::ErrorExplainingStream as Explained;
#[deprecated = "use `TlsListenerAudience`"]
pub use crate::TlsListenerAudience as Audience;
#[deprecated = "use `TlsMode`"]
pub use crate::TlsMode as Mode;

#[deprecated = "use `CertificateFiles`"]
pub type Files = crate::CertificateFiles;
#[deprecated = "use `MaybeTlsStream`"]
pub type Accepted<S> = crate::MaybeTlsStream<S>;
#[deprecated = "use `TlsSettings`"]
pub type Settings = crate::TlsSettings;

#[deprecated = "use `client_config_with_ca`"]
pub fn trusting(authority: &std::path::Path) -> Result<rustls::ClientConfig, crate::Error> {
    crate::client_config_with_ca(authority)
}

#[deprecated = "use `explain_tls_error`"]
pub fn explained(error: std::io::Error) -> std::io::Error {
    crate::explain_tls_error(error)
}

#[deprecated = "use `plaintext_client_config`"]
pub fn plain() -> rustls::ClientConfig {
    crate::plaintext_client_config()
}

#[deprecated = "use `system_roots_client_config`"]
pub fn of_this_machine() -> rustls::ClientConfig {
    crate::system_roots_client_config()
}
