//! Collects a client's settings in any order, then connects.

use crate::directory::NodeRouter;
use crate::health::FailureDetector;
use crate::isolation::IsolatedScopes;
use crate::lane::SharedClientContext;
use crate::random::ClientRng;
use crate::request_sessions::RequestSessions;
use crate::seeds::IntoSeeds;
use crate::transport::{LocalTransport, Transport};
use crate::{Client, ClusterTopology, Config, Credentials, Error, Http};
use proto::Consistency;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Builds a client. The order of calls does not matter: each method overrides its own part of the [`config`](Self::config),
/// and [`connect`](Self::connect) reports invalid settings.
#[derive(Debug, Default)]
pub struct Builder {
    config: Config,
    seeds: Vec<String>,
    deadline: Option<Duration>,
    consistency: Option<Consistency>,
    credentials: Option<Credentials>,
    token: Option<RedactedToken>,
    authority: Option<PathBuf>,
    transport: Option<Arc<dyn Transport>>,
    local: Option<Arc<dyn LocalTransport>>,
}

/// Text that `Debug` does not show.
struct RedactedToken(String);

impl fmt::Debug for RedactedToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a token")
    }
}

impl Client {
    /// Connects to one address or a list of them with the default settings; see [`IntoSeeds`]. The client discovers the
    /// other nodes.
    ///
    /// # Errors
    /// As [`Builder::connect`].
    pub async fn connect<S>(seeds: impl IntoSeeds<S>) -> Result<Self, Error> {
        Self::builder().seeds(seeds).connect().await
    }

    /// Starts with the default configuration.
    pub fn builder() -> Builder {
        Builder::default()
    }
}

impl Builder {
    /// Sets everything that no other method of the builder sets.
    #[must_use]
    pub fn config(self, config: Config) -> Self {
        Self { config, ..self }
    }

    /// Adds one or more seed nodes, which the client contacts first; see [`IntoSeeds`].
    #[must_use]
    pub fn seeds<S>(mut self, seeds: impl IntoSeeds<S>) -> Self {
        self.seeds.extend(seeds.into_seeds());
        self
    }

    /// See [`Config::deadline`].
    #[must_use]
    pub fn deadline(self, deadline: Duration) -> Self {
        Self { deadline: Some(deadline), ..self }
    }

    /// See [`Config::consistency`].
    #[must_use]
    pub fn consistency(self, consistency: Consistency) -> Self {
        Self { consistency: Some(consistency), ..self }
    }

    /// Sets the access token, as printed by `flotilla token create`. Surrounding white space and a byte order mark are
    /// ignored, so a token file's content can be passed as is.
    #[must_use]
    pub fn token(self, token: impl AsRef<str>) -> Self {
        let token = token.as_ref().trim_start_matches('\u{feff}').trim();
        Self { token: Some(RedactedToken(token.to_owned())), ..self }
    }

    /// Uses TLS, and trusts the certificate authorities in this PEM file. Needs the feature `tls`.
    #[must_use]
    pub fn tls_ca_file(self, file: impl AsRef<Path>) -> Self {
        Self { authority: Some(file.as_ref().to_owned()), ..self }
    }

    /// See [`Config::credentials`]. [`token`](Self::token) and [`tls_ca_file`](Self::tls_ca_file) override their parts of these.
    #[must_use]
    pub fn credentials(self, credentials: Credentials) -> Self {
        Self { credentials: Some(credentials), ..self }
    }

    /// Replaces HTTP with another transport, such as a simulated network.
    #[must_use]
    pub fn transport(self, transport: Arc<dyn Transport>) -> Self {
        Self { transport: Some(transport), ..self }
    }

    /// Embeds the client in a node, which it reaches through `local`.
    #[must_use]
    pub fn with_local_transport(self, local: Arc<dyn LocalTransport>) -> Self {
        Self { local: Some(local), ..self }
    }

    /// Connects by requesting the cluster view from the seeds until one replies or the call deadline passes. If all seeds
    /// refuse the connection and [`Config::awaits_seeds`] is false, it tries only once.
    ///
    /// # Errors
    /// [`Error::Config`] if a setting is invalid, [`Error::Rejected`] if the cluster rejects the token,
    /// [`Error::Unavailable`] if no seed replied.
    pub async fn connect(self) -> Result<Client, Error> {
        let shared = self.build_context()?;
        let directory = NodeRouter::connect_to_seeds(shared.clone()).await?;
        Ok(Client::new(shared, directory))
    }

