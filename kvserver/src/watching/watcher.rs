//! One watch: changes in revision order, without gaps or duplicates.
//!
//! Owns the delivered position in each shard. The hub drops a watcher that reads too slowly, and it resumes here from its
//! position. The caller notices only if the missing changes have been compacted by then.

use crate::service::{FreshnessCheck, KeyChange, Watch, WatchNotification};
use crate::stages::Idle;
use crate::watching::audience::{Message, News, WatcherId};
use crate::watching::hub::Hub;
use crate::watching::selection::Selection;
use crate::watching::token::{Positions, Tokens};
use futures_util::future::BoxFuture;
use proto::{Code, Error, GroupId, Revision, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

/// The approximate limit of changes in one batch.
const CHANGES_MAX: usize = 1_000;

/// See the [module](self).
pub(crate) struct Watcher {
    hub: Arc<Hub>,
    cluster: String,
    selection: Selection,
    positions: Positions,
    /// The shards that have not yet delivered all changes since the watch's token.
    behind: BTreeSet<ShardId>,
    entry: Entry,
}

/// A watcher's registration, removed when it is dropped.
struct Entry {
    hub: Arc<Hub>,
    id: WatcherId,
    messages: mpsc::Receiver<Message>,
    /// A message that was taken from the queue too early.
    put_back: Option<Message>,
}

impl Entry {
    fn new(
        hub: &Arc<Hub>,
        selection: &Selection,
        from: Vec<(ShardId, Option<Revision>)>,
    ) -> Result<Self, Error> {
        let (id, messages) = hub.enter(selection.clone(), from)?;
        Ok(Self { hub: hub.clone(), id, messages, put_back: None })
    }

    /// The next message; `None` if the watcher was too slow or has had its last one.
    async fn next(&mut self) -> Option<Message> {
        match self.put_back.take() {
            Some(message) => Some(message),
            None => self.messages.recv().await,
        }
    }

    /// The next message, if it is already queued and holds changes.
    fn more_news(&mut self) -> Option<News> {
        match self.put_back.take().or_else(|| self.messages.try_recv().ok())? {
            Message::News(news) => Some(*news),
            other => {
                self.put_back = Some(other);
                None
            }
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.hub.leave(self.id);
    }
}

impl Watcher {
    /// Starts a watch at `token`, or else from now.
    ///
    /// # Errors
    /// [`Code::BadRequest`] for a token of another watch; [`Code::Unavailable`] if the shards' revisions are not known by
    /// `deadline`; or the space's error.
    pub(crate) async fn begin(
        hub: Arc<Hub>,
        cluster: String,
        selection: Selection,
        token: Option<&[u8]>,
        deadline: Instant,
    ) -> Result<Self, Error> {
        hub.permit(&selection)?;
        let shards = selection.shards(hub.shards());
        let tokens = Tokens { cluster: &cluster, selection: &selection };
        let positions = token.map(|token| tokens.read(token, &shards)).transpose();
        let positions = positions.map_err(|why| Error::new(Code::BadRequest, why))?;
        let mut behind = BTreeSet::new();
        let (positions, entry) = match positions {
            Some(positions) => {
                let entry = Entry::new(&hub, &selection, known(&positions))?;
                behind.extend(shards);
                (positions, entry)
            }
            None => {
                let begun = timeout_at(deadline, from_now(&hub, &selection, &shards)).await;
                let late =
                    || Error::new(Code::Unavailable, "no replica reported its shards' revisions in time");
                begun.map_err(|_| late())??
            }
        };
        Ok(Self { hub, cluster, selection, positions, behind, entry })
    }

    /// Adds the new changes to `told`.
    fn take_in(&mut self, news: News, told: &mut Vec<Arc<KeyChange>>) {
        let positions = &mut self.positions;
        let is_new = |change: &Arc<KeyChange>| {
            let known = positions.binary_search_by_key(&change.shard, |(shard, _)| *shard);
            known.is_ok_and(|at| positions[at].1 < change.revision)
        };
        told.extend(news.changes.into_iter().filter(is_new));
        reach(positions, &news.reached);
        for shard in &news.joined {
            self.behind.remove(shard);
        }
    }

    async fn tell(&mut self) -> Result<WatchNotification, Error> {
        loop {
            // A watch that is behind waits for existing changes; any other is idle.
            let idle = self.behind.is_empty().then(Idle::begin);
            let message = self.entry.next().await;
            drop(idle);
            match message {
                Some(Message::News(news)) => {
                    let was_behind = !self.behind.is_empty();
                    let mut told = Vec::new();
                    self.take_in(*news, &mut told);
                    while told.len() < CHANGES_MAX
                        && let Some(news) = self.entry.more_news()
                    {
                        self.take_in(news, &mut told);
                    }
                    if !told.is_empty() {
                        return Ok(WatchNotification::Changes(told));
                    }
                    if was_behind && self.behind.is_empty() {
                        return Ok(WatchNotification::Progress);
                    }
                }
                Some(Message::Reached(reached)) => {
                    self.hub.permit(&self.selection)?;
                    reach(&mut self.positions, &reached);
                    return Ok(WatchNotification::Progress);
                }
                Some(Message::Forgotten) => {
                    let shards: Vec<ShardId> = self.positions.iter().map(|(shard, _)| *shard).collect();
                    (self.positions, self.entry) = from_now(&self.hub, &self.selection, &shards).await?;
                    self.behind.clear();
                    return Ok(WatchNotification::Compacted);
                }
                Some(Message::Unanswered(group)) => return Err(unanswered(group)),
                // It was too slow, and resumes from its position.
                None => self.entry = Entry::new(&self.hub, &self.selection, known(&self.positions))?,
            }
        }
    }
}

impl Watch for Watcher {
    fn next(&mut self) -> BoxFuture<'_, Result<WatchNotification, Error>> {
        Box::pin(self.tell())
    }

    fn token(&self) -> String {
        Tokens { cluster: &self.cluster, selection: &self.selection }.write(&self.positions)
    }

    fn freshness_check(&self) -> Option<FreshnessCheck> {
        let hub = self.hub.clone();
        let shards: Vec<ShardId> = self.positions.iter().map(|(shard, _)| *shard).collect();
        Some(Box::new(move |since| hub.is_current(&shards, since.into())))
    }
}

fn known(positions: &Positions) -> Vec<(ShardId, Option<Revision>)> {
    positions.iter().map(|(shard, revision)| (*shard, Some(*revision))).collect()
}

/// Starts at each shard's current revision. Changes made until all revisions are known count as earlier.
async fn from_now(
    hub: &Arc<Hub>,
    selection: &Selection,
    shards: &[ShardId],
) -> Result<(Positions, Entry), Error> {
    let new = || Entry::new(hub, selection, shards.iter().map(|shard| (*shard, None)).collect());
    let mut entry = new()?;
    let mut reached = BTreeMap::new();
    while reached.len() < shards.len() {
        match entry.next().await {
            Some(Message::News(news)) => {
                for (shard, revision) in news.reached {
                    let known = reached.entry(shard).or_insert(revision);
                    *known = revision.max(*known);
                }
            }
            // Arrives only after a batch for every shard.
            Some(Message::Reached(_)) => {}
            Some(Message::Unanswered(group)) => return Err(unanswered(group)),
            Some(Message::Forgotten) | None => {
                entry = new()?;
                reached.clear();
            }
        }
    }
    Ok((reached.into_iter().collect(), entry))
}

fn unanswered(group: GroupId) -> Error {
    Error::new(Code::Unavailable, format!("no replica of {group} that is up to date has answered"))
}

fn reach(positions: &mut Positions, reached: &Positions) {
    for (shard, revision) in reached {
        if let Ok(at) = positions.binary_search_by_key(shard, |(shard, _)| *shard) {
            positions[at].1 = positions[at].1.max(*revision);
        }
    }
}
