//! The flags that all workloads share. Where Maelstrom has a flag of the same meaning, its name is accepted too.

use clap::builder::RangedU64ValueParser;
use clap::{Args, ValueEnum};
use service_cli::arguments::parse_duration;
use service_cli::output::OutputFormat;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

const NODES_MAX: u64 = 100;
const CLIENTS_MAX: usize = 1_000;
const REQUESTS_MAX: f64 = 100_000.0;
const TIME_MIN: Duration = Duration::from_millis(10);
const TIME_MAX: Duration = Duration::from_secs(3_600);

#[derive(Args, Clone, Debug)]
pub(crate) struct RunSettings {
    /// How many copies of the program to start
    #[arg(long, visible_alias = "node-count", value_name = "N", default_value_t = 3)]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=NODES_MAX))]
    pub nodes: usize,
    /// How long clients send requests: 3, 500ms, 1m
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = parse_time)]
    pub time_limit: Duration,
    /// Requests per second, of all clients together
    #[arg(long, value_name = "N", default_value = "50", value_parser = parse_amount)]
    pub rate: f64,
    /// How many clients: 10, or 2n for two per node
    #[arg(long, value_name = "N", default_value = "2n", value_parser = parse_concurrency)]
    concurrency: Concurrency,
    /// Decides the requests and the faults [default: random]
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// The format of the report
    #[arg(long, value_name = "FORMAT", value_enum, default_value_t)]
    output: OutputFormat,
    /// Short for --output json
    #[arg(long)]
    json: bool,
    /// Where logs and the diagram go, replacing the last run's [default: lab-results/WORKLOAD]
    #[arg(long, value_name = "FOLDER")]
    pub output_folder: Option<PathBuf>,

    /// The share of messages between nodes that is lost, from 0 to 1
    #[arg(long, help_heading = "Faults", value_name = "SHARE", default_value = "0", value_parser = parse_share)]
    pub loss: f64,
    /// The share of messages between nodes that arrives twice
    #[arg(long, help_heading = "Faults", value_name = "SHARE", default_value = "0", value_parser = parse_share)]
    pub duplication: f64,
    /// The mean delay of messages among nodes and services, in milliseconds
    #[arg(long, help_heading = "Faults", value_name = "MS", default_value = "0", value_parser = parse_latency)]
    pub latency: Duration,
    /// How delays vary; varying delays reorder messages
    #[arg(long, visible_alias = "latency-dist", help_heading = "Faults", value_name = "NAME")]
    #[arg(value_enum, default_value_t)]
    pub latency_distribution: LatencyDistribution,
    /// Split and heal the network in turns
    #[arg(long, help_heading = "Faults")]
    partitions: bool,
    /// Maelstrom's way to write --partitions
    #[arg(long, help_heading = "Faults", value_name = "FAULT", value_parser = ["partition"])]
    nemesis: Option<String>,
    /// The mean time between splitting and healing [default: a third of --time-limit, at most 10s]
    #[arg(long, visible_alias = "nemesis-interval", help_heading = "Faults", value_name = "TIME")]
    #[arg(value_parser = parse_time)]
    partition_interval: Option<Duration>,

    /// How long a node may take to answer init
    #[arg(long, help_heading = "Limits", value_name = "TIME", default_value = "10s", value_parser = parse_time)]
    pub startup_timeout: Duration,
    /// How long a client waits for a reply [default: 2s, or ten times --latency]
    #[arg(long, help_heading = "Limits", value_name = "TIME", value_parser = parse_time)]
    request_timeout: Option<Duration>,
    /// How long final reads are repeated on the healed network until the nodes agree
    #[arg(long, help_heading = "Limits", value_name = "TIME", default_value = "10s", value_parser = parse_time)]
    pub convergence_timeout: Duration,
    /// Fail if a node sends more messages in one second
    #[arg(long, help_heading = "Limits", value_name = "N", default_value_t = 10_000)]
    pub message_rate_max: u32,

    /// Fail if a smaller share of requests succeeds: 0 to 1, or total
    #[arg(long, visible_alias = "availability", help_heading = "Grading", value_name = "SHARE")]
    #[arg(value_parser = parse_share)]
    pub availability_min: Option<f64>,
    /// Fail if nodes and services exchange more messages per request
    #[arg(long, help_heading = "Grading", value_name = "N", value_parser = parse_amount)]
    pub messages_per_operation_max: Option<f64>,
    /// Fail if the median reply takes more milliseconds
    #[arg(long, help_heading = "Grading", value_name = "MS", value_parser = parse_amount)]
    pub reply_latency_median_max: Option<f64>,
    /// Fail if the slowest reply takes more milliseconds
    #[arg(long, help_heading = "Grading", value_name = "MS", value_parser = parse_amount)]
    pub reply_latency_max: Option<f64>,
    /// Full marks. Correctness and each threshold earn equal parts; an incorrect run earns nothing
    #[arg(long, help_heading = "Grading", value_name = "N", default_value_t = 100)]
    pub points: u32,

    /// Your program and its arguments, as in: -- python3 node.py
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    pub program: Vec<OsString>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum LatencyDistribution {
    #[default]
    Constant,
    Uniform,
    Exponential,
}

#[derive(Clone, Copy, Debug)]
enum Concurrency {
    Total(usize),
    PerNode(usize),
}

