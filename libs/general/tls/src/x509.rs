//! Parses the fields of a certificate of any version (RFC 5280, section 4.1).

use rustls::pki_types::CertificateDer;
use yasna::models::{GeneralizedTime, TaggedDerValue, UTCTime};
use yasna::tags::{TAG_GENERALIZEDTIME, TAG_UTCTIME};
use yasna::{ASN1Error, ASN1ErrorKind, ASN1Result, BERReader, Tag};

const EXTENDED_KEY_USAGE: [u64; 4] = [2, 5, 29, 37];
const CLIENT_AUTH: [u64; 9] = [1, 3, 6, 1, 5, 5, 7, 3, 2];

/// The first and last second of validity, in Unix time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ValidityPeriod {
    pub(crate) not_before: i64,
    pub(crate) expires: i64,
}

/// A certificate's fields, most of them still encoded. Parsing verifies nothing.
pub(crate) struct CertificateFields {
    /// What the signature covers: all other fields.
    pub(crate) signed: Vec<u8>,
    pub(crate) signature: Vec<u8>,
    pub(crate) signature_algorithm: TaggedDerValue,
    pub(crate) issuer: TaggedDerValue,
    pub(crate) validity: ValidityPeriod,
    pub(crate) subject: Vec<u8>,
    pub(crate) public_key: Vec<u8>,
    /// The unique ids and the list of extensions, which version 1 lacks.
    pub(crate) optional_fields: Vec<TaggedDerValue>,
}

impl CertificateFields {
    /// `None` if it is malformed.
    pub(crate) fn parse(certificate: &[u8]) -> Option<Self> {
        let [signed, _algorithm, signature] =
            <[Vec<u8>; 3]>::try_from(split_sequence(certificate).ok()?).ok()?;
        let (signature, _) = yasna::parse_der(&signature, |bits| bits.read_bitvec_bytes()).ok()?;
        let parsed = yasna::parse_der(&signed, |fields| {
            fields.read_sequence(|fields| {
                fields.read_optional(|field| {
                    field.read_tagged(Tag::context(0), |version| version.read_der())
                })?;
                let _serial_number = fields.next().read_der()?;
                let mut parsed = Self {
                    signed: signed.clone(),
                    signature,
                    signature_algorithm: fields.next().read_tagged_der()?,
                    issuer: fields.next().read_tagged_der()?,
                    validity: fields.next().read_sequence(|validity| {
                        Ok(ValidityPeriod {
                            not_before: parse_asn1_time(validity.next())?,
                            expires: parse_asn1_time(validity.next())?,
                        })
                    })?,
                    subject: fields.next().read_der()?,
                    public_key: fields.next().read_der()?,
                    optional_fields: Vec::new(),
                };
                while let Some(field) = fields.read_optional(|field| field.read_tagged_der())? {
                    parsed.optional_fields.push(field);
                }
                Ok(parsed)
            })
        });
        parsed.ok()
    }

    /// Whether its extended key usage, if it has one, includes TLS clients.
    pub(crate) fn allows_client_auth(&self) -> bool {
        self.optional_fields.iter().filter(|field| field.tag() == Tag::context(3)).all(|extensions| {
            split_sequence(extensions.value())
                .is_ok_and(|all| all.iter().all(|it| extension_allows_client_auth(it).unwrap_or(false)))
        })
    }
}

/// The certificate's validity period; `None` if it is malformed.
pub(crate) fn parse_validity(certificate: &CertificateDer<'_>) -> Option<ValidityPeriod> {
    Some(CertificateFields::parse(certificate)?.validity)
}

fn split_sequence(sequence: &[u8]) -> ASN1Result<Vec<Vec<u8>>> {
    check_lengths(sequence).ok_or(ASN1Error::new(ASN1ErrorKind::Invalid))?;
    yasna::parse_der(sequence, |items| items.collect_sequence_of(|item| item.read_der()))
}

/// `None` unless every value, at any depth, ends within its parent. yasna overflows when it skips one with a length near 2^64.
fn check_lengths(encoded: &[u8]) -> Option<()> {
    const CONSTRUCTED: u8 = 0x20;
    const LONG_TAG: u8 = 0x1f;
    let mut pending = vec![encoded];
    while let Some(values) = pending.pop() {
        let Some((&[tag, first], rest)) = values.split_first_chunk::<2>() else { continue };
        let (length, rest) = match first {
            _ if tag & LONG_TAG == LONG_TAG => return None,
            0..=0x7f => (usize::from(first), rest),
            0x81..=0x83 => {
                let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
                (digits.iter().fold(0_usize, |length, digit| length * 256 + usize::from(*digit)), rest)
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length)?;
        pending.push(rest);
        pending.extend((tag & CONSTRUCTED != 0).then_some(content));
    }
    Some(())
}

fn extension_allows_client_auth(extension: &[u8]) -> ASN1Result<bool> {
    let fields = split_sequence(extension)?;
    let [kind, .., value] = &fields[..] else { return Ok(false) };
    if !is_oid(kind, &EXTENDED_KEY_USAGE) {
        return Ok(true);
    }
    let purposes = split_sequence(&yasna::parse_der(value, |value| value.read_bytes())?)?;
    Ok(purposes.iter().any(|purpose| is_oid(purpose, &CLIENT_AUTH)))
}

fn is_oid(encoded: &[u8], expected: &[u64]) -> bool {
    yasna::parse_der(encoded, |oid| oid.read_oid()).is_ok_and(|oid| oid.components()[..] == *expected)
}

/// Years up to 2049 are encoded as `UTCTime`, later ones as `GeneralizedTime`.
fn parse_asn1_time(reader: BERReader<'_, '_>) -> ASN1Result<i64> {
    let time = reader.read_tagged_der()?;
    let seconds = match (time.tag(), time.value()) {
        (TAG_UTCTIME, text) => UTCTime::parse(text).map(|time| time.datetime().unix_timestamp()),
        // Only the RFC's form: yasna panics if an offset from UTC leads beyond the year 9999.
        (TAG_GENERALIZEDTIME, text @ [digits @ .., b'Z']) if digits.iter().all(u8::is_ascii_digit) => {
            GeneralizedTime::parse(text).map(|time| time.datetime().unix_timestamp())
        }
        _ => None,
    };
    seconds.ok_or(ASN1Error::new(ASN1ErrorKind::Invalid))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    /// A client's certificate is parsed before its signature is checked, so a time or a length that overflows must not panic.
    #[test]
    fn overflows_are_refused() {
        let parsed = crate::fuzzing::samples().into_iter().map(|it| CertificateFields::parse(&it).is_some());
        assert_eq!(Vec::from_iter(parsed), [true, false, false]);
    }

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
