//! `flotilla restore`: loads a backup into a cluster of any layout.
//!
//! A resumed restore may repeat some puts; a checkpoint in its own space records the progress and which command may
//! continue. It must write nothing before all files are verified, and must not leave a restricted space unrestricted. The automations
//! whose rules it brings are paused from before its first key until after its last.

#[path = "../../backup/src/restore/automations.rs"]
mod automations;
#[path = "../../backup/src/restore/checkpoint.rs"]
mod checkpoint;
#[path = "../../backup/src/restore/clock.rs"]
mod clock;
#[path = "../../backup/src/restore/contents.rs"]
mod contents;
#[path = "../../backup/src/restore/files.rs"]
mod files;
#[path = "../../backup/src/restore/node_keys.rs"]
mod node_keys;
#[path = "../../backup/src/restore/puts.rs"]
mod puts;
#[path = "../../backup/src/restore/rate_limits.rs"]
mod rate_limits;
#[path = "../../backup/src/restore/revisions.rs"]
mod revisions;
#[path = "../../backup/src/restore/selection.rs"]
mod selection;
#[path = "../../backup/src/restore/sequences.rs"]
mod sequences;
#[path = "../../backup/src/restore/signing_key.rs"]
mod signing_key;
#[path = "../../backup/src/restore/spaces.rs"]
mod spaces;
#[path = "../../backup/src/restore/stages.rs"]
mod stages;
#[path = "../../backup/src/restore/tree_loads.rs"]
mod tree_loads;

use crate::commands::admin::AdminConnectionArgs;
use crate::commands::automation::{BackupTokens, PauseClient, TOKENS, replace_retired_tokens};
use crate::commands::backup::{
    self, BackupEntryOrTombstone, KeyOrSequenceValue, SortedEntrySource, StoredBackup,
};
use crate::commands::cluster_identity::fetch_cluster_id;
use crate::commands::kv::progress::progress_bar;
use crate::commands::kv::{ask_confirmation, require_terminal};
use crate::commands::token::read_recovery_key;
use checkpoint::{PreRestoreState, RestoreCheckpoint, RestoreOwnershipClaim};
use clap::Args;
use client::{Client, WritePrecondition};
use common::btree::CollectBTree;
use contents::{RestoreContents, SpaceHandling};
use futures_util::{StreamExt, stream};
use kvserver::service::SpaceJson;
use puts::RestoreWriter;
use selection::SpaceSelection;
use serde_json::json;
use service_cli::arguments::parse_duration;
use service_cli::nodes::REQUEST_TIMEOUT;
use service_cli::output::{OutputFormat, write_line};
use service_cli::signals::ShutdownSignalReceiver;
use service_cli::terminal::print_stderr;
use service_cli::{Failure, NodesFlag};
use service_host::{PauseReason, RestoreGap};
use spaces::SpaceRuleLifter;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;
use tokio::task::coop::consume_budget;
use tokio::time::sleep;

/// How long to wait after an interruption for spaces' rules to be reinstated, or for a nearly complete restore to finish.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

/// How many spaces are checked for keys at once.
const SCANS_IN_FLIGHT_MAX: usize = 16;

const HELP: &str = "All files are verified first, and nothing is written if one is damaged. An incremental backup is restored together with
the backups it builds on.

The cluster may have other nodes, groups and shards than the original. A cluster that holds keys is refused, unless
--into-existing is given: then the backup's keys replace those of the same name, and other keys stay. Its tokens
stay unchanged. A new cluster gets the backup's tokens in addition to its own.

With --space only that space is restored, with its limits, access, sequences and TTLs; the cluster's other spaces and its tokens
are not touched. The space must be missing or empty, unless --into-existing is given. --as restores it under another name.

Files and topics are restored together, and only into a cluster that has neither, even with --into-existing. --space flotilla-files
or --space flotilla-log restores only them. Persistent pub/sub topics also need --space pubsub, with them or afterwards.
Logs and metrics come with them. They are added to the cluster's own, unless those have the same origin.

A tree is replaced whole, and serves no client meanwhile. Its keys keep their revisions, and it continues far above them.

