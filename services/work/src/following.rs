//! An in-memory view of a job's tasks, built from a scan and kept current by a watch.
//!
//! Waiters read a cache that one background task per job updates, so that thousands of tasks are not read again on every
//! change. The cache lags by the watch's latency, so it is used only once it has caught up with what the waiter has seen.

use crate::names::{self, Part};
use crate::order::Known;
use crate::record::{Begun, Record};
use client::{Change, ChangeKind, Client, Code, Error, Record as Found, WatchTarget};
use parking_lot::Mutex;
use serde_json::Value;
use service_recipes::{from_json, scan_prefix};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

/// The delay after a failure, and between checks for a space that does not exist yet.
const PAUSE: Duration = Duration::from_millis(500);

/// How long a job stays cached without waiters: a waiter usually comes back for the next change.
const LINGER: Duration = Duration::from_secs(2);

/// Changes arrive in bursts. They are batched for this long per task of the job, because every reply lists all tasks.
const GATHERING_TIME: Duration = Duration::from_micros(20);

/// How long the cache may lag behind what a waiter has seen before a scan is used instead.
const LAG_MAX: Duration = Duration::from_secs(1);

/// The tasks of one job.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Tasks {
    tasks: BTreeMap<String, Parts>,
    /// The view includes all changes up to this revision of the job's shard.
    revision: u64,
}

/// A task's keys, each with its revision.
#[derive(Clone, Debug, Default, PartialEq)]
struct Parts {
    record: Option<(u64, Record)>,
    begun: Option<(u64, Begun)>,
    progress: Option<(u64, Value)>,
    running: Option<u64>,
}

impl Parts {
    fn revision(&self, part: Part) -> Option<u64> {
        match part {
            Part::Record => self.record.as_ref().map(|(revision, _)| *revision),
            Part::Begun => self.begun.as_ref().map(|(revision, _)| *revision),
            Part::Progress => self.progress.as_ref().map(|(revision, _)| *revision),
            Part::Running => self.running,
        }
    }

    fn put(&mut self, part: Part, revision: u64, value: &[u8]) {
        match part {
            Part::Record => self.record = from_json(value).map(|record| (revision, record)),
            Part::Begun => self.begun = from_json(value).map(|begun| (revision, begun)),
            Part::Progress => self.progress = from_json(value).map(|progress| (revision, progress)),
            Part::Running => self.running = Some(revision),
        }
    }

    fn delete(&mut self, part: Part) {
        match part {
            Part::Record => self.record = None,
            Part::Begun => self.begun = None,
            Part::Progress => self.progress = None,
            Part::Running => self.running = None,
        }
    }

    fn known(&self) -> Option<Known> {
        let (_, record) = self.record.clone()?;
        let begun = self.begun.clone().map(|(_, begun)| begun);
        let progress = self.progress.clone().map(|(_, progress)| progress);
        let parts = [Part::Record, Part::Begun, Part::Progress, Part::Running];
        let revision = parts.into_iter().filter_map(|part| self.revision(part)).max().unwrap_or_default();
        Some(Known { revision, ..record.known(begun, progress, self.running.is_some()) })
    }
}

impl Tasks {
    /// Builds the view from a scan of [`names::states`].
    pub(crate) fn listed(job: &str, found: &[Found]) -> Self {
        let mut tasks = Self::default();
        for Found { key, value, revision, .. } in found {
            tasks.put(job, key, revision.0, value);
        }
        tasks
    }

    fn put(&mut self, job: &str, key: &[u8], revision: u64, value: &[u8]) {
        self.revision = self.revision.max(revision);
        if let Some((part, name)) = part_of(job, key) {
            self.tasks.entry(name).or_default().put(part, revision, value);
        }
    }

