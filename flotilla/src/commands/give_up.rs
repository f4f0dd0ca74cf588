//! `flotilla group give-up`: replaces a group that has lost its quorum for good.
//!
//! ```text
//!   verify the backup ─▶ preview ─▶ give the group up ─▶ pause automations ─▶ load its shards ─▶ lower offsets ─▶ serve them
//!     ─▶ repair the kinds ─▶ chunks ─▶ finish
//! ```
//! The command keeps no state. Each step can be repeated, and the controller records whether the last one was reached. The repair reads
//! all shards, so of several lost groups, all must serve before any is finished.

#[path = "../../backup/src/give_up/automations.rs"]
mod automations;
#[path = "../../backup/src/give_up/blobs.rs"]
mod blobs;
#[path = "../../backup/src/give_up/preview.rs"]
mod preview;
#[path = "../../backup/src/give_up/source.rs"]
mod source;
#[path = "../../backup/src/give_up/upload.rs"]
mod upload;

use crate::commands::admin::{self, AdminConnectionArgs, AdminRequest};
use crate::commands::automation::{PauseClient, TOKENS};
use crate::commands::backup::StorageArgs;
use crate::commands::kv::{ask_confirmation, require_terminal};
use crate::commands::lost_shards::repair_lost_shards;
use client::Client;
use common::btree::CollectBTree;
use kvserver::service::{ControllerMapJson, GivenUpGroupJson, GivenUpGroupsJson, RecreationStep};
use proto::{GroupId, ShardId, ShardSet};
use serde_json::json;
use service_cli::Failure;
use service_cli::arguments::parse_group;
use service_cli::output::write_stderr;
use service_host::{LostShards, PauseReason};
use source::ShardSource;
use std::collections::{BTreeMap, VecDeque};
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

