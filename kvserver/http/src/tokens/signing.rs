//! Stores the cluster's signing key, from which S3 keys derive.
//!
//! The first request for an S3 key or a certificate creates it, or a restore brings it, and nothing changes it afterwards. Only this module reads it:
//! the permission checks close its space to all callers and services, and replicas leave it out of backups. These get a copy that
//! is sealed under a [`RecoveryKey`].

use super::recovery_key::{RecoveryKey, random_secret};
use super::store::{TokenStore, random_request_id};
use crate::service::{Operation, Reply};
use access::{SECRET_BYTES, SIGNING_KEY_NAME, SIGNING_SPACE, SPACE, SigningKey};
use bytes::Bytes;
use proto::{Code, Error, FormatLevel, WritePrecondition};
use tokio::time::Instant;

/// Below this level the cluster may have nodes of a build that would reveal the key.
const SIGNING_LEVEL: FormatLevel = FormatLevel::AUDIT;

/// The key of the sealed signing key, in the space of the tokens.
pub const SEALED_SIGNING_KEY: &str = "sealed-signing-key";

impl TokenStore {
    /// Returns the signing key, and creates it if there is none.
    pub(crate) async fn ensure_signing_key(&self, deadline: Instant) -> Result<SigningKey, Error> {
        Ok(SigningKey::new(self.ensure_secret(random_secret, deadline).await?))
    }

    /// Gives the signing key to this node's authenticator, without waiting for the task that loads it.
    pub async fn load_signing_key(&self, creates: bool, deadline: Instant) -> Result<(), Error> {
        if self.authenticator.certificate_sealing_key().is_none() {
            let key = match creates {
                true => Some(self.ensure_signing_key(deadline).await?),
                false => self.read_secret(deadline).await?.map(SigningKey::new),
            };
            self.authenticator.learn_signing_key(key);
        }
        Ok(())
    }

    /// Stores the sealed signing key where backups include it. It replaces one that was sealed under another recovery key.
    pub(crate) async fn seal_signing_key(
        &self,
        recovery: &RecoveryKey,
        deadline: Instant,
    ) -> Result<(), Error> {
        let secret = self.ensure_secret(random_secret, deadline).await?;
        self.put_sealed(recovery.seal(secret)?, deadline).await
    }

    /// Makes the signing key of a backup this cluster's. It can be repeated.
    ///
    /// # Errors
    /// [`Code::BadRequest`] if `recovery` does not open it, or the cluster has another signing key, whose S3 keys may be in use.
    pub(crate) async fn restore_signing_key(
        &self,
        sealed: String,
        recovery: &RecoveryKey,
        deadline: Instant,
    ) -> Result<SigningKey, Error> {
        let secret = recovery.open(&sealed)?;
        if self.ensure_secret(|| secret, deadline).await? != secret {
            let why = "this cluster has another signing key, which its own S3 keys depend on: restore into a cluster that has \
                       issued none, or leave out --recovery-key and give each S3 client a new key with `flotilla token rotate \
                       NAME --s3`";
            return Err(Error::new(Code::BadRequest, why));
        }
        let get = Operation::Get { key: SEALED_SIGNING_KEY.into() };
        match self.service.execute_operation(SPACE, get, deadline, random_request_id()).await {
            // An older backup must not bring back a recovery key that the operator has replaced.
            Ok(_) => {}
            Err(error) if is_absent(&error) => self.put_sealed(sealed, deadline).await?,
            Err(error) => return Err(error),
        }
        Ok(SigningKey::new(secret))
    }

    async fn put_sealed(&self, sealed: String, deadline: Instant) -> Result<(), Error> {
        self.ensure_space(SPACE, deadline).await?;
        let (key, expect) = (SEALED_SIGNING_KEY.into(), WritePrecondition::Any);
        let put = Operation::Put { key, value: sealed.into(), expect };
        self.service.execute_operation(SPACE, put, deadline, random_request_id()).await.map(drop)
    }

    /// `None` if no S3 key was ever issued.
    pub async fn read_secret(&self, deadline: Instant) -> Result<Option<[u8; SECRET_BYTES]>, Error> {
        let get = Operation::Get { key: Bytes::from_static(SIGNING_KEY_NAME) };
        let malformed = || Error::new(Code::Internal, "the cluster's signing key is malformed");
        match self.service.execute_operation(SIGNING_SPACE, get, deadline, random_request_id()).await {
            Ok(Reply::Value { value, .. }) => value[..].try_into().map(Some).map_err(|_| malformed()),
            Ok(_) => Err(malformed()),
            Err(error) if is_absent(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The stored secret, which is `new` if there was none.
    async fn ensure_secret(
        &self,
        new: impl Fn() -> [u8; SECRET_BYTES],
        deadline: Instant,
    ) -> Result<[u8; SECRET_BYTES], Error> {
        if self.service.level() < SIGNING_LEVEL {
            let why = "S3 keys need a finished upgrade, see `flotilla upgrade`";
            return Err(Error::new(Code::BadRequest, why));
        }
        loop {
            if let Some(secret) = self.read_secret(deadline).await? {
                return Ok(secret);
            }
            self.ensure_space(SIGNING_SPACE, deadline).await?;
            let secret = new();
            let put = Operation::Put {
                key: Bytes::from_static(SIGNING_KEY_NAME),
                value: Bytes::copy_from_slice(&secret),
                expect: WritePrecondition::Absent,
            };
            match self.service.execute_operation(SIGNING_SPACE, put, deadline, random_request_id()).await {
                Ok(_) => return Ok(secret),
                // Another request created it first.
                Err(Error { code: Code::VersionMismatch { .. }, .. }) => {}
                Err(error) => return Err(error),
            }
        }
    }
}

fn is_absent(error: &Error) -> bool {
    matches!(error.code, Code::NotFound | Code::UnknownSpace)
}