    /// Applies changes, except those that the scan already included.
    fn learn(&mut self, job: &str, changes: &[Change]) {
        for Change { kind, key, revision, value, .. } in changes {
            let Some((part, name)) = part_of(job, key) else { continue };
            let known = self.tasks.get(&name).and_then(|parts| parts.revision(part));
            if known.is_some_and(|known| known >= revision.0) {
                continue;
            }
            match (kind, value) {
                (ChangeKind::Put, Some(value)) => self.put(job, key, revision.0, value),
                // Overwritten since; that change follows.
                (ChangeKind::Put, None) => {}
                (ChangeKind::Delete, _) => {
                    self.revision = self.revision.max(revision.0);
                    if let Some(parts) = self.tasks.get_mut(&name) {
                        parts.delete(part);
                        if *parts == Parts::default() {
                            self.tasks.remove(&name);
                        }
                    }
                }
            }
        }
    }

    /// All tasks, sorted by name.
    pub(crate) fn known(&self) -> Vec<Known> {
        self.tasks.values().filter_map(Parts::known).collect()
    }
}

fn part_of(job: &str, key: &[u8]) -> Option<(Part, String)> {
    names::part_of(key.strip_prefix(names::states(job).as_bytes())?)
}

/// Reads a job's tasks.
pub(crate) async fn list(client: &Client, job: &str) -> Result<Tasks, Error> {
    Ok(Tasks::listed(job, &scan_prefix(client, &names::states(job)).await?))
}

/// A job's cached tasks: `None` at first, and an error once the watch has failed permanently.
type Heard = Result<Option<Tasks>, Error>;

/// The caches of the jobs that have waiters. Clones share them; dropping the last clone stops all watches.
#[derive(Clone, Debug, Default)]
pub(crate) struct Following(Arc<Mutex<BTreeMap<String, Followed>>>);

#[derive(Debug)]
struct Followed {
    tell: Weak<watch::Sender<Heard>>,
    task: AbortHandle,
}

impl Drop for Followed {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Following {
    /// Returns a job's tasks once they differ from `seen`.
    pub(crate) async fn changed(
        &self,
        client: &Client,
        job: &str,
        seen: &[Known],
    ) -> Result<Vec<Known>, Error> {
        let floor = seen.iter().map(|task| task.revision).max().unwrap_or_default();
        let mut heard = self.follow(client, job);
        loop {
            let known = match &*heard.borrow_and_update() {
                Err(error) => return Err(error.clone()),
                Ok(Some(tasks)) if tasks.revision >= floor => Some(tasks.known()),
                Ok(_) => None,
            };
            let (patience, count) = known.as_ref().map_or((LAG_MAX, 0), |known| (Duration::MAX, known.len()));
            if let Some(known) = known.filter(|known| known != seen) {
                return Ok(known);
            }
            match timeout(patience, heard.changed()).await {
                Ok(Ok(())) => sleep(GATHERING_TIME * u32::try_from(count).unwrap_or(u32::MAX)).await,
                // The watch stopped for lack of waiters; restart it.
                Ok(Err(_)) => heard = self.follow(client, job),
                // The tasks may have been deleted, in which case the cache never reaches their revision.
                Err(_) => {
                    let known = list(client, job).await?.known();
                    if known != seen {
                        return Ok(known);
                    }
                }
            }
        }
    }

