//! The client's access token and TLS settings.

use crate::Error;
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use std::fmt;
use std::path::Path;
#[cfg(feature = "tls")]
use {rustls::ClientConfig, std::sync::Arc, tls::Tls};

/// Why a build without TLS refuses an authority or an `https` address.
pub(crate) const NO_TLS: &str =
    "flotilla-client was built without its feature \"tls\": enable it in Cargo.toml";

/// The access token and TLS settings that a client uses with every node. Empty by default.
#[derive(Clone, Default)]
pub struct Credentials {
    /// The value of the `Authorization` header.
    token: Option<HeaderValue>,
    encryption: ClientTlsSetup,
    /// Whether the client belongs to a node's services.
    is_node: bool,
    /// Whether the client belongs to `flotilla restore`.
    is_restore: bool,
}

/// How connections are encrypted.
#[derive(Clone, Default)]
enum ClientTlsSetup {
    #[default]
    Off,
    /// A fixed set of trusted authorities.
    #[cfg(feature = "tls")]
    Trusting(Arc<ClientConfig>),
    /// The current TLS settings of the node that embeds this client.
    #[cfg(feature = "tls")]
    OfNode(Arc<Tls>),
}

impl Credentials {
    /// Sets the access token, as printed by `flotilla token create`.
    ///
    /// # Errors
    /// [`Error::Config`] if the token is malformed. The error does not include the token.
    pub fn with_token(self, token: &str) -> Result<Self, Error> {
        let is_plain = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
        let header_value = HeaderValue::try_from(format!("Bearer {token}")).ok().filter(|_| is_plain);
        let mut header_value = header_value.ok_or_else(|| Error::Config {
            field: "token",
            reason: "expected fl_name_ and hexadecimal digits; this text is empty or has another form"
                .to_owned(),
        })?;
        header_value.set_sensitive(true);
        Ok(Self { token: Some(header_value), ..self })
    }

    /// Enables TLS and trusts node certificates signed by an authority in this file.
    ///
    /// # Errors
    /// [`Error::Config`] if the file contains no authority.
    #[cfg(feature = "tls")]
    pub fn with_authority(self, file: &Path) -> Result<Self, Error> {
        let refused = |error: tls::Error| Error::Config { field: "authority", reason: error.to_string() };
        let config = tls::client_config_with_ca(file).map_err(refused)?;
        Ok(Self { encryption: ClientTlsSetup::Trusting(Arc::new(config)), ..self })
    }

    /// Enables TLS in builds with the feature `tls`.
    ///
    /// # Errors
    /// Always [`Error::Config`] in this build.
    #[cfg(not(feature = "tls"))]
    pub fn with_authority(self, _file: &Path) -> Result<Self, Error> {
        Err(Error::Config { field: "authority", reason: NO_TLS.to_owned() })
    }

    /// Uses a node's TLS settings.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn with_tls(self, tls: Arc<Tls>) -> Self {
        Self { encryption: ClientTlsSetup::OfNode(tls), ..self }
    }

    /// Marks requests as those of a node's own services. Where callers have no tokens, nodes count the watches of such requests
    /// apart from those of users at the same address, and apply no rate limit. It grants no permission.
    #[must_use]
    pub fn mark_as_node_service(self) -> Self {
        Self { is_node: true, ..self }
    }

    /// Marks requests as those of `flotilla restore`: see [`proto::RESTORE_HEADER`]. Nodes ignore the mark unless the caller is an admin.
    #[must_use]
    pub fn mark_as_restore(self) -> Self {
        Self { is_restore: true, ..self }
    }

    /// The headers that every request carries.
    pub(crate) fn headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        let program = HeaderValue::from_static(if self.is_node { "node" } else { "1" });
        headers.insert(HeaderName::from_static(proto::PROGRAM_HEADER), program);
        if self.is_restore {
            headers.insert(HeaderName::from_static(proto::RESTORE_HEADER), HeaderValue::from_static("1"));
        }
        if let Some(token) = &self.token {
            headers.insert(AUTHORIZATION, token.clone());
        }
        headers
    }

    /// Returns a builder for HTTP clients that send these credentials with every request. Use them only for nodes; they
    /// follow no redirects and use no proxy.
    #[cfg(feature = "tls")]
    pub fn http(&self) -> reqwest::ClientBuilder {
        let builder = reqwest::Client::builder()
            .default_headers(self.headers())
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy();
        match &self.encryption {
            ClientTlsSetup::Off => builder.tls_backend_preconfigured(tls::plaintext_client_config()),
            ClientTlsSetup::Trusting(config) => {
                builder.tls_backend_preconfigured(ClientConfig::clone(config))
            }
            ClientTlsSetup::OfNode(tls) => builder.tls_backend_preconfigured(tls.client_config()),
        }
    }

    /// The URL of `path`, which starts with a slash, on the node at `address`.
    pub fn url(&self, address: &str, path: &str) -> String {
        format!("{}://{address}{path}", if self.encrypts() { "https" } else { "http" })
    }

    /// Whether connections are encrypted.
    pub fn encrypts(&self) -> bool {
        match &self.encryption {
            ClientTlsSetup::Off => false,
            #[cfg(feature = "tls")]
            ClientTlsSetup::Trusting(_) => true,
            #[cfg(feature = "tls")]
            ClientTlsSetup::OfNode(tls) => tls.mode().connects_securely(),
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.token.is_some() { "a token" } else { "none" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `Debug` never shows a token, and the client rejects a malformed one before sending it.
    #[test]
    fn tokens_are_not_shown() {
        let credentials = Credentials::default().with_token("fl_a_0123").expect("a token");
        assert!(!format!("{credentials:?} {:?}", credentials.headers()).contains("0123"));
        #[cfg(feature = "tls")]
        assert!(!format!("{:?}", credentials.http()).contains("0123"));
        for bad in ["", "0123\n", "a 0123", "0123ä"] {
            let error = Credentials::default().with_token(bad).expect_err(bad);
            assert!(!error.to_string().contains("0123"), "{error}");
        }
    }
}