impl RunSettings {
    /// Checks what concerns several flags.
    pub fn validate(&self) -> Result<(), String> {
        if !(1..=CLIENTS_MAX).contains(&self.clients()) {
            return Err(format!("--concurrency must give 1 to {CLIENTS_MAX} clients: {}", self.clients()));
        }
        if self.rate <= 0.0 || self.rate * self.time_limit.as_secs_f64() > REQUESTS_MAX {
            return Err(format!(
                "--rate must be above 0, and give at most {REQUESTS_MAX} requests in --time-limit"
            ));
        }
        if self.partition_interval.is_some() && self.partition_interval().is_none() {
            return Err("--partition-interval needs --partitions".to_owned());
        }
        if self.nodes == 1 && (self.drops_messages() || self.duplication > 0.0) {
            return Err(
                "--loss, --duplication and --partitions act between nodes: use --nodes 2 or more".to_owned()
            );
        }
        Ok(())
    }

    pub fn prints_json(&self) -> bool {
        self.json || self.output == OutputFormat::Json
    }

    pub fn clients(&self) -> usize {
        match self.concurrency {
            Concurrency::Total(clients) => clients,
            Concurrency::PerNode(clients) => clients.saturating_mul(self.nodes),
        }
    }

    /// `None` without partitions.
    pub fn partition_interval(&self) -> Option<Duration> {
        let default = (self.time_limit / 3).min(Duration::from_secs(10));
        (self.partitions || self.nemesis.is_some()).then(|| self.partition_interval.unwrap_or(default))
    }

    pub fn request_timeout(&self) -> Duration {
        self.request_timeout.unwrap_or((self.latency * 10).max(Duration::from_secs(2)))
    }

    /// Whether the network gives nodes a reason to leave requests unanswered.
    pub fn drops_messages(&self) -> bool {
        self.loss > 0.0 || self.partition_interval().is_some()
    }
}

/// Parses a finite number that is not negative.
pub(crate) fn parse_amount(text: &str) -> Result<f64, String> {
    let amount = text.parse::<f64>().ok().filter(|amount| amount.is_finite() && *amount >= 0.0);
    amount.ok_or_else(|| "expected a number, 0 or more".to_owned())
}

fn parse_share(text: &str) -> Result<f64, String> {
    let share = if text == "total" { Some(1.0) } else { parse_amount(text).ok() };
    share.filter(|share| *share <= 1.0).ok_or_else(|| "expected 0 to 1, as in 0.2 for 20%".to_owned())
}

/// A bare number is seconds, and may have a fraction.
fn parse_time(text: &str) -> Result<Duration, String> {
    let time = match parse_amount(text) {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX),
        Err(_) => parse_duration(text)?,
    };
    (TIME_MIN..=TIME_MAX).contains(&time).then_some(time).ok_or_else(|| "expected 10ms to 1h".to_owned())
}

/// A bare number is milliseconds.
fn parse_latency(text: &str) -> Result<Duration, String> {
    let time = text.parse().map(Duration::from_millis).or_else(|_| parse_duration(text))?;
    (time <= Duration::from_secs(60)).then_some(time).ok_or_else(|| "expected at most 1m".to_owned())
}

fn parse_concurrency(text: &str) -> Result<Concurrency, String> {
    let parsed = match text.strip_suffix('n') {
        Some(per_node) => per_node.parse().map(Concurrency::PerNode),
        None => text.parse().map(Concurrency::Total),
    };
    parsed.map_err(|_| "expected a number, as in 10, or 2n for two per node".to_owned())
}

#[cfg(test)]
impl RunSettings {
    /// The settings that these flags give.
    pub fn of(flags: &str) -> Result<Self, String> {
        let words = ["test"].into_iter().chain(flags.split_whitespace()).chain(["--", "node"]);
        let matches = Self::augment_args(clap::Command::new("test")).try_get_matches_from(words);
        let settings = matches.and_then(|matches| <Self as clap::FromArgMatches>::from_arg_matches(&matches));
        let settings = settings.map_err(|error| error.to_string())?;
        settings.validate().map(|()| settings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Flags that are written for Maelstrom mean the same here.
    #[test]
    fn maelstroms_flags_are_understood() {
        let flags = "--node-count 5 --time-limit 20 --rate 100 --nemesis partition --nemesis-interval 0.5 \
                     --latency 300 --latency-dist uniform --concurrency 4n --availability total";
        let settings = RunSettings::of(flags).unwrap();
        assert_eq!((settings.nodes, settings.clients(), settings.time_limit.as_secs()), (5, 20, 20));
        assert_eq!(settings.partition_interval(), Some(Duration::from_millis(500)));
        assert_eq!(settings.request_timeout(), Duration::from_secs(3));
        assert_eq!(settings.availability_min, Some(1.0));
    }

    /// A value that is out of range, or would have no effect, is refused by the flag's name.
    #[test]
    fn bad_values_are_refused() {
        for flags in [
            "--loss 20",
            "--loss NaN",
            "--nodes 0",
            "--rate 0",
            "--rate 1e9",
            "--time-limit 1e300",
            "--concurrency 0n",
            "--partition-interval 1",
            "--partitions --nodes 1",
        ] {
            let flag = flags.split(' ').next().unwrap();
            assert!(RunSettings::of(flags).unwrap_err().contains(flag), "{flags}");
        }
    }
}
