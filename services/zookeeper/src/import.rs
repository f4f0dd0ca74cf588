//! `flotilla zookeeper import`: copies an ensemble's persistent znodes, and opens the tree once a second walk has found them unchanged.
//!
//! ZooKeeper gives its clients no snapshot. But versions only grow, so what two walks find alike was there, whole, between them.

mod logins;
mod source;

use crate::endpoint::{RETENTION_MS, TREE};
use crate::znode_reader::{child_path, count_descendants};
use bytes::Bytes;
use client::tree::{KeyCounters, Tree, TreeLoader, TreePhase};
use serde_json::json;
use service_cli::escape::escape_line;
use service_cli::terminal::print_note;
use service_cli::{Failure, ResourceFlags, RouteCall};
use source::{ImportSource, SourceArgs, SourceZnode};
use std::collections::BTreeMap;
use trees::znodes::{
    ACL_BYTES_MAX, AclEntry, BUILT_IN_PATHS, ZnodeAttributes, ZnodeDirectory, ZnodeKind, data_key,
    directory_key, is_valid_path, parent_path, session_key,
};
use zookeeper_wire::Stat;

/// The source's own subtree, with its configuration and its quotas.
const SYSTEM_PATH: &str = BUILT_IN_PATHS[1];

const WALKS_MAX: usize = 5;

/// How many znodes are asked for at once.
const WINDOW_ZNODES: usize = 64;

/// Move from ZooKeeper to flotilla's ZooKeeper endpoint.
#[derive(Debug, clap::Args)]
pub(crate) struct ZooKeeperArgs {
    #[command(subcommand)]
    action: ZooKeeperAction,
    #[command(flatten)]
    flags: ResourceFlags,
}

#[derive(Debug, clap::Subcommand)]
enum ZooKeeperAction {
    /// Copy the persistent znodes of a running ensemble, with their ACLs, versions and sequence counters
    ///
    /// Stop the source's writers first. The source is only read, and the endpoint serves no client until the command has succeeded.
    /// Sessions and ephemeral znodes are not copied, and containers and TTL nodes become persistent.
    #[command(after_long_help = "Example:\n  flotilla zookeeper import old.internal:2181")]
    Import(ImportArgs),
}

#[derive(Debug, clap::Args)]
struct ImportArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// Delete the znodes that the endpoint has; its zxid may go back
    #[arg(long)]
    replace: bool,
    /// Accept a copy that mixes several moments of a source that changes
    #[arg(long)]
    allow_changes: bool,
}

/// The znodes that a walk has found, by path. Their `num_children` leave out ephemeral ones, and `cversion` is the sequence number.
type SourceListing = BTreeMap<String, (Stat, Vec<AclEntry>)>;

struct ZnodeImport {
    source: ImportSource,
    loader: TreeLoader,
    /// The loader has the data of these.
    copied: SourceListing,
}

pub(crate) async fn run(
    ZooKeeperArgs { action: ZooKeeperAction::Import(args), flags }: ZooKeeperArgs,
) -> Result<(), Failure> {
    let client = flags.connect().await?;
    let tree = client.tree(TREE)?;
    let settings = json!({"retention_ms": RETENTION_MS}).to_string();
    let is_new = !tree.exists().await?;
    RouteCall::put(format!("/v1/trees/{TREE}"), if is_new { settings } else { "{}".to_owned() })
        .if_unknown("run the command again")
        .send(&client)
        .await
        .map_err(Failure::from_error)?;
    let mut source = ImportSource::new(args.source)?;
    let source_session = source.open().await?;
    check_target(&tree, source_session, args.replace).await?;
    // What the source hides, or flotilla cannot store, must show before the tree is emptied.
    let first = walk(&mut source, None).await?;
    print_note(&format!("the source has {} persistent znodes", first.len() - 1));
    // Only an admin may list the tokens.
    let tokens = RouteCall::get("/v1/tokens").send(&client).await.ok();
    for note in logins::describe_missing_logins(&mut first.values().flat_map(|(_, acl)| acl), tokens.as_ref())
    {
        print_note(&note);
    }
    // The endpoint has served its clients during the walk.
    check_target(&tree, source_session, args.replace).await?;
    let loader = tree.begin_load(rand::random_range(1..u64::MAX), true).await?;
    print_note("the endpoint serves no client until an import succeeds, or its tree is deleted");
    let (znodes, zxid) = ZnodeImport { source, loader, copied: SourceListing::new() }.run(&first, args.allow_changes).await.map_err(|failure| {
        Failure::Failed(format!("{failure}; while `flotilla tree list` shows the tree {TREE} as loading, it serves no client: import again, or delete it"))
    })?;
    let text = format!("{znodes} znodes are imported; the endpoint serves at zxid {zxid:#x}");
    Ok(flags.output.write_text_or_json(text, json!({"znodes": znodes, "zxid": zxid}))?)
}

