//! `flotilla restore`: brings what a backup holds into a cluster, whatever its shape.
//!
//! What is put is put once more where a restore goes on after it was broken off; a note in a space of its own
//! says how far it had come, and which command may go on. Must not write anything before every file was found
//! to be what was written, and must leave no space open that was closed.

mod clock;
mod note;
mod numbers;
mod own;
mod puts;
mod selection;
mod spaces;

use crate::admin::AdminArgs;
use crate::backup::{self, Backup, Entries, Entry, Thing};
use crate::kv::progress::bar;
use clap::Args;
use client::{Client, Expect};
use kvserver::service::SpaceJson;
use note::{Before, Note, RestoreRun};
use own::Own;
use puts::Puts;
use selection::SpaceSelection;
use serde_json::json;
use service_cli::nodes::REQUEST_TIMEOUT;
use service_cli::output::{OutputFormat, write_line};
use service_cli::signals::Signals;
use service_cli::{Failure, Nodes};
use spaces::Spaces;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;
use tokio::task::coop::consume_budget;
use tokio::time::sleep;

/// How long the rules of spaces may take to be put back where a restore is broken off, and the end of one
/// that is all but done.
const CLOSING_TIME: Duration = Duration::from_secs(10);

const HELP: &str = "All files are read first, and nothing is written where one of them is damaged. A backup that holds only what has changed brings
those with it on which it builds.

The cluster may have other nodes, groups and shards than the one of which the backup is. One that holds keys is refused, unless
--into-existing says that the backup's keys are to take the place of those of the same name; what else is there stays. Its tokens
stay as they are then. A new cluster gets the backup's, beside those that it has.

With --space only that space is restored, with its limits, access, sequences and TTLs; the cluster's other spaces and its tokens
are not touched. The space must be missing or empty, unless --into-existing is given. --as restores it under another name.

A restore that was broken off goes on where it was when it is started again. Keys have the versions of new keys, and those that go
by themselves have as much time left as they had.

Exit codes:
  0  done
  1  failed: start it again to go on
  2  the command line is wrong
  129, 130, 143  SIGHUP, Ctrl-C or SIGTERM ended it: start it again to go on";

/// Bring what a backup holds into a cluster.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct RestoreArgs {
    /// The backup's folder
    folder: PathBuf,
    /// Restore only this space; may be repeated
    #[arg(long, value_name = "NAME")]
    space: Vec<String>,
    /// Restore that space under this name
    #[arg(long = "as", value_name = "NAME", requires = "space")]
    new_name: Option<String>,
    /// Write into a cluster that holds keys; with --space, into a space that does
    #[arg(long)]
    into_existing: bool,
    #[command(flatten)]
    nodes: Nodes,
    /// What results look like
    #[arg(long, value_enum, default_value_t)]
    output: OutputFormat,
}

/// Carries the command out.
pub(crate) async fn run(args: RestoreArgs) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    let mut opened = None;
    let restored = tokio::select! {
        restored = restore(&args, &mut opened) => restored,
        signal = signals.recv() => {
            let why = format!("ended by {signal}: the same command goes on where it was");
            Err(Failure::Interrupted(signal, why))
        }
    };
    match (restored, &mut opened) {
        (Ok(said), Some(spaces)) => {
            end(spaces, &mut signals).await?;
            Ok(write_line(&said)?)
        }
        (Err(failure), Some(spaces)) if spaces.is_any_left() => {
            close(spaces, &mut signals).await;
            Err(failure)
        }
        (restored, _) => restored.map(drop),
    }
}

/// Has the restore be over. A first signal does not break that off, for whoever started the command again
/// would be refused: the cluster holds keys.
async fn end(spaces: &Spaces, signals: &mut Signals) -> Result<(), Failure> {
    let unended = |why: &dyn Display| {
        format!(
            "everything is restored, but the space {} may still be there: where `flotilla space list` shows it, the \
             same command removes it: {why}",
            note::SPACE
        )
    };
    let mut ending = pin!(async { spaces.end().await.map_err(|why| Failure::Failed(unended(&why))) });
    let signal = tokio::select! {
        ended = &mut ending => return ended,
        signal = signals.recv() => signal,
    };
    tokio::select! {
        ended = ending => return ended,
        () = sleep(CLOSING_TIME) => {}
        _ = signals.recv_order() => {}
    }
    Err(Failure::Interrupted(signal, unended(&format!("ended by {signal}"))))
}

/// Puts the rules of spaces back that a restore has opened, or says how that is done.
async fn close(spaces: &mut Spaces, signals: &mut Signals) {
    tokio::select! {
        () = spaces.close() => {}
        () = sleep(CLOSING_TIME) => {}
        _ = signals.recv_order() => {}
    }
    for (name, command) in spaces.left() {
        tracing::warn!(
            "the space {name} may be open still: `{command}` gives it back the rules that it had, and so does the \
             next restore where this one was not brought to its end"
        );
    }
}

