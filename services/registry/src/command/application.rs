//! `flotilla run --app`: gives the program its application's variables, and keeps the relay's view of the cluster current.

use applications::{ApplicationVariables, discover};
use client::{Client, Config};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use service_cli::profile::{NO_PROFILE, PROFILE_VARIABLE};
use service_cli::{Failure, credentials};
use service_relay::{ApplicationRelay, program_variables};
use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// How often the nodes' addresses and the certificate authority are read again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// A longer wait would delay the next look at the authority, which may be the cure.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(6);

/// An application whose relay is running.
pub(super) struct RelayedApplication {
    pub(super) variables: ApplicationVariables,
    pub(super) relay: ApplicationRelay,
    name: String,
    /// Replaced when the authority changes. It keeps the program's secret, so that a registration ends when that expires.
    client: watch::Sender<Client>,
    config: Config,
    /// The file with the trusted authorities, and its content when it was last loaded.
    authority: Option<(PathBuf, Vec<u8>)>,
}

impl RelayedApplication {
    /// `config` is that of `client`.
    pub(super) async fn start(
        name: &str,
        client: watch::Sender<Client>,
        config: Config,
    ) -> Result<Self, Failure> {
        if credentials::process_token().is_some_and(|token| !token.starts_with(&format!("fl_{name}_"))) {
            return Err(Failure::Usage(format!(
                "the token is not that of the application {name}, so the program must not have it: copy the application's \
                 profile to this machine, or name its token with --token-file"
            )));
        }
        let authority =
            find_authority_file()?.map(|file| (file.clone(), std::fs::read(file).unwrap_or_default()));
        let current = client.borrow().clone();
        let settings = discover(&current, name).await?;
        let ca_file = authority.as_ref().map(|(file, _)| file.as_path());
        let relay = ApplicationRelay::start(ca_file, &settings.addresses, &settings.silent_nodes)
            .map_err(|error| Failure::Failed(format!("cannot start the relay: {error}")))?;
        let mut variables = program_variables(
            settings,
            &relay,
            &config.seeds,
            credentials::process_token(),
            credentials::ca_file(),
        );
        if credentials::process_profile().is_none() {
            variables.insert(PROFILE_VARIABLE, NO_PROFILE.to_owned());
        }
        Ok(Self { variables, relay, name: name.to_owned(), client, config, authority })
    }

    /// Call it once the program has started, which must not inherit the raised limit of open files.
    pub(super) async fn follow_cluster(&mut self) -> Infallible {
        let maximum = getrlimit(Resource::Nofile).maximum;
        if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
            tracing::debug!(%error, "cannot raise the limit of open files");
        }
        let mut was_failing = false;
        loop {
            sleep(REFRESH_INTERVAL).await;
            let refreshed = self.refresh_authority().await.and(self.refresh_addresses().await);
            if let (Err(failure), false) = (&refreshed, was_failing) {
                tracing::warn!("cannot refresh the settings of {}: {failure}", self.name);
            }
            was_failing = refreshed.is_err();
        }
    }

    async fn refresh_addresses(&mut self) -> Result<(), Failure> {
        let client = self.client.borrow().with_deadline(REFRESH_TIMEOUT)?;
        let settings = discover(&client, &self.name).await?;
        self.relay.update(&settings.addresses, &settings.silent_nodes).map_err(Failure::from_error)
    }

    async fn refresh_authority(&mut self) -> Result<(), Failure> {
        let Some((file, loaded)) = &mut self.authority else { return Ok(()) };
        let file = file.as_path();
        let content = std::fs::read(file).map_err(|error| Failure::on_path("read", file, error))?;
        if content != *loaded {
            let seeds =
                self.client.borrow().cached_cluster().nodes.iter().map(|node| node.http.clone()).collect();
            let credentials = self.config.credentials.clone().with_authority(file)?;
            // Connecting first keeps a wrong authority away from the relay.
            let client = Client::builder()
                .config(Config { seeds, credentials, ..self.config.clone() })
                .connect()
                .await?;
            self.relay.reload_authority(file).map_err(Failure::from_error)?;
            self.client.send_replace(client);
            *loaded = content;
            credentials::refresh_ca_file()?;
        }
        Ok(())
    }
}

/// The file that an operator replaces to change the authority: the profile, unless a flag overrides it.
fn find_authority_file() -> Result<Option<PathBuf>, Failure> {
    match credentials::process_profile() {
        Some(profile)
            if profile.authority.is_some() && profile.authority == credentials::authority_pem()? =>
        {
            credentials::profile_store().path(&profile.name).map(Some)
        }
        _ => Ok(credentials::ca_file().map(PathBuf::from)),
    }
}
