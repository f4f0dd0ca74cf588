//! `flotilla cert client`: issues certificates for the clients of etcd and ZooKeeper.

use crate::node_certificates::{clients_folder, load_or_create_client_authority, write_client_certificate};
use serde_json::json;
use service_cli::Failure;
use service_cli::arguments::parse_duration;
use service_cli::output::OutputFormat;
use service_cli::terminal::{print_note, print_text};
use std::path::PathBuf;
use std::time::Duration;

/// X.509's limit for a common name.
const NAME_BYTES_MAX: usize = 64;

#[derive(Debug, clap::Args)]
pub(crate) struct ClientCertificateArgs {
    /// The folder of `flotilla init`, or any other; created if missing
    folder: PathBuf,
    /// A client's common name: etcd's user NAME, and ZooKeeper's identity x509:CN=NAME
    #[arg(value_name = "NAME", required = true, value_parser = parse_client_name)]
    names: Vec<String>,
    /// The service that accepts the certificates
    #[arg(long, value_parser = ["etcd", "zookeeper"])]
    service: String,
    /// Validity period of the certificates: 90d, 2160h
    #[arg(long, value_name = "TIME", default_value = "365d", value_parser = parse_duration)]
    lasts: Duration,
}

impl ClientCertificateArgs {
    pub(crate) fn issue(&self, output: OutputFormat) -> Result<(), Failure> {
        let folder = clients_folder(&self.folder, &self.service);
        let authority_file = folder.join("authority.pem");
        let is_new = !authority_file.exists();
        let authority = load_or_create_client_authority(&self.folder, &self.service)?;
        if is_new {
            print_note(&format!(
                "no node trusts the new authority {} yet: name it in services.{}.client_authority",
                authority_file.display(),
                self.service
            ));
        }
        for name in &self.names {
            let files = write_client_certificate(&authority, name, self.lasts, &folder)?;
            let [certificate, key, keystore] = files.each_ref().map(|file| file.to_string_lossy());
            print_text(&match output {
                OutputFormat::Text => format!("{certificate} and {key}; both in {keystore}\n"),
                OutputFormat::Json => {
                    format!("{}\n", json!({"certificate": certificate, "key": key, "keystore": keystore}))
                }
            })?;
        }
        Ok(())
    }
}

fn parse_client_name(name: &str) -> Result<String, String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:@".contains(&byte);
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_plain) {
        return Err(format!("expected up to {NAME_BYTES_MAX} letters, digits and -_.:@"));
    }
    let stem = name.to_ascii_lowercase();
    if stem == "authority" || stem.ends_with("-key") || stem.ends_with("-keystore") {
        return Err("its files would replace those of the authority or of another client".to_owned());
    }
    Ok(name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No name leaves the folder or replaces a key. A node's `NAME=HOST` is none, so a folder may be called `client`.
    #[test]
    fn names_keep_to_their_own_files() {
        assert!(parse_client_name("system:kube-apiserver").is_ok());
        for name in ["", "../a", "Authority", "authority-key", "a-keystore", "n1=db1"] {
            assert!(parse_client_name(name).is_err(), "{name}");
        }
    }
}