async fn check_target(tree: &Tree, source_session: i64, replaces: bool) -> Result<(), Failure> {
    let state = tree.state().await?;
    if state.phase != TreePhase::Serving {
        return Ok(());
    }
    if tree.get(session_key(source_session)).await?.is_some() {
        return Err(Failure::Failed("the source is this cluster's own endpoint".into()));
    }
    if !replaces && count_descendants(tree, "/", state.revision).await? >= BUILT_IN_PATHS.len() as u64 {
        return Err(Failure::Failed("the endpoint has znodes; --replace deletes them".into()));
    }
    Ok(())
}

impl ZnodeImport {
    /// `first` is what the source had before. Returns the number of znodes below the root, and the tree's revision.
    async fn run(mut self, first: &SourceListing, allows_changes: bool) -> Result<(usize, u64), Failure> {
        self.copy().await?;
        let mut changed = find_change(first, &self.copied).filter(|_| !allows_changes);
        for _ in 2..WALKS_MAX {
            let Some(path) = &changed else { break };
            print_note(&format!("the source has changed at {}; walking it again", escape_line(path)));
            changed = find_change(&self.copy().await?, &self.copied);
        }
        if let Some(path) = changed {
            let path = escape_line(path);
            return Err(Failure::Failed(format!(
                "the source keeps changing, such as at {path}; stop its writers, or pass --allow-changes"
            )));
        }
        self.load_directories().await?;
        Ok((self.copied.len() - 1, self.loader.finish(self.source.last_zxid() + 1, None).await?))
    }

    /// Brings the loader's data up to date, and returns what it had before.
    async fn copy(&mut self) -> Result<SourceListing, Failure> {
        let found = walk(&mut self.source, Some((&mut self.loader, &self.copied))).await?;
        for (path, (stat, _)) in self.copied.iter().filter(|(path, _)| !found.contains_key(*path)) {
            let removal = KeyCounters { modified: stat.mzxid.cast_unsigned(), ..KeyCounters::default() };
            self.loader.add_key(data_key(path).into(), Bytes::new(), removal, Bytes::new()).await?;
        }
        Ok(std::mem::replace(&mut self.copied, found))
    }

    async fn load_directories(&mut self) -> Result<(), Failure> {
        for (path, (stat, acl)) in &self.copied {
            let initial = ZnodeDirectory::initial(path);
            let mut directory = ZnodeDirectory {
                children: initial.children + stat.num_children.cast_unsigned(),
                sequence: stat.cversion,
                children_revision: if stat.cversion == 0 { 0 } else { stat.pzxid.cast_unsigned() },
                acl_version: stat.aversion,
                acl: Vec::new(),
            };
            directory.set_acl(acl);
            if directory != initial {
                let modified = stat.pzxid.max(1).cast_unsigned();
                let counters = KeyCounters { created: modified, modified, version: 1, lease: 0 };
                self.loader
                    .add_key(
                        directory_key(path).into(),
                        Bytes::new(),
                        counters,
                        proto::encode(&directory).into(),
                    )
                    .await?;
            }
        }
        Ok(())
    }
}

