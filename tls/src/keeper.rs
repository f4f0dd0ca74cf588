//! What a process encrypts with: read from files, and read again while connections come and go.

use crate::files::{Error, Files, certificates, key, trusted};
use crate::mode::Mode;
use crate::peers::{PeerVerifier, check};
use crate::trial::{Flaw, Trial};
use crate::validity::{Validity, validity};
use crate::verifier::{self, ServerVerifier};
use crate::{client, provider};
use rustls::client::WebPkiServerVerifier;
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, ServerConfig};
use sha2::{Digest, Sha256};
use std::fmt;
use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

/// Who connects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Whoever it is: a token says that.
    Clients,
    /// Other nodes, who show a certificate of the authority.
    Nodes,
}

/// What a node shows, and whom it takes for another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// Where its identity stands.
    pub files: Files,
    /// The names and addresses for one of which another node's certificate must be good, as `n1.example.com` or, for any label in
    /// front, `*.nodes.example.com`. Where there are none, every certificate of the authority is a node's.
    pub peer_hostnames: Vec<String>,
}

impl From<Files> for Settings {
    fn from(files: Files) -> Self {
        Self { files, ..Self::default() }
    }
}

/// See the module. The default encrypts nothing.
#[derive(Default)]
pub struct Tls(RwLock<State>);

/// What holds for connections that begin now.
#[derive(Default)]
struct State {
    mode: Mode,
    settings: Settings,
    /// Of the settings and what was read: the same again changes nothing.
    digest: Option<[u8; 32]>,
    identity: Option<Identity>,
}

#[derive(Clone)]
struct Identity {
    for_clients: Arc<ServerConfig>,
    for_nodes: Arc<ServerConfig>,
    to_nodes: Arc<ClientConfig>,
    trusted: Arc<WebPkiServerVerifier>,
    trial: Trial,
    /// Whether it would take itself for a node.
    is_peer: bool,
    /// Of the first certificate that expires.
    validity: Option<Validity>,
}

impl Tls {
    /// Reads the files, where the mode needs any. A certificate that others refuse is taken all the same, as there is no better one:
    /// see [`flaw`](Self::flaw).
    ///
    /// # Errors
    /// Which file is wrong.
    pub fn new(mode: Mode, settings: impl Into<Settings>) -> Result<Self, Error> {
        Ok(Self(RwLock::new(State::default().next(mode, settings.into())?)))
    }

    /// Takes mode, settings and files as they are now. Says whether anything changed; where something is wrong, all stays as it was. That is so
    /// as well where others would refuse the new certificate and take the one that goes on.
    ///
    /// # Errors
    /// Which file is wrong.
    pub fn reload(&self, mode: Mode, settings: impl Into<Settings>) -> Result<bool, Error> {
        let next = self.state().next(mode, settings.into())?;
        let mut state = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let has_changed = (state.mode, state.digest) != (next.mode, next.digest);
        if state.digest != next.digest {
            next.check_against(&state)?;
        }
        *state = next;
        Ok(has_changed)
    }

    /// Reads the same files again; says whether they have changed.
    ///
    /// # Errors
    /// As [`reload`](Self::reload).
    pub fn refresh(&self) -> Result<bool, Error> {
        let (mode, settings) = {
            let state = self.state();
            (state.mode, state.settings.clone())
        };
        self.reload(mode, settings)
    }

    /// How far this process has come.
    pub fn mode(&self) -> Mode {
        self.state().mode
    }

    /// When the first of the certificates that this process shows expires, in seconds since 1970; `None` where it shows none.
    pub fn expires(&self) -> Option<i64> {
        Some(self.state().identity.as_ref()?.validity?.expires)
    }

    /// From when on that certificate is good, in seconds since 1970.
    pub fn not_before(&self) -> Option<i64> {
        Some(self.state().identity.as_ref()?.validity?.not_before)
    }

    /// Whether nodes with the same settings take this one for a node: its certificate has a name that they want.
    pub fn is_peer(&self) -> bool {
        self.state().identity.as_ref().is_none_or(|identity| identity.is_peer)
    }

    /// Why whoever trusts the authority of this process refuses the certificate that it shows; `None` where nobody does.
    pub fn flaw(&self) -> Option<Error> {
        let state = self.state();
        Some(state.error(state.flaw()?))
    }

