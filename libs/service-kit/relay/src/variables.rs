//! The environment of a program behind the relay.

use crate::ports::ApplicationRelay;
use applications::{ApplicationSettings, ApplicationVariables};
use std::path::Path;

/// Inherited, these would give the program another identity, or lead it past the relay.
pub const FOREIGN_VARIABLES: &[&str] = &[
    "FLOTILLA_TOKEN_FILE",
    "AWS_PROFILE",
    "AWS_SESSION_TOKEN",
    "AWS_SECURITY_TOKEN",
    "AWS_ENDPOINT_URL_S3",
    "REDISCLI_AUTH",
];

/// The application's variables, pointing at `relay`. `seeds` and `ca_file` are for flotilla's own clients.
pub fn program_variables(
    mut settings: ApplicationSettings,
    relay: &ApplicationRelay,
    seeds: &[String],
    token: Option<&str>,
    ca_file: Option<&Path>,
) -> ApplicationVariables {
    settings.pin_s3_public_url();
    let secrets = settings.credentials(token);
    let mut variables = applications::variables(&settings.application, &secrets, relay.local_addresses());
    // flotilla's own clients learn all nodes' addresses from the first, and fail over by themselves. Behind the relay they
    // would send the token to those addresses in plaintext.
    if let Some(relayed) = variables.insert("FLOTILLA_NODES", seeds.join(",")) {
        variables.insert("FLOTILLA_URL", format!("http://{relayed}"));
    }
    if let Some(file) = ca_file {
        variables.insert("FLOTILLA_CA_FILE", file.display().to_string());
    }
    // An HTTP proxy would receive the secrets in plaintext, and could not reach these ports.
    for (name, other) in [("no_proxy", "NO_PROXY"), ("NO_PROXY", "no_proxy")] {
        let hosts = match std::env::var(name).or_else(|_| std::env::var(other)).unwrap_or_default().as_str() {
            "" => "127.0.0.1".to_owned(),
            "*" => "*".to_owned(),
            hosts => format!("{hosts},127.0.0.1"),
        };
        variables.insert(name, hosts);
    }
    variables
}
