//! Generates node certificates with `flotilla cert` and rotates the authority on running nodes, as described in
//! docs/operate/certificates.md.

use crate::cluster::{LocalCluster, NODES};
use crate::command;
use crate::servers::{START_TIME, ServerProcesses};
use anyhow::{Context, Result, ensure};
use client::Credentials;
use std::path::{Path, PathBuf};

/// What a node logs after reloading certificates, automatically or on SIGHUP.
const RELOAD_MESSAGES: [&str; 2] = ["certificates were read again", "tls has changed"];

/// Two authorities, with a certificate of each for every node, and what the nodes have of them.
#[derive(Debug)]
pub(super) struct Certificates {
    /// Their folders, the older first.
    authorities: [PathBuf; 2],
    /// A bundle of both authorities.
    both: PathBuf,
    /// Each node's own folder.
    nodes: Vec<PathBuf>,
}

impl Certificates {
    /// Makes them in a new folder with the program `flotilla`.
    ///
    /// # Errors
    /// It cannot be started or fails, or the folder cannot be written.
    pub(super) async fn generate(flotilla: &Path, folder: &Path) -> Result<Self> {
        let authorities = ["older", "newer"].map(|name| folder.join(name));
        for authority in &authorities {
            let nodes = (1..=NODES).map(|node| format!("n{node}=127.0.0.1").into());
            let arguments = ["cert".into(), authority.clone().into_os_string()].into_iter().chain(nodes);
            command::run(flotilla, arguments).await?;
        }
        let certificates = authorities.each_ref().map(|folder| std::fs::read(folder.join("authority.pem")));
        let [older, newer] = certificates;
        let both = folder.join("both.pem");
        std::fs::write(&both, [older?, newer?].concat()).with_context(|| both.display().to_string())?;
        let nodes: Vec<PathBuf> = (1..=NODES).map(|node| folder.join(format!("n{node}"))).collect();
        nodes.iter().try_for_each(std::fs::create_dir).context("cannot make the nodes' folders")?;
        Ok(Self { authorities, both, nodes })
    }

    /// Configures a cluster, before its start, with the older authority. Clients trust both.
    ///
    /// # Errors
    /// The nodes' files cannot be written.
    pub(super) fn enable_tls(&self, cluster: &mut LocalCluster) -> Result<()> {
        let [older, _] = &self.authorities;
        for (node, folder) in self.nodes.iter().enumerate() {
            self.install(node, &older.join("authority.pem"), older)?;
            let path = |name: &str| folder.join(name);
            let (authority, certificate, key) =
                (path("authority.pem"), path("certificate.pem"), path("key.pem"));
            let settings = format!(
                "[tls]\nmode = \"required\"\nauthority = {authority:?}\ncertificate = {certificate:?}\nkey = {key:?}\n"
            );
            let file = path("node.toml");
            std::fs::write(&file, settings).with_context(|| file.display().to_string())?;
            cluster.add_config_file(node, &file);
        }
        cluster.credentials = Credentials::default().with_authority(&self.both)?;
        Ok(())
    }

    /// Puts the newer authority in the older one's place, in three steps, each on all nodes before the next begins.
    ///
    /// # Errors
    /// A node did not reload its files or does not present the new certificate.
    pub(super) async fn rotate(
        &self,
        cluster: &mut LocalCluster,
        servers: &mut ServerProcesses,
    ) -> Result<()> {
        let [older, newer] = &self.authorities;
        let alone = newer.join("authority.pem");
        for (trusted, signer) in [(&self.both, older), (&self.both, newer), (&alone, newer)] {
            for (node, pid) in cluster.pids.iter().enumerate() {
                let log = servers.log_path(*pid)?;
                let before = count_reloads(&log)?;
                self.install(node, trusted, signer)?;
                servers.reload(*pid)?;
                let has_taken = async || {
                    ensure!(count_reloads(&log)? > before, "its log does not say so");
                    Ok(())
                };
                servers
                    .poll_until(&format!("node {} takes its certificates", node + 1), START_TIME, has_taken)
                    .await?;
            }
        }
        // From here on the bench itself takes no other certificate.
        cluster.credentials = Credentials::default().with_authority(&alone)?;
        cluster.wait_until_ready(servers, START_TIME).await
    }

    /// Installs a node's trusted authorities and its certificate from `signer`.
    fn install(&self, node: usize, trusted: &Path, signer: &Path) -> Result<()> {
        let name = format!("n{}", node + 1);
        let files = [
            (trusted.to_owned(), "authority.pem"),
            (signer.join(format!("{name}.pem")), "certificate.pem"),
            (signer.join(format!("{name}-key.pem")), "key.pem"),
        ];
        for (from, to) in files {
            std::fs::copy(&from, self.nodes[node].join(to)).with_context(|| from.display().to_string())?;
        }
        Ok(())
    }
}

/// Counts the certificate reloads in a node's log.
fn count_reloads(log: &Path) -> Result<usize> {
    let contents = std::fs::read_to_string(log).with_context(|| log.display().to_string())?;
    Ok(contents.lines().filter(|line| RELOAD_MESSAGES.iter().any(|taken| line.contains(taken))).count())
}
