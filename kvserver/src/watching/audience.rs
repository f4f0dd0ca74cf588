//! The registry of this node's watchers, and the delivery progress of each shard.
//!
//! Owns the *front* of each watched shard: all changes up to it have been delivered. A watcher that starts further back
//! *joins*: it catches up separately until it reaches the front, and then shares the common stream. Watchers are indexed by
//! key and prefix, so a change costs only those that match it.
//!
//! Pure except for the queues: it produces requests for replicas and consumes their replies. A watcher drops duplicates, so
//! delivering a change twice is safe; skipping one is not.

use crate::machine::Change;
use crate::service::{KeyChange, WatchTarget};
use crate::watching::filter::{Filter, Pattern};
use crate::watching::news::{Cursor, Found, ToldChange};
use crate::watching::selection::Selection;
use crate::watching::token::Positions;
use bytes::Bytes;
use proto::{GroupId, Revision, ShardId, SpaceId};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use tokio::sync::mpsc;

/// The most queued messages per watcher; a slower one resumes from its position.
const QUEUE_MAX: usize = 16;

/// The filter is rebuilt after one request per this many watchers, which amortizes the cost.
const GATHERED_EACH: usize = 64;

/// A batch of changes for one watcher.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct News {
    /// In order within each shard.
    pub(crate) changes: Vec<Arc<KeyChange>>,
    /// These shards are delivered completely up to these revisions.
    pub(crate) reached: Positions,
    /// The shards in which the watcher has caught up with everything that existed at its start.
    pub(crate) joined: Vec<ShardId>,
}

/// A message in a watcher's queue.
#[derive(Clone, Debug)]
pub(crate) enum Message {
    /// Boxed, because each queue preallocates space for many messages.
    News(Box<News>),
    /// Everything is delivered up to these revisions.
    Reached(Arc<Positions>),
    /// Some changes have been compacted.
    Forgotten,
    /// No current replica of this group has answered for a while.
    Unanswered(GroupId),
}

/// Identifies a registered watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct WatcherId(u64);

#[derive(Debug)]
struct Member {
    selection: Selection,
    shards: Vec<ShardId>,
    queue: mpsc::Sender<Message>,
}

/// A position in the order of a group's queries; the lowest comes first.
///
/// A replica answers queries in order, with 256 KiB in total; a larger change is sent only if it comes first. Queries that
/// got changes have had their turn, and so have the empty ones before the first of those: they move to the back, and the
/// rest keep their positions. New queries join at the back, and the first query always has its turn. No query therefore
/// waits for more replies than there were queries ahead of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Turn(u64);

#[derive(Debug)]
struct Front {
    /// The group that is polled.
    home: GroupId,
    /// `None` until a replica has reported the shard's revision.
    told: Option<Revision>,
    members: usize,
    /// How many of them want values.
    values: usize,
    turn: Turn,
}

/// A watcher that has not reached a shard's front yet.
#[derive(Debug)]
struct Joining {
    told: Option<Revision>,
    /// The shard's revision at the watcher's first query. The watcher catches up separately at least to there, because a
    /// reply may be truncated.
    goal: Option<Revision>,
    turn: Turn,
}

/// The watchers of one space.
#[derive(Debug, Default)]
struct Index {
    keys: HashMap<Bytes, BTreeSet<WatcherId>>,
    prefixes: HashMap<Bytes, BTreeSet<WatcherId>>,
    /// How many prefixes there are of each length.
    lengths: BTreeMap<usize, usize>,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Audience {
    last: u64,
    members: BTreeMap<WatcherId, Member>,
    fronts: BTreeMap<ShardId, Front>,
    joining: BTreeMap<(ShardId, WatcherId), Joining>,
    /// The last assigned position.
    turn: Turn,
    spaces: HashMap<SpaceId, Index>,
    /// Matches everything that any watcher wants.
    wanted: Arc<Filter>,
    /// The number of requests since a watcher left and `wanted` became possibly too wide.
    outdated: Option<usize>,
    /// The groups that have a reader task.
    asked: BTreeSet<GroupId>,
    is_closed: bool,
}

/// The queries for a group, each for all watchers of a shard or for one that is catching up.
pub(crate) type Questions = Vec<(Option<WatcherId>, Cursor)>;

/// A query with its result.
type Answered = ((Option<WatcherId>, Cursor), Found);

impl Audience {
    /// Adds a watcher that starts in each shard after a revision, or from now. `home` maps a shard to its group.
    pub(crate) fn enter(
        &mut self,
        selection: Selection,
        from: Vec<(ShardId, Option<Revision>)>,
        home: impl Fn(ShardId) -> GroupId,
    ) -> (WatcherId, mpsc::Receiver<Message>) {
        let (queue, messages) = mpsc::channel(QUEUE_MAX);
        self.last += 1;
        let id = WatcherId(self.last);
        let index = self.spaces.entry(selection.space).or_default();
        match &selection.watched {
            WatchTarget::Key(key) => drop(index.keys.entry(key.clone()).or_default().insert(id)),
            WatchTarget::Prefix(prefix) => {
                let of_prefix = index.prefixes.entry(prefix.clone()).or_insert_with(|| {
                    *index.lengths.entry(prefix.len()).or_default() += 1;
                    BTreeSet::new()
                });
                of_prefix.insert(id);
            }
        }
        let turn = self.last_turn();
        for (shard, after) in &from {
            let new = || Front { home: home(*shard), told: None, members: 0, values: 0, turn };
            let front = self.fronts.entry(*shard).or_insert_with(new);
            front.members += 1;
            front.values += usize::from(selection.values);
            self.joining.insert((*shard, id), Joining { told: *after, goal: None, turn });
        }
        Arc::make_mut(&mut self.wanted).add(Pattern::from(&selection));
        let shards = from.into_iter().map(|(shard, _)| shard).collect();
        self.members.insert(id, Member { selection, shards, queue });
        (id, messages)
    }

