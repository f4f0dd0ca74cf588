//! A certificate authority in a temporary folder.

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use std::fs;
use std::path::PathBuf;
use tempfile::TempDir;
use tls::CertificateFiles;

pub(crate) struct TemporaryAuthority {
    folder: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

impl TemporaryAuthority {
    pub(crate) fn new(name: &str) -> Self {
        let (key, mut params) = (KeyPair::generate().expect("a key"), CertificateParams::default());
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).expect("it is valid").pem();
        let authority =
            Self { folder: tempfile::tempdir().expect("a folder"), issuer: Issuer::new(params, key) };
        fs::write(authority.path(), certificate).expect("it is written");
        authority
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.folder.path().join("authority.pem")
    }

    /// For 127.0.0.1, with the subject `CN=name`.
    pub(crate) fn issue(&self, name: &str) -> CertificateFiles {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).expect("a valid host");
        params.distinguished_name.push(DnType::CommonName, name);
        let certificate = params.signed_by(&key, &self.issuer).expect("it is valid").pem();
        let path = self.folder.path().join(format!("holder-{name}.pem"));
        fs::write(&path, [certificate, key.serialize_pem()].concat()).expect("it is written");
        CertificateFiles { certificate: path.clone(), key: path, authority: self.path() }
    }
}
