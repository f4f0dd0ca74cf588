//! The rights that a transaction needs: those of all its comparisons and of both branches, at every depth.

use super::transaction::{Operation, Transaction};
use crate::endpoint::Call;
use crate::lease::check_attached_keys;
use crate::messages::{RangeRequest, range_end_of};
use crate::status::Status;
use access::etcd::KeyRangeAccess::{Read, ReadWrite, Write};
use access::etcd::{EtcdAuthError, EtcdRights};

pub(super) async fn check(
    call: &Call<'_>,
    transaction: &Transaction<'_>,
    is_serializable: bool,
) -> Result<(), Status> {
    let (rights, mut leases) = (call.rights_of(call.client, is_serializable).await?, Vec::new());
    if !rights.is_unlimited() {
        check_keys(&rights, transaction, &mut leases)?;
    }
    for lease in leases {
        // Otherwise the new key would stop the lease's owner from revoking it.
        Box::pin(check_attached_keys(call, &rights, lease, Write)).await?;
    }
    Ok(())
}

pub(super) async fn check_range(call: &Call<'_>, request: &RangeRequest) -> Result<(), Status> {
    let rights = call.rights_of(call.client, request.serializable).await?;
    Ok(rights.check_keys(Read, &request.key, &request.range_end)?)
}

/// Also collects the `leases` of its puts.
fn check_keys(
    rights: &EtcdRights,
    transaction: &Transaction<'_>,
    leases: &mut Vec<i64>,
) -> Result<(), EtcdAuthError> {
    for condition in &transaction.conditions {
        let range = condition.range();
        rights.check_keys(Read, range.start(), range_end_of(range))?;
    }
    let write = |returns_previous| if returns_previous { ReadWrite } else { Write };
    transaction.operations().try_for_each(|operation| match operation {
        Operation::Range(range) => rights.check_keys(Read, &range.key, &range.range_end),
        Operation::Put(put) => {
            if put.lease != 0 && !leases.contains(&put.lease) {
                leases.push(put.lease);
            }
            rights.check_keys(write(put.prev_kv), &put.key, &[])
        }
        Operation::Delete(delete) => rights.check_keys(write(delete.prev_kv), &delete.key, &delete.range_end),
        Operation::Nested(nested) => check_keys(rights, nested, leases),
    })
}
