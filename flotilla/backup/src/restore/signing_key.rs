//! Restores the key that S3 keys derive from. A backup has it only sealed, and a node opens it with the operator's recovery key.

use crate::cluster::connector::Context;
use crate::error::{Error, Result};
use crate::observer::Observer;
use kvserver::RecoveryKey;
use serde_json::json;

const ROTATION: &str = "give each S3 client a new key with `flotilla token rotate NAME --s3`, and choose each login again with that command's \
                        --zookeeper-login-from, --kafka-login-from or --s3-key-from";

/// Makes the backup's `sealed` key the cluster's. It can be repeated.
///
/// # Errors
/// If the backup has none, `recovery` does not open it, or the cluster has another. Nothing has changed then.
pub(super) async fn restore_signing_key(
    context: &Context,
    sealed: Option<&str>,
    recovery: &RecoveryKey,
) -> Result<()> {
    let Some(sealed) = sealed else {
        return Err(Error::Failed(format!(
            "the backup has no signing key, because its cluster had no recovery key: leave out --recovery-key, and {ROTATION}"
        )));
    };
    let body = json!({"recovery_key": recovery.reveal(), "sealed": sealed});
    let restored = context.put("/v1/signing-key", body).await;
    restored.map_err(|why| Error::Failed(format!("cannot restore the signing key: {why}")))
}

/// Says what the chosen passwords and S3 keys of a backup need, if it is restored without a recovery key.
pub(super) fn warn_of_invalid_s3_keys(is_sealed: bool, observer: &dyn Observer) {
    match is_sealed {
        true => observer.warn(&format!(
            "the backup's chosen passwords and S3 keys do not work without its signing key: restore that with `flotilla restore BACKUP --space \
             flotilla-signing --recovery-key FILE` before you issue any S3 key or login here, or {ROTATION}"
        )),
        false => observer.warn(&format!(
            "the backup's chosen passwords and S3 keys do not work here, because its cluster had no recovery key: {ROTATION}"
        )),
    }
}
