//! Reads a certificate, its issuers and its key from PEM as people save it, and says what is wrong with it.

use crate::api::format_time;
use crate::record::IssuedCertificate;
use crate::sealing::SealingKey;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use service_host::VisitorCertificate;
use webpki::EndEntityCert;

/// Every node holds all certificates in memory.
pub(crate) const PEM_BYTES_MAX: usize = 64 << 10;

/// How far an authority's clock may be ahead of the cluster's.
const CLOCK_SKEW_MS_MAX: u64 = 5 * 60_000;

const ENCRYPTED_KEY: &str = "the private key is encrypted: decrypt it with `openssl pkey -in KEY -out PLAIN`";

/// A chain and its key that a listener can serve.
pub(crate) struct ValidatedPem {
    chain: String,
    key: String,
    leaf: VisitorCertificate,
}

impl ValidatedPem {
    /// No error repeats any of `text`.
    pub(crate) fn parse(text: &str, now_ms: u64) -> Result<Self, String> {
        let PemSections { certificates, mut keys } = PemSections::split(text)?;
        check_chain_order(&decode_certificates(&certificates)?)?;
        let key = keys.pop().ok_or("there is no private key: give its file too")?;
        if !keys.is_empty() {
            return Err("there are several private keys: give only that of the certificate".to_owned());
        }
        let chain = certificates.concat();
        let leaf = VisitorCertificate::from_pem(chain.as_bytes(), key.as_bytes())?;
        match [leaf.not_before(), leaf.expires()].map(seconds_to_ms) {
            [_, end] if end < now_ms => {
                Err(format!("the certificate or its issuer expired at {}", format_time(Some(end))))
            }
            [start, _] if start > now_ms + CLOCK_SKEW_MS_MAX => {
                Err(format!("the certificate is not valid before {}", format_time(Some(start))))
            }
            _ => Ok(Self { chain, key, leaf }),
        }
    }

    /// At least one.
    pub(crate) fn domains(&self) -> &[String] {
        self.leaf.names()
    }

    pub(crate) fn seal(self, key: &SealingKey) -> IssuedCertificate {
        IssuedCertificate {
            domains: self.domains().to_vec(),
            chain: self.chain,
            key: key.seal(self.key.as_bytes()),
            not_before_ms: seconds_to_ms(self.leaf.not_before()),
            expires_ms: seconds_to_ms(self.leaf.expires()),
        }
    }
}

/// The distinct sections of a text, without what surrounds them.
#[derive(Default)]
pub(crate) struct PemSections {
    pub(crate) certificates: Vec<String>,
    keys: Vec<String>,
}

impl PemSections {
    /// Line ends, indentation and byte order marks do not matter, nor does a missing line end between two files.
    pub(crate) fn split(text: &str) -> Result<Self, String> {
        if text.len() > PEM_BYTES_MAX {
            return Err(format!("the PEM is longer than {PEM_BYTES_MAX} bytes"));
        }
        let mut sections = Self::default();
        for section in text.split("-----BEGIN ").skip(1) {
            let parts = section.split_once("-----END ").and_then(|(section, _)| section.split_once("-----"));
            let (label, body) = parts.ok_or("the PEM is cut short: a BEGIN line has no END line")?;
            let list = match label {
                "CERTIFICATE" => &mut sections.certificates,
                _ if label == "ENCRYPTED PRIVATE KEY" || body.contains(",ENCRYPTED") => {
                    return Err(ENCRYPTED_KEY.to_owned());
                }
                "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => &mut sections.keys,
                _ => continue,
            };
            let body = Vec::from_iter(body.split_whitespace()).join("\n");
            let section = format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n");
            if !list.contains(&section) {
                list.push(section);
            }
        }
        Ok(sections)
    }
}

/// Refuses an empty list.
pub(crate) fn decode_certificates(sections: &[String]) -> Result<Vec<CertificateDer<'static>>, String> {
    if sections.is_empty() {
        return Err(
            "there is no certificate: expected PEM with the line -----BEGIN CERTIFICATE-----".to_owned()
        );
    }
    let decoded = sections.iter().zip(1_u32..).map(|(section, number)| {
        CertificateDer::from_pem_slice(section.as_bytes())
            .map_err(|_| format!("certificate {number} has damaged Base64"))
    });
    decoded.collect()
}

