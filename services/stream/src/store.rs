//! Commits an attempt's position, cells and results in one transaction, which takes effect only while the attempt holds its
//! task and no other attempt has committed since.

use crate::machine::{Cell, CellKey, Changes, Told};
use crate::names::{self, Layer, Place};
use crate::plan::{Drain, Plan};
use crate::result;
use crate::run::{Aside, Commit, Head};
use crate::view;
use crate::window::Window;
use client::{Client, Error, Operation, Range, Reply, Transaction, Value, Version, WritePrecondition};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Map, Value as Json};
use service_recipes::to_json;
use service_work::{Trouble, Turn};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum cells and bytes per staged write; one cell may exceed the bytes.
const STAGED_CELLS: usize = 500;
const STAGED_BYTES: usize = 512 << 10;

/// The maximum number of concurrent staged writes.
const SIDE_BY_SIDE: usize = 4;

/// The maximum number of concurrent group lookups.
const GROUPS_AT_ONCE: usize = 16;

/// The number of keys deleted per transaction.
const REMOVED_AT_ONCE: usize = 500;

/// How many of the latest late records each part retains.
pub(crate) const ASIDES_MAX: u64 = 1_000;

/// See the module.
pub(crate) struct Store<'t> {
    turn: &'t Turn,
    pub(crate) space: Client,
    plan: &'t Plan,
    pub(crate) place: Place,
    /// The checkpoint key's version, which every commit increases.
    version: Version,
    /// The layer's base batch, and the condition that its key is unchanged.
    base: (u64, WritePrecondition),
}

/// The error for a commit whose conditions failed.
pub(crate) fn overtaken() -> Trouble {
    Trouble::Again("another attempt has committed, or a batch has ended, since this one began".to_owned())
}

impl<'t> Store<'t> {
    /// Opens a layer and reads its last checkpoint, if any.
    pub(crate) async fn open(
        turn: &'t Turn,
        plan: &'t Plan,
        (job, part, batch): (&str, u32, Option<u64>),
    ) -> Result<(Self, Option<Head>), Trouble> {
        let space = turn.client().space(crate::SPACE);
        let found = space.get(names::base(job, part)).await?;
        let base = found.as_ref().and_then(|found| std::str::from_utf8(&found.bytes).ok()?.parse().ok());
        let base = (base.unwrap_or_default(), Value::unchanged(found.as_ref()));
        let layer = batch.map_or(Layer::Since(base.0), Layer::Batch);
        let place = Place { job: job.to_owned(), part, layer };
        let found = space.get(place.head()).await?;
        let head = found.as_ref().map(|found| serde_json::from_slice(&found.bytes)).transpose();
        let head = head.map_err(|error| {
            Trouble::Never(format!("invalid stored checkpoint:{}: {error}", place.head()))
        })?;
        let version = found.map_or(Version(0), |found| found.version);
        Ok((Self { turn, space, plan, place, version, base }, head))
    }

    /// Fences off earlier attempts' pending writes, and loads the committed cells.
    pub(crate) async fn take_over(&mut self, head: &Head) -> Result<BTreeMap<CellKey, Cell>, Trouble> {
        // Increases the checkpoint's version, on which every write is conditional.
        self.finish(self.begin(), head).await?;
        self.load(head).await
    }

    /// The number of this layer's base batch.
    pub(crate) fn base(&self) -> u64 {
        self.base.0
    }

    /// A transaction that only commits while the attempt holds its task, with keys in the service's space.
    fn guarded(&self) -> Transaction {
        let held = self.turn.transaction().space(crate::SPACE);
        match self.place.layer {
            Layer::Since(_) => held.when(names::base(&self.place.job, self.place.part), self.base.1),
            Layer::Batch(_) => held,
        }
    }

    /// Like `guarded`, and also conditional on the checkpoint's version.
    fn begin(&self) -> Transaction {
        let mine = if self.version == Version(0) {
            WritePrecondition::Absent
        } else {
            WritePrecondition::Version(self.version)
        };
        self.guarded().when(self.place.head(), mine)
    }

