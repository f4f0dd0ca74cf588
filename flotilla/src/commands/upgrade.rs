//! `flotilla upgrade`: shows the nodes' builds during a rolling upgrade, and finishes it.

use crate::commands::admin::{self, AdminConnectionArgs, EXIT_CODES};
use clap::{Args, Subcommand};
use kvserver::service::{NodeBuildJson, UpgradeJson};
use service_cli::terminal::format_table;
use service_cli::{Failure, RouteCall};

const PATH: &str = "/v1/cluster/upgrade";

/// Show the nodes' builds and the next step of a rolling upgrade
#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct UpgradeArgs {
    #[command(flatten)]
    pub(crate) admin: AdminConnectionArgs,
    #[command(subcommand)]
    command: Option<UpgradeCommand>,
}

#[derive(Debug, Subcommand)]
enum UpgradeCommand {
    /// Show the nodes' builds and the next step; the default
    #[command(after_long_help = "Example:\n  flotilla upgrade show")]
    Show,
    /// Enable all features of the nodes' builds; no node can be downgraded afterwards
    #[command(after_long_help = "Example:\n  flotilla upgrade finish")]
    Finish,
}

/// Runs the command.
pub(crate) async fn run_upgrade_command(args: UpgradeArgs) -> Result<(), Failure> {
    match args.command {
        None | Some(UpgradeCommand::Show) => {
            admin::request_and_print(&args.admin, RouteCall::get(PATH), format_upgrade_status).await
        }
        Some(UpgradeCommand::Finish) => {
            let asking = RouteCall::post(format!("{PATH}/finish"), "");
            admin::request_map_change(&args.admin, asking, "the upgrade is finished").await
        }
    }
}

fn format_upgrade_status(upgrade: &UpgradeJson) -> String {
    let rows = upgrade.nodes.iter().map(|node| {
        let latest = node.latest.map_or("no answer".to_owned(), |latest| format!("level {latest}"));
        vec![format!("n{}", node.id), node.version.clone().unwrap_or_else(|| "-".into()), latest]
    });
    let nodes = format_table(&["NODE", "RELEASE", "READS UP TO"], rows);
    format!("the cluster is at level {}\n\n{nodes}\n{}\n", upgrade.level, next_upgrade_step(upgrade))
}

/// The operator's next step.
fn next_upgrade_step(upgrade: &UpgradeJson) -> String {
    let is_earlier = |node: &&NodeBuildJson| node.latest.is_some_and(|latest| latest < upgrade.latest);
    let earlier: Vec<String> =
        upgrade.nodes.iter().filter(is_earlier).map(|node| format!("n{}", node.id)).collect();
    match &upgrade.hindrance {
        _ if !earlier.is_empty() => {
            format!("Next: exchange the build of {}, one node after the other.", earlier.join(", "))
        }
        Some(hindrance) => format!("Wait: {hindrance}."),
        None if upgrade.level < upgrade.latest => {
            "Next: `flotilla upgrade finish`, once you are sure that no node will need the earlier build."
                .to_owned()
        }
        None => "Nothing to do.".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(level: u16, reads: &[Option<u16>], hindrance: Option<&str>) -> UpgradeJson {
        let node = |(id, latest): (u64, &Option<u16>)| NodeBuildJson {
            id,
            version: latest.filter(|latest| *latest > 1).map(|_| "0.1.0".into()),
            latest: *latest,
        };
        let nodes = (1..).zip(reads).map(node).collect();
        UpgradeJson { epoch: 9, level, latest: 2, hindrance: hindrance.map(Into::into), nodes }
    }

    /// The table shows each node's report, and each state of an upgrade has one next step.
    #[test]
    fn upgrades_as_text() {
        let want = "the cluster is at level 1\n\n\
                    NODE  RELEASE  READS UP TO\n\
                    n1    0.1.0    level 2\n\
                    n2    -        level 1\n\
                    n3    -        no answer\n\n\
                    Next: exchange the build of n2, one node after the other.\n";
        assert_eq!(
            format_upgrade_status(&of(1, &[Some(2), Some(1), None], Some("n2 runs an earlier build"))),
            want
        );
        let silent = of(1, &[Some(2), None], Some("n2 does not say"));
        assert_eq!(next_upgrade_step(&silent), "Wait: n2 does not say.");
        assert!(
            next_upgrade_step(&of(1, &[Some(2), Some(2)], None))
                .starts_with("Next: `flotilla upgrade finish`")
        );
        assert_eq!(next_upgrade_step(&of(2, &[Some(2), Some(2)], None)), "Nothing to do.");
    }
}
