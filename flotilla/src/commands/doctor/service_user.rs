//! Checks that the systemd unit's user can access the node's files. It compares owners and modes, since root can access any file.

use crate::ownership;
use crate::server::config::{Config, SystemdUnitSettings};
use cluster_doctor::{DoctorFinding, RepairPage};
use proto::NodeId;
use service_cli::Failure;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use tokio::process::Command;

const CHECK: &str = "owners";

const READ: u32 = 0o4;
const WRITE: u32 = 0o2;
const ENTER: u32 = 0o1;

/// The most files and directories that are checked in the data directory.
const ENTRIES_MAX: usize = 1_000;

struct SystemdServiceAccount<'a> {
    name: &'a str,
    uid: u32,
    groups: Vec<u32>,
}

/// Checks the files and the data directory of the unit's node. Fails if this process runs as a third user who cannot examine them.
pub(super) async fn check_file_access(
    config: &Config,
    unit: &SystemdUnitSettings<'_>,
) -> Result<Vec<DoctorFinding>, Failure> {
    let name = unit.user;
    let Some(user) = SystemdServiceAccount::look_up_account(name).await else {
        let saw = format!("not checked: `id {name}` does not find the user of the systemd unit");
        return Ok(vec![DoctorFinding::new_warning(
            CHECK,
            saw,
            format!("useradd --system --user-group {name}"),
            RepairPage::FILE_OWNERS,
        )]);
    };
    let mut files = vec![unit.config, &config.access.first_token_file];
    if config.tls.mode != tls::TlsMode::Off {
        files.extend([&config.tls.key, &config.tls.certificate, &config.tls.authority].map(PathBuf::as_path));
    }
    let is_denied = files.iter().any(|file| !service_cli::credentials::permission_hint(file).is_empty())
        || ownership::check_data_writable(NodeId(config.node), &config.data).is_err();
    if is_denied && ![0, user.uid].contains(&rustix::process::geteuid().as_raw()) {
        return Err(Failure::Usage(format!(
            "this user may not examine the files that {} names: run the command as root or as {name}",
            unit.config.display()
        )));
    }
    let mut findings: Vec<DoctorFinding> =
        files.into_iter().filter_map(|file| user.check_readable(file)).collect();
    findings.extend(user.check_writable(&config.data, unit.state_directory));
    if findings.is_empty() {
        findings.push(DoctorFinding::ok(
            CHECK,
            format!("user {name} may read the node's files and write its data"),
        ));
    }
    Ok(findings)
}

impl<'a> SystemdServiceAccount<'a> {
    /// Asks `id`, which also knows users that are not in `/etc/passwd`.
    async fn look_up_account(name: &'a str) -> Option<Self> {
        let ids = async |flag: &str| -> Option<Vec<u32>> {
            let output = Command::new("id").args([flag, name]).output().await.ok()?;
            String::from_utf8_lossy(&output.stdout).split_whitespace().map(|id| id.parse().ok()).collect()
        };
        Some(Self { name, uid: *ids("-u").await?.first()?, groups: ids("-G").await? })
    }

    /// Whether the mode of `path` denies the user any of `rights`. A missing file denies nothing, and an access control list is
    /// assumed to grant what the mode does not.
    fn lacks_file_rights(&self, path: &Path, rights: u32) -> bool {
        let Ok(metadata) = path.metadata() else { return false };
        let shift = if metadata.uid() == self.uid {
            6
        } else if rustix::fs::getxattr(path, "system.posix_acl_access", &mut [0_u8; 0]).is_ok() {
            return false;
        } else if self.groups.contains(&metadata.gid()) {
            3
        } else {
            0
        };
        (metadata.mode() >> shift) & rights != rights
    }

    fn owns_path(&self, path: &Path) -> bool {
        path.metadata().is_ok_and(|metadata| metadata.uid() == self.uid)
    }

    /// A finding if the user may not enter a directory above `path`.
    fn check_parents_searchable(&self, path: &Path) -> Option<DoctorFinding> {
        let closed = path.ancestors().skip(1).find(|folder| self.lacks_file_rights(folder, ENTER))?.display();
        let saw = format!("user {} may not enter {closed}, which holds {}", self.name, path.display());
        Some(DoctorFinding::new_bad(
            CHECK,
            saw,
            format!("move it elsewhere, or: chmod a+x {closed}"),
            RepairPage::FILE_OWNERS,
        ))
    }

