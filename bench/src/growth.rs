//! Measures how throughput and memory scale with value size, key count, groups, concurrency and watchers. The key-count
//! series also measures recovery after all nodes are killed.
//!
//! Each point gets a new three-node cluster, which is filled, measured and removed before the next starts, so points cannot
//! affect each other.

mod point;
mod row;
mod watchers;

use crate::cleanup::{BenchOutcome, GatedClient};
use crate::cluster::LocalCluster;
use crate::harness::HarnessArgs;
use crate::keys::{KeyDistribution, KeyGenerator, shared_key};
use crate::load::{FILLERS, client_config, fill_cluster};
use crate::measure::{MeasurementPlan, measure};
use crate::output::print_progress;
use crate::probe::HardwareBaseline;
use crate::process::{ProcessUsage, memory_available_bytes};
use crate::report::Report;
use crate::servers::ServerProcesses;
use crate::workload::{LoadGenerator, OperationMix, Workload};
use anyhow::{Context, Result};
use clap::Args;
use point::{ScalingPoint, ScalingSeries};
use row::{RecoveryTimes, ScalingRow, WorkloadStats, build_plots};
use serde_json::json;
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;
use watchers::KeyWatchers;

/// The recovery timeout, and the retry interval during recovery.
const RECOVERY_TIME: Duration = client::DEADLINE_MAX;
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Options of the scaling benchmark.
#[derive(Debug, Args)]
pub struct GrowthArgs {
    /// The parameters to vary.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "value-size,data-set,groups,clients,watchers"
    )]
    series: Vec<ScalingSeries>,
    /// The values' sizes in bytes, for value-size; above 1 MiB the nodes' limits are raised.
    #[arg(long, value_delimiter = ',', value_name = "N,N", default_value = "16,256,4096,65536,1048576",
        value_parser = clap::value_parser!(u64).range(1..=4_000_000))]
    value_bytes: Vec<u64>,
    /// Key counts, for data-set; counts that do not fit in memory are skipped.
    #[arg(long, value_delimiter = ',', value_name = "N,N", default_value = "10000,100000,1000000,3000000,10000000",
        value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    keys: Vec<u64>,
    /// Initial numbers of groups, for groups; above 256 each group gets one shard.
    #[arg(long, value_delimiter = ',', value_name = "N,N", default_value = "1,4,16,64",
        value_parser = clap::value_parser!(u64).range(1..=1_024))]
    groups: Vec<u64>,
    /// How many operations are in flight, for clients.
    #[arg(long, value_delimiter = ',', value_name = "N,N", default_value = "1,16,64,256,1024,4096",
        value_parser = clap::value_parser!(u64).range(1..=65_536))]
    clients: Vec<u64>,
    /// Numbers of watchers, for watchers; each has its own connection and follows one key.
    #[arg(long, value_delimiter = ',', value_name = "N,N", default_value = "10,100,1000,10000",
        value_parser = clap::value_parser!(u64).range(1..=50_000))]
    watchers: Vec<u64>,
    /// Seconds to measure puts and gets at each point, after a warm-up of a fifth of that.
    #[arg(long, value_name = "N", default_value_t = 5,
        value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    #[command(flatten)]
    trial: HarnessArgs,
}

impl GrowthArgs {
    /// The points of `series`, from the least to the greatest.
    fn points(&self, series: ScalingSeries) -> Vec<ScalingPoint> {
        let mut varied = match series {
            ScalingSeries::ValueSize => self.value_bytes.clone(),
            ScalingSeries::DataSet => self.keys.clone(),
            ScalingSeries::Groups => self.groups.clone(),
            ScalingSeries::Clients => self.clients.clone(),
            ScalingSeries::Watchers => self.watchers.clone(),
        };
        varied.sort_unstable();
        varied.dedup();
        varied.into_iter().map(|at| ScalingPoint::new(series, at)).collect()
    }
}

/// Benchmarks one cluster after another with the executable `flotilla`, until done or `stop` yields a signal. Always stops
/// its servers.
///
/// # Errors
/// A server that cannot be started, or the first operation that failed.
pub async fn run<S>(
    args: &GrowthArgs,
    flotilla: &Path,
    stop: impl Future<Output = S>,
) -> Result<BenchOutcome<S>> {
    let work = async |servers: &mut ServerProcesses, report: &mut Report| {
        let machine = HardwareBaseline::measure(&servers.dir).await?;
        let measured =
            format!("puts and gets of each cluster for {} s each, after a fifth of it", args.seconds);
        let mut facts = vec![("measured", measured)];
        facts.extend(args.series.iter().map(|series| (series.name(), series.describe_fixed_parameters())));
        report.print_setup(&machine, facts)?;
        for &series in &args.series {
            measure_series(series, args, flotilla, servers, report).await?;
        }
        Ok(())
    };
    args.trial.run("growth", "flotilla as it grows", work, stop).await
}

