//! Restores the key that S3 keys derive from. A backup has it only sealed, and a node opens it with the operator's recovery key.

use crate::commands::admin::{self, AdminConnectionArgs, AdminRequest};
use kvserver::RecoveryKey;
use serde_json::json;
use service_cli::nodes::REQUEST_TIMEOUT;
use service_cli::{Failure, NodesFlag};

const ROTATION: &str = "give each S3 client a new key with `flotilla token rotate NAME --s3`";

/// Makes the backup's `sealed` key the cluster's. It can be repeated.
///
/// # Errors
/// If the backup has none, `recovery` does not open it, or the cluster has another. Nothing has changed then.
pub(super) async fn restore_signing_key(
    nodes: &NodesFlag,
    sealed: Option<&str>,
    recovery: &RecoveryKey,
) -> Result<(), Failure> {
    let Some(sealed) = sealed else {
        return Err(Failure::Failed(format!(
            "the backup has no signing key, because its cluster had no recovery key: leave out --recovery-key, and {ROTATION}"
        )));
    };
    let body = json!({"recovery_key": recovery.reveal(), "sealed": sealed});
    let admin = AdminConnectionArgs::for_nodes(nodes.clone(), REQUEST_TIMEOUT);
    let restored = admin::send_admin_request(&admin, &AdminRequest::put("/v1/signing-key", body)).await;
    restored.map(drop).map_err(|why| Failure::Failed(format!("cannot restore the signing key: {why}")))
}

/// Says what the S3 keys of a backup need, if it is restored without a recovery key.
pub(super) fn warn_of_invalid_s3_keys(is_sealed: bool) {
    match is_sealed {
        true => tracing::warn!(
            "the backup's S3 keys do not work without its signing key: restore that with `flotilla restore BACKUP --space \
             flotilla-signing --recovery-key FILE` before you issue any S3 key here, or {ROTATION}"
        ),
        false => tracing::warn!(
            "the backup's S3 keys do not work here, because its cluster had no recovery key: {ROTATION}"
        ),
    }
}