    /// Those of `hosts` by which the certificate that this process shows does not call it: who connects to it there refuses it.
    pub fn unnamed<'a>(&self, hosts: impl IntoIterator<Item = &'a str>) -> Vec<&'a str> {
        let state = self.state();
        let Some(identity) = &state.identity else { return Vec::new() };
        hosts.into_iter().filter(|host| !identity.trial.is_for(host)).collect()
    }

    /// By what connections are taken; `None` where all are plain.
    pub(crate) fn server(&self, audience: Audience) -> Option<Arc<ServerConfig>> {
        let state = self.state();
        let identity = state.identity.as_ref()?;
        Some(match audience {
            Audience::Clients => identity.for_clients.clone(),
            Audience::Nodes => identity.for_nodes.clone(),
        })
    }

    /// By what connections to other nodes are made; `None` where they are plain.
    pub fn connector(&self) -> Option<tokio_rustls::TlsConnector> {
        let state = self.state();
        let identity = state.identity.as_ref().filter(|_| state.mode.connects_securely())?;
        Some(identity.to_nodes.clone().into())
    }

    /// For a client of HTTP that goes on as the files change.
    pub fn client_config(self: &Arc<Self>) -> ClientConfig {
        let tls = self.clone();
        verifier::trusting(move || Some(tls.state().identity.as_ref()?.trusted.clone()))
    }

    fn state(&self) -> RwLockReadGuard<'_, State> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// What mode, settings and files come to, as they are now.
    fn next(&self, mode: Mode, settings: Settings) -> Result<Self, Error> {
        let (digest, identity) = match mode {
            Mode::Off => (None, None),
            _ => {
                let digest = digest(&settings)?;
                let identity = self.known(digest).map_or_else(|| Identity::read(&settings), Ok)?;
                (Some(digest), Some(identity))
            }
        };
        Ok(Self { mode, settings, digest, identity })
    }

    /// Refuses a certificate that more would refuse than do now.
    fn check_against(&self, before: &Self) -> Result<(), Error> {
        match self.flaw() {
            Some(flaw) if before.flaw().is_none_or(|known| known.by < flaw.by) => Err(self.error(flaw)),
            _ => Ok(()),
        }
    }

    fn flaw(&self) -> Option<Flaw> {
        self.identity.as_ref()?.trial.flaw(&self.settings.files.authority)
    }

    fn error(&self, flaw: Flaw) -> Error {
        Error::new(&self.settings.files.certificate, flaw.why)
    }

    /// The identity, where it was made of what has that digest.
    fn known(&self, digest: [u8; 32]) -> Option<Identity> {
        self.identity.clone().filter(|_| self.digest == Some(digest))
    }
}

/// For a client of HTTP that trusts whom a file names.
///
/// # Errors
/// Where it names nobody.
pub fn trusting(authority: &Path) -> Result<ClientConfig, Error> {
    Ok(client().with_root_certificates(trusted(authority)?).with_no_client_auth())
}

impl Identity {
    fn read(Settings { files, peer_hostnames }: &Settings) -> Result<Self, Error> {
        let (chain, own) = (certificates(&files.certificate)?, key(&files.key)?);
        let roots = Arc::new(trusted(&files.authority)?);
        let mismatch = |error: rustls::Error| match error {
            rustls::Error::InconsistentKeys(_) => {
                Error::new(&files.certificate, format!("its key is another than {}", files.key.display()))
            }
            _ => Error::new(&files.certificate, format!("with its key: {error}")),
        };
        let unusable = |error: &dyn fmt::Display| Error::new(&files.authority, error);
        let server = || {
            let builder =
                ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
            builder.expect("it has the ciphers of all versions")
        };
        let nodes = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider()).build();
        let nodes = nodes.map_err(|error| unusable(&error))?;
        let trusted = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider()).build();
        let trusted = trusted.map_err(|error| unusable(&error))?;
        let trial = Trial { chain: chain.clone(), roots, nodes: nodes.clone() };
        let nodes = Arc::new(PeerVerifier { hostnames: peer_hostnames.clone(), verifier: nodes });
        let own_authorities = trusted.clone();
        let authorities = move || Some(own_authorities.clone());
        let to_nodes = Arc::new(ServerVerifier { authorities, hostnames: peer_hostnames.clone() });
        let client = client().dangerous().with_custom_certificate_verifier(to_nodes);
        let for_clients = server().with_no_client_auth().with_single_cert(chain.clone(), own.clone_key());
        let for_nodes =
            server().with_client_cert_verifier(nodes).with_single_cert(chain.clone(), own.clone_key());
        let mut for_clients = for_clients.map_err(mismatch)?;
        let is_peer = check(&chain[0], peer_hostnames).is_ok();
        let validity = chain.iter().filter_map(validity).min_by_key(|validity| validity.expires);
        for_clients.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Self {
            for_clients: Arc::new(for_clients),
            for_nodes: Arc::new(for_nodes.map_err(mismatch)?),
            to_nodes: Arc::new(client.with_client_auth_cert(chain, own).map_err(mismatch)?),
            trusted,
            trial,
            is_peer,
            validity,
        })
    }
}

/// Of the settings and all that the files hold.
fn digest(Settings { files, peer_hostnames }: &Settings) -> Result<[u8; 32], Error> {
    let mut sum = Sha256::new();
    sum.update(peer_hostnames.join(","));
    for path in [&files.certificate, &files.key, &files.authority] {
        let bytes = std::fs::read(path).map_err(|error| Error::new(path, error))?;
        sum.update((bytes.len() as u64).to_le_bytes());
        sum.update(bytes);
    }
    Ok(sum.finalize().into())
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "tls {:?}", self.mode())
    }
}
