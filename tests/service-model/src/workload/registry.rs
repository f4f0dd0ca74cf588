//! Registry instances that live by heartbeats: on their own TTL, or on a TTL check with `gone_after_ms`.

use super::expiring::{Expiring, Renewable, run_renewed};
use crate::cluster::Port;
use crate::context::Context;
use crate::protocol::Response;
use crate::report::Report;
use futures_util::future::join;
use serde_json::json;
use std::io;
use std::time::Duration;

const INSTANCE_TTL_MS: u64 = 3_000;

/// How long a report holds, and how long the check is critical after that before the cluster removes the instance.
const REPORT_TTL_MS: u64 = 2_000;
const GONE_AFTER_MS: u64 = 3_000;

struct Leased<'a>(&'a Context);

struct Reporting<'a>(&'a Context);

pub(super) async fn run(context: &Context) -> Report {
    let reports =
        join(run_renewed(context, &Leased(context)), run_renewed(context, &Reporting(context))).await;
    Report::merge(<[Report; 2]>::from(reports))
}

/// The body of a registration.
pub(super) fn registration(ttl_ms: u64) -> String {
    json!({"address": "127.0.0.1", "port": 1, "ttl_ms": ttl_ms}).to_string()
}

/// Sends a request to a path below `/v1/registry`.
pub(super) async fn request(
    context: &Context,
    node: usize,
    method: &str,
    path: &str,
    body: &str,
) -> io::Result<Response> {
    context.http(node, Port::Http, method, &format!("/v1/registry/{path}"), body).await
}

impl Expiring for Leased<'_> {
    const SUBJECT: &'static str = "registry instances";
    const TTL: Duration = Duration::from_millis(INSTANCE_TTL_MS);

    async fn create(&self, node: usize, number: usize) -> io::Result<String> {
        let instance = format!("leased/{number}");
        request(self.0, node, "PUT", &instance, &registration(INSTANCE_TTL_MS)).await?.success()?;
        Ok(instance)
    }

    async fn read(&self, node: usize, instance: &str) -> io::Result<bool> {
        request(self.0, node, "GET", instance, "").await?.found()
    }
}

impl Renewable for Leased<'_> {
    async fn renew(&self, node: usize, instance: &str) -> io::Result<bool> {
        request(self.0, node, "POST", &format!("{instance}/heartbeat"), "").await?.found()
    }
}

impl Expiring for Reporting<'_> {
    const SUBJECT: &'static str = "registry TTL checks";
    const TTL: Duration = Duration::from_millis(REPORT_TTL_MS + GONE_AFTER_MS);

    async fn create(&self, node: usize, number: usize) -> io::Result<String> {
        let instance = format!("reporting/{number}");
        let check = json!({"ttl_ms": REPORT_TTL_MS, "interval_ms": 1_000, "gone_after_ms": GONE_AFTER_MS});
        request(self.0, node, "PUT", &instance, &registration(0)).await?.success()?;
        request(self.0, node, "PUT", &format!("{instance}/checks/alive"), &check.to_string())
            .await?
            .success()?;
        request(self.0, node, "POST", &format!("{instance}/checks/alive/passing"), "").await?.success()?;
        Ok(instance)
    }

    async fn read(&self, node: usize, instance: &str) -> io::Result<bool> {
        request(self.0, node, "GET", instance, "").await?.found()
    }
}

impl Renewable for Reporting<'_> {
    async fn renew(&self, node: usize, instance: &str) -> io::Result<bool> {
        request(self.0, node, "POST", &format!("{instance}/checks/alive/passing"), "").await?.found()
    }
}
