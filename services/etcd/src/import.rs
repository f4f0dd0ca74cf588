//! `flotilla etcd import`: copies an etcd at one revision, follows its changes, and opens the tree once the source is at rest.

mod activity;
mod source;
#[cfg(test)]
mod tests;
mod users;

use crate::messages::{
    Empty, KeyValue, LeaseLeasesResponse, LeaseResponse, LeaseTimeToLiveRequest, RangeRequest, RangeResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use crate::settings::MAIN_PORT;
use activity::ImportSourceActivity;
use bytes::Bytes;
use client::Client;
use client::tree::{Tree, TreeError, TreeLoader, TreeRefusal};
use serde_json::json;
use service_cli::arguments::parse_wait;
use service_cli::terminal::print_note;
use service_cli::{Failure, ResourceFlags, RouteCall};
use source::{ImportSource, ResponseStream, SourceArgs};
use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use users::copy_users;

/// The lowest key, and the end of a range that has none.
const NUL: Bytes = Bytes::from_static(&[0]);

/// Pages grow towards this size, because etcd counts all remaining keys for each.
const PAGE_BYTES: usize = 16 << 20;
const PAGE_BYTES_MAX: usize = 2 * PAGE_BYTES;
const PAGE_KEYS_MAX: usize = 1_024;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A watch that delivers nothing for this long, although the source is ahead, is opened again.
const WATCH_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the source must be at rest after the operator has asked for the switch.
const IDLE_AFTER_ENTER: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub(crate) struct ImportArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// The tree to fill
    #[arg(long, value_name = "NAME", default_value = MAIN_PORT.tree)]
    tree: String,
    /// Delete the tree's keys, and its users that the source lacks; its revision may go back
    #[arg(long)]
    replace: bool,
    /// Switch once no client has written to the source for this long, while leases may expire; required without a terminal
    #[arg(long, value_name = "TIME", value_parser = parse_wait)]
    switch_when_idle: Option<Duration>,
}

struct Import {
    source: ImportSource,
    loader: TreeLoader,
    /// The source's revision that the loader has.
    revision: i64,
    watch: Option<ResponseStream>,
    activity: ImportSourceActivity,
    /// The leases that the loader has, from all attempts to switch.
    copied_leases: BTreeSet<i64>,
}

pub(crate) async fn run(args: ImportArgs, flags: ResourceFlags) -> Result<(), Failure> {
    if args.switch_when_idle.is_none() && !std::io::stdin().is_terminal() {
        return Err(Failure::Usage("without a terminal, --switch-when-idle must say when to switch".into()));
    }
    let (mut source, client) = (ImportSource::new(&args.source)?, flags.connect().await?);
    let tree = client.tree(&args.tree)?;
    RouteCall::put(format!("/v1/trees/{}", args.tree), "{}")
        .if_unknown("run the command again")
        .send(&client)
        .await
        .map_err(Failure::from_error)?;
    let header = count_keys(&mut source, 0).await?.header.unwrap_or_default();
    if header.cluster_id == crate::endpoint::cluster_id(&client, &args.tree) {
        return Err(Failure::Failed(
            "the source is this tree, or that of a cluster with the same name".into(),
        ));
    }
    let loader = match tree.begin_load(rand::random_range(1..u64::MAX), args.replace).await {
        Err(TreeError::Refused(TreeRefusal::NotEmpty)) => {
            return Err(Failure::Failed(format!("the tree {} has keys; --replace deletes them", args.tree)));
        }
        loader => loader?,
    };
    print_note(&format!(
        "the tree {} serves no client until an import succeeds, or it is deleted",
        args.tree
    ));
    let import = Import::new(source, loader, header.revision);
    let users_without_password = import.run(&client, &tree, &args).await.map_err(|failure| {
        Failure::Failed(format!("{failure}; while `flotilla tree list` shows the tree as loading, it serves no client: import again, or delete it"))
    })?;
    let state = tree.state().await?;
    if state.retention_ms > 0 {
        print_note(&format!(
            "the tree compacts its history after {} s, so a watcher that reconnects after a longer silence fails as compacted; if the source never compacted, run `flotilla tree set {} --retention forever`",
            state.retention_ms / 1_000,
            args.tree
        ));
    }
    let text = format!(
        "{} keys and {} leases are imported; the tree {} serves at revision {}",
        state.keys, state.leases, args.tree, state.revision
    );
    Ok(flags.output.write_text_or_json(
        text,
        json!({"keys": state.keys, "leases": state.leases, "revision": state.revision, "users_without_password": users_without_password}),
    )?)
}