    /// Loads the committed cells, and deletes those staged for a commit that never happened.
    async fn load(&mut self, head: &Head) -> Result<BTreeMap<CellKey, Cell>, Trouble> {
        let prefix = self.place.cells();
        let records = self.space.scan(Range::prefix(&prefix)).collect(usize::MAX).await?;
        let is_later =
            |value: &[u8]| serde_json::from_slice::<view::Row>(value).is_ok_and(|(of, _)| of > head.number);
        let later: Vec<_> = records.iter().filter(|record| is_later(&record.value)).collect();
        for some in later.chunks(REMOVED_AT_ONCE) {
            commit(some.iter().fold(self.begin(), |all, record| all.delete(&record.key))).await?;
        }
        Ok(view::committed(&records, &prefix, head.number))
    }

    /// Writes a run's commit atomically.
    pub(crate) async fn write(&mut self, commit: Commit, head: &mut Head) -> Result<(), Trouble> {
        let Commit { changes, asides } = commit;
        let told = self.with_base(&changes).await?;
        let Changes { cells, gone, is_staged, .. } = changes;
        let mut transaction = self.begin();
        if is_staged {
            self.stage(&cells, head.number).await?;
        } else {
            transaction =
                cells.iter().fold(transaction, |all, (key, cell)| self.put(all, key, cell, head.number));
        }
        for key in &gone {
            transaction = transaction.delete(self.place.cell(key, false)).delete(self.place.cell(key, true));
        }
        for aside in asides {
            transaction = self.put_aside(transaction, &aside, head);
        }
        transaction = self.tell(transaction, told, head);
        self.finish(transaction, head).await
    }

    /// Adds the checkpoint to `transaction` and commits it.
    async fn finish(&mut self, transaction: Transaction, head: &Head) -> Result<(), Trouble> {
        commit(transaction.space(crate::SPACE).put(self.place.head(), to_json(head))).await?;
        self.version.0 += 1;
        Ok(())
    }

    fn put(&self, transaction: Transaction, key: &CellKey, cell: &Cell, number: u64) -> Transaction {
        transaction.put(self.place.cell(key, cell.place), to_json(&(number, cell)))
    }

    /// Stages cells for an upcoming commit; until then the previous values count.
    async fn stage(&self, cells: &[(CellKey, Cell)], number: u64) -> Result<(), Trouble> {
        let mut writes = Vec::new();
        let (mut write, mut count, mut bytes) = (self.begin(), 0, 0);
        for (key, cell) in cells {
            let value = to_json(&(number, cell));
            (count, bytes) = (count + 1, bytes + value.len() + key.0.len());
            write = write.put(self.place.cell(key, cell.place), value);
            if count >= STAGED_CELLS || bytes >= STAGED_BYTES {
                writes.push(std::mem::replace(&mut write, self.begin()));
                (count, bytes) = (0, 0);
            }
        }
        writes.push(write);
        let writes: Vec<_> = writes.into_iter().map(commit).collect();
        stream::iter(writes).buffer_unordered(SIDE_BY_SIDE).try_collect::<()>().await
    }

    fn put_aside(&self, transaction: Transaction, aside: &Aside, head: &mut Head) -> Transaction {
        let (first, next) = head.asides;
        head.asides = (first, next + 1);
        let put = transaction.put(self.place.aside(next), to_json(aside));
        if next - first < ASIDES_MAX {
            return put;
        }
        head.asides.0 += 1;
        put.delete(self.place.aside(first))
    }