The command lists the retention, lifecycle rules, schedules, jobs, alerts and tokens that return, and pauses them until it ends.
With --paused they wait for `flotilla automation resume`, and so do rules that could delete the cluster's own data.

An interrupted restore resumes when it is started again. Restored keys get the versions of new keys. Expiring keys, records,
logs, metrics and open uploads keep the time that they had left, however old the backup is.

In any cluster but the backup's own, revisions, ETags, fencing tokens and lease ids continue far above the original's, and
watches get `compacted`.

S3 keys work in a new cluster only with --recovery-key. With --space flotilla-signing, nothing but their signing key is restored.

Exit codes:
  0  done
  1  failed: run it again to resume
  2  the command line is wrong
  129, 130, 143  SIGHUP, Ctrl-C or SIGTERM ended it: run it again to resume";

/// Restore a backup into a cluster.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
#[command(after_long_help = "Examples:
  flotilla restore backups/monday
  flotilla restore backups/monday --space billing --as billing-monday")]
pub(crate) struct RestoreArgs {
    /// The backup's folder, or s3://BUCKET/PATH
    folder: PathBuf,
    /// Restore only this space; may be repeated
    #[arg(long, value_name = "NAME")]
    space: Vec<String>,
    /// Restore that space under this name
    #[arg(long = "as", value_name = "NAME", requires = "space")]
    new_name: Option<String>,
    /// Allow restoring into a non-empty cluster or, with --space, a non-empty space
    #[arg(long)]
    into_existing: bool,
    /// Keep the backup's retention, schedules, tokens and other automations paused afterwards, as for a drill
    #[arg(long)]
    paused: bool,
    /// Do not ask before the keys of another cluster's backup replace this one's
    #[arg(long)]
    yes: bool,
    /// Leave out the backup's buckets, files, topics, logs and metrics
    #[arg(long, conflicts_with = "space")]
    without_files: bool,
    /// The file from `flotilla token recovery-key`, with which the backup's S3 keys keep working
    #[arg(long, value_name = "FILE")]
    recovery_key: Option<PathBuf>,
    /// Continue above this revision or fencing token too; needed only if an earlier restore ran with a clock ahead of this one
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(..=revisions::REVISIONS_ABOVE_MAX))]
    revisions_above: Option<u64>,
    #[command(flatten)]
    storage: backup::StorageArgs,
    #[command(flatten)]
    nodes: NodesFlag,
    /// Timeout for connecting and for one read or write of keys, including retries
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration)]
    timeout: Duration,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    output: OutputFormat,
}

/// A restore that has written everything.
struct RestoreOutcome {
    summary: String,
    /// A client, if the backup's tokens have become valid.
    token_client: Option<Client>,
}

/// Runs the command.
pub(crate) async fn run(args: RestoreArgs) -> Result<(), Failure> {
    if let (Some(file), true) = (&args.recovery_key, args.space == [access::SIGNING_SPACE]) {
        return restore_only_signing_key(&args, file).await;
    }
    let mut signals = ShutdownSignalReceiver::install_handlers()?;
    let mut opened = None;
    let restoring = Box::pin(restore_until_last_step(&args, &mut opened));
    let restored =
        backup::run_until_signal(&mut signals, restoring, ": run the same command to resume").await;
    match (restored, &mut opened) {
        (Ok(RestoreOutcome { summary, token_client }), Some(spaces)) => {
            finish_restore(spaces, &mut signals).await?;
            if let Some(client) = token_client {
                replace_retired_tokens(&client).await.map_err(|why| {
                    Failure::Failed(format!(
                        "the data is restored, but `flotilla automation resume tokens` must follow: {why}"
                    ))
                })?;
            }
            Ok(write_line(&summary)?)
        }
        (Err(failure), Some(spaces)) if spaces.has_pending_spaces() => {
            reinstate_space_rules(spaces, &mut signals).await;
            Err(failure)
        }
        (restored, _) => restored.map(drop),
    }
}

async fn restore_only_signing_key(args: &RestoreArgs, recovery_file: &Path) -> Result<(), Failure> {
    let recovery = read_recovery_key(recovery_file)?;
    let chain = StoredBackup::open_backup(args.storage.resolve(&args.folder)?)?.lock_with_ancestors()?;
    backup::verify_backups(&chain, false).await?;
    let sealed = RestoreContents::read(&chain, &[]).await?.sealed_signing_key;
    signing_key::restore_signing_key(&args.nodes, sealed.as_deref(), &recovery).await?;
    Ok(args.output.write_text_or_json("the signing key is restored", json!({}))?)
}