/// Lists the source. With a `target`, it loads the data that differs from what that loader has.
async fn walk(
    source: &mut ImportSource,
    mut target: Option<(&mut TreeLoader, &SourceListing)>,
) -> Result<SourceListing, Failure> {
    let (mut found, mut unvisited) = (SourceListing::new(), vec!["/".to_owned()]);
    source.sync().await?;
    while !unvisited.is_empty() {
        let paths = unvisited.split_off(unvisited.len().saturating_sub(WINDOW_ZNODES));
        let znodes = source.read(&paths).await?;
        for (path, znode) in paths.into_iter().zip(znodes) {
            let Some(SourceZnode { data, stat, acl, children }) = znode.filter(|it| !is_ephemeral(&it.stat))
            else {
                continue;
            };
            check_limits(&path, &acl)?;
            let children = children.iter().map(|name| child_path(&path, name));
            unvisited.extend(children.filter(|path| path != SYSTEM_PATH));
            // `cversion` counts creations and deletions.
            let sequence = stat.cversion.wrapping_add(stat.num_children).cast_unsigned() / 2;
            let stat = Stat { cversion: sequence.cast_signed(), num_children: 0, ..stat };
            if let Some((loader, copied)) = &mut target
                && copied.get(&path).is_none_or(|(old, _)| old.mzxid != stat.mzxid)
            {
                load_data(loader, &path, &stat, data).await?;
            }
            if let Some((parent, _)) = parent_path(&path).and_then(|parent| found.get_mut(parent)) {
                parent.num_children += 1;
            }
            found.insert(path, (stat, acl));
        }
    }
    Ok(found)
}

/// A path that differs between two walks. Ephemeral children may come and go, so the last walk gives the sequence numbers.
fn find_change(earlier: &SourceListing, later: &SourceListing) -> Option<String> {
    let comparable = |(stat, _): &(Stat, _)| Stat { pzxid: 0, cversion: 0, ..*stat };
    let changed = later.iter().find(|(path, it)| earlier.get(*path).map(comparable) != Some(comparable(it)));
    changed.map(|(path, _)| path.clone())
}

async fn load_data(
    loader: &mut TreeLoader,
    path: &str,
    stat: &Stat,
    data: Option<Bytes>,
) -> Result<(), Failure> {
    // Only a root that was never written has no zxid, and needs no key.
    if stat.mzxid == 0 {
        return Ok(());
    }
    let (created, modified) = (stat.czxid.cast_unsigned(), stat.mzxid.cast_unsigned());
    let counters =
        KeyCounters { created, modified, version: u64::from(stat.version.cast_unsigned()) + 1, lease: 0 };
    let attributes = ZnodeAttributes {
        kind: ZnodeKind::Persistent,
        created_ms: stat.ctime,
        modified_ms: stat.mtime,
        is_null: data.is_none(),
    };
    let attributes = proto::encode(&attributes).into();
    Ok(loader.add_key(data_key(path).into(), data.unwrap_or_default(), counters, attributes).await?)
}

/// ZooKeeper 3.5 shows containers and TTL nodes with owners of their own kind.
fn is_ephemeral(stat: &Stat) -> bool {
    !matches!(stat.ephemeral_owner, 0 | i64::MIN) && stat.ephemeral_owner >> 40 != -1 << 16
}

fn check_limits(path: &str, acl: &[AclEntry]) -> Result<(), Failure> {
    if is_valid_path(path) && AclEntry::size_bytes(acl) <= ACL_BYTES_MAX {
        return Ok(());
    }
    Err(Failure::Failed(format!(
        "the path or the ACL of a znode is too long: {}",
        access::display_key(path.as_bytes())
    )))
}
