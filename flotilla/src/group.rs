//! `flotilla group …`: manages the groups that serve the shards.

use crate::admin::{self, AdminCommandArgs, AdminRequest};
use crate::give_up::{self, GiveUpArgs};
use clap::Subcommand;
use kvserver::service::{LeaderTransferResultJson, LeaderZoneJson, MapChangeResponseJson};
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
pub(crate) enum GroupCommand {
    /// Add groups, which then take over their share of the shards
    Add {
        /// Number of groups to add [default: 1]
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
        count: Option<u32>,
        /// Add these groups instead of a count: a group being removed stays; new ids must be above all earlier ones
        #[arg(long, value_name = "GROUP,GROUP", value_delimiter = ',', value_parser = parse_group, conflicts_with = "count")]
        ids: Option<Vec<u64>>,
        /// Their relative share of the shards
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
        weight: u32,
    },
    /// Change a group's relative share of the shards
    Weight {
        /// The group, as g2 or 2
        #[arg(value_parser = parse_group)]
        group: u64,
        /// The weight: a group of weight 2 gets twice the shards of one of weight 1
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
    /// Make the leaders of data groups prefer a zone
    ///
    /// A group without a healthy voter in that zone is led from elsewhere. Without a preference, leaders stay near their quorum.
    PreferZone {
        /// The setting `zone` of at least one node
        #[arg(required_unless_present = "none")]
        zone: Option<String>,
        /// Remove the preference
        #[arg(long, conflicts_with = "zone")]
        none: bool,
    },
    /// Replace a group that has lost its quorum for good, and recreate its shards, empty or from a backup
    ///
    /// It first shows what will be lost, and refuses a group that has a quorum. Make sure that the group's lost nodes do not run.
    /// Its shards serve again when they are complete. If the command is interrupted, run it again.
    GiveUp(GiveUpArgs),
    /// Delete the replicas that nodes have kept of a group that is given up
    Forget {
        /// The group, as g2 or 2
        #[arg(value_parser = parse_group)]
        group: u64,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Move all shards off a group, then remove it
    Remove {
        /// The group, as g2 or 2
        #[arg(value_parser = parse_group)]
        group: u64,
    },
}

/// Runs the command.
pub(crate) async fn run(args: AdminCommandArgs<GroupCommand>) -> Result<(), Failure> {
    let AdminCommandArgs { admin, command } = args;
    match command {
        GroupCommand::Add { count, ids, weight } => {
            let body = match ids {
                Some(ids) => json!({ "ids": ids, "weight": weight }),
                None => json!({ "count": count.unwrap_or(1), "weight": weight }),
            };
            admin::request_and_print(
                &admin,
                AdminRequest::new_post("/v1/cluster/groups", body),
                format_added_groups,
            )
            .await
        }
        GroupCommand::Weight { group, weight } => {
            let asking =
                AdminRequest::put(format!("/v1/cluster/groups/{group}"), json!({ "weight": weight }));
            admin::request_map_change(&admin, asking, &format!("g{group} weighs {weight}")).await
        }
        GroupCommand::Lead { group, node } => {
            let request =
                AdminRequest::new_post(format!("/v1/cluster/groups/{group}/lead"), json!({ "node": node }));
            let text = |led: &LeaderTransferResultJson| {
                format!("n{} leads g{} (term {})\n", led.leader, led.group, led.term)
            };
            admin::request_and_print(&admin, request, text).await
        }
        GroupCommand::PreferZone { zone: Some(zone), none: false } => {
            let request = AdminRequest::put(LeaderZoneJson::PATH, json!({ "zone": zone }));
            let done = format!("leaders prefer the zone {zone}");
            admin::request_map_change(&admin, request, &done).await
        }
        GroupCommand::PreferZone { .. } => {
            let request = AdminRequest::delete(LeaderZoneJson::PATH);
            admin::request_map_change(&admin, request, "leaders prefer no zone").await
        }
        GroupCommand::GiveUp(args) => give_up::run(&admin, args).await,
        GroupCommand::Forget { group, yes } => give_up::forget(&admin, group, yes).await,
        GroupCommand::Remove { group } => {
            let asking = AdminRequest::delete(format!("/v1/cluster/groups/{group}"));
            admin::request_map_change(
                &admin,
                asking,
                &format!("g{group} is handing over its shards and will then be removed"),
            )
            .await
        }
    }
}

fn format_added_groups(changed: &MapChangeResponseJson) -> String {
    let groups: Vec<String> = changed.groups.iter().flatten().map(|group| format!("g{group}")).collect();
    format!("added {} (epoch {})\n", groups.join(", "), changed.epoch)
}
