//! Checks a request's arguments before the node sees it.

use kvserver_machine::bounds::KEY_BYTES_MAX;
use proto::request::{self, LeaseRequest, SEQUENCE_NUMBER_MAX, WatchRequest, WatchTarget};
use proto::{Code, Error, LEASE_TTL_MS_MAX};

/// Refuses arguments that are out of range in any cluster. The node checks the sizes of what is written.
pub(crate) fn check_argument_ranges(operation: &request::Operation) -> Result<(), Error> {
    let in_range = |name: &str, number: u64, most: u64| match (1..=most).contains(&number) {
        true => Ok(()),
        false => Err(Error::new(Code::BadRequest, format!("{name} must be from 1 to {most}, not {number}"))),
    };
    match operation {
        request::Operation::Lease(LeaseRequest::Grant { ttl_ms, near }) => {
            in_range("ttl", *ttl_ms, LEASE_TTL_MS_MAX)?;
            near.iter().try_for_each(|near| check_key_length(near, KEY_BYTES_MAX))
        }
        request::Operation::PutNext { prefix: key, .. }
        | request::Operation::RaiseSequence { prefix: key, .. }
        | request::Operation::Watch(WatchRequest { watched: WatchTarget::Key(key), .. })
            if key.is_empty() =>
        {
            Err(Error::new(Code::BadRequest, "key is empty"))
        }
        request::Operation::RaiseSequence { last, .. } => in_range("last", *last, SEQUENCE_NUMBER_MAX),
        request::Operation::Watch(WatchRequest {
            watched: WatchTarget::Key(key) | WatchTarget::Prefix(key),
            ..
        }) => check_key_length(key, KEY_BYTES_MAX),
        request::Operation::Batch { .. }
        | request::Operation::Items(_)
        | request::Operation::Transaction(_)
        | request::Operation::Lease(_)
        | request::Operation::LeaseKeys { .. }
        | request::Operation::LeasedWrite { .. }
        | request::Operation::PutNext { .. }
        | request::Operation::ForgetSequence { .. }
        | request::Operation::LastChange { .. }
        | request::Operation::Cluster
        | request::Operation::ResolveSpace
        | request::Operation::Backup(_) => Ok(()),
    }
}

pub(crate) fn check_key_length(key: &[u8], bytes_max: usize) -> Result<(), Error> {
    if key.len() > bytes_max {
        let message = format!("key of {} bytes exceeds the limit of {bytes_max}", key.len());
        return Err(Error::new(Code::KeyTooLarge, message));
    }
    Ok(())
}