impl Import {
    fn new(source: ImportSource, loader: TreeLoader, revision: i64) -> Self {
        Self {
            source,
            loader,
            revision,
            watch: None,
            activity: ImportSourceActivity::new(),
            copied_leases: BTreeSet::new(),
        }
    }

    /// Returns the users without a password.
    async fn run(mut self, client: &Client, tree: &Tree, args: &ImportArgs) -> Result<Vec<String>, Failure> {
        let idle = args.switch_when_idle;
        // So that the operator can set their passwords before the switch.
        copy_users(&mut self.source, client, tree.name(), args.replace).await?;
        self.copy_keys().await?;
        print_note(&format!("copied revision {}; following the source's changes", self.revision));
        if idle.is_none() {
            self.follow_until_enter().await?;
        }
        self.activity = ImportSourceActivity::new();
        let (expected, users_without_password) = loop {
            self.follow_until_idle(idle.unwrap_or(IDLE_AFTER_ENTER)).await?;
            let began = Instant::now();
            let names = copy_users(&mut self.source, client, tree.name(), true).await?;
            self.copy_leases().await?;
            // This deletes the keys of the leases that were not in the list any more. With no write since, all other keys have theirs.
            self.catch_up().await?;
            self.expire_ended_leases().await?;
            if self.activity.is_idle_since(began) {
                break (count_keys(&mut self.source, self.revision).await?.count.cast_unsigned(), names);
            }
        };
        self.loader.flush().await?;
        let copied = tree.state().await?.keys;
        if copied != expected {
            return Err(Failure::Failed(format!(
                "the source has {expected} keys, but its changes led to {copied}"
            )));
        }
        // An empty revision, so that a watcher who has seen all of the source can go on.
        self.loader.finish(self.revision.cast_unsigned() + 1, None).await?;
        Ok(users_without_password)
    }

    async fn copy_keys(&mut self) -> Result<(), Failure> {
        let mut request = RangeRequest {
            key: NUL,
            range_end: NUL,
            limit: 1,
            revision: self.revision,
            ..Default::default()
        };
        loop {
            let RangeResponse { kvs, .. } = self.source.read_page(&request, PAGE_BYTES_MAX).await?;
            let Some(last) = kvs.last() else { return Ok(()) };
            request.key = [&last.key[..], &NUL].concat().into();
            request.limit =
                next_page_limit(kvs.len(), kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum());
            self.load(kvs).await?;
        }
    }

    async fn follow_until_enter(&mut self) -> Result<(), Failure> {
        print_note("stop the source's writers, then press Enter to switch");
        let (sender, mut entered) = oneshot::channel();
        // The runtime would wait for a blocking task before the process could exit.
        std::thread::Builder::new()
            .name("stdin".into())
            .spawn(move || sender.send(std::io::stdin().read_line(&mut String::new())))?;
        loop {
            self.catch_up().await?;
            match timeout(POLL_INTERVAL, &mut entered).await {
                Ok(Ok(Ok(1..))) => break,
                Ok(_) => return Err(Failure::Failed("the input ended before the switch".into())),
                Err(_) => {}
            }
        }
        print_note(&format!(
            "switching once no client has written to the source for {} s",
            IDLE_AFTER_ENTER.as_secs()
        ));
        Ok(())
    }

