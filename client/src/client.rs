//! The handle that applications hold. It owns nothing but a share of the core: clones are cheap, share sessions,
//! lanes and view, and may be used from any task.

use crate::call::{Core, Terms};
use crate::cluster::Cluster;
use crate::directory::Directory;
use crate::draft::{self, Draft, OnError};
use crate::following::Following;
use crate::lane::Shared;
use crate::lease::{self, Lease, LeaseTtl};
use crate::operation::{Deleted, Operation, Reply, Value, Written, owned};
use crate::scan::{Page, Range, Scan, last};
use crate::sequence::{Numbered, put_next, raise};
use crate::space::Space;
use crate::transaction::Transaction;
use crate::watch::{Watch, Watched};
use crate::{Credentials, DEADLINE_MAX, Error, TimeSource};
use bytes::Bytes;
use futures_util::future::join_all;
use proto::{Consistency, Expect, LeaseId, Version};
use std::sync::Arc;
use std::time::Duration;
use traces::Context as TraceContext;

/// A connection to a cluster; see the [crate's chapter](crate).
#[derive(Clone, Debug)]
pub struct Client {
    core: Arc<Core>,
    terms: Terms,
}

/// Dropping the future of any call ends the call. A write that was sent by then may take effect once all the
/// same.
impl Client {
    pub(crate) fn new(shared: Arc<Shared>, directory: Directory) -> Self {
        let (consistency, deadline) = (shared.config.consistency, shared.config.deadline);
        let (following, trace, time_source) = (None, None, None);
        let terms = Terms { space: Space::default(), consistency, following, deadline, trace, time_source };
        Self { core: Arc::new(Core::new(shared, directory)), terms }
    }