/// The timeout of the repair while another group has no quorum. It succeeds only if no kind needs that group.
const BLOCKED_REPAIR_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, clap::Args)]
pub(crate) struct GiveUpArgs {
    /// The group, as g2 or 2; name all that are lost
    #[arg(required = true, value_name = "GROUP", value_parser = parse_group)]
    groups: Vec<u64>,
    /// Fill its shards from this backup of the same cluster, which may come from `flotilla recover`
    #[arg(long, value_name = "BACKUP")]
    from: Option<PathBuf>,
    #[command(flatten)]
    storage: StorageArgs,
    /// Keep all automations whose rules return paused afterwards, not only those that delete
    #[arg(long)]
    paused: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

/// Runs the command.
pub(crate) async fn run(admin: &AdminConnectionArgs, args: GiveUpArgs) -> Result<(), Failure> {
    let reader = &admin.without_expect_flag();
    let (earlier, map) = (list_given_up(reader).await?, admin::fetch_map(reader).await?);
    let client = admin.nodes.connect_with_timeout(REQUEST_TIMEOUT).await?;
    let groups = find_lost_shards(&client, &args.groups, &earlier, &map).await?;
    let (names, shard_count) = (join_groups(groups.keys().copied()), map.shard_map.shards);
    let pauses = PauseClient::connect(&admin.nodes, PauseReason::GiveUp, args.paused).await?;
    let from = args.from.as_deref().map(|from| args.storage.resolve(from)).transpose()?;
    let source =
        ShardSource::open(from.as_ref(), &client, &admin.nodes, &Vec::from_iter(groups.values())).await?;
    let previewed =
        LostShards::new(groups.values().flat_map(|lost| lost.shards.iter()).collect(), shard_count);
    let (mut rules, mut text) = (source.find_rules(&previewed).await?, String::new());
    for (group, lost) in &groups {
        text.push_str(&preview::describe(&client, &map, *group, lost, &source).await?);
    }
    text.push_str(&rules.describe(pauses.is_supported));
    let others =
        join_groups(preview::groups_without_quorum(&map).into_iter().filter(|it| !groups.contains_key(it)));
    let advice = (!others.is_empty()).then(|| format!("The repair needs {others} too, which has no quorum: start its nodes and repeat this command, or run `flotilla group give-up {names} {others}` with the same --from."));
    text.extend(advice.iter().map(|advice| format!("{advice}\n")));
    write_stderr(&text).map_err(Failure::from_error)?;
    if !args.yes {
        require_terminal(format!("{names} with its data"))?;
        ask_confirmation(format!("Give up {names}? [y/N] ")).await?;
    }
    let given_up = take_all_off_the_map(admin, groups.into_keys().collect(), &earlier).await?;
    let lost = LostShards::new(
        given_up.iter().flat_map(|it| &it.shards).copied().map(ShardId).collect(),
        shard_count,
    );
    let resumable =
        |why: Failure| Failure::Failed(format!("{why}; {names} is given up: run the same command to resume"));
    if lost.shards != previewed.shards {
        rules = source.find_rules(&lost).await.map_err(resumable)?;
    }
    automations::pause_automations((reader, &pauses), &rules, &source).await.map_err(resumable)?;
    let mut uploaders = Vec::new();
    for group in &given_up {
        uploaders.push(recreate(&client, group, shard_count, &source).await.map_err(resumable)?);
    }
    let repairer =
        client.with_deadline(if advice.is_some() { BLOCKED_REPAIR_TIMEOUT } else { REQUEST_TIMEOUT })?;
    repair(&repairer, (reader, &pauses), &lost, &source).await.map_err(|why| match advice {
        Some(advice) => {
            Failure::Failed(format!("the shards of {names} serve, but are not repaired: {why}\n{advice}"))
        }
        None => resumable(why),
    })?;
    pauses.report_held().await.map_err(resumable)?;
    for (GivenUpGroupJson { id, successor, shards, .. }, uploader) in given_up.into_iter().zip(uploaders) {
        uploader.send(RecreationStep::Finish).await.map_err(resumable)?;
        let summary = json!({"group": id, "successor": successor, "shards": shards});
        let text = format!("g{id} is given up, and g{successor} serves its shards\n");
        admin::print_response(admin, &summary.to_string(), || Ok(text))?;
    }
    let is_left = |it: &&GivenUpGroupJson| {
        !it.finished && !args.groups.contains(&it.id) && !args.groups.contains(&it.successor)
    };
    for GivenUpGroupJson { id, .. } in earlier.iter().filter(is_left) {
        tracing::warn!("`flotilla group give-up g{id}` is unfinished: run it again, with its --from");
    }
    Ok(())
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

/// The shards of those of the `wanted` groups that no `earlier` command has finished with.
async fn find_lost_shards(
    client: &Client,
    wanted: &[u64],
    earlier: &[GivenUpGroupJson],
    map: &ControllerMapJson,
) -> Result<BTreeMap<GroupId, LostShards>, Failure> {
    let (wanted, mut groups) = (wanted.iter().copied().map(GroupId).collect_set(), BTreeMap::new());
    for &group in &wanted {
        let earlier = earlier.iter().find(|given_up| given_up.id == group.0);
        let shards = match earlier {
            Some(earlier) if earlier.finished => continue,
            Some(earlier) => earlier.shard_set(),
            None => shards_of(map, group)?,
        };
        let lost = LostShards::new(shards, map.shard_map.shards);
        preview::check_not_served(client, group, &lost, earlier.is_some()).await?;
        groups.insert(group, lost);
    }
    if groups.is_empty() {
        let names = join_groups(wanted.into_iter());
        return Err(Failure::Failed(format!(
            "{names} was given up before, and its shards serve: nothing was done"
        )));
    }
    Ok(groups)
}

fn join_groups(groups: impl Iterator<Item = GroupId>) -> String {
    Vec::from_iter(groups.map(|group| group.to_string())).join(" ")
}

fn shards_of(map: &ControllerMapJson, group: GroupId) -> Result<ShardSet, Failure> {
    if map.groups.iter().all(|known| known.id != group.0) {
        return Err(Failure::Failed(format!("the cluster has no such data group: {group}")));
    }
    let runs = map.shard_map.shard_runs.iter().filter(|(_, _, owner, _)| *owner == group.0);
    Ok(runs.flat_map(|(first, last, ..)| *first..=*last).map(ShardId).collect())
}

/// If a shard was moving between two lost groups, the controller refuses one of them until the other is given up.
async fn take_all_off_the_map(
    admin: &AdminConnectionArgs,
    mut groups: VecDeque<GroupId>,
    earlier: &[GivenUpGroupJson],
) -> Result<Vec<GivenUpGroupJson>, Failure> {
    let mut given_up = Vec::from_iter(earlier.iter().filter(|it| groups.contains(&GroupId(it.id))).cloned());
    groups.retain(|group| given_up.iter().all(|it| it.id != group.0));
    let (unconditional, mut sender, mut refusals) = (&admin.without_expect_flag(), admin, 0);
    while let Some(group) = groups.pop_front() {
        match take_off_the_map(sender, group).await {
            Ok(done) => {
                given_up.push(done);
                (sender, refusals) = (unconditional, 0);
            }
            Err(_) if refusals < groups.len() => {
                groups.push_back(group);
                refusals += 1;
            }
            Err(failure) => {
                for GivenUpGroupJson { id, .. } in given_up {
                    tracing::warn!("g{id} is given up, and `flotilla group give-up g{id}` must finish that");
                }
                return Err(failure);
            }
        }
    }
    Ok(given_up)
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

/// Fills the shards of `group`, and has them served.
async fn recreate(
    client: &Client,
    group: &GivenUpGroupJson,
    shard_count: u32,
    source: &ShardSource,
) -> Result<ShardUploader, Failure> {
    let mut uploader = ShardUploader::begin(client, GroupId(group.id), shard_count).await?;
    let waiting = uploader.waiting().clone();
    if waiting.shards != group.shard_set() {
        tracing::warn!("an earlier run has recreated shards, and these stay as they are");
    }
    if !waiting.shards.is_empty() {
        let owned = source.upload(&mut uploader).await?;
        blobs::record_blobs(client, source, owned, &mut uploader).await?;
        automations::lower_offsets(client, source, &waiting).await?;
        uploader.activate().await?;
    }
    Ok(uploader)
}

async fn repair(
    client: &Client,
    (admin, pauses): (&AdminConnectionArgs, &PauseClient),
    lost: &LostShards,
    source: &ShardSource,
) -> Result<(), Failure> {
    if lost.contain(TOKENS.prefix) {
        automations::report_tokens(client, pauses).await?;
    }
    repair_kinds(client, admin, lost).await?;
    blobs::restore_chunks(client, &admin.nodes, source).await
}

/// If several groups are lost, the first repair that can read all shards must not take any of them for a survivor.
async fn repair_kinds(client: &Client, admin: &AdminConnectionArgs, own: &LostShards) -> Result<(), Failure> {
    let unfinished = list_given_up(admin).await?.into_iter().filter(|given_up| !given_up.finished);
    let shards = unfinished.flat_map(|given_up| given_up.shards).map(ShardId).chain(own.shards.iter());
    let lost = &LostShards::new(shards.collect(), own.shard_count);
    repair_lost_shards(client, lost).await
}
