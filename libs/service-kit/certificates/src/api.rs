//! The bodies of `/v1/certificates`. No response has a secret.

use crate::record::CertificateRecord;
use crate::sealing::SealingKey;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CertificateUpload {
    /// The name to store it under; by default its first domain.
    pub(crate) name: Option<String>,
    /// The certificate, followed by its issuers, and the unencrypted private key at any place.
    pub(crate) pem: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CertificateOrder {
    /// 1 to 100 DNS names, without wildcards.
    pub(crate) domains: Vec<String>,
    /// Must be true: you agree to the authority's terms of service.
    pub(crate) agree_terms: bool,
    /// The HTTPS URL of the authority's ACME directory.
    pub(crate) directory: String,
    /// The CA of that URL in PEM; by default the nodes use their machines' trust stores.
    pub(crate) directory_ca: Option<String>,
    /// The account's contact address.
    pub(crate) email: Option<String>,
    /// The key id of an external account binding.
    pub(crate) eab_key_id: Option<String>,
    /// Its MAC key in Base64.
    pub(crate) eab_key: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct CertificateList {
    pub(crate) certificates: Vec<CertificateStatus>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct CertificateStatus {
    pub(crate) name: String,
    /// The certificate's DNS names, or the ordered ones before it is issued.
    pub(crate) domains: Vec<String>,
    pub(crate) state: CertificateState,
    /// Unix time.
    pub(crate) expires_ms: Option<u64>,
    /// The ACME directory; null for a certificate that was added from files.
    pub(crate) directory: Option<String>,
    /// Whether an order or renewal that an admin has asked for is outstanding.
    pub(crate) is_requested: bool,
    /// The Unix time of the next renewal or retry.
    pub(crate) next_attempt_ms: Option<u64>,
    /// Why the last attempt failed.
    pub(crate) last_error: Option<String>,
    /// The certificate and its issuers in PEM; null in a list.
    pub(crate) chain: Option<String>,
}

/// `pending` has not been issued yet. `locked` was restored without the signing key, which opens its private key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum CertificateState {
    Pending,
    Valid,
    Expiring,
    Expired,
    Locked,
}

impl CertificateStatus {
    /// Without the chain.
    pub(crate) fn new(
        name: String,
        record: &CertificateRecord,
        key: Option<&SealingKey>,
        now_ms: u64,
    ) -> Self {
        let (issued, renewal) = (record.issued.as_ref(), record.renewal.as_ref());
        let state = match issued {
            None => CertificateState::Pending,
            Some(_) if record.is_locked(key) => CertificateState::Locked,
            Some(issued) if issued.expires_ms < now_ms => CertificateState::Expired,
            Some(issued) if issued.is_expiring(now_ms) => CertificateState::Expiring,
            Some(_) => CertificateState::Valid,
        };
        Self {
            name,
            domains: issued
                .map(|it| &it.domains)
                .or(renewal.map(|it| &it.domains))
                .cloned()
                .unwrap_or_default(),
            state,
            expires_ms: issued.map(|it| it.expires_ms),
            directory: renewal.map(|it| it.authority.directory.clone()),
            is_requested: renewal.is_some_and(|it| it.is_requested),
            next_attempt_ms: renewal.map(|it| it.next_attempt_ms),
            last_error: renewal.and_then(|it| it.last_error.clone()),
            chain: None,
        }
    }
}

/// A Unix time in RFC 3339, or a dash.
pub(crate) fn format_time(ms: Option<u64>) -> String {
    let time = ms.and_then(|ms| jiff::Timestamp::from_second((ms / 1_000).cast_signed()).ok());
    time.map_or_else(|| "-".to_owned(), |time| time.to_string())
}

/// A certificate's name has the form of a domain, and may be a wildcard.
pub(crate) fn parse_name(text: &str) -> Result<String, String> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    match rustls::pki_types::DnsName::try_from(name.strip_prefix("*.").unwrap_or(&name)).is_ok() {
        true => Ok(name),
        false if !text.is_ascii() => Err(format!("write an international domain in its xn-- form: {text}")),
        false => Err(format!("expected a DNS name such as shop.example.com, without scheme or port: {text}")),
    }
}

/// A domain that HTTP-01 can validate.
pub(crate) fn parse_domain(text: &str) -> Result<String, String> {
    match text.starts_with("*.") {
        true => Err(format!(
            "an HTTP challenge cannot prove a wildcard, so list each domain or use `flotilla cert add`: {text}"
        )),
        false => parse_name(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn domains_are_normalized_or_refused() {
        assert_eq!(parse_domain("Shop.Example.com.").unwrap(), "shop.example.com");
        assert_eq!(parse_name("*.a.test").unwrap(), "*.a.test");
        for text in
            ["", "*.a.test", "https://a.test", "a.test:443", "10.0.0.1", "bücher.test", "n1=host", ".."]
        {
            assert!(parse_domain(text).is_err(), "{text}");
        }
    }
}
