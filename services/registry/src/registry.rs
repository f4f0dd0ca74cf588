//! Who is registered: keys that go with their leases, and how programs come, stay and leave.

use crate::SPACE;
use crate::instance::{Entry, Instance, PREFIX, Registration, key, prefix};
use crate::program::{Gathering, Item, Program, Snapshot, checks, reports};
use client::{Client, Code, Error, LeaseId, Range, Record, Value, Watch, Watched};
use futures_util::future::select_all;
use serde_json::Map;
use service_host::found_space;
use std::time::Duration;
use tokio::time::sleep;

/// The pause after a write of which it is not known whether it took effect.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// While a lease request is unanswered, another follows after each delay, up to this many in all.
const GRANT_REQUESTS_MAX: u32 = 4;
const GRANT_HEDGE_DELAY: Duration = Duration::from_millis(300);

/// The way to registrations. Clones are cheap.
#[derive(Clone, Debug)]
pub struct Registry {
    pub(crate) client: Client,
}

impl Registry {
    /// By a client of the space in which they are: `registry`.
    pub fn new(client: Client) -> Self {
        Self { client }
    }

    /// Has a program count as there for its time to live, with what it says of itself. Where it has said the same before, that
    /// is a heartbeat, and nobody who watches hears of it.
    ///
    /// # Errors
    /// [`Error::Rejected`] for a name or a time that cannot be; as [`Client::put`] else.
    pub async fn register(
        &self,
        service: &str,
        instance: &str,
        registration: &Registration,
    ) -> Result<Instance, Error> {
        registration.check()?;
        self.register_beside(service, instance, registration, Map::new()).await
    }

