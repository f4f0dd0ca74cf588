//! One run: prepares the services, then injects the plan's faults while all workloads run.

use crate::cluster::{Cluster, Fault, Workload};
use crate::context::{Context, lock};
use crate::model::Verdict;
use crate::plan::Plan;
use crate::report::Report;
use crate::timeline::Timeline;
use crate::workload;
use common::sort::SortIndirect;
use common::task::SpawnBoxed;
use futures_util::future::{join_all, try_join};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::io;
use std::sync::{Arc, Mutex};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// Runs all workloads that the cluster supports under the plan's faults, waits until they have settled, and checks their
/// histories. The nodes must be ready, with the plan's initial clock offsets.
///
/// Settling usually takes a few seconds. It takes up to two minutes if something never expires or never arrives.
///
/// # Errors
/// If the driver fails. The report contains what is wrong with the services.
pub async fn run(cluster: Arc<dyn Cluster>, plan: &Plan) -> io::Result<Report> {
    let timeline = Arc::new(Mutex::new(Timeline::new(plan.initial_offsets_ms.clone())));
    let mut seeds = StdRng::seed_from_u64(plan.seed);
    let mut contexts = |origin| -> Vec<(Workload, Context)> {
        let context =
            |kind| (kind, Context::new(cluster.clone(), plan, timeline.clone(), origin, seeds.random()));
        Workload::ALL.into_iter().filter(|kind| cluster.supports(*kind)).map(context).collect()
    };
    let preparation = Report::merge(join_all(contexts(Instant::now()).into_iter().map(prepare)).await);
    if !preparation.passed() {
        return Ok(preparation);
    }
    let (origin, mut tasks) = (Instant::now(), JoinSet::new());
    for (kind, context) in contexts(origin) {
        tasks.spawn_boxed(async move { (kind, run_workload(kind, &context).await) });
    }
    let finished = async { Ok(tasks.join_all().await) };
    let ((), mut reports) = try_join(inject_faults(&*cluster, plan, &timeline, origin), finished).await?;
    reports.sort_indirect_by_key(|(kind, _)| *kind);
    let reports: io::Result<Vec<Report>> = reports.into_iter().map(|(_, report)| report).collect();
    reports.map(Report::merge)
}

async fn prepare((kind, context): (Workload, Context)) -> Report {
    let failure = workload::prepare(kind, &context).await.err();
    let violations = failure.map(|error| format!("the preparation failed: {error}"));
    Report::of(&format!("{kind:?}"), Verdict::from_iter(violations))
}

async fn run_workload(kind: Workload, context: &Context) -> io::Result<Report> {
    let mut report = workload::run(kind, context).await?;
    if let (Some(violation), Some(error)) = (report.violations.first_mut(), context.last_error()) {
        violation.detail += &format!(" (the workload's last error, {error})");
    }
    Ok(report)
}

async fn inject_faults(
    cluster: &dyn Cluster,
    plan: &Plan,
    timeline: &Mutex<Timeline>,
    origin: Instant,
) -> io::Result<()> {
    for &(at, fault) in &plan.events {
        sleep_until(origin + at).await;
        // The timeline may understate a pause and overstate a wrong clock, and never the reverse.
        if let Fault::Pause { .. } = fault {
            cluster.inject(fault)?;
            lock(timeline).record(origin.elapsed(), fault);
        } else {
            lock(timeline).record(origin.elapsed(), fault);
            cluster.inject(fault)?;
        }
    }
    Ok(())
}
