//! Released names that have been replaced.

#![doc(hidden)]

use crate::service::Transaction;
use bytes::Bytes;
use proto::request::{self, KeyAction};
use proto::{Code, Error};
use std::time::Duration;
use tokio::time::Instant;

#[doc(hidden)]
impl Transaction {
    #[deprecated = "use `proto::request::Transaction::decode`"]
    pub fn read(message: &Bytes, time_ms_max: u64) -> Result<Self, Error> {
        let (transaction, time_ms, request_id) = request::Transaction::decode(message)?;
        if transaction.reliance.is_some() {
            return Err(Error::new(Code::BadRequest, "this type holds no conditions on ranges or sequences"));
        }
        let time = Duration::from_millis(u64::from(time_ms).min(time_ms_max));
        Ok(Self::from_request(transaction, Instant::now() + time, request_id))
    }
}

#[doc(hidden)]
impl<S> Transaction<S> {
    #[deprecated = "use `proto::request::Transaction::qualified_keys`"]
    pub fn spaces(&self) -> impl Iterator<Item = &S> {
        let actions = self.then.iter().chain(&self.otherwise).map(KeyAction::qualified_key);
        self.conditions.iter().map(|(key, _)| key).chain(actions).map(|key| &key.space)
    }

    #[deprecated = "use `map_space` of its keys and actions"]
    pub fn within<T>(self, space: impl Fn(S) -> T) -> Transaction<T> {
        self.map_spaces(&space)
    }
}

pub(crate) mod http_names {
    #[deprecated = "use `DrainOutcome`"]
    pub use crate::http::DrainOutcome as Drained;

    #[deprecated = "use `HttpServerDependencies`"]
    pub type Beside = crate::http::HttpServerDependencies;
    #[deprecated = "use `OriginChecker`"]
    pub type Guard = crate::http::OriginChecker;
}

pub(crate) mod service_names {
    #[deprecated = "use `BackupOperation`"]
    pub use crate::service::BackupOperation as BackupAsk;
    #[deprecated = "use `KeyCondition`"]
    pub use crate::service::KeyCondition as KeyTest;
    #[deprecated = "use `LeaseRequest`"]
    pub use crate::service::LeaseRequest as LeaseAsk;
    #[deprecated = "use `NodeApi`"]
    pub use crate::service::NodeApi as Service;
    #[deprecated = "use `ReplicaBackupReply`"]
    pub use crate::service::ReplicaBackupReply as BackupWord;
    #[deprecated = "use `WatchNotification`"]
    pub use crate::service::WatchNotification as Told;
    #[deprecated = "use `WatchStream`"]
    pub use crate::service::WatchStream as Watch;
    #[deprecated = "use `WatchTarget`"]
    pub use crate::service::WatchTarget as Watched;

    #[deprecated = "use `ActiveLeaseStatus`"]
    pub type LeaseStatus = crate::service::ActiveLeaseStatus;
    #[deprecated = "use `AuditEntryJson`"]
    pub type DeedJson = crate::service::AuditEntryJson;
    #[deprecated = "use `AuditLogJson`"]
    pub type AuditJson = crate::service::AuditLogJson;
    #[deprecated = "use `BatchResults`"]
    pub type Answers = crate::service::BatchResults;
    #[deprecated = "use `BatchWithDeadline`"]
    pub type Call = crate::service::BatchWithDeadline;
    #[deprecated = "use `ClusterNodeAddress`"]
    pub type ClusterNode = crate::service::ClusterNodeAddress;
    #[deprecated = "use `ClusterRoutingView`"]
    pub type ClusterView = crate::service::ClusterRoutingView;
    #[deprecated = "use `ClusterSettingsJson`"]
    pub type SettingsJson = crate::service::ClusterSettingsJson;
    #[deprecated = "use `ClusterViewGroup`"]
    pub type ClusterGroup = crate::service::ClusterViewGroup;
    #[deprecated = "use `ControllerMapJson`"]
    pub type MapJson = crate::service::ControllerMapJson;
    #[deprecated = "use `CreateTokenRequestJson`"]
    pub type NewTokenJson = crate::service::CreateTokenRequestJson;
    #[deprecated = "use `DiskSpaceStatus`"]
    pub type DiskRoomStatus = crate::service::DiskSpaceStatus;
    #[deprecated = "use `EncodedBatchReply`"]
    pub type BatchAnswer = crate::service::EncodedBatchReply;
    #[deprecated = "use `ExtraMetricsHook`"]
    pub type MoreMetrics = crate::service::ExtraMetricsHook;
    #[deprecated = "use `GroupReplicaStatus`"]
    pub type GroupStatus = crate::service::GroupReplicaStatus;
    #[deprecated = "use `IssuedTokenJson`"]
    pub type MadeTokenJson = crate::service::IssuedTokenJson;
    #[deprecated = "use `KeyReadResult`"]
    pub type KeyFound = crate::service::KeyReadResult;
    #[deprecated = "use `LeaseTtlStatus`"]
    pub type LeaseView = crate::service::LeaseTtlStatus;
    #[deprecated = "use `MapChangeResponseJson`"]
    pub type ChangedJson = crate::service::MapChangeResponseJson;
    #[deprecated = "use `MoveFailureJson`"]
    pub type SetbackJson = crate::service::MoveFailureJson;
    #[deprecated = "use `MovePlanJson`"]
    pub type PlanJson = crate::service::MovePlanJson;
    #[deprecated = "use `QualifiedKey`"]
    pub type KeyPlace<S = Option<String>> = crate::service::QualifiedKey<S>;
    #[deprecated = "use `ReplicaBackupRequest`"]
    pub type BackupQuestion = crate::service::ReplicaBackupRequest;
    #[deprecated = "use `RequestByteLimits`"]
    pub type ClusterLimits = crate::service::RequestByteLimits;
    #[deprecated = "use `SequencedKey`"]
    pub type KeyNumbered = crate::service::SequencedKey;
    #[deprecated = "use `TransactionResult`"]
    pub type Transacted = crate::service::TransactionResult;
    #[deprecated = "use `WatchOptions`"]
    pub type Wanted<'a> = crate::service::WatchOptions<'a>;
    #[deprecated = "use `WatchedKeyStatus`"]
    pub type WatchStatus = crate::service::WatchedKeyStatus;
    #[deprecated = "use `WriteLeaseOptions`"]
    pub type LeaseTerms = crate::service::WriteLeaseOptions;
}