    /// The same for a door that speaks another protocol, and remembers `more` beside it. The program may serve at no port.
    ///
    /// # Errors
    /// As [`register`](Self::register).
    pub async fn register_beside(
        &self,
        service: &str,
        instance: &str,
        registration: &Registration,
        more: Map<String, serde_json::Value>,
    ) -> Result<Instance, Error> {
        let key = key(service, instance)?;
        registration.check_words()?;
        loop {
            let found = match self.client.get(&key).await {
                Err(Error::Rejected { code: Code::UnknownSpace, .. }) => {
                    found_space(&self.client, SPACE).await?;
                    continue;
                }
                found => found?,
            };
            let before = found.as_ref().and_then(|value| serde_json::from_slice::<Entry>(&value.bytes).ok());
            let lease = self.lease(&key, before.as_ref(), registration).await?;
            let registered = || Instance {
                service: service.to_owned(),
                instance: instance.to_owned(),
                registration: registration.clone(),
                lease: lease.map_or(0, |lease| lease.0),
            };
            let entry =
                Entry { registration: registration.clone(), lease: registered().lease, more: more.clone() };
            if before.as_ref() == Some(&entry) {
                return Ok(registered());
            }
            let value = serde_json::to_vec(&entry).expect("strings and numbers are always JSON");
            let write = self.client.transaction().when(&key, Value::unchanged(found.as_ref()));
            let write = match lease {
                Some(lease) => write.put_leased(&key, value, lease),
                None => write.put(&key, value),
            };
            match write.commit().await {
                Ok(written) if written.held => {
                    if before.is_some_and(|before| before.lease != entry.lease) {
                        self.tie_checks(service, instance).await?;
                    }
                    return Ok(registered());
                }
                // Somebody else has said something of the same instance: look again.
                Ok(_) | Err(Error::Rejected { code: Code::LeaseEnded, .. }) => {}
                Err(Error::Indeterminate { .. }) => sleep(RETRY_PAUSE).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// A lease that lasts from now on as long as is wanted; `None` where no end is.
    async fn lease(
        &self,
        key: &str,
        before: Option<&Entry>,
        registration: &Registration,
    ) -> Result<Option<LeaseId>, Error> {
        if registration.ttl_ms == 0 {
            return Ok(None);
        }
        if let Some(Entry { registration: known, lease, .. }) = before
            && known.ttl_ms == registration.ttl_ms
        {
            match self.client.resume_lease(LeaseId(*lease)).await {
                Ok(lease) => return Ok(Some(lease.id())),
                Err(Error::NotFound) => {}
                Err(error) => return Err(error),
            }
        }
        self.grant_lease(key, registration.ttl_ms).await.map(Some)
    }

    /// A new lease near `key`. The request goes to any node, possibly a paused one, and an instance's time runs out meanwhile:
    /// it is therefore hedged. Leases that are granted in vain expire.
    pub(crate) async fn grant_lease(&self, key: &str, ttl_ms: u64) -> Result<LeaseId, Error> {
        let requests = (0..GRANT_REQUESTS_MAX).map(|earlier| {
            Box::pin(async move {
                if earlier > 0 {
                    sleep(GRANT_HEDGE_DELAY * earlier).await;
                }
                self.client.lease_near(key, Duration::from_millis(ttl_ms)).await
            })
        });
        Ok(select_all(requests).await.0?.id())
    }

    /// Has a program count as there for its whole time again, which is returned; `None` where it is not registered. One that
    /// stays until it is taken out has no time: that is zero.
    ///
    /// # Errors
    /// As [`register`](Self::register).
    pub async fn heartbeat(&self, service: &str, instance: &str) -> Result<Option<Duration>, Error> {
        let Some(found) = self.instance(service, instance).await? else { return Ok(None) };
        if found.lease == 0 {
            return Ok(Some(Duration::ZERO));
        }
        match self.client.resume_lease(LeaseId(found.lease)).await {
            Ok(lease) => Ok(Some(lease.ttl())),
            Err(Error::NotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Takes a program out at once, with its checks; false where it was not there.
    ///
    /// # Errors
    /// As [`Client::delete`].
    pub async fn deregister(&self, service: &str, instance: &str) -> Result<bool, Error> {
        let was_there = match self.client.delete(key(service, instance)?).await {
            Ok(_) => true,
            Err(Error::NotFound) => false,
            Err(error) => return Err(error),
        };
        // Without their program they are not seen any more.
        self.remove_checks(service, instance).await?;
        Ok(was_there)
    }

    /// One program.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn instance(&self, service: &str, instance: &str) -> Result<Option<Instance>, Error> {
        let key = key(service, instance)?;
        let found = self.client.get(&key).await?;
        Ok(found.and_then(|Value { bytes, version, revision }| {
            known(&Record { key: key.into_bytes().into(), value: bytes, version, revision })
        }))
    }

    /// All that serve `service`, by their names.
    ///
    /// # Errors
    /// As [`Client::scan`].
    pub async fn instances(&self, service: &str) -> Result<Vec<Instance>, Error> {
        self.under(prefix(service)?).await
    }

    /// All programs, by their services and names.
    ///
    /// # Errors
    /// As [`Client::scan`].
    pub async fn all(&self) -> Result<Vec<Instance>, Error> {
        self.under(PREFIX.to_owned()).await
    }

    /// All that serve `service`, and how well they are.
    ///
    /// # Errors
    /// As [`Client::scan`].
    pub async fn programs(&self, service: &str) -> Result<Vec<Program>, Error> {
        let mut gathering = Gathering::default();
        // Which reports hold is read last: who reports meanwhile is not taken for silent.
        for prefix in [prefix(service)?, checks(service), reports(service)] {
            self.gather(&prefix, &mut gathering).await?;
        }
        Ok(gathering.finish().programs)
    }

    /// One program, and how well it is. The cost does not depend on how many others serve the same.
    ///
    /// # Errors
    /// As [`Client::scan`].
    pub async fn program(&self, service: &str, instance: &str) -> Result<Option<Program>, Error> {
        let (key, mut gathering) = (key(service, instance)?, Gathering::default());
        let Value { bytes, revision, .. } = match self.client.get(&key).await {
            Ok(Some(found)) => found,
            Ok(None) | Err(Error::Rejected { code: Code::UnknownSpace, .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        let Ok(entry) = serde_json::from_slice(&bytes) else { return Ok(None) };
        gathering.add(key.as_bytes(), &Item::Program(entry), revision);
        for prefix in [checks(service), reports(service)] {
            self.gather(&format!("{prefix}{instance}/"), &mut gathering).await?;
        }
        Ok(gathering.finish().programs.pop())
    }

    /// All that is known.
    ///
    /// # Errors
    /// As [`Client::scan`].
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        let mut gathering = Gathering::default();
        self.gather("", &mut gathering).await?;
        Ok(gathering.finish())
    }

    async fn gather(&self, prefix: &str, into: &mut Gathering) -> Result<(), Error> {
        for record in self.records(prefix).await? {
            if let Some(item) = Item::of(&record) {
                into.add(&record.key, &item, record.revision);
            }
        }
        Ok(())
    }

    /// Hears of everything that changes in `service` from now on.
    ///
    /// # Errors
    /// As [`Client::watch`].
    pub async fn watch(&self, service: &str) -> Result<Watch, Error> {
        self.client.watch(Watched::prefix(prefix(service)?)).await
    }

    async fn under(&self, prefix: String) -> Result<Vec<Instance>, Error> {
        Ok(self.records(&prefix).await?.iter().filter_map(known).collect())
    }

    pub(crate) async fn records(&self, prefix: &str) -> Result<Vec<Record>, Error> {
        match self.client.scan(Range::prefix(prefix)).collect(usize::MAX).await {
            // Nobody has registered yet.
            Err(Error::Rejected { code: Code::UnknownSpace, .. }) => Ok(Vec::new()),
            records => records,
        }
    }
}

/// What a record tells of; where it is no registration, that is said in the log, and others are listed.
fn known(record: &Record) -> Option<Instance> {
    let instance = Instance::of(record);
    if instance.is_none() {
        tracing::warn!(key = ?String::from_utf8_lossy(&record.key), "this key holds no registration");
    }
    instance
}
