//! `[backup]`: what this node needs to take scheduled backups. Secrets stay in these files, and out of the cluster.

use super::environment_file::parse_assignments;
use common::text::read_text_file;
use std::collections::BTreeMap;
use std::path::PathBuf;

const ENVIRONMENT_BYTES_MAX: usize = 64 << 10;

proto::settings! {
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct BackupConfig {
        /// Whether this node takes scheduled backups and restore points. Turn it off where the destination is out of reach.
        pub(crate) enabled: bool = true,
        /// File with a token of the role `backup`. Needed if tokens are required. Each backup rereads it.
        pub(crate) token_file: PathBuf = PathBuf::new(),
        /// File with the passphrase that encrypts backups. Give all nodes the same. Each backup rereads it.
        pub(crate) passphrase_file: PathBuf = PathBuf::new(),
        /// File with `AWS_…=value` lines for an S3 store. They override the node's own variables. `TMPDIR` there names the
        /// folder for a temporary copy of all keys, in place of the data directory. Each backup rereads it.
        pub(crate) environment_file: PathBuf = PathBuf::new(),
    }
}

impl BackupConfig {
    /// The variables in `environment_file`.
    pub(crate) fn read_variables(&self) -> Result<BTreeMap<String, String>, String> {
        let file = &self.environment_file;
        if file.as_os_str().is_empty() {
            return Ok(BTreeMap::new());
        }
        let unreadable = |error| format!("cannot read backup.environment_file {}: {error}", file.display());
        Ok(parse_assignments(&read_text_file(file, ENVIRONMENT_BYTES_MAX).map_err(unreadable)?))
    }
}