    /// At most `most` watched keys and prefixes, with their watcher counts.
    pub(crate) fn selections(&self, most: usize) -> Vec<(SpaceId, WatchTarget, usize)> {
        let of_space = |(space, index): (&SpaceId, &Index)| {
            let space = *space;
            let keys = index.keys.iter().map(|(key, of)| (WatchTarget::Key(key.clone()), of.len()));
            let prefixes =
                index.prefixes.iter().map(|(key, of)| (WatchTarget::Prefix(key.clone()), of.len()));
            keys.chain(prefixes)
                .map(move |(watched, count)| (space, watched, count))
                .take(most)
                .collect::<Vec<_>>()
        };
        self.spaces.iter().flat_map(of_space).take(most).collect()
    }

    /// Removes a watcher; its queue ends.
    pub(crate) fn leave(&mut self, id: WatcherId) {
        let Some(Member { selection, shards, .. }) = self.members.remove(&id) else { return };
        self.outdated.get_or_insert(0);
        for shard in shards {
            self.joining.remove(&(shard, id));
            if let Some(front) = self.fronts.get_mut(&shard) {
                front.members -= 1;
                front.values -= usize::from(selection.values);
                if front.members == 0 {
                    self.fronts.remove(&shard);
                }
            }
        }
        let Some(index) = self.spaces.get_mut(&selection.space) else { return };
        match &selection.watched {
            WatchTarget::Key(key) => drop(without(&mut index.keys, key, id)),
            WatchTarget::Prefix(prefix) => {
                if without(&mut index.prefixes, prefix, id)
                    && let Some(count) = index.lengths.get_mut(&prefix.len())
                {
                    *count -= 1;
                    if *count == 0 {
                        index.lengths.remove(&prefix.len());
                    }
                }
            }
        }
        if index.keys.is_empty() && index.prefixes.is_empty() {
            self.spaces.remove(&selection.space);
        }
    }