/// Finishes the restore. The first signal does not abort this, since a rerun would be rejected: the cluster holds keys.
async fn finish_restore(
    spaces: &SpaceRuleLifter,
    signals: &mut ShutdownSignalReceiver,
) -> Result<(), Failure> {
    let unended = |why: &dyn Display| {
        format!(
            "everything is restored, but the space {} may still be there: where `flotilla space list` shows it, the \
             same command removes it: {why}",
            checkpoint::SPACE
        )
    };
    let mut ending =
        pin!(async { spaces.remove_restore_space().await.map_err(|why| Failure::Failed(unended(&why))) });
    let signal = tokio::select! {
        ended = &mut ending => return ended,
        signal = signals.recv() => signal,
    };
    tokio::select! {
        ended = ending => return ended,
        () = sleep(CLEANUP_TIMEOUT) => {}
        _ = signals.recv_force_quit() => {}
    }
    Err(Failure::Interrupted(signal, unended(&format!("ended by {signal}"))))
}

/// Reinstates the rules of spaces that the restore lifted, or logs how to do so.
async fn reinstate_space_rules(spaces: &mut SpaceRuleLifter, signals: &mut ShutdownSignalReceiver) {
    tokio::select! {
        () = spaces.reinstate_previous_rules() => {}
        () = sleep(CLEANUP_TIMEOUT) => {}
        _ = signals.recv_force_quit() => {}
    }
    for (name, command) in spaces.spaces_with_lifted_rules() {
        tracing::warn!(
            "the space {name} may be open still: `{command}` gives it back the rules that it had, and so does the \
             next restore if this one did not finish"
        );
    }
}