    /// Merges the due results with the base batch's for the same groups and windows.
    async fn with_base(&self, changes: &Changes) -> Result<Vec<Told>, Trouble> {
        let is_based = matches!(self.place.layer, Layer::Since(1..));
        if !is_based || changes.told.is_empty() || self.plan.drain == Drain::Nowhere {
            return Ok(changes.told.clone());
        }
        let below = Place { layer: Layer::Batch(self.base.0), ..self.place.clone() };
        if !matches!(self.plan.window, Window::Session { .. }) {
            return self.with_windows(&below, changes.told.clone()).await;
        }
        let groups: BTreeSet<&str> = changes.told.iter().map(|told| &*told.group).collect();
        let looked: Vec<_> =
            groups.into_iter().map(|group| self.with_sessions(&below, group, changes)).collect();
        let looked: Vec<Vec<Told>> = stream::iter(looked).buffered(GROUPS_AT_ONCE).try_collect().await?;
        Ok(looked.into_iter().flatten().collect())
    }

    async fn with_windows(&self, below: &Place, mut due: Vec<Told>) -> Result<Vec<Told>, Trouble> {
        let places = |told: &Told| {
            [false, true].map(|place| Operation::get(below.cell(&(told.group.clone(), told.span.0), place)))
        };
        let mut found = self.space.batch(due.iter().flat_map(places)).await.into_iter();
        for told in &mut due {
            let mut latest: Option<view::Row> = None;
            for reply in found.by_ref().take(2) {
                if let Reply::Value(Some(value)) = reply? {
                    let row: view::Row = serde_json::from_slice(&value.bytes)
                        .map_err(|error| Trouble::Never(format!("invalid stored batch result: {error}")))?;
                    latest = latest.into_iter().chain([row]).max_by_key(|(number, _)| *number);
                }
            }
            if let (Some((_, before)), Some(partials)) = (latest, &mut told.partials) {
                partials.iter_mut().zip(&before.partials).for_each(|(mine, before)| mine.merge(before));
            }
        }
        Ok(due)
    }

    /// One session of the batch may span several later ones, and the reverse.
    async fn with_sessions(
        &self,
        below: &Place,
        group: &str,
        changes: &Changes,
    ) -> Result<Vec<Told>, Trouble> {
        let before = view::cells(&self.space, below, group).await?;
        let mut since = view::cells(&self.space, &self.place, group).await?;
        changes.gone.iter().for_each(|key| drop(since.remove(key)));
        since.extend(changes.cells.iter().filter(|(key, _)| &*key.0 == group).cloned());
        let begins: BTreeSet<i64> = before.keys().chain(since.keys()).map(|(_, start)| *start).collect();
        let due: Vec<&Told> = changes.told.iter().filter(|told| &*told.group == group).collect();
        let mut told = Vec::new();
        for ((group, start), cell) in view::together(self.plan.window, before.into_iter().chain(since)) {
            let of_it = due.iter().filter(|told| (start..cell.until).contains(&told.span.0));
            let Some(last) = of_it.max_by_key(|told| (told.partials.is_some(), told.revision)) else {
                continue;
            };
            let (span, revision, is_complete) = ((start, cell.until), last.revision, last.is_complete);
            let whole = Told { group, span, revision, is_complete, partials: Some(cell.partials) };
            // Withdraw the results that have merged into this one.
            told.extend(begins.range(start + 1..cell.until).map(|begin| Told {
                span: (*begin, cell.until),
                partials: None,
                ..whole.clone()
            }));
            told.push(whole);
        }
        Ok(told)
    }

    /// Adds the results to the transaction: as sink keys, or as outbox entries.
    fn tell(&self, transaction: Transaction, told: Vec<Told>, head: &mut Head) -> Transaction {
        match &self.plan.drain {
            Drain::Nowhere => transaction,
            Drain::Keys { space, prefix } => {
                // The last result for a key wins.
                let mut keys = BTreeMap::new();
                for Told { group, span, partials, .. } in told {
                    let result = partials.map(|partials| result::result(self.plan, &group, span, &partials));
                    keys.insert(format!("{prefix}{}", result::key(self.plan, &group, span.0)), result);
                }
                keys.into_iter().fold(transaction.space(space), |all, (key, result)| match result {
                    Some(result) => all.put(key, to_json(&result)),
                    None => all.delete(key),
                })
            }
            Drain::Topic(_) | Drain::File(_) => told.into_iter().fold(transaction, |all, told| {
                let number = head.outbox.1;
                head.outbox.1 += 1;
                all.put(self.place.result(number), to_json(&self.message(&told)))
            }),
        }
    }

