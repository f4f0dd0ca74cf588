//! `flotilla group give-up`: replaces a group that has lost its quorum for good.
//!
//! ```text
//!   verify the backup ─▶ preview ─▶ give the group up ─▶ load its shards ─▶ serve them ─▶ repair the kinds ─▶ chunks ─▶ finish
//! ```
//! The command keeps no state. Each step can be repeated, and the controller records whether the last one was reached.

mod blobs;
mod preview;
mod source;
mod upload;

use crate::admin::{self, AdminConnectionArgs, AdminRequest};
use crate::backup::StorageArgs;
use crate::kv::{ask_confirmation, require_terminal};
use crate::lost_shards::repair_lost_shards;
use client::Client;
use kvserver::service::{ControllerMapJson, GivenUpGroupJson, GivenUpGroupsJson, RecreationStep};
use proto::{GroupId, ShardId, ShardSet};
use serde_json::json;
use service_cli::Failure;
use service_cli::arguments::parse_group;
use service_cli::output::write_stderr;
use service_host::LostShards;
use source::ShardSource;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use upload::ShardUploader;

pub(crate) const GIVEN_UP_PATH: &str = "/v1/cluster/given-up";

/// How long the moves out of the group may take to end, and how often the command looks.
const MOVES_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The timeout of a request for keys. It covers the first election of the new group.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, clap::Args)]
pub(crate) struct GiveUpArgs {
    /// The group, as g2 or 2
    #[arg(value_parser = parse_group)]
    group: u64,
    /// Fill its shards from this backup of the same cluster, which may come from `flotilla recover`
    #[arg(long, value_name = "BACKUP")]
    from: Option<PathBuf>,
    #[command(flatten)]
    storage: StorageArgs,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

/// Runs the command.
pub(crate) async fn run(admin: &AdminConnectionArgs, args: GiveUpArgs) -> Result<(), Failure> {
    let (group, reader) = (GroupId(args.group), &admin.without_expect_flag());
    let earlier = find_given_up(reader, group).await?;
    if earlier.as_ref().is_some_and(|earlier| earlier.finished) {
        return Err(Failure::Failed(format!(
            "{group} was given up before, and its shards serve: nothing was done"
        )));
    }
    let map: ControllerMapJson =
        admin::get_from_any_node(reader, AdminRequest::new_get("/v1/cluster/map")).await?;
    let client = admin.nodes.connect_with_timeout(REQUEST_TIMEOUT).await?;
    let shards =
        earlier.as_ref().map_or_else(|| shards_of(&map, group), |earlier| Ok(earlier.shard_set()))?;
    let mut lost = LostShards::new(shards, map.shard_map.shards);
    preview::check_not_served(&client, group, &lost, earlier.is_some()).await?;
    let from = args.from.as_deref().map(|from| args.storage.resolve(from)).transpose()?;
    let source = ShardSource::open(from.as_ref(), &client, &admin.nodes, &lost).await?;
    write_stderr(&preview::describe(&map, group, &lost, &source).await?).map_err(Failure::from_error)?;
    if !args.yes {
        require_terminal(format!("{group} with its data"))?;
        ask_confirmation(format!("Give up {group}? [y/N] ")).await?;
    }
    let given_up = match earlier {
        Some(earlier) => earlier,
        None => take_off_the_map(admin, group).await?,
    };
    lost.shards = given_up.shard_set();
    let recreated = recreate(&client, reader, group, &lost, &source).await;
    recreated.map_err(|why| {
        Failure::Failed(format!("{why}; {group} is given up: run the same command to resume"))
    })?;
    let summary = json!({"group": group.0, "successor": given_up.successor, "shards": given_up.shards});
    let text = format!("{group} is given up, and g{} serves its shards\n", given_up.successor);
    admin::print_response(admin, &summary.to_string(), || Ok(text))
}

/// `flotilla group forget`.
pub(crate) async fn forget(
    admin: &AdminConnectionArgs,
    group: u64,
    is_confirmed: bool,
) -> Result<(), Failure> {
    if !is_confirmed {
        require_terminal(format!("what is left of g{group}"))?;
        ask_confirmation(format!("Delete the replicas of g{group} from all disks? [y/N] ")).await?;
    }
    let request = AdminRequest::delete(format!("{GIVEN_UP_PATH}/{group}"));
    admin::request_map_change(admin, request, &format!("the nodes delete their replicas of g{group}")).await
}

async fn list_given_up(admin: &AdminConnectionArgs) -> Result<Vec<GivenUpGroupJson>, Failure> {
    let all: GivenUpGroupsJson =
        admin::get_from_any_node(admin, AdminRequest::new_get(GIVEN_UP_PATH)).await?;
    Ok(all.groups)
}

async fn find_given_up(
    admin: &AdminConnectionArgs,
    group: GroupId,
) -> Result<Option<GivenUpGroupJson>, Failure> {
    Ok(list_given_up(admin).await?.into_iter().find(|given_up| given_up.id == group.0))
}

fn shards_of(map: &ControllerMapJson, group: GroupId) -> Result<ShardSet, Failure> {
    if map.groups.iter().all(|known| known.id != group.0) {
        return Err(Failure::Failed(format!("the cluster has no such data group: {group}")));
    }
    let runs = map.shard_map.shard_runs.iter().filter(|(_, _, owner, _)| *owner == group.0);
    Ok(runs.flat_map(|(first, last, ..)| *first..=*last).map(ShardId).collect())
}

/// Repeats the request while it only cancels moves. `--expect` applies to the first.
async fn take_off_the_map(admin: &AdminConnectionArgs, group: GroupId) -> Result<GivenUpGroupJson, Failure> {
    let (request, until) = (
        AdminRequest::put(format!("{GIVEN_UP_PATH}/{}", group.0), json!({})),
        Instant::now() + MOVES_TIMEOUT,
    );
    let (unconditional, mut sender) = (&admin.without_expect_flag(), admin);
    while Instant::now() < until {
        admin::send_admin_request(sender, &request).await?;
        if let Some(given_up) = find_given_up(unconditional, group).await? {
            return Ok(given_up);
        }
        sender = unconditional;
        sleep(POLL_INTERVAL).await;
    }
    Err(Failure::Failed(format!(
        "the moves out of {group} are cancelled, but have not ended: see `flotilla shard map`, and try again"
    )))
}

async fn recreate(
    client: &Client,
    admin: &AdminConnectionArgs,
    group: GroupId,
    lost: &LostShards,
    source: &ShardSource,
) -> Result<(), Failure> {
    let mut uploader = ShardUploader::begin(client, group, lost.shard_count).await?;
    let waiting = uploader.waiting().clone();
    if waiting.shards != lost.shards {
        tracing::warn!("an earlier run has recreated shards, and these stay as they are");
    }
    if !waiting.shards.is_empty() {
        let owned = source.upload(&mut uploader).await?;
        blobs::record_blobs(client, source, owned, &mut uploader).await?;
        uploader.activate().await?;
    }
    repair_kinds(client, admin, lost).await?;
    blobs::restore_chunks(client, &admin.nodes, source).await?;
    uploader.send(RecreationStep::Finish).await.map(drop)
}

/// If several groups are lost, the first repair that can read all shards must not take any of them for a survivor.
async fn repair_kinds(client: &Client, admin: &AdminConnectionArgs, own: &LostShards) -> Result<(), Failure> {
    let unfinished = list_given_up(admin).await?.into_iter().filter(|given_up| !given_up.finished);
    let shards = unfinished.flat_map(|given_up| given_up.shards).map(ShardId).chain(own.shards.iter());
    let lost = &LostShards::new(shards.collect(), own.shard_count);
    repair_lost_shards(client, lost).await
}
