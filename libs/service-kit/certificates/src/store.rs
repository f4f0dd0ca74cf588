//! The keys of the certificates' space. They share one shard, so that they depend on one group.

use crate::record::CertificateRecord;
use access::CERTIFICATES_SPACE;
use client::{Client, Error, Value};
use service_host::Host;
use service_recipes::{from_json, missing_space_as_empty, to_json};
use std::time::Duration;

/// Followed by a certificate's name.
pub(crate) const RECORDS: &str = "{certificates}/records/";

/// Followed by a hash of the directory and the contact. The value is the sealed credentials.
pub(crate) const ACCOUNTS: &str = "{certificates}/accounts/";

/// Followed by a challenge's token. The value is its key authorization, which is public.
pub(crate) const CHALLENGES: &str = "{certificates}/challenges/";

/// Longer than an attempt.
const CHALLENGE_TTL: Duration = Duration::from_secs(15 * 60);

const CONFLICTS_MAX: usize = 16;

/// Changes a record, which is empty if there is none. `false` leaves the key as it is.
pub(crate) type CertificateRecordChange<'a> = &'a (dyn Fn(&mut CertificateRecord) -> bool + Sync);

#[derive(Clone)]
pub(crate) struct CertificateStore {
    pub(crate) client: Client,
}

impl CertificateStore {
    /// A store that never creates the space.
    pub(crate) fn new(host: &Host) -> Self {
        Self { client: host.client().space(CERTIFICATES_SPACE) }
    }

    /// A store that creates the space on first use.
    pub(crate) fn creating(host: &Host) -> Self {
        Self { client: host.space().space(CERTIFICATES_SPACE) }
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Option<CertificateRecord>, Error> {
        let found = missing_space_as_empty(self.client.get(record_key(name)).await)?;
        Ok(found.and_then(|value| from_json(&value.bytes)))
    }

    /// Applies `change` atomically, and returns the new record; `None` if `change` has declined.
    pub(crate) async fn update(
        &self,
        name: &str,
        change: CertificateRecordChange<'_>,
    ) -> Result<Option<CertificateRecord>, Error> {
        let mut conflicts = 0;
        loop {
            let found = missing_space_as_empty(self.client.get(record_key(name)).await)?;
            let mut record: CertificateRecord =
                found.as_ref().and_then(|value| from_json(&value.bytes)).unwrap_or_default();
            if !change(&mut record) {
                return Ok(None);
            }
            match self
                .client
                .put_if(record_key(name), to_json(&record), Value::unchanged(found.as_ref()))
                .await
            {
                Err(Error::VersionMismatch { .. } | Error::NotFound) if conflicts < CONFLICTS_MAX => {
                    conflicts += 1
                }
                written => return written.map(|_| Some(record)),
            }
        }
    }

    pub(crate) async fn publish_challenge(&self, token: &str, answer: &str) -> Result<(), Error> {
        self.client
            .transaction()
            .put_for(format!("{CHALLENGES}{token}"), answer, CHALLENGE_TTL)
            .commit()
            .await
            .map(drop)
    }
}

pub(crate) fn record_key(name: &str) -> String {
    format!("{RECORDS}{name}")
}

/// The certificate's name in a key below [`RECORDS`].
pub(crate) fn record_name(key: &[u8]) -> String {
    String::from_utf8_lossy(&key[RECORDS.len()..]).into_owned()
}
