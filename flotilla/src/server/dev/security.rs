//! `flotilla dev --secure`: the certificates, the admin's token and the admin's profile.
//!
//! All of them are in the cluster's directory. The user's own profiles get a copy only while the cluster runs.

use super::arguments::DevArgs;
use crate::node_certificates::{load_or_create_authority, write_node_certificate};
use crate::server::config::Config;
use common::text::read_text_file;
use service_cli::Failure;
use service_cli::atomic_file::{AtomicFile, SECRET};
use service_cli::credentials::read_token;
use service_cli::profile::{ClusterProfile, ProfileStore};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tls::TlsMode;

/// Every start issues a new certificate.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3_600);

const AUTHORITY_BYTES_MAX: usize = 1 << 20;

/// Turns TLS on in `configs`, with files in the absolute path `data`. It keeps the authority and the token that it finds there.
/// Returns the admin's profile, whose name is its path.
pub(super) fn secure_nodes(configs: &mut [Config], data: &Path) -> Result<ClusterProfile, Failure> {
    let issuer = load_or_create_authority(data, None)?;
    let hosts = vec!["127.0.0.1".to_owned(), "localhost".to_owned()];
    let (certificate, key) =
        write_node_certificate(&issuer, "dev", hosts, CERTIFICATE_LIFETIME, data, "node")?;
    let (ca_file, token_file) = (data.join("authority.pem"), ensure_token_file(&configs[0], data)?);
    for config in configs.iter_mut() {
        config.tls.mode = TlsMode::Required;
        config.tls.authority.clone_from(&ca_file);
        config.tls.certificate.clone_from(&certificate);
        config.tls.key.clone_from(&key);
        config.access.first_token_file.clone_from(&token_file);
        config.validate()?;
    }
    let store = ProfileStore::locate(Some(data.into()), None);
    let mut admin =
        ClusterProfile::new("dev", configs.iter().map(|config| config.http_listen.clone()).collect());
    let authority = read_text_file(&ca_file, AUTHORITY_BYTES_MAX);
    admin.authority = Some(authority.map_err(|error| Failure::on_path("read", &ca_file, error))?);
    admin.token = Some(read_token(&token_file)?);
    admin.name = store.save(&admin)?.display().to_string();
    Ok(admin)
}

fn ensure_token_file(config: &Config, data: &Path) -> Result<PathBuf, Failure> {
    if !config.access.first_token_file.as_os_str().is_empty() {
        return Ok(config.access.first_token_file.clone());
    }
    let file = data.join("admin-token");
    if !file.exists() {
        AtomicFile::write(&file, &format!("{}\n", kvserver::fresh_token("admin").reveal()), SECRET)?;
    }
    Ok(file)
}

/// The profile `dev-PORT` among the user's own. Dropping the guard deletes it.
pub(super) struct DevProfileGuard {
    store: ProfileStore,
    pub(super) profile: ClusterProfile,
    /// It becomes current only if no other profile is.
    pub(super) is_current: bool,
    /// Whether the cluster's applications, and so their profiles, outlive this process.
    keeps_data: bool,
}

impl DevProfileGuard {
    /// Deletes the profile that a killed cluster on these ports has left, and stores `admin`. Call it once the nodes listen, which
    /// proves that no other cluster has the ports.
    pub(super) fn publish(
        store: &ProfileStore,
        args: &DevArgs,
        admin: Option<&ClusterProfile>,
    ) -> Result<Option<Self>, Failure> {
        let name = format!("dev-{}", args.port);
        if store.names()?.contains(&name) {
            if !store.load(&name)?.nodes.contains(&args.http_address(1)) {
                return Err(Failure::Failed(format!("the profile {name} belongs to another cluster")));
            }
            store.delete(&name)?;
        }
        let Some(mut profile) = admin.cloned() else { return Ok(None) };
        profile.name = name;
        let is_current = store.current()?.is_none();
        let guard = Self { store: store.clone(), profile, is_current, keeps_data: args.data.is_some() };
        store.save(&guard.profile)?;
        if is_current {
            store.set_current(&guard.profile.name)?;
        }
        Ok(Some(guard))
    }

