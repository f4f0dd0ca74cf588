//! The flags that every command takes, and the environment that `main` has read.

use std::path::PathBuf;

/// The global flags and the environment of this process. It has no `Debug`, because a variable may hold a token.
#[derive(clap::Args)]
#[non_exhaustive]
pub struct GlobalFlagsAndEnv {
    /// Log filter for stderr: a level (off, error, warn, info, debug, trace), or levels by module such as
    /// warn,raftstore=debug; libraries stay quiet unless named [env: FLOTILLA_LOG] [default: info for nodes, warn for other
    /// commands]
    #[arg(long, global = true, value_name = "FILTER")]
    pub log: Option<String>,
    /// A file with the access token; FLOTILLA_TOKEN may hold the token itself [env: FLOTILLA_TOKEN_FILE]
    #[arg(long, global = true, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Use TLS, and trust the certificate authority in this file [env: FLOTILLA_CA_FILE]
    #[arg(long, global = true, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// The variables that concern flotilla, without the empty ones.
    #[arg(skip)]
    pub environment: Vec<(String, String)>,
}

impl GlobalFlagsAndEnv {
    /// The value of an environment variable.
    pub fn env_var(&self, name: &str) -> Option<&str> {
        self.environment.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }
}
