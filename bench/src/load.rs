//! Load on a running cluster, with fixed concurrency (closed loop) or at a fixed rate (open loop). Reports throughput,
//! latency and server cost per workload and concurrency.

mod args;
mod row;

pub use args::LoadArgs;

use crate::cleanup::{BenchOutcome, GatedClient, RunKeys, run_with_cleanup};
use crate::connection::{build_http_client, connect_with, credentials};
use crate::html::HtmlReport;
use crate::idle_connections::IdleConnections;
use crate::keys::{self, KeyGenerator, RunId};
use crate::measure::{MeasurementPlan, measure};
use crate::metrics::LogCounters;
use crate::open_loop::WAITING_MAX;
use crate::output::{print_progress, print_result, value_name};
use crate::report::Report;
use crate::table::Table;
use crate::tasks::join_tasks;
use crate::workload::{LoadGenerator, OperationMix};
use anyhow::Result;
use client::{Client, Config};
use common::task::SpawnBoxed;
use rand::SeedableRng;
use rand::rngs::StdRng;
use row::LoadResultRow;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The hint for removing the keys that `--fill` wrote.
const REMOVAL: &str = "flotilla kv delete --prefix bench/ removes them";

/// The number of concurrent writers during a fill.
pub(crate) const FILLERS: u32 = 256;

/// Loads the cluster of `nodes` (each `http://host:port`) and prints a row per workload and concurrency, until done or
/// `stop` yields a signal. Removes its keys afterwards, except those of `--fill`.
///
/// # Errors
/// The first failed operation, which aborts the benchmark.
pub async fn run<S>(
    nodes: &[String],
    args: &LoadArgs,
    mut stop: impl AsyncFnMut() -> S,
) -> Result<BenchOutcome<S>> {
    let config = client_config(args.in_flight().iter().copied().max().unwrap_or(1));
    let client = GatedClient::new(connect_with(nodes, credentials(), config).await?);
    let keys = KeyGenerator::new(args.keys, args.distribution)?;
    if args.fill {
        return tokio::select! {
            filled = prefill_keys(&client, keys, args) => filled.map(|()| BenchOutcome::Measured),
            signal = stop() => Ok(BenchOutcome::Left(signal, format!("some keys were written: {REMOVAL}"))),
        };
    }
    let mut report = Report::create("flotilla under load", args.output, args.html.as_deref())?;
    let is_filled = has_keys(&client.client, keys.key(0), keys.key(keys.count() - 1)).await?;
    let run = RunId::random();
    let keys = keys.for_run(run, is_filled);
    let work = async {
        if !is_filled && args.workloads.iter().any(|workload| workload.reads()) {
            print_progress(&format!("writes {} keys first, which are removed at the end", args.keys))?;
            fill_cluster(&client, keys, usize::try_from(args.value_bytes)?, FILLERS).await?;
        }
        let _crowd = IdleConnections::open(args.crowd, nodes).await?;
        let table = measure_all(&client, keys, nodes, args, &report).await?;
        fill_page(&mut report.page, args, &table);
        report.finish()
    };
    run_with_cleanup(&client, &[RunKeys::under(&run.prefix())], work, stop).await
}

/// Whether an earlier run has written enough keys, judged by the first and the last.
pub(crate) async fn has_keys(client: &Client, first: String, last: String) -> Result<bool> {
    Ok(client.get(first).await?.is_some() && client.get(last).await?.is_some())
}

/// Allows `in_flight` concurrent operations.
pub(crate) fn client_config(in_flight: u32) -> Config {
    let usual = Config::default();
    Config { in_flight_max: usual.in_flight_max.max(in_flight as usize), ..usual }
}

/// Measures and prints row by row.
async fn measure_all(
    client: &GatedClient,
    keys: KeyGenerator,
    nodes: &[String],
    args: &LoadArgs,
    report: &Report,
) -> Result<Table<LoadResultRow>> {
    let mut table = Table::new(row::COLUMNS);
    report.print_text(&table.header())?;
    let plan = MeasurementPlan::new(args.seconds, args.rate);
    for &workload in &args.workloads {
        for &in_flight in args.in_flight() {
            let mix = OperationMix { workload, keys, value_bytes: usize::try_from(args.value_bytes)? };
            let workers = LoadGenerator::new(client, mix).await?.workers(in_flight);
            let http = build_http_client(&credentials())?;
            let logs = async || LogCounters::scrape(&http, nodes).await;
            let measured = measure(workers, plan, &args.pids, logs).await?;
            let row = LoadResultRow::new(workload, in_flight, args, &measured)?;
            // Not `print_row`: the fields keep the order of the columns.
            let object = serde_json::to_string(&row)?;
            report.print(&table.add(row), object)?;
        }
    }
    Ok(table)
}

