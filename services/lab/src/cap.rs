//! `flotilla lab cap`: partitions the learner's own `flotilla dev`, records what clients see on both sides, and lets the checker say
//! what was given up. Unlike the other demonstrations it has no seed: the cluster is real.

mod cluster;
mod page;
mod report;
mod scenario;

pub(crate) use page::{post_run, render_page};
pub(crate) use report::SUMMARY;

use crate::check::text::format_diagram;
use crate::output_flags::{OutputFlags, print_json};
use cluster::DevCluster;
use report::{CapReadConsistency, CapReport, PROVENANCE};
use scenario::StepListener;
use service_cli::arguments::parse_timeout;
use service_cli::escape::shell_quote;
use service_cli::signals::ShutdownSignalReceiver;
use service_cli::terminal::print_text;
use service_cli::{Failure, GlobalFlagsAndEnv, NodesFlag};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

#[derive(clap::Args)]
#[command(
    after_help = "It needs a running `flotilla dev`. It cuts one node off for a few seconds, and heals the cluster also after Ctrl-C.
It saves cap.jsonl and cap.html, and replaces older ones. It exits with 0 whatever the checker's verdict is.

Example:
  flotilla lab cap --reads stale"
)]
pub(crate) struct CapArgs {
    /// How the client at the cut-off node reads.
    #[arg(long, value_enum, default_value_t)]
    reads: CapReadConsistency,
    /// Save the history and the diagram in this directory, which is created if missing [default: the current one].
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// How long to wait for the cluster at the start.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_timeout)]
    timeout: Duration,
    #[command(flatten)]
    output: OutputFlags,
    #[command(flatten)]
    nodes: NodesFlag,
}

pub(crate) fn run(args: CapArgs, invocation: &GlobalFlagsAndEnv) -> Result<ExitCode, Failure> {
    service_cli::credentials::load_credentials(invocation)?;
    service_cli::block_on(1, partition_and_report(args))?
}

async fn partition_and_report(args: CapArgs) -> Result<ExitCode, Failure> {
    let topology = args.nodes.connect_with_timeout(args.timeout).await?.cluster().await?;
    let cluster = DevCluster::new(client::Http::new(&args.nodes.client_config(args.timeout)?)?, &topology)?;
    let mut signals = ShutdownSignalReceiver::install_handlers()?;
    let interrupted = async {
        Failure::Interrupted(
            signals.recv().await,
            "interrupted; no partition and no key is left behind".to_owned(),
        )
    };
    let on_step: StepListener = match args.output.is_json() {
        true => |_| Ok(()),
        false => |step| print_text(&format!("{:>5} ms  {}\n", step.time_ms, step.sentence)),
    };
    let report = scenario::run_scenario(&cluster, args.reads, on_step, interrupted).await?;
    let [history, diagram] = save(&report, args.out.unwrap_or_default())?;
    if args.output.is_json() {
        print_json(&report)?;
        return Ok(ExitCode::SUCCESS);
    }
    let other = if args.reads == CapReadConsistency::Stale {
        CapReadConsistency::Linearizable
    } else {
        CapReadConsistency::Stale
    };
    print_text(&format!(
        "\n{}\n{}\n{PROVENANCE}\n\n\
         The diagram, for a browser:    {diagram}\n\
         Judge the history yourself:    flotilla check {history}\n\
         The other kind of reads:       flotilla lab cap --reads {}\n\
         Accept writes on both sides:   flotilla lab vector-clocks\n",
        format_diagram(&report.diagram),
        report.conclusion,
        other.name()
    ))?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the paths of the history and the diagram, as words for a shell.
fn save(report: &CapReport, directory: PathBuf) -> Result<[String; 2], Failure> {
    std::fs::create_dir_all(&directory).map_err(|error| Failure::on_path("create", &directory, error))?;
    let write = |name: &str, content: &str| {
        let path = directory.join(name);
        std::fs::write(&path, content).map_err(|error| Failure::on_path("write", &path, error))?;
        Ok::<_, Failure>(shell_quote(&path.to_string_lossy()))
    };
    let lines = String::from_iter(report.history.iter().map(|event| format!("{event}\n")));
    Ok([write("cap.jsonl", &lines)?, write("cap.html", &report.html)?])
}
