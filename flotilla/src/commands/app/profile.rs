//! An application's profile on the admin's machine, which may be the only copy of its secret.

use client::Client;
use common::path::parent_folder;
use service_cli::atomic_file::{AtomicFile, SECRET};
use service_cli::credentials::{authority_pem, process_profile, profile_store};
use service_cli::profile::ClusterProfile;
use service_cli::{Failure, NodesFlag};
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

/// The profile `CLUSTER.APPLICATION`, without its token.
pub(super) struct ApplicationProfile(ClusterProfile);

impl ApplicationProfile {
    pub(super) fn new(client: &Client, nodes: &NodesFlag, application: &str) -> Result<Self, Failure> {
        let topology = client.cached_cluster();
        let cluster = match process_profile() {
            Some(profile) => profile.cluster().to_owned(),
            None => topology.name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-"),
        };
        let mut profile = ClusterProfile::new(&format!("{cluster}.{application}"), nodes.seed_addresses()?);
        // The admin may have named one node, and the application must start while that is down.
        for node in &topology.nodes {
            if !profile.nodes.contains(&node.http) {
                profile.nodes.push(node.http.clone());
            }
        }
        profile.authority = authority_pem()?;
        profile.application = Some(application.to_owned());
        Ok(Self(profile))
    }

    /// Call this before a secret is issued, so that none is replaced by one that cannot be stored.
    pub(super) fn check_writable(&self) -> Result<(), Failure> {
        self.exists()?;
        let file = profile_store().path(&self.0.name)?;
        let folder = DirBuilder::new().recursive(true).mode(0o700).create(parent_folder(&file));
        let opened = folder.and_then(|()| AtomicFile::create_replacement(&file, SECRET));
        opened.map(drop).map_err(|error| Failure::on_path("write", &file, error))
    }

    pub(super) fn save(mut self, token: &str) -> Result<PathBuf, Failure> {
        self.0.token = Some(token.to_owned());
        profile_store()
            .save(&self.0)
            .map_err(|failure| Failure::Failed(format!("{failure}; repeat the command")))
    }

    pub(super) fn stored_token(&self) -> Result<Option<String>, Failure> {
        Ok(profile_store().find(&self.0.name)?.and_then(|stored| stored.token))
    }

    pub(super) fn delete(self) -> Result<(), Failure> {
        if self.exists()? { profile_store().delete(&self.0.name) } else { Ok(()) }
    }

    /// Fails if the stored profile belongs to another cluster of the same name.
    fn exists(&self) -> Result<bool, Failure> {
        let ClusterProfile { name, nodes, .. } = &self.0;
        match profile_store().find(name)? {
            Some(stored) if !stored.nodes.iter().any(|node| nodes.contains(node)) => {
                Err(Failure::Failed(format!(
                    "the profile {name} is for other nodes, {}: rename its file, or run `flotilla profile delete {name}`",
                    stored.nodes.join(",")
                )))
            }
            stored => Ok(stored.is_some()),
        }
    }
}
