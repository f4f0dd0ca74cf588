//! The cluster's keys as this door uses them: a space for each database.

use crate::known::{At, Known, Need};
use crate::reply::Reply;
use crate::view::Change;
use client::{Client, ClusterTime, Code, Error, PAGE_RECORDS, Range, Transaction, Value};
use futures_util::future::{join_all, try_join_all};
use service_host::Host;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

/// No key goes by itself after a longer time, in ms; those that are to last longer are taken out by the [sweep](crate::sweep).
const TTL_MS_MAX: u64 = 300 * 24 * 3_600 * 1_000;

/// See the module. Clones are cheap and the same.
#[derive(Clone, Debug)]
pub(crate) struct Store {
    databases: Vec<(String, Client)>,
}

impl Store {
    /// So many databases in spaces that are named after the service.
    pub(crate) fn new(host: &Host, databases: u16) -> Self {
        let space = |db: u16| match db {
            0 => host.name().to_owned(),
            _ => format!("{}.{db}", host.name()),
        };
        let database = |db| (space(db), host.space().space(space(db)));
        Self { databases: (0..databases).map(database).collect() }
    }

    /// The databases for who only looks after them: they are not there before somebody uses them.
    pub(crate) fn all(&self, host: &Host) -> Vec<Client> {
        self.databases.iter().map(|(name, _)| host.client().space(name)).collect()
    }

    /// The spaces' names, in the order of their databases.
    pub(crate) fn spaces(&self) -> impl Iterator<Item = &str> {
        self.databases.iter().map(|(name, _)| name.as_str())
    }

    pub(crate) fn database(&self, db: u16) -> &Client {
        &self.databases[usize::from(db)].1
    }

    /// Reads all that is needed, at the same time.
    ///
    /// # Errors
    /// Those of the client.
    pub(crate) async fn read(&self, needs: BTreeSet<Need>, known: &mut Known) -> Result<(), Error> {
        let read = needs.into_iter().map(|need| async move {
            match &need {
                Need::Key((db, key)) => {
                    let found = self.database(*db).get(key).await?;
                    Ok((need, found, Vec::new(), false))
                }
                Need::After { db, prefix, from, count } => {
                    let page_records = u32::try_from(*count).unwrap_or(u32::MAX).min(PAGE_RECORDS);
                    let range = Range { start: from.clone().into(), page_records, ..Range::prefix(prefix) };
                    let mut scan = self.database(*db).scan(range);
                    let (mut records, mut is_cut) = (Vec::new(), false);
                    while let Some(page) = scan.next_page().await? {
                        records.extend(page.records);
                        is_cut = page.cursor.is_some();
                        if records.len() >= *count {
                            break;
                        }
                    }
                    Ok((need, None, records, is_cut))
                }
                Need::Before { db, prefix, before, count } => {
                    let (mut records, mut cursor) = (Vec::new(), before.clone());
                    loop {
                        let left =
                            u32::try_from(*count - records.len()).unwrap_or(u32::MAX).min(PAGE_RECORDS);
                        let page = self.database(*db).last(prefix, cursor.as_deref(), left).await?;
                        records.extend(page.records);
                        cursor = page.cursor.map(|cursor| cursor.to_vec());
                        if records.len() >= *count || cursor.is_none() {
                            break;
                        }
                    }
                    Ok::<_, Error>((need, None, records, cursor.is_some()))
                }
            }
        });
        for (need, found, records, is_cut) in try_join_all(read).await? {
            match need {
                Need::Key(at) => known.learn(at, found),
                row => known.learn_row(&row, records, is_cut),
            }
        }
        Ok(())
    }

    /// Whether heads are still as they were read.
    ///
    /// # Errors
    /// Those of the client.
    pub(crate) async fn is_unchanged(&self, heads: &BTreeSet<At>, known: &Known) -> Result<bool, Error> {
        let same = heads.iter().map(|at| async move {
            let now = self.database(at.0).get(&at.1).await?;
            let before = known.get(at).flatten();
            Ok::<bool, Error>(Value::unchanged(now.as_ref()) == Value::unchanged(before))
        });
        join_all(same).await.into_iter().try_fold(true, |all, same| Ok(all && same?))
    }

    /// Adds a change to a transaction whose keys are in the database `db`, which is that of the change afterwards.
    pub(crate) fn put(
        &self,
        transaction: Transaction,
        db: &mut u16,
        (at, change): (&At, &Change),
        time: ClusterTime,
    ) -> Transaction {
        let transaction = self.turn(transaction, db, at.0);
        match (&change.value, change.until) {
            (None, _) => transaction.delete(&at.1),
            (Some(value), 0) => transaction.put(&at.1, value),
            // The store counts from the commit, so it removes the key no sooner than the head says.
            (Some(value), until) => match until.saturating_sub(time.earliest_ms()) + 1 {
                left @ ..=TTL_MS_MAX => transaction.put_for(&at.1, value, Duration::from_millis(left)),
                _ => transaction.put(&at.1, value),
            },
        }
    }

    /// Has a transaction go on in another database.
    pub(crate) fn turn(&self, transaction: Transaction, db: &mut u16, to: u16) -> Transaction {
        if *db == to {
            return transaction;
        }
        *db = to;
        transaction.space(&self.databases[usize::from(to)].0)
    }
}

/// What a caller hears where the cluster could not do it.
pub(crate) fn failed(error: &Error) -> Reply {
    Reply::Error(error_text(error))
}

/// The text of [`failed`].
pub(crate) fn error_text(error: &Error) -> Cow<'static, str> {
    match error {
        Error::Rejected { code: Code::InsufficientStorage, message } => format!("OOM {message}").into(),
        Error::Rejected { message, .. } => format!("ERR {message}").into(),
        Error::Indeterminate { .. } => format!("UNCERTAIN this may have taken effect: {error}").into(),
        error => format!("CLUSTERDOWN {error}").into(),
    }
}