/// Runs the restore except for its last step.
async fn restore_until_last_step(
    args: &RestoreArgs,
    opened: &mut Option<SpaceRuleLifter>,
) -> Result<RestoreOutcome, Failure> {
    let chain = StoredBackup::open_backup(args.storage.resolve(&args.folder)?.interruptible()?)?
        .lock_with_ancestors()?;
    let manifest = &chain[0].manifest;
    if let Some(missing) = manifest.describe_missing_keys() {
        tracing::warn!("{missing}");
    }
    let selection = SpaceSelection::new(&manifest.spaces, &args.space, args.new_name.as_deref())?;
    let selection = selection.as_ref();
    let id = match selection {
        Some(selection) => format!("{} {}", manifest.id, selection.options),
        None if args.without_files => format!("{} --without-files", manifest.id),
        None => manifest.id.clone(),
    };
    let recovery = args.recovery_key.as_deref().map(read_recovery_key).transpose()?;
    let wants_files = selection.map_or(!args.without_files, |selection| {
        backup::spaces_naming_blobs().any(|name| selection.writes_to(name))
    });
    backup::verify_backups(&chain, wants_files && manifest.needs_packs()).await?;
    let is_wanted = |space: &&SpaceJson| match space.name.as_str() {
        // A backup has the space of the signing key, but never the key.
        checkpoint::SPACE | access::SIGNING_SPACE => false,
        name => wants_files || !backup::is_bulk_space(&manifest.spaces, name),
    };
    let selected = selection.map_or(&manifest.spaces, |selection| &selection.spaces);
    let mut wanted: Vec<&SpaceJson> = selected.iter().filter(is_wanted).collect();
    backup::check_features(&wanted)?;
    let mut contents = RestoreContents::read(&chain, &wanted).await?;
    let client = rate_limits::connect_unlimited(&args.nodes, args.timeout).await?;
    let pauses = PauseClient::connect(&args.nodes, PauseReason::Restore, args.paused).await?;
    contents.compare_with_cluster(&client).await?;
    let sealed = contents.sealed_signing_key.take();
    let restore_signing_key = async || match &recovery {
        Some(recovery) => signing_key::restore_signing_key(&args.nodes, sealed.as_deref(), recovery).await,
        None => Ok(()),
    };
    let mut there = backup::fetch_spaces(&client, &args.nodes).await?;
    let mut noted = checkpoint::read_checkpoint(&client, &there).await?;
    let mut full = None;
    if let Some((note, ..)) = &noted {
        if note.check_same_backup(&id).is_ok() {
            restore_signing_key().await?;
        }
    } else {
        if !args.into_existing {
            require_empty(&client, &contents, &there, selection).await?;
        } else if let Some(origin) = find_foreign_origin(&chain[0], &client, &args.nodes).await?
            && require_empty(&client, &contents, &there, selection).await.is_err()
        {
            confirm_foreign_backup(&origin, args.yes).await?;
        }
        files::check_cluster_takes_layouts(&contents, &args.nodes).await?;
        files::check_cluster_takes_files(&contents, (&client, &args.nodes), &there).await?;
        raise_audit_sequence(args, &chain, &client, &there).await?;
        restore_signing_key().await?;
        let review = automations::find_automations_to_review(&contents, &client, &there).await?;
        let before = PreRestoreState { is_new: !args.into_existing, review, spaces: Vec::new() };
        let has_begun = try_record_restore_start(args, &id, &client, &before).await?;
        there = backup::fetch_spaces(&client, &args.nodes).await?;
        noted = checkpoint::read_checkpoint(&client, &there).await?;
        if has_begun && !args.into_existing {
            // Another restore may have finished since the first check. None can from here on.
            full = require_empty(&client, &contents, &there, selection).await.err();
        }
    }
    let Some((mut note, before, run)) = noted else {
        return Err(Failure::Failed("another restore has just come to its end here".to_owned()));
    };
    let (is_new, review) = (before.is_new && !args.into_existing, before.review.clone());
    if !is_new {
        // An existing cluster keeps its own tokens: the backup may hold revoked ones.
        wanted.retain(|space| space.name != access::SPACE);
        contents.spaces.retain(|_, space| space.name != access::SPACE);
        contents.rules.remove(&TOKENS);
    }
    let missing = contents.implied_spaces().filter(|name| wanted.iter().all(|space| space.name != *name));
    let missing = Vec::from_iter(missing.map(|name| SpaceJson {
        name: name.to_owned(),
        id: u32::MAX,
        ..SpaceJson::default()
    }));
    wanted.extend(&missing);
    let spaces = opened.insert(SpaceRuleLifter::new(args.nodes.clone(), client.clone(), there, before, run));
    note.check_same_backup(&id)?;
    let run = spaces.take_over_restore().await?;
    if let Some(full) = full {
        spaces.remove_restore_space().await?;
        return Err(full);
    }
    pauses.pause(&contents.rules.names(), &review).await?;
    print_stderr(&contents.rules.describe(pauses.is_supported));
    revisions::raise_revisions(&chain[0], &args.nodes, args.revisions_above).await?;
    // The level that has pauses also exempts a restore from the rules of spaces.
    match pauses.is_supported {
        true => spaces.create_spaces(&wanted).await?,
        false => spaces.create_spaces_without_rules(&wanted).await?,
    }
    sequences::raise_sequences(&chain, &client, &wanted).await?;
    let selected_keys =
        write_contents(args, (&chain, &contents), (&client, is_new), (&mut note, &run)).await?;
    if manifest.is_partial() && wants_files && is_new && selection.is_none() {
        let lost = service_host::LostShards::new(manifest.missing_shard_set(), manifest.shards);
        crate::commands::lost_shards::repair_lost_shards(&client, &lost).await?;
    } else {
        automations::lower_offsets(&contents, &client).await?;
    }
    let has_s3_keys = backup::find_space_id(&manifest.spaces, access::SIGNING_SPACE).is_some();
    if has_s3_keys && is_new && selection.is_none() && recovery.is_none() {
        signing_key::warn_of_invalid_s3_keys(sealed.is_some());
    }
    rate_limits::restore_rate_limits(&args.nodes, &chain[0], &wanted, selection.is_none()).await?;
    spaces.apply_backup_rules(&wanted).await?;
    let has_tokens = automations::resume_automations(&contents, (&client, &pauses), &run).await?;
    let keys = if selection.is_some() || args.without_files { selected_keys } else { manifest.keys };
    let summary = format_summary(args.output, &chain[0], keys, wants_files);
    Ok(RestoreOutcome { summary, token_client: has_tokens.then_some(client) })
}

