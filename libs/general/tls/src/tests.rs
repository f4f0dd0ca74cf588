//! Both ends of real handshakes, on streams in memory.

mod clients;
mod visitors;

use crate::server_stream::UNSENT_BYTES_MAX;
use crate::{
    CertificateFiles, Error, MaybeTlsStream, Tls, TlsListenerAudience, TlsMode, TlsSettings,
    client_config_with_ca, explain_tls_error,
};
use common::refusals::RefusalLog;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};
use rustls::pki_types::ServerName;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

/// The default validity of a test certificate, in years.
const GOOD: (i32, i32) = (2000, 3000);

/// Makes an authority of that name, and a node's files signed by it.
fn create_identity(folder: &Path, authority: &str) -> CertificateFiles {
    issue_certificate(folder, &create_authority(folder, authority), &["node"], GOOD)
}

/// The same, where the node's certificate is good from the first of these years up to the second.
fn create_identity_valid_for(folder: &Path, authority: &str, years: (i32, i32)) -> CertificateFiles {
    issue_certificate(folder, &create_authority(folder, authority), &["node"], years)
}

fn create_authority(folder: &Path, authority: &str) -> Issuer<'static, KeyPair> {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, authority);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    fs::write(folder.join("authority.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
    Issuer::new(params, key)
}

/// Issues a certificate for these names.
fn issue_certificate(
    folder: &Path,
    authority: &Issuer<'static, KeyPair>,
    names: &[&str],
    (from, to): (i32, i32),
) -> CertificateFiles {
    let path = |end: &str| -> PathBuf { folder.join(format!("{}{end}", names.join("-"))) };
    let (own, names) = (KeyPair::generate().unwrap(), names.iter().map(|name| (*name).to_owned()));
    let mut holder = CertificateParams::new(names.collect::<Vec<_>>()).unwrap();
    (holder.not_before, holder.not_after) = (date_time_ymd(from, 1, 1), date_time_ymd(to, 1, 1));
    fs::write(path(".pem"), holder.signed_by(&own, authority).unwrap().pem()).unwrap();
    fs::write(path("-key.pem"), own.serialize_pem()).unwrap();
    CertificateFiles {
        certificate: path(".pem"),
        key: path("-key.pem"),
        authority: folder.join("authority.pem"),
    }
}

/// The reply of an echo server to a client that uses `connector`, or plaintext.
async fn echo_round_trip(
    tls: &Tls,
    audience: TlsListenerAudience,
    connector: Option<TlsConnector>,
) -> std::io::Result<String> {
    let (near, far) = duplex(1 << 16);
    let mut accepted = MaybeTlsStream::new(far, tls, audience);
    let serving = async {
        let mut received = [0; 5];
        accepted.read_exact(&mut received).await?;
        accepted.write_all(&received).await?;
        accepted.shutdown().await
    };
    let asking = async {
        let mut text = String::new();
        match connector {
            None => send_and_read(near, &mut text).await?,
            Some(connector) => {
                send_and_read(
                    connector.connect(ServerName::try_from("node").unwrap(), near).await?,
                    &mut text,
                )
                .await?;
            }
        }
        Ok(text)
    };
    // A rejection may surface on either side.
    let (served, client_result) = tokio::join!(serving, asking);
    served.and(client_result)
}

async fn send_and_read<S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin>(
    mut stream: S,
    text: &mut String,
) -> std::io::Result<()> {
    stream.write_all(b"hello").await?;
    stream.read_to_string(text).await.map(drop)
}

fn client(files: &CertificateFiles) -> Option<TlsConnector> {
    Some(TlsConnector::from(Arc::new(client_config_with_ca(&files.authority).unwrap())))
}

