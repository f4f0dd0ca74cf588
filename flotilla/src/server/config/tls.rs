//! `[tls]`: this node's encryption mode and certificate files.

use super::list::List;
use std::path::PathBuf;
use tls::{CertificateFiles, TlsMode, TlsSettings, is_peer_hostname};

proto::settings! {
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct TlsConfig {
        /// Encryption: `off`, `accept`, `prefer` or `required`. `accept` and `prefer` take both plain and encrypted
        /// connections; `accept` dials peers without TLS, `prefer` with it. Move all nodes one step before the next.
        pub(crate) mode: TlsMode = TlsMode::Off; reloadable = true,
        /// PEM file with the node's certificate chain. It must name the hosts by which others reach the node. The node
        /// rereads this file, `key` and `authority` when they change.
        pub(crate) certificate: PathBuf = PathBuf::new(); reloadable = true,
        /// PEM file with the certificate's key.
        pub(crate) key: PathBuf = PathBuf::new(); reloadable = true,
        /// PEM file with the trusted authorities. List several during a rotation. Any certificate that they sign passes as
        /// a node unless `peer_allowed_hostnames` is set, so let them sign only nodes.
        pub(crate) authority: PathBuf = PathBuf::new(); reloadable = true,
        /// Host names accepted in a peer's certificate. Write `n1.example.com`, or `*.nodes.example.com` for any
        /// first label, as with etcd's --peer-cert-allowed-hostname. Empty accepts every certificate of the authority.
        pub(crate) peer_allowed_hostnames: List = List::new(); reloadable = true,
    }
}

impl TlsConfig {
    /// Checks the values alone; the message starts with the name of the offending field.
    pub(super) fn validate(&self) -> Result<(), String> {
        if let Some(name) = self.peer_allowed_hostnames.iter().find(|name| !is_peer_hostname(name)) {
            return Err(format!(
                "peer_allowed_hostnames must hold names as n1.example.com or *.nodes.example.com, not \"{name}\""
            ));
        }
        let files = [("certificate", &self.certificate), ("key", &self.key), ("authority", &self.authority)];
        let missing = files.into_iter().find(|(_, file)| file.as_os_str().is_empty());
        match missing {
            Some((field, _)) if self.mode != TlsMode::Off => {
                Err(format!("{field} must name a file when TLS is on: flotilla cert makes all three"))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn to_tls_settings(&self) -> TlsSettings {
        let Self { certificate, key, authority, peer_allowed_hostnames, .. } = self.clone();
        let files = CertificateFiles { certificate, key, authority };
        TlsSettings { files, peer_hostnames: peer_allowed_hostnames }
    }
}

#[cfg(test)]
mod tests {
    use crate::server::config::Config;
    use crate::server::config::schema::{ConfigField, list_settings_with_values};

    /// Peer hostnames come as a list or a line; an invalid one is rejected with the field's name.
    #[test]
    fn hostnames_of_peers() {
        let read = |text: &str| {
            let mut config = Config::default();
            let is_wanted = |field: &ConfigField| field.path == "tls.peer_allowed_hostnames";
            let field = list_settings_with_values(config.clone()).into_iter().find(is_wanted).unwrap();
            field.store_in_config(&mut config, text.parse().unwrap()).unwrap();
            config.tls
        };
        let line = read("'n1.example.com, *.nodes.example.com'");
        assert_eq!(line, read("['n1.example.com', '*.nodes.example.com']"));
        assert_eq!(line.to_tls_settings().peer_hostnames, ["n1.example.com", "*.nodes.example.com"]);
        assert_eq!(line.validate(), Ok(()));
        let refused = read("'n1,n*.example.com'").validate().expect_err("no such pattern");
        assert!(
            refused.starts_with("peer_allowed_hostnames ") && refused.ends_with("not \"n*.example.com\"")
        );
    }
}
