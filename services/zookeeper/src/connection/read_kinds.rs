//! Which requests are reads, and what they read.

use zookeeper_wire::Request;

pub(super) fn is_linearizable(request: &Request) -> bool {
    matches!(request, Request::Sync { .. } | Request::GetEphemerals { .. })
}

/// The znode that a request reads. ZooKeeper takes the empty path for the root.
pub(super) fn read_path(request: &Request) -> Option<&str> {
    match request {
        Request::Exists { path, .. }
        | Request::GetData { path, .. }
        | Request::GetAcl { path }
        | Request::GetChildren { path, .. }
        | Request::GetChildren2 { path, .. }
        | Request::GetAllChildrenNumber { path } => Some(if path.is_empty() { "/" } else { path }),
        _ => None,
    }
}

pub(super) fn is_read(request: &Request) -> bool {
    match request {
        Request::MultiRead { operations } => {
            operations.0.iter().all(|it| matches!(it, Request::GetData { .. } | Request::GetChildren { .. }))
        }
        Request::AddWatch { .. } | Request::CheckWatches { .. } | Request::RemoveWatches { .. } => true,
        _ => is_linearizable(request) || read_path(request).is_some(),
    }
}

/// Whether it can be answered at the revision that its batch gives it. The index of a session's ephemerals has no history.
pub(super) fn joins_batch(request: &Request) -> bool {
    match request {
        Request::Ping {} => true,
        Request::GetEphemerals { .. } => false,
        _ => is_read(request),
    }
}
