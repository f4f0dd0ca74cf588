//! Verifies the certificates of a port's clients; never those of nodes or servers.
//!
//! webpki refuses two kinds that plain `openssl` commands make, and that etcd accepts: version 1, and `CA:TRUE`. They pass here if
//! a trusted CA without name constraints has signed them directly. That leaves no path to build: the signature, the validity
//! period and the purpose decide.

use crate::files::{self, load_root_store};
use crate::provider::crypto_provider;
use crate::x509::CertificateFields;
use common::error::find_cause;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};
use std::path::Path;
use std::sync::Arc;
use webpki::Error::{CaUsedAsEndEntity, UnsupportedCertVersion};
use webpki::{EndEntityCert, RawPublicKeyEntity, spki_for_anchor};

#[derive(Debug)]
pub(crate) struct ClientCertificateVerifier {
    pub(crate) authorities: Arc<RootCertStore>,
    strict: Arc<dyn ClientCertVerifier>,
}

impl ClientCertificateVerifier {
    pub(crate) fn load(path: &Path) -> Result<Self, files::Error> {
        let authorities = Arc::new(load_root_store(path)?);
        let strict =
            WebPkiClientVerifier::builder_with_provider(authorities.clone(), crypto_provider()).build();
        Ok(Self { authorities, strict: strict.map_err(|error| files::Error::new(path, error))? })
    }

    fn is_signed_directly(&self, fields: &CertificateFields) -> bool {
        let algorithms = crypto_provider().signature_verification_algorithms.all;
        self.authorities.roots.iter().any(|authority| {
            authority.name_constraints.is_none()
                && authority.subject[..] == *fields.issuer.value()
                && algorithms.iter().any(|algorithm| {
                    algorithm.signature_alg_id()[..] == *fields.signature_algorithm.value()
                        && is_signed_by(
                            &spki_for_anchor(authority),
                            *algorithm,
                            &fields.signed,
                            &fields.signature,
                        )
                })
        })
    }
}

impl ClientCertVerifier for ClientCertificateVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.strict.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let refusal = match self.strict.verify_client_cert(certificate, intermediates, now) {
            Err(refusal) if is_about_version_or_ca_flag(&refusal) => refusal,
            result => return result,
        };
        // webpki's parser refuses the critical extensions that it does not know.
        let fields = CertificateFields::parse(certificate)
            .filter(|fields| {
                fields.optional_fields.is_empty() || EndEntityCert::try_from(certificate).is_ok()
            })
            .filter(|fields| self.is_signed_directly(fields))
            .ok_or(refusal)?;
        match now.as_secs().cast_signed() {
            now if now < fields.validity.not_before => Err(CertificateError::NotValidYet.into()),
            now if now > fields.validity.expires => Err(CertificateError::Expired.into()),
            _ if !fields.allows_client_auth() => Err(CertificateError::InvalidPurpose.into()),
            _ => Ok(ClientCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(key) = version_1_key(certificate) else {
            return self.strict.verify_tls12_signature(message, certificate, signed);
        };
        let schemes = crypto_provider().signature_verification_algorithms.mapping;
        let is_valid = schemes.iter().any(|(scheme, algorithms)| {
            *scheme == signed.scheme
                && algorithms.iter().any(|it| is_signed_by(&key, *it, message, signed.signature()))
        });
        if is_valid {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(key) = version_1_key(certificate) else {
            return self.strict.verify_tls13_signature(message, certificate, signed);
        };
        verify_tls13_signature_with_raw_key(
            message,
            &key,
            signed,
            &crypto_provider().signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.strict.supported_verify_schemes()
    }
}

fn is_about_version_or_ca_flag(refusal: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::Other(cause)) = refusal else { return false };
    matches!(find_cause::<webpki::Error>(cause), Some(UnsupportedCertVersion | CaUsedAsEndEntity))
}

/// The key of a verified certificate that webpki cannot read.
fn version_1_key(certificate: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
    match EndEntityCert::try_from(certificate) {
        Err(UnsupportedCertVersion) => Some(CertificateFields::parse(certificate)?.public_key.into()),
        _ => None,
    }
}

fn is_signed_by(
    key: &SubjectPublicKeyInfoDer<'_>,
    algorithm: &dyn SignatureVerificationAlgorithm,
    message: &[u8],
    signature: &[u8],
) -> bool {
    RawPublicKeyEntity::try_from(key)
        .is_ok_and(|key| key.verify_signature(algorithm, message, signature).is_ok())
}
