//! Stores the cluster's signing key, from which S3 keys derive.
//!
//! The first request for an S3 key creates it, and nothing changes it afterwards. Only this module reads it: the permission
//! checks close its space to all callers and services, and replicas leave it out of backups.

use super::store::{TokenStore, random_request_id};
use crate::service::{Operation, Reply};
use access::{SECRET_BYTES, SIGNING_KEY_NAME, SIGNING_SPACE, SigningKey};
use bytes::Bytes;
use proto::{Code, Error, FormatLevel, WritePrecondition};
use rand::Rng;
use tokio::time::Instant;

/// Below this level the cluster may have nodes of a build that would reveal the key.
const SIGNING_LEVEL: FormatLevel = FormatLevel::AUDIT;

impl TokenStore {
    /// The signing key, or `None` if no S3 key was ever issued.
    pub(super) async fn read_signing_key(&self, deadline: Instant) -> Result<Option<SigningKey>, Error> {
        let get = Operation::Get { key: Bytes::from_static(SIGNING_KEY_NAME) };
        let malformed = || Error::new(Code::Internal, "the cluster's signing key is malformed");
        match self.service.execute_operation(SIGNING_SPACE, get, deadline, random_request_id()).await {
            Ok(Reply::Value { value, .. }) => {
                value[..].try_into().map(|bytes| Some(SigningKey::new(bytes))).map_err(|_| malformed())
            }
            Ok(_) => Err(malformed()),
            Err(error) if matches!(error.code, Code::NotFound | Code::UnknownSpace) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the signing key, and creates it if there is none. Call it before the token is written: nodes look for the key
    /// when a token changes.
    pub(crate) async fn ensure_signing_key(&self, deadline: Instant) -> Result<SigningKey, Error> {
        if self.service.level() < SIGNING_LEVEL {
            let why = "S3 keys need a finished upgrade, see `flotilla upgrade`";
            return Err(Error::new(Code::BadRequest, why));
        }
        loop {
            if let Some(key) = self.read_signing_key(deadline).await? {
                return Ok(key);
            }
            self.ensure_space(SIGNING_SPACE, deadline).await?;
            let mut bytes = [0; SECRET_BYTES];
            raftstore::random().fill_bytes(&mut bytes);
            let put = Operation::Put {
                key: Bytes::from_static(SIGNING_KEY_NAME),
                value: Bytes::copy_from_slice(&bytes),
                expect: WritePrecondition::Absent,
            };
            match self.service.execute_operation(SIGNING_SPACE, put, deadline, random_request_id()).await {
                Ok(_) => return Ok(SigningKey::new(bytes)),
                // Another request created it first.
                Err(Error { code: Code::VersionMismatch { .. }, .. }) => {}
                Err(error) => return Err(error),
            }
        }
    }
}
