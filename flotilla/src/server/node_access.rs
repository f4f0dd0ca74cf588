//! Sets up authentication for a node of `flotilla server` or `dev`.

use crate::server::config::Config;
use access::{AuditedSpaces, Authenticator, NODE_PREFIX, Token, TokenMode};
use kvserver::fresh_token;
use raftstore::SledDisk;
use service_cli::{Failure, credentials};
use service_host::NodeAccessConfig;
use std::sync::Arc;
use stored_certificates::CertificateService;

/// The node's authentication settings.
pub(crate) fn build_access(config: &Config, audited_spaces: Arc<AuditedSpaces>) -> NodeAccessConfig {
    let mode = config.access.tokens;
    let own = (mode != TokenMode::Off).then(|| fresh_token(&format!("{NODE_PREFIX}{}", config.node)));
    NodeAccessConfig {
        authenticator: Arc::new(
            Authenticator::new(mode, own)
                .with_services(config.services.0.keys().cloned().chain([CertificateService::NAME.to_owned()]))
                .with_audited_spaces(audited_spaces),
        ),
        public: config.access.public.clone().into(),
    }
}

/// Reads the first admin token, or its digest. A node that has run before tolerates a missing file.
pub(crate) fn read_first_token(config: &Config) -> Result<Option<Token>, Failure> {
    let file = &config.access.first_token_file;
    if file.as_os_str().is_empty() {
        return Ok(None);
    }
    if SledDisk::was_used(&config.data) && matches!(file.try_exists(), Ok(false)) {
        let file = file.display();
        tracing::warn!(%file, "access.first_token_file names a file that is gone; where the cluster has its token, leave the setting out");
        return Ok(None);
    }
    let token = credentials::read_token(file)?;
    let refused = |why| Failure::Usage(format!("access.first_token_file {}: {why}", file.display()));
    let stand_in = fresh_token("first").stand_in_for(&token);
    let token: Token = stand_in.map_or_else(|| token.parse(), Ok).map_err(refused)?;
    if token.name().starts_with(NODE_PREFIX) {
        return Err(refused("nodes make their own tokens: choose another name"));
    }
    Ok(Some(token))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only a new node requires the first token's file.
    #[test]
    fn a_first_token_is_wanted_once() {
        let folder = tempfile::tempdir().expect("a folder");
        let (data, file) = (folder.path().join("data"), folder.path().join("first"));
        let mut config = Config { data: data.clone(), ..Config::default() };
        config.access.first_token_file = file.clone();
        let refused = read_first_token(&config).expect_err("a new node").to_string();
        assert!(refused.contains(&file.display().to_string()), "{refused}");
        let disk = SledDisk::open(&data).expect("a disk");
        assert!(read_first_token(&config).is_err(), "nothing is kept there yet");
        raftstore::Disk::write_cell(&disk, "identity", b"n1").expect("kept");
        assert!(read_first_token(&config).expect("it has run before").is_none());
        std::fs::write(&file, fresh_token("first").reveal()).expect("written");
        assert!(read_first_token(&config).expect("it is read where it is there").is_some());
    }
}