    /// Creates a client without contacting a node, using `cluster` as its initial view. Meant for programs that already have
    /// the view, such as a node itself.
    ///
    /// # Errors
    /// [`Error::Config`] if a setting is invalid or `cluster` is incomplete.
    pub fn start(self, cluster: ClusterTopology) -> Result<Client, Error> {
        let shared = self.build_context()?;
        let directory = NodeRouter::from_cluster_view(shared.clone(), cluster)?;
        Ok(Client::new(shared, directory))
    }

    /// The configuration with all overrides.
    fn config_with_overrides(&self) -> Result<Config, Error> {
        let mut config = self.config.clone();
        config.seeds.extend_from_slice(&self.seeds);
        config.deadline = self.deadline.unwrap_or(config.deadline);
        config.consistency = self.consistency.unwrap_or(config.consistency);
        config.credentials = self.credentials.clone().unwrap_or(config.credentials);
        if let Some(RedactedToken(token)) = &self.token {
            config.credentials = config.credentials.with_token(token)?;
        }
        if let Some(file) = &self.authority {
            config.credentials = config.credentials.with_authority(file)?;
        }
        config.validate()?;
        Ok(config)
    }

    fn build_context(self) -> Result<Arc<SharedClientContext>, Error> {
        let config = self.config_with_overrides()?;
        let transport = match self.transport {
            Some(transport) => transport,
            None => Arc::new(Http::new(&config)?),
        };
        let random = ClientRng::new(config.seed);
        let (limits, epoch) = (Mutex::default(), AtomicU64::default());
        let detector = FailureDetector::new(transport.clone(), &config);
        Ok(Arc::new(SharedClientContext {
            isolated: IsolatedScopes::default(),
            requests: RequestSessions::default(),
            config,
            limits,
            epoch,
            transport,
            local: self.local,
            random,
            detector,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::SocketAddr;

    /// Every order of the builder's methods gives the same configuration, and `Debug` never shows the token.
    #[test]
    fn order_does_not_matter() {
        let steps: [fn(Builder) -> Builder; 6] = [
            |builder| builder.seeds("a:1"),
            |builder| builder.token("\u{feff}fl_a_0123\r\n"),
            |builder| builder.deadline(Duration::from_secs(3)),
            |builder| builder.consistency(Consistency::Stale { lag_ms_max: None }),
            |builder| builder.credentials(Credentials::default().mark_as_node_service()),
            |builder| builder.config(Config { in_flight_max: 7, ..Config::default() }),
        ];
        // Among the rotations, each method comes before and after each other one.
        for first in 0..steps.len() {
            let rotated = steps.iter().cycle().skip(first).take(steps.len());
            let builder = rotated.fold(Client::builder(), |builder, step| step(builder));
            assert!(!format!("{builder:?}").contains("0123"));
            let config = builder.config_with_overrides().unwrap();
            assert_eq!(
                (config.seeds, config.deadline.as_secs(), config.in_flight_max),
                (vec!["a:1".into()], 3, 7)
            );
            assert_eq!(config.consistency, Consistency::Stale { lag_ms_max: None });
            let headers = config.credentials.headers();
            assert_eq!(headers["authorization"], "Bearer fl_a_0123");
            assert_eq!(headers[proto::PROGRAM_HEADER], "node");
        }
    }

    /// One address and lists compile in every usual form, and so do the forms that rely on the item type as the type parameter.
    #[test]
    fn seeds_take_every_form() {
        fn generic<S: Into<String>>(seeds: impl IntoIterator<Item = S>) -> Builder {
            Client::builder().seeds(seeds)
        }
        let new = Client::builder;
        let (text, socket) = ("127.0.0.1:1", SocketAddr::from(([127, 0, 0, 1], 1)));
        let (owned, strs, strings, sockets) =
            (text.to_owned(), vec![text], vec![text.to_owned()], vec![socket]);
        let mut typed_later = Vec::new();
        let empty = new().seeds(typed_later.clone()).seeds::<String>([]).seeds(Vec::<&str>::new());
        typed_later.push(owned.clone());
        let builders = [
            new().seeds(text),
            new().seeds(&owned),
            new().seeds(owned.clone()),
            new().seeds(socket),
            new().seeds([text]),
            new().seeds([&owned]),
            new().seeds(&strs),
            new().seeds(&strs[..]),
            new().seeds(&strings),
            new().seeds(strings.iter().map(String::as_str)),
            new().seeds(text.split(' ').collect::<Vec<_>>()),
            new().seeds(&sockets),
            new().seeds(sockets.clone()),
            new().seeds(Some(text)),
            new().seeds::<String>([text.into()]),
            empty.seeds(typed_later),
            generic(strs),
        ];
        for (index, builder) in builders.iter().enumerate() {
            assert_eq!(builder.seeds, [text], "form {index}");
        }
        assert_eq!(new().seeds("a:1, b:2,").seeds, ["a:1", "b:2"]);
    }
}