fn fill_page(page: &mut HtmlReport, args: &LoadArgs, table: &Table<LoadResultRow>) {
    let pace = match args.rate {
        None => "each operation is followed by the next".to_owned(),
        Some(rate) => format!("{rate} operations a second, of which {WAITING_MAX} may wait"),
    };
    page.add_fact("keys", format!("{}, {}", args.keys, value_name(args.distribution)));
    page.add_fact("values", format!("{} bytes", args.value_bytes));
    page.add_fact("measured", format!("{} s each, after a fifth of it", args.seconds));
    page.add_fact("pace", pace);
    page.plots = row::build_plots(table.rows());
    page.add_table("Measured", table);
}

async fn prefill_keys(client: &GatedClient, keys: KeyGenerator, args: &LoadArgs) -> Result<()> {
    let began = Instant::now();
    fill_cluster(client, keys, usize::try_from(args.value_bytes)?, FILLERS).await?;
    let seconds = began.elapsed().as_secs_f64();
    print_result(&format!("{} keys of {} bytes in {seconds:.1} s", args.keys, args.value_bytes))?;
    print_progress(&format!("they stay for later runs: {REMOVAL}"))
}

/// Writes every key to a cluster once, with `fillers` concurrent writers.
pub(crate) async fn fill_cluster(
    client: &GatedClient,
    keys: KeyGenerator,
    value_bytes: usize,
    fillers: u32,
) -> Result<()> {
    let client = client.clone();
    let put = move |key, value| {
        let client = client.clone();
        async move { client.put(key, value).await }
    };
    fill_keys(keys, value_bytes, fillers, put).await
}

/// Writes every key once, with `fillers` concurrent writers.
pub(crate) async fn fill_keys<P>(
    keys: KeyGenerator,
    value_bytes: usize,
    fillers: u32,
    put: impl Fn(String, Vec<u8>) -> P + Clone + Send + 'static,
) -> Result<()>
where
    P: Future<Output = Result<()>> + Send,
{
    let mut tasks = JoinSet::new();
    for filler in 0..fillers {
        let put = put.clone();
        tasks.spawn_boxed(async move {
            let mut random = StdRng::seed_from_u64(filler.into());
            for number in (filler.into()..keys.count()).step_by(usize::try_from(fillers)?) {
                put(keys.key(number), keys::random_value(&mut random, value_bytes)).await?;
            }
            anyhow::Ok(())
        });
    }
    join_tasks(tasks).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::args::{IN_FLIGHT, IN_FLIGHT_AT_RATE};
    use super::*;
    use crate::fixtures::{assert_refused, command, parse};
    use crate::keys::KeyDistribution;

    /// Rejects arguments that would measure nothing.
    #[test]
    fn arguments() {
        let load: LoadArgs =
            parse(&["--in-flight", "1,2", "--workloads", "mixed-50,mixed-95,compare-and-set,scan"]);
        assert_eq!(load.in_flight(), [1, 2]);
        assert_refused::<LoadArgs>(&[
            "--keys=0",
            "--seconds=0",
            "--in-flight=0",
            "--rate=0",
            "--value-bytes=0",
            "--distribution=normal",
            "--workloads=delete",
        ]);
    }

    /// A closed loop shows several concurrencies, a fixed rate one that does not stand in its way.
    #[test]
    fn concurrencies() {
        assert_eq!(parse::<LoadArgs>(&[]).in_flight(), IN_FLIGHT);
        assert_eq!(parse::<LoadArgs>(&["--rate", "500"]).in_flight(), IN_FLIGHT_AT_RATE);
    }

    /// The help states the actual backlog limit.
    #[test]
    fn the_help_tells_the_bound() {
        assert!(command::<LoadArgs>().render_long_help().to_string().contains(&WAITING_MAX.to_string()));
    }

    /// Every key is written once.
    #[tokio::test]
    async fn all_keys_are_written() {
        let written = std::sync::Arc::new(std::sync::Mutex::new(Vec::new()));
        let log = written.clone();
        let put = move |key: String, value: Vec<u8>| {
            assert_eq!(value.len(), 9);
            log.lock().expect("no panic").push(key);
            std::future::ready(Ok(()))
        };
        let keys = |count| KeyGenerator::new(count, KeyDistribution::Uniform).expect("a distribution");
        fill_keys(keys(1_000), 9, 64, put).await.expect("all succeed");
        let mut written = written.lock().expect("no panic").clone();
        written.sort_unstable();
        assert_eq!(written, (0..1_000).map(keys::shared_key).collect::<Vec<_>>());
        let failing = |_, _| std::future::ready(Err(anyhow::anyhow!("full")));
        assert_eq!(fill_keys(keys(1), 9, FILLERS, failing).await.expect_err("it failed").to_string(), "full");
    }
}