/// Restores everything, but for the end of the restore, and gives back what is said then.
async fn restore(args: &RestoreArgs, opened: &mut Option<Spaces>) -> Result<String, Failure> {
    let chain = Backup::open(&args.folder)?.with_earlier()?;
    let manifest = &chain[0].manifest;
    let selection = SpaceSelection::new(&manifest.spaces, &args.space, args.new_name.as_deref())?;
    let selection = selection.as_ref();
    let id = selection
        .map_or_else(|| manifest.id.clone(), |selection| format!("{} {}", manifest.id, selection.options));
    backup::verify(&chain).await?;
    let client = args.nodes.connect().await?;
    let own = Own::new();
    let mut there = backup::spaces(&client, &args.nodes).await?;
    let mut noted = note::read(&client, &there).await?;
    let mut full = None;
    if noted.is_none() {
        if !args.into_existing {
            refuse_full(&client, &own, &there, selection).await?;
        }
        let has_begun = begin(args, (&chain, &id), &client, &there).await?;
        there = backup::spaces(&client, &args.nodes).await?;
        noted = note::read(&client, &there).await?;
        if has_begun && !args.into_existing {
            // Another restore may have come to its end since the first look. None does from here on.
            full = refuse_full(&client, &own, &there, selection).await.err();
        }
    }
    let Some((mut note, before, run)) = noted else {
        return Err(Failure::Failed("another restore has just come to its end here".to_owned()));
    };
    let is_new = before.is_new && !args.into_existing;
    let is_wanted = |space: &&SpaceJson| match space.name.as_str() {
        note::SPACE => false,
        // The tokens of a cluster that exists are its own: the backup may have some that were revoked since.
        access::SPACE => is_new,
        _ => true,
    };
    let selected = selection.map_or(&manifest.spaces, |selection| &selection.spaces);
    let wanted: Vec<&SpaceJson> = selected.iter().filter(is_wanted).collect();
    let spaces = opened.insert(Spaces::new(args.nodes.clone(), client.clone(), there, before, run));
    note.check(&id)?;
    let run = spaces.take_over().await?;
    if let Some(full) = full {
        spaces.end().await?;
        return Err(full);
    }
    spaces.open(&wanted).await?;
    if selection.is_none() {
        clock::restore(&chain, &client, is_new).await?;
    }
    numbers::raise(&chain, &client, &wanted).await?;
    // What clients of a new cluster have written meanwhile stays. So do the tokens that it has: one of them
    // may be that by which this is done.
    let expect = if is_new { Expect::Absent } else { Expect::Any };
    let selected_keys = put_keys(&chain, &client, (&wanted, &own), expect, (&mut note, &run)).await?;
    spaces.settle(&wanted).await?;
    let keys = if selection.is_some() { selected_keys } else { manifest.keys };
    Ok(match args.output {
        OutputFormat::Text => format!("{keys} keys as of {}", manifest.taken),
        OutputFormat::Json => json!({"keys": keys, "taken": manifest.taken}).to_string(),
    })
}

/// Notes that a restore has begun where none was, and says whether it is this one: another command may be
/// quicker.
async fn begin(
    args: &RestoreArgs,
    (chain, id): (&[Backup], &str),
    client: &Client,
    there: &[SpaceJson],
) -> Result<bool, Failure> {
    let manifest = &chain[0].manifest;
    let before = Before { is_new: !args.into_existing, ..Before::default() };
    // What admins do is numbered, as this restore: it comes behind what the backup tells of them.
    let has_audit =
        before.is_new && args.space.is_empty() && there.iter().any(|space| space.name == access::SPACE);
    let audited = manifest.spaces.iter().filter(|space| has_audit && space.name == access::SPACE);
    numbers::raise(chain, client, &audited.collect::<Vec<_>>()).await?;
    spaces::add(&AdminArgs::asking(args.nodes.clone(), REQUEST_TIMEOUT), note::SPACE).await?;
    note::begin(client, id, &before).await
}

/// Refuses a cluster that holds keys, or with a `selection`, keys in those spaces. Each space is looked into, because the number of
/// keys that nodes tell leaves groups out that do not answer.
async fn refuse_full(
    client: &Client,
    own: &Own,
    spaces: &[SpaceJson],
    selection: Option<&SpaceSelection>,
) -> Result<(), Failure> {
    let is_asked = |space: &&SpaceJson| match selection {
        Some(selection) => selection.writes_to(&space.name),
        // A cluster has tokens from its first moment on.
        None => ![access::SPACE, note::SPACE].contains(&space.name.as_str()),
    };
    for SpaceJson { name, .. } in spaces.iter().filter(is_asked) {
        if !own.is_all_of(client, name).await? {
            return Err(Failure::Failed(match selection {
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

/// Writes the backup's keys from where `note` stands on, where `expect` holds of them. It is told now and
/// then how far they have come, and at the end: so that nothing else is done where another run has gone on.
/// Returns how many keys the backup has in the `wanted` spaces.
async fn put_keys(
    chain: &[Backup],
    client: &Client,
    (wanted, own): (&[&SpaceJson], &Own),
    expect: Expect,
    (note, run): (&mut Note, &RestoreRun),
) -> Result<u64, Failure> {
    let manifest = &chain[0].manifest;
    let home = |space: &&SpaceJson| (space.id, (space.name.clone(), client.space(&space.name)));
    let homes: BTreeMap<u32, (String, Client)> = wanted.iter().map(home).collect();
    let (progress, mut puts) = (bar(Some(manifest.keys), "keys"), Puts::new(manifest.taken_ms));
    let (after, mut entries) = (note.place().cloned(), backup::merged(chain)?);
    let mut keys = 0;
    while let Some(Entry { place, held }) = entries.next()? {
        consume_budget().await;
        let Some(Thing::Key { value, stay, .. }) = held else { continue };
        progress.inc(1);
        let Some((space, home)) = homes.get(&place.space) else { continue };
        keys += 1;
        if after.as_ref().is_some_and(|after| place <= *after) || own.has(space, &place.key) {
            continue;
        }
        puts.put(home, place, (value, stay), expect).await?;
        if let Some(place) = puts.settled_now_and_then().await? {
            note.write(run, Some(place)).await?;
        }
    }
    let last = puts.settle().await?;
    note.write(run, last).await?;
    progress.finish_and_clear();
    Ok(keys)
}
