//! The operator's ways back to a restore point. After each command, all of the shop's datasets must equal a model in which only the
//! selection has changed.

use super::plan::Part;
use super::shop::{Contents, Shop};
use super::site::Site;
use crate::operations::restore::waiting;
use crate::support::{Cli, RunExt, in_time, until};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Barrier;

/// A prefix of the selected items' paths in [`Contents`], and that of their copies.
type PathPrefixes = (&'static str, &'static str);

const SPACE: PathPrefixes = ("space/app.shop/", "space/app.copy/");
const BUCKET: PathPrefixes = ("bucket/shop/", "bucket/copy/");
const TOPIC: PathPrefixes = ("topic/shop.orders/", "topic/copy.orders/");

/// A part's flags, its name for `--as`, and its items.
fn selection_of(part: Part) -> (&'static str, &'static str, &'static [PathPrefixes]) {
    match part {
        Part::Prefix => ("--space app.shop --prefix a/", "c/", &[("space/app.shop/a/", "space/app.shop/c/")]),
        Part::Space => ("--space app.shop", "app.copy", &[SPACE]),
        Part::RedisDatabase => ("--redis-db 1", "2", &[("redis-db/1/", "redis-db/2/")]),
        Part::Tree => ("--tree shop", "copy", &[("tree/shop/", "tree/copy/")]),
        Part::Bucket => ("--bucket shop", "copy", &[BUCKET]),
        Part::File => ("--file shop/a/1", "c/1", &[("bucket/shop/a/1", "bucket/shop/c/1")]),
        Part::Topic => ("--topic shop.orders", "copy.orders", &[TOPIC]),
        Part::Application => ("--app shop", "copy", &[SPACE, BUCKET, TOPIC]),
    }
}

/// A point, and what the shop held then.
#[derive(Default)]
pub struct RestorePoint {
    folder: String,
    taken: String,
    /// The nodes then go on recording during the restores.
    is_scheduled: bool,
    contents: Contents,
    tree_revision: u64,
    /// It has all items before this position of the ledger.
    pub position: u64,
}

impl RestorePoint {
    /// Creates the shop first.
    pub async fn record(site: &Site, folder: String, is_scheduled: bool, position: u64) -> Self {
        let shop = Shop::connect(site).await;
        let (tree_revision, contents) = (shop.create().await, shop.read().await);
        if is_scheduled {
            site.complete(&format!("restore-point schedule create {folder} --every 3s")).await;
        } else {
            site.complete(&format!("restore-point record {folder} --every 1s --count 2")).await;
        }
        let json = async |line: &str| site.run(&format!("{line} --output json")).await.expect(0, &[]).json();
        until("there is a point", async || json("restore-point schedule").await["last_point"].is_string())
            .await;
        let listing = json(&format!("restore-point list {folder}")).await;
        let last = listing["points"].as_array().and_then(|points| points.last()).expect("a point");
        let taken = last["taken"].as_str().expect("a time").to_owned();
        let printed = site.run(&format!("inspect-backup get {folder} --at {taken} --file shop/a/1")).await;
        assert_eq!(printed.expect(0, &[]).text(), contents["bucket/shop/a/1"]);
        Self { folder, taken, is_scheduled, contents, tree_revision, position }
    }
}

/// One mistake and its undoing.
pub struct UndoDrill<'a> {
    site: &'a Site,
    point: &'a RestorePoint,
    kill_after: Option<Duration>,
    expected: Contents,
}

impl<'a> UndoDrill<'a> {
    /// `tag` tells this damage from earlier ones.
    pub async fn damage(
        site: &'a Site,
        point: &'a RestorePoint,
        kill_after: Option<Duration>,
        tag: u64,
    ) -> Self {
        let shop = Shop::connect(site).await;
        shop.damage(tag).await;
        Self { site, point, kill_after, expected: shop.read().await }
    }

