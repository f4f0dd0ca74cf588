//! `flotilla app env`: the variables of a program that connects to the nodes itself.

use access::Token;
use applications::{
    discover, format_docker_env, format_dotenv, format_kubernetes, parse_application_name, variables,
};
use client::{Client, TlsMismatch};
use common::task::join_all;
use service_cli::output::OutputFormat;
use service_cli::profile::APPLICATION_ARG;
use service_cli::terminal::{print_data, print_note};
use service_cli::{Failure, credentials};
use std::net::IpAddr;
use std::time::Duration;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

const KUBERNETES_CA_PATH: &str = "/etc/flotilla/ca.crt";

#[derive(Debug, clap::Args)]
pub(super) struct AppEnvArgs {
    /// The application's name
    #[arg(id = APPLICATION_ARG, value_name = "NAME", value_parser = parse_application_name)]
    name: String,
    /// The kind of file to print
    #[arg(long, value_enum, default_value = "dotenv")]
    format: EnvFileFormat,
    /// A name for all nodes, in place of their own; their certificates must include it
    #[arg(long, value_name = "HOST", value_parser = parse_host)]
    host: Option<String>,
    /// Where the program finds the CA's certificate; by default its path on this machine, or /etc/flotilla/ca.crt in Kubernetes
    #[arg(long, value_name = "PATH")]
    ca_path: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum EnvFileFormat {
    /// For sh, systemd, Docker Compose and dotenv libraries
    Dotenv,
    /// Without quotes, for `docker run --env-file`
    Docker,
    /// One object
    Json,
    /// A Secret, and a ConfigMap with the CA's certificate
    Kubernetes,
}

fn parse_host(host: &str) -> Result<String, String> {
    let parsed = reqwest::Url::parse(&format!("http://{host}"));
    match parsed.is_ok_and(|url| url.host_str().is_some_and(|parsed| parsed.eq_ignore_ascii_case(host))) {
        true => Ok(host.to_owned()),
        false => Err(format!("expected a host without a port, such as db.example.com: {host}")),
    }
}

pub(super) async fn print_variables(
    client: &Client,
    args: AppEnvArgs,
    output: OutputFormat,
) -> Result<(), Failure> {
    let AppEnvArgs { name, format, host, ca_path } = args;
    let mut settings = discover(client, &name).await?;
    let token = credentials::process_token();
    // An admin's token must never reach an application's settings.
    if token.is_some_and(|token| !token.parse::<Token>().is_ok_and(|token| token.name() == name)) {
        return Err(Failure::Failed(format!(
            "this needs the token of {name}, and no other: copy its profile here, or write one with `flotilla app rotate {name} --keep 1h`"
        )));
    }
    for node in &settings.silent_nodes {
        print_note(&format!("warning: node {node} did not answer, so its addresses may be missing"));
    }
    if let Some(host) = &host {
        settings.use_shared_host(host);
        let cluster = client.cached_cluster();
        let probes =
            Vec::from_iter(cluster.nodes.iter().map(|node| find_certificate_fault(client, &node.http, host)));
        for fault in join_all(probes).await.into_iter().flatten() {
            print_note(&format!("warning: {fault}; `flotilla init CLUSTER --name {host}` adds the name"));
        }
    }
    let (mut secrets, authority) = (settings.credentials(token), credentials::authority_pem()?);
    secrets.ca_file = ca_path.or_else(|| match format {
        EnvFileFormat::Kubernetes => authority.as_ref().map(|_| KUBERNETES_CA_PATH.to_owned()),
        _ => Some(std::path::absolute(credentials::ca_file()?).ok()?.display().to_string()),
    });
    let variables = variables(&settings.application, &secrets, &settings.addresses);
    print_data(&match if output == OutputFormat::Json { EnvFileFormat::Json } else { format } {
        EnvFileFormat::Dotenv => format_dotenv(&variables).map_err(Failure::Failed)?,
        EnvFileFormat::Docker => format_docker_env(&variables).map_err(Failure::Failed)?,
        EnvFileFormat::Json => format!("{}\n", serde_json::json!(variables)),
        EnvFileFormat::Kubernetes => format_kubernetes(&name, &variables, authority.as_deref()),
    })
}

/// Why a client that knows the node at `address` as `host` would refuse its certificate. It never contacts `host`, which may
/// resolve only where the program runs, and so it cannot check an IP address.
async fn find_certificate_fault(client: &Client, address: &str, host: &str) -> Option<String> {
    let credentials = client.credentials();
    if !credentials.encrypts() || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
        return None;
    }
    let sockets = Vec::from_iter(tokio::net::lookup_host(address).await.ok()?);
    let alias = format!("{host}:{}", sockets.first()?.port());
    let http = credentials
        .http()
        .resolve_to_addrs(&host.to_ascii_lowercase(), &sockets)
        .timeout(PROBE_TIMEOUT)
        .build()
        .ok()?;
    let error = http.get(credentials.url(&alias, "/healthz")).send().await.err()?;
    let mismatch = credentials.misfit(&http, &alias, &error).await?;
    matches!(mismatch, TlsMismatch::Certificate(_)).then(|| format!("{address}: {mismatch}"))
}