    /// Removes all watchers and accepts no more.
    pub(crate) fn close(&mut self) {
        *self = Self { is_closed: true, ..Self::default() };
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// The number of watchers.
    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    /// The watched groups without a reader task; the caller must start one for each.
    pub(crate) fn take_unasked(&mut self) -> Vec<GroupId> {
        let homes: BTreeSet<GroupId> = self.fronts.values().map(|front| front.home).collect();
        let new: Vec<GroupId> = homes.difference(&self.asked).copied().collect();
        self.asked.extend(&new);
        new
    }

    /// The groups that are polled for these shards.
    pub(crate) fn homes(&self, shards: &[ShardId]) -> BTreeSet<GroupId> {
        shards.iter().filter_map(|shard| Some(self.fronts.get(shard)?.home)).collect()
    }

    /// The queries for a group, in order. If there are none, its reader task ends.
    pub(crate) fn questions(&mut self, group: GroupId) -> Questions {
        let mut questions = Vec::new();
        for (&shard, front) in self.fronts.iter().filter(|(_, front)| front.home == group) {
            let cursor = |after| Cursor { shard, after, values: front.values > 0 };
            if front.told.is_some() {
                questions.push((front.turn, (None, cursor(front.told))));
            }
            let joining = self.joining.range((shard, WatcherId(0))..=(shard, WatcherId(u64::MAX)));
            for ((_, id), one) in joining {
                // A query without a revision returns the shard's current one.
                let goal = (one.goal.is_none() && one.told.is_some()).then_some(None);
                let asked = goal.into_iter().chain([one.told]);
                questions.extend(asked.map(|after| (one.turn, (Some(*id), cursor(after)))));
            }
        }
        if questions.is_empty() {
            self.asked.remove(&group);
        }
        questions.sort_by_key(|(turn, _)| *turn);
        questions.into_iter().map(|(_, question)| question).collect()
    }

    /// The filter for all watchers. Callers take it together with the [queries](Self::questions), because shared results go
    /// only to the watchers registered at that moment.
    pub(crate) fn wanted(&mut self) -> Arc<Filter> {
        if let Some(questions) = &mut self.outdated {
            *questions += 1;
            if *questions * GATHERED_EACH >= self.members.len() {
                let selections = self.members.values().map(|member| Pattern::from(&member.selection));
                self.wanted = Arc::new(selections.collect());
                self.outdated = None;
            }
        }
        self.wanted.clone()
    }

    /// A new position at the back.
    fn last_turn(&mut self) -> Turn {
        self.turn.0 += 1;
        self.turn
    }

    /// Moves the queries that had their turn in a reply to the back.
    fn queue_again(&mut self, answered: &[Answered]) {
        let turn = self.last_turn();
        let mut has_told = false;
        for ((whom, Cursor { shard, .. }), found) in answered {
            let is_told = matches!(found, Found::Changes { changes, .. } if !changes.is_empty());
            if has_told && !is_told {
                continue;
            }
            has_told |= is_told;
            let place = match whom {
                None => self.fronts.get_mut(shard).map(|front| &mut front.turn),
                Some(id) => self.joining.get_mut(&(*shard, *id)).map(|one| &mut one.turn),
            };
            // Its watchers may have left since.
            if let Some(place) = place {
                *place = turn;
            }
        }
    }

    /// Delivers one consistent reply of a replica of `group` to its first [queries](Self::questions), in order. Returns the
    /// shards that the group does not serve, with their destinations if known.
    pub(crate) fn take(
        &mut self,
        group: GroupId,
        answered: impl IntoIterator<Item = Answered>,
    ) -> BTreeMap<ShardId, Option<GroupId>> {
        let mut answered: Vec<Answered> = answered.into_iter().collect();
        self.queue_again(&answered);
        // Shared changes come before a watcher joins, which would otherwise get them twice.
        answered.sort_by_key(|((whom, cursor), _)| (cursor.shard, *whom));
        let mut astray = BTreeMap::new();
        let mut news = BTreeMap::new();
        let mut lost = BTreeSet::new();
        for ((whom, Cursor { shard, after, .. }), found) in answered {
            // The shard may have moved or lost all its watchers since.
            let Some(front) = self.fronts.get_mut(&shard).filter(|front| front.home == group) else {
                continue;
            };
            match (found, whom) {
                (Found::Elsewhere { to }, _) => drop(astray.insert(shard, to)),
                (Found::Changes { revision, changes }, None) => {
                    front.told = front.told.max(Some(revision));
                    self.tell_all(shard, revision, changes, &mut news);
                }
                (Found::Forgotten { revision }, None) => {
                    front.told = front.told.max(Some(revision));
                    let of_shard = self.members.iter().filter(|(id, member)| {
                        member.shards.binary_search(&shard).is_ok()
                            && !self.joining.contains_key(&(shard, **id))
                    });
                    lost.extend(of_shard.map(|(id, _)| *id));
                }
                (Found::Changes { revision, changes }, Some(id)) => {
                    let front = *front.told.get_or_insert(revision);
                    // The watcher may have left since the query.
                    let Some(joining) = self.joining.get_mut(&(shard, id)) else { continue };
                    if after.is_none() {
                        joining.goal = Some(revision);
                        if joining.told.is_some() {
                            continue;
                        }
                    }
                    let known = revision.max(after.unwrap_or_default());
                    // A replica that is behind the watcher cannot tell what the watcher lacks.
                    let has_joined = Some(revision) >= joining.goal.max(Some(front)).max(after);
                    joining.told = Some(known);
                    if has_joined || after < Some(known) {
                        self.tell_one(id, shard, known, changes, &mut news);
                    }
                    if has_joined {
                        self.joining.remove(&(shard, id));
                        news.entry(id).or_default().joined.push(shard);
                    }
                }
                (Found::Forgotten { .. }, Some(id)) => drop(lost.insert(id)),
            }
        }
        lost.into_iter().for_each(|id| self.dismiss(id, Message::Forgotten));
        for (id, news) in news {
            let Some(member) = self.members.get(&id) else { continue };
            if member.queue.try_send(Message::News(Box::new(news))).is_err() {
                self.leave(id);
            }
        }
        astray
    }

    /// Removes all watchers of an unresponsive group's shards.
    pub(crate) fn give_up(&mut self, group: GroupId) {
        let is_asked = |shard: &ShardId| self.fronts.get(shard).is_some_and(|front| front.home == group);
        let watching = self.members.iter().filter(|(_, member)| member.shards.iter().any(is_asked));
        let watching: Vec<WatcherId> = watching.map(|(id, _)| *id).collect();
        watching.into_iter().for_each(|id| self.dismiss(id, Message::Unanswered(group)));
    }

    /// Removes a watcher with a final message.
    fn dismiss(&mut self, id: WatcherId, last: Message) {
        if let Some(member) = self.members.get(&id) {
            // A full queue closes without it, and its watcher resumes from its position.
            drop(member.queue.try_send(last));
        }
        self.leave(id);
    }

    /// Sets the group that is polled for a shard; returns whether it changed.
    pub(crate) fn move_to(&mut self, shard: ShardId, home: GroupId) -> bool {
        let front = self.fronts.get_mut(&shard);
        front.is_some_and(|front| std::mem::replace(&mut front.home, home) != home)
    }

    /// Sends the shards' progress to all caught-up watchers, so that they can resume from there.
    pub(crate) fn tell_progress(&self) {
        let told = self.fronts.iter().filter_map(|(shard, front)| Some((*shard, front.told?)));
        let all: Arc<Positions> = Arc::new(told.collect());
        let joining: BTreeSet<WatcherId> = self.joining.keys().map(|(_, id)| *id).collect();
        for (_, member) in self.members.iter().filter(|(id, _)| !joining.contains(id)) {
            let of_member = match &member.shards[..] {
                [shard] => {
                    let own = all.binary_search_by_key(shard, |(shard, _)| *shard).map(|at| all[at]);
                    Arc::new(own.into_iter().collect())
                }
                _ => all.clone(),
            };
            // A watcher with a full queue needs no progress mark.
            drop(member.queue.try_send(Message::Reached(of_member)));
        }
    }

    /// Delivers a shard's changes to a watcher that is catching up; even without changes it learns its position.
    fn tell_one(
        &self,
        id: WatcherId,
        shard: ShardId,
        revision: Revision,
        changes: Vec<ToldChange>,
        news: &mut BTreeMap<WatcherId, News>,
    ) {
        let Some(member) = self.members.get(&id) else { return };
        let news = news.entry(id).or_default();
        let wanted = changes.into_iter().filter(|change| member.selection.wants(change));
        news.changes.extend(wanted.map(|change| Arc::new(shared(shard, change))));
        news.reached.push((shard, revision));
    }

    /// Delivers changes to the matching watchers that have caught up.
    fn tell_all(
        &self,
        shard: ShardId,
        revision: Revision,
        changes: Vec<ToldChange>,
        news: &mut BTreeMap<WatcherId, News>,
    ) {
        let mut told = BTreeSet::new();
        for change in changes {
            let Some(index) = self.spaces.get(&change.space) else { continue };
            let by_key = index.keys.get(&change.key[..]).into_iter();
            let lengths = index.lengths.range(..=change.key.len());
            let by_prefix = lengths.filter_map(|(length, _)| index.prefixes.get(&change.key[..*length]));
            let has_joined = |id: &&WatcherId| !self.joining.contains_key(&(shard, **id));
            let watchers: Vec<WatcherId> =
                by_key.chain(by_prefix).flatten().filter(has_joined).copied().collect();
            if watchers.is_empty() {
                continue;
            }
            let change = Arc::new(shared(shard, change));
            for id in watchers {
                news.entry(id).or_default().changes.push(change.clone());
                told.insert(id);
            }
        }
        for id in told {
            news.entry(id).or_default().reached.push((shard, revision));
        }
    }
}

impl Selection {
    fn wants(&self, change: &ToldChange) -> bool {
        let is_watched = match &self.watched {
            WatchTarget::Key(key) => change.key == key[..],
            WatchTarget::Prefix(prefix) => change.key.starts_with(prefix),
        };
        is_watched && change.space == self.space
    }
}

fn shared(shard: ShardId, change: ToldChange) -> KeyChange {
    let ToldChange { revision, change, key, now, .. } = change;
    let (version, value) = now.map_or((None, None), |(version, value)| (Some(version), value));
    KeyChange {
        shard,
        revision,
        key: key.into(),
        deleted: change == Change::Deleted,
        version,
        value: value.map(Bytes::from),
    }
}

/// Removes a watcher of `name`; returns whether it was the last.
fn without(by_name: &mut HashMap<Bytes, BTreeSet<WatcherId>>, name: &Bytes, id: WatcherId) -> bool {
    let Some(ids) = by_name.get_mut(name) else { return false };
    ids.remove(&id);
    let is_last = ids.is_empty();
    if is_last {
        by_name.remove(name);
    }
    is_last
}

#[cfg(test)]
mod tests;
