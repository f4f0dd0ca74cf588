//! Calls admin routes through the caller's connector, and decodes the replies.

use super::connector::{AdminCall, AdminOptions, AdminReply, Context};
use crate::error::Error;
use kvserver::service::{BackupScheduleJson, BackupStatusJson};
use kvserver::service::{ClusterIdentityJson, ControllerMapJson, RateLimitsJson, UpgradeJson};
use proto::FormatLevel;
use reqwest::Method;
use serde::de::DeserializeOwned;
use shardctrler::BackupScheduleKind;
use std::time::Duration;

/// The timeout of a request for which the options have none. It is long because a node may be starting.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// See the module.
#[derive(Clone)]
pub(crate) struct AdminClient {
    pub(crate) context: Context,
    options: AdminOptions,
}

impl AdminClient {
    /// `None` if the nodes run a release without that schedule.
    pub(crate) async fn fetch_schedule_status(
        &self,
        kind: BackupScheduleKind,
    ) -> Result<Option<BackupStatusJson>, Error> {
        self.fetch_if_served(AdminCall::get(BackupStatusJson::path(kind))).await
    }

    pub(crate) async fn fetch_schedule(
        &self,
        kind: BackupScheduleKind,
    ) -> Result<Option<BackupScheduleJson>, Error> {
        Ok(self.fetch_schedule_status(kind).await?.and_then(|status| status.schedule))
    }

    pub(crate) fn new(context: &Context, timeout: Duration) -> Self {
        Self::with_options(context, AdminOptions { nodes: None, timeout, expected_epoch: None })
    }

    /// A client that tries only these `nodes`.
    pub(crate) fn for_nodes(context: &Context, nodes: Vec<String>, timeout: Duration) -> Self {
        Self::with_options(context, AdminOptions { nodes: Some(nodes), timeout, expected_epoch: None })
    }

    pub(crate) fn with_options(context: &Context, options: AdminOptions) -> Self {
        Self { context: context.clone(), options }
    }

    /// For reads, and for the changes that follow the first.
    pub(crate) fn without_expected_epoch(&self) -> Self {
        Self::with_options(&self.context, AdminOptions { expected_epoch: None, ..self.options.clone() })
    }

    /// Returns the body of the response.
    pub(crate) async fn send(&self, call: &AdminCall) -> Result<String, Error> {
        match self.context.connector.send(&self.options, call).await? {
            AdminReply::Success(body) => Ok(body),
            AdminReply::UnknownRoute(error) | AdminReply::LevelTooLow(error) => Err(error),
        }
    }

    /// Returns `false` if the node's release or the cluster's level does not support the call.
    pub(crate) async fn send_if_supported(&self, call: &AdminCall) -> Result<bool, Error> {
        Ok(matches!(self.context.connector.send(&self.options, call).await?, AdminReply::Success(_)))
    }

    pub(crate) async fn fetch<T: DeserializeOwned>(&self, call: AdminCall) -> Result<T, Error> {
        decode_reply(&call, &self.send(&call).await?)
    }

    /// Returns `None` if the node runs an earlier release, which lacks the route.
    pub(crate) async fn fetch_if_served<T: DeserializeOwned>(
        &self,
        call: AdminCall,
    ) -> Result<Option<T>, Error> {
        match self.context.connector.send(&self.options, &call).await? {
            AdminReply::Success(body) => decode_reply(&call, &body).map(Some),
            AdminReply::UnknownRoute(_) => Ok(None),
            AdminReply::LevelTooLow(error) => Err(error),
        }
    }

    /// The controller's map, as the first reachable node knows it.
    pub(crate) async fn fetch_map(&self) -> Result<ControllerMapJson, Error> {
        self.fetch(AdminCall::get("/v1/cluster/map")).await
    }

    pub(crate) async fn fetch_latest_epoch(&self) -> Result<u64, Error> {
        self.context.connector.fetch_latest_epoch(&self.options).await
    }
}

/// The cluster's id according to the first reachable node. Earlier releases do not say.
pub(crate) async fn fetch_cluster_id(context: &Context) -> Result<Option<String>, Error> {
    let admin = AdminClient::new(context, DEFAULT_TIMEOUT);
    let identity = admin.fetch_if_served(AdminCall::get(ClusterIdentityJson::PATH)).await?;
    Ok(identity.and_then(|identity: ClusterIdentityJson| identity.cluster_id))
}

/// The cluster's rate limits; none if it runs an earlier release.
pub(crate) async fn fetch_limits(context: &Context) -> Result<RateLimitsJson, Error> {
    let admin = AdminClient::new(context, DEFAULT_TIMEOUT);
    Ok(admin.fetch_if_served(AdminCall::get(RateLimitsJson::PATH)).await?.unwrap_or_default())
}

/// Only a change can have an unknown outcome; a read just fails.
pub(crate) async fn fetch_level(context: &Context) -> Result<FormatLevel, Error> {
    let admin = AdminClient::new(context, DEFAULT_TIMEOUT);
    let upgrade: UpgradeJson = admin.fetch(AdminCall::get("/v1/cluster/upgrade")).await?;
    Ok(FormatLevel(upgrade.level))
}

fn decode_reply<T: DeserializeOwned>(call: &AdminCall, body: &str) -> Result<T, Error> {
    serde_json::from_str(body).map_err(|error| match call.method == Method::GET {
        true => Error::Failed(format!("invalid response: {error}")),
        false => Error::Indeterminate(format!(
            "the change may or may not have happened: invalid response: {error}"
        )),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An unreadable reply to a change does not pass for a refusal.
    #[test]
    fn only_a_change_is_indeterminate() {
        assert!(matches!(decode_reply::<u8>(&AdminCall::get("/"), "{"), Err(Error::Failed(_))));
        assert!(matches!(decode_reply::<u8>(&AdminCall::delete("/"), "{"), Err(Error::Indeterminate(_))));
    }
}
