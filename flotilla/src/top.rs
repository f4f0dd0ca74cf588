//! `flotilla top`: where a cluster's load is, as it changes. Looks at all nodes twice and shows what came in between: owns
//! the looking and the screen; what the figures add up to is `scene`'s.

mod scene;

use crate::status::survey::Surveyor;
use cluster_health::NodeReader;
use scene::{Moment, Scene};
use service_cli::arguments::parse_timeout;
use service_cli::output::OutputFormat;
use service_cli::signals::Signals;
use service_cli::terminal::{draw, say};
use service_cli::{Failure, Nodes};
use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Puts the cursor where the last picture began, and clears what is below.
const OVER_THE_LAST: &str = "\x1b[H\x1b[J";

/// Another page of the terminal, and back to the one before.
const OPEN_PAGE: &str = "\x1b[?1049h\x1b[?25l";
const CLOSE_PAGE: &str = "\x1b[?25h\x1b[?1049l";

/// Shows who leads, requests and their latencies, syncs, and the hottest shards, again and again until Ctrl-C.
///
/// Requests are those that work with keys; looking at a cluster is none. A client of flotilla's own sends many operations in
/// one request: shards are told by operations. Latencies are told within the bounds of the metrics' buckets.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flotilla top                                    the cluster of `flotilla dev`
  flotilla top --once --interval 10s              the mean of ten seconds, then ends
  flotilla top --once --output json               for scripts; so is whatever no terminal shows

Exit codes: 0 shown, 1 no node answered, 2 wrong command line.")]
pub(crate) struct TopArgs {
    #[command(flatten)]
    nodes: Nodes,
    /// Show one picture and end.
    #[arg(long)]
    once: bool,
    /// The time between two looks: 500ms, 2s (or 2), 1m; at most 1m
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_timeout)]
    interval: Duration,
    /// What the picture looks like.
    #[arg(long, value_enum, default_value_t)]
    output: OutputFormat,
    /// How long to wait for each node: 500ms, 2s (or 2), 1m; at most 1m
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_timeout)]
    timeout: Duration,
}

/// Runs the command.
pub(crate) async fn run(args: TopArgs) -> Result<ExitCode, Failure> {
    let surveyor = Surveyor::new(&args.nodes, args.timeout)?;
    let mut before = look(&surveyor).await?;
    let is_live = !args.once && args.output == OutputFormat::Text && std::io::stdout().is_terminal();
    if !is_live {
        sleep_until(before.at + args.interval).await;
        let scene = Scene::between(&before, &look(&surveyor).await?);
        say(&match args.output {
            OutputFormat::Text => scene.to_text(),
            OutputFormat::Json => scene.to_json(),
        })?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut signals = Signals::catch()?;
    draw(OPEN_PAGE, "")?;
    let shown = async {
        draw(
            OVER_THE_LAST,
            &format!("looks at {} nodes for {:?}", before.survey.reports.len(), args.interval),
        )?;
        loop {
            sleep_until(before.at + args.interval).await;
            // Who has lost all nodes for a moment is told so, and goes on.
            match look(&surveyor).await {
                Ok(after) => {
                    draw(OVER_THE_LAST, &Scene::between(&before, &after).to_text())?;
                    before = after;
                }
                Err(error) => {
                    draw(OVER_THE_LAST, &format!("{error}\n"))?;
                    before.at = Instant::now();
                }
            }
        }
    };
    let ended: Result<(), Failure> = tokio::select! {
        ended = shown => ended,
        _ = signals.recv() => Ok(()),
    };
    draw(CLOSE_PAGE, "")?;
    ended.map(|()| ExitCode::SUCCESS)
}

/// What all nodes say now.
async fn look(surveyor: &Surveyor) -> Result<Moment, Failure> {
    let (survey, at) = (surveyor.survey().await?, Instant::now());
    let metrics = survey.read_each(|address| surveyor.reader.metrics(address)).await;
    Ok(Moment { at, survey, metrics })
}
