//! `flotilla group …`: groups that share the shards among them.

use crate::admin::{self, AdminCommand, Asking};
use clap::Subcommand;
use kvserver::service::{ChangedJson, LeaderJson};
use serde_json::json;
use service_cli::Failure;
use service_cli::arguments::{parse_group, parse_node};

const LEAD_EXIT_CODES: &str = "Exit codes:
  0  the node leads
  1  refused, without effect: the node is no voter, is dead or draining, does not answer, or lags
  2  the command line is wrong
  5  the result is not known: look at `flotilla status`, or repeat the command";

/// The subcommand.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Add groups, which then take their share of shards over
    Add {
        /// How many [default: 1]
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
        count: Option<u32>,
        /// These, in place of a number: groups that are leaving stay after all, others must be above all that were
        #[arg(long, value_name = "GROUP,GROUP", value_delimiter = ',', value_parser = parse_group, conflicts_with = "count")]
        ids: Option<Vec<u64>>,
        /// Their share of shards, beside the others'
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
        weight: u32,
    },
    /// Give a group another share of shards, beside the others'
    Weight {
        /// The group, as g2 or 2
        #[arg(value_parser = parse_group)]
        group: u64,
        /// The share: a group of 2 has twice the shards of a group of 1
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        weight: u32,
    },
    /// Transfer a group's leadership to a node, and wait until that node leads
    ///
    /// Balancing leaves the group there until its next election. Naming the node that the map prefers returns the group to
    /// balancing.
    #[command(after_help = LEAD_EXIT_CODES)]
    Lead {
        /// The group, as g2 or 2; g0 is the controller
        #[arg(value_parser = parse_group)]
        group: u64,
        /// One of its voters, as n2 or 2
        #[arg(value_parser = parse_node)]
        node: u64,
    },
    /// Move all shards off a group, then end it
    Remove {
        /// The group, as g2 or 2
        #[arg(value_parser = parse_group)]
        group: u64,
    },
}

/// Carries the command out.
pub(crate) async fn run(asked: AdminCommand<Command>) -> Result<(), Failure> {
    let AdminCommand { admin, command } = asked;
    match command {
        Command::Add { count, ids, weight } => {
            let body = match ids {
                Some(ids) => json!({ "ids": ids, "weight": weight }),
                None => json!({ "count": count.unwrap_or(1), "weight": weight }),
            };
            admin::ask(&admin, Asking::post("/v1/cluster/groups", body), added).await
        }
        Command::Weight { group, weight } => {
            let asking = Asking::put(format!("/v1/cluster/groups/{group}"), json!({ "weight": weight }));
            admin::change(&admin, asking, &format!("g{group} weighs {weight}")).await
        }
        Command::Lead { group, node } => {
            let request = Asking::post(format!("/v1/cluster/groups/{group}/lead"), json!({ "node": node }));
            let text =
                |led: &LeaderJson| format!("n{} leads g{} (term {})\n", led.leader, led.group, led.term);
            admin::ask(&admin, request, text).await.map_err(explain_unknown_route)
        }
        Command::Remove { group } => {
            let asking = Asking::delete(format!("/v1/cluster/groups/{group}"));
            admin::change(&admin, asking, &format!("g{group} gives its shards away, then ends")).await
        }
    }
}

/// Nodes of earlier builds do not have the route for transfers.
fn explain_unknown_route(failure: Failure) -> Failure {
    match failure {
        Failure::Failed(why) if why.starts_with("nothing is served under this path") => Failure::Failed(
            "the node that was asked runs an earlier build; name an upgraded one in --nodes".into(),
        ),
        other => other,
    }
}

fn added(changed: &ChangedJson) -> String {
    let groups: Vec<String> = changed.groups.iter().flatten().map(|group| format!("g{group}")).collect();
    format!("added {} (epoch {})\n", groups.join(", "), changed.epoch)
}