    fn delete_profiles(&self) -> Result<(), Failure> {
        let own = &self.profile;
        for name in self.store.names()? {
            let ends = name == own.name || (!self.keeps_data && name.starts_with(&format!("{}.", own.name)));
            if ends && self.store.load(&name)?.authority == own.authority {
                self.store.delete(&name)?;
            }
        }
        Ok(())
    }
}

impl Drop for DevProfileGuard {
    fn drop(&mut self) {
        if let Err(failure) = self.delete_profiles() {
            tracing::warn!("cannot delete the profile {}: {failure}", self.profile.name);
        }
    }
}

/// When dropped, deletes the profiles `dev.APPLICATION` that were written for a throwaway cluster without TLS.
pub(super) struct DevApplicationProfilesGuard {
    store: ProfileStore,
    first_node: String,
    /// These may belong to a kept cluster that uses the same ports at other times.
    earlier_names: Vec<String>,
}

impl DevApplicationProfilesGuard {
    /// Call it once the nodes listen. `None` if the cluster is kept, or the profiles cannot be listed.
    pub(super) fn new(store: &ProfileStore, args: &DevArgs) -> Option<Self> {
        let earlier_names = store.names().ok().filter(|_| args.data.is_none())?;
        Some(Self { store: store.clone(), first_node: args.http_address(1), earlier_names })
    }

    fn delete_profiles(&self) -> Result<(), Failure> {
        for name in self.store.names()? {
            let is_new = name.starts_with("dev.") && !self.earlier_names.contains(&name);
            if is_new && self.store.load(&name)?.nodes.contains(&self.first_node) {
                self.store.delete(&name)?;
            }
        }
        Ok(())
    }
}

impl Drop for DevApplicationProfilesGuard {
    fn drop(&mut self) {
        if let Err(failure) = self.delete_profiles() {
            tracing::warn!("cannot delete the applications' profiles: {failure}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A throwaway cluster takes its applications' profiles with it, and no others.
    #[test]
    fn application_profiles_end_with_their_cluster() {
        let home = tempfile::tempdir().unwrap();
        let store = ProfileStore::locate(Some(home.path().into()), None);
        let args = DevArgs { port: 7100, ..DevArgs::default() };
        let save = |name: &str, node: String| store.save(&ClusterProfile::new(name, vec![node])).unwrap();
        save("dev.kept", args.http_address(1));
        let guard = DevApplicationProfilesGuard::new(&store, &args);
        save("dev.shop", args.http_address(1));
        save("dev.other", "127.0.0.1:8101".to_owned());
        drop(guard);
        assert_eq!(store.names().unwrap(), ["dev.kept", "dev.other"]);
    }

    /// The profile never displaces the user's current one. It ends with the cluster, or after a kill with the next start.
    #[test]
    fn the_profile_lasts_as_long_as_the_cluster() {
        let home = tempfile::tempdir().unwrap();
        let store = ProfileStore::locate(Some(home.path().into()), None);
        let args = DevArgs { port: 7100, ..DevArgs::default() };
        let admin = ClusterProfile::new("dev", vec![args.http_address(1)]);
        std::mem::forget(DevProfileGuard::publish(&store, &args, Some(&admin)).unwrap());
        assert_eq!(store.current().unwrap().as_deref(), Some("dev-7100"));
        assert!(DevProfileGuard::publish(&store, &args, None).unwrap().is_none());
        assert_eq!(store.current().unwrap(), None);

        store.set_current("orders").unwrap();
        let guard = DevProfileGuard::publish(&store, &args, Some(&admin)).unwrap();
        for name in ["orders", "dev-7100.shop"] {
            store.save(&ClusterProfile::new(name, Vec::new())).unwrap();
        }
        drop(guard);
        assert_eq!(store.names().unwrap(), ["orders"]);
        assert_eq!(store.current().unwrap().as_deref(), Some("orders"));
    }
}
