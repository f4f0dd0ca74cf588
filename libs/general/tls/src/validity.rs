//! Parses a certificate's validity period (RFC 5280, section 4.1).

use rustls::pki_types::CertificateDer;
use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Result, BERReader, Tag};

/// The first and last second of validity, in Unix time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ValidityPeriod {
    pub(crate) not_before: i64,
    pub(crate) expires: i64,
}

/// The certificate's validity period; `None` if it is malformed.
pub(crate) fn parse_validity(certificate: &CertificateDer<'_>) -> Option<ValidityPeriod> {
    let read = yasna::parse_der(certificate, |certificate| {
        certificate.read_sequence(|certificate| {
            let validity = certificate.next().read_sequence(|signed| {
                let version = Tag::context(0);
                signed.read_optional(|all| all.read_tagged(version, |version| version.read_der()))?;
                for _ in ["serial number", "signature's algorithm", "issuer"] {
                    signed.next().read_der()?;
                }
                let validity = signed.next().read_sequence(|validity| {
                    Ok(ValidityPeriod {
                        not_before: parse_asn1_time(validity.next())?,
                        expires: parse_asn1_time(validity.next())?,
                    })
                })?;
                while signed.read_optional(|rest| rest.read_der())?.is_some() {}
                Ok(validity)
            })?;
            while certificate.read_optional(|signature| signature.read_der())?.is_some() {}
            Ok(validity)
        })
    });
    read.ok()
}

/// Years up to 2049 are encoded as `UTCTime`, later ones as `GeneralizedTime`.
fn parse_asn1_time(reader: BERReader<'_, '_>) -> ASN1Result<i64> {
    Ok(match reader.lookahead_tag()? {
        TAG_UTCTIME => reader.read_utctime()?.datetime().unix_timestamp(),
        _ => reader.read_generalized_time()?.datetime().unix_timestamp(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    /// Both time encodings parse, and other bytes do not.
    #[test]
    fn times_are_read() {
        let certificate = |year| {
            let mut params = CertificateParams::new(vec!["node".to_owned()]).unwrap();
            params.not_before = date_time_ymd(year, 1, 31);
            params.not_after = date_time_ymd(year, 2, 1);
            params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
        };
        for (year, expires) in [(2030, 1_896_134_400), (2060, 2_842_819_200)] {
            assert_eq!(
                parse_validity(&certificate(year)),
                Some(ValidityPeriod { not_before: expires - 86_400, expires })
            );
        }
        let good = certificate(2030);
        for bad in [&good[..good.len() / 2], b"", b"nonsense"] {
            assert_eq!(parse_validity(&CertificateDer::from(bad)), None);
        }
    }
}
