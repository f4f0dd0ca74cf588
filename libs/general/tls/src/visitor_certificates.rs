//! The certificates that a node shows to visitors, by host name. They never identify a node, so any authority may sign them and
//! they need no `clientAuth`.

use crate::files::describe_pem_error;
use crate::provider::crypto_provider;
use crate::x509::{ValidityPeriod, parse_validity};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::CertifiedKey;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;
use webpki::EndEntityCert;

/// A certificate chain for visitors, with its private key.
#[derive(Clone, Debug)]
pub struct VisitorCertificate {
    pub(crate) key: Arc<CertifiedKey>,
    names: Arc<[String]>,
    validity: ValidityPeriod,
}

/// A node's visitor certificates. Clones are the same set.
#[derive(Clone, Debug, Default)]
pub struct VisitorCertificates(watch::Sender<VisitorCertificateIndex>);

#[derive(Debug, Default)]
struct VisitorCertificateIndex {
    by_name: BTreeMap<String, Vec<VisitorCertificate>>,
    is_loading: bool,
}

impl VisitorCertificate {
    /// Parses a chain, leaf first, and its key. It checks neither the issuer nor the dates.
    ///
    /// # Errors
    /// Says what is unusable, without key material.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, String> {
        let unreadable = |error, what| format!("cannot read the {what}: {}", describe_pem_error(error, what));
        let chain = CertificateDer::pem_slice_iter(chain).collect::<Result<Vec<_>, _>>();
        let chain = chain.map_err(|error| unreadable(error, "certificate"))?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|error| unreadable(error, "private key"))?;
        let leaf = chain.first().ok_or("the chain has no certificate")?;
        let mut validity = parse_validity(leaf).ok_or("the certificate is malformed")?;
        let leaf = EndEntityCert::try_from(leaf)
            .map_err(|error| format!("the certificate is malformed or unsupported: {error}"))?;
        // Higher certificates may be cross-signed roots, whose expiry harms no client that has the root itself.
        let issuers = chain
            .iter()
            .filter(|der| EndEntityCert::try_from(*der).is_ok_and(|it| it.subject() == leaf.issuer()));
        if let Some(expires) = issuers.filter_map(parse_validity).map(|it| it.expires).max() {
            validity.expires = validity.expires.min(expires);
        }
        let names: Vec<String> = leaf.valid_dns_names().map(str::to_ascii_lowercase).collect();
        if names.is_empty() {
            return Err("the first certificate has no DNS name in its subjectAltName".to_owned());
        }
        let key = CertifiedKey::from_der(chain, key, &crypto_provider()).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => "the private key does not match the certificate".to_owned(),
            _ => format!("the private key is unusable: {error}"),
        })?;
        Ok(Self { key: Arc::new(key), names: names.into(), validity })
    }

    /// Its DNS names in lowercase, such as `example.com` and `*.example.com`.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// The start of the leaf's validity, in Unix seconds.
    pub fn not_before(&self) -> i64 {
        self.validity.not_before
    }

    /// When the leaf or its issuer in the chain expires, in Unix seconds.
    pub fn expires(&self) -> i64 {
        self.validity.expires
    }

    /// Whether it is valid by this machine's clock.
    pub(crate) fn is_current(&self) -> bool {
        (self.not_before()..=self.expires()).contains(&UnixTime::now().as_secs().cast_signed())
    }
}

impl VisitorCertificates {
    /// Replaces the whole set, for new connections.
    pub fn replace(&self, certificates: Vec<VisitorCertificate>) {
        let mut index = VisitorCertificateIndex::default();
        for certificate in certificates {
            for name in certificate.names() {
                index.by_name.entry(name.clone()).or_default().push(certificate.clone());
            }
        }
        self.0.send_replace(index);
    }

    /// Makes [`loaded`](Self::loaded) wait for the next [`replace`](Self::replace).
    pub fn mark_loading(&self) {
        self.0.send_modify(|index| index.is_loading = true);
    }

    /// Completes when the set is not loading.
    pub async fn loaded(&self) {
        drop(self.0.subscribe().wait_for(|index| !index.is_loading).await);
    }

    /// The certificate for `host`: a current one before others, then an exact name before a wildcard, then the last to expire.
    pub fn find(&self, host: &str) -> Option<VisitorCertificate> {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        let wildcard = host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
        let index = self.0.borrow();
        let candidates = [index.by_name.get(&host), wildcard.and_then(|name| index.by_name.get(&name))];
        let candidates = candidates.into_iter().flatten().flatten();
        candidates.max_by_key(|it| (it.is_current(), it.names.contains(&host), it.expires())).cloned()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.borrow().by_name.is_empty()
    }
}