    /// Looks at the part, restores it beside the damaged one, and then in its place.
    pub async fn restore_part(mut self, part: Part, replaces: bool) {
        let ((flags, new_name, prefixes), RestorePoint { folder, taken, .. }) =
            (selection_of(part), self.point);
        let listed = self.printed_paths(&format!("inspect-backup list {folder} --at {taken} {flags}")).await;
        let selected =
            self.point.contents.keys().filter(|path| prefixes.iter().any(|it| path.starts_with(it.0)));
        assert_eq!(listed, item_paths(selected));

        let line = self.restore_line(flags);
        self.site.run(&format!("{line} --replace")).await.expect(2, &["--yes"]);
        prefixes.iter().for_each(|(source, copy)| self.expect_restored(source, copy, false));
        self.run_and_check(&format!("{line} --as {new_name}")).await;

        let line = format!("{line} {}", if replaces { "--replace --yes" } else { "--into-existing --yes" });
        let previewed = self.printed_paths(&format!("{line} --dry-run")).await;
        self.check("the dry run").await;
        let before = self.expected.clone();
        prefixes.iter().for_each(|(source, _)| self.expect_restored(source, source, replaces));
        assert_eq!(previewed, item_paths(differences(&before, &self.expected)));
        self.interrupt(&line).await;
        self.run_and_check(&line).await;
    }

    pub async fn rewind_tree(mut self) {
        let line = format!("tree rewind shop --to {}", self.point.tree_revision);
        self.run_and_check(&format!("{line} --dry-run")).await;
        for (flags, prefix) in [("--prefix a/ --yes", "tree/shop/a/"), ("--yes", "tree/shop/")] {
            self.expect_restored(prefix, prefix, true);
            self.site.run_and_kill(&format!("{line} {flags}"), self.kill_after).await;
            self.run_and_check(&format!("{line} {flags}")).await;
        }
    }

    /// Also ends the schedule.
    pub async fn replace_cluster(mut self) {
        let line = self.restore_line("--replace --yes");
        self.run_and_check(&format!("{line} --dry-run")).await;
        self.expect_restored("", "", true);
        self.interrupt(&line).await;
        self.run_and_check(&line).await;
        if self.point.is_scheduled {
            self.site.complete("restore-point schedule delete").await;
        }
    }

    fn restore_line(&self, flags: &str) -> String {
        let folder = if self.point.is_scheduled { "" } else { &self.point.folder };
        format!("restore {folder} --at {} {flags}", self.point.taken)
    }

    /// The model of a restore from one prefix of paths to another.
    fn expect_restored(&mut self, source: &str, destination: &str, replaces: bool) {
        self.expected.retain(|path, _| !(replaces && path.starts_with(destination)));
        for (path, value) in &self.point.contents {
            if let Some(rest) = path.strip_prefix(source) {
                self.expected.insert(format!("{destination}{rest}"), value.clone());
            }
        }
    }

    /// If the plan says so, kills one run just after its checkpoint, and the next at the planned time.
    async fn interrupt(&self, line: &str) {
        if self.kill_after.is_some() {
            let barrier = Arc::new(Barrier::new(2));
            let node = waiting(&self.site.address(), "POST /v1/services/pauses", &barrier).await;
            let mut first = Cli::new(&node).spawn(line);
            in_time(barrier.wait()).await;
            first.kill().await.expect("a child can be killed");
            self.site.run_and_kill(line, self.kill_after).await;
        }
    }

    async fn run_and_check(&self, line: &str) {
        self.site.complete(line).await;
        self.check(line).await;
    }

    async fn check(&self, action: &str) {
        let found = Box::pin(Shop::connect(self.site).await.read()).await;
        if let Some(path) = differences(&found, &self.expected).next() {
            panic!("after {action}, {path} is {:?}, not {:?}", found.get(path), self.expected.get(path));
        }
    }

    /// The items that a command lists, without settings.
    async fn printed_paths(&self, line: &str) -> Vec<String> {
        let printed = self.site.run(&format!("{line} --output json")).await.expect(0, &[]).text();
        let rows = printed.lines().map(|row| serde_json::from_str::<Value>(row).expect(row));
        let path =
            |row: Value| ["kind", "dataset", "name"].map(|field| row[field].as_str().expect(field)).join("/");
        let mut paths = Vec::from_iter(rows.filter(|row| row["is_metadata"] == false).map(path));
        paths.sort();
        paths
    }
}

fn differences<'a>(one: &'a Contents, other: &'a Contents) -> impl Iterator<Item = &'a String> {
    one.keys().chain(other.keys()).filter(move |path| one.get(*path) != other.get(*path))
}

/// The paths as commands list them, sorted: a topic's item is its partition 0, which has the path of its first record.
fn item_paths<'a>(paths: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut paths =
        Vec::from_iter(paths.filter(|it| !it.starts_with("topic/") || it.ends_with("/0")).cloned());
    paths.sort();
    paths.dedup();
    paths
}
