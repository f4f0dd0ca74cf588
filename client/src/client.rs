//! The handle that applications hold. It owns nothing but a share of the core: clones are cheap, share sessions,
//! lanes and view, and may be used from any task.

use crate::call::{CallOptions, Core};
use crate::directory::Directory;
use crate::following::Following;
use crate::lane::Shared;
use crate::operation::{Answered, Deleted, Operation, Reply, Value, Written, mismatched};
use crate::space::Space;
use crate::{Cluster, Credentials, DEADLINE_MAX, Error, TimeSource};
use futures_util::future::join_all;
use proto::{Consistency, Expect, Version};
use std::sync::Arc;
use std::time::Duration;
use traces::Context as TraceContext;

/// A connection to a cluster; see the [crate's chapter](crate).
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) core: Arc<Core>,
    pub(crate) options: CallOptions,
}

/// Dropping the future of any call ends the call. A write that was sent by then may take effect once all the
/// same.
impl Client {
    pub(crate) fn new(shared: Arc<Shared>, directory: Directory) -> Self {
        let (consistency, deadline) = (shared.config.consistency, shared.config.deadline);
        let (following, trace, time_source) = (None, None, None);
        let options =
            CallOptions { space: Space::default(), consistency, following, deadline, trace, time_source };
        Self { core: Arc::new(Core::new(shared, directory)), options }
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
        let options = CallOptions { space: Space::named(name.as_ref()), ..self.options.clone() };
        Self { core: self.core.clone(), options }
    }

    /// This client with another freshness for its reads.
    #[must_use]
    pub fn with_consistency(&self, consistency: Consistency) -> Self {
        let options = CallOptions { consistency, following: None, ..self.options.clone() };
        Self { core: self.core.clone(), options }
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
        Ok(Self { core: self.core.clone(), options: CallOptions { following, ..self.options.clone() } })
    }

    /// What another program's reads need to see all that a [following](Self::following) client has written and was told of.
    /// `None` where the client follows nothing, and after a transaction, until a later write in each of its shards: then
    /// others see it by linearizable reads alone.
    pub fn token(&self) -> Option<String> {
        self.options.following.as_ref()?.tokens()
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
        Ok(Self { core: self.core.clone(), options: CallOptions { deadline, ..self.options.clone() } })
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
        Self { core: self.core.clone(), options: CallOptions { trace: Some(trace), ..self.options.clone() } }
    }

    /// This client with `source` answering [`time`](Self::time).
    #[must_use]
    pub fn with_time_source(&self, source: Arc<dyn TimeSource>) -> Self {
        Self {
            core: self.core.clone(),
            options: CallOptions { time_source: Some(source), ..self.options.clone() },
        }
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

    /// The cluster as a node describes it now.
    ///
    /// # Errors
    /// [`Error::Unavailable`] where no node answered.
    pub async fn cluster(&self) -> Result<Cluster, Error> {
        self.within_deadline(self.core.directory.refresh()).await.map(Arc::unwrap_or_clone)
    }

    /// Bounds a read by the deadline of a call.
    pub(crate) async fn within_deadline<T>(
        &self,
        read: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let late = |_| Error::unavailable("deadline passed");
        tokio::time::timeout(self.options.deadline, read).await.map_err(late)?
    }

    /// This client with linearizable reads in `space`.
    pub(crate) fn linearizable_in(&self, space: Space) -> Self {
        let mut client = self.with_consistency(Consistency::Linearizable);
        client.options.space = space;
        client
    }

    async fn one(&self, operation: Operation) -> Result<Reply, Error> {
        let is_get = matches!(operation.wire(), proto::Operation::Get { .. });
        match self.core.call(operation, &self.options).await {
            Ok(Answered::Item(reply)) => Ok(reply),
            Ok(other) => mismatched(&other),
            Err(Error::NotFound) if is_get => Ok(Reply::Value(None)),
            Err(error) => Err(error),
        }
    }

    async fn written(&self, operation: Operation) -> Result<Written, Error> {
        match self.one(operation).await? {
            Reply::Written(written) => Ok(written),
            other => mismatched(&other),
        }
    }
}