fn format_summary(
    output: OutputFormat,
    StoredBackup { manifest, .. }: &StoredBackup,
    keys: u64,
    has_files: bool,
) -> String {
    let (taken, restored) = (
        &manifest.taken,
        backup::with_missing_keys(json!({"keys": keys, "taken": manifest.taken}), manifest),
    );
    match (output, has_files) {
        (OutputFormat::Text, true) => {
            format!("{keys} keys{} as of {taken}", backup::describe_files(manifest))
        }
        (OutputFormat::Text, false) => format!("{keys} keys as of {taken}"),
        (OutputFormat::Json, true) => backup::with_file_bytes(restored, manifest).to_string(),
        (OutputFormat::Json, false) => restored.to_string(),
    }
}

/// The name and id of the backup's cluster, unless it is this one.
async fn find_foreign_origin(
    StoredBackup { manifest, .. }: &StoredBackup,
    client: &Client,
    nodes: &NodesFlag,
) -> Result<Option<String>, Failure> {
    Ok(match manifest.cluster_id.as_ref().zip(fetch_cluster_id(nodes).await?) {
        Some((origin, own)) => (*origin != own).then(|| format!("{} with the id {origin}", manifest.cluster)),
        None => (manifest.cluster != client.cluster().await?.name).then(|| manifest.cluster.clone()),
    })
}

/// Asks on a terminal. Scripts that copy data between clusters only get the warning, because they must keep working.
async fn confirm_foreign_backup(origin: &str, is_confirmed: bool) -> Result<(), Failure> {
    tracing::warn!(
        "this is a backup of another cluster, {origin}: its keys replace this cluster's of the same name"
    );
    if !is_confirmed && require_terminal("keys").is_ok() {
        ask_confirmation("Replace them? [y/N] ".to_owned()).await?;
    }
    Ok(())
}

/// Writes everything but sequences, from the checkpoint on. Returns the backup's key count in the restored spaces.
async fn write_contents(
    args: &RestoreArgs,
    (chain, contents): (&[StoredBackup], &RestoreContents),
    (client, is_new): (&Client, bool),
    (note, run): (&mut RestoreCheckpoint, &RestoreOwnershipClaim),
) -> Result<u64, Failure> {
    if let Some(files) = &contents.files {
        files::restore_blobs(files, (client, &args.nodes), run).await?;
    }
    // After the chunks, which may take hours, and before any key that holds a time.
    if let Some(moment) = contents.moment.filter(|_| args.space.is_empty()) {
        moment.restore_cluster_time(run.target(client, RestoreGap::default()), is_new).await?;
    }
    let mut target = run.target(client, contents.gap_until_now(client).await?);
    target.is_new = is_new && args.space.is_empty();
    contents.merge(&target).await?;
    // Keep what clients have written to a new cluster meanwhile.
    let expect = if is_new { WritePrecondition::Absent } else { WritePrecondition::Any };
    stages::restore_stages((chain, contents), (expect, &target.gap), run).await?;
    tree_loads::restore_trees((chain, contents), client, run).await?;
    put_keys((chain, contents), client, (expect, &target.gap), (note, run)).await
}

/// Audit records are numbered, and this restore's must follow the backup's.
async fn raise_audit_sequence(
    args: &RestoreArgs,
    chain: &[StoredBackup],
    client: &Client,
    there: &[SpaceJson],
) -> Result<(), Failure> {
    let has_audit =
        !args.into_existing && args.space.is_empty() && there.iter().any(|space| space.name == access::SPACE);
    let audited = chain[0].manifest.spaces.iter().filter(|space| has_audit && space.name == access::SPACE);
    sequences::raise_sequences(chain, client, &audited.collect::<Vec<_>>()).await
}

/// Records the start of a restore; returns false if another command did so first.
async fn try_record_restore_start(
    args: &RestoreArgs,
    id: &str,
    client: &Client,
    before: &PreRestoreState,
) -> Result<bool, Failure> {
    spaces::create_unrestricted_space(
        &AdminConnectionArgs::for_nodes(args.nodes.clone(), REQUEST_TIMEOUT),
        checkpoint::SPACE,
    )
    .await?;
    checkpoint::try_create_checkpoint(client, id, before).await
}

