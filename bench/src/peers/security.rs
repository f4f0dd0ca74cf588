//! The certificate and the tokens of a comparison with `--secure`.
//!
//! Both systems get the same: one certificate for all nodes, which nodes also present to each other, and clients that may write
//! all keys but are no admins, so that the servers check their permissions.

use super::connector::Connector;
use crate::cluster::LocalCluster;
use crate::command;
use crate::servers::{START_TIME, ServerProcesses};
use anyhow::{Context, Result};
use client::Credentials;
use std::path::{Path, PathBuf};

const AUTHORITY: &str = "authority.pem";
const CERTIFICATE: &str = "node.pem";
const KEY: &str = "node-key.pem";
const ADMIN_TOKEN: &str = "admin-token";
const CLIENT_TOKEN: &str = "client-token";

/// The end of a system's description.
pub(super) fn describe(connector: &Connector) -> &'static str {
    if connector.encrypts() {
        "; TLS for clients and between nodes, and a token with each request"
    } else {
        ""
    }
}

/// A folder with the files above.
#[derive(Debug)]
pub(super) struct SecurityFiles {
    folder: PathBuf,
    flotilla: PathBuf,
}

impl SecurityFiles {
    /// Creates the certificates and flotilla's first token with the program `flotilla`.
    pub(super) async fn generate(flotilla: &Path, servers: &ServerProcesses) -> Result<Self> {
        let files = Self { folder: servers.dir.join("security"), flotilla: flotilla.to_owned() };
        command::run(flotilla, ["cert", &files.path(""), "node=127.0.0.1"]).await?;
        command::run(flotilla, ["token", "first", "--to", &files.path(ADMIN_TOKEN)]).await?;
        Ok(files)
    }

    /// TLS without a token.
    pub(super) fn connector(&self) -> Result<Connector> {
        Connector::trusting(&self.folder.join(AUTHORITY))
    }

    /// With `--trusted-ca-file`, etcd would demand certificates of its clients too.
    pub(super) fn etcd_flags(&self) -> Vec<String> {
        let files = [
            ("cert-file", CERTIFICATE),
            ("key-file", KEY),
            ("peer-cert-file", CERTIFICATE),
            ("peer-key-file", KEY),
            ("peer-trusted-ca-file", AUTHORITY),
        ];
        let flags = files.iter().map(|(flag, file)| format!("--{flag}={}", self.path(file)));
        flags.chain(["--peer-client-cert-auth".to_owned()]).collect()
    }

    /// As `field=value`.
    pub(super) fn flotilla_settings(&self) -> Vec<String> {
        let files = [
            ("tls.authority", AUTHORITY),
            ("tls.certificate", CERTIFICATE),
            ("tls.key", KEY),
            ("access.first_token_file", ADMIN_TOKEN),
        ];
        let settings = files.iter().map(|(field, file)| format!("{field}={}", self.path(file)));
        settings.chain(["tls.mode=required", "access.tokens=required"].map(String::from)).collect()
    }

    /// Waits for nodes that were spawned with these settings, and gives the cluster's clients a token of the role `write`,
    /// which it returns.
    pub(super) async fn log_in(
        &self,
        cluster: &mut LocalCluster,
        servers: &mut ServerProcesses,
    ) -> Result<String> {
        self.use_token(ADMIN_TOKEN, cluster, servers).await?;
        let files = [("ca-file", AUTHORITY), ("token-file", ADMIN_TOKEN), ("to", CLIENT_TOKEN)];
        let mut arguments = Vec::from(["token", "create", "bench", "--role=write"].map(String::from));
        arguments.push(format!("--nodes={}", cluster.http.join(",")));
        arguments.extend(files.map(|(flag, file)| format!("--{flag}={}", self.path(file))));
        command::run(&self.flotilla, arguments).await?;
        self.use_token(CLIENT_TOKEN, cluster, servers).await
    }

    /// Returns the token once every node is ready and accepts it.
    async fn use_token(
        &self,
        file: &str,
        cluster: &mut LocalCluster,
        servers: &mut ServerProcesses,
    ) -> Result<String> {
        let token = std::fs::read_to_string(self.folder.join(file)).with_context(|| self.path(file))?;
        let token = token.trim();
        cluster.credentials =
            Credentials::default().with_authority(&self.folder.join(AUTHORITY))?.with_token(token)?;
        cluster.wait_until_ready(servers, START_TIME).await?;
        cluster.wait_until_authorized(servers).await?;
        Ok(token.to_owned())
    }

    fn path(&self, file: &str) -> String {
        self.folder.join(file).display().to_string()
    }
}