/// Measures and prints point by point, and then what each plot shows.
async fn measure_series(
    series: ScalingSeries,
    args: &GrowthArgs,
    flotilla: &Path,
    servers: &mut ServerProcesses,
    report: &mut Report,
) -> Result<()> {
    let mut table = ScalingRow::table(series);
    report.print_text(&table.header())?;
    for point in args.points(series) {
        if let Some(why) = point.skip_reason(memory_available_bytes()?) {
            let object = json!({"kind": "left-out", "series": series, "at": point.at, "why": why});
            report.print(&format!("{}: {why}", point.name()), object)?;
            report.page.add_fact(&point.name(), why);
            continue;
        }
        print_progress(&format!("{}: a new cluster", point.name()))?;
        let data =
            servers.create_dir(&format!("{}-{}", series.name(), point.at)).with_context(|| point.name())?;
        let measured = measure_point(&point, args, flotilla, &data, servers).await;
        // A dead server explains failed operations, so check for that first.
        servers.check_running()?;
        let row = measured.with_context(|| point.name())?;
        servers.kill_all().await?;
        std::fs::remove_dir_all(&data).with_context(|| format!("cannot remove {}", data.display()))?;
        report.print_row(&mut table, row)?;
    }
    report.print_text("")?;
    for plot in build_plots(series, table.rows()) {
        if let Some(sentence) = &plot.sentence {
            let object = json!({"kind": "shape", "plot": plot.title, "sentence": sentence});
            report.print(&format!("{}: {sentence}", plot.title), object)?;
        }
        report.page.plots.push(plot);
    }
    report.page.add_table(series.name(), &table);
    report.print_text("")
}

/// Starts a cluster that keeps its data in `data`, and leaves it running.
async fn measure_point(
    point: &ScalingPoint,
    args: &GrowthArgs,
    flotilla: &Path,
    data: &Path,
    servers: &mut ServerProcesses,
) -> Result<ScalingRow> {
    let mut cluster = LocalCluster::start(servers, flotilla, data, &point.node_settings()).await?;
    let (value_bytes, in_flight) = (usize::try_from(point.value_bytes)?, u32::try_from(point.in_flight)?);
    let client = GatedClient::new(cluster.connect(client_config(in_flight)).await?);
    let keys = KeyGenerator::new(point.keys, KeyDistribution::Uniform)?;
    fill_cluster(&client, keys, value_bytes, in_flight.min(FILLERS)).await?;
    let watchers = KeyWatchers::start(&cluster.http, point.watchers, point.keys).await?;
    let work = async |workload: Workload| {
        let load = LoadGenerator::new(&client, OperationMix { workload, keys, value_bytes }).await?;
        let plan = MeasurementPlan::new(args.seconds, None);
        let measured = measure(load.workers(in_flight), plan, &cluster.pids, async || Ok(())).await?;
        WorkloadStats::from_measurement(&measured)
    };
    let (puts, gets) = (work(Workload::Put).await?, work(Workload::Get).await?);
    print_progress(&format!("{}: {:.0} puts/s, {:.0} gets/s", point.name(), puts.ops_per_s, gets.ops_per_s))?;
    let ProcessUsage { memory_bytes, memory_peak_bytes, .. } = ProcessUsage::read(&cluster.pids)?;
    watchers.stop()?;
    let recovery = match point.series {
        ScalingSeries::DataSet => Some(measure_recovery(&mut cluster, point.keys, servers).await?),
        _ => None,
    };
    Ok(ScalingRow { point: *point, puts, gets, memory_bytes, memory_peak_bytes, recovery })
}

/// Kills all nodes, starts them again, and waits until the cluster is back with its data.
async fn measure_recovery(
    cluster: &mut LocalCluster,
    keys: u64,
    servers: &mut ServerProcesses,
) -> Result<RecoveryTimes> {
    servers.kill_all().await?;
    let began = Instant::now();
    cluster.spawn(servers)?;
    let cluster = &*cluster;
    let answers = async {
        // A new client with no cached view and a short retry interval.
        let config = client::Config {
            deadline: RECOVERY_TIME,
            backoff_min: RETRY_INTERVAL,
            backoff_max: RETRY_INTERVAL,
            ..client::Config::default()
        };
        let last = shared_key(keys - 1);
        let found = cluster.connect(config).await?.get(&last).await?;
        found.with_context(|| format!("key {last} is gone"))?;
        anyhow::Ok(began.elapsed().as_secs_f64())
    };
    let ready = async {
        cluster.wait_until_ready(servers, RECOVERY_TIME).await?;
        anyhow::Ok(began.elapsed().as_secs_f64())
    };
    let both = async { tokio::try_join!(answers, ready) };
    let (answers_s, ready_s) = both.await.context("after all nodes were killed and started again")?;
    Ok(RecoveryTimes { answers_s, ready_s })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{assert_fails_to_start, assert_refused, parse};

    /// All series are measured unless some are named, and what would measure nothing is refused.
    #[test]
    fn arguments() {
        let all = [
            ScalingSeries::ValueSize,
            ScalingSeries::DataSet,
            ScalingSeries::Groups,
            ScalingSeries::Clients,
            ScalingSeries::Watchers,
        ];
        assert_eq!(parse::<GrowthArgs>(&[]).series, all);
        let some: GrowthArgs = parse(&["--series", "clients,groups", "--clients", "1,64"]);
        assert_eq!(
            (some.series, some.clients),
            (vec![ScalingSeries::Clients, ScalingSeries::Groups], vec![1, 64])
        );
        assert_refused::<GrowthArgs>(&[
            "--series=nodes",
            "--seconds=0",
            "--keys=0",
            "--value-bytes=0",
            "--value-bytes=4000001",
            "--groups=0",
            "--groups=1025",
            "--watchers=0",
            "--clients=0",
        ]);
    }

    /// A run whose first server cannot be started fails, says what to do, and leaves no directory behind.
    #[tokio::test]
    async fn failures_leave_nothing_behind() {
        let run =
            async |args: &GrowthArgs, flotilla: &Path| run(args, flotilla, std::future::pending()).await;
        let message = "1 operations in flight: cannot start /nowhere/flotilla";
        assert_fails_to_start(&["--series", "clients"], run, message).await;
    }
}
