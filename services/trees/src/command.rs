//! `flotilla tree`.

use crate::json::TreeSummary;
use crate::rewind::{RewindArgs, rewind_tree};
use axum::http::Method;
use client::Client;
use serde_json::json;
use service_cli::arguments::{parse_duration, to_millis};
use service_cli::terminal::format_table;
use service_cli::{Failure, ResourceFlags, RouteCall, confirm_loss};

/// List, configure and delete trees, the versioned keyspaces of the etcd endpoint.
#[derive(Debug, clap::Args)]
pub(crate) struct TreeArgs {
    #[command(subcommand)]
    action: TreeAction,
    #[command(flatten)]
    flags: ResourceFlags,
}

#[derive(Debug, clap::Subcommand)]
enum TreeAction {
    /// List the trees with their revisions and sizes
    #[command(visible_alias = "ls", after_long_help = "Example:\n  flotilla tree list")]
    List,
    /// Show one tree, or exit with 3 if it does not exist
    #[command(after_long_help = "Example:\n  flotilla tree show etcd")]
    Show {
        /// The tree
        name: String,
    },
    /// Set how long a tree keeps its history, and create it if it is missing
    #[command(after_long_help = "Example:\n  flotilla tree set etcd --retention 24h")]
    Set {
        /// The tree
        name: String,
        /// The age at which history is compacted, or `forever`
        #[arg(long, value_name = "TIME", value_parser = parse_retention_ms)]
        retention: u64,
        /// Do not ask before a shorter retention discards history
        #[arg(long)]
        yes: bool,
    },
    /// Put a tree's keys back as they were at a revision of its history
    #[command(
        after_long_help = "Example:\n  flotilla tree rewind etcd --to 1041 --prefix /config/ --dry-run"
    )]
    Rewind(RewindArgs),
    /// Delete a tree with its keys, leases and history
    #[command(visible_alias = "rm", after_long_help = "Example:\n  flotilla tree delete etcd --yes")]
    Delete {
        /// The tree
        name: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

pub(crate) async fn run(TreeArgs { action, flags }: TreeArgs) -> Result<(), Failure> {
    let client = flags.connect().await?;
    let trees = match action {
        TreeAction::List => fetch_trees(&client).await?,
        TreeAction::Show { name } => {
            let found = fetch_trees(&client).await?.into_iter().find(|tree| tree.name == name);
            vec![found.ok_or_else(|| Failure::Missing(format!("tree {name} does not exist")))?]
        }
        TreeAction::Set { name, retention, yes } => {
            let call = change_call(&client, Method::PUT, &name)?
                .with_body(json!({"retention_ms": retention}).to_string());
            let tree = call.confirmed(yes).send(&client).await?;
            vec![serde_json::from_value(tree).map_err(Failure::from_error)?]
        }
        TreeAction::Rewind(args) => return rewind_tree(&client, args, flags.output).await,
        TreeAction::Delete { name, yes } => {
            if !yes {
                confirm_loss(&format!("this deletes the tree {name} with its keys, leases and history"), "")
                    .await?;
            }
            change_call(&client, Method::DELETE, &name)?.send(&client).await?;
            return Ok(flags
                .output
                .write_text_or_json(format!("deleting the tree {name}"), json!({"name": name}))?);
        }
    };
    let header = TreeSummary::COLUMNS.map(str::to_uppercase);
    flags.output.print_items(trees.iter().map(|tree| json!(tree)), || {
        format_table(&header.each_ref().map(String::as_str), trees.iter().map(TreeSummary::to_row))
    })
}

async fn fetch_trees(client: &Client) -> Result<Vec<TreeSummary>, Failure> {
    RouteCall::get("/v1/trees").on_decode_error(Failure::from_error).fetch(client).await
}

fn change_call(client: &Client, method: Method, name: &str) -> Result<RouteCall, Failure> {
    let path = format!("/v1/trees/{}", client.tree(name)?.name());
    Ok(RouteCall::new(method, path).if_unknown("see `flotilla tree list`"))
}

fn parse_retention_ms(text: &str) -> Result<u64, String> {
    if text == "forever" { Ok(0) } else { parse_duration(text).map(to_millis) }
}
