//! Certificates, and the settings with which nodes use them.

use super::RunExt;
use std::path::{Path, PathBuf};
use tests::run;

/// Makes an authority and a certificate for nodes of this machine, or new certificates where the authority is there.
pub async fn certify(folder: &Path) {
    certify_as(folder, "127.0.0.1,localhost").await;
}

/// The same for nodes by those names.
pub async fn certify_as(folder: &Path, names: &str) {
    run(["cert", &folder.display().to_string(), &format!("node={names}")]).await.expect(0, &[]);
}

/// Writes a configuration file with the TLS mode `mode`.
pub fn configure_tls(folder: &Path, mode: &str) -> PathBuf {
    let file = folder.join("tls.toml");
    let path = |name: &str| folder.join(name).display().to_string();
    let text = format!(
        "[tls]\nmode = \"{mode}\"\ncertificate = \"{}\"\nkey = \"{}\"\nauthority = \"{}\"\n",
        path("node.pem"),
        path("node-key.pem"),
        path("authority.pem")
    );
    std::fs::write(&file, text).expect("the test's directory can be written");
    file
}
