//! The Connect page: each endpoint's addresses, as the nodes report them, and a first command.

use crate::context::ConsoleContext;
use axum::Extension;
use axum::http::Uri;
use axum::response::Response;
use client::TopologyNode;
use common::btree::CollectBTree;
use common::sort::SortIndirect;
use maud::{Markup, html};
use proto::NodeId;
use serde::Deserialize;
use service_host::html::{Tone, badge, copyable, live_region};
use service_host::{ConnectHint, Endpoint, Failure, Host, PartState};

/// The response to `GET /v1/services`.
#[derive(Deserialize)]
struct NodeParts {
    parts: Vec<ServicePartJson>,
}

/// A listener or, without an address, a task.
#[derive(Deserialize)]
struct ServicePartJson {
    service: String,
    name: String,
    state: String,
    listen: Option<String>,
    last_failure: Option<String>,
}

/// An endpoint on one node.
struct NodePort<'a> {
    node: NodeId,
    endpoint: Endpoint,
    /// `None` for the node's HTTP port.
    listener: Option<&'a ServicePartJson>,
}

impl NodePort<'_> {
    fn is_open(&self) -> bool {
        self.listener.is_none_or(|listener| PartState::from_name(&listener.state) == Some(PartState::Running))
    }
}

pub(crate) async fn show(console: Extension<ConsoleContext>, uri: Uri) -> Response {
    console.respond(&uri, "Connect", Box::pin(render_page(&console.host))).await
}

async fn render_page(host: &Host) -> Result<Markup, Failure> {
    let survey = host.survey_nodes::<NodeParts>("/v1/services").await?;
    let nodes = &survey.replies;
    let own = [
        ConnectHint::for_routes("/v1", "HTTP API", |at| at.curl("/v1/kv?limit=10")),
        ConnectHint::for_routes("", "Command line and Rust client", |at| {
            format!("flotilla status --nodes {}", at.url(""))
        }),
    ];
    let own = own.map(|hint| (host.name(), hint));
    let (disabled, mut enabled): (Vec<_>, Vec<_>) = own
        .iter()
        .chain(host.connect_hints())
        .map(|(service, hint)| (service, hint, find_ports(host, nodes, service, hint.listener)))
        .partition(|(.., ports)| ports.is_empty());
    enabled.sort_indirect_by_key(|(service, hint, _)| (**service != host.name(), hint.title));
    // TCP and UDP on one port are one endpoint.
    let ports = enabled.iter().flat_map(|(.., ports)| ports);
    let shown = ports.filter_map(|port| port.listener?.listen.as_ref()).collect_set();
    let parts = nodes.iter().flat_map(|(_, node)| &node.parts);
    let others = parts.filter(|part| part.listen.as_ref().is_some_and(|listen| !shown.contains(listen)));
    let without_hint = others.map(|part| (part.service.as_str(), part.name.as_str())).collect_set();
    let endpoints = html! {
        (survey.render_failures())
        div.tiles.endpoints {
            @for (_, hint, ports) in &enabled { (render_endpoint(host, hint.title, Some(hint), ports)) }
            @for (service, name) in without_hint {
                (render_endpoint(host, &format!("{service} ({name})"), None, &find_ports(host, nodes, service, Some(name))))
            }
        }
        @if !disabled.is_empty() && !nodes.is_empty() {
            h2 { "Not enabled" }
            ul.hits { @for (service, hint, _) in disabled { li { (hint.title) ": set " code { "services." (service) ".enabled = true" } } } }
        }
    };
    Ok(html! {
        p.soft {
            "A client can use any of an endpoint's addresses."
            @if host.authenticator().mode() == access::TokenMode::Required { " The commands read a token from " code { "FLOTILLA_TOKEN" } "; " code { "flotilla token create NAME --s3" } " prints the variables for S3." }
            @if host.is_secure() { " " code { "FLOTILLA_CA_FILE" } " must name the CA's certificate." }
        }
        (live_region("endpoints", endpoints))
    })
}

/// The ports of the listener `name` of `service`; without a name, the HTTP ports of the nodes that run the service.
fn find_ports<'a>(
    host: &Host,
    nodes: &'a [(TopologyNode, NodeParts)],
    service: &str,
    name: Option<&str>,
) -> Vec<NodePort<'a>> {
    let port = |(node, NodeParts { parts }): &'a (TopologyNode, NodeParts)| {
        let mut parts = parts.iter().filter(|part| part.service == service);
        let (listener, endpoint) = match name {
            Some(name) => {
                let listener = parts.find(|part| part.name == name && part.listen.is_some())?;
                (Some(listener), host.endpoint(Some(service), listener.listen.as_ref()?, &node.http)?)
            }
            None if service == host.name() || parts.next().is_some() => {
                (None, host.endpoint(None, &node.http, &node.http)?)
            }
            None => return None,
        };
        Some(NodePort { node: node.id, endpoint, listener })
    };
    nodes.iter().filter_map(port).collect()
}

fn render_endpoint(host: &Host, title: &str, hint: Option<&ConnectHint>, ports: &[NodePort<'_>]) -> Markup {
    let preferred = ports.iter().filter(|port| port.is_open()).max_by_key(|port| port.node == host.node());
    html! {
        section.tile aria-label=(title) data-name=(title) {
            h2 { (title) }
            ul { @for port in ports { (render_port(port, hint.map_or("", |hint| hint.path))) } }
            @if let Some((hint, port)) = hint.zip(preferred) { (copyable(&(hint.command)(&port.endpoint))) }
        }
    }
}

fn render_port(port: &NodePort<'_>, path: &str) -> Markup {
    html! {
        li {
            span.small.soft { "node " (port.node.0) }
            code { @if port.listener.is_some() { (port.endpoint.address()) } @else { (port.endpoint.url(path)) } }
            @if port.is_open() { (badge(Tone::Good, "listening")) } @else {
                (badge(Tone::Critical, "closed"))
                @if let Some(reason) = port.listener.and_then(|listener| listener.last_failure.as_ref()) { span.small { (reason) } }
            }
        }
    }
}