    fn message(&self, Told { group, span, revision, is_complete, partials }: &Told) -> Map<String, Json> {
        let mut fields = match partials {
            Some(partials) => result::result(self.plan, group, *span, partials),
            None => result::head(self.plan, group, *span),
        };
        fields.insert("revision".to_owned(), (*revision).into());
        match partials {
            None => drop(fields.insert("withdrawn".to_owned(), true.into())),
            Some(_) if !is_complete && self.plan.window != Window::None => {
                drop(fields.insert("complete".to_owned(), false.into()))
            }
            Some(_) => {}
        }
        fields
    }

    /// Reads the outbox, in order.
    pub(crate) async fn outbox(&self, head: &Head) -> Result<Vec<(u64, Vec<u8>)>, Trouble> {
        let (first, next) = head.outbox;
        if first == next {
            return Ok(Vec::new());
        }
        let records = self.space.scan(Range::prefix(self.place.outbox())).collect(usize::MAX).await?;
        Ok((first..next).zip(records.into_iter().map(|record| record.value.to_vec())).collect())
    }

    /// Deletes delivered results from the outbox.
    pub(crate) async fn arrived(&mut self, head: &mut Head, count: u64) -> Result<(), Trouble> {
        let (first, _) = head.outbox;
        head.outbox.0 += count;
        let transaction =
            (first..head.outbox.0).fold(self.begin(), |all, number| all.delete(self.place.result(number)));
        self.finish(transaction, head).await
    }

    /// Makes this batch the base, replacing the previous batch and the layer on top of it.
    pub(crate) async fn becomes_base(&self) -> Result<(), Trouble> {
        let Layer::Batch(number) = self.place.layer else { return Ok(()) };
        let Place { job, part, .. } = &self.place;
        if self.base.0 < number {
            let base = names::base(job, *part);
            commit(self.begin().when(&base, self.base.1).put(&base, number.to_string())).await?;
        }
        let heads = names::heads(job, *part);
        for record in self.space.scan(Range::prefix(&heads)).collect(usize::MAX).await? {
            let layer =
                std::str::from_utf8(&record.key[heads.len()..]).ok().and_then(|layer| layer.parse().ok());
            if let Some(layer @ (Layer::Batch(old) | Layer::Since(old))) = layer
                && old < number
            {
                let place = Place { layer, ..self.place.clone() };
                for prefix in [place.cells(), place.asides(), place.outbox()] {
                    self.remove_while_claimed(&prefix).await?;
                }
                // Delete this last, so that a retry finds any leftovers.
                commit(self.guarded().delete(place.head())).await?;
            }
        }
        Ok(())
    }

    /// Removes all keys with a prefix while the attempt holds its task: a job that is removed and begun again uses the same keys.
    async fn remove_while_claimed(&self, prefix: &str) -> Result<(), Trouble> {
        let mut pages =
            self.space.scan(Range { page_records: REMOVED_AT_ONCE as u32, ..Range::prefix(prefix) });
        while let Some(page) = pages.next_page().await? {
            commit(page.records.iter().fold(self.guarded(), |all, record| all.delete(&record.key))).await?;
        }
        Ok(())
    }
}

async fn commit(transaction: Transaction) -> Result<(), Trouble> {
    if transaction.commit().await?.held { Ok(()) } else { Err(overtaken()) }
}

/// Deletes all keys with a prefix.
pub(crate) async fn remove(space: &Client, prefix: &str) -> Result<(), Error> {
    let mut pages = space.scan(Range { page_records: REMOVED_AT_ONCE as u32, ..Range::prefix(prefix) });
    while let Some(page) = pages.next_page().await? {
        let all = page.records.iter().fold(space.transaction(), |all, record| all.delete(&record.key));
        all.commit().await?;
    }
    Ok(())
}
