//! By what nodes know a client.

use crate::Error;
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use std::fmt;
use std::path::Path;
#[cfg(feature = "tls")]
use {rustls::ClientConfig, std::sync::Arc, tls::Tls};

/// Why a build without TLS refuses an authority or an `https` address.
pub(crate) const NO_TLS: &str =
    "flotilla-client was built without its feature \"tls\": enable it in Cargo.toml";

/// What a client shows to every node that it asks. By default nothing.
#[derive(Clone, Default)]
pub struct Credentials {
    /// What the header says that carries the token.
    token: Option<HeaderValue>,
    encryption: Encryption,
    /// Whether the client belongs to a node's services.
    is_node: bool,
}

/// How connections are encrypted.
#[derive(Clone, Default)]
enum Encryption {
    #[default]
    Off,
    /// Whom to trust is said once.
    #[cfg(feature = "tls")]
    Trusting(Arc<ClientConfig>),
    /// As the node does that this client is part of, from one moment to the next.
    #[cfg(feature = "tls")]
    OfNode(Arc<Tls>),
}

impl Credentials {
    /// With a token as `flotilla token create` tells it.
    ///
    /// # Errors
    /// [`Error::Config`] where no token looks like that. The text is not repeated.
    pub fn with_token(self, token: &str) -> Result<Self, Error> {
        let is_plain = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
        let said = HeaderValue::try_from(format!("Bearer {token}")).ok().filter(|_| is_plain);
        let mut said = said.ok_or_else(|| Error::Config {
            field: "token",
            reason: "expected fl_name_ and hexadecimal digits; this text is empty or has another form"
                .to_owned(),
        })?;
        said.set_sensitive(true);
        Ok(Self { token: Some(said), ..self })
    }

    /// Encrypts, and trusts nodes whose certificates come from an authority in this file.
    ///
    /// # Errors
    /// [`Error::Config`] where the file names none.
    #[cfg(feature = "tls")]
    pub fn with_authority(self, file: &Path) -> Result<Self, Error> {
        let refused = |error: tls::Error| Error::Config { field: "authority", reason: error.to_string() };
        let config = tls::trusting(file).map_err(refused)?;
        Ok(Self { encryption: Encryption::Trusting(Arc::new(config)), ..self })
    }

    /// Would encrypt, with the feature `tls`.
    ///
    /// # Errors
    /// Always [`Error::Config`] in this build.
    #[cfg(not(feature = "tls"))]
    pub fn with_authority(self, _file: &Path) -> Result<Self, Error> {
        Err(Error::Config { field: "authority", reason: NO_TLS.to_owned() })
    }

    /// Encrypts as a node does.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn with_tls(self, tls: Arc<Tls>) -> Self {
        Self { encryption: Encryption::OfNode(tls), ..self }
    }

    /// Marks requests as those of a node's own services. Where callers have no tokens, nodes count the watches of such requests
    /// apart from those of users at the same address. It grants no permission.
    #[must_use]
    pub fn for_node(self) -> Self {
        Self { is_node: true, ..self }
    }

    /// The headers that every request carries.
    pub(crate) fn headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        let program = HeaderValue::from_static(if self.is_node { "node" } else { "1" });
        headers.insert(HeaderName::from_static(proto::PROGRAM_HEADER), program);
        if let Some(token) = &self.token {
            headers.insert(AUTHORIZATION, token.clone());
        }
        headers
    }

    /// Makes clients of HTTP that show them with each request, and so are for nodes alone: they follow nobody elsewhere and
    /// use no proxy.
    #[cfg(feature = "tls")]
    pub fn http(&self) -> reqwest::ClientBuilder {
        let builder = reqwest::Client::builder()
            .default_headers(self.headers())
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy();
        match &self.encryption {
            Encryption::Off => builder.tls_backend_preconfigured(tls::plain()),
            Encryption::Trusting(config) => builder.tls_backend_preconfigured(ClientConfig::clone(config)),
            Encryption::OfNode(tls) => builder.tls_backend_preconfigured(tls.client_config()),
        }
    }

    /// Where the node at `address` serves `path`, which begins with a slash.
    pub fn url(&self, address: &str, path: &str) -> String {
        format!("{}://{address}{path}", if self.encrypts() { "https" } else { "http" })
    }

    /// Whether connections are encrypted.
    pub fn encrypts(&self) -> bool {
        match &self.encryption {
            Encryption::Off => false,
            #[cfg(feature = "tls")]
            Encryption::Trusting(_) => true,
            #[cfg(feature = "tls")]
            Encryption::OfNode(tls) => tls.mode().connects_securely(),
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

    /// A token is never shown, and what cannot be one is refused before it is sent.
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
