//! Clients that present certificates.

use super::*;
use crate::files::{load_private_key, load_root_store};
use crate::provider::crypto_provider;
use crate::{ClientAuthority, client_config_with_certificate};
use rcgen::{CustomExtension, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, NameConstraints, SigningKey};
use rustls::ClientConfig;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

/// A node, and the separate CA of its clients.
struct ClientPortFixture {
    folders: [tempfile::TempDir; 2],
    node: CertificateFiles,
    issuer: Issuer<'static, KeyPair>,
    authority: ClientAuthority,
    /// The client's key, with a certificate for it.
    client: CertificateFiles,
}

impl ClientPortFixture {
    fn new() -> Self {
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let node = create_identity(folders[0].path(), "nodes");
        let issuer = create_authority(folders[1].path(), "clients");
        let client = issue_certificate(folders[1].path(), &issuer, &["app"], GOOD);
        Self { authority: ClientAuthority::load(&client.authority).unwrap(), folders, node, issuer, client }
    }

    fn issue(&self, change: &dyn Fn(&mut CertificateParams)) -> Vec<u8> {
        let key = KeyPair::from_pem(&fs::read_to_string(&self.client.key).unwrap()).unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "app");
        change(&mut params);
        params.signed_by(&key, &self.issuer).unwrap().der().to_vec()
    }

    fn issue_ca(&self, change: fn(&mut CertificateParams)) -> Vec<u8> {
        self.issue(&|params| {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            change(params);
        })
    }

    fn issue_version_1(&self, change: fn(&mut CertificateParams)) -> Vec<u8> {
        let split =
            |der: &[u8]| yasna::parse_der(der, |all| all.collect_sequence_of(|it| it.read_der())).unwrap();
        let join = |fields: &[Vec<u8>]| {
            yasna::construct_der(|all| {
                all.write_sequence(|all| fields.iter().for_each(|it| all.next().write_der(it)))
            })
        };
        let mut parts = split(&self.issue(&change));
        parts[0] = join(&split(&parts[0])[1..7]);
        let signature = self.issuer.key().sign(&parts[0]).unwrap();
        parts[2] = yasna::construct_der(|bits| bits.write_bitvec_bytes(&signature, signature.len() * 8));
        join(&parts)
    }

    /// The subject that the node learns.
    async fn connect(&self, config: ClientConfig) -> std::io::Result<Option<String>> {
        let ((near, far), tls) = (duplex(1 << 16), Tls::new(TlsMode::Required, self.node.clone()).unwrap());
        let mut accepted = MaybeTlsStream::new(far, &tls, TlsListenerAudience::Clients);
        accepted.request_client_certificate(&self.authority);
        let connecting =
            TlsConnector::from(Arc::new(config)).connect(ServerName::try_from("node").unwrap(), near);
        let (greeted, _client) = tokio::join!(accepted.write_all(b"hello"), connecting);
        greeted.map(|()| accepted.client_identity().map(|identity| identity.subject))
    }

    /// With each version of TLS.
    async fn assert_admits(&self, certificate: &[u8], key: &Path, expected: bool) {
        for version in rustls::ALL_VERSIONS {
            let key =
                crypto_provider().key_provider.load_private_key(load_private_key(key).unwrap()).unwrap();
            let presented = SingleCertAndKey::from(CertifiedKey::new(vec![certificate.to_vec().into()], key));
            let config = ClientConfig::builder_with_provider(crypto_provider())
                .with_protocol_versions(&[*version])
                .unwrap()
                .with_root_certificates(load_root_store(&self.node.authority).unwrap())
                .with_client_cert_resolver(Arc::new(presented));
            assert_eq!(
                self.connect(config).await.ok(),
                expected.then(|| Some("CN=app".to_owned())),
                "{version:?}"
            );
        }
    }
}

/// Version 3, version 1 and `CA:TRUE` name their holder, if it has the key, until the CA is replaced by one of the same name.
#[tokio::test]
async fn certificates_name_their_holder_while_the_ca_is_trusted() {
    let port = ClientPortFixture::new();
    let certificates = [
        port.issue(&|_| {}),
        port.issue_version_1(|_| {}),
        port.issue_ca(|_| {}),
        port.issue_ca(|it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth]),
    ];
    assert_eq!(port.authority.refresh(), Ok(false));
    fs::write(port.authority.path(), "").unwrap();
    assert!(port.authority.refresh().is_err());
    for certificate in &certificates {
        port.assert_admits(certificate, &port.client.key, true).await;
        port.assert_admits(certificate, &port.node.key, false).await;
    }
    create_authority(port.folders[1].path(), "clients");
    assert_eq!(port.authority.refresh(), Ok(true));
    for certificate in &certificates {
        port.assert_admits(certificate, &port.client.key, false).await;
    }
}

/// Version 1 and `CA:TRUE` escape no check of time, purpose, critical extensions or name constraints.
#[tokio::test]
async fn openssl_defaults_escape_no_check() {
    let port = ClientPortFixture::new();
    for certificate in [
        port.issue_version_1(|it| it.not_after = date_time_ymd(2000, 1, 1)),
        port.issue_version_1(|it| it.not_before = date_time_ymd(3000, 1, 1)),
        port.issue_ca(|it| it.not_after = date_time_ymd(2000, 1, 1)),
        port.issue_ca(|it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]),
        port.issue_ca(|it| {
            it.custom_extensions.push(CustomExtension::from_oid_content(&[1, 2, 3], vec![5, 0]));
            it.custom_extensions[0].set_criticality(true);
        }),
    ] {
        port.assert_admits(&certificate, &port.client.key, false).await;
    }
    let mut constrained = CertificateParams::default();
    constrained.distinguished_name.push(DnType::CommonName, "clients");
    constrained.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let permitted_subtrees = vec![GeneralSubtree::DnsName("example.com".into())];
    constrained.name_constraints =
        Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
    fs::write(port.authority.path(), constrained.self_signed(port.issuer.key()).unwrap().pem()).unwrap();
    assert_eq!(port.authority.refresh(), Ok(true));
    port.assert_admits(&port.issue_ca(|_| {}), &port.client.key, false).await;
}

/// A client may present no certificate, but not a node's, nor one without its key.
#[tokio::test]
async fn a_certificate_is_optional() {
    let port = ClientPortFixture::new();
    let (node, client) = (&port.node, &port.client);
    let config =
        |certificate: &Path, key: &Path| client_config_with_certificate(&node.authority, certificate, key);
    assert_eq!(port.connect(client_config_with_ca(&node.authority).unwrap()).await.unwrap(), None);
    assert!(port.connect(config(&client.certificate, &client.key).unwrap()).await.unwrap().is_some());
    assert!(port.connect(config(&node.certificate, &node.key).unwrap()).await.is_err());
    assert!(config(&client.certificate, &node.key).is_err());
}