/// Each certificate must have issued an earlier one; with cross-signing, that need not be the previous one.
fn check_chain_order(chain: &[CertificateDer<'_>]) -> Result<(), String> {
    let mut issuers: Vec<Vec<u8>> = Vec::new();
    for (der, number) in chain.iter().zip(1_u32..) {
        let certificate = match EndEntityCert::try_from(der) {
            Ok(certificate) => certificate,
            // An old root, or a CA with a critical extension that only visitors need to understand.
            Err(webpki::Error::UnsupportedCertVersion | webpki::Error::UnsupportedCriticalExtension)
                if number > 1 =>
            {
                break;
            }
            Err(error) => {
                return Err(format!("certificate {number} is not valid X.509 of version 3: {error}"));
            }
        };
        if number > 1 && !issuers.contains(&certificate.subject().to_vec()) {
            return Err(format!(
                "the chain is out of order: certificate {number} has issued none before it; put the domain's certificate first, then its issuers"
            ));
        }
        issuers.push(certificate.issuer().to_vec());
    }
    Ok(())
}

fn seconds_to_ms(seconds: i64) -> u64 {
    u64::try_from(seconds).unwrap_or(0) * 1_000
}

#[cfg(test)]
mod tests {
    use super::*;
    use aws_lc_rs::encoding::{AsDer, EcPrivateKeyRfc5915Der};
    use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair};
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use rcgen::{CertificateParams, DnType, Issuer, KeyPair, date_time_ymd};

    /// In 2030.
    const NOW_MS: u64 = 1_900_000_000_000;

    /// A certificate for 2030, its issuer's, and its key.
    fn issue(key: &KeyPair) -> [String; 3] {
        let (mut ca, ca_key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        ca.distinguished_name.push(DnType::CommonName, "authority");
        let ca_pem = ca.self_signed(&ca_key).unwrap().pem();
        let mut leaf = CertificateParams::new(vec!["a.test".to_owned()]).unwrap();
        (leaf.not_before, leaf.not_after) = (date_time_ymd(2030, 1, 1), date_time_ymd(2031, 1, 1));
        [leaf.signed_by(key, &Issuer::new(ca, ca_key)).unwrap().pem(), ca_pem, key.serialize_pem()]
    }

    fn section(label: &str, der: &[u8]) -> String {
        format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der))
    }

    /// The stored chain is the same however the files were saved, and never has the key.
    #[test]
    fn files_are_read_as_people_save_them() {
        let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let [leaf, ca, key] = issue(&pair);
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, pair.serialized_der()).unwrap();
        let sec1: EcPrivateKeyRfc5915Der<'_> = pair.private_key().as_der().unwrap();
        for text in [
            format!("\u{feff}{key}\u{feff}{leaf}{ca}").replace('\n', "\r\n"),
            format!("Bag Attributes\n{}{}{key}", leaf.trim(), ca.trim()).replace('\n', "\n  "),
            format!(
                "{leaf}{leaf}{ca}{}{}",
                section("EC PARAMETERS", b"x"),
                section("EC PRIVATE KEY", sec1.as_ref())
            ),
        ] {
            assert_eq!(ValidatedPem::parse(&text, NOW_MS).unwrap().chain, format!("{leaf}{ca}"));
        }
        let rsa = KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap();
        // PKCS#8 puts a header of 26 bytes before PKCS#1.
        let text = format!("{}{}", issue(&rsa)[0], section("RSA PRIVATE KEY", &rsa.serialized_der()[26..]));
        assert_eq!(ValidatedPem::parse(&text, NOW_MS).unwrap().domains(), ["a.test"]);
    }

    #[test]
    fn refusals_name_their_cause() {
        let [leaf, ca, key] = issue(&KeyPair::generate().unwrap());
        let other = KeyPair::generate().unwrap().serialize_pem();
        for (text, now_ms, cause) in [
            (key.clone(), NOW_MS, "no certificate"),
            (leaf.clone(), NOW_MS, "no private key"),
            (leaf[..100].to_owned(), NOW_MS, "cut short"),
            (format!("{leaf}{key}{other}"), NOW_MS, "several private keys"),
            (format!("{leaf}{other}"), NOW_MS, "match"),
            (format!("{ca}{leaf}{key}"), NOW_MS, "out of order"),
            (format!("{leaf}{}{key}", section("CERTIFICATE", b"x")), NOW_MS, "certificate 2 is not valid"),
            (key.replace("PRIVATE", "ENCRYPTED PRIVATE"), NOW_MS, "is encrypted"),
            (key.replacen('\n', "\nProc-Type: 4,ENCRYPTED\n", 1), NOW_MS, "is encrypted"),
            (format!("{leaf}{key}"), 2 * NOW_MS, "expired at 2031-01-01T00:00:00Z"),
            (format!("{leaf}{key}"), 0, "not valid before 2030"),
        ] {
            let error = ValidatedPem::parse(&text, now_ms).err().unwrap_or_default();
            assert!(error.contains(cause), "{cause}: {error}");
        }
    }

    proptest::proptest! {
        /// Sections round-trip, and a key reaches neither the chain nor an error.
        #[test]
        fn sections_round_trip_and_leak_no_key(
            text in "(-----BEGIN (CERTIFICATE-----|PRIVATE KEY-----s3cret)[-Aé \r\n]{0,6}(-----END X-----\n?){0,2}){1,4}",
        ) {
            match PemSections::split(&text) {
                Ok(PemSections { certificates, keys }) => {
                    assert!(!certificates.concat().contains("s3cret"));
                    let again = PemSections::split(&[keys.concat(), certificates.concat()].concat()).unwrap();
                    assert_eq!((again.certificates, again.keys), (certificates, keys));
                }
                Err(error) => assert!(!error.contains("s3cret")),
            }
        }
    }
}
