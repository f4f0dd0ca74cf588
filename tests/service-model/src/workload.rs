//! The workloads. Each records a history while the faults last, waits until its service has settled, and calls a checker.

mod chat;
mod consul;
mod expiring;
mod health_checks;
mod jobs;
mod members;
mod probes;
mod recipe_lock;
mod redis;
mod redis_cache;
mod registry;
mod schedules;
mod topics;

use crate::cluster::Workload;
use crate::context::Context;
use crate::report::Report;
use futures_util::future::join;
use std::io;

/// Creates what a workload needs before the first fault.
pub(crate) async fn prepare(kind: Workload, context: &Context) -> io::Result<()> {
    match kind {
        Workload::Registry => health_checks::prepare(context).await,
        Workload::Topics => topics::prepare(context).await,
        Workload::Schedules => schedules::prepare(context).await,
        Workload::Web => probes::prepare_web(context).await,
        Workload::Balancer => probes::prepare_balancer(context).await,
        Workload::Dns => probes::prepare_dns(context).await,
        Workload::Streams => jobs::prepare_stream(context).await,
        Workload::RedisCache => redis_cache::prepare(context).await,
        Workload::RedisExpiry
        | Workload::RedisLocks
        | Workload::ConsulLocks
        | Workload::RecipeLocks
        | Workload::Members
        | Workload::Chat
        | Workload::Work
        | Workload::MapReduce => Ok(()),
    }
}

/// Runs a workload. An error is the driver's.
pub(crate) async fn run(kind: Workload, context: &Context) -> io::Result<Report> {
    Ok(match kind {
        Workload::RedisExpiry => redis::run_expiry(context).await,
        Workload::RedisLocks => redis::run_locks(context).await,
        Workload::RedisCache => redis_cache::run(context).await,
        Workload::ConsulLocks => consul::run(context).await,
        Workload::RecipeLocks => recipe_lock::run(context).await,
        Workload::Registry => Report::merge(<[Report; 2]>::from(
            join(registry::run(context), health_checks::run(context)).await,
        )),
        Workload::Members => members::run(context).await,
        Workload::Topics => topics::run(context).await,
        Workload::Chat => chat::run(context).await,
        Workload::Schedules => schedules::run(context).await,
        Workload::Work => jobs::run_orders(context).await?,
        Workload::Web => probes::run_web(context).await,
        Workload::Balancer => probes::run_balancer(context).await,
        Workload::Dns => probes::run_dns(context).await,
        Workload::MapReduce => jobs::run_mapreduce(context).await,
        Workload::Streams => jobs::run_stream(context).await,
    })
}
