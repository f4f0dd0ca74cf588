//! `flotilla kv lease …`: grants, renews and revokes leases from scripts.

use clap::Subcommand;
use client::{Client, Error, LeaseId};
use serde::Deserialize;
use serde_json::json;
use service_cli::Failure;
use service_cli::arguments::parse_duration;
use service_cli::output::OutputFormat;
use std::ffi::OsString;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// A lease is renewed after its TTL divided by this.
const RENEWALS_PER_TTL: u32 = 3;

#[derive(Debug, Subcommand)]
pub(super) enum LeaseCommand {
    /// Grant a lease and print its id
    Grant {
        /// The TTL, which each renewal restarts: 500ms, 30s, 5m
        #[arg(value_name = "TIME", value_parser = parse_duration)]
        ttl: Duration,
        /// Place the lease near this key, which speeds up the key's writes with the lease
        #[arg(long, value_name = "KEY")]
        near: Option<OsString>,
    },
    /// Show a lease's TTL and remaining time
    Look {
        /// The lease id
        lease: u64,
    },
    /// Renew a lease until this command is stopped
    Keep {
        /// The lease id
        lease: u64,
        /// Renew it once and exit
        #[arg(long)]
        once: bool,
    },
    /// Revoke a lease and delete its attached keys
    Revoke {
        /// The lease id
        lease: u64,
    },
}

/// A node's response about a lease.
#[derive(Deserialize)]
struct LeaseTtlResponse {
    ttl_ms: u64,
    left_ms: u64,
}

pub(super) async fn run_lease_command(
    client: &Client,
    output: OutputFormat,
    command: LeaseCommand,
) -> Result<(), Failure> {
    match command {
        LeaseCommand::Grant { ttl, near } => {
            let lease = match near {
                Some(near) => client.lease_near(near.into_encoded_bytes(), ttl).await?,
                None => client.lease(ttl).await?,
            };
            let (number, ttl_ms) = (lease.id(), lease.ttl().as_millis());
            output.write_text_or_json(number, json!({"lease": number.0, "ttl_ms": ttl_ms}))?;
        }
        LeaseCommand::Look { lease } => show_lease(client, output, lease).await?,
        LeaseCommand::Keep { lease, once } => {
            let mut kept =
                client.resume_lease(LeaseId(lease)).await.map_err(|error| lease_failure(lease, error))?;
            if once {
                return Ok(());
            }
            loop {
                let next: Instant = kept.until() - kept.ttl() + kept.ttl() / RENEWALS_PER_TTL;
                sleep_until(next).await;
                match kept.keep_alive().await {
                    // There is time for another attempt.
                    Err(error) if error.retryable() && Instant::now() < kept.until() => {
                        tracing::warn!(%error, "lease renewal failed; retrying");
                    }
                    kept => kept.map_err(|error| lease_failure(lease, error))?,
                }
            }
        }
        LeaseCommand::Revoke { lease } => {
            let kept =
                client.resume_lease(LeaseId(lease)).await.map_err(|error| lease_failure(lease, error))?;
            kept.revoke().await?;
        }
    }
    Ok(())
}

async fn show_lease(client: &Client, output: OutputFormat, lease: u64) -> Result<(), Failure> {
    let seen = client.get_from_any_node(&format!("/v1/leases/{lease}")).await;
    let seen = seen.map_err(|error| lease_failure(lease, error))?;
    let text = String::from_utf8_lossy(&seen).into_owned();
    let LeaseTtlResponse { ttl_ms, left_ms } = serde_json::from_str(&text)
        .map_err(|error| Failure::Failed(format!("answer is none: {error}: {text}")))?;
    Ok(output.write_text_or_json(format!("{left_ms} ms left of {ttl_ms}"), text)?)
}

fn lease_failure(lease: u64, error: Error) -> Failure {
    match error {
        Error::NotFound => Failure::Failed(format!("there is no lease {lease}: it has ended or never was")),
        error => error.into(),
    }
}