    fn follow(&self, client: &Client, job: &str) -> watch::Receiver<Heard> {
        let mut jobs = self.0.lock();
        jobs.retain(|_, followed| followed.tell.strong_count() > 0);
        if let Some(tell) = jobs.get(job).and_then(|followed| followed.tell.upgrade()) {
            return tell.subscribe();
        }
        let (tell, heard) = watch::channel(Ok(None));
        let (tell, client, name) = (Arc::new(tell), client.clone(), job.to_owned());
        let weak = Arc::downgrade(&tell);
        let task = tokio::spawn(async move {
            tokio::select! {
                error = follow(&client, &name, &tell) => drop(tell.send_replace(Err(error))),
                () = unheard(&tell) => {}
            }
        });
        jobs.insert(job.to_owned(), Followed { tell: weak, task: task.abort_handle() });
        heard
    }
}

/// Resolves once the cache has had no receivers for a while.
async fn unheard(tell: &watch::Sender<Heard>) {
    let mut looks = 0;
    while looks < 2 {
        sleep(LINGER / 2).await;
        looks = if tell.receiver_count() == 0 { looks + 1 } else { 0 };
    }
}

/// Keeps the cache current until a permanent error occurs.
async fn follow(client: &Client, job: &str, tell: &watch::Sender<Heard>) -> Error {
    loop {
        let Err(error) = follow_once(client, job, tell).await;
        match error {
            Error::Rejected { code: Code::UnknownSpace, .. } => {
                tell.send_if_modified(|heard| {
                    let is_news = *heard != Ok(Some(Tasks::default()));
                    *heard = Ok(Some(Tasks::default()));
                    is_news
                });
            }
            error if error.retryable() => {
                tracing::debug!(job, %error, "cannot watch a job's tasks; retrying")
            }
            error => return error,
        }
        sleep(PAUSE).await;
    }
}

async fn follow_once(client: &Client, job: &str, tell: &watch::Sender<Heard>) -> Result<Infallible, Error> {
    let mut watch = client.watch(WatchTarget::prefix(names::states(job)).with_values()).await?;
    let mut is_listed = false;
    loop {
        if !is_listed {
            // The watch reports all changes since it was opened.
            let tasks = list(client, job).await?;
            drop(tell.send_replace(Ok(Some(tasks))));
        }
        let told = watch.next().await?;
        is_listed = !told.compacted;
        tell.send_modify(|heard| {
            if let Ok(Some(tasks)) = heard {
                tasks.learn(job, &told.changes);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::Place;
    use crate::order::{Order, State};
    use crate::record::End;
    use client::{ClusterTime, Revision, ShardId, Version};
    use serde_json::json;
    use service_recipes::to_json;

    fn change(key: String, revision: u64, value: Option<String>) -> Change {
        let kind = if value.is_some() { ChangeKind::Put } else { ChangeKind::Delete };
        Change {
            kind,
            key: key.into(),
            shard: ShardId(1),
            revision: Revision(revision),
            version: value.as_ref().map(|_| Version(1)),
            value: value.map(Into::into),
        }
    }

    /// A task's state never regresses as its keys change, and changes that a scan included are ignored.
    #[test]
    fn a_life_is_told() {
        let place = Place::new("a", "b");
        let record = Record::new(Order::new("a", "b", "program", json!(1)), ClusterTime::exactly(5));
        let found = Found {
            key: place.part(Part::Record).into(),
            value: to_json(&record).into(),
            version: Version(1),
            revision: Revision(3),
        };
        let mut tasks = Tasks::listed("a", &[found]);
        assert_eq!((tasks.known()[0].state.word(), tasks.revision), ("waiting", 3));
        let begun = to_json(&Begun { attempt: 1, worker: "w".into(), since_ms: 7, cluster_ms: None });
        let end = End { at_ms: 9, state: State::Done { result: json!(2) } };
        let over = to_json(&Record { end: Some(end), attempt: 1, ..record });
        let mut words = Vec::new();
        for change in [
            change(place.part(Part::Record), 2, Some("{}".into())),
            change(place.part(Part::Begun), 4, Some(begun)),
            change(place.part(Part::Running), 5, Some(String::new())),
            change(place.part(Part::Record), 6, Some(over)),
            change(place.part(Part::Running), 7, None),
            change(place.part(Part::Begun), 8, None),
        ] {
            tasks.learn("a", &[change]);
            words.push(tasks.known()[0].state.word());
        }
        assert_eq!(words, ["waiting", "waiting", "running", "done", "done", "done"]);
        assert_eq!((tasks.known()[0].revision, tasks.revision), (6, 8));
        tasks.learn("a", &[change(place.part(Part::Record), 9, None)]);
        assert_eq!((tasks.known().len(), tasks.tasks.len()), (0, 0));
    }
}
