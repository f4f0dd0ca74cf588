//! End-to-end probes of the web server, the balancer and DNS. No node may give a wrong answer at any time, and every node must
//! give the right one after the last fault.

use crate::cluster::Port;
use crate::context::Context;
use crate::model::Verdict;
use crate::protocol::unexpected;
use crate::report::Report;
use serde_json::json;
use std::io;

/// The address of the instance that DNS resolves. No probe connects to it.
const ADDRESS: [u8; 4] = [127, 0, 0, 7];

/// The response codes of DNS that answer a question: `NOERROR` and `NXDOMAIN`.
const DNS_ANSWERS: [u8; 2] = [0, 3];

pub(super) async fn prepare_web(context: &Context) -> io::Result<()> {
    let Some(page) = context.cluster.published_page() else { return Ok(()) };
    await_all_nodes(context, |node| probe_web(context, node, &page)).await
}

pub(super) async fn run_web(context: &Context) -> Report {
    let Some(page) = context.cluster.published_page() else { return Report::default() };
    run(context, "web server", |node| probe_web(context, node, &page)).await
}

pub(super) async fn prepare_balancer(context: &Context) -> io::Result<()> {
    let Some(backend) = context.cluster.backend_address() else { return Ok(()) };
    let config = json!({"routes": [{"pool": "backend"}], "pools": {"backend": {"backends": {backend: 1}}}});
    context.retry_http("PUT", "/v1/balancer", &config.to_string()).await?;
    await_all_nodes(context, |node| probe_balancer(context, node)).await
}

pub(super) async fn run_balancer(context: &Context) -> Report {
    match context.cluster.backend_address() {
        Some(_) => run(context, "balancer", |node| probe_balancer(context, node)).await,
        None => Report::default(),
    }
}

pub(super) async fn prepare_dns(context: &Context) -> io::Result<()> {
    let address = ADDRESS.map(|byte| byte.to_string()).join(".");
    let registration = json!({"address": address, "port": 1, "ttl_ms": 0});
    context.retry_http("PUT", "/v1/registry/named/1", &registration.to_string()).await?;
    await_all_nodes(context, |node| probe_dns(context, node)).await
}

pub(super) async fn run_dns(context: &Context) -> Report {
    run(context, "DNS", |node| probe_dns(context, node)).await
}

/// A probe returns whether the node's answer is right, and an error if the node gave none.
async fn run<F>(context: &Context, subject: &str, probe: impl Fn(usize) -> F + Sync) -> Report
where
    F: Future<Output = io::Result<bool>>,
{
    let (mut violations, mut right) = (Vec::new(), 0);
    while context.is_running() {
        let node = context.pick_node();
        match context.call(node, probe(node)).await {
            (_, Some(true)) => right += 1,
            (span, Some(false)) => violations.push(format!("n{} gave a wrong answer at {span}", node + 1)),
            (_, None) => {}
        }
        context.sleep_ms(500..=1_500).await;
    }
    let failure = await_all_nodes(context, probe).await.err();
    violations.extend(failure.map(|error| format!("a node has not recovered: {error}")));
    Report::of(subject, Verdict::from_iter(violations).with_count("right answers", right, 3))
}

async fn await_all_nodes<F>(context: &Context, probe: impl Fn(usize) -> F + Sync) -> io::Result<()>
where
    F: Future<Output = io::Result<bool>>,
{
    let probe = &probe;
    for node in 0..context.node_count {
        let wrong = || io::Error::other(format!("n{} gives a wrong answer", node + 1));
        context.retry(|_| async move { probe(node).await?.then_some(()).ok_or_else(wrong) }).await?;
    }
    Ok(())
}

async fn probe_web(context: &Context, node: usize, page: &str) -> io::Result<bool> {
    match context.http(node, Port::Web, "GET", "/", "").await? {
        response if response.status >= 500 => Err(unexpected(response)),
        response => Ok(response.status == 200 && response.body == page),
    }
}

async fn probe_balancer(context: &Context, node: usize) -> io::Result<bool> {
    match context.http(node, Port::Balancer, "GET", "/healthz", "").await? {
        response if response.status >= 500 => Err(unexpected(response)),
        response => Ok(response.status == 200),
    }
}

async fn probe_dns(context: &Context, node: usize) -> io::Result<bool> {
    let response = context.connect(node, Port::Dns).await?.dns("named.service.consul").await?;
    match response.get(3).is_some_and(|flags| DNS_ANSWERS.contains(&(flags & 0x0f))) {
        true => Ok(response.ends_with(&ADDRESS)),
        false => Err(unexpected(response)),
    }
}