/// A listener accepts plain and TLS connections until TLS is required, and adjacent modes interoperate.
#[tokio::test]
async fn modes_change_over_step_by_step() {
    let folder = tempfile::tempdir().unwrap();
    let files = create_identity(folder.path(), "one");
    let modes = [TlsMode::Off, TlsMode::Accept, TlsMode::Prefer, TlsMode::Required];
    let node = |mode| Tls::new(mode, files.clone()).unwrap();
    for mode in modes {
        let tls = node(mode);
        assert_eq!(
            echo_round_trip(&tls, TlsListenerAudience::Clients, None).await.is_ok(),
            mode != TlsMode::Required,
            "{mode:?}"
        );
        assert_eq!(
            echo_round_trip(&tls, TlsListenerAudience::Clients, client(&files)).await.is_ok(),
            mode != TlsMode::Off,
            "{mode:?}"
        );
    }
    for pair in modes.windows(2) {
        for (from, to) in [(pair[0], pair[1]), (pair[1], pair[0])] {
            let answer = echo_round_trip(&node(to), TlsListenerAudience::Nodes, node(from).connector()).await;
            assert_eq!(answer.unwrap(), "hello", "{from:?} to {to:?}");
        }
    }
}

/// Nodes authenticate each other by certificate; a missing one, or one from another CA, is rejected.
#[tokio::test]
async fn nodes_know_each_other() {
    let (folder, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (files, others) = (create_identity(folder.path(), "one"), create_identity(other.path(), "two"));
    let tls = Tls::new(TlsMode::Required, files.clone()).unwrap();
    assert_eq!(echo_round_trip(&tls, TlsListenerAudience::Nodes, tls.connector()).await.unwrap(), "hello");
    assert!(
        echo_round_trip(&tls, TlsListenerAudience::Nodes, client(&files)).await.is_err(),
        "it has no certificate"
    );
    let stranger = Tls::new(
        TlsMode::Required,
        CertificateFiles { authority: files.authority.clone(), ..others.clone() },
    );
    assert!(
        echo_round_trip(&tls, TlsListenerAudience::Nodes, stranger.unwrap().connector()).await.is_err(),
        "another authority signed it"
    );
    assert!(
        echo_round_trip(&tls, TlsListenerAudience::Clients, client(&others)).await.is_err(),
        "a client trusts another authority"
    );
}

/// With peer hostnames configured, both ends reject other certificates from the same CA. Changes apply to new connections.
#[tokio::test]
async fn names_tell_nodes_from_others() {
    let folder = tempfile::tempdir().unwrap();
    let authority = create_authority(folder.path(), "one");
    let of = |name| issue_certificate(folder.path(), &authority, &["node", name], GOOD);
    let (node, service) = (of("n1.nodes.test"), of("shop.test"));
    let narrow = |files: &CertificateFiles, names: &[&str]| TlsSettings {
        files: files.clone(),
        peer_hostnames: names.iter().map(|name| (*name).to_owned()).collect(),
    };
    let anybody = Tls::new(TlsMode::Required, service.clone()).unwrap();
    for names in [&["*.Nodes.test"][..], &["n2.nodes.test", "n1.nodes.test"]] {
        let tls = Tls::new(TlsMode::Required, narrow(&node, names)).unwrap();
        assert_eq!(
            echo_round_trip(&tls, TlsListenerAudience::Nodes, tls.connector()).await.unwrap(),
            "hello"
        );
        let refused = echo_round_trip(&tls, TlsListenerAudience::Nodes, anybody.connector())
            .await
            .unwrap_err()
            .to_string();
        assert!(refused.ends_with("tls.peer_allowed_hostnames allows: node, shop.test"), "{refused}");
        assert!(
            echo_round_trip(&anybody, TlsListenerAudience::Nodes, tls.connector()).await.is_err(),
            "it answers as a node"
        );
        assert_eq!(
            echo_round_trip(&tls, TlsListenerAudience::Clients, client(&node)).await.unwrap(),
            "hello"
        );
        assert!(tls.is_peer());
        assert!(!Tls::new(TlsMode::Required, narrow(&service, names)).unwrap().is_peer());
    }
    let tls = Tls::new(TlsMode::Required, node.clone()).unwrap();
    assert_eq!(
        echo_round_trip(&tls, TlsListenerAudience::Nodes, anybody.connector()).await.unwrap(),
        "hello"
    );
    // One label, as in a certificate.
    for names in [&["*.test"][..], &["nodes.test", "*.n1.nodes.test"]] {
        assert_eq!(tls.reload(TlsMode::Required, narrow(&node, names)), Ok(true));
        assert_eq!(tls.refresh(), Ok(false));
        assert!(!tls.is_peer(), "{names:?}");
    }
    assert!(echo_round_trip(&tls, TlsListenerAudience::Nodes, anybody.connector()).await.is_err());
}

/// Changed files apply to new connections; invalid ones change nothing and are named in the error.
#[tokio::test]
async fn certificates_change_while_in_use() {
    let (folder, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (old, new) = (create_identity(folder.path(), "one"), create_identity(other.path(), "two"));
    let tls = Arc::new(Tls::new(TlsMode::Required, old.clone()).unwrap());
    let kept = Some(TlsConnector::from(Arc::new(tls.client_config())));
    assert_eq!(echo_round_trip(&tls, TlsListenerAudience::Clients, kept.clone()).await.unwrap(), "hello");
    assert_eq!(tls.refresh(), Ok(false));
    assert!(tls.expires().is_some() && tls.not_before() < tls.expires());
    assert_eq!((Tls::default().expires(), Tls::default().not_before()), (None, None));
    let old_client = client(&old);
    for (from, to) in
        [(&new.certificate, &old.certificate), (&new.key, &old.key), (&new.authority, &old.authority)]
    {
        fs::copy(from, to).unwrap();
    }
    assert_eq!(tls.refresh(), Ok(true));
    assert_eq!(echo_round_trip(&tls, TlsListenerAudience::Clients, client(&new)).await.unwrap(), "hello");
    assert_eq!(echo_round_trip(&tls, TlsListenerAudience::Clients, kept).await.unwrap(), "hello");
    assert!(echo_round_trip(&tls, TlsListenerAudience::Clients, old_client).await.is_err());
    fs::write(&old.key, "nonsense").unwrap();
    let Err(Error { path, why }) = tls.refresh() else { panic!("it was taken") };
    assert!(path == old.key && !why.contains("nonsense"), "{why}");
    assert_eq!(echo_round_trip(&tls, TlsListenerAudience::Clients, client(&new)).await.unwrap(), "hello");
}

/// Puts another certificate with its key into the place of that of `files`.
fn replace_certificate(files: &CertificateFiles, by: &CertificateFiles) {
    fs::copy(&by.certificate, &files.certificate).unwrap();
    fs::copy(&by.key, &files.key).unwrap();
}

/// A reload does not replace a good certificate with one that is expired, not yet valid or untrusted. At startup such a
/// certificate is loaded and its problem reported.
#[tokio::test]
async fn reload_rejects_certificates_that_peers_would_reject() {
    let folders = [(); 4].map(|()| tempfile::tempdir().unwrap());
    let years = [(2000, 3000), (2000, 2001), (2999, 3000), (2000, 3000)];
    let all: Vec<CertificateFiles> = folders
        .iter()
        .zip(years)
        .zip(["one", "one", "one", "two"])
        .map(|((folder, years), authority)| create_identity_valid_for(folder.path(), authority, years))
        .collect();
    let [good, expired, early, foreign] = &all[..] else { panic!("there are four") };
    let running = tempfile::tempdir().unwrap();
    let files = create_identity(running.path(), "running");
    replace_certificate(&files, good);
    let trusted: String =
        [good, expired, early].map(|of| fs::read_to_string(&of.authority).unwrap()).concat();
    fs::write(&files.authority, trusted).unwrap();
    let tls = Tls::new(TlsMode::Required, files.clone()).unwrap();
    assert_eq!(tls.flaw(), None);
    for (bad, why) in [(expired, "it has expired"), (early, "it is not valid yet"), (foreign, "no CA in")] {
        replace_certificate(&files, bad);
        let Err(refused) = tls.refresh() else { panic!("it was taken: {why}") };
        assert!(refused.path == files.certificate && refused.why.starts_with(why), "{refused}");
        assert_eq!(
            echo_round_trip(&tls, TlsListenerAudience::Nodes, tls.connector()).await.unwrap(),
            "hello"
        );
        assert_eq!(tls.flaw(), None);
        let started = Tls::new(TlsMode::Required, files.clone()).unwrap();
        assert_eq!(started.flaw(), Some(refused));
        assert_eq!(started.refresh(), Ok(false));
        replace_certificate(&files, good);
        assert_eq!(started.refresh(), Ok(true));
        assert_eq!((started.flaw(), tls.refresh()), (None, Ok(false)));
    }
}

/// CA rotation takes the manual's three steps: trust both, replace the certificates, trust only the new one. Dropping the
/// old CA too early fails and changes nothing.
#[test]
fn authorities_change_in_three_steps() {
    let (folder, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (files, new) =
        (create_identity(folder.path(), "flotilla"), create_identity(other.path(), "flotilla"));
    let tls = Tls::new(TlsMode::Required, files.clone()).unwrap();
    let [old_authority, new_authority] = [&files, &new].map(|of| fs::read_to_string(&of.authority).unwrap());
    fs::write(&files.authority, &new_authority).unwrap();
    assert!(tls.refresh().is_err(), "nobody would trust it any more");
    fs::write(&files.authority, old_authority + &new_authority).unwrap();
    assert_eq!(tls.refresh(), Ok(true));
    replace_certificate(&files, &new);
    assert_eq!(tls.refresh(), Ok(true));
    fs::write(&files.authority, new_authority).unwrap();
    assert_eq!((tls.refresh(), tls.flaw()), (Ok(true), None));
}

/// A certificate is checked against the names and addresses that peers connect to.
#[test]
fn names_are_compared() {
    let folder = tempfile::tempdir().unwrap();
    let files = create_identity(folder.path(), "one");
    let tls = Tls::new(TlsMode::Accept, files.clone()).unwrap();
    assert_eq!(tls.unnamed(["node", "10.0.0.1", "[::1]", "other"]), ["10.0.0.1", "[::1]", "other"]);
    assert!(Tls::new(TlsMode::Off, files).unwrap().unnamed(["other"]).is_empty());
}

/// The error for a corrupt file names the file and the problem, without quoting its contents.
#[test]
fn damaged_files_are_named() {
    let folder = tempfile::tempdir().unwrap();
    let files = create_identity(folder.path(), "one");
    for (path, text, why) in [
        (
            &files.certificate,
            "-----BEGIN CERTIFICATE-----\nTUlJ",
            "it is damaged, copy it again: an -----END line",
        ),
        (&files.certificate, "TUlJ", "there is no certificate in it"),
        (&files.key, "-----BEGIN PRIVATE KEY-----\nTU!J\n-----END PRIVATE KEY-----", "it is damaged"),
        (&files.key, "TUlJ", "there is no private key in it"),
    ] {
        let whole = fs::read(path).unwrap();
        fs::write(path, text).unwrap();
        let Err(error) = Tls::new(TlsMode::Accept, files.clone()) else { panic!("it was taken: {text}") };
        assert!(error.path == *path && error.why.starts_with(why) && !error.why.contains("TU"), "{error}");
        fs::write(path, whole).unwrap();
    }
}

/// Errors explain a mode mismatch or differing CAs.
#[tokio::test]
async fn errors_say_what_they_mean() {
    let (folder, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (ours, theirs) =
        (create_identity(folder.path(), "flotilla"), create_identity(other.path(), "flotilla"));
    let tls = Tls::new(TlsMode::Required, ours).unwrap();
    let refused = echo_round_trip(&tls, TlsListenerAudience::Clients, client(&theirs))
        .await
        .map_err(explain_tls_error)
        .unwrap_err();
    assert!(
        refused.to_string().contains("it is not signed by a CA in the other side's tls.authority"),
        "{refused}"
    );
    let (near, mut far) = duplex(1 << 16);
    far.write_all(b"HTTP/1.1 400 Bad Request").await.unwrap();
    let name = ServerName::try_from("node").unwrap();
    let refused = tls.connector().unwrap().connect(name, near).await.map_err(explain_tls_error).unwrap_err();
    assert!(refused.to_string().starts_with("the other side does not encrypt"), "{refused}");
}

/// The reasons that a port for nodes records for a peer with `connector`, or for one that leaves without a byte.
async fn recorded_reasons(tls: &Tls, connector: Option<TlsConnector>) -> Vec<&'static str> {
    let ((near, far), refusals) = (duplex(1 << 16), RefusalLog::default());
    let mut accepted =
        MaybeTlsStream::new(far, tls, TlsListenerAudience::Nodes).with_refusals(&refusals, "peers", &"n2");
    let connecting =
        async move { connector?.connect(ServerName::try_from("node").unwrap(), near).await.ok() };
    let (read, _stream) = tokio::join!(accepted.read_u8(), connecting);
    read.unwrap_err();
    refusals.summaries().iter().map(|it| it.reason).collect()
}

/// A certificate that either side refuses is recorded with its reason, and a port probe is not.
#[tokio::test]
async fn refused_certificates_are_recorded() {
    let (folder, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let authority = create_authority(folder.path(), "ours");
    let ours = issue_certificate(folder.path(), &authority, &["node"], GOOD);
    let expired = issue_certificate(folder.path(), &authority, &["old"], (2000, 2001));
    let theirs = create_identity(other.path(), "theirs");
    let foreign = CertificateFiles { authority: ours.authority.clone(), ..theirs.clone() };
    let node = |files: &CertificateFiles| Tls::new(TlsMode::Required, files.clone()).unwrap();
    for (connector, reason) in [
        (node(&expired).connector(), "the other side's certificate has expired"),
        (node(&foreign).connector(), "the other side's certificate is not signed by a trusted CA"),
        (client(&ours), "a client presents no certificate"),
        (client(&theirs), "the other side does not trust the issuer of this node's certificate"),
    ] {
        assert_eq!(recorded_reasons(&node(&ours), connector).await, [reason]);
    }
    assert!(recorded_reasons(&node(&ours), None).await.is_empty());
}

/// The client of scrapes trusts the cluster's CA and no other private one, and still checks the name.
#[tokio::test]
async fn the_clusters_authority_joins_the_systems() {
    let folder = tempfile::tempdir().unwrap();
    let authority = create_authority(folder.path(), "ours");
    let load = |files: CertificateFiles| Arc::new(Tls::new(TlsMode::Required, files).unwrap());
    let [ours, misnamed] =
        ["node", "other"].map(|name| load(issue_certificate(folder.path(), &authority, &[name], GOOD)));
    let elsewhere = tempfile::tempdir().unwrap();
    let foreign = load(create_identity(elsewhere.path(), "theirs"));
    for (server, is_trusted) in [(&ours, true), (&misnamed, false), (&foreign, false)] {
        let connector = Some(TlsConnector::from(Arc::new(ours.client_config_with_system_roots())));
        let reply = echo_round_trip(server, TlsListenerAudience::Clients, connector).await;
        assert_eq!(reply.is_ok(), is_trusted, "{reply:?}");
    }
}

/// A node's HTTP client records each certificate that it refuses.
#[tokio::test]
async fn the_http_client_records_refused_certificates() {
    let folder = tempfile::tempdir().unwrap();
    let authority = create_authority(folder.path(), "ours");
    let [ours, misnamed] = ["node", "other"].map(|name| {
        let files = issue_certificate(folder.path(), &authority, &[name], GOOD);
        Arc::new(Tls::new(TlsMode::Required, files).unwrap())
    });
    for (server, refusals) in [(&ours, 0), (&misnamed, 1), (&misnamed, 2)] {
        let connector = Some(TlsConnector::from(Arc::new(ours.client_config())));
        let reply = echo_round_trip(server, TlsListenerAudience::Clients, connector).await;
        let recorded: u64 = ours.refusals().summaries().iter().map(|it| it.count).sum();
        assert_eq!((reply.is_ok(), recorded), (refusals == 0, refusals));
    }
    assert_eq!(
        ours.refusals().summaries()[0].reason,
        "the other side's certificate is for another host name"
    );
}

/// A connection of which nothing has come yet waits by itself, and one that breaks off in its handshake fails.
#[tokio::test]
async fn a_broken_handshake_is_an_error() {
    let folder = tempfile::tempdir().unwrap();
    let tls = Tls::new(TlsMode::Accept, create_identity(folder.path(), "one")).unwrap();
    let (mut near, far): (DuplexStream, DuplexStream) = duplex(64);
    let mut accepted = MaybeTlsStream::new(far, &tls, TlsListenerAudience::Clients);
    near.write_all(&[0x16, 3, 1]).await.unwrap();
    drop(near);
    assert!(accepted.read(&mut [0; 8]).await.is_err());
    assert!(accepted.read(&mut [0; 8]).await.is_err());
}

/// A client that stops reading holds one record of the server's memory.
#[tokio::test(start_paused = true)]
async fn a_stalled_client_holds_one_record() {
    const SOCKET_BYTES: usize = 4 << 10;
    let folder = tempfile::tempdir().unwrap();
    let files = create_identity(folder.path(), "one");
    let tls = Tls::new(TlsMode::Required, files.clone()).unwrap();
    let (near, far) = duplex(SOCKET_BYTES);
    let mut accepted = MaybeTlsStream::new(far, &tls, TlsListenerAudience::Clients);
    let connecting = client(&files).unwrap().connect(ServerName::try_from("node").unwrap(), near);
    let (connected, greeted) = tokio::join!(connecting, accepted.write_all(b"hello"));
    let (_stalled, ()) = (connected.unwrap(), greeted.unwrap());
    let mut taken = 0;
    while let Ok(written) = timeout(Duration::from_secs(1), accepted.write(&[0; 1 << 10])).await {
        taken += written.unwrap();
    }
    assert!((SOCKET_BYTES..=SOCKET_BYTES + UNSENT_BYTES_MAX).contains(&taken), "{taken}");
}

/// The greeting that a client reads, in plaintext or with TLS started after `late`; `None` if it reads none.
async fn read_server_greeting(tls: &Tls, connector: Option<(TlsConnector, Duration)>) -> Option<String> {
    let (mut near, far) = duplex(1 << 16);
    let mut accepted = MaybeTlsStream::new(far, tls, TlsListenerAudience::Clients);
    let greeting = async {
        accepted.write_all(b"220 hello").await?;
        accepted.shutdown().await
    };
    let hearing = async {
        let mut text = String::new();
        match connector {
            None => near.read_to_string(&mut text).await?,
            Some((connector, late)) => {
                sleep(late).await;
                let name = ServerName::try_from("node").unwrap();
                connector.connect(name, near).await?.read_to_string(&mut text).await?
            }
        };
        std::io::Result::Ok(text)
    };
    let both = async { tokio::join!(greeting, hearing).1 };
    timeout(Duration::from_secs(60), both).await.ok()?.ok()
}

/// A server that speaks first reaches plain clients, if allowed, and clients that start TLS in time. A late TLS client
/// receives nothing that it could mistake for encrypted data.
#[tokio::test(start_paused = true)]
async fn servers_may_speak_first() {
    let folder = tempfile::tempdir().unwrap();
    let files = create_identity(folder.path(), "one");
    let hello = Some("220 hello".to_owned());
    let after = |ms| client(&files).map(|connector| (connector, Duration::from_millis(ms)));
    for (mode, takes_plain) in [(TlsMode::Accept, true), (TlsMode::Prefer, true), (TlsMode::Required, false)]
    {
        let tls = Tls::new(mode, files.clone()).unwrap();
        assert_eq!(read_server_greeting(&tls, None).await, hello.clone().filter(|_| takes_plain), "{mode:?}");
        assert_eq!(read_server_greeting(&tls, after(0)).await, hello, "{mode:?}");
        assert_eq!(read_server_greeting(&tls, after(250)).await, hello, "{mode:?}");
        assert_eq!(
            read_server_greeting(&tls, after(1_000)).await,
            hello.clone().filter(|_| !takes_plain),
            "{mode:?}"
        );
    }
}