    fn check_readable(&self, file: &Path) -> Option<DoctorFinding> {
        if !self.lacks_file_rights(file, READ) {
            return self.check_parents_searchable(file);
        }
        let (name, path) = (self.name, file.display());
        let advice =
            if self.owns_path(file) { format!("chmod u+r {path}") } else { format!("chown {name} {path}") };
        Some(DoctorFinding::new_bad(
            CHECK,
            format!("user {name}, who runs the node, may not read {path}"),
            advice,
            RepairPage::FILE_OWNERS,
        ))
    }

    fn check_writable(&self, data: &Path, state_directory: &Path) -> Option<DoctorFinding> {
        // systemd creates the state directory, or gives all of it to the user if another one owns it.
        if data.starts_with(state_directory) && !self.owns_path(state_directory) {
            return None;
        }
        let (name, path) = (self.name, data.display());
        let existing = data.ancestors().find(|folder| folder.exists())?;
        if existing != data && self.lacks_file_rights(existing, WRITE | ENTER) {
            let saw = format!("user {name}, who runs the node, may not create {path}");
            return Some(DoctorFinding::new_bad(
                CHECK,
                saw,
                format!("mkdir -p {path} && chown {name}: {path}"),
                RepairPage::FILE_OWNERS,
            ));
        }
        let rights = |entry: &Path| READ | WRITE | if entry.is_dir() { ENTER } else { 0 };
        let Some(denied) =
            list_data_files(data).into_iter().find(|entry| self.lacks_file_rights(entry, rights(entry)))
        else {
            return self.check_parents_searchable(data);
        };
        let command =
            if self.owns_path(&denied) { "chmod -R u+rwX".to_owned() } else { format!("chown -R {name}:") };
        let saw = format!("user {name}, who runs the node, may not write to {}", denied.display());
        Some(DoctorFinding::new_bad(CHECK, saw, format!("{command} {path}"), RepairPage::FILE_OWNERS))
    }
}

/// `data` and what can be listed below it, breadth first, except the `lost+found` of a disk that is mounted there.
fn list_data_files(data: &Path) -> Vec<PathBuf> {
    let (mut entries, mut next) = (vec![data.to_owned()], 0);
    while let Some(listing) = entries.get(next).map(std::fs::read_dir) {
        let paths = listing.into_iter().flatten().flatten().map(|entry| entry.path());
        let room = ENTRIES_MAX - entries.len();
        entries.extend(paths.filter(|path| !path.ends_with("lost+found")).take(room));
        next += 1;
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    /// The check reports each file that the service user cannot access, with the command that fixes it, whichever user runs it.
    #[test]
    fn owners_and_modes_decide() {
        let folder = tempfile::tempdir_in("/tmp").expect("a directory");
        let (root, key, data) = (folder.path(), folder.path().join("key"), folder.path().join("data"));
        let chmod = |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode)).expect("set");
        let advice = |finding: Option<DoctorFinding>| finding.expect("a finding").advice.expect("advice");
        fs::write(&key, "").expect("written");
        let metadata = key.metadata().expect("a file");
        let user = SystemdServiceAccount { name: "svc", uid: metadata.uid() + 1, groups: Vec::new() };
        chmod(root, 0o755);
        chmod(&key, 0o640);
        assert_eq!(advice(user.check_readable(&key)), format!("chown svc {}", key.display()));
        assert_eq!(SystemdServiceAccount { groups: vec![metadata.gid()], ..user }.check_readable(&key), None);
        assert_eq!(
            SystemdServiceAccount { uid: metadata.uid(), groups: Vec::new(), ..user }.check_readable(&key),
            None
        );

        let elsewhere = Path::new("/var/lib/svc");
        assert_eq!(user.check_writable(&data, root), None, "systemd hands over its state directory");
        assert!(advice(user.check_writable(&data, elsewhere)).starts_with("mkdir -p "));
        fs::create_dir(&data).expect("created");
        chmod(&data, 0o777);
        assert_eq!(user.check_writable(&data, elsewhere), None);
        fs::copy(&key, data.join("lock")).expect("copied");
        assert_eq!(
            advice(user.check_writable(&data, elsewhere)),
            format!("chown -R svc: {}", data.display())
        );

        chmod(&key, 0o644);
        chmod(root, 0o700);
        assert!(advice(user.check_readable(&key)).ends_with(&format!("chmod a+x {}", root.display())));
    }
}