    /// This client with its keys in the space of that name; `default` is where they are unless told otherwise. It asks
    /// no node yet: where there is no such space, calls fail with [`Error::Rejected`] and
    /// [`Code::UnknownSpace`](crate::Code::UnknownSpace).
    ///
    /// ```no_run
    /// # async fn example(client: flotilla_client::Client) -> Result<(), flotilla_client::Error> {
    /// let billing = client.space("billing");
    /// billing.put("invoices/7", "42.00").await?;
    /// assert_eq!(client.get("invoices/7").await?, None);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn space(&self, name: impl AsRef<str>) -> Self {
        let terms = Terms { space: Space::named(name.as_ref()), ..self.terms.clone() };
        Self { core: self.core.clone(), terms }
    }

    /// This client with another freshness for its reads.
    #[must_use]
    pub fn with_consistency(&self, consistency: Consistency) -> Self {
        let terms = Terms { consistency, following: None, ..self.terms.clone() };
        Self { core: self.core.clone(), terms }
    }

    /// This client, with [`get`](Self::get) answered by any replica that has what this one and its clones write from now on,
    /// and the writes of `tokens`, which may be empty: those of another program's [`token`](Self::token), or of the header
    /// `Flotilla-Token`, with commas between them. What others write may be seen later. Lists stay linearizable.
    ///
    /// ```no_run
    /// # async fn example(client: flotilla_client::Client) -> Result<(), flotilla_client::Error> {
    /// let client = client.following("")?;
    /// client.put("basket/7", "apples").await?;
    /// assert!(client.get("basket/7").await?.is_some());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Rejected`] where `tokens` are none.
    pub fn following(&self, tokens: impl AsRef<str>) -> Result<Self, Error> {
        let following = Some(Arc::new(Following::new(tokens.as_ref())?));
        Ok(Self { core: self.core.clone(), terms: Terms { following, ..self.terms.clone() } })
    }

    /// What another program's reads need to see all that a [following](Self::following) client has written and was told of.
    /// `None` where the client follows nothing, and after a transaction, until a later write in each of its shards: then
    /// others see it by linearizable reads alone.
    pub fn token(&self) -> Option<String> {
        self.terms.following.as_ref()?.tokens()
    }

    /// This client with another deadline for its calls.
    ///
    /// # Errors
    /// [`Error::Config`] where it is zero or beyond [`DEADLINE_MAX`].
    pub fn with_deadline(&self, deadline: Duration) -> Result<Self, Error> {
        if deadline.is_zero() || deadline > DEADLINE_MAX {
            let reason = format!("must be above 0 and at most 300 s: {deadline:?}");
            return Err(Error::Config { field: "deadline", reason });
        }
        Ok(Self { core: self.core.clone(), terms: Terms { deadline, ..self.terms.clone() } })
    }

    /// This client with its requests as a part of a trace: what the nodes do for them is shown with it. Calls that leave for
    /// a node in one message are in the trace of the first of them. Of a lease, the trace has how it was granted or resumed.
    ///
    /// ```no_run
    /// # async fn example(client: flotilla_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// // As tracing libraries write it into the header `traceparent`.
    /// let trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01".parse()?;
    /// client.with_trace(trace).put("basket/7", "apples").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_trace(&self, trace: TraceContext) -> Self {
        Self { core: self.core.clone(), terms: Terms { trace: Some(trace), ..self.terms.clone() } }
    }

    /// This client with `source` answering [`time`](Self::time).
    #[must_use]
    pub fn with_time_source(&self, source: Arc<dyn TimeSource>) -> Self {
        Self { core: self.core.clone(), terms: Terms { time_source: Some(source), ..self.terms.clone() } }
    }

    /// The token and the TLS settings that this client presents.
    pub fn credentials(&self) -> &Credentials {
        &self.core.shared.config.credentials
    }

    /// The value of `key`; `None` where it does not exist.
    ///
    /// # Errors
    /// [`Error::Unavailable`] or [`Error::Rejected`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Value>, Error> {
        match self.one(Operation::get(key)).await? {
            Reply::Value(value) => Ok(value),
            other => mismatched(&other),
        }
    }

    /// Sets `key` to `value`, whatever it was.
    ///
    /// # Errors
    /// [`Error::Indeterminate`] where it may have happened, [`Error::Unavailable`] or [`Error::Rejected`] where
    /// it did not.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Written, Error> {
        self.put_if(key, value, Expect::Any).await
    }

    /// Sets `key` to `value` where `expect` holds.
    ///
    /// # Errors
    /// As [`put`](Self::put), and [`Error::VersionMismatch`] where the condition did not hold.
    pub async fn put_if(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expect: Expect,
    ) -> Result<Written, Error> {
        self.written(Operation::put(key, value, expect)).await
    }

    /// Sets `key` to `value` if it is at version `current`; `Version(0)` says that it must not exist.
    ///
    /// # Errors
    /// As [`put_if`](Self::put_if).
    pub async fn compare_and_set(
        &self,
        key: impl AsRef<[u8]>,
        current: Version,
        value: impl AsRef<[u8]>,
    ) -> Result<Written, Error> {
        let expect = if current == Version(0) { Expect::Absent } else { Expect::Version(current) };
        self.put_if(key, value, expect).await
    }

    /// Adds `value` to the end of the value of `key`; an absent key counts as empty.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub async fn append(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Written, Error> {
        self.append_if(key, value, Expect::Any).await
    }

    /// Adds `value` to the end of the value of `key` where `expect` holds.
    ///
    /// # Errors
    /// As [`put_if`](Self::put_if).
    pub async fn append_if(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expect: Expect,
    ) -> Result<Written, Error> {
        self.written(Operation::append(key, value, expect)).await
    }

    /// Writes `value` under `prefix` and the next number, as `jobs/0000000042`. Numbers come in the order of the writes,
    /// without a gap.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub async fn put_next(
        &self,
        prefix: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Numbered, Error> {
        put_next(&self.core, &self.terms, prefix.as_ref(), owned(value)).await
    }

    /// Has the next number under `prefix` be above `last`, from 1 to 9,999,999,999, unless it is so already; the last number from
    /// then on.
    ///
    /// # Errors
    /// [`Error::Rejected`], with the code `not_found` where no node's build knows of this;
    /// [`Error::Indeterminate`] where it may have happened; [`Error::Unavailable`].
    pub async fn raise_sequence(&self, prefix: impl AsRef<[u8]>, last: u64) -> Result<u64, Error> {
        raise(&self.core, &self.terms, prefix.as_ref(), last).await
    }

    /// Removes `key`.
    ///
    /// # Errors
    /// As [`put`](Self::put), and [`Error::NotFound`] where it does not exist.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Deleted, Error> {
        self.delete_if(key, Expect::Any).await
    }

    /// Removes `key` where `expect` holds.
    ///
    /// # Errors
    /// As [`delete`](Self::delete), and [`Error::VersionMismatch`] where the condition did not hold.
    pub async fn delete_if(&self, key: impl AsRef<[u8]>, expect: Expect) -> Result<Deleted, Error> {
        match self.one(Operation::delete(key, expect)).await? {
            Reply::Deleted(deleted) => Ok(deleted),
            other => mismatched(&other),
        }
    }

    /// Carries out independent operations, each answered on its own and in its place, each exactly once. Those
    /// for one node travel together. They are at work at the same time: no order among them is promised.
    pub async fn batch(&self, operations: impl IntoIterator<Item = Operation>) -> Vec<Result<Reply, Error>> {
        join_all(operations.into_iter().map(|operation| self.one(operation))).await
    }

    /// Lists the keys of `range` in byte order, page by page.
    pub fn scan(&self, range: Range) -> Scan {
        Scan::new(self.core.clone(), self.terms.clone(), range)
    }

    /// The last keys that start with `prefix`, before `before` where that is given, the very last first; at most `limit` of them.
    /// All of them must be in one shard: its name in braces stands in the prefix, as in `{room}/`.
    ///
    /// # Errors
    /// As any read.
    pub async fn last(
        &self,
        prefix: impl AsRef<[u8]>,
        before: Option<&[u8]>,
        limit: u32,
    ) -> Result<Page, Error> {
        last(&self.core, &self.terms, owned(prefix), before.map(owned), limit).await
    }

    /// Begins to watch keys: whatever changes them once this has returned is told.
    ///
    /// ```no_run
    /// # async fn example(client: flotilla_client::Client) -> Result<(), flotilla_client::Error> {
    /// use flotilla_client::Watched;
    /// let mut watch = client.watch(Watched::prefix("jobs/").with_values()).await?;
    /// loop {
    ///     for change in watch.next().await?.changes {
    ///         println!("{:?}: {:?}", change.key, change.value);
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Unavailable`] or [`Error::Rejected`].
    pub async fn watch(&self, watched: Watched) -> Result<Watch, Error> {
        watched.check()?;
        Watch::begin(self.core.clone(), self.terms.clone(), watched).await
    }

    /// Goes on from where an earlier watch of the same keys stood, see [`Watch::token`].
    pub fn watch_from(&self, watched: Watched, token: impl Into<String>) -> Watch {
        Watch::resumed(self.core.clone(), self.terms.clone(), watched, token.into())
    }

    /// Begins a transaction: conditions over any keys, and what to do at that moment where they hold or do not.
    ///
    /// ```no_run
    /// # async fn example(client: flotilla_client::Client) -> Result<(), flotilla_client::Error> {
    /// use flotilla_client::Expect;
    /// let hired = client.transaction().when("jobs/7/owner", Expect::Absent).put("jobs/7/owner", "me").put("me/job", "7");
    /// let Transacted { held, results } = hired.otherwise().get("jobs/7/owner").commit().await?;
    /// # use flotilla_client::Transacted;
    /// if !held {
    ///     println!("taken by {:?}", results[0]);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn transaction(&self) -> Transaction {
        Transaction::new(self.core.clone(), self.terms.clone())
    }

    /// Runs `work` as one serializable transaction. If it returns `Ok`, all that it wrote to its [`Draft`] takes effect at one
    /// moment. If it returns `Err`, nothing does.
    ///
    /// `work` runs again if another client changed what it read, so it must have no other effects. That holds for an `Err`, too: the
    /// caller never gets an error that rests on inconsistent reads.
    ///
    /// ```no_run
    /// # async fn example(client: flotilla_client::Client) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    /// client.try_transact(async |t| {
    ///     t.put("orders/7", "ticket");
    ///     if t.get("tickets/7").await?.is_none() {
    ///         return Err("sold out".into());
    ///     }
    ///     t.delete("tickets/7");
    ///     Ok(())
    /// }).await
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of `work`; those of the draft's conditions; [`Error::Unavailable`] where conflicts last until the deadline; and those of
    /// [`Transaction::commit`].
    pub async fn try_transact<T, E, W, F>(&self, work: W) -> Result<T, E>
    where
        W: FnMut(Draft) -> F,
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        draft::run(&self.core, &self.terms, OnError::ValidateReads, work).await
    }

    /// Like [`try_transact`](Self::try_transact) with [`Error`] as the error type, but returns an error of `work` without validating its
    /// reads. Any `Ok` commits, also `Ok(Err(…))`: use `try_transact` to abort with an error of your own.
    ///
    /// # Errors
    /// As [`try_transact`](Self::try_transact).
    pub async fn transact<T, W, F>(&self, work: W) -> Result<T, Error>
    where
        W: Fn(Draft) -> F,
        F: Future<Output = Result<T, Error>>,
    {
        draft::run(&self.core, &self.terms, OnError::Return, work).await
    }

    /// A lease that ends after `ttl` unless it is kept alive. Keys can be attached to it, see
    /// [`Transaction::put_leased`], and writes can demand it.
    ///
    /// # Errors
    /// [`Error::Unavailable`] or [`Error::Rejected`].
    pub async fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        Lease::grant(self.core.clone(), self.terms.clone(), None, ttl).await
    }

    /// The same in the shard of `key`: writes of it that have to do with the lease cost no more than others.
    ///
    /// # Errors
    /// As [`lease`](Self::lease).
    pub async fn lease_near(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<Lease, Error> {
        Lease::grant(self.core.clone(), self.terms.clone(), Some(key.as_ref()), ttl).await
    }

    /// The lease of that number, which another program may have been granted. It is kept alive with this.
    ///
    /// # Errors
    /// [`Error::NotFound`] where it has ended; [`Error::Unavailable`] or [`Error::Rejected`].
    pub async fn resume_lease(&self, lease: LeaseId) -> Result<Lease, Error> {
        Lease::resume(self.core.clone(), self.terms.clone(), lease).await
    }

    /// How long a lease still lasts, by way of the node at `address`; `None` where it has ended or never was.
    ///
    /// # Errors
    /// As [`look`](Self::look).
    pub async fn lease_ttl(&self, address: &str, lease: LeaseId) -> Result<Option<LeaseTtl>, Error> {
        lease::ttl(&self.core, address, lease, self.terms.deadline).await
    }

    /// The cluster as a node describes it now.
    ///
    /// # Errors
    /// [`Error::Unavailable`] where no node answered.
    pub async fn cluster(&self) -> Result<Cluster, Error> {
        match tokio::time::timeout(self.terms.deadline, self.core.directory.refresh()).await {
            Ok(cluster) => cluster.map(Arc::unwrap_or_clone),
            Err(_) => Err(Error::Unavailable { attempts: 1, last: "deadline passed".to_owned() }),
        }
    }

    /// What the node at `address` answers to a `GET` of `path`, as in `/v1/status`. Only nodes of the cluster are asked.
    ///
    /// # Errors
    /// [`Error::Rejected`] where no node is at `address` or it refuses, [`Error::Unavailable`] where it does not answer.
    pub async fn look(&self, address: &str, path: &str) -> Result<Bytes, Error> {
        match tokio::time::timeout(self.terms.deadline, self.core.directory.look(address, path)).await {
            Ok(seen) => seen,
            Err(_) => Err(Error::Unavailable { attempts: 1, last: "deadline passed".to_owned() }),
        }
    }

    /// What any node answers to a `GET` of `path`. A node that hangs, fails or does not serve the path is passed over.
    ///
    /// # Errors
    /// [`Error::Rejected`] where a node refuses or none serves the path, [`Error::Unavailable`] where none answers.
    pub async fn look_anywhere(&self, path: &str) -> Result<Bytes, Error> {
        let seen = self.core.directory.look_anywhere(path, self.core.shared.answer_timeout());
        match tokio::time::timeout(self.terms.deadline, seen).await {
            Ok(seen) => seen,
            Err(_) => Err(Error::Unavailable { attempts: 1, last: "deadline passed".to_owned() }),
        }
    }

    /// What a call needs.
    pub(crate) fn parts(&self) -> (&Arc<Core>, &Terms) {
        (&self.core, &self.terms)
    }

    async fn one(&self, operation: Operation) -> Result<Reply, Error> {
        self.core.reply(operation, &self.terms).await
    }

    async fn written(&self, operation: Operation) -> Result<Written, Error> {
        match self.one(operation).await? {
            Reply::Written(written) => Ok(written),
            other => mismatched(&other),
        }
    }
}

fn mismatched<T>(reply: &Reply) -> T {
    unreachable!("an answer of another kind is a fault of its attempt: {reply:?}")
}
