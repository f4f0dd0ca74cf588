//! The choice of a certificate by SNI.

use super::*;
use crate::{ClientPortTlsPolicy, VisitorCertificate};

const PRIVATE_PORT: ClientPortTlsPolicy = ClientPortTlsPolicy {
    mode: TlsMode::Required,
    prefers_visitor_certificates: false,
    prefers_http2: false,
};
const PUBLIC_PORT: ClientPortTlsPolicy =
    ClientPortTlsPolicy { prefers_visitor_certificates: true, prefers_http2: true, ..PRIVATE_PORT };

fn load(files: &CertificateFiles) -> Result<VisitorCertificate, String> {
    VisitorCertificate::from_pem(&fs::read(&files.certificate).unwrap(), &fs::read(&files.key).unwrap())
}

/// The protocol that a client of `name` negotiates if it trusts the CA of `files`, or else the reason that the node records.
async fn visit(
    tls: &Tls,
    policy: ClientPortTlsPolicy,
    name: &'static str,
    files: &CertificateFiles,
) -> String {
    let ((near, far), refusals) = (duplex(1 << 16), RefusalLog::default());
    let mut accepted = MaybeTlsStream::at_client_port(far, Vec::new(), tls, policy)
        .with_refusals(&refusals, "web", &"visitor");
    let mut config = client_config_with_ca(&files.authority).unwrap();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let visiting = async {
        let connector = TlsConnector::from(Arc::new(config));
        let mut stream = connector.connect(ServerName::try_from(name).unwrap(), near).await?;
        stream.write_u8(1).await.map(|()| stream)
    };
    match tokio::join!(accepted.read_u8(), visiting) {
        (Ok(_), Ok(stream)) => {
            String::from_utf8(stream.get_ref().1.alpn_protocol().unwrap().to_vec()).unwrap()
        }
        _ => refusals.summaries()[0].reason.to_owned(),
    }
}

/// Visitors get the certificate for their name, also from a node without TLS. Nodes and the cluster's clients keep the node's.
#[tokio::test]
async fn the_name_chooses_the_certificate() {
    let (folder, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (own, authority) =
        (create_identity(folder.path(), "cluster"), create_authority(other.path(), "public"));
    let public = issue_certificate(other.path(), &authority, &["Shop.test", "*.shop.test", "node"], GOOD);
    let expired = issue_certificate(other.path(), &authority, &["old.test", "www.shop.test"], (2000, 2001));
    let exact = issue_certificate(other.path(), &authority, &["api.shop.test"], (2000, 2900));
    let (secure, plain) = (Tls::new(TlsMode::Required, own.clone()).unwrap(), Tls::default());
    for tls in [&secure, &plain] {
        tls.visitor_certificates()
            .replace([&public, &expired, &exact].map(|files| load(files).unwrap()).to_vec());
        tls.refresh().unwrap();
        for (name, expected) in [
            ("SHOP.test", "h2"),
            ("www.shop.test", "h2"),
            ("node", "h2"),
            ("a.b.shop.test", "no certificate has the host name that a client asks for"),
            ("old.test", "a visitor certificate has expired or is not valid yet"),
        ] {
            assert_eq!(visit(tls, PUBLIC_PORT, name, &public).await, expected, "{name}");
        }
        assert_eq!(visit(tls, PRIVATE_PORT, "shop.test", &public).await, "http/1.1");
        assert_eq!(tls.visitor_certificates().find("API.shop.test.").unwrap().names(), ["api.shop.test"]);
    }
    assert_eq!(visit(&secure, PRIVATE_PORT, "node", &own).await, "http/1.1");
    echo_round_trip(&secure, TlsListenerAudience::Nodes, secure.connector()).await.unwrap();
    for connector in [None, client(&public)] {
        echo_round_trip(&plain, TlsListenerAudience::Clients, connector).await.unwrap();
    }
    secure.visitor_certificates().replace(Vec::new());
    assert_eq!(visit(&secure, PUBLIC_PORT, "node", &own).await, "h2");
    assert!(load(&CertificateFiles { key: own.key, ..public }).unwrap_err().contains("does not match"));
}

/// The names that a node accepts follow its reloaded certificate.
#[test]
fn names_follow_a_reload() {
    let folder = tempfile::tempdir().unwrap();
    let authority = create_authority(folder.path(), "cluster");
    let [old, new] =
        ["old.test", "new.test"].map(|name| issue_certificate(folder.path(), &authority, &[name], GOOD));
    let tls = Tls::new(TlsMode::Required, old.clone()).unwrap();
    assert!(tls.covers_host("old.test") && !tls.covers_host("new.test"));
    fs::copy(new.certificate, old.certificate).unwrap();
    fs::copy(new.key, old.key).unwrap();
    assert_eq!(tls.refresh(), Ok(true));
    assert!(tls.covers_host("new.test") && !tls.covers_host("old.test"));
}

/// A certificate expires with the last certificate of its issuer, but not with a cross-signed root.
#[test]
fn the_issuer_limits_the_expiry() {
    let folder = tempfile::tempdir().unwrap();
    let files = create_identity_valid_for(folder.path(), "issuer", (2000, 2040));
    let mut chain = fs::read_to_string(&files.certificate).unwrap();
    for (name, year, expected) in [("root", 2001, 2040), ("issuer", 2030, 2030), ("issuer", 2045, 2040)] {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.not_after = date_time_ymd(year, 1, 1);
        chain.push_str(&params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem());
        fs::write(&files.certificate, &chain).unwrap();
        assert_eq!(load(&files).unwrap().expires(), date_time_ymd(expected, 1, 1).unix_timestamp());
    }
}