    async fn follow_until_idle(&mut self, idle: Duration) -> Result<(), Failure> {
        loop {
            let asked = Instant::now();
            self.catch_up().await?;
            if self.source.reconnected_since(asked) {
                // A source that was down only seemed idle.
                self.activity.restart_idle_time();
            } else if self.activity.idle_time_at(asked) >= idle {
                return Ok(());
            }
            if let Some(report) = self.activity.take_report() {
                print_note(&report);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Applies the changes up to the source's present.
    async fn catch_up(&mut self) -> Result<(), Failure> {
        let probe: RangeResponse = self
            .source
            .call("KV/Range", &RangeRequest { key: NUL, count_only: true, ..Default::default() })
            .await?;
        let (before, present) = (self.revision, probe.header.unwrap_or_default().revision);
        if present < before {
            return Err(Failure::Failed(format!(
                "the source has gone back from revision {before} to {present}"
            )));
        }
        while self.revision < present {
            let response = self.next_watch_response().await?;
            if response.canceled {
                let why = if response.compact_revision > 0 {
                    "it has compacted changes that were not copied yet"
                } else {
                    &response.cancel_reason
                };
                return Err(Failure::from_error(format!("the source ended the watch: {why}")));
            }
            for event in &response.events {
                self.activity.record_event(event);
            }
            let changed = Vec::from_iter(response.events.into_iter().filter_map(|event| event.kv));
            self.revision = changed.last().map_or(self.revision, |kv| kv.mod_revision);
            self.load(changed).await?;
        }
        Ok(())
    }

    async fn next_watch_response(&mut self) -> Result<WatchResponse, Failure> {
        if let Some(watch) = &mut self.watch {
            if let Ok(Ok(response)) = timeout(WATCH_TIMEOUT, watch.next()).await {
                return Ok(response);
            }
            print_note(&format!(
                "the source's watch was interrupted; resuming after revision {}",
                self.revision
            ));
            self.source.disconnect();
            sleep(POLL_INTERVAL).await;
        }
        let create = WatchCreateRequest {
            key: NUL,
            range_end: NUL,
            start_revision: self.revision + 1,
            prev_kv: true,
            ..Default::default()
        };
        let (created, watch) = self
            .source
            .open("Watch/Watch", &WatchRequest { create_request: Some(create), ..Default::default() })
            .await?;
        self.watch = Some(watch);
        Ok(created)
    }

    async fn list_leases(&mut self) -> Result<BTreeSet<i64>, Failure> {
        let LeaseLeasesResponse { leases, .. } = self.source.call("Lease/LeaseLeases", &Empty {}).await?;
        let mut ids = BTreeSet::new();
        for lease in leases {
            self.activity.record_live_lease(lease.id);
            ids.insert(lease.id);
        }
        Ok(ids)
    }

    /// A lease that has ended since it was copied must end at the switch, or its holder could renew it without its keys.
    async fn expire_ended_leases(&mut self) -> Result<(), Failure> {
        let live = self.list_leases().await?;
        for id in self.copied_leases.difference(&live) {
            self.loader.add_lease(*id, 0).await?;
        }
        Ok(())
    }

    async fn copy_leases(&mut self) -> Result<(), Failure> {
        for id in self.list_leases().await? {
            self.copied_leases.insert(id);
            let lease: LeaseResponse = self
                .source
                .call("Lease/LeaseTimeToLive", &LeaseTimeToLiveRequest { id, keys: false })
                .await?;
            // One that has just ended has no TTL, and ends here at the switch.
            self.loader.add_lease(id, lease.granted_ttl.max(0).cast_unsigned().saturating_mul(1_000)).await?;
        }
        Ok(())
    }

    /// A deletion has version 0, in etcd's events as in a load.
    async fn load(&mut self, kvs: Vec<KeyValue>) -> Result<(), Failure> {
        for kv in kvs {
            if kv.key.len() > trees::KEY_BYTES_MAX || kv.value.len() > trees::LARGE_VALUE_BYTES_MAX {
                return Err(Failure::Failed(format!(
                    "a key exceeds {} bytes, or its value {}: {}",
                    trees::KEY_BYTES_MAX,
                    trees::LARGE_VALUE_BYTES_MAX,
                    access::display_key(&kv.key)
                )));
            }
            let counters = kv.counters();
            self.loader.add_key(kv.key, kv.value, counters, Bytes::new()).await?;
        }
        Ok(())
    }
}

/// How many keys to ask for after a page of this size, which is not empty.
fn next_page_limit(keys: usize, bytes: usize) -> i64 {
    let fitting = PAGE_BYTES / (bytes / keys).max(1);
    i64::try_from(fitting.clamp(1, PAGE_KEYS_MAX.min(2 * keys))).expect("a page has few keys")
}

/// Revision 0 is the present.
async fn count_keys(source: &mut ImportSource, revision: i64) -> Result<RangeResponse, Failure> {
    source
        .call(
            "KV/Range",
            &RangeRequest { key: NUL, range_end: NUL, revision, count_only: true, ..Default::default() },
        )
        .await
}
