//! The command line of `flotilla dev`.

use super::services::{self, PEER_PORTS_ABOVE};
use clap::builder::ArgPredicate;
use service_cli::output::OutputFormat;
use std::ffi::OsString;
use std::path::PathBuf;

/// The base port at which commands look for a cluster by default.
pub(super) const DEFAULT_PORT: u16 = 7100;

/// Run a whole cluster in this process, on loopback, to try things out.
///
/// Node 1 serves HTTP and the console on --port + 1, node 2 on --port + 2, and so on. Services listen from --port + 11, and
/// peers from --port + 101. Without --data, the data is kept in a temporary directory that is removed on exit.
///
/// With a program after --, it starts one node on free ports, creates an application, and runs the program with the variables of
/// `flotilla run --app`. Signals go to the program, and the cluster ends with it.
#[derive(Debug, clap::Args)]
#[cfg_attr(test, derive(Default))]
#[command(after_help = "Examples:
  flotilla dev                            three nodes on 127.0.0.1:7101 to 7103
  curl -T README.md http://127.0.0.1:7101/v1/kv/readme
  curl http://127.0.0.1:7102/v1/kv/readme
  flotilla dev --only redis               Redis on 127.0.0.1:7171 to 7173, and no other port of a service
  flotilla dev -- pytest                  run tests against a throwaway cluster
  flotilla dev --secure                   with TLS and tokens
  flotilla dev --port 0 --output json     on free ports, which it prints
  flotilla dev --nodes 5 --groups 4 --data ./dev-data
  flotilla dev --set access.tokens=required --set access.first_token_file=first-token

Ctrl-C stops all nodes and exits with 0; a second Ctrl-C exits at once. Closing the terminal counts as a first Ctrl-C, unless
this was started with nohup. A directory given with --data is kept, and the cluster resumes from it on the next start.
Exit codes: 0 stopped on request, 1 a node could not start or had to stop, 2 wrong command line.
With a program: its own code, 125 the cluster failed, 126 the program cannot be run, 127 it was not found.")]
pub(crate) struct DevArgs {
    /// Number of nodes; 1 with a program.
    #[arg(long, value_name = "N", default_value_t = 3, default_value_if("program", ArgPredicate::IsPresent, "1"), value_parser = clap::value_parser!(u16).range(1..=9))]
    pub(super) nodes: u16,
    /// Number of data groups.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(super) groups: u32,
    /// Base port; node 1 uses the next one. 0 chooses free ports, and is the default with a program.
    #[arg(long, value_name = "PORT", default_value_t = DEFAULT_PORT, default_value_if("program", ArgPredicate::IsPresent, "0"), value_parser = clap::value_parser!(u16).range(0..=65400))]
    pub(super) port: u16,
    /// Keep the data in this directory, which is created if missing.
    #[arg(long, value_name = "DIR")]
    pub(super) data: Option<PathBuf>,
    /// Send traces of all requests to this collector, such as http://127.0.0.1:4318.
    #[arg(long, value_name = "URL")]
    pub(super) traces: Option<String>,
    /// Run only these services and their dependencies, on their usual ports [default: all].
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = services::service_name_parser())]
    pub(super) only: Vec<String>,
    /// Settings for all nodes, in the format of `flotilla server` (TOML); - for standard input.
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
    /// Override a setting of all nodes, by its path in the file; may be repeated.
    #[arg(long, value_name = "FIELD=VALUE")]
    pub(super) set: Vec<String>,
    /// Require TLS and tokens, and write a profile for the admin.
    #[arg(long)]
    pub(super) secure: bool,
    /// The name of the program's application and bucket [default: app].
    #[arg(long, value_name = "NAME", requires = "program", value_parser = applications::parse_application_name)]
    pub(super) app: Option<String>,
    /// The format of the addresses.
    #[arg(long, value_enum, default_value_t, conflicts_with = "program")]
    pub(super) output: OutputFormat,
    /// A program to run against the cluster, and its arguments.
    #[arg(last = true, value_name = "PROGRAM")]
    pub(super) program: Vec<OsString>,
}

impl DevArgs {
    pub(crate) fn has_program(&self) -> bool {
        !self.program.is_empty()
    }

    /// Whether the user's other commands should notice this cluster. One for tests leaves them alone.
    pub(crate) fn uses_profiles(&self) -> bool {
        !self.has_program() && self.port != 0
    }

    pub(super) fn http_address(&self, node: u16) -> String {
        format!("127.0.0.1:{}", self.port + node)
    }

    pub(super) fn peer_address(&self, node: u16) -> String {
        format!("127.0.0.1:{}", self.port + PEER_PORTS_ABOVE + node)
    }
}
