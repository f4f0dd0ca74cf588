//! Users and roles as a kind of data.

use super::record::{AuthEnabledMarker, UserDirectoryRecord};
use crate::settings::{EVENTS_PORT, MAIN_PORT};
use access::etcd::EtcdUserDirectory;
use access::{ETCD_USERS_SPACE, TokenMode};
use client::Consistency;
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use proto::{Error, IntoError};
use service_host::{CentralKey, DataFinding, DataKind, DataSpace, Host};

pub(crate) struct EtcdUserData;

impl DataKind for EtcdUserData {
    fn name(&self) -> &'static str {
        "etcd-users"
    }

    fn spaces(&self) -> Vec<DataSpace> {
        let users = DataSpace::new(ETCD_USERS_SPACE)
            .required("it holds etcd's users and roles: use `etcdctl auth disable`");
        let markers =
            [MAIN_PORT.tree, EVENTS_PORT.tree].into_iter().filter_map(EtcdUserDirectory::marker_space);
        std::iter::once(users).chain(markers.map(DataSpace::new)).collect()
    }

    fn central_keys(&self) -> Vec<CentralKey> {
        let to_key = |tree: &str| {
            let description = format!(
                "the users of the tree {tree}, without which its authentication, if enabled, admits only tokens"
            );
            CentralKey::new(ETCD_USERS_SPACE, EtcdUserDirectory::key(tree), description)
        };
        vec![to_key(MAIN_PORT.tree), to_key(EVENTS_PORT.tree)]
    }

    fn describe_lost_value(&self, space: &str, key: &[u8]) -> Option<String> {
        (space == ETCD_USERS_SPACE).then(|| {
            format!(
                "the users of the tree {}, without which its authentication, if enabled, admits only tokens",
                key.escape_ascii()
            )
        })
    }

    fn findings<'a>(&'a self, host: &'a Host) -> BoxFuture<'a, Result<Vec<DataFinding>, Error>> {
        Box::pin(find_problems(host).map_err(IntoError::into_error))
    }
}

async fn find_problems(host: &Host) -> Result<Vec<DataFinding>, client::Error> {
    let mut findings = Vec::new();
    let mut needs_credentials =
        host.custom_setting_text("client_authority").is_some_and(|path| !path.is_empty());
    for tree in [MAIN_PORT.tree, EVENTS_PORT.tree] {
        let record = UserDirectoryRecord::new(host.client(), tree, Consistency::Stale { lag_ms_max: None });
        let stored = record.read_if_space_is_known().await?;
        needs_credentials |= record.decode(stored.as_ref())?.is_enabled;
        if stored.is_none() && AuthEnabledMarker::new(host, tree).exists().await? {
            let marker = EtcdUserDirectory::marker_space(tree).unwrap_or_default();
            findings.push(DataFinding::warning(
                format!("the users of the tree {tree} are lost, so its port admits only tokens"),
                format!("add them again with an admin's token, or disable authentication with `flotilla space delete {marker}`"),
            ));
        }
    }
    // Even where `/v1/trees` refuses a caller without a token, it can scan the trees' space, or take a backup.
    if needs_credentials && host.authenticator().mode() != TokenMode::Required {
        findings.push(DataFinding::warning(
            "etcd's port asks for credentials, but the HTTP port reads and changes its keys and users without any, as in the space flotilla-trees",
            "set access.tokens to required; etcd's users and certificates keep working",
        ));
    }
    Ok(findings)
}