/// Fails if the cluster, or the `selection`, holds keys. Scans each space, because the nodes' key counts omit groups that do
/// not respond.
async fn require_empty(
    client: &Client,
    contents: &RestoreContents,
    spaces: &[SpaceJson],
    selection: Option<&SpaceSelection>,
) -> Result<(), Failure> {
    let is_selected = |space: &&SpaceJson| match selection {
        // Every cluster records its own logs and metrics. Files and topics show in the spaces that name their chunks.
        _ if contents.is_merged(&space.name) => false,
        Some(selection) => selection.writes_to(&space.name),
        // A cluster has tokens from the start.
        None => ![access::SPACE, access::SIGNING_SPACE, checkpoint::SPACE].contains(&space.name.as_str()),
    };
    let scans = spaces.iter().filter(is_selected).map(|SpaceJson { name, .. }| async move {
        (name, contents.node_keys.has_only_node_keys(client, name).await)
    });
    let mut scans = stream::iter(scans).buffered(SCANS_IN_FLIGHT_MAX);
    while let Some((name, is_empty)) = scans.next().await {
        if !is_empty? {
            return Err(Failure::Failed(match selection {
                Some(_) if name == trees::SPACE => {
                    "the cluster has trees: --into-existing replaces those that the backup has".to_owned()
                }
                Some(_) => format!(
                    "the space {name} holds keys: --into-existing writes the backup's keys among them, --as NAME into another space"
                ),
                None => format!(
                    "the cluster holds keys, as in the space {name}: --into-existing writes the backup's keys among them"
                ),
            }));
        }
    }
    Ok(())
}

/// Writes the ordinary keys from the checkpoint on, subject to `expect`. Updates `note` periodically and at the end, which
/// fails if another run has taken over. Returns the backup's key count in all restored spaces.
async fn put_keys(
    (chain, contents): (&[StoredBackup], &RestoreContents),
    client: &Client,
    (expect, gap): (WritePrecondition, &RestoreGap),
    (note, run): (&mut RestoreCheckpoint, &RestoreOwnershipClaim),
) -> Result<u64, Failure> {
    let manifest = &chain[0].manifest;
    let homes =
        contents.spaces.iter().map(|(id, space)| (*id, (space, client.space(&space.name)))).collect_map();
    let (progress, mut puts) =
        (progress_bar(Some(manifest.keys), "keys"), RestoreWriter::new(manifest.taken_ms));
    let (after, mut entries) = (note.resume_position().cloned(), backup::merge_chain(chain)?);
    let services = service_catalog::all_services();
    let numbered =
        Vec::from_iter(services.iter().filter_map(|it| Some((it.name(), it.version_numbered_prefix()?))));
    let mut keys = 0;
    while let Some(BackupEntryOrTombstone { place, held }) = entries.next()? {
        consume_budget().await;
        let Some(KeyOrSequenceValue::Key { value, stay, version }) = held else { continue };
        progress.inc(1);
        let Some((space, home)) = homes.get(&place.space) else { continue };
        keys += 1;
        if space.handling != SpaceHandling::Ordinary
            || after.as_ref().is_some_and(|after| place <= *after)
            || contents.node_keys.is_node_key(&space.name, &place.key)
            || BackupTokens::covers(&space.name, &place.key)
        {
            continue;
        }
        if let Some(prefix) = contents.replaced_prefix(space, &place.key) {
            run.delete_prefix(home, prefix).await?;
        }
        let value = contents.shifted(space, &place.key, value, gap);
        let is_numbered = numbered
            .iter()
            .any(|(name, prefix)| *name == space.name && place.key.starts_with(prefix.as_bytes()));
        let version = if is_numbered { version } else { 1 };
        puts.start_put(home, place, ((value, stay), version), expect).await?;
        if let Some(place) = puts.flush_if_due().await? {
            note.save_checkpoint(run, Some(place)).await?;
        }
    }
    let last = puts.flush().await?;
    note.save_checkpoint(run, last).await?;
    progress.finish_and_clear();
    Ok(keys)
}
